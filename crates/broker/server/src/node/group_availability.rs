//! Detects a cluster that is too small for its offsets topic, so that no consumer can join a group or commit.

use config::keys;
use coordinator_runtime::coordinators::CoordinatorStateMachine;
use group_coordinator::GroupShardState;
use node_context::NodeContext;

/// Returns why this broker cannot create the offsets topic, or `None` if it can or the topic exists.
///
/// Fenced brokers count, because replicas can be assigned to them. A restart therefore never changes the result.
pub(super) fn groups_unavailable_reason(context: &NodeContext) -> Option<String> {
    let image = context.image();
    let topic = GroupShardState::TOPIC;
    if !context.config.roles.broker || image.topics().by_name(topic).is_some() {
        return None;
    }

    let key = keys::OFFSETS_TOPIC_REPLICATION_FACTOR;
    let replicas = context.config.get(key);
    let brokers = i64::try_from(image.brokers().count()).unwrap_or(i64::MAX);
    if replicas <= brokers {
        return None;
    }

    Some(format!(
        "consumer groups are unavailable: {topic} needs {replicas} brokers, but the cluster has {brokers}. Add \
         brokers, or lower {}",
        key.name()
    ))
}
