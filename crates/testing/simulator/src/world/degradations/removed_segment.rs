//! Episodes in which a stopped replica loses a closed segment, or the last batches of one. It must be repaired.

use crate::model::ReplicaDamage;
use crate::partition_keys::key_of;
use crate::swarm::Factor;
use crate::topics::is_compacted;
use crate::world::Simulation;
use partition_log::Disk;
use record::Batches;
use server::PartitionView;
use std::path::{Path, PathBuf};

/// How long to wait for a replica to have a closed segment, in milliseconds.
const SEGMENT_WAIT_MS: i64 = 5_000;

/// Damages a segment file on a machine.
type SegmentDamage = fn(&mut Simulation, usize, &Path);

impl Simulation {
    pub(in crate::world) async fn run_removed_segment_episode(&mut self) {
        self.run_segment_loss(Simulation::remove_segment).await;
    }

    pub(in crate::world) async fn run_cut_segment_episode(&mut self) {
        self.run_segment_loss(Simulation::cut_segment).await;
    }

    async fn run_segment_loss(&mut self, damage: SegmentDamage) {
        let faults = self.options.faults;
        self.options.faults.disk_errors = false;
        let at = self.episodes.pick(self.options.broker_indexes());

        self.prepare_for_damage().await;
        self.run_until(SEGMENT_WAIT_MS, |world| {
            !world.replicas_with_closed_segments(at).is_empty()
        })
        .await;

        let views = self.replicas_with_closed_segments(at);
        if !views.is_empty() {
            let view = &views[self.episodes.pick(0..views.len())];

            self.stop_and_wait(at).await;
            if self.damage_closed_segment(at, view, damage) {
                self.expect_repair(at, view).await;
                self.check_start_of_repaired_log(at, view);
            }
        }

        self.model.pauses_replica_moves = false;
        self.options.faults = faults;
        self.episodes.is_isolated = false;
    }

    fn replicas_with_closed_segments(&self, at: usize) -> Vec<PartitionView> {
        let mut views = self.eligible_replicas(at);

        // A tiered log deletes its local segments by itself.
        views.retain(|view| self.store.is_none() || is_compacted(&view.partition.topic));
        views.retain(|view| !self.closed_segments(at, view).is_empty());
        views
    }

    /// Returns the paths of the closed segments that have records at or after the log start offset.
    fn closed_segments(&self, at: usize, view: &PartitionView) -> Vec<PathBuf> {
        let Some(dir) = self.partition_dir(at, view) else {
            return Vec::new();
        };

        let mut segments = self.read_segments(at, &dir);
        let _active = segments.pop();

        segments.retain(|(_, bytes)| {
            let mut batches = Batches::new(bytes).map_while(Result::ok);
            batches.any(|batch| batch.header.last_offset() >= view.log_start)
        });
        segments.into_iter().map(|(path, _)| path).collect()
    }

    /// Damages one of a replica's closed segments. Returns false if it has none left.
    fn damage_closed_segment(
        &mut self,
        at: usize,
        view: &PartitionView,
        damage: SegmentDamage,
    ) -> bool {
        let segments = self.closed_segments(at, view);
        if segments.is_empty() || self.is_finished() {
            return false;
        }

        let position = self.episodes.pick(0..segments.len());
        damage(self, at, &segments[position]);

        self.trace
            .record("damage segment", [at as i64, position as i64, 0, 0]);
        self.model.damage = Some(ReplicaDamage {
            machine: at,
            key: key_of(view),
            is_undetected: true,
            evades_crc: false,
            harmless_at: None,
        });
        true
    }

    /// Removes a segment, with or without its indexes.
    fn remove_segment(&mut self, at: usize, segment: &Path) {
        let removes_indexes = self.episodes.rng.below(2) == 0;

        let disk = &self.machines[at].disk;
        let dir = segment
            .parent()
            .expect("a segment should be in a directory");
        for entry in disk.list_entries(dir).expect("the directory was just read") {
            let path = dir.join(&entry.name);
            if path == segment || (removes_indexes && is_index_of(&path, segment)) {
                disk.remove_file(&path)
                    .expect("the disk should have no faults");
            }
        }
        disk.sync_dir(dir).expect("the disk should have no faults");

        self.replica_changes.text += &format!("removed {} on node {}\n", segment.display(), at + 1);
        self.observed.insert(Factor::RemovedSegments);
    }

    /// Cuts a segment at the start of a batch, so that what remains looks intact.
    fn cut_segment(&mut self, at: usize, segment: &Path) {
        let disk = &self.machines[at].disk;
        let bytes = disk.read(segment).expect("the disk should have no faults");
        let bytes = bytes.expect("the segment was just read");

        let batches = Batches::new(&bytes).map_while(Result::ok);
        let sizes = Vec::from_iter(batches.map(|batch| batch.header.size));
        let kept_count = self.episodes.pick(0..sizes.len());
        let len: usize = sizes[..kept_count].iter().sum();
        disk.overwrite(segment, &bytes[..len]);

        self.replica_changes.text += &format!(
            "cut {} to {len} bytes on node {}\n",
            segment.display(),
            at + 1
        );
        self.observed.insert(Factor::CutSegments);
    }

    /// Checks that the replica has not taken the absence of its oldest segment for a deletion. The model does not know
    /// where an internal topic starts.
    fn check_start_of_repaired_log(&mut self, at: usize, damaged: &PartitionView) {
        let Some(node) = &self.machines[at].node else {
            return;
        };
        if metadata::is_internal_topic(&damaged.partition.topic) {
            return;
        }

        for view in node.partitions() {
            if key_of(&view) == key_of(damaged) {
                let log = self.model.log_model_mut(key_of(&view));
                let found = log.check_log_start(view.log_start.0);
                let describe = |reason| format!("{} on node {}: {reason}", view.partition, at + 1);
                self.model.record_if_violation(found.map_err(describe));
            }
        }
    }
}

fn is_index_of(path: &Path, segment: &Path) -> bool {
    let extension = path.extension().unwrap_or_default().to_string_lossy();
    path.file_stem() == segment.file_stem() && extension.ends_with("index")
}
