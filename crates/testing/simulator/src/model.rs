//! The model that checks the invariants of a simulation run. Clients report the requests that they send, the
//! acknowledgements that they receive, and the data that they read. From these reports the model derives the expected
//! state. The first observation that contradicts that state is recorded as the run's violation.

mod candidates;
mod clock_jumps;
mod committed;
mod damage;
mod groups;
mod history;
mod log;
mod replicas;
mod scenarios;
mod share_group;
mod topics;
mod transactions;

pub use scenarios::{ALL_SCENARIOS, RiskyScenario, ScenarioCounts};

pub(crate) use candidates::ReplicationInvariants;
pub(crate) use clock_jumps::ClockJumps;
pub(crate) use committed::CommittedRecords;
pub(crate) use damage::ReplicaDamage;
pub(crate) use groups::{CommitHandle, ConsumerGroupsModel};
pub(crate) use log::{LogModel, OffsetLowerBounds};
pub(crate) use replicas::ObservedLeaders;
pub(crate) use scenarios::ScenarioDetector;
pub(crate) use share_group::{LOCK_MS, ShareFetchContext, ShareGroupModel};
pub(crate) use topics::{Topic, TopicChange, TopicsModel};
pub(crate) use transactions::{ConsumedTxnRecord, TransactionModel};

use crate::partition_keys::key_of;
use crate::topics::is_compacted;
use server::{PartitionView, SteppedNode};
use std::collections::BTreeMap;
use types::{MonotonicTime, NodeId, Offset, TopicIdPartition, Uuid};

/// The expected state of the system, derived from all observations so far.
#[derive(Debug, Default)]
pub(crate) struct ExpectedStateModel {
    /// The first invariant violation found in this run.
    violation: Option<String>,
    pub(crate) logs: BTreeMap<TopicIdPartition, LogModel>,
    pub(crate) topics: TopicsModel,
    pub(crate) groups: ConsumerGroupsModel,
    pub(crate) transactions: TransactionModel,
    pub(crate) share_group: ShareGroupModel,
    pub(crate) replicas: ObservedLeaders,
    pub(crate) committed: CommittedRecords,
    candidates: ReplicationInvariants,
    /// Detects which risky scenarios the run has covered. Only used in a cluster.
    pub(crate) scenario_detector: ScenarioDetector,
    next_value: u64,
    /// Whether data on disk has been corrupted in a way that a single replica cannot repair. Requests may then fail,
    /// but responses must never contain wrong data.
    pub(crate) is_corrupt: bool,
    /// Whether there are several nodes.
    pub(crate) is_replicated: bool,
    /// The periods in which disk space was low. The broker may reject a producer's batch during such a period and then
    /// accept the producer's later batches.
    pub(crate) low_disk_periods: LowDiskPeriods,
    /// Whether another program has filled a disk of the cluster.
    pub(crate) has_full_disk: bool,
    /// The replica that was damaged last.
    pub(crate) damage: Option<ReplicaDamage>,
    /// Whether replicas must stay where they are.
    pub(crate) pauses_replica_moves: bool,
    pub(crate) clock_jumps: ClockJumps,
    /// Counts of the events in the run, used to detect when the simulator no longer exercises a feature or fault.
    pub(crate) event_counts: EventCounts,
}

/// Tracks periods of low disk space.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LowDiskPeriods {
    started_count: u64,
    ended_count: u64,
}

impl LowDiskPeriods {
    /// Records the start of a period of low disk space.
    pub(crate) fn start(&mut self) {
        self.started_count += 1;
    }

    /// Records that all periods of low disk space have ended. A node that starts from now on has enough disk space.
    pub(crate) fn end(&mut self) {
        self.ended_count = self.started_count;
    }

    /// Returns a value that identifies the current moment. Pass it to [`LowDiskPeriods::occurred_since`] later.
    pub(crate) fn current_marker(&self) -> u64 {
        self.ended_count
    }

    /// Returns whether disk space was low at any time since `mark` was obtained from
    /// [`LowDiskPeriods::current_marker`].
    pub(crate) fn occurred_since(&self, mark: u64) -> bool {
        self.started_count > mark
    }
}

