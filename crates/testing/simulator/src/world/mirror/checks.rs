//! The checks after a cutover.
//!
//! The destination's expected log is the source's history up to the reported mirrored end offset, followed by the
//! destination's own batches. Every replica must match it, and the guarantees of the cutover must hold in it.

use super::history::{History, PartitionHistory, Record, name_of};
use super::workload::{self, INPUT, Journal, OUTPUT, TRANSFORMER_GROUP};
use super::{Cluster, Cutover};
use crate::clients::{committed_fetch, committed_records};
use crate::partition_keys::key_of;
use crate::topics::is_compacted;
use crate::world::Simulation;
use crate::world::degradations::LIVENESS_LIMIT_MS;
use client::TopicPartition;
use server::PartitionView;
use std::collections::BTreeMap;
use types::Clock;

/// The records that a `read_committed` consumer would get without compaction and deletions.
type VisibleRecords = BTreeMap<TopicPartition, BTreeMap<i64, Record>>;

impl Simulation {
    /// Pauses the faults, and waits until all replicas are in sync and no transaction is open.
    pub(super) async fn quiesce(&mut self) -> Result<(), String> {
        self.pause_faults();
        let open_transaction = |world: &Simulation| {
            let mut replicas = [Cluster::Primary, Cluster::Standby]
                .into_iter()
                .flat_map(|one| world.replicas(one));
            let (at, view) = replicas.find(|(_, view)| view.last_stable_offset != view.log_end)?;
            Some(format!(
                "node {} has an open transaction in {view:?}",
                at + 1
            ))
        };
        self.require(|world| {
            let out_of_service = (0..world.machines.len()).find_map(|at| world.service_problem(at));
            out_of_service
                .or_else(|| world.unconverged_reason())
                .or_else(|| open_transaction(world))
        })
        .await
    }

    /// Checks everything that a cutover has carried, before any application uses the destination.
    pub(super) async fn check_cutover(&mut self, cutover: &Cutover) -> Result<(), String> {
        self.check_logs(cutover).await?;
        self.check_group_offsets(cutover).await?;
        self.check_share_group(cutover).await?;
        self.check_acls(cutover)
    }

    pub(super) async fn check_logs(&mut self, cutover: &Cutover) -> Result<(), String> {
        self.quiesce().await?;
        (0..self.machines.len()).for_each(|at| self.record_history(at, true));
        let (source, mut expected) = (
            self.history(cutover.destination.other()),
            self.history(cutover.destination),
        );
        expected.inherit(&source);
        let visible: VisibleRecords = expected
            .partitions
            .iter()
            .map(|(name, log)| (name.clone(), log.visible()))
            .collect();
        let (replicas, mut log_starts) = (self.replicas(cutover.destination), BTreeMap::new());
        for (at, view) in &replicas {
            let name = name_of(view);
            let describe = |reason| format!("{} on node {}: {reason}", view.partition, at + 1);
            self.check_batches(*at, view, &expected.partitions[&name], cutover)
                .map_err(describe)?;
            log_starts.extend(view.is_local_leader.then_some((name, view.log_start.0)));
        }
        check_atomicity(&source, &visible, &log_starts)?;
        check_writes(
            &self.mirror.journal.borrow(),
            cutover,
            &visible,
            &log_starts,
        )?;
        transformed_until(&self.mirror.journal.borrow(), &expected)?;
        for (at, view) in &replicas {
            let (name, describe) = (name_of(view), |reason| {
                format!("{} on node {}: {reason}", view.partition, at + 1)
            });
            self.check_consumer(*at, view, &visible[&name])
                .await
                .map_err(describe)?;
        }
        if cutover.promoted_offsets.is_none() {
            // A failback must not be expected to bring back what this failover has lost.
            let lost = &mut self.mirror.journal.borrow_mut().writes[..cutover.write_count];
            lost.iter_mut().for_each(|write| write.acknowledged.clear());
        }
        self.mirror.histories[cutover.destination as usize] = Some(expected);
        Ok(())
    }

