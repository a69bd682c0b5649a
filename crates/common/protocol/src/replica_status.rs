//! A replica's report of its own state, which is the value of
//! [`REPLICA_STATUS_TAG`](crate::custom_tagged_fields::REPLICA_STATUS_TAG).
//!
//! The encoding uses Kafka's primitive types: the state as an INT8, the fields of [`ReplicaProgress`] as INT64 in
//! declaration order, and the detail as a STRING. A reader ignores further bytes, so fields can be appended.

use crate::wire::Reader;

/// The maximum number of characters of [`ReplicaStatus::detail`] that are encoded.
const MAX_DETAIL_CHARS: usize = 256;

/// A follower's replication state, or the reason it cannot replicate.
/// A leader is `CaughtUp` unless its log is damaged or it cannot serve its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ReplicaCondition {
    /// The follower has all committed records.
    CaughtUp = 0,
    /// The follower is fetching the records that it lacks.
    CatchingUp = 1,
    /// A replication throttle (KIP-73) limits the follower's rate.
    Throttled = 2,
    /// The follower's log was damaged, and the follower is fetching it again.
    Repairing = 3,
    /// The follower has stored no records for some time, although no operation has failed.
    Stalled = 4,
    /// The follower cannot resolve, connect to or authenticate with its leader, or gets no response.
    LeaderUnreachable = 5,
    /// The leader returns an error, or the follower cannot apply the response.
    FetchFailed = 6,
    /// The follower has paused until its log directory has free space.
    DiskFull = 7,
    /// The next batch in the leader's log, or in its response, is corrupt.
    CorruptBatch = 8,
    /// The replica's own log has a corrupt batch that has not been repaired yet.
    CorruptLog = 9,
    /// The replica's log failed to open.
    UnreadableLog = 10,
    /// The leader's log is empty, and it rejects all requests until it knows where the remote log ends.
    AwaitingRemoteLog = 11,
    /// The leader has no remote log metadata for some offsets that are not in its local log.
    MissingRemoteMetadata = 12,
    /// Some of the leader's records are only in the object store, and its last store check failed.
    StoreFailing = 13,
    /// Some of the leader's records are only in the object store, and it has not loaded the remote log metadata yet.
    LoadingRemoteMetadata = 14,
    /// The leader has recently failed to read a remote segment.
    RemoteReadFailed = 15,
    /// The topic is being restored from a backup, and rejects clients until that is complete.
    Restoring = 16,
    /// The leader of an internal topic's partition is taking long to load the coordinator's state, or is reloading it.
    CoordinatorLoading = 17,
    /// The leader of an internal topic's partition cannot run the coordinator, and does not try again.
    CoordinatorFailed = 18,
    /// `__remote_log_metadata` has lost records that the leader has read. It uploads nothing until it is restarted.
    OutdatedRemoteMetadata = 19,
}

impl ReplicaCondition {
    /// All states, in the order of their codes.
    pub const ALL: [ReplicaCondition; 20] = [
        Self::CaughtUp,
        Self::CatchingUp,
        Self::Throttled,
        Self::Repairing,
        Self::Stalled,
        Self::LeaderUnreachable,
        Self::FetchFailed,
        Self::DiskFull,
        Self::CorruptBatch,
        Self::CorruptLog,
        Self::UnreadableLog,
        Self::AwaitingRemoteLog,
        Self::MissingRemoteMetadata,
        Self::StoreFailing,
        Self::LoadingRemoteMetadata,
        Self::RemoteReadFailed,
        Self::Restoring,
        Self::CoordinatorLoading,
        Self::CoordinatorFailed,
        Self::OutdatedRemoteMetadata,
    ];

