//! Negative controls: safety measures that are left out on purpose. A simulator that does not find a node without one
//! of them would not find it out of order either. None of them is in the product's way: a disk lies, a configuration
//! says what it must not, a client asks for less than it believes, or the environment leaves out a measure of recovery
//! by name. Between nodes a request loses a field, or a node its memory of a vote.

use crate::disk::Lie;
use network::Outbound;
use protocol::ApiKey;
use protocol::messages::fetch_request::FetchRequest;
use protocol::wire::{Decode, Reader};
use remote_storage::StoreFaults;
use server::DisabledSafetyChecks;

/// A measure that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// Files are never synced.
    SyncLeftOut,
    /// The names in folders are never synced.
    DirectorySyncLeftOut,
    /// The high watermark follows the page cache instead of the disk.
    WatermarkFromPageCache,
    /// acks=all is answered when the batch is appended.
    AckBeforeCommit,
    /// After a crash the indexes of a segment are taken as they are found.
    IndexTrusted,
    /// After a crash the end of a log is taken as it is found.
    TornTailAccepted,
    /// After a crash the producers are what the last snapshot says.
    ProducersNotRebuilt,
    /// A sync that fails is tried again, and the second one is believed (R25).
    SyncRetried,
    /// The batches of idempotent producers carry no producer id, so that nothing tells a retry from a new batch.
    NotDeduplicated,
    /// A batch that is sent again has the bytes of its producer's newest one, as from a buffer that was used again.
    BufferReused,
    /// An EndTxn that arrives late counts for the producer's present epoch (R34).
    EndTxnEpochIgnored,
    /// Readers of committed records ask for all.
    UncommittedRead,
    /// Compaction takes the records of aborted transactions for committed ones.
    AbortedCleaned,
    /// The group gives records out again that were done with.
    AcceptedGivenAgain,
    /// A leader commits without the replicas that may just have been admitted to the ISR (R08).
    WishedIsrIgnored,
    /// A follower joins the ISR without all that is committed (R07).
    JoinedTooEarly,
    /// Followers count with what is in their page cache (R12).
    FollowerUnsynced,
    /// A follower does not say which epoch its last record is of, so that nobody compares the logs (R01, R02).
    EpochNotCompared,
    /// A node forgets in a crash whom it has voted for (R15).
    VoteForgotten,
    /// Any replica may lead when none of ISR and ELR can.
    ElrIgnored,
    /// A replica on a wiped disk begins empty, although it is the one that is to lead (R47).
    WipedReplicaLeads,
    /// The store of tiered storage confirms objects that it does not keep.
    ObjectsForgotten,
    /// A streams application commits its results and its offsets apart.
    OffsetsCommittedApart,
}

/// The controls that runs with one node catch.
pub const CONTROLS: [Control; 14] = [
    Control::SyncLeftOut,
    Control::DirectorySyncLeftOut,
    Control::WatermarkFromPageCache,
    Control::AckBeforeCommit,
    Control::IndexTrusted,
    Control::TornTailAccepted,
    Control::ProducersNotRebuilt,
    Control::SyncRetried,
    Control::NotDeduplicated,
    Control::BufferReused,
    Control::EndTxnEpochIgnored,
    Control::UncommittedRead,
    Control::AbortedCleaned,
    Control::AcceptedGivenAgain,
];

/// The controls that only runs with several nodes catch.
pub const CLUSTER_CONTROLS: [Control; 7] = [
    Control::WishedIsrIgnored,
    Control::JoinedTooEarly,
    Control::FollowerUnsynced,
    Control::EpochNotCompared,
    Control::VoteForgotten,
    Control::ElrIgnored,
    Control::WipedReplicaLeads,
];

/// The control that only runs with tiered storage catch.
pub const TIER_CONTROLS: [Control; 1] = [Control::ObjectsForgotten];

/// The control that only runs with a streams application catch.
pub const STREAMS_CONTROLS: [Control; 1] = [Control::OffsetsCommittedApart];

impl Control {
    /// The nodes that a run has to find it out.
    pub(crate) fn nodes(self) -> usize {
        if CLUSTER_CONTROLS.contains(&self) { 3 } else { 1 }
    }

    /// The faults that the store of tiered storage has until the run comes to its end.
    pub(crate) fn store_faults(control: Option<Control>) -> StoreFaults {
        match control {
            Some(Control::ObjectsForgotten) => StoreFaults { forgotten: 20, ..StoreFaults::default() },
            _ => StoreFaults { refused: 10, unanswered: 5, slow: 20, slow_ms_max: 2_000, forgotten: 0 },
        }
    }

    /// The request for records that a leader is sent instead of this one.
    pub(crate) fn distort(self, request: Outbound) -> Outbound {
        if (self, request.key) != (Control::EpochNotCompared, ApiKey::Fetch) {
            return request;
        }
        let read = FetchRequest::decode(&mut Reader::new(&request.body), request.version);
        let mut fetch = read.expect("a node's request can be read");
        for partition in fetch.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.last_fetched_epoch = -1;
        }
        Outbound::new(&fetch, request.version, request.timeout).expect("the same with another number")
    }

    /// The syncs that the disk leaves out.
    pub(crate) fn lie(self) -> Option<Lie> {
        match self {
            Control::SyncLeftOut => Some(Lie::Sync),
            Control::DirectorySyncLeftOut => Some(Lie::SyncDir),
            Control::SyncRetried => Some(Lie::Retry),
            _ => None,
        }
    }

    /// The measures that the node leaves out.
    pub(crate) fn disabled_checks(self) -> DisabledSafetyChecks {
        DisabledSafetyChecks {
            logs: partition_log::DisabledSafetyChecks {
                skip_index_rebuild: types::NegativeControl::new(self == Control::IndexTrusted),
                skip_torn_tail_truncation: types::NegativeControl::new(self == Control::TornTailAccepted),
                skip_producer_replay: types::NegativeControl::new(self == Control::ProducersNotRebuilt),
                skip_aborted_record_check: types::NegativeControl::new(self == Control::AbortedCleaned),
            },
            replicas: replication::DisabledSafetyChecks {
                skip_pending_isr_members: types::NegativeControl::new(self == Control::WishedIsrIgnored),
                skip_catch_up_before_join: types::NegativeControl::new(self == Control::JoinedTooEarly),
                skip_durability_of_high_watermark: types::NegativeControl::new(self == Control::FollowerUnsynced),
            },
            skip_lost_replica_wait: types::NegativeControl::new(self == Control::WipedReplicaLeads),
        }
    }
}
