//! The invariants of a run. Clients tell the model which requests they sent, which were confirmed and what they read;
//! it keeps the consequences, and the first observation that contradicts them is the run's finding.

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

pub use branches::{BRANCHES, Branch, Reached};

pub(crate) use branches::Branches;
pub(crate) use candidates::Candidates;
pub(crate) use committed::Committed;
pub(crate) use groups::{Groups, Handle};
pub(crate) use jumps::Jumps;
pub(crate) use ledger::{Entry, Ledger};
pub(crate) use log::{Floor, LogModel};
pub(crate) use replicas::Replicas;
pub(crate) use shares::{Asked, LOCK_MS, Shares};
pub(crate) use topics::{Change, Topic, Topics};

use crate::topics::LEDGER;
use server::{PartitionView, SteppedNode};
use std::collections::BTreeMap;
use types::{NodeId, Offset, Uuid};

/// A partition: topic id and index.
pub(crate) type Key = (Uuid, i32);

/// Everything that is known.
#[derive(Debug, Default)]
pub(crate) struct Model {
    /// The first contradiction.
    breach: Option<String>,
    pub(crate) logs: BTreeMap<Key, LogModel>,
    pub(crate) topics: Topics,
    pub(crate) groups: Groups,
    pub(crate) ledger: Ledger,
    pub(crate) shares: Shares,
    pub(crate) replicas: Replicas,
    pub(crate) committed: Committed,
    candidates: Candidates,
    /// With several nodes: the situations that came about.
    pub(crate) branches: Branches,
    next_value: u64,
    /// Damage was done that a single replica cannot heal: answers may be refused, but never wrong.
    pub(crate) is_damaged: bool,
    /// There are several nodes.
    pub(crate) is_replicated: bool,
    /// Times that disks are short of room. Then producers' batches may be refused, and later ones taken once there is
    /// room again.
    pub(crate) shortages: Shortages,
    pub(crate) jumps: Jumps,
    /// Counts of events in the run, so that a simulator that is too kind is noticed.
    pub(crate) seen: Seen,
}

/// When disks had no room.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shortages {
    begun: u64,
    ended: u64,
}

impl Shortages {
    /// There is little room from now on.
    pub(crate) fn begin(&mut self) {
        self.begun += 1;
    }

    /// A node that starts from now on finds room.
    pub(crate) fn end(&mut self) {
        self.ended = self.begun;
    }

    /// A mark of this moment for [`Shortages::has_been_since`].
    pub(crate) fn mark(&self) -> u64 {
        self.ended
    }

    /// Whether there was a shortage at `mark` or later.
    pub(crate) fn has_been_since(&self, mark: u64) -> bool {
        self.begun > mark
    }
}

/// How often something happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Batches confirmed with acks=all.
    pub confirmed: u64,
    /// With several nodes: confirmed records whose history the checker of the crash rig has judged.
    pub judged: u64,
    /// Batches that were sent again.
    pub retried: u64,
    /// Retries that were answered with the offset that the batch had already.
    pub duplicates: u64,
    /// Records that consumers read.
    pub read: u64,
    /// Committed offsets.
    pub commits: u64,
    /// Assignments that members of groups got.
    pub assignments: u64,
    /// Topics made and removed, and configs changed.
    pub metadata_changes: u64,
    /// Log starts moved by DeleteRecords.
    pub deletions: u64,
    /// Power cuts, at rest or within an operation.
    pub power_cuts: u64,
    /// Power cuts while starting or stopping.
    pub cuts_in_recovery: u64,
    /// Ends of the process.
    pub kills: u64,
    /// Clean stops.
    pub clean_stops: u64,
    /// Disk faults that struck.
    pub disk_faults: u64,
    /// Runs in which a log dir went offline.
    pub offline: u64,
    /// Transactions that were committed.
    pub transactions: u64,
    /// Records that readers of committed ones read.
    pub read_committed: u64,
    /// Records that members of a share group were given.
    pub shared: u64,
    /// Times that they have accepted or rejected some.
    pub accepted: u64,
    /// Logs that were compacted.
    pub cleanings: u64,
    /// Cuts between nodes.
    pub cuts: u64,
    /// Elections of a controller.
    pub controllers: u64,
    /// Voters that were taken out of the metadata quorum.
    pub voters_removed: u64,
    /// Machines whose disks were replaced by empty ones.
    pub wipes: u64,
    /// Runs that ended with a partition that only a wiped disk could have led.
    pub stranded: u64,
    /// Partitions in which a retry brought a deleted record back, at a replica that had never had it.
    pub revived: u64,
    /// Times that the wall clock was set.
    pub clock_jumps: u64,
    /// Those after which the nodes had different dates.
    pub clocks_apart: u64,
    /// Times that a node was told of the end of another one that was running.
    pub false_alarms: u64,
    /// Times that a leader's Fetch responses were held back until after it was deposed.
    pub late_responses: u64,
    /// Elections of a partition's leader.
    pub leaders: u64,
    /// Replicas that were given to other nodes.
    pub moves: u64,
    /// Replicas that were to move to another log dir.
    pub dir_moves: u64,
    /// Copies of segments in tiered storage at the end.
    pub copies: u64,
    /// Requests to the store that failed.
    pub store_faults: u64,
    /// Records that a streams application has counted.
    pub counted: u64,
    /// Kills and stops of its instances.
    pub instance_ends: u64,
    /// With several nodes: situations that have cost other systems records.
    pub reached: Reached,
}

