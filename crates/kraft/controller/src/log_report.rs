//! Log reports: what a broker tells the controller about one of its replicas.
//!
//! KIP-966 proposes a GetReplicaLogInfo request for this purpose, but Kafka 4.4 does not define it. Brokers therefore
//! send their reports in a tagged field of an otherwise empty AssignReplicasToDirs request, which an Apache Kafka
//! controller accepts and ignores. See `docs/rfcs/0003-damaged-replicas.md`.

use protocol::custom_tagged_fields::{EXTENDED_LOG_REPORTS_TAG, LOG_REPORTS_TAG};
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::wire::UnknownTags;
use types::{ApiError, BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

/// The maximum number of leader epochs in a report.
pub const MAX_REPORTED_EPOCHS: u8 = 16;
/// The maximum number of reports in a request. The controller writes all resulting records in one batch.
pub const MAX_REPORTS_PER_REQUEST: usize = 2_048;

/// The state of a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCondition {
    /// No damage is known.
    Intact = 0,
    /// The log has a corrupt batch, which the broker will try to replace with a copy from another replica.
    Corrupt = 1,
    /// The log has a corrupt batch that cannot be replaced. The broker asks to leave the ISR, so that it can replicate
    /// the whole log again.
    NeedsRebuild = 2,
    /// The log has lost committed records, but what remains is valid.
    Incomplete = 3,
    /// The log is too damaged to open.
    Unreadable = 4,
    /// No damage is known, but the log was recovered after a crash and no leader has compared it since. The loss of its
    /// latest records may have gone unnoticed.
    Recovered = 5,
    /// The broker has no log, because the replica's log directory is gone. All its other log directories are online.
    Absent = 6,
}

impl LogCondition {
    /// Returns the condition to report to every controller, or `None` to report nothing. A controller of an earlier
    /// release rejects the request if it finds an extended condition there.
    fn basic(self) -> Option<Self> {
        match self {
            Self::Absent => None,
            // Such a controller compares all logs after a crash anyway, so `Intact` is safe for it.
            Self::Recovered => Some(Self::Intact),
            Self::Intact
            | Self::Corrupt
            | Self::NeedsRebuild
            | Self::Incomplete
            | Self::Unreadable => Some(self),
        }
    }

    /// Returns whether controllers of earlier releases do not know this condition.
    fn is_extended(self) -> bool {
        matches!(self, Self::Absent | Self::Recovered)
    }

    fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Intact),
            1 => Some(Self::Corrupt),
            2 => Some(Self::NeedsRebuild),
            3 => Some(Self::Incomplete),
            4 => Some(Self::Unreadable),
            5 => Some(Self::Recovered),
            6 => Some(Self::Absent),
            _ => None,
        }
    }
}

