//! The cutover of a partition: rolls it back to the recovery point, and ends its open transactions.
//!
//! Each step depends only on the log and the directive, so a new leader can repeat or continue it.

use super::leader::{MirrorLeader, Problem, lacks_records};
use super::removal::{Removal, remove_all};
use crate::manager::MirrorManager;
use metadata::Mirror;
use partition::truncation::TruncationTarget;
use protocol::messages::sync_mirror_replicas_request::{MirrorCutover, MirrorReplicaDirective};
use protocol::mirror::{MirrorState, SCHEMAS_TOPIC};
use record::{BatchBuilder, BatchOptions, BatchView, Batches, NewRecord};
use schema_formats::registry::IdRange;
use std::rc::Rc;
use types::{Offset, Timestamp};

const SCAN_CHUNK_BYTES: usize = 1 << 20;

/// Takes the next step in each stopping partition: a truncation if it needs one, and otherwise the end of its log.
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
        if leader.link.is_reserved {
            leader.state.borrow_mut().is_cut_over = true;
        }
        // A truncated log gets no appends until it has a new leader epoch, whose leader continues the cutover.
        if leader.state.borrow().is_cut_over || leader.was_truncated() {
            continue;
        }
        let Some(cutover) = &directive.cutover else {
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
    let log = leader.partition.mirrored_log(leader.epoch)?;
    let has_transactions = directive.has_transactions || log.has_transactions;
    if !cutover.roll_back || !has_transactions {
        return Ok(None);
    }

    let (config, _) = leader.partition.configs();
    let mut next_offset = Offset(directive.rollback_offset).max(log.local_start);
    while next_offset < log.log_end {
        let chunk_start = next_offset;
        let bytes = leader
            .partition
            .read_internal(chunk_start, SCAN_CHUNK_BYTES)?;
        if bytes.is_empty() {
            break;
        }

        for batch in Batches::new(&bytes).map_while(Result::ok) {
            // The markers that this cutover has already appended have local epochs, and must stay.
            let is_from_source = leader.epoch.is_past_cluster_gap(batch.header.leader_epoch);
            if is_from_source
                && let Some(offset) = truncation_at(&batch, next_offset, config.is_compacted)
            {
                return Ok(Some(offset));
            }
            next_offset = batch.header.next_offset();
        }

        if next_offset <= chunk_start {
            return Err(format!("the batch at offset {next_offset} is corrupt").into());
        }
        tokio::task::yield_now().await;
    }
    Ok(None)
}

/// Returns the offset to truncate to if `batch` is a commit marker, or compaction has removed a record between
/// `next_offset` and its end.
fn truncation_at(batch: &BatchView<'_>, next_offset: Offset, is_compacted: bool) -> Option<Offset> {
    if is_compacted && lacks_records(&batch.header, next_offset) {
        Some(next_offset)
    } else if is_commit_marker(batch) {
        Some(batch.header.base_offset)
    } else {
        None
    }
}

fn is_commit_marker(batch: &BatchView<'_>) -> bool {
    matches!(batch.transaction_marker(), Some((_, true)))
}