impl Seen {
    /// Adds another run's.
    pub fn add(&mut self, other: &Seen) {
        for (sum, more) in self.fields().into_iter().zip((*other).clone().fields()) {
            *sum += *more;
        }
        self.reached.add(&other.reached);
    }

    /// How often the process has ended.
    pub(crate) fn ends(&self) -> u64 {
        self.power_cuts + self.cuts_in_recovery + self.kills + self.clean_stops
    }

    fn fields(&mut self) -> [&mut u64; 37] {
        /// Names each field once, and does not compile when one is left out.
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
    /// Of a run with this many nodes.
    pub(crate) fn new(nodes: usize) -> Model {
        Model { is_replicated: nodes > 1, ..Model::default() }
    }

    /// Notes a contradiction; the first one counts. A node whose disk is damaged may refuse anything.
    pub(crate) fn breach(&mut self, what: String) {
        if !self.is_damaged {
            self.breach.get_or_insert(what);
        }
    }

    /// Notes what must not be, damage or not.
    pub(crate) fn breach_in_any_case(&mut self, what: String) {
        self.breach.get_or_insert(what);
    }

    /// A bit has flipped. Records above a recovery point may be taken for a torn tail and cut (R26), so offsets may be
    /// given anew. Records that no client has produced may still not appear.
    pub(crate) fn damage(&mut self) {
        self.is_damaged = true;
        self.logs.values_mut().for_each(|log| log.is_damaged = true);
    }

    /// As [`Model::breach`], for what reading a log found.
    pub(crate) fn check_log(&mut self, found: Result<(), String>) {
        if let Err(what) = found {
            self.breach_in_any_case(what);
        }
    }

    pub(crate) fn breached(&self) -> Option<&str> {
        self.breach.as_deref()
    }

    /// As [`Model::breach`], for what an operation of the model found.
    pub(crate) fn check(&mut self, found: Result<(), String>) {
        if let Err(what) = found {
            self.breach(what);
        }
    }

    /// A value that no record had before.
    pub(crate) fn next_value(&mut self) -> u64 {
        self.next_value += 1;
        self.next_value
    }

    pub(crate) fn log(&mut self, key: Key) -> &mut LogModel {
        let (is_damaged, is_replicated) = (self.is_damaged, self.is_replicated);
        self.logs.entry(key).or_insert_with(|| LogModel::new(is_damaged, is_replicated))
    }

    /// Checks the node's own view of its partitions, after a step.
    pub(crate) fn look_inside(&mut self, views: &[PartitionView]) {
        for view in views {
            if view.is_offline {
                continue;
            }
            self.check_order(view);
            // A streams application deletes what it has regrouped, and does not tell the model.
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

    /// The epoch of a partition's newest leader, as fresh metadata tells a client; -1 with one node. A leader that has
    /// been deposed and does not know it refuses such a client (KIP-320).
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

    /// Checks what one of several nodes believes of its replicas and of the quorum, after a step.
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

    /// Checks what a node takes for committed against what all nodes have, after a step.
    pub(crate) fn look_at_committed(
        &mut self,
        node: NodeId,
        views: &[PartitionView],
        quorum: raft_runtime::Status,
        snapshot_end: Offset,
    ) {
        let has_cut = self.committed.look_at_quorum(node, quorum, snapshot_end);
        self.branches.reached.note_if(has_cut == Ok(true), Branch::MetadataCut);
        self.check(has_cut.map(drop));
        for view in views.iter().filter(|view| !view.is_offline) {
            // A replica that has copied a compacted log does not know the epochs of its gaps.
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

    /// Checks that confirmed records are on enough disks, after all nodes were looked at.
    pub(crate) fn look_at_confirmed(&mut self) {
        let mut logs = self.logs.iter();
        let found = logs.try_for_each(|(key, log)| self.candidates.look_at_confirmed(*key, log.confirmed_end()));
        self.check(found);
    }

    /// Checks that the share group has left out no record of a partition before `end`.
    pub(crate) fn check_shared(&mut self, key: Key, end: i64) -> Result<(), String> {
        let log = self.log(key);
        // Segments that retention has dropped may be there again after a crash.
        let start = if log.has_retention { end } else { log.log_start().max(log.deleted_to) };
        self.shares.check_done(key, start..end).map_err(|what| format!("{key:?}: {what}"))
    }

    /// The power was cut: what was only in the page cache may be gone.
    pub(crate) fn power_cut(&mut self) {
        self.logs.values_mut().for_each(LogModel::power_cut);
    }
}
