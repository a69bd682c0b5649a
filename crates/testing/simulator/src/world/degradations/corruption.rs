//! An episode in which the files of one replica are damaged while another replica has all acknowledged records. The
//! episode ends when the cluster has repaired the replica by itself, so no two replicas are damaged at the same time.

use super::{LIVENESS_LIMIT_MS, node_id};
use crate::clients::STATIC_TOPICS;
use crate::model::ReplicaDamage;
use crate::options::REPLICA_MOVER_CLIENT_INDEX;
use crate::partition_keys::key_of;
use crate::topics::is_compacted;
use crate::world::Simulation;
use partition_log::{Disk, checkpoint_name};
use record::Batches;
use server::PartitionView;
use std::ops::Range;
use std::path::Path;
use types::{Clock, TopicIdPartition};

/// The positions of a batch's base offset and leader epoch. Only a comparison with other data reveals damage there.
const UNCHECKED_HEADER_BYTES: [Range<usize>; 2] = [0..8, 12..16];
/// The size of the part of a batch that ends with the CRC.
const BYTES_THROUGH_CRC: usize = 21;
/// How long after a repair a consumer may still receive bytes that were read before it, in milliseconds.
const RESPONSE_DELAY_MS: i64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DamageKind {
    BitFlip,
    TruncatedTail,
    DeletedDirectory,
    ZeroedCheckpoint,
}

/// The state of the node at the time of the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeState {
    Running,
    Stopped,
    Killed,
    /// All machines have lost power.
    Outage,
}

impl Simulation {
    pub(super) async fn corrupt_replica(&mut self, at: usize) {
        let is_isolated = self.episodes.is_isolated;
        self.prepare_for_damage().await;
        // Wait for a few partitions to have records, so that there is a choice.
        self.run_until(3_000, |world| world.eligible_replicas(at).len() > 2)
            .await;
        let mut views = self.eligible_replicas(at);
        if self.episodes.rng.below(2) == 0 && views.iter().any(|view| view.is_local_leader) {
            views.retain(|view| view.is_local_leader);
        }
        if let Some(view) = views.get(self.episodes.pick(0..views.len().max(1))) {
            self.damage_replica(at, view).await;
            if !is_isolated {
                self.episodes.is_isolated = false;
                let millis = self.episodes.millis_below(3_000);
                self.run_for(millis).await;
                self.isolate().await;
            }
            self.expect_repair(at, view).await;
        }
        self.model.pauses_replica_moves = false;
    }

    /// Pauses the ordinary faults and the replica moves. The caller must resume both.
    pub(super) async fn prepare_for_damage(&mut self) {
        // A reassignment could drop the intact replicas before the damage is found.
        self.model.pauses_replica_moves = true;
        self.isolate().await;
        self.run_until(LIVENESS_LIMIT_MS, |world| {
            world.clients[REPLICA_MOVER_CLIENT_INDEX]
                .pending_work()
                .is_none()
        })
        .await;
    }

    /// Shuts a node down, and returns before it starts again.
    pub(super) async fn stop_and_wait(&mut self, at: usize) {
        self.episodes.absent = vec![at];
        self.start_shutdown(at);
        self.run_until(LIVENESS_LIMIT_MS, |world| world.machines[at].node.is_none())
            .await;
        self.episodes.absent.clear();
    }

    /// Waits for the damaged replica to be repaired, and ends its exceptions to the invariants.
    pub(super) async fn expect_repair(&mut self, at: usize, view: &PartitionView) {
        let when = format!("after damage to {} on node {}", view.partition, at + 1);
        let fast_scrub_from = self.clock.monotonic().plus_millis(LIVENESS_LIMIT_MS / 2);
        let problem = |world: &mut Simulation| {
            if world.clock.monotonic() >= fast_scrub_from {
                world.advance_scrub(at);
            }
            world.repair_problem(at, key_of(view))
        };
        self.expect(problem, &when).await;

        if let Some(damage) = self
            .model
            .damage
            .as_mut()
            .filter(|damage| damage.harmless_at.is_none())
        {
            damage.is_undetected = false;
            damage.harmless_at = Some(self.clock.monotonic().plus_millis(RESPONSE_DELAY_MS));
            self.model.event_counts.repaired_replicas += 1;
        }
    }

