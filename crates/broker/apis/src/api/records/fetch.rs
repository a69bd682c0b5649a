//! Fetch (KIP-74, KIP-227, KIP-320, KIP-516).
//! The handler resolves the fetch session to a list of partitions and reads each one up to the high watermark or last
//! stable offset. Records are passed to the connection as file slices instead of being copied. If fewer than
//! `min_bytes` are available, the request waits for more records, and then reads again only what may have changed.

use crate::Broker;
use crate::api::records::fetch::wait::read_or_wait;
use crate::request::caller::Caller;
use crate::request::item_limit::check_partition_counts;
use crate::request::session::Session;
use network::Reply;
use protocol::messages::fetch_request::FetchRequest;
use std::sync::Arc;
use telemetry::RequestKind;

mod attempt;
mod plan;
mod response;
mod tiered;
mod wait;

/// Handles a Fetch of topic partitions from a consumer or a follower.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    mut connection: Option<&mut Session>,
    request: &FetchRequest<'_>,
) -> Reply {
    let follower = plan::follower_of(request, caller.version());
    let kind = match follower {
        Some(_) => RequestKind::FollowerFetch,
        None => RequestKind::ConsumerFetch,
    };
    caller.trace(|trace| trace.set_kind(kind));

    if follower.is_some()
        && let Some(session) = &mut connection
    {
        session.on_node_request(caller);
    }

    let partition_counts = request.topics.iter().map(|topic| topic.partitions.len());
    if let Err(reason) = check_partition_counts(&broker.context.metrics.limits, partition_counts) {
        return Reply::Close(reason.into());
    }

    read_or_wait(broker, caller, connection, request)
}
