//! UnregisterBroker and UnregisterController: remove the registration of a node that will not return.

use crate::request::caller::Caller;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use std::sync::Arc;

/// The controller timeout. These requests have no timeout field.
const TIMEOUT_MS: i32 = 30_000;

pub(crate) fn handle_unregister_broker(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: UnregisterBrokerRequest,
) -> Reply {
    crate::api::forwarding::reply_via_controller(context, caller, TIMEOUT_MS, request)
}

pub(crate) fn handle_unregister_controller(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: UnregisterControllerRequest,
) -> Reply {
    crate::api::forwarding::reply_via_controller(context, caller, TIMEOUT_MS, request)
}
