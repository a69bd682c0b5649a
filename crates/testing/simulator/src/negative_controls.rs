//! Bugs that are injected on purpose to test the simulator itself (negative controls). Each one disables a safety
//! measure. If the simulator does not notice that a measure is missing, it would not notice a real bug in that measure
//! either.
//!
//! The bugs are injected outside the production code paths, in one of these ways:
//! - The disk fakes syncs.
//! - The node gets an unsafe configuration.
//! - A client requests a weaker guarantee than it relies on.
//! - The environment disables a named recovery step.
//! - In a cluster, a field is removed from a request, or a node's stored vote is erased.

use crate::disk::FakeSyncMode;
use crate::swarm::Factor;
use network::PeerRequest;
use protocol::ApiKey;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderEpochRequest;
use protocol::wire::{Decode, Reader};
use remote_storage::StoreFaults;
use server::DisabledSafetyChecks;

/// A deliberately disabled safety measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// Files are never synced.
    FileSyncSkipped,
    /// Directories are never synced.
    DirectorySyncSkipped,
    /// The high watermark advances over records that are only in the page cache and not yet synced to disk.
    HighWatermarkFromPageCache,
    /// acks=all is acknowledged as soon as the batch is appended.
    AckBeforeCommit,
    /// Segment indexes are not rebuilt after a crash.
    IndexNotRebuilt,
    /// A torn log tail is not truncated after a crash.
    TornTailAccepted,
    /// After a crash, producer state comes from the last snapshot only, without replaying the log.
    ProducerStateNotRebuilt,
    /// A failed fsync is retried and the second result is trusted.
    FailedFsyncRetried,
    /// Batches from idempotent producers carry no producer ID, so retries cannot be deduplicated.
    NotDeduplicated,
    /// When a producer retries a batch, it sends the contents of its newest batch instead, as if it had reused a
    /// buffer.
    RetrySendsWrongBatch,
    /// A delayed EndTxn request from an earlier producer epoch is applied to the producer's current epoch.
    EndTxnEpochIgnored,
    /// `read_committed` consumers fetch with `read_uncommitted`.
    UncommittedRead,
    /// Compaction treats aborted records as committed.
    AbortedCompactedAsCommitted,
    /// A share group redelivers records that were accepted or rejected.
    AcceptedRecordsRedelivered,
    /// A leader advances the high watermark without waiting for replicas that a pending AlterPartition adds to the ISR.
    PendingIsrIgnored,
    /// A follower joins the ISR before it has all committed records.
    IsrJoinedTooEarly,
    /// Records that are only in a follower's page cache count as replicated.
    FollowerAcksBeforeSync,
    /// Records count as replicated as soon as they are on a follower's stream.
    SentRecordsCounted,
    /// A follower omits its last fetched epoch, so log divergence goes undetected.
    EpochNotCompared,
    /// A node forgets its Raft vote in a crash.
    VoteNotPersisted,
    /// Any replica may be elected when no ISR or ELR member is available.
    ElrIgnored,
    /// A broker whose disk was wiped creates an empty log for a partition, even though the metadata names it as that
    /// partition's leader.
    WipedReplicaLeads,
    /// A request between nodes times out after its total time, even while its response is arriving.
    ProgressIgnored,
    /// A node whose disk hangs keeps its leaderships.
    DiskStallIgnored,
    /// Nodes have no disk reserve.
    NoDiskReserve,
    /// Nodes do not check their logs for damage in the background.
    NoScrub,
    /// A log does not check that it has all of its segments.
    SegmentListIgnored,
    /// Replicas that lose power together are not known to be complete, so they wait for a node that never returns.
    CrashEndsEligibility,
    /// A partition that has lost all its disks cannot be restarted empty.
    LostPartitionStaysOffline,
    /// A voter with a replaced disk votes before it has caught up.
    EmptyVoterVotes,
    /// A disk whose syncs are slow is neither demoted nor reported.
    SlowDiskIgnored,
    /// Each node deletes data by its own clock.
    OwnClockTrusted,
    /// The object store acknowledges uploads that it does not persist, and loses them after they were read back.
    UploadsNotPersisted,
    /// A streams application commits its output and its offsets separately.
    OffsetsCommittedSeparately,
    /// A mirror fails over without rolling back to its recovery point.
    FailoverKeepsAll,
    /// The real producer retries batches without a producer ID.
    ProducerNotIdempotent,
    /// The real producer requests the partition count only after an error.
    PartitionCountKept,
    /// Records without a key go to each partition in turn, even if it has no leader.
    OfflinePartitionChosen,
    /// The real consumers ask a new leader only where its log ends, not where it diverges from what they have read.
    DivergenceIgnored,
}