    /// Compares a replica's segments with the expected log. Only compaction may change or remove a batch.
    fn check_batches(
        &self,
        at: usize,
        view: &PartitionView,
        expected: &PartitionHistory,
        cutover: &Cutover,
    ) -> Result<(), String> {
        self.check_segments(at, view)?;
        let deleted_until = self
            .mirror
            .journal
            .borrow()
            .deleted_until
            .get(&name_of(view))
            .copied()
            .unwrap_or(0);
        if view.log_start.0 > deleted_until || view.log_end.0 != expected.end() {
            return Err(format!(
                "expected offsets {deleted_until} to {}, but found {view:?}",
                expected.end()
            ));
        }
        let source = self.replicas(cutover.destination.other());
        let source_epoch = source
            .iter()
            .find(|(_, one)| one.partition == view.partition)
            .map(|one| one.1.leader_epoch);
        let mut reported = cutover.report.partitions();
        let reported = reported
            .find(|(topic, one)| ((*topic).to_owned(), one.partition_index) == name_of(view));
        for batch in self.read_batches(at, view, view.log_start.0) {
            let (offset, epoch) = (batch.header.base_offset.0, batch.header.leader_epoch);
            let is_equal = expected.batches.get(&offset).is_some_and(|original| {
                let was_compacted = is_compacted(&view.partition.topic)
                    && (batch.records.len() < original.records.len()
                        || batch.header.has_delete_horizon())
                    && (epoch, batch.commits) == (original.header.leader_epoch, original.commits)
                    && batch
                        .records
                        .iter()
                        .all(|record| original.records.contains(record));
                was_compacted || batch.bytes == original.bytes
            });
            if !is_equal {
                let original = expected
                    .batches
                    .get(&offset)
                    .map(|original| original.header);
                return Err(format!(
                    "the batch at offset {offset} is {:?} instead of {original:?}",
                    batch.header
                ));
            }
            if let Some(end) = reported.map(|(_, one)| one.mirrored_end_offset)
                && (offset < end) != (Some(epoch) <= source_epoch)
            {
                return Err(format!(
                    "the reported mirrored end is {end}, but offset {offset} has epoch {epoch}"
                ));
            }
        }
        Ok(())
    }

    /// Checks what a replica returns to a `read_committed` consumer.
    async fn check_consumer(
        &mut self,
        at: usize,
        view: &PartitionView,
        visible: &BTreeMap<i64, Record>,
    ) -> Result<(), String> {
        let key = key_of(view);
        let (mut start, mut position, mut received) =
            (view.log_start.0, view.log_start.0, Vec::new());
        let deadline = self.clock.monotonic().plus_millis(LIVENESS_LIMIT_MS);

        while position < view.log_end.0 {
            let request = committed_fetch(key, -1, position);
            let fetch = self.send_to_and_wait(Some(at), 16, &request, |response| {
                let data = &response.responses[0].partitions[0];
                (data.error_code, committed_records(data, position))
            });
            let (code, records) = fetch.await?;
            let (records, next) = records?;
            // A deletion may still have been pending.
            let views = self.machines[at]
                .node
                .iter()
                .flat_map(server::SteppedNode::partitions);
            start = views
                .filter(|now| now.partition == view.partition)
                .fold(start, |_, now| now.log_start.0);

            // A read from tiered storage may outlast a fetch, which then returns no records and no error.
            let may_retry = code == 0 && self.store.is_some() && self.clock.monotonic() < deadline;
            if next.max(start) == position && !may_retry {
                return Err(format!(
                    "a fetch at offset {position} returns nothing, with error code {code}"
                ));
            }
            position = next.max(start);
            received.extend(
                records
                    .into_iter()
                    .map(|one| one.offset)
                    .filter(|offset| *offset < view.log_end.0),
            );
        }
        if let Some(offset) = received.iter().find(|offset| !visible.contains_key(offset)) {
            return Err(format!(
                "a consumer gets the aborted record at offset {offset}"
            ));
        }
        let is_replaced = |record: &Record| {
            is_compacted(&view.partition.topic)
                && visible
                    .range(record.offset + 1..)
                    .any(|(_, later)| later.key == record.key)
        };
        match visible
            .range(start..)
            .find(|(offset, record)| !received.contains(offset) && !is_replaced(record))
        {
            Some((_, record)) => Err(format!("a consumer does not get {record:?}")),
            None => Ok(()),
        }
    }

