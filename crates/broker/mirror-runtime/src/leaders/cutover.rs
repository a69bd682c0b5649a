//! The cutover of a partition: rolls it back to the recovery point, and ends its open transactions.
//!
//! Each step depends only on the log and the directive, so a new leader can repeat or continue it.

use super::leader::{MirrorLeader, Problem};
use super::removal::{Removal, remove_all};
use crate::MirrorManager;
use metadata::Mirror;
use partition::truncation::TruncationTarget;
use protocol::messages::sync_mirror_replicas_request::{MirrorCutover, MirrorReplicaDirective};
use protocol::mirror::{MirrorState, SCHEMAS_TOPIC};
use record::{BatchBuilder, BatchOptions, Batches, NewRecord};
use schema_formats::registry::IdRange;
use std::rc::Rc;
use types::{Offset, Timestamp};

const SCAN_CHUNK_BYTES: usize = 1 << 20;

/// Takes the next step in each partition.
pub(super) async fn advance(
    manager: &MirrorManager,
    mirror: &Mirror,
    partitions: &[(Rc<MirrorLeader>, &MirrorReplicaDirective)],
) {
    let mut removals = Vec::new();
    for (leader, directive) in partitions {
        if leader.mirror_state() != MirrorState::Stopping {
            continue;
        }

        // A reserved topic has no records from the source.
        leader.state.borrow_mut().is_cut_over |= leader.link.is_reserved;
        let is_due = !leader.state.borrow().is_cut_over && !leader.was_truncated();
        let Some(cutover) = directive.cutover.as_ref().filter(|_| is_due) else {
            continue;
        };

        match prepare_rollback(manager, mirror, leader, directive, cutover).await {
            Ok(Some(removal)) => removals.push((Rc::clone(leader), removal)),
            Ok(None) => {
                let ended = end_log(mirror, leader, cutover, Timestamp(manager.now()));

                let mut state = leader.state.borrow_mut();
                state.is_cut_over = ended.is_ok();
                state.problem = ended.err();
            }
            Err(problem) => leader.state.borrow_mut().problem = Some(problem),
        }
    }

    for (leader, problem) in remove_all(manager, removals) {
        leader.state.borrow_mut().problem = Some(problem);
    }
}

/// Returns the truncation that the partition still needs, if any, after setting its records aside.
async fn prepare_rollback(
    manager: &MirrorManager,
    mirror: &Mirror,
    leader: &MirrorLeader,
    directive: &MirrorReplicaDirective,
    cutover: &MirrorCutover,
) -> Result<Option<Removal>, Problem> {
    let Some(offset) = find_truncation(leader, directive, cutover).await? else {
        return Ok(None);
    };

    let last = leader.partition.log_end().plus(-1);
    let mut removal = Removal {
        target: TruncationTarget::Rollback(offset),
        description: Some(format!("rolled back offsets {offset} to {last}")),
        rewind_offset: offset,
        set_aside_from: Some(offset),
    };
    if config::sets_records_aside(&mirror.settings) {
        removal.set_aside(manager, leader).await?;
    }
    Ok(Some(removal))
}

/// Appends what must precede the first write on this cluster.
fn end_log(
    mirror: &Mirror,
    leader: &MirrorLeader,
    cutover: &MirrorCutover,
    now: Timestamp,
) -> Result<(), Problem> {
    let partition = &leader.partition;
    partition.end_mirrored_transactions(leader.epoch, &cutover.commits, now)?;

    // The source continues to assign schema IDs, so the registry here needs its own range before it becomes writable.
    let is_registry = &*partition.tp.topic == SCHEMAS_TOPIC && partition.tp.partition.0 == 0;
    if is_registry && mirror.departed.contains_key(SCHEMAS_TOPIC) {
        let record = IdRange::from_seed(mirror.id.0).to_record();

        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.append(&NewRecord {
            timestamp: now,
            key: Some(record.key.as_bytes()),
            value: record.value.as_deref().map(str::as_bytes),
            headers: &[],
        });
        partition.append_in_cutover(leader.epoch, &batch.build(), now)?;
    }

    Ok(())
}

/// Returns the offset of the source's first commit marker from the rollback offset on. Earlier records can stay,
/// because they are not transactional or their transaction is about to be ended.
///
/// An earlier offset is returned if compaction has removed it. Another replica may still have that record, and this
/// leader would not know to end its transaction.
async fn find_truncation(
    leader: &MirrorLeader,
    directive: &MirrorReplicaDirective,
    cutover: &MirrorCutover,
) -> Result<Option<Offset>, Problem> {
    let (log, from) = (
        leader.partition.mirrored_log(leader.epoch)?,
        Offset(directive.rollback_offset),
    );
    if !cutover.roll_back || !(directive.has_transactions || log.has_transactions) {
        return Ok(None);
    }
    let (mut next, is_compacted) = (
        from.max(log.local_start),
        leader.partition.configs().0.is_compacted,
    );
    while next < log.log_end {
        let (bytes, before) = (
            leader.partition.read_internal(next, SCAN_CHUNK_BYTES)?,
            next,
        );
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            let is_from_source = leader.epoch.is_past_cluster_gap(batch.header.leader_epoch);
            let has_gap = batch.header.base_offset > next
                || batch.header.record_count <= batch.header.last_offset_delta;
            if is_from_source && is_compacted && has_gap {
                return Ok(Some(next));
            }
            if is_from_source
                && batch
                    .transaction_marker()
                    .is_some_and(|(_, commits)| commits)
            {
                return Ok(Some(batch.header.base_offset));
            }
            next = batch.header.next_offset();
        }
        if bytes.is_empty() {
            break;
        }
        if next <= before {
            return Err(format!("the batch at offset {next} is corrupt").into());
        }
        tokio::task::yield_now().await;
    }
    Ok(None)
}
