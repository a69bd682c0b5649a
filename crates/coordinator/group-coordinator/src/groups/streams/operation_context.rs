//! Helpers shared by streams group operations.

use super::configs::StreamsGroupConfig;
use super::{State, StreamsGroup, records, topology};
use crate::rebalance_history::PartitionOwners;
use protocol::messages::streams_group_metadata_value::StreamsGroupMetadataValue;
use std::sync::Arc;

/// The context for an operation on a streams group.
pub(crate) type OperationContext<'a> =
    crate::groups::operation_context::OperationContext<'a, Arc<StreamsGroupConfig>>;

impl OperationContext<'_> {
    /// Bumps the group epoch and writes a group metadata record with the new epoch. The record's other fields are taken
    /// from `metadata`.
    pub(super) fn bump_streams_epoch(
        &mut self,
        group: &mut StreamsGroup,
        mut metadata: StreamsGroupMetadataValue<'static>,
    ) {
        metadata.epoch = group.epoch().saturating_add(1);
        let record = records::epoch_record(&self.id, metadata);
        self.apply_and_append(group, record);
        self.event_counters.streams_rebalances += 1;
    }

    /// Closes the current rebalance history entry once the group is stable or empty.
    pub(super) fn maybe_finish_rebalance(&mut self, group: &StreamsGroup) {
        if self.rebalance_history.is_rebalancing(&self.id)
            && matches!(group.state(), State::Stable | State::Empty)
        {
            self.rebalance_history
                .record_assignment(&self.id, group.active_task_owners());
            self.rebalance_history.finish_rebalance(
                &self.id,
                self.now,
                group.epoch(),
                group.members().len(),
            );
        }
    }
}

impl StreamsGroup {
    /// Returns the owner of each active task, for the rebalance history. The subtopology ID takes the place of the
    /// topic name.
    pub(super) fn active_task_owners(&self) -> PartitionOwners {
        let mut owners = PartitionOwners::new();
        for (id, member) in &self.members {
            let id: Arc<str> = id.as_str().into();
            for task in &member.assigned.active {
                owners.insert(task.clone(), Arc::clone(&id));
            }
        }

        owners
    }

    /// Returns the member that consumes each input partition. Task N consumes partition N.
    pub(crate) fn input_partition_owners(&self) -> PartitionOwners {
        let mut owners = PartitionOwners::new();
        let Some(topology) = &self.topology else {
            return owners;
        };

        let task_owners = self.active_task_owners();
        for subtopology in &topology.subtopologies {
            let topics: Vec<Arc<str>> = topology::subtopology_inputs(subtopology)
                .map(Arc::from)
                .collect();
            for ((subtopology_id, partition), member) in &task_owners {
                if **subtopology_id != *subtopology.subtopology_id {
                    continue;
                }
                for topic in &topics {
                    owners.insert((Arc::clone(topic), *partition), Arc::clone(member));
                }
            }
        }

        owners
    }
}
