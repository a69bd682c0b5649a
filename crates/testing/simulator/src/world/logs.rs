//! Reads a partition's batches from each machine's disk, to check that the replicas match and to debug failed runs.

use super::Simulation;
use partition_log::Disk;
use record::Batches;
use server::PartitionView;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

/// A debug log with one line per replica state change, for the partitions that the run's `logs` option selects.
#[derive(Default)]
pub(super) struct ReplicaChangeLog {
    last_states: BTreeMap<(usize, String), String>,
    pub(super) text: String,
}

impl ReplicaChangeLog {
    /// Logs how the replicas on machine `at` changed in one simulation step. Only partitions whose names start with
    /// `named` are included.
    pub(super) fn record_changes(&mut self, named: &str, step: u64, at: usize, views: &[PartitionView]) {
        for view in views {
            let name = view.partition.to_string();
            if !name.starts_with(named) {
                continue;
            }
            let PartitionView { log_start, high_watermark, durable_end_offset, log_end, leader_epoch, .. } = view;
            let role = match (view.is_offline, view.is_local_leader) {
                (true, _) => "is offline".to_owned(),
                (false, true) => format!("leads {:?}", view.maximal_isr),
                (false, false) => "follows".to_owned(),
            };
            let offsets =
                format!("start {log_start}, HW {high_watermark}, durable {durable_end_offset}, end {log_end}");
            let line = format!("node {} {name} of {}: {offsets}, epoch {leader_epoch}, {role}", at + 1, view.topic_id);
            if self.last_states.insert((at, name), line.clone()).as_ref() != Some(&line) {
                self.text.push_str(&format!("{step:>7}  {line}\n"));
            }
        }
    }
}

impl Simulation {
    /// Checks that each batch is byte-identical on all replicas of `partition` that store it (invariant I5 in
    /// docs/internals/invariants.md).
    pub(super) fn match_logs(&self, partition: &str) -> Result<(), String> {
        let mut known = BTreeMap::new();
        for (at, machine) in self.machines.iter().enumerate() {
            for directory in ["/d1", "/d2"].map(|dir| Path::new(dir).join(partition)) {
                // A missing directory has no segments.
                for entry in
                    machine.disk.list_entries(&directory).into_iter().flatten().filter(|one| one.name.ends_with(".log"))
                {
                    let bytes = machine.disk.read(&directory.join(&entry.name)).map_err(|error| error.to_string())?;
                    for batch in Batches::new(&bytes.unwrap_or_default()).map_while(Result::ok) {
                        let offset = batch.header.base_offset;
                        if known.entry(offset).or_insert_with(|| batch.bytes().to_vec()) != batch.bytes() {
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
                if let Ok(Some(epochs)) = machine.disk.read(&directory.join("leader-epoch-checkpoint")) {
                    let mut names: Vec<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
                    names.sort_unstable();
                    let epochs = String::from_utf8_lossy(&epochs).replace('\n', "; ");
                    let line = format!("node {}: {}; epochs {epochs}\n", at + 1, names.join(", "));
                    text.push_str(&line);
                }
                entries.retain(|entry| entry.name.ends_with(".log"));
                entries.sort_by(|one, other| one.name.cmp(&other.name));
                for entry in entries {
                    let bytes = machine.disk.read(&directory.join(&entry.name)).ok().flatten().unwrap_or_default();
                    describe_segment_batches(&mut text, at, &entry.name, &bytes)
                        .expect("writing to a string cannot fail");
                }
            }
        }
        text
    }
}

fn describe_segment_batches(text: &mut String, at: usize, segment: &str, bytes: &[u8]) -> std::fmt::Result {
    writeln!(text, "node {}, {segment}", at + 1)?;
    for batch in Batches::new(bytes).map_while(Result::ok) {
        let header = &batch.header;
        let (first, last, epoch) = (header.base_offset, header.last_offset(), header.leader_epoch);
        let (producer, producer_epoch, sequence) = (header.producer_id, header.producer_epoch, header.base_sequence);
        let kind = if header.is_control() { ", control batch" } else { "" };
        writeln!(
            text,
            "  {first}-{last} of epoch {epoch}, producer {producer}/{producer_epoch} from {sequence}{kind}"
        )?;
    }
    Ok(())
}