/// Event counts of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventCounts {
    /// Batches acknowledged with acks=all.
    pub acked_batches: u64,
    /// Acknowledged records validated by the history checker. Only counted in a cluster.
    pub checked_records: u64,
    /// Retried batches.
    pub retried_batches: u64,
    /// Retries that were deduplicated and returned the batch's original offset.
    pub deduplicated_batches: u64,
    /// Records that consumers read.
    pub read: u64,
    /// Committed offsets.
    pub offset_commits: u64,
    /// Assignments received by group members.
    pub assignments: u64,
    /// Topic creations, topic deletions and config changes.
    pub metadata_changes: u64,
    /// Successful DeleteRecords requests.
    pub deletions: u64,
    /// Power losses, between or during disk operations.
    pub power_losses: u64,
    /// Power losses during startup or shutdown.
    pub recovery_power_losses: u64,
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
    pub share_acquired: u64,
    /// Successful accept or reject acknowledgements by share group members.
    pub accepted: u64,
    /// Rounds of changes to a group's consumers, after each of which every partition had exactly one owner.
    pub deployments: u64,
    /// Logs that were compacted.
    pub compactions: u64,
    /// Network partitions between nodes.
    pub network_partitions: u64,
    /// Controller elections.
    pub controllers: u64,
    /// Voters removed from the metadata quorum.
    pub voters_removed: u64,
    /// Machines whose disks were replaced by empty ones.
    pub disk_wipes: u64,
    /// Runs that ended with a leaderless partition, because the only replica that was eligible to lead the partition
    /// had lost its disk.
    pub leaderless_runs: u64,
    /// Partitions in which a record was appended twice. This happens if the record is deleted, its producer retries it,
    /// and a replica that never stored it accepts the retry as a new record.
    pub reappended_record_partitions: u64,
    /// Wall clock jumps.
    pub clock_jumps: u64,
    /// Wall clock jumps that left the nodes' clocks out of sync.
    pub clock_skews: u64,
    /// False notifications that a running node had exited.
    pub false_exit_notifications: u64,
    /// Times that a leader's Fetch responses were delayed until after it lost leadership.
    pub late_responses: u64,
    /// Partition leader elections.
    pub leaders: u64,
    /// Accepted partition reassignments.
    pub reassignments: u64,
    /// Accepted replica moves between log directories.
    pub dir_moves: u64,
    /// Remote segments at the end of the run.
    pub remote_segments: u64,
    /// Failed object store requests.
    pub store_faults: u64,
    /// Records that a streams application has counted.
    pub counted: u64,
    /// Kills and stops of streams application instances.
    pub streams_instance_exits: u64,
    /// Episodes with a slow link.
    pub slow_links: u64,
    /// Times that a follower stored records although the response took longer than the request's timeout.
    pub slow_fetches_stored: u64,
    /// Group commits on a slow disk.
    pub slow_syncs: u64,
    /// Episodes with a hung disk.
    pub hung_disks: u64,
    /// Times that the other nodes were required to take over from a node with a hung disk, and did.
    pub hung_disk_failovers: u64,
    /// Batches acknowledged while a disk hung.
    pub acked_during_hangs: u64,
    /// Episodes with a full disk.
    pub full_disks: u64,
    /// Batches rejected with `KAFKA_STORAGE_ERROR` while a disk was full.
    pub full_disk_rejections: u64,
    /// Episodes in which a node stayed down for longer than `delete.retention.ms`.
    pub long_absences: u64,
    /// Logs that were compacted during those episodes.
    pub compactions_during_absences: u64,
    /// Replicas whose files were damaged.
    pub corrupted_replicas: u64,
    /// Damaged replicas that were the leader of their partition.
    pub corrupted_leaders: u64,
    /// Replicas that were damaged while all nodes were down.
    pub corruptions_in_outages: u64,
    /// Damaged replicas that were intact and in sync again.
    pub repaired_replicas: u64,
    /// Times that a node or the real clients had to recover within a time limit.
    pub checked_recoveries: u64,
    /// Outages that the health check had to report, or that records without a key had to avoid.
    pub checked_outages: u64,
    /// Batches that a mirror had copied at its cutover.
    pub mirrored_batches: u64,
    /// Commit markers among the mirrored batches.
    pub mirrored_commits: u64,
    /// Mirrored commit markers that kept their producer's epoch, as before KIP-890.
    pub mirrored_commits_without_epoch_bump: u64,
    /// Writes that a mirrored topic rejected.
    pub rejected_writes: u64,
    /// Brokers that were cut off from their own cluster, but not from the other one.
    pub isolated_brokers: u64,
    /// Mirrored partitions that skipped records which the source had deleted.
    pub overtaken_partitions: u64,
    /// Mirrored partitions that were truncated after an unclean election at the source.
    pub unclean_truncations: u64,
    /// Promotions of a mirror, including those of failbacks.
    pub promotions: u64,
    /// Failovers of a mirror.
    pub failovers: u64,
    /// Failovers that reported exact group offsets.
    pub exact_failovers: u64,
    /// Failovers that reported no recovery point.
    pub failovers_without_recovery_point: u64,
    /// Partitions that a failover truncated.
    pub rollbacks: u64,
    /// Commit markers that a cutover added.
    pub cutover_commits: u64,
    /// Abort markers that a cutover added.
    pub cutover_aborts: u64,
    /// New leaders of mirrored partitions while their mirror was stopping.
    pub cutover_leader_changes: u64,
    /// New mirror coordinators while a mirror was stopping.
    pub cutover_coordinator_changes: u64,
    /// Producer IDs that wrote to the same partition on both clusters.
    pub producer_id_collisions: u64,
    /// Completed failbacks.
    pub failbacks: u64,
    /// Partitions that a failback truncated.
    pub failback_truncations: u64,
    /// Records of the real producer that were acknowledged.
    pub acked_records: u64,
    /// Records of the real producer that failed.
    pub failed_records: u64,
    /// Truncations that the real consumer reported.
    pub reported_truncations: u64,
    /// Times that the real consumer reported that a partition's topic was created again.
    pub reported_recreations: u64,
    /// Coverage of scenarios that have caused data loss in other systems. Only counted in a cluster.
    pub scenario_counts: ScenarioCounts,
}

