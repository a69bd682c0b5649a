//! ElectLeaders (KIP-183, KIP-460).

use crate::Broker;
use crate::request::caller::Caller;
use network::Reply;
use protocol::messages::elect_leaders_request::ElectLeadersRequest;
use std::sync::Arc;

pub fn handle(broker: &Arc<Broker>, caller: &Caller, request: ElectLeadersRequest<'_>) -> Reply {
    super::ask_to_move(broker, caller, request.timeout_ms, request.into_owned())
}
