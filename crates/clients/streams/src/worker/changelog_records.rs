//! Applies changelog records to the stores of active and standby tasks.

use crate::active_task::ActiveTasks;
use crate::active_task::{ActiveTask, copy_headers};
use crate::error::Error;
use crate::task_id::TaskId;
use crate::worker::shared_state::SharedAppState;
use client::PartitionRecords;
use std::ops::ControlFlow;
use streams_dsl::InputRecord;
use types::Offset;

/// Applies changelog records to their tasks' stores and returns the number of records.
pub(super) fn apply_changelog_records(
    shared: &SharedAppState,
    tasks: &mut ActiveTasks,
    polled: Vec<PartitionRecords>,
) -> Result<u64, Error> {
    let mut count = 0;
    for records in polled {
        let changelog = shared.resolved_topology.topic_indexes[&records.topic];
        let id = TaskId {
            subtopology: shared.resolved_topology.subtopology_by_changelog[&changelog],
            partition: records.partition,
        };
        let Some(task) = tasks.get_mut(&id) else {
            continue;
        };

        count += restore_store(task, changelog, &records)?;
    }

    shared.counters.restored.add(count);
    Ok(count)
}

/// Applies records of `changelog` to a task's store and commits the store. Returns the number of records.
fn restore_store(
    task: &mut ActiveTask,
    changelog: usize,
    records: &PartitionRecords,
) -> Result<u64, Error> {
    let mut count = 0;
    let mut outcome = Ok(());
    records.for_each(&mut |record| {
        let input = InputRecord {
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
            headers: &copy_headers(record),
        };
        count += 1;
        outcome = task.task.restore(changelog, input);
        if outcome.is_ok() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    outcome.map_err(|error| task.task_error(error))?;

    task.changelog_end_offsets
        .insert(changelog, Offset(records.next_offset()));
    task.commit_local_state();
    Ok(count)
}