/// The negative controls (injected bugs) that a single-node run can detect.
pub const SINGLE_NODE_INJECTED_BUGS: [InjectedBug; 14] = [
    InjectedBug::FileSyncSkipped,
    InjectedBug::DirectorySyncSkipped,
    InjectedBug::HighWatermarkFromPageCache,
    InjectedBug::AckBeforeCommit,
    InjectedBug::IndexNotRebuilt,
    InjectedBug::TornTailAccepted,
    InjectedBug::ProducerStateNotRebuilt,
    InjectedBug::FailedFsyncRetried,
    InjectedBug::NotDeduplicated,
    InjectedBug::RetrySendsWrongBatch,
    InjectedBug::EndTxnEpochIgnored,
    InjectedBug::UncommittedRead,
    InjectedBug::AbortedCompactedAsCommitted,
    InjectedBug::AcceptedRecordsRedelivered,
];

/// The negative controls (injected bugs) that only a multi-node run can detect.
pub const CLUSTER_INJECTED_BUGS: [InjectedBug; 12] = [
    InjectedBug::PendingIsrIgnored,
    InjectedBug::IsrJoinedTooEarly,
    InjectedBug::FollowerAcksBeforeSync,
    InjectedBug::SentRecordsCounted,
    InjectedBug::EpochNotCompared,
    InjectedBug::VoteNotPersisted,
    InjectedBug::ElrIgnored,
    InjectedBug::WipedReplicaLeads,
    InjectedBug::ProgressIgnored,
    InjectedBug::DiskStallIgnored,
    InjectedBug::NoDiskReserve,
    InjectedBug::NoScrub,
];

/// The negative controls (injected bugs) that only a run with tiered storage can detect.
pub const TIERED_STORAGE_INJECTED_BUGS: [InjectedBug; 1] = [InjectedBug::UploadsNotPersisted];

/// The negative controls (injected bugs) that only a run with a streams application can detect.
pub const STREAMS_INJECTED_BUGS: [InjectedBug; 1] = [InjectedBug::OffsetsCommittedSeparately];

/// The negative controls (injected bugs) that only a run with a mirror can detect.
pub const MIRROR_INJECTED_BUGS: [InjectedBug; 1] = [InjectedBug::FailoverKeepsAll];

/// The negative controls (injected bugs) that only a run with the real clients can detect.
pub const REAL_CLIENTS_INJECTED_BUGS: [InjectedBug; 4] = [
    InjectedBug::ProducerNotIdempotent,
    InjectedBug::PartitionCountKept,
    InjectedBug::OfflinePartitionChosen,
    InjectedBug::DivergenceIgnored,
];

/// The negative controls (injected bugs) that only a swarm run can detect, each with the factor that exposes it.
pub const SWARM_INJECTED_BUGS: [(InjectedBug, Factor); 6] = [
    (InjectedBug::SegmentListIgnored, Factor::RemovedSegments),
    (InjectedBug::CrashEndsEligibility, Factor::DeadNodes),
    (InjectedBug::LostPartitionStaysOffline, Factor::AllDisksLost),
    (InjectedBug::EmptyVoterVotes, Factor::ReplacedDisks),
    (InjectedBug::SlowDiskIgnored, Factor::SlowDisks),
    (InjectedBug::OwnClockTrusted, Factor::WrongClocks),
];

impl InjectedBug {
    /// Returns the number of nodes needed to detect this injected bug.
    pub(crate) fn required_node_count(self) -> usize {
        if CLUSTER_INJECTED_BUGS.contains(&self) {
            3
        } else {
            1
        }
    }

    /// Returns the faults to inject into the object store until the run's final phase.
    pub(crate) fn store_faults(control: Option<InjectedBug>) -> StoreFaults {
        match control {
            Some(InjectedBug::UploadsNotPersisted) => StoreFaults {
                lost_write_percent: 20,
                ..StoreFaults::default()
            },
            _ => StoreFaults {
                reject_percent: 10,
                lost_response_percent: 5,
                slow_percent: 20,
                max_delay_ms: 2_000,
                lost_write_percent: 0,
            },
        }
    }

