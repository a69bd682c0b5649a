//! Checks periodically that this node's controller is registered in the metadata, and registers it again if it is not.
//! The check is needed because controllers, unlike brokers, send no heartbeats that would reveal a missing
//! registration.

use crate::node::background_requests::BackgroundRequests;
use apis::Broker;
use metadata::MetadataVersion;
use protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use std::sync::Arc;
use std::time::Duration;
use types::{ApiError, ErrorCode, MonotonicTime};

/// The interval between metadata checks, in ms.
const CHECK_MS: i64 = 2_000;
/// The check interval while two controllers share an ID and keep replacing each other's registration, in ms.
const DUPLICATE_ID_CHECK_INTERVAL_MS: i64 = 30_000;

#[derive(Default)]
pub(super) struct ControllerRegistrar {
    /// The time of the next check; `None` before the first call.
    next: Option<MonotonicTime>,
}

impl ControllerRegistrar {
    /// Registers the controller again if the metadata has no registration for this process.
    /// That can happen if a delayed request from before a restart replaced the registration, or if `metadata.version`
    /// did not support controller registrations when this process first registered.
    pub(super) fn ensure_registered(
        &mut self,
        now: MonotonicTime,
        broker: &Arc<Broker>,
        request: &ControllerRegistrationRequest<'static>,
        requests: &mut BackgroundRequests,
    ) {
        // Delay the first check by one interval, because the node may not have read its own registration from the
        // metadata log yet.
        let next_check = *self.next.get_or_insert(now.plus_millis(CHECK_MS));
        if now < next_check {
            return;
        }
        self.next = Some(now.plus_millis(CHECK_MS));

        let image = broker.context.image();
        let supports_registration = image
            .metadata_version()
            .is_some_and(MetadataVersion::has_controller_registration);
        if !supports_registration {
            return;
        }

        if let Some(registered) = image.controller(broker.context.node_id) {
            if registered.incarnation_id == request.incarnation_id {
                return;
            }

            // A registration with one of this node's listeners is from its previous process, not from another node.
            if let Some(endpoint) = registered.end_points.first()
                && !has_listener(request, &endpoint.host, endpoint.port)
            {
                let address = format!("{}:{}", endpoint.host, endpoint.port);
                tracing::warn!(at = %address, "another controller has registered with this node.id; give each node a unique ID");
                self.next = Some(now.plus_millis(DUPLICATE_ID_CHECK_INTERVAL_MS));
            }
        }

        let broker = Arc::clone(broker);
        let request = request.clone();
        requests.add(async move {
            if let Err(error) = register_controller(&broker, &request).await {
                tracing::warn!(%error, "failed to register with the active controller; retrying");
            }
        });
    }
}

fn has_listener(request: &ControllerRegistrationRequest<'_>, host: &str, port: u16) -> bool {
    request
        .listeners
        .iter()
        .any(|listener| listener.host == host && listener.port == port)
}

/// Registers this node's controller endpoints with the active controller (KIP-919).
pub(super) async fn register_controller(
    broker: &Broker,
    request: &ControllerRegistrationRequest<'static>,
) -> Result<(), ApiError> {
    let response = broker
        .context
        .controller
        .send_request(0, request, CONTROLLER_REQUEST_TIMEOUT)
        .await?;

    match ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError) {
        // Treat UNSUPPORTED_VERSION as success. Before `metadata.version` 3.7-IV0, Kafka does not store controller
        // registrations, so this node runs without one.
        ErrorCode::None | ErrorCode::UnsupportedVersion => Ok(()),
        code => Err(ApiError::new(
            code,
            response.error_message.unwrap_or_default(),
        )),
    }
}

/// The timeout for requests to the controller.
pub(super) const CONTROLLER_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