/// A broker's description of its replica of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogReport {
    /// The topic ID and the partition index.
    pub partition: (Uuid, i32),
    /// The partition's leader epoch when the report was created. A log does not change during a leaderless epoch.
    pub leader_epoch: LeaderEpoch,
    /// The state of the log.
    pub condition: LogCondition,
    /// The log start offset.
    pub log_start: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// The offset below which the replica knows records to be committed.
    pub high_watermark: Offset,
    /// The latest leader epochs that have records, with their start offsets, oldest first. At most
    /// [`MAX_REPORTED_EPOCHS`] are sent.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl LogReport {
    /// Creates the report of a replica whose log is not open.
    #[must_use]
    pub fn without_log(
        partition: (Uuid, i32),
        leader_epoch: LeaderEpoch,
        condition: LogCondition,
    ) -> LogReport {
        LogReport {
            partition,
            leader_epoch,
            condition,
            log_start: Offset::ZERO,
            log_end: Offset::ZERO,
            high_watermark: Offset::ZERO,
            epochs: Vec::new(),
        }
    }

    /// Builds the request that delivers `reports`, of which there may be at most [`MAX_REPORTS_PER_REQUEST`].
    ///
    /// The basic field has each report in the form that all releases understand. The extended field, which earlier
    /// releases ignore and later ones prefer, has the exact form of the reports whose condition is newer.
    #[must_use]
    pub fn build_request(
        node: NodeId,
        epoch: BrokerEpoch,
        reports: &[LogReport],
    ) -> AssignReplicasToDirsRequest {
        let mut basic = Vec::new();
        let mut extended = Vec::new();
        for report in reports {
            if let Some(condition) = report.condition.basic() {
                report.encode(condition, &mut basic);
            }
            if report.condition.is_extended() {
                report.encode(report.condition, &mut extended);
            }
        }

        let mut unknown_tags = UnknownTags::single(LOG_REPORTS_TAG, basic);
        if !extended.is_empty() {
            unknown_tags.push(EXTENDED_LOG_REPORTS_TAG, extended);
        }
        AssignReplicasToDirsRequest {
            broker_id: node.0,
            broker_epoch: epoch.0,
            unknown_tags,
            ..AssignReplicasToDirsRequest::default()
        }
    }

    /// Parses the value of the tagged field.
    pub(crate) fn decode_all(mut bytes: &[u8]) -> Result<Vec<LogReport>, ApiError> {
        let mut reports = Vec::new();
        while !bytes.is_empty() {
            match LogReport::decode(&mut bytes) {
                Some(report) if reports.len() < MAX_REPORTS_PER_REQUEST => reports.push(report),
                _ => {
                    let reason = "the log reports are malformed or too many";
                    return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
                }
            }
        }
        Ok(reports)
    }

    /// Appends this report to `out`, with `condition` in place of its own, and with only its latest epochs.
    fn encode(&self, condition: LogCondition, out: &mut Vec<u8>) {
        let (topic_id, index) = self.partition;
        out.extend(topic_id.0.to_be_bytes());
        out.extend(index.to_be_bytes());
        out.extend(self.leader_epoch.0.to_be_bytes());
        out.push(condition as u8);

        for offset in [self.log_start, self.log_end, self.high_watermark] {
            out.extend(offset.0.to_be_bytes());
        }

        let omitted_count = self
            .epochs
            .len()
            .saturating_sub(usize::from(MAX_REPORTED_EPOCHS));
        let latest_epochs = &self.epochs[omitted_count..];
        out.push(latest_epochs.len() as u8);
        for (epoch, start) in latest_epochs {
            out.extend(epoch.0.to_be_bytes());
            out.extend(start.0.to_be_bytes());
        }
    }

    /// Removes one report from the start of `bytes`. Returns `None` if it is malformed.
    fn decode(bytes: &mut &[u8]) -> Option<LogReport> {
        let topic_id = Uuid(u128::from_be_bytes(take(bytes)?));
        let index = i32::from_be_bytes(take(bytes)?);
        let leader_epoch = take_epoch(bytes)?;
        let condition = LogCondition::from_code(u8::from_be_bytes(take(bytes)?))?;

        let log_start = take_offset(bytes)?;
        let log_end = take_offset(bytes)?;
        let high_watermark = take_offset(bytes)?;

        let epoch_count = u8::from_be_bytes(take(bytes)?);
        if epoch_count > MAX_REPORTED_EPOCHS {
            return None;
        }
        let mut epochs = Vec::new();
        for _ in 0..epoch_count {
            let epoch = take_epoch(bytes)?;
            let start_offset = take_offset(bytes)?;
            epochs.push((epoch, start_offset));
        }

        Some(LogReport {
            partition: (topic_id, index),
            leader_epoch,
            condition,
            log_start,
            log_end,
            high_watermark,
            epochs,
        })
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.last().map(|(epoch, _)| *epoch)
    }

    /// Returns whether the log ends in a leader epoch that the partition has not had. Either the epoch of a batch is
    /// corrupt, which no CRC reveals, or recovered metadata has forgotten a mirror's cutover.
    pub(crate) fn ends_in_unknown_epoch(&self) -> bool {
        self.last_epoch() > Some(self.leader_epoch)
    }

    /// Returns whether this log ends later than `other`, by last leader epoch and then by log end offset (KIP-966).
    /// Among equal logs, one without corrupt batches is preferred.
    pub(crate) fn is_ahead_of(&self, other: &LogReport) -> bool {
        // A log that retention has emptied has no epochs, although it may be the most recent one.
        if let Some(epoch) = self.last_epoch()
            && let Some(other_epoch) = other.last_epoch()
            && epoch != other_epoch
        {
            return epoch > other_epoch;
        }

        if self.log_end != other.log_end {
            return self.log_end > other.log_end;
        }
        other.has_corrupt_batch() && !self.has_corrupt_batch()
    }

    fn has_corrupt_batch(&self) -> bool {
        matches!(
            self.condition,
            LogCondition::Corrupt | LogCondition::NeedsRebuild
        )
    }

    /// Returns whether this log has the last record of `other`, and more records after it. Two logs that have the same
    /// leader epoch at an offset are identical up to that offset (KIP-101).
    pub(crate) fn extends(&self, other: &LogReport) -> bool {
        if self.log_end <= other.log_end {
            return false;
        }

        let at_other_end = self
            .epochs
            .iter()
            .rfind(|(_, start)| *start < other.log_end);
        match (at_other_end, other.last_epoch()) {
            (Some((epoch, _)), Some(other_epoch)) => *epoch == other_epoch,
            _ => true,
        }
    }
}

fn take_offset(bytes: &mut &[u8]) -> Option<Offset> {
    Some(Offset(i64::from_be_bytes(take(bytes)?)))
}

fn take_epoch(bytes: &mut &[u8]) -> Option<LeaderEpoch> {
    Some(LeaderEpoch(i32::from_be_bytes(take(bytes)?)))
}

/// Removes and returns the first `N` bytes, or returns `None` if there are fewer.
pub(crate) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*taken)
}
