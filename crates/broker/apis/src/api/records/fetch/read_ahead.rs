//! The leader's side of [read-ahead](replication::ReadAheadStep).

use crate::Broker;
use crate::request::caller::Caller;
use network::Reply;
use protocol::messages::fetch_request::FetchRequest;
use std::sync::Arc;
use std::task::Poll;
use types::{ApiError, ErrorCode};

/// Handles a continuation once the earlier requests on its connection have their responses, because it starts where
/// the previous one ends. The time until then counts toward its `max_wait_ms`.
pub(super) fn handle_continuation(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &FetchRequest<'_>,
) -> Reply {
    let is_incremental = request.session_id != 0 && request.session_epoch > 0;
    let lists_partitions = !request.topics.is_empty() || !request.forgotten_topics_data.is_empty();
    if !is_incremental || lists_partitions {
        let reason = "a fetch that reads ahead must continue a session and list no partitions";
        return caller.reply_error(request, &ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    let broker = Arc::clone(broker);
    let caller = caller.clone();
    let mut request = request.clone().into_owned();
    let deadline = broker
        .context
        .clock
        .monotonic()
        .plus_millis(request.max_wait_ms.into());

    Reply::Deferred(Box::pin(async move {
        wait_for_earlier_responses().await;

        let time_left = deadline.since(broker.context.clock.monotonic());
        request.max_wait_ms = i32::try_from(time_left.as_millis()).unwrap_or(i32::MAX);

        match super::read_or_wait(&broker, &caller, None, &request) {
            Reply::Ready(response) => Some(response),
            Reply::Deferred(response) => response.await,
            reply => {
                tracing::error!(?reply, "failed to encode the Fetch response");
                None
            }
        }
    }))
}

/// Returns at the second poll. A connection polls a [`Reply::Deferred`] again only when it is the next to be sent.
async fn wait_for_earlier_responses() {
    let mut is_first_poll = true;

    std::future::poll_fn(|cx| {
        if !std::mem::take(&mut is_first_poll) {
            return Poll::Ready(());
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
