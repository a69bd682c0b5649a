//! The model that checks a run's invariants. Clients report the requests they sent, which were acknowledged, and what
//! they read. The model tracks the implied state, and the first observation that contradicts it is the run's violation.

mod branches;
mod candidates;
mod committed;
mod groups;
mod jumps;
mod ledger;
mod log;
mod replicas;
mod shares;
mod topics;
mod transcript;

pub use branches::{BRANCHES, RiskyScenario, ScenarioCounts};

pub(crate) use branches::ScenarioDetector;
pub(crate) use candidates::ReplicationInvariants;
pub(crate) use committed::Committed;
pub(crate) use groups::{Groups, Handle};
pub(crate) use jumps::ClockJumps;
pub(crate) use ledger::{Entry, TransactionModel};
pub(crate) use log::{Floor, LogModel};
pub(crate) use replicas::ObservedLeaders;
pub(crate) use shares::{Asked, LOCK_MS, ShareGroupModel};
pub(crate) use topics::{Change, Topic, Topics};

use crate::topics::LEDGER;
use server::{PartitionView, SteppedNode};
use std::collections::BTreeMap;
use types::{NodeId, Offset, Uuid};

/// A topic ID and partition index.
pub(crate) type Key = (Uuid, i32);

/// The expected state of the system, derived from all observations so far.
#[derive(Debug, Default)]
pub(crate) struct Model {
    /// The first violation.
    breach: Option<String>,
    pub(crate) logs: BTreeMap<Key, LogModel>,
    pub(crate) topics: Topics,
    pub(crate) groups: Groups,
    pub(crate) ledger: TransactionModel,
    pub(crate) shares: ShareGroupModel,
    pub(crate) replicas: ObservedLeaders,
    pub(crate) committed: Committed,
    candidates: ReplicationInvariants,
    /// Coverage of risky scenarios. Only used in a cluster.
    pub(crate) branches: ScenarioDetector,
    next_value: u64,
    /// Whether there is corruption that a single replica cannot repair. Requests may then fail, but responses must
    /// never contain wrong data.
    pub(crate) is_damaged: bool,
    /// Whether there are several nodes.
    pub(crate) is_replicated: bool,
    /// Periods of low disk space. A producer's batches may be rejected during one, and later batches accepted after it.
    pub(crate) shortages: LowDiskPeriods,
    pub(crate) jumps: ClockJumps,
    /// Event counts, used to notice if the simulator stops exercising something.
    pub(crate) seen: Seen,
}

/// Tracks periods of low disk space.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LowDiskPeriods {
    begun: u64,
    ended: u64,
}

impl LowDiskPeriods {
    /// Records the start of a shortage.
    pub(crate) fn begin(&mut self) {
        self.begun += 1;
    }

    /// Records the end of all shortages: a node that starts from now on has enough disk space.
    pub(crate) fn end(&mut self) {
        self.ended = self.begun;
    }

    /// Returns a marker of the current moment for [`LowDiskPeriods::has_been_since`].
    pub(crate) fn mark(&self) -> u64 {
        self.ended
    }

    /// Returns whether there was a shortage at or after `mark`.
    pub(crate) fn has_been_since(&self, mark: u64) -> bool {
        self.begun > mark
    }
}

/// Event counts of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Batches acknowledged with acks=all.
    pub confirmed: u64,
    /// Acknowledged records validated by the history checker. Only counted in a cluster.
    pub judged: u64,
    /// Retried batches.
    pub retried: u64,
    /// Retries that were deduplicated and returned the batch's original offset.
    pub duplicates: u64,
    /// Records that consumers read.
    pub read: u64,
    /// Committed offsets.
    pub commits: u64,
    /// Assignments received by group members.
    pub assignments: u64,
    /// Topic creations, topic deletions and config changes.
    pub metadata_changes: u64,
    /// Successful DeleteRecords requests.
    pub deletions: u64,
    /// Power losses, between or during disk operations.
    pub power_cuts: u64,
    /// Power losses during startup or shutdown.
    pub cuts_in_recovery: u64,
    /// Process kills.
    pub kills: u64,
    /// Clean shutdowns.
    pub clean_stops: u64,
    /// Injected disk faults that took effect.
    pub disk_faults: u64,
    /// Runs in which a log dir went offline.
    pub offline: u64,
    /// Transactions that were committed.
    pub transactions: u64,
    /// Records read by `read_committed` consumers.
    pub read_committed: u64,
    /// Records acquired by share group members.
    pub shared: u64,
    /// Successful accept or reject acknowledgements by share group members.
    pub accepted: u64,
    /// Logs that were compacted.
    pub cleanings: u64,
    /// Network partitions between nodes.
    pub cuts: u64,
    /// Controller elections.
    pub controllers: u64,
    /// Voters removed from the metadata quorum.
    pub voters_removed: u64,
    /// Machines whose disks were replaced by empty ones.
    pub wipes: u64,
    /// Runs that ended with a partition whose only leader candidate had a wiped disk.
    pub stranded: u64,
    /// Partitions in which a retry re-appended a deleted record on a replica that never had it.
    pub revived: u64,
    /// Wall clock jumps.
    pub clock_jumps: u64,
    /// Wall clock jumps that left the nodes' clocks out of sync.
    pub clocks_apart: u64,
    /// False notifications that a running node had exited.
    pub false_alarms: u64,
    /// Times that a leader's Fetch responses were delayed until after it lost leadership.
    pub late_responses: u64,
    /// Partition leader elections.
    pub leaders: u64,
    /// Accepted partition reassignments.
    pub moves: u64,
    /// Accepted replica moves between log directories.
    pub dir_moves: u64,
    /// Remote segments at the end of the run.
    pub copies: u64,
    /// Failed object store requests.
    pub store_faults: u64,
    /// Records that a streams application has counted.
    pub counted: u64,
    /// Kills and stops of streams application instances.
    pub instance_ends: u64,
    /// Coverage of scenarios that have caused data loss in other systems. Only counted in a cluster.
    pub reached: ScenarioCounts,
}