    /// Runs one extra step of the scrubber on machine `at`.
    ///
    /// The scheduler gives the scrubber about one step for each housekeeping interval, which lets readers meet the
    /// damage first. Its thread takes up to 256 steps per second. At the slow rate, a pass over many small segments can
    /// outlast the liveness limit.
    fn advance_scrub(&mut self, at: usize) {
        if let Some(node) = &mut self.machines[at].node {
            node.scrub();
        }
    }

    /// Returns the replicas on machine `at` that have records, and whose partitions have other replicas that are all in
    /// sync.
    pub(super) fn eligible_replicas(&self, at: usize) -> Vec<PartitionView> {
        let Some(node) = &self.machines[at].node else {
            return Vec::new();
        };
        let (image, mut views) = (node.metadata(), node.partitions());
        views.retain(|view| {
            let name = &*view.partition.topic;
            // A share group counts a delivery that its member cannot read, which the share group model does not expect.
            let is_eligible =
                is_compacted(name) || (STATIC_TOPICS.contains(&name) && !self.has_share_clients());
            let partition = image
                .topics()
                .by_id(view.topic_id)
                .and_then(|topic| topic.partition(key_of(view).partition.0));
            let has_copies = partition.is_some_and(|partition| {
                partition.replicas.len() > 1
                    && partition.isr.len() == partition.replicas.len()
                    && partition.removing.is_empty()
            });
            is_eligible && has_copies && view.log_start < view.high_watermark
        });
        views
    }

    async fn damage_replica(&mut self, at: usize, view: &PartitionView) {
        use DamageKind::{BitFlip, DeletedDirectory, TruncatedTail, ZeroedCheckpoint};
        use NodeState::{Killed, Outage, Running, Stopped};
        let kind = [
            BitFlip,
            BitFlip,
            TruncatedTail,
            DeletedDirectory,
            ZeroedCheckpoint,
        ][self.episodes.pick(0..5)];
        // A failing disk changes bytes under a running node, but files shrink or vanish only while it is down.
        let states = [Stopped, Killed, Outage, Outage, Running, Running, Running];
        let state = states[self
            .episodes
            .pick(0..if kind == BitFlip { states.len() } else { 4 })];
        self.episodes.absent = vec![at];
        match state {
            Running => {}
            Stopped => self.stop_and_wait(at).await,
            Killed => self.kill_node(at),
            Outage => self.inject_cluster_power_loss(),
        }
        self.episodes.absent.clear();
        let Some(dir) = self.partition_dir(at, view) else {
            return;
        };
        let applied = match kind {
            BitFlip => self.flip_bit_in_batch(at, &dir, view),
            TruncatedTail => self.truncate_tail(at, &dir).map(|()| false),
            DeletedDirectory => self.delete_directory(at, &dir).map(|()| false),
            ZeroedCheckpoint => self.zero_checkpoint(at, &dir).map(|()| false),
        };
        let Some(evades_crc) = applied else { return };
        self.trace.record(
            "damage",
            [at as i64, kind as i64, state as i64, i64::from(evades_crc)],
        );
        self.replica_changes.text += &format!(
            "{kind:?} in {} on node {} ({state:?})\n",
            dir.display(),
            at + 1
        );
        self.model.damage = Some(ReplicaDamage {
            machine: at,
            key: key_of(view),
            is_undetected: true,
            evades_crc,
            harmless_at: None,
        });
        let counts = &mut self.model.event_counts;
        counts.corrupted_replicas += 1;
        counts.corrupted_leaders += u64::from(view.is_local_leader && state != Stopped);
        counts.corruptions_in_outages += u64::from(state == Outage);
    }

