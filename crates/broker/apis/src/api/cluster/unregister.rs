//! UnregisterBroker and UnregisterController: forget a node that does not come back.

use crate::Broker;
use crate::request::caller::Caller;
use network::Reply;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use std::sync::Arc;

/// The requests have no timeout of their own.
const TIMEOUT_MS: i32 = 30_000;

pub fn broker(broker: &Arc<Broker>, caller: &Caller, request: UnregisterBrokerRequest) -> Reply {
    crate::api::ask_controller(broker, caller, TIMEOUT_MS, request)
}

pub fn controller(broker: &Arc<Broker>, caller: &Caller, request: UnregisterControllerRequest) -> Reply {
    crate::api::ask_controller(broker, caller, TIMEOUT_MS, request)
}
