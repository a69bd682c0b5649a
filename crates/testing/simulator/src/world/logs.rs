//! Reads a partition's batches from each machine's disk, to check that the replicas match and to debug failed runs.

use super::Simulation;
use crate::topics::is_compacted;
use partition_log::Disk;
use record::Batches;
use server::{PartitionView, SteppedNode};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use types::Offset;

/// A debug log with one line per replica state change, for the partitions that the run's `logs` option selects.
#[derive(Default)]
pub(super) struct ReplicaChangeLog {
    last_states: BTreeMap<(usize, String), String>,
    pub(super) text: String,
}

impl ReplicaChangeLog {
    /// Logs how the replicas on machine `at` changed in one simulation step. Only partitions whose names start with
    /// `named` are included.
    pub(super) fn record_changes(
        &mut self,
        named: &str,
        step: u64,
        at: usize,
        views: &[PartitionView],
    ) {
        for view in views {
            let name = view.partition.to_string();
            if !name.starts_with(named) {
                continue;
            }
            let PartitionView {
                log_start,
                high_watermark,
                durable_end_offset,
                log_end,
                leader_epoch,
                ..
            } = view;
            let role = match (view.is_offline, view.is_local_leader) {
                (true, _) => "is offline".to_owned(),
                (false, true) => format!("leads {:?}", view.maximal_isr),
                (false, false) => "follows".to_owned(),
            };
            let offsets = format!(
                "start {log_start}, HW {high_watermark}, durable {durable_end_offset}, end {log_end}"
            );
            let line = format!(
                "node {} {name} of {}: {offsets}, epoch {leader_epoch}, {role}",
                at + 1,
                view.topic_id
            );
            if self.last_states.insert((at, name), line.clone()).as_ref() != Some(&line) {
                self.text.push_str(&format!("{step:>7}  {line}\n"));
            }
        }
    }
}

impl Simulation {
    /// Returns the directory of a replica on machine `at`.
    pub(super) fn partition_dir(&self, at: usize, view: &PartitionView) -> Option<PathBuf> {
        let dirs = ["/d1", "/d2"].map(|dir| Path::new(dir).join(view.partition.to_string()));
        dirs.into_iter()
            .find(|dir| self.machines[at].disk.list_entries(dir).is_ok())
    }

    /// Returns the paths and contents of the segments in `dir`, in offset order. The disk must have no pending faults.
    pub(super) fn read_segments(&self, at: usize, dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        if let Some(node) = &self.machines[at].node {
            node.write_tails();
        }

        let disk = &self.machines[at].disk;
        let entries = disk
            .list_entries(dir)
            .into_iter()
            .flatten()
            .filter(|entry| entry.name.ends_with(".log"));
        let read = |path: PathBuf| {
            disk.read(&path)
                .expect("the disk should have no faults")
                .map(|bytes| (path, bytes))
        };
        entries
            .filter_map(|entry| read(dir.join(entry.name)))
            .collect()
    }

    /// Checks that the segments of a replica consist of valid batches and, unless compaction or tiered storage has
    /// removed some, that they have every offset of the log.
    pub(super) fn check_segments(&self, at: usize, view: &PartitionView) -> Result<(), String> {
        let dir = self
            .partition_dir(at, view)
            .ok_or_else(|| format!("node {} has no {}", at + 1, view.partition))?;
        let is_dense = !is_compacted(&view.partition.topic) && self.store.is_none();
        let mut next = view.log_start;
        for (path, bytes) in self.read_segments(at, &dir) {
            let describe = |reason: String| {
                format!("{} on node {} is damaged: {reason}", path.display(), at + 1)
            };
            for batch in Batches::new(&bytes) {
                let batch = batch.map_err(|error| describe(error.to_string()))?;
                batch
                    .verify_crc()
                    .map_err(|error| describe(error.to_string()))?;
                if is_dense && batch.header.base_offset > next {
                    return Err(describe(format!("offset {next} is missing")));
                }
                next = next.max(batch.header.next_offset());
            }
        }
        if is_dense && next != view.log_end {
            return Err(format!(
                "the segments on node {} end at {next}, but the replica is {view:?}",
                at + 1
            ));
        }
        Ok(())
    }

    /// Checks the segments of every replica with [`Simulation::check_segments`].
    pub(super) fn check_all_segments(&self) -> Result<(), String> {
        self.machines
            .iter()
            .enumerate()
            .try_for_each(|(at, machine)| {
                machine
                    .node
                    .iter()
                    .flat_map(SteppedNode::partitions)
                    .try_for_each(|view| self.check_segments(at, &view))
            })
    }

