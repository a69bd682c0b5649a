//! UpdateFeatures (KIP-584, KIP-1022): raises or lowers finalized feature levels.

use crate::api::forwarding::reply_via_controller;
use crate::api::forwarding::send_to_controller;
use crate::request::caller::Caller;
use metadata::KRAFT_VERSION;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::update_features_request::UpdateFeaturesRequest;
use std::sync::Arc;

/// The controller timeout. As in Kafka, the request's own timeout is ignored.
const TIMEOUT_MS: i32 = 60_000;

/// Sends the request to the controller. The quorum leader first applies an upgrade of `kraft.version` itself.
pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: UpdateFeaturesRequest<'_>,
) -> Reply {
    let request = request.into_owned();
    if !needs_quorum_upgrade(context, &request) {
        return reply_via_controller(context, caller, TIMEOUT_MS, request);
    }

    let context = Arc::clone(context);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        // The `kraft.version` level is not stored in a controller record. Instead, the quorum upgrades by writing its
        // voter set to the metadata log.
        if let Err(error) = context.quorum.upgrade_to_dynamic_quorum().await {
            return caller.encode_delayed_result(&request, Err(error));
        }

        let result =
            send_to_controller(&context, &caller, TIMEOUT_MS, caller.version(), &request).await;
        caller.encode_delayed_result(&request, result)
    }))
}

/// Returns whether the request makes the quorum dynamic (KIP-853), and this node leads the quorum.
fn needs_quorum_upgrade(context: &NodeContext, request: &UpdateFeaturesRequest<'_>) -> bool {
    let requests_upgrade = request
        .feature_updates
        .iter()
        .any(|update| update.feature == KRAFT_VERSION && update.max_version_level == 1);
    if !requests_upgrade || request.validate_only {
        return false;
    }

    let is_upgraded = context.quorum.kraft_version() > 0;
    !is_upgraded && context.quorum.is_active()
}