impl EventCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &EventCounts) {
        for (sum, more) in self
            .counters_mut()
            .into_iter()
            .zip((*other).clone().counters_mut())
        {
            *sum += *more;
        }
        self.scenario_counts.add(&other.scenario_counts);
    }

    /// Returns the total number of process exits.
    pub(crate) fn process_exits(&self) -> u64 {
        self.power_losses + self.recovery_power_losses + self.kills + self.clean_stops
    }

    fn counters_mut(&mut self) -> [&mut u64; 77] {
        /// Builds an array of the given fields. Destructures `EventCounts`, so that compilation fails if a field is
        /// left out.
        macro_rules! all {
            ($($field:ident)+) => {{
                let EventCounts { $($field,)+ scenario_counts: _ } = self;
                [$($field),+]
            }};
        }
        all! {
            acked_batches retried_batches deduplicated_batches read offset_commits assignments metadata_changes deletions power_losses
            recovery_power_losses kills clean_stops disk_faults offline transactions read_committed share_acquired accepted deployments
            compactions network_partitions controllers voters_removed disk_wipes leaderless_runs clock_jumps leaders reassignments dir_moves remote_segments
            store_faults counted streams_instance_exits checked_records clock_skews false_exit_notifications reappended_record_partitions late_responses
            slow_links slow_fetches_stored slow_syncs hung_disks hung_disk_failovers acked_during_hangs full_disks full_disk_rejections
            long_absences compactions_during_absences corrupted_replicas corrupted_leaders corruptions_in_outages repaired_replicas checked_recoveries
            checked_outages
            mirrored_batches mirrored_commits mirrored_commits_without_epoch_bump rejected_writes isolated_brokers
            overtaken_partitions unclean_truncations promotions failovers exact_failovers
            failovers_without_recovery_point rollbacks cutover_commits cutover_aborts cutover_leader_changes
            cutover_coordinator_changes producer_id_collisions failbacks failback_truncations
            acked_records failed_records reported_truncations reported_recreations
        }
    }
}

impl ExpectedStateModel {
    /// Creates the model for a run with `nodes` nodes.
    pub(crate) fn new(nodes: usize) -> ExpectedStateModel {
        ExpectedStateModel {
            is_replicated: nodes > 1,
            ..ExpectedStateModel::default()
        }
    }

    /// Records an invariant violation, unless one has already been recorded. Does nothing after disk corruption,
    /// because a node may then reject any request.
    pub(crate) fn record_violation(&mut self, reason: String) {
        if !self.is_corrupt {
            self.violation.get_or_insert(reason);
        }
    }

    /// Records a violation, even after disk corruption.
    pub(crate) fn force_record_violation(&mut self, reason: String) {
        self.violation.get_or_insert(reason);
    }