    /// Checks the group offsets, after [`Simulation::check_logs`] and before any application uses the destination.
    pub(super) async fn check_group_offsets(&mut self, cutover: &Cutover) -> Result<(), String> {
        let copied = self
            .call(cutover.destination, "OffsetFetch", workload::group_offsets)
            .await?;
        let history = self.history(cutover.destination);
        let end_of = |partition: &TopicPartition| {
            history
                .partitions
                .get(partition)
                .map_or(0, |log| log.mirrored_end)
        };
        if let Some((key, offset)) = copied
            .iter()
            .find(|((_, partition), offset)| **offset > end_of(partition))
        {
            return Err(format!(
                "the offset {offset} of {key:?} is beyond the mirrored end {}",
                end_of(&key.1)
            ));
        }
        if let Some(before) = &cutover.promoted_offsets {
            // The two differ only if a commit of a killed application was still in progress.
            let after = self
                .call(
                    cutover.destination.other(),
                    "OffsetFetch",
                    workload::group_offsets,
                )
                .await?;
            if after
                .keys()
                .any(|key| ![before.get(key), after.get(key)].contains(&copied.get(key)))
            {
                return Err(format!(
                    "the promoted group offsets are {copied:?} instead of {after:?}"
                ));
            }
        }

        // The operator must reset a group that the source of a failback has never known.
        let input = (INPUT.to_owned(), 0);
        let key = (TRANSFORMER_GROUP, input.clone());
        let source_offsets = cutover.promoted_offsets.as_ref();
        let is_unknown = source_offsets.is_some_and(|offsets| !offsets.contains_key(&key));
        let warning = format!("group {TRANSFORMER_GROUP} keeps offsets that do not come from");
        let mut notes = cutover.report.notes.iter();
        if is_unknown && notes.any(|note| note.starts_with(&warning)) {
            let reset = workload::reset_transformer;
            return self.call(cutover.destination, "the reset", reset).await;
        }

        let transformed = transformed_until(&self.mirror.journal.borrow(), &history)?;
        let offset = copied.get(&key).copied().unwrap_or(0);
        // A failback continues from the offsets of the first cutover, which may not have been exact.
        let is_exact = cutover.destination == Cluster::Standby
            && (cutover.report.has_exact_group_offsets || cutover.promoted_offsets.is_some());
        if offset > transformed || (is_exact && offset != transformed.min(end_of(&input))) {
            return Err(format!(
                "the output covers the input up to {transformed}, but the group offset is {offset}"
            ));
        }
        Ok(())
    }
}

/// Checks that each of the source's transactions is visible either completely or not at all, apart from its deleted
/// records, and only if it has committed at the source.
fn check_atomicity(
    source: &History,
    visible: &VisibleRecords,
    log_starts: &BTreeMap<TopicPartition, i64>,
) -> Result<(), String> {
    let mut first_records = BTreeMap::new();
    for (name, log) in &source.partitions {
        let (committed, start) = (log.visible(), log_starts.get(name).copied().unwrap_or(0));
        let batches = log
            .batches
            .values()
            .filter(|batch| batch.header.is_transactional());
        for record in batches
            .flat_map(|batch| &batch.records)
            .filter(|record| record.offset >= start)
        {
            let is_visible = visible
                .get(name)
                .and_then(|records| records.get(&record.offset))
                == Some(record);
            if is_visible && !committed.contains_key(&record.offset) {
                return Err(format!(
                    "{record:?} of {name:?} is visible, but was aborted at the source"
                ));
            }
            let this = (name, record.offset, is_visible);
            let first = *first_records.entry(record.write).or_insert(this);
            if first.2 != is_visible {
                return Err(format!(
                    "transaction {} is visible in part: {first:?}, {this:?}",
                    record.write
                ));
            }
        }
    }
    Ok(())
}

/// Checks that no aborted write is visible, and that only a failover has lost acknowledged ones.
fn check_writes(
    journal: &Journal,
    cutover: &Cutover,
    visible: &VisibleRecords,
    log_starts: &BTreeMap<TopicPartition, i64>,
) -> Result<(), String> {
    for (name, start) in log_starts {
        if let Some((_, record)) = visible[name]
            .range(start..)
            .find(|(_, one)| journal.writes[one.write].is_aborted)
        {
            return Err(format!(
                "{record:?} of {name:?} is visible, but its transaction was aborted"
            ));
        }
    }
    let may_be_lost = if cutover.promoted_offsets.is_some() {
        0
    } else {
        cutover.write_count
    };
    for (id, write) in journal.writes.iter().enumerate().skip(may_be_lost) {
        for (name, offset) in &write.acknowledged {
            if visible
                .get(name)
                .and_then(|records| records.get(offset))
                .is_none_or(|record| record.write != id)
            {
                return Err(format!(
                    "write {id} was acknowledged at offset {offset} of {name:?}, but is missing"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the offset up to which the input has committed output. Fails if any input before it has none.
fn transformed_until(journal: &Journal, history: &History) -> Result<i64, String> {
    let output = history
        .partitions
        .get(&(OUTPUT.to_owned(), 0))
        .map(PartitionHistory::visible)
        .unwrap_or_default();
    output
        .values()
        .filter_map(|record| journal.writes[record.write].input.as_ref())
        .try_fold(0, |end, input| match input.start <= end {
            true => Ok(end.max(input.end)),
            false => Err(format!(
                "the input from offset {end} to {} was skipped",
                input.start
            )),
        })
}
