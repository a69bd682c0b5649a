//! Looks up a group of a given type, and borrows the parts of the shard that an operation on it needs.

use super::{Group, GroupShardState, consumer, share, streams};
use crate::group_id::GroupId;
use crate::groups::classic::{ClassicGroup, OperationContext};
use crate::groups::consumer::{ConsumerGroup, ConsumerRuntimeState};
use crate::groups::share::ShareGroup;
use crate::groups::streams::{StreamsGroup, StreamsRuntimeState};
use coordinator_core::{CurrentTime, Effects};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

impl GroupShardState {
    /// Returns a classic group and the context for operating on it.
    pub(crate) fn classic_context<'a>(
        &'a mut self,
        id: &str,
        now: CurrentTime,
        effects: &'a mut Effects<GroupShardState>,
    ) -> Option<(&'a mut ClassicGroup, OperationContext<'a>)> {
        let (id, Group::Classic(group)) = get_id_and_group_mut(&mut self.groups, id)? else {
            return None;
        };

        let operation = OperationContext {
            id,
            now,
            settings: &self.settings,
            image: &self.image,
            rng: &mut self.rng,
            history: &mut self.rebalance_history,
            counters: &mut self.counters,
            effects,
        };
        Some((group, operation))
    }

    /// Returns a consumer group and the context for operating on it.
    pub(crate) fn consumer_context<'a>(
        &'a mut self,
        id: &str,
        now: CurrentTime,
        effects: &'a mut Effects<GroupShardState>,
    ) -> Option<(
        &'a mut ConsumerGroup,
        &'a mut ConsumerRuntimeState,
        consumer::OperationContext<'a>,
    )> {
        let (id, Group::Consumer(group, runtime)) = get_id_and_group_mut(&mut self.groups, id)?
        else {
            return None;
        };

        let operation = consumer::OperationContext {
            config: consumer::ConsumerGroupConfig {
                settings: &self.settings,
                overrides: self.config_overrides.for_group(&id),
                last_new_topic_offset: self.last_new_topic_offset,
            },
            id,
            now,
            image: &self.image,
            topic_hashes: &mut self.topic_hashes,
            rebalance_history: &mut self.rebalance_history,
            event_counters: &mut self.counters,
            effects,
        };
        Some((group, runtime, operation))
    }

    /// Returns a streams group and the context for operating on it.
    pub(crate) fn streams_context<'a>(
        &'a mut self,
        id: &str,
        now: CurrentTime,
        effects: &'a mut Effects<GroupShardState>,
    ) -> Option<(
        &'a mut StreamsGroup,
        &'a mut StreamsRuntimeState,
        streams::OperationContext<'a>,
    )> {
        let (id, Group::Streams(group, runtime)) = get_id_and_group_mut(&mut self.groups, id)?
        else {
            return None;
        };

        let operation = streams::OperationContext {
            config: self.streams_configs.group_config(&id),
            id,
            now,
            image: &self.image,
            topic_hashes: &mut self.topic_hashes,
            rebalance_history: &mut self.rebalance_history,
            event_counters: &mut self.counters,
            effects,
        };
        Some((group, runtime, operation))
    }

    /// Returns a share group and the context for operating on it.
    pub(crate) fn share_context<'a>(
        &'a mut self,
        id: &str,
        now: CurrentTime,
        effects: &'a mut Effects<GroupShardState>,
    ) -> Option<(
        &'a mut ShareGroup,
        &'a mut share::ShareRuntimeState,
        share::OperationContext<'a>,
    )> {
        let (id, Group::Share(group, runtime)) = get_id_and_group_mut(&mut self.groups, id)? else {
            return None;
        };

        let operation = share::OperationContext {
            config: self.share_configs.for_group(&id),
            id,
            now,
            image: &self.image,
            topic_hashes: &mut self.topic_hashes,
            rebalance_history: &mut self.rebalance_history,
            event_counters: &mut self.counters,
            effects,
        };
        Some((group, runtime, operation))
    }
}

/// Returns a group and its reference-counted ID using a single map lookup. Avoiding a second lookup matters because a
/// lookup accounts for half the cost of handling a heartbeat.
fn get_id_and_group_mut<'a>(
    groups: &'a mut BTreeMap<GroupId, Group>,
    id: &str,
) -> Option<(GroupId, &'a mut Group)> {
    let (first_id, group) = groups
        .range_mut::<str, _>((Bound::Included(id), Bound::Unbounded))
        .next()?;
    if **first_id != *id {
        return None;
    }

    Some((Arc::clone(first_id), group))
}