    /// Like [`Simulation::match_logs`], for a cluster that is still running. Only compares the batches that every
    /// replica knows to be committed, and nothing in a compacted log.
    pub(super) fn match_committed_batches(&self, of: &PartitionView) -> Result<(), String> {
        if is_compacted(&of.partition.topic) {
            return Ok(());
        }
        let views = self
            .machines
            .iter()
            .flat_map(|machine| &machine.node)
            .flat_map(SteppedNode::partitions);
        let end = views
            .filter(|view| view.partition == of.partition)
            .map(|view| view.high_watermark)
            .min();
        match end.filter(|end| *end >= of.high_watermark) {
            Some(end) => self.match_logs(&of.partition.to_string(), end),
            None => Err(format!(
                "not all replicas of {} know its high watermark",
                of.partition
            )),
        }
    }

    /// Checks that each batch before `end` is byte-identical on all replicas of `partition` that store it (invariant I5
    /// in docs/internals/invariants.md).
    pub(super) fn match_logs(&self, partition: &str, end: Offset) -> Result<(), String> {
        let mut known = BTreeMap::new();
        for (at, machine) in self.machines.iter().enumerate() {
            for directory in ["/d1", "/d2"].map(|dir| Path::new(dir).join(partition)) {
                // A missing directory has no segments.
                for entry in machine
                    .disk
                    .list_entries(&directory)
                    .into_iter()
                    .flatten()
                    .filter(|one| one.name.ends_with(".log"))
                {
                    let bytes = machine
                        .disk
                        .read(&directory.join(&entry.name))
                        .map_err(|error| error.to_string())?;
                    for batch in Batches::new(&bytes.unwrap_or_default()).map_while(Result::ok) {
                        let offset = batch.header.base_offset;
                        if offset < end
                            && known
                                .entry(offset)
                                .or_insert_with(|| batch.bytes().to_vec())
                                != batch.bytes()
                        {
                            return Err(format!(
                                "I5: node {} has a different batch at offset {offset} of {partition}",
                                at + 1
                            ));
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Formats a partition's batches, one per line, grouped by machine and segment.
    pub(super) fn format_logs(&self, partition: &str) -> String {
        let mut text = String::new();
        for (at, machine) in self.machines.iter().enumerate() {
            for directory in ["/d1", "/d2"].map(|dir| Path::new(dir).join(partition)) {
                let mut entries = machine.disk.list_entries(&directory).unwrap_or_default();
                if let Ok(Some(epochs)) = machine
                    .disk
                    .read(&directory.join("leader-epoch-checkpoint"))
                {
                    let mut names: Vec<&str> =
                        entries.iter().map(|entry| entry.name.as_str()).collect();
                    names.sort_unstable();
                    let epochs = String::from_utf8_lossy(&epochs).replace('\n', "; ");
                    let line = format!("node {}: {}; epochs {epochs}\n", at + 1, names.join(", "));
                    text.push_str(&line);
                }
                entries.retain(|entry| entry.name.ends_with(".log"));
                entries.sort_by(|one, other| one.name.cmp(&other.name));
                for entry in entries {
                    let bytes = machine
                        .disk
                        .read(&directory.join(&entry.name))
                        .ok()
                        .flatten()
                        .unwrap_or_default();
                    describe_segment_batches(&mut text, at, &entry.name, &bytes)
                        .expect("writing to a string cannot fail");
                }
            }
        }
        text
    }
}

fn describe_segment_batches(
    text: &mut String,
    at: usize,
    segment: &str,
    bytes: &[u8],
) -> std::fmt::Result {
    writeln!(text, "node {}, {segment}", at + 1)?;
    for batch in Batches::new(bytes).map_while(Result::ok) {
        let header = &batch.header;
        let (first, last, epoch) = (
            header.base_offset,
            header.last_offset(),
            header.leader_epoch,
        );
        let (producer, producer_epoch, sequence) = (
            header.producer_id,
            header.producer_epoch,
            header.base_sequence,
        );
        let kind = if header.is_control() {
            ", control batch"
        } else {
            ""
        };
        writeln!(
            text,
            "  {first}-{last} of epoch {epoch}, producer {producer}/{producer_epoch} from {sequence}{kind}"
        )?;
    }
    Ok(())
}
