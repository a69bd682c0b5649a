//! UpdateFeatures (KIP-584, KIP-1022): raises or lowers finalized feature levels.

use crate::api::ask_controller;
use crate::Broker;
use crate::request::caller::Caller;
use metadata::KRAFT_VERSION;
use network::Reply;
use protocol::messages::update_features_request::UpdateFeaturesRequest;
use protocol::wire::Request;
use std::sync::Arc;

/// As Kafka, which does not look at the request's own timeout.
const TIMEOUT_MS: i32 = 60_000;

pub fn handle(broker: &Arc<Broker>, caller: &Caller, request: UpdateFeaturesRequest<'_>) -> Reply {
    let request = request.into_owned();
    let mut updates = request.feature_updates.iter();
    let is_raised = updates.any(|update| update.feature == KRAFT_VERSION && update.max_version_level == 1);
    if !is_raised || request.validate_only || broker.context.quorum.kraft_version() > 0 || !broker.context.quorum.is_active() {
        return ask_controller(broker, caller, TIMEOUT_MS, request);
    }
    // The level of kraft.version is no record of the controller's: the quorum itself takes its voters into the log.
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        let outcome = match broker.context.quorum.make_dynamic().await {
            Ok(()) => crate::api::forwarding::ask_controller(&broker.context, &caller, TIMEOUT_MS, caller.version(), &request).await,
            Err(refusal) => Err(refusal),
        };
        caller.later(&outcome.unwrap_or_else(|refusal| request.refused(caller.version(), &refusal)))
    }))
}
