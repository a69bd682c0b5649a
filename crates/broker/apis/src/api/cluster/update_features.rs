//! UpdateFeatures (KIP-584, KIP-1022): raises or lowers finalized feature levels.

use crate::api::reply_via_controller;
use crate::request::caller::Caller;
use metadata::KRAFT_VERSION;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::update_features_request::UpdateFeaturesRequest;
use protocol::wire::Request;
use std::sync::Arc;

/// The controller timeout. As in Kafka, the request's own timeout is ignored.
const TIMEOUT_MS: i32 = 60_000;

pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: UpdateFeaturesRequest<'_>,
) -> Reply {
    let request = request.into_owned();
    let mut updates = request.feature_updates.iter();
    let is_raised =
        updates.any(|update| update.feature == KRAFT_VERSION && update.max_version_level == 1);
    if !is_raised
        || request.validate_only
        || context.quorum.kraft_version() > 0
        || !context.quorum.is_active()
    {
        return reply_via_controller(context, caller, TIMEOUT_MS, request);
    }
    // Upgrade the quorum before sending the request to the controller. The `kraft.version` level is not stored in a
    // controller record; instead, the quorum upgrades by writing its voter set to the metadata log.
    let (context, caller) = (Arc::clone(context), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let outcome = match context.quorum.upgrade_to_dynamic_quorum().await {
            Ok(()) => {
                crate::api::forwarding::send_to_controller(
                    &context,
                    &caller,
                    TIMEOUT_MS,
                    caller.version(),
                    &request,
                )
                .await
            }
            Err(error) => Err(error),
        };
        caller.encode_delayed(
            &outcome.unwrap_or_else(|error| request.error_response(caller.version(), &error)),
        )
    }))
}
