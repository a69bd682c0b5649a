//! Truncates the logs of mirrored leaders, after setting aside the records that may exist nowhere else.

use super::leader::{Incident, MirrorLeader, Problem, SetAsideRecords};
use crate::manager::MirrorManager;
use config::SET_ASIDE_SETTING;
use partition::set_aside::set_aside;
use partition::truncation::{Truncation, TruncationTarget, truncate_all};
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use types::Offset;

/// A planned truncation of a leader's log.
pub(super) struct Removal {
    pub(super) target: TruncationTarget,
    /// What to report, if the truncation loses or skips records.
    pub(super) description: Option<String>,
    /// The offset to which local groups must be rewound, or -1.
    pub(super) rewind_offset: Offset,
    /// The first of the removed records that the source may never have had.
    pub(super) set_aside_from: Option<Offset>,
}

impl Removal {
    /// Returns a removal of records that the source has, or has deleted on purpose.
    pub(super) fn restart_at(offset: Offset) -> Removal {
        Removal {
            target: TruncationTarget::Restart(offset),
            description: None,
            rewind_offset: Offset::NONE,
            set_aside_from: None,
        }
    }

    /// Sets the records aside, and adds their location to the description. If this fails, the log must not be
    /// truncated.
    pub(super) async fn set_aside(
        &mut self,
        manager: &MirrorManager,
        leader: &MirrorLeader,
    ) -> Result<(), Problem> {
        let Some(from) = self.set_aside_from else {
            return Ok(());
        };
        let log = leader.partition.mirrored_log(leader.epoch)?;
        let offsets = from.max(log.log_start)..log.log_end;
        if offsets.is_empty() {
            return Ok(());
        }

        let range = format!("offsets {} to {}", offsets.start, offsets.end.plus(-1));
        if offsets.start < log.local_start {
            return Err(Problem::Failure(format!(
                "cannot set {range} aside before removing them, because some are only in tiered storage. Save the \
                 records that you need, and then set the mirror's {SET_ASIDE_SETTING}=false, which destroys them"
            )));
        }

        let dir = copy_once(manager, leader, offsets, &range).await?;
        let node = manager.replicas.context.node_id;
        let location = format!("; broker {node} has set {range} aside in {}", dir.display());
        self.description
            .as_mut()
            .expect("a removal of records that the source lacks should be reported")
            .push_str(&location);
        Ok(())
    }
}

/// Returns the directory with a copy of `offsets`. A truncation that is retried reuses it.
async fn copy_once(
    manager: &MirrorManager,
    leader: &MirrorLeader,
    offsets: Range<Offset>,
    range: &str,
) -> Result<PathBuf, Problem> {
    if let Some(earlier) = &leader.state.borrow().set_aside
        && earlier.offsets == offsets
    {
        return Ok(earlier.dir.clone());
    }

    let copied = set_aside(&manager.replicas, &leader.partition, offsets.clone()).await;
    let dir = copied.map_err(|error| {
        Problem::Temporary(format!(
            "cannot set {range} aside before removing them: {error}. Setting the mirror's \
             {SET_ASIDE_SETTING}=false destroys them instead"
        ))
    })?;

    if leader.partition.log_end() != offsets.end {
        return Err("the log changed while its records were being set aside".into());
    }

    leader.state.borrow_mut().set_aside = Some(SetAsideRecords {
        offsets,
        dir: dir.clone(),
    });
    Ok(dir)
}

/// Truncates the logs, and returns the leaders for which that failed.
pub(super) fn remove_all(
    manager: &MirrorManager,
    removals: Vec<(Rc<MirrorLeader>, Removal)>,
) -> Vec<(Rc<MirrorLeader>, Problem)> {
    let mut truncations = Vec::new();
    for (leader, removal) in &removals {
        truncations.push(Truncation {
            partition: leader.partition.clone(),
            leader_epoch: leader.epoch,
            target: removal.target,
        });
    }
    let results = truncate_all(&manager.replicas, &truncations);

    let mut failures = Vec::new();
    for ((leader, removal), result) in removals.into_iter().zip(results) {
        if let Err(error) = result {
            failures.push((leader, error.into()));
            continue;
        }

        // A failover never removes uploaded records.
        if let TruncationTarget::Divergence(..) = removal.target {
            close_truncated_segment(&leader);
        }

        // A rollback inside a batch removes the whole batch.
        let rewind_offset = match removal.target {
            TruncationTarget::Rollback(_) => leader.partition.log_end(),
            TruncationTarget::Divergence(..) | TruncationTarget::Restart(_) => {
                removal.rewind_offset
            }
        };
        let incident = removal.description.map(|description| Incident {
            description,
            truncation_offset: rewind_offset,
        });
        leader.on_truncated(incident);
    }
    failures
}

/// Lets tiered storage replace the remote segment that a truncation may have made unreadable. Followers may already
/// have deleted their copies of its first records.
fn close_truncated_segment(leader: &MirrorLeader) {
    let partition = &leader.partition;
    if !partition.is_tiered() {
        return;
    }

    if let Err(error) = partition.roll_below(partition.log_end()) {
        tracing::warn!(partition = %partition.tp, %error, "failed to roll a truncated segment; it is uploaded later");
    }
}