    /// Returns the replica Fetch request with this injected bug applied. `EpochNotCompared` clears the last fetched
    /// epoch; other bugs leave the request unchanged.
    pub(crate) fn tamper_with_fetch(self, request: PeerRequest) -> PeerRequest {
        if (self, request.key) != (InjectedBug::EpochNotCompared, ApiKey::Fetch) {
            return request;
        }
        let read = FetchRequest::decode(&mut Reader::new(&request.body), request.version);
        let mut fetch = read.expect("the Fetch request should decode");
        for partition in fetch
            .topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
        {
            partition.last_fetched_epoch = -1;
        }
        PeerRequest::new(&fetch, request.version, request.timeout)
            .expect("the modified Fetch request should encode")
    }

    /// Returns a client's request with this injected bug applied. `DivergenceIgnored` asks for the end of the leader's
    /// own epoch; other bugs leave the request unchanged.
    pub(crate) fn tamper_with_epoch_query(self, request: PeerRequest) -> PeerRequest {
        if (self, request.key) != (InjectedBug::DivergenceIgnored, ApiKey::OffsetForLeaderEpoch) {
            return request;
        }

        let mut reader = Reader::new(&request.body);
        let mut query = OffsetForLeaderEpochRequest::decode(&mut reader, request.version)
            .expect("the OffsetForLeaderEpoch request should decode");

        for topic in &mut query.topics {
            for partition in &mut topic.partitions {
                partition.leader_epoch = partition.current_leader_epoch;
            }
        }

        PeerRequest::new(&query, request.version, request.timeout)
            .expect("the modified OffsetForLeaderEpoch request should encode")
    }

    /// Returns how this injected bug makes the disk fake syncs, if at all.
    pub(crate) fn fake_sync_mode(self) -> Option<FakeSyncMode> {
        match self {
            InjectedBug::FileSyncSkipped => Some(FakeSyncMode::Sync),
            InjectedBug::DirectorySyncSkipped => Some(FakeSyncMode::SyncDir),
            InjectedBug::FailedFsyncRetried => Some(FakeSyncMode::Retry),
            _ => None,
        }
    }

    /// Returns the node's safety checks that this injected bug disables.
    pub(crate) fn disabled_checks(self) -> DisabledSafetyChecks {
        DisabledSafetyChecks {
            logs: partition_log::DisabledSafetyChecks {
                skip_segment_list: types::NegativeControl::new(
                    self == InjectedBug::SegmentListIgnored,
                ),
                skip_index_rebuild: types::NegativeControl::new(
                    self == InjectedBug::IndexNotRebuilt,
                ),
                skip_torn_tail_truncation: types::NegativeControl::new(
                    self == InjectedBug::TornTailAccepted,
                ),
                skip_producer_replay: types::NegativeControl::new(
                    self == InjectedBug::ProducerStateNotRebuilt,
                ),
                skip_aborted_record_check: types::NegativeControl::new(
                    self == InjectedBug::AbortedCompactedAsCommitted,
                ),
            },
            replicas: replication::DisabledSafetyChecks {
                skip_pending_isr_members: types::NegativeControl::new(
                    self == InjectedBug::PendingIsrIgnored,
                ),
                skip_catch_up_before_join: types::NegativeControl::new(
                    self == InjectedBug::IsrJoinedTooEarly,
                ),
                skip_durable_high_watermark: types::NegativeControl::new(
                    self == InjectedBug::FollowerAcksBeforeSync,
                ),
                count_sent_records: types::NegativeControl::new(
                    self == InjectedBug::SentRecordsCounted,
                ),
            },
            allow_unsafe_replica_recreate: types::NegativeControl::new(
                self == InjectedBug::WipedReplicaLeads,
            ),
            controller: controller::DisabledSafetyChecks {
                skip_eligibility_after_crash: types::NegativeControl::new(
                    self == InjectedBug::CrashEndsEligibility,
                ),
                skip_restart_without_log: types::NegativeControl::new(
                    self == InjectedBug::LostPartitionStaysOffline,
                ),
            },
            skip_voter_catch_up: types::NegativeControl::new(self == InjectedBug::EmptyVoterVotes),
            trust_own_clock: types::NegativeControl::new(self == InjectedBug::OwnClockTrusted),
        }
    }
}
