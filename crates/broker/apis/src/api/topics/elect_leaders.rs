//! ElectLeaders (KIP-183, KIP-460).

use crate::request::caller::Caller;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::elect_leaders_request::ElectLeadersRequest;
use std::sync::Arc;

pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: ElectLeadersRequest<'_>,
) -> Reply {
    super::forward_with_fallback_timeout(context, caller, request.timeout_ms, request.into_owned())
}