impl Seen {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Seen) {
        for (sum, more) in self.fields().into_iter().zip((*other).clone().fields()) {
            *sum += *more;
        }
        self.reached.add(&other.reached);
    }

    /// Returns the total number of process exits.
    pub(crate) fn ends(&self) -> u64 {
        self.power_cuts + self.cuts_in_recovery + self.kills + self.clean_stops
    }

    fn fields(&mut self) -> [&mut u64; 37] {
        /// Lists each field once. Fails to compile if one is missing.
        macro_rules! all {
            ($($field:ident)+) => {{
                let Seen { $($field,)+ reached: _ } = self;
                [$($field),+]
            }};
        }
        all! {
            confirmed retried duplicates read commits assignments metadata_changes deletions power_cuts
            cuts_in_recovery kills clean_stops disk_faults offline transactions read_committed shared accepted
            cleanings cuts controllers voters_removed wipes stranded clock_jumps leaders moves dir_moves copies
            store_faults counted instance_ends judged clocks_apart false_alarms revived late_responses
        }
    }
}

impl Model {
    /// Creates the model for a run with `nodes` nodes.
    pub(crate) fn new(nodes: usize) -> Model {
        Model { is_replicated: nodes > 1, ..Model::default() }
    }

    /// Records a violation; only the first is kept. Ignored after disk corruption, when a node may reject any request.
    pub(crate) fn breach(&mut self, what: String) {
        if !self.is_damaged {
            self.breach.get_or_insert(what);
        }
    }

    /// Records a violation, even after disk corruption.
    pub(crate) fn breach_in_any_case(&mut self, what: String) {
        self.breach.get_or_insert(what);
    }

    /// Records a bit flip. Records above the recovery point may be mistaken for a torn tail and truncated, so offsets
    /// may be reused. Records that no client produced must still never appear.
    pub(crate) fn damage(&mut self) {
        self.is_damaged = true;
        self.logs.values_mut().for_each(|log| log.is_damaged = true);
    }

    /// Like [`Model::breach`], for the result of a log check. Also applies after disk corruption.
    pub(crate) fn check_log(&mut self, found: Result<(), String>) {
        if let Err(what) = found {
            self.breach_in_any_case(what);
        }
    }

    pub(crate) fn breached(&self) -> Option<&str> {
        self.breach.as_deref()
    }

    /// Like [`Model::breach`], for the result of a model operation.
    pub(crate) fn check(&mut self, found: Result<(), String>) {
        if let Err(what) = found {
            self.breach(what);
        }
    }

    /// Returns a new unique record value.
    pub(crate) fn next_value(&mut self) -> u64 {
        self.next_value += 1;
        self.next_value
    }

    pub(crate) fn log(&mut self, key: Key) -> &mut LogModel {
        let (is_damaged, is_replicated) = (self.is_damaged, self.is_replicated);
        self.logs.entry(key).or_insert_with(|| LogModel::new(is_damaged, is_replicated))
    }

    /// Checks the node's internal partition state after a step.
    pub(crate) fn look_inside(&mut self, views: &[PartitionView]) {
        for view in views {
            if view.is_offline {
                continue;
            }
            self.check_order(view);
            // A streams application purges its repartition topics without notifying the model.
            if metadata::is_internal_topic(&view.partition.topic) || view.partition.topic.ends_with("-repartition") {
                continue;
            }
            let key = (view.topic_id, view.partition.partition.0);
            if self.is_damaged {
                continue;
            }
            let log = self.log(key);
            let found = log.look_inside(view.log_start.0, view.high_watermark.0);
            self.check(found.map_err(|what| format!("{}: {what}", view.partition)));
        }
    }

