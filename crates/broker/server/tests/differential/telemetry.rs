//! GetTelemetrySubscriptions and PushTelemetry (KIP-714). Kafka responds to them even without a metrics plugin,
//! although it then does not advertise them.

use crate::script::RequestScript;
use protocol::messages::get_telemetry_subscriptions_request::GetTelemetrySubscriptionsRequest;
use protocol::messages::push_telemetry_request::PushTelemetryRequest;
use types::Uuid;

const CLIENT_INSTANCE_ID: Uuid = Uuid::from_bytes([7; 16]);

pub(crate) fn telemetry_steps(script: &mut RequestScript) {
    script.step_all_versions("new-client", |_| {
        GetTelemetrySubscriptionsRequest::default()
    });
    script.step_all_versions("known-client", |_| GetTelemetrySubscriptionsRequest {
        client_instance_id: CLIENT_INSTANCE_ID,
        ..GetTelemetrySubscriptionsRequest::default()
    });
    let push = |client_instance_id: Uuid| PushTelemetryRequest {
        client_instance_id,
        ..PushTelemetryRequest::default()
    };
    script.step_all_versions("no-client", |_| push(Uuid::ZERO));
    script.step_all_versions("other-subscription", |_| push(CLIENT_INSTANCE_ID));
    let too_long = PushTelemetryRequest {
        metrics: vec![0; (1 << 20) + 1].into(),
        ..push(Uuid::from_bytes([8; 16]))
    };
    script.step("too-long", 0, &too_long);
}
