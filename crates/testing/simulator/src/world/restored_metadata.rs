//! An operator's action at the end of a swarm run: the controllers get an old copy of the metadata. No broker may serve
//! from it. The operator then follows `docs/book/recovery-metadata.md`, after which the cluster must serve again and
//! still have every committed record.

use super::Simulation;
use crate::machine::Machine;
use crate::partition_keys::{key_of, partition_key};
use crate::swarm::Factor;
use partition_log::{Disk, FaultyMemDisk, MetaProperties};
use raft_runtime::{METADATA_DIR, MetadataCopy};
use record::Batches;
use server::PartitionView;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{Clock, NodeId, Offset, TopicIdPartition};

/// How long the nodes run on the old metadata, in milliseconds. It spans several elections and broker sessions.
const UNNOTICED_MS: i64 = 3_000;
/// How long the operator waits for the partitions to elect leaders by themselves, in milliseconds.
const ELECTION_WAIT_MS: i64 = 5_000;

/// The files of a metadata log directory.
#[derive(Default)]
pub(super) struct MetadataFiles(BTreeMap<PathBuf, Vec<u8>>);

impl MetadataFiles {
    fn read(disk: &FaultyMemDisk) -> std::io::Result<MetadataFiles> {
        let dir = metadata_dir();

        let mut files = MetadataFiles::default();
        for entry in disk.list_entries(&dir)? {
            let path = dir.join(&entry.name);
            if !entry.is_dir {
                let bytes = disk.read(&path)?.unwrap_or_default();
                files.0.insert(path, bytes);
            }
        }
        Ok(files)
    }

    /// Replaces the metadata log directory on `disk` with these files.
    fn restore(&self, disk: &FaultyMemDisk) -> std::io::Result<()> {
        disk.remove_dir_all(&metadata_dir())?;
        disk.create_dir(&metadata_dir())?;

        for (path, bytes) in &self.0 {
            disk.replace_atomically(path, bytes)?;
        }
        disk.sync_filesystem(&metadata_dir())
    }
}

fn metadata_dir() -> PathBuf {
    Path::new("/d1").join(METADATA_DIR)
}

fn read_metadata_copy(machine: &Machine) -> MetadataCopy {
    let config = machine.config();
    let meta = MetaProperties::load(&machine.disk, &config.metadata_log_dir)
        .expect("the disk should have no faults")
        .expect("the disk should be formatted");

    MetadataCopy::read(&machine.disk, &config, &meta).expect("the disk should have no faults")
}

impl Simulation {
    /// Returns the metadata files of each controller, by machine. Call this before the faults start.
    pub(super) fn copy_metadata_of_controllers(&self) -> BTreeMap<usize, MetadataFiles> {
        let mut copies = BTreeMap::new();
        for at in self.options.controller_indexes() {
            let files = MetadataFiles::read(&self.machines[at].disk);
            copies.insert(at, files.expect("the disk should have no faults"));
        }
        copies
    }

    pub(super) async fn restore_metadata(&mut self, copies: &BTreeMap<usize, MetadataFiles>) {
        self.trace.record("restore metadata", [0; 4]);
        self.observed.insert(Factor::RestoredSnapshots);
        let replicas: Vec<PartitionView> = self.replica_views().collect();
        let next_producer_id = self.next_producer_id();

        for at in 0..self.machines.len() {
            self.stop_node(at);
        }
        for (at, files) in copies {
            let restored = files.restore(&self.machines[*at].disk);
            restored.expect("the disk should have no faults");
        }

        // In half of the runs, the operator learns from the nodes that the metadata needs a recovery.
        if self.scheduler_rng.below(2) == 0 {
            self.run_on_old_metadata().await;
        }

        self.recover_metadata();
        self.expect_without_clients("after the metadata was recovered", |world| {
            (0..world.machines.len()).find_map(|at| world.service_problem(at))
        })
        .await;
        if self.model.first_violation().is_some() {
            return;
        }

        let leaderless = self.wait_for_elections().await;
        self.recover_as_suggested(&leaderless).await;
        self.expect_without_clients("after the metadata was recovered", |world| {
            world.find_lost_records(&replicas)
        })
        .await;

        if self.next_producer_id() < next_producer_id {
            self.model.record_violation(format!(
                "the recovered metadata reuses producer IDs below {next_producer_id}"
            ));
        }
    }

    fn next_producer_id(&self) -> i64 {
        self.newest_metadata()
            .map_or(0, |image| image.next_producer_id())
    }

