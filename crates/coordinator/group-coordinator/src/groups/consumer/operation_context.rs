//! Helpers shared by consumer group operations, such as refreshing the metadata hash.

use super::{ConsumerGroup, ConsumerGroupConfig, ConsumerRuntimeState, State, records};

/// The context for an operation on a consumer group.
pub(crate) type OperationContext<'a> =
    crate::groups::operation_context::OperationContext<'a, ConsumerGroupConfig<'a>>;

impl OperationContext<'_> {
    pub(super) fn session_timeout_ms(&self) -> i32 {
        self.config
            .settings
            .consumer
            .session_timeout
            .effective_value(self.config.overrides.session_timeout_ms)
    }

    pub(super) fn heartbeat_interval_ms(&self) -> i32 {
        self.config
            .settings
            .consumer
            .heartbeat_interval
            .effective_value(self.config.overrides.heartbeat_interval_ms)
    }

    pub(super) fn assignment_interval_ms(&self) -> i32 {
        self.config
            .settings
            .consumer
            .assignment_interval
            .effective_value(self.config.overrides.assignment_interval_ms)
    }

    /// Recomputes the hash of the subscribed topics' metadata, and bumps the group epoch if the hash changed. With
    /// `must_bump_epoch`, the epoch is bumped even if the hash is unchanged.
    pub(super) fn refresh_metadata(
        &mut self,
        group: &mut ConsumerGroup,
        runtime: &mut ConsumerRuntimeState,
        must_bump_epoch: bool,
    ) {
        let hash = self.metadata_hash(group);
        if must_bump_epoch {
            self.bump_epoch(group, hash);
        } else if hash != group.assignment.metadata_hash {
            self.record_rebalance_event("the subscribed topics changed".to_owned());
            self.bump_epoch(group, hash);
        }
        runtime.is_hash_current = true;

        if group.has_partition_metadata {
            // Kafka before 4.1 stored topic metadata in a partition metadata record. Delete that record, because the
            // metadata hash replaces it.
            let record = records::partition_metadata_tombstone(&self.id);
            self.apply_and_append(group, record);
        }
    }

    /// Marks the current rebalance as finished in the rebalance history if the group is now stable or empty.
    pub(super) fn finish_rebalance_if_stable(&mut self, group: &ConsumerGroup) {
        if self.rebalance_history.is_rebalancing(&self.id)
            && matches!(group.state(), State::Stable | State::Empty)
        {
            self.rebalance_history
                .record_assignment(&self.id, group.partition_owners(self.image));
            self.rebalance_history.finish_rebalance(
                &self.id,
                self.now,
                group.epoch(),
                group.members().len(),
            );
        }
    }
}