    /// Returns a partition's latest leader epoch, as fresh metadata would report it, or -1 with a single node. A stale
    /// leader rejects requests with this epoch (KIP-320).
    pub(crate) fn leader_epoch(&self, key: Key) -> i32 {
        self.replicas.leader_epoch(key)
    }

    fn check_order(&mut self, view: &PartitionView) {
        let PartitionView { log_start, last_stable, high_watermark, log_end, recovery_point, .. } = view;
        let in_order = log_start <= last_stable
            && last_stable <= high_watermark
            && high_watermark <= log_end
            && recovery_point <= log_end;
        if !in_order {
            self.breach(format!("log start <= LSO <= HW <= LEO does not hold: {view:?}"));
        }
    }

    /// Checks one cluster node's view of its replicas and of the quorum after a step.
    pub(crate) fn look_at_replicas(&mut self, at: usize, views: &[PartitionView], quorum: &raft_runtime::Status) {
        self.branches.look_at_quorum(at, quorum);
        let found = self.replicas.look_at_quorum(at, quorum);
        self.check(found);
        for view in views.iter().filter(|view| !view.is_offline) {
            self.check_order(view);
            let key = (view.topic_id, view.partition.partition.0);
            if let Some(log) = self.logs.get_mut(&key).filter(|_| self.branches.has_begun_anew(at, key, view)) {
                log.begun_anew_at = log.begun_anew_at.max(view.log_start.0);
            }
            self.branches.look_at_replica(at, key, view);
            let confirmed = self.logs.get(&key).map_or(0, LogModel::confirmed_end);
            let found = self.replicas.look_at_partition(at, key, view, confirmed);
            self.check(found.map_err(|what| format!("{}: {what}", view.partition)));
            if view.leads && view.leader_epoch.0 == self.replicas.leader_epoch(key) {
                self.check(self.groups.look_at_leader(&view.partition.topic, key.1, view.log_end.0));
            }
        }
        (self.seen.controllers, self.seen.leaders) = self.replicas.elections();
        self.seen.reached = self.branches.reached;
    }

    /// Checks the records that a node considers committed against all other nodes after a step.
    pub(crate) fn look_at_committed(
        &mut self,
        node: NodeId,
        views: &[PartitionView],
        quorum: raft_runtime::Status,
        snapshot_end: Offset,
    ) {
        let has_cut = self.committed.look_at_quorum(node, quorum, snapshot_end);
        self.branches.reached.note_if(has_cut == Ok(true), RiskyScenario::MetadataCut);
        self.check(has_cut.map(drop));
        for view in views.iter().filter(|view| !view.is_offline) {
            // A replica that has replicated a compacted log does not know the epochs of its gaps.
            let is_compacted = view.partition.topic.starts_with("__") || *view.partition.topic == *LEDGER;
            let Some(epoch) = view.committed_epoch.filter(|_| !is_compacted) else { continue };
            let key = (view.topic_id, view.partition.partition.0);
            let found = self.committed.look_at_replica(key, view.high_watermark, epoch);
            self.check(found.map_err(|what| format!("{} on node {node}: {what}", view.partition)));
        }
    }

    /// Checks a node's replicas against the newest metadata, after a step.
    pub(crate) fn look_at_candidate(
        &mut self,
        at: usize,
        node: &SteppedNode,
        views: &[PartitionView],
        new_disk: Option<Uuid>,
    ) {
        let found = self.candidates.look_at_metadata(at, &node.metadata(), node.quorum().high_watermark);
        self.check(found);
        for view in views.iter().filter(|view| !view.is_offline) {
            let found = self.candidates.look_at_replica(at, view, new_disk);
            self.check(found.map_err(|what| format!("{}: {what}", view.partition)));
        }
    }

    /// Checks that acknowledged records are on enough disks. Call after checking all nodes.
    pub(crate) fn look_at_confirmed(&mut self) {
        let mut logs = self.logs.iter();
        let found = logs.try_for_each(|(key, log)| self.candidates.look_at_confirmed(*key, log.confirmed_end()));
        self.check(found);
    }

    /// Checks that the share group has not skipped any record of a partition before `end`.
    pub(crate) fn check_shared(&mut self, key: Key, end: i64) -> Result<(), String> {
        let log = self.log(key);
        // Segments deleted by retention may reappear after a crash.
        let start = if log.has_retention { end } else { log.log_start().max(log.deleted_to) };
        self.shares.check_done(key, start..end).map_err(|what| format!("{key:?}: {what}"))
    }

    /// Records a power loss: data that was only in the page cache may be lost.
    pub(crate) fn power_cut(&mut self) {
        self.logs.values_mut().for_each(LogModel::power_cut);
    }
}