    /// Starts all nodes, checks that none of them leads a partition, and stops them again.
    async fn run_on_old_metadata(&mut self) {
        for at in 0..self.machines.len() {
            // A node may find the evidence of the loss at once, and refuse to start.
            if self.machines[at].start(false).is_ok() {
                self.peer_network.on_process_start(at);
            }
        }

        let deadline = self.clock.monotonic().plus_millis(UNNOTICED_MS);
        while self.clock.monotonic() < deadline {
            self.run_background_once().await;

            for at in 0..self.machines.len() {
                let Some(node) = &self.machines[at].node else {
                    continue;
                };

                if node
                    .halt_reason()
                    .or_else(|| node.failure_reason())
                    .is_some()
                {
                    self.kill_node(at);
                } else if self.options.broker_indexes().contains(&at) && node.is_ready() {
                    self.model
                        .record_violation(format!("node {} serves from old metadata", at + 1));
                }
            }
        }

        for at in 0..self.machines.len() {
            self.kill_node(at);
        }
    }

    /// Recovers the metadata from the best copy, and starts all nodes.
    fn recover_metadata(&mut self) {
        // The controllers' copies may have reached a higher epoch since they were restored.
        let candidates = match self.options.broker_only_nodes {
            0 => self.options.controller_indexes(),
            count => 0..count,
        };
        let best = candidates
            .max_by_key(|at| read_metadata_copy(&self.machines[*at]).position)
            .expect("a cluster should have nodes");

        let controller = best.max(self.options.controller_indexes().start);
        if controller != best {
            let copied = MetadataFiles::read(&self.machines[best].disk)
                .and_then(|files| files.restore(&self.machines[controller].disk));
            copied.expect("the disks should have no faults");
        }
        self.trace
            .record("recover metadata", [controller as i64, best as i64, 0, 0]);

        let machine = &self.machines[controller];
        let copy = read_metadata_copy(machine);
        let has_other_voters = !copy.other_voters().is_empty();
        let disk: Arc<dyn Disk> = Arc::new(machine.disk.clone());
        if let Err(error) = copy.recover(&disk, machine.clock.wall_time()) {
            return self
                .model
                .record_violation(format!("failed to recover the metadata: {error}"));
        }

        // The metadata may have forgotten the reassignments.
        self.model.replicas.reassignments.clear();
        for at in 0..self.machines.len() {
            if has_other_voters {
                self.machines[at].configure_dynamic_quorum(&self.options);
            }
            self.start_node(at);
        }
    }

    /// Returns the partitions that do not elect a leader by themselves.
    async fn wait_for_elections(&mut self) -> BTreeSet<TopicIdPartition> {
        let deadline = self.clock.monotonic().plus_millis(ELECTION_WAIT_MS);
        loop {
            let mut leaderless = BTreeSet::new();
            for topic in self
                .newest_metadata()
                .iter()
                .flat_map(|image| image.topics().iter())
            {
                for (index, partition) in topic.partitions_from(0) {
                    if partition.leader == NodeId::NONE {
                        leaderless.insert(partition_key(topic.id(), index));
                    }
                }
            }

            if leaderless.is_empty() || self.clock.monotonic() >= deadline {
                return leaderless;
            }
            self.run_background_once().await;
        }
    }

    /// Describes the first of `replicas` whose committed records are neither served nor kept in a stray directory.
    fn find_lost_records(&self, replicas: &[PartitionView]) -> Option<String> {
        let served = self.highest_high_watermarks();

        let lost = replicas.iter().find(|view| {
            let key = key_of(view);
            let has_records = view.log_start < view.high_watermark;
            let is_served = served.get(&key) >= Some(&view.high_watermark);

            has_records && !is_served && self.stray_end_offset(view) < view.high_watermark
        })?;
        Some(format!(
            "no node has the committed records of {} up to {}",
            lost.partition, lost.high_watermark
        ))
    }

    /// Returns the highest log end offset among the stray directories of a partition.
    fn stray_end_offset(&self, view: &PartitionView) -> Offset {
        let prefix = format!("{}.", view.partition);

        let mut end = Offset::ZERO;
        for (at, machine) in self.machines.iter().enumerate() {
            for log_dir in ["/d1", "/d2"].map(Path::new) {
                for entry in machine.disk.list_entries(log_dir).unwrap_or_default() {
                    if entry.name.starts_with(&prefix) && entry.name.ends_with("-stray") {
                        end = end.max(self.end_offset_of_files(at, &log_dir.join(&entry.name)));
                    }
                }
            }
        }
        end
    }

    fn end_offset_of_files(&self, at: usize, dir: &Path) -> Offset {
        let Some((path, bytes)) = self.read_segments(at, dir).pop() else {
            return Offset::ZERO;
        };

        if let Some(batch) = Batches::new(&bytes).map_while(Result::ok).last() {
            return batch.header.next_offset();
        }

        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        Offset(
            name.parse()
                .expect("a segment should be named by its base offset"),
        )
    }
}