    /// Returns the state's name in metric labels and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::CaughtUp => "caught_up",
            Self::CatchingUp => "catching_up",
            Self::Throttled => "throttled",
            Self::Repairing => "repairing",
            Self::Stalled => "no_progress",
            Self::LeaderUnreachable => "leader_unreachable",
            Self::FetchFailed => "fetch_failed",
            Self::DiskFull => "disk_full",
            Self::CorruptBatch => "corrupt_batch",
            Self::CorruptLog => "corrupt_log",
            Self::UnreadableLog => "unreadable_log",
            Self::AwaitingRemoteLog => "awaiting_remote_log",
            Self::MissingRemoteMetadata => "missing_remote_metadata",
            Self::StoreFailing => "store_failing",
            Self::LoadingRemoteMetadata => "loading_remote_metadata",
            Self::RemoteReadFailed => "remote_read_failed",
            Self::Restoring => "restoring",
            Self::CoordinatorLoading => "coordinator_loading",
            Self::CoordinatorFailed => "coordinator_failed",
            Self::OutdatedRemoteMetadata => "outdated_remote_metadata",
        }
    }

    /// Returns whether a follower in this state cannot be expected to get in sync without intervention.
    #[must_use]
    pub fn is_stalled(self) -> bool {
        !self.is_progressing() && !self.is_leader_problem()
    }

    /// Returns whether a follower in this state is in sync, or needs only time to get there.
    #[must_use]
    pub fn is_progressing(self) -> bool {
        matches!(
            self,
            Self::CaughtUp | Self::CatchingUp | Self::Throttled | Self::Repairing
        )
    }

    /// Returns whether this is the state of a leader that cannot serve all clients, although its local log is intact.
    #[must_use]
    pub fn is_leader_problem(self) -> bool {
        matches!(
            self,
            Self::AwaitingRemoteLog
                | Self::MissingRemoteMetadata
                | Self::StoreFailing
                | Self::LoadingRemoteMetadata
                | Self::RemoteReadFailed
                | Self::Restoring
                | Self::CoordinatorLoading
                | Self::CoordinatorFailed
                | Self::OutdatedRemoteMetadata
        )
    }

    /// Returns whether the replica's own log is damaged. Such a replica may be in the ISR, and may be the leader.
    #[must_use]
    pub fn is_damaged(self) -> bool {
        matches!(self, Self::CorruptLog | Self::UnreadableLog)
    }
}

/// How far a follower is behind, and how fast it is catching up. The rates cover the last 10 to 20 seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The number of offsets by which the follower was behind the leader's high watermark at its last fetch.
    pub lag_records: i64,
    /// The rate at which the follower stores records, in bytes per second.
    pub bytes_per_second: i64,
    /// The decrease of `lag_records` per minute. Negative if the follower is falling behind.
    pub lag_decrease_per_minute: i64,
    /// The time since the follower last stored a record or fell out of sync, in milliseconds.
    pub idle_ms: i64,
}

/// A replica's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The replica's replication state.
    pub state: ReplicaCondition,
    /// The follower's lag and rate.
    pub progress: ReplicaProgress,
    /// The error or setting that explains the state. May be empty.
    pub detail: String,
}

impl ReplicaStatus {
    /// Returns the status of a replica that has nothing to report.
    #[must_use]
    pub fn caught_up() -> ReplicaStatus {
        ReplicaStatus::new(ReplicaCondition::CaughtUp)
    }

    /// Returns a status without progress or detail.
    #[must_use]
    pub fn new(state: ReplicaCondition) -> ReplicaStatus {
        ReplicaStatus {
            state,
            progress: ReplicaProgress::default(),
            detail: String::new(),
        }
    }

    /// Encodes the status. A long detail is truncated.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let progress = &self.progress;
        let mut bytes = vec![self.state as u8];
        bytes.extend(progress.lag_records.to_be_bytes());
        bytes.extend(progress.bytes_per_second.to_be_bytes());
        bytes.extend(progress.lag_decrease_per_minute.to_be_bytes());
        bytes.extend(progress.idle_ms.to_be_bytes());

        let detail: String = self.detail.chars().take(MAX_DETAIL_CHARS).collect();
        let detail_len = i16::try_from(detail.len()).unwrap_or(i16::MAX);
        bytes.extend(detail_len.to_be_bytes());
        bytes.extend(detail.as_bytes());

        bytes
    }

    /// Decodes a status. Returns `None` if the bytes are malformed or the state is unknown to this version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<ReplicaStatus> {
        let (code, rest) = bytes.split_first()?;
        let mut reader = Reader::new(rest);
        Some(ReplicaStatus {
            state: *ReplicaCondition::ALL.get(usize::from(*code))?,
            progress: ReplicaProgress {
                lag_records: reader.i64().ok()?,
                bytes_per_second: reader.i64().ok()?,
                lag_decrease_per_minute: reader.i64().ok()?,
                idle_ms: reader.i64().ok()?,
            },
            detail: reader.string(false).ok()?.into_owned(),
        })
    }
}
