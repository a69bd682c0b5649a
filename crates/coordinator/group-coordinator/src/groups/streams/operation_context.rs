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
    /// from `head`.
    pub(super) fn bump_streams_epoch(
        &mut self,
        group: &mut StreamsGroup,
        head: StreamsGroupMetadataValue<'static>,
    ) {
        let head = StreamsGroupMetadataValue {
            epoch: group.epoch().saturating_add(1),
            ..head
        };
        let record = records::epoch_record(&self.id, head);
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
            owners.extend(
                member
                    .assigned
                    .active
                    .iter()
                    .map(|task| (task.clone(), Arc::clone(&id))),
            );
        }
        owners
    }

    /// Returns the member that consumes each input partition. Task N consumes partition N.
    pub(crate) fn input_partition_owners(&self) -> PartitionOwners {
        let mut owners = PartitionOwners::new();
        let tasks = self.active_task_owners();
        for sub in self
            .topology
            .iter()
            .flat_map(|topology| &topology.subtopologies)
        {
            for topic in topology::subtopology_inputs(sub).map(Arc::<str>::from) {
                let its = tasks
                    .iter()
                    .filter(|((subtopology, _), _)| **subtopology == *sub.subtopology_id);
                owners.extend(
                    its.map(|((_, task), member)| {
                        ((Arc::clone(&topic), *task), Arc::clone(member))
                    }),
                );
            }
        }
        owners
    }
}
