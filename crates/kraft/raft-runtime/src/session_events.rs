//! Heartbeats and process exits of brokers, which are recorded without the quorum lock.

use controller::Controller;
use parking_lot::Mutex;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use std::collections::BTreeMap;
use types::{BrokerEpoch, MonotonicTime, NodeId};

/// Broker heartbeats and process exits that the controller has not processed yet. Holds at most one heartbeat and one
/// exit per registered broker.
#[derive(Default)]
pub(crate) struct SessionEvents {
    heartbeats: Mutex<BTreeMap<NodeId, (MonotonicTime, BrokerHeartbeatRequest)>>,
    exited_brokers: Mutex<BTreeMap<NodeId, BrokerEpoch>>,
}

impl SessionEvents {
    /// Records that the process of the broker with this epoch has exited.
    pub(crate) fn record_exit(&self, broker: NodeId, epoch: BrokerEpoch) {
        self.exited_brokers.lock().insert(broker, epoch);
    }

    pub(crate) fn take_exits(&self) -> BTreeMap<NodeId, BrokerEpoch> {
        std::mem::take(&mut *self.exited_brokers.lock())
    }

    /// Records a heartbeat. The caller has checked that the broker is registered.
    pub(crate) fn record_heartbeat(&self, now: MonotonicTime, request: &BrokerHeartbeatRequest) {
        self.heartbeats
            .lock()
            .insert(NodeId(request.broker_id), (now, request.clone()));
    }

    /// Extends the sessions of the brokers whose heartbeats were recorded.
    pub(crate) fn apply_heartbeats(&self, controller: &mut Controller) {
        let heartbeats = std::mem::take(&mut *self.heartbeats.lock());
        for (received_at, request) in heartbeats.values() {
            controller.extend_session(*received_at, request);
        }
    }
}
