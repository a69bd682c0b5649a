//! The parts of a broker that a request handler can take as its first parameter.

use crate::Broker;
use coordinator_runtime::Coordinators;
use node_context::NodeContext;
use partition::ReplicaManager;
use std::sync::Arc;

/// A part of the broker, or the whole. A handler takes it in an `Arc` if it needs it after it has returned.
pub(super) trait Component {
    fn of(broker: &Arc<Broker>) -> &Self;
}

impl Component for Broker {
    fn of(broker: &Arc<Broker>) -> &Self {
        broker
    }
}

impl Component for Arc<Broker> {
    fn of(broker: &Arc<Broker>) -> &Self {
        broker
    }
}

impl Component for NodeContext {
    fn of(broker: &Arc<Broker>) -> &Self {
        &broker.context
    }
}

impl Component for Arc<NodeContext> {
    fn of(broker: &Arc<Broker>) -> &Self {
        &broker.context
    }
}

impl Component for Coordinators {
    fn of(broker: &Arc<Broker>) -> &Self {
        &broker.coordinators
    }
}

impl Component for Arc<Coordinators> {
    fn of(broker: &Arc<Broker>) -> &Self {
        &broker.coordinators
    }
}

impl Component for ReplicaManager {
    fn of(broker: &Arc<Broker>) -> &Self {
        &broker.replica_manager
    }
}

impl Component for Arc<ReplicaManager> {
    fn of(broker: &Arc<Broker>) -> &Self {
        &broker.replica_manager
    }
}