    /// Records that a bit was flipped on disk. Recovery may mistake corrupt records above the synced offset for an
    /// incomplete write and truncate them, so their offsets may be reused. Even then, a consumer must never receive a
    /// record that no client produced.
    pub(crate) fn on_bit_flip(&mut self) {
        self.is_corrupt = true;
        self.logs.values_mut().for_each(|log| log.is_corrupt = true);
    }

    /// Records an invariant violation if `found`, the result of checking a log, is an error. Unlike
    /// [`ExpectedStateModel::record_if_violation`], this does so even after disk corruption.
    pub(crate) fn check_log(&mut self, found: Result<(), String>) {
        if let Err(reason) = found {
            self.force_record_violation(reason);
        }
    }

    pub(crate) fn first_violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// Passes the error in `found`, if any, to [`ExpectedStateModel::record_violation`].
    pub(crate) fn record_if_violation(&mut self, found: Result<(), String>) {
        if let Err(reason) = found {
            self.record_violation(reason);
        }
    }

    /// Returns the damage that a response for partition `key`, which arrives at `now`, may contain.
    pub(crate) fn damage_in_response(
        &self,
        key: TopicIdPartition,
        now: MonotonicTime,
    ) -> Option<ReplicaDamage> {
        self.damage
            .filter(|damage| damage.may_reach_consumer(key, now))
    }

    /// Returns a new unique record value.
    pub(crate) fn next_value(&mut self) -> u64 {
        self.next_value += 1;
        self.next_value
    }

    pub(crate) fn log_model_mut(&mut self, key: TopicIdPartition) -> &mut LogModel {
        let (is_damaged, is_replicated) = (self.is_corrupt, self.is_replicated);
        self.logs
            .entry(key)
            .or_insert_with(|| LogModel::new(is_damaged, is_replicated))
    }

    /// Checks the offsets that a node holds internally for each partition. Called after a simulation step.
    pub(crate) fn check_node_state(&mut self, views: &[&PartitionView]) {
        for view in views {
            if view.is_offline {
                continue;
            }
            self.check_offset_order(view);
            // Skip internal topics and repartition topics. A streams application deletes records from its repartition
            // topics without the simulator knowing.
            if metadata::is_internal_topic(&view.partition.topic)
                || view.partition.topic.ends_with("-repartition")
            {
                continue;
            }
            let key = key_of(view);
            if self.is_corrupt {
                continue;
            }
            let log = self.log_model_mut(key);
            let found = log.check_node_offsets(view.log_start.0, view.high_watermark.0);
            self.record_if_violation(
                found.map_err(|reason| format!("{}: {reason}", view.partition)),
            );
        }
    }

    /// Returns a partition's latest leader epoch, as up-to-date metadata would report it, or -1 if the simulation has
    /// only one node. A former leader rejects requests that carry this epoch (KIP-320).
    pub(crate) fn leader_epoch(&self, key: TopicIdPartition) -> i32 {
        self.replicas.leader_epoch(key)
    }

    /// Returns whether the replica on machine `at` is in the ISR or ELR of the newest metadata.
    pub(crate) fn is_leader_candidate(&self, at: usize, key: TopicIdPartition) -> bool {
        self.candidates.is_candidate(at, key)
    }

    pub(crate) fn check_offset_order(&mut self, view: &PartitionView) {
        let PartitionView {
            log_start,
            last_stable_offset,
            high_watermark,
            log_end,
            synced_offset,
            ..
        } = view;
        let in_order = log_start <= last_stable_offset
            && last_stable_offset <= high_watermark
            && high_watermark <= log_end
            && synced_offset <= log_end;
        if !in_order {
            self.record_violation(format!(
                "log start <= LSO <= HW <= LEO does not hold: {view:?}"
            ));
        }
    }

