//! GetTelemetrySubscriptions and PushTelemetry (KIP-714). Clients push the metrics that an operator has subscribed to
//! with `client-metrics` configs, and these are exported along with the node's own. Only the latest values of a bounded
//! number of series are retained.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::pushed::{PushTelemetryError, Subscription};
use metadata::MetadataImage;
use network::{ClientSoftware, Reply};
use protocol::messages::get_telemetry_subscriptions_request::GetTelemetrySubscriptionsRequest;
use protocol::messages::get_telemetry_subscriptions_response::GetTelemetrySubscriptionsResponse;
use protocol::messages::push_telemetry_request::PushTelemetryRequest;
use protocol::messages::push_telemetry_response::PushTelemetryResponse;
use record::Codec;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ErrorCode, Refusal, Uuid};

use crate::api::configs::describe_configs::resource::CLIENT_METRICS;

/// The codecs that a client may choose from, in order of preference.
const CODECS: [Codec; 4] = [Codec::Zstd, Codec::Lz4, Codec::Gzip, Codec::Snappy];
/// The maximum decompressed size of a push, as a multiple of `telemetry.max.bytes`. Names repeat and compress well.
const DECOMPRESSED_MAX: usize = 8;
/// The wildcard for all metrics. It must be the only entry in the response.
const ALL: &str = "*";

pub(crate) fn subscriptions(
    broker: &Broker,
    caller: &Caller,
    software: &ClientSoftware,
    request: &GetTelemetrySubscriptionsRequest,
) -> Reply {
    let client_instance_id = match request.client_instance_id {
        Uuid::ZERO => random_id(broker),
        known => known,
    };
    let subscription = subscription(&broker.context.image(), caller, software, client_instance_id);
    broker.pushed.ask(client_instance_id, caller.client_id(), subscription.clone(), broker.context.clock.monotonic());
    caller.now(&GetTelemetrySubscriptionsResponse {
        client_instance_id,
        subscription_id: subscription.id(),
        accepted_compression_types: CODECS.iter().map(|codec| *codec as i8).collect(),
        push_interval_ms: subscription.interval_ms,
        telemetry_max_bytes: i32::try_from(broker.context.config.number("telemetry.max.bytes")).unwrap_or(i32::MAX),
        // Prometheus needs cumulative values, not deltas.
        delta_temporality: false,
        requested_metrics: subscription.metrics.into_iter().map(Cow::Owned).collect(),
        ..GetTelemetrySubscriptionsResponse::default()
    })
}

fn random_id(broker: &Broker) -> Uuid {
    Uuid::random(&mut broker.context.secrets.lock())
}

pub(crate) fn push(
    broker: &Broker,
    caller: &Caller,
    software: &ClientSoftware,
    request: &PushTelemetryRequest<'_>,
) -> Reply {
    match take(broker, caller, software, request) {
        Ok(()) => caller.now(&PushTelemetryResponse::default()),
        Err(refusal) => caller.refuse(request, &refusal),
    }
}

fn take(
    broker: &Broker,
    caller: &Caller,
    software: &ClientSoftware,
    request: &PushTelemetryRequest<'_>,
) -> Result<(), Refusal> {
    let refused = |code: ErrorCode, why: &'static str| Err(Refusal::new(code, why));
    if request.client_instance_id == Uuid::ZERO {
        return refused(
            ErrorCode::InvalidRequest,
            "client instance ID is not set; request one with GetTelemetrySubscriptions",
        );
    }
    let subscription = subscription(&broker.context.image(), caller, software, request.client_instance_id);
    if request.subscription_id != subscription.id() {
        return refused(ErrorCode::UnknownSubscriptionId, "the telemetry subscription has changed; request it again");
    }
    let bytes_max = usize::try_from(broker.context.config.number("telemetry.max.bytes")).unwrap_or(usize::MAX);
    if request.metrics.len() > bytes_max {
        return refused(ErrorCode::TelemetryTooLarge, "the metrics payload is longer than telemetry.max.bytes");
    }
    let codec = CODECS.into_iter().chain([Codec::None]).find(|codec| *codec as i8 == request.compression_type);
    let Some(codec) = codec else {
        return refused(ErrorCode::UnsupportedCompressionType, "there is no such compression");
    };
    let mut metrics = Vec::new();
    if record::decompress(codec, &request.metrics, DECOMPRESSED_MAX.saturating_mul(bytes_max), &mut metrics).is_err() {
        return refused(ErrorCode::InvalidRecord, "failed to decompress the metrics");
    }
    let (id, now) = (request.client_instance_id, broker.context.clock.monotonic());
    let taken = broker.pushed.push(id, caller.client_id(), subscription, request.terminating, now, &metrics);
    taken.map_err(|why| match why {
        PushTelemetryError::TooEarly => Refusal::new(
            ErrorCode::ThrottlingQuotaExceeded,
            "the client pushed metrics before its push interval elapsed",
        ),
        PushTelemetryError::Malformed => {
            Refusal::new(ErrorCode::InvalidRecord, "the metrics are not in OpenTelemetry format")
        }
    })
}

/// Merges all subscriptions that match this client into one.
fn subscription(image: &MetadataImage, caller: &Caller, software: &ClientSoftware, instance: Uuid) -> Subscription {
    let default = config::client_metrics_row("interval.ms").and_then(|row| row.default?.parse().ok());
    let default = default.unwrap_or(i32::MAX);
    let instance = instance.to_string();
    let (mut metrics, mut interval_ms) = (BTreeSet::new(), None);
    for name in image.config_resources(CLIENT_METRICS) {
        let value =
            |wanted: &str| image.configs(CLIENT_METRICS, name).find(|(key, _)| *key == wanted).map(|(_, value)| value);
        let of_client = |key: &str| match key {
            "client_id" => caller.client_id(),
            "client_instance_id" => &instance,
            "client_software_name" => &software.name,
            "client_software_version" => &software.version,
            _ => caller.host(),
        };
        // Values were validated before they were accepted.
        let patterns = config::client_patterns(value("match").unwrap_or_default()).unwrap_or_default();
        if patterns.iter().all(|(key, regex)| regex.is_match(of_client(key))) {
            metrics.extend(config::words(value("metrics").unwrap_or_default()).map(str::to_owned));
            let own = value("interval.ms").and_then(|text| text.trim().parse().ok()).unwrap_or(default);
            interval_ms = Some(interval_ms.map_or(own, |known: i32| known.min(own)));
        }
    }
    let metrics = if metrics.contains(ALL) { vec![ALL.to_owned()] } else { metrics.into_iter().collect() };
    Subscription { metrics, interval_ms: interval_ms.unwrap_or(default) }
}