    /// Flips a bit in one of the batches in `dir`, and returns whether the CRC cannot reveal that.
    fn flip_bit_in_batch(&mut self, at: usize, dir: &Path, view: &PartitionView) -> Option<bool> {
        let mut batches = Vec::new();
        for (path, bytes) in self.read_segments(at, dir) {
            let mut position = 0;
            for batch in Batches::new(&bytes).map_while(Result::ok) {
                if batch.header.last_offset() >= view.log_start {
                    batches.push((
                        path.clone(),
                        position,
                        batch.bytes().len(),
                        batch.header.last_offset(),
                    ));
                }
                position += batch.bytes().len();
            }
        }
        let (path, position, len, last_offset) =
            batches.get(self.episodes.pick(0..batches.len().max(1)))?;
        let is_in_header = self.episodes.rng.below(3) == 0;
        // Nothing could reveal damage to the unchecked fields in a log whose offsets have gaps, or keep a follower from
        // replicating it.
        let may_evade_crc =
            !is_compacted(&view.partition.topic) && *last_offset < view.high_watermark;
        let first = if may_evade_crc {
            0
        } else {
            UNCHECKED_HEADER_BYTES[1].end
        };
        let byte = self.episodes.pick(
            first..if is_in_header {
                BYTES_THROUGH_CRC
            } else {
                *len
            },
        );
        let evades_crc = UNCHECKED_HEADER_BYTES
            .iter()
            .any(|field| field.contains(&byte));
        self.machines[at]
            .disk
            .flip_bit(path, position + byte, self.episodes.rng.below(8) as u32);
        Some(evades_crc)
    }

    /// Shortens the last segment that has records, at any byte or to nothing.
    fn truncate_tail(&mut self, at: usize, dir: &Path) -> Option<()> {
        let (path, bytes) = self
            .read_segments(at, dir)
            .into_iter()
            .rfind(|(_, bytes)| !bytes.is_empty())?;
        let len = if self.episodes.rng.below(3) == 0 {
            0
        } else {
            self.episodes.pick(0..bytes.len())
        };
        self.machines[at].disk.overwrite(&path, &bytes[..len]);
        Some(())
    }

    fn delete_directory(&self, at: usize, dir: &Path) -> Option<()> {
        let (disk, parent) = (&self.machines[at].disk, dir.parent()?);
        disk.remove_dir_all(dir)
            .and_then(|()| disk.sync_dir(parent))
            .expect("the disk should have no faults");
        Some(())
    }

    /// Overwrites a checkpoint file of the partition or of its log directory with zeros.
    fn zero_checkpoint(&mut self, at: usize, dir: &Path) -> Option<()> {
        let path = match self.episodes.rng.below(3) {
            0 => dir.join("leader-epoch-checkpoint"),
            1 => dir.parent()?.join(checkpoint_name::HIGH_WATERMARK),
            _ => dir
                .parent()?
                .join(checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE),
        };
        let disk = &self.machines[at].disk;
        let len = disk
            .read(&path)
            .expect("the disk should have no faults")?
            .len();
        disk.overwrite(&path, &vec![0; len]);
        Some(())
    }

    /// Returns why the replica of partition `key` on machine `at` does not count as repaired.
    fn repair_problem(&self, at: usize, key: TopicIdPartition) -> Option<String> {
        let Some(node) = &self.machines[at].node else {
            return Some("the node is down".to_owned());
        };

        let image = node.metadata();
        let topic = image.topics().by_id(key.topic_id);
        let Some(partition) = topic.and_then(|topic| topic.partition(key.partition.0)) else {
            return Some("the node does not know the partition".to_owned());
        };

        // A move that had started just before the episode has removed the damage with the replica.
        if node.is_ready() && !partition.replicas.contains(&node_id(at)) {
            return None;
        }

        let Some(view) = node
            .partitions()
            .into_iter()
            .find(|view| key_of(view) == key && !view.is_offline)
        else {
            return Some("the replica is offline".to_owned());
        };
        if let Some((_, damage)) = node
            .damaged_replicas()
            .iter()
            .find(|(tp, _)| *tp == view.partition)
        {
            return Some(format!("the node still reports damage: {damage}"));
        }
        if !partition.isr.contains(&node_id(at)) || self.service_problem(at).is_some() {
            return Some(format!(
                "the replica is not in sync: {partition:?}, {view:?}"
            ));
        }
        self.check_segments(at, &view)
            .and_then(|()| self.match_committed_batches(&view))
            .err()
    }
}