    /// Checks the state that one cluster node reports for its replicas and for the metadata quorum. Called after a
    /// simulation step.
    pub(crate) fn check_replicas(
        &mut self,
        at: usize,
        views: &[&PartitionView],
        quorum: &raft_runtime::QuorumStatus,
    ) {
        self.scenario_detector.observe_quorum(at, quorum);
        let found = self.replicas.check_quorum(at, quorum);
        self.record_if_violation(found);
        for view in views.iter().filter(|view| !view.is_offline) {
            self.check_offset_order(view);
            let key = key_of(view);
            if let Some(log) = self
                .logs
                .get_mut(&key)
                .filter(|_| self.scenario_detector.was_fully_truncated(at, key, view))
            {
                log.full_truncation_offset = log.full_truncation_offset.max(view.log_start.0);
            }
            self.scenario_detector.observe_replica(at, key, view);

            if let Some(log) = self.logs.get(&key) {
                self.candidates
                    .on_acknowledged(key, Offset(log.acked_end_offset()));
            }
            if view.is_local_leader {
                self.candidates.on_acknowledged(key, view.high_watermark);
            }

            let acknowledged_end = self.candidates.acknowledged_end(key);
            let found = self
                .replicas
                .check_partition(at, key, view, acknowledged_end);
            self.record_if_violation(
                found.map_err(|reason| format!("{}: {reason}", view.partition)),
            );
            if view.is_local_leader && view.leader_epoch.0 == self.replicas.leader_epoch(key) {
                self.record_if_violation(self.groups.check_against_log_end(
                    &view.partition.topic,
                    key.partition.0,
                    view.log_end.0,
                ));
            }
        }
        (self.event_counts.controllers, self.event_counts.leaders) =
            self.replicas.election_counts();
        self.event_counts.scenario_counts = self.scenario_detector.counts;
    }

    /// Checks that the records that a node considers committed are the same as on all other nodes. Called after a
    /// simulation step.
    pub(crate) fn check_committed(
        &mut self,
        node: NodeId,
        views: &[&PartitionView],
        quorum: raft_runtime::QuorumStatus,
        snapshot_end: Offset,
    ) {
        let has_truncated = self.committed.check_quorum(node, quorum, snapshot_end);
        self.scenario_detector.counts.record_if(
            has_truncated == Ok(true),
            RiskyScenario::MetadataLogTruncated,
        );
        self.record_if_violation(has_truncated.map(drop));
        for view in views.iter().filter(|view| !view.is_offline) {
            // A replica that copied an already compacted log does not know the leader epochs of the offsets that
            // compaction removed.
            let Some(epoch) = view
                .committed_epoch
                .filter(|_| !is_compacted(&view.partition.topic))
            else {
                continue;
            };
            let key = key_of(view);
            let found = self
                .committed
                .check_replica(key, view.high_watermark, epoch);
            self.record_if_violation(
                found.map_err(|reason| format!("{} on node {node}: {reason}", view.partition)),
            );
        }
    }

    /// Checks a node's replicas against the ISR and the eligible leader replicas in the newest metadata. Called after a
    /// simulation step.
    pub(crate) fn check_leader_candidate(
        &mut self,
        at: usize,
        node: &SteppedNode,
        views: &[&PartitionView],
        new_disk: Option<Uuid>,
    ) {
        let found = self.candidates.check_metadata(
            at,
            &node.metadata(),
            node.quorum_status().high_watermark,
        );
        self.record_if_violation(found);
        if let Some(damage) = &mut self.damage {
            damage.is_undetected &= self.candidates.is_candidate(damage.machine, damage.key);
        }
        for view in views.iter().filter(|view| !view.is_offline) {
            let key = key_of(view);
            let is_damage_unknown = self
                .damage
                .is_some_and(|damage| damage.is_undetected && damage.affects(at, key));
            let found = self
                .candidates
                .check_replica(at, view, new_disk, is_damage_unknown);
            self.record_if_violation(
                found.map_err(|reason| format!("{}: {reason}", view.partition)),
            );
        }
    }

    /// Checks that acknowledged records are on enough disks. Call after checking all nodes.
    pub(crate) fn check_acked_durability(&mut self) {
        let found = self.candidates.check_acked_durability();
        self.record_if_violation(found);
    }

    /// Checks that the share group has not skipped any record of a partition before `end`.
    pub(crate) fn check_share_progress(
        &mut self,
        key: TopicIdPartition,
        end: i64,
    ) -> Result<(), String> {
        let log = self.log_model_mut(key);
        // Skip the check if the topic has a retention limit. Its log start offset is then unreliable, because segments
        // deleted by retention may reappear after a crash.
        let start = if log.has_retention {
            end
        } else {
            log.log_start().max(log.delete_records_offset)
        };
        self.share_group
            .check_completed(key, start..end)
            .map_err(|reason| format!("{key:?}: {reason}"))
    }

    /// Records a power loss: data that was only in the page cache may be lost.
    pub(crate) fn on_power_loss(&mut self) {
        self.logs.values_mut().for_each(LogModel::on_power_loss);
    }
}
