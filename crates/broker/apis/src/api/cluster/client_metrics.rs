//! GetTelemetrySubscriptions and PushTelemetry (KIP-714). Clients push the metrics that an operator has subscribed to
//! with `client-metrics` configs, and these are exported along with the node's own. Only the latest values of a bounded
//! number of series are retained.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::client_telemetry::{PushTelemetryError, Subscription};
use config::{client_metrics_keys, keys};
use metadata::MetadataImage;
use network::{ClientSoftware, Reply};
use protocol::messages::get_telemetry_subscriptions_request::GetTelemetrySubscriptionsRequest;
use protocol::messages::get_telemetry_subscriptions_response::GetTelemetrySubscriptionsResponse;
use protocol::messages::push_telemetry_request::PushTelemetryRequest;
use protocol::messages::push_telemetry_response::PushTelemetryResponse;
use record::Codec;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, Uuid};

use crate::api::configs::describe_configs::resource::CLIENT_METRICS;

/// The codecs that a client may choose from, in order of preference.
const CODECS: [Codec; 4] = [Codec::Zstd, Codec::Lz4, Codec::Gzip, Codec::Snappy];
/// The maximum decompressed size of a PushTelemetry payload, as a multiple of `telemetry.max.bytes`. Payloads compress
/// well because metric names repeat.
const MAX_DECOMPRESSION_RATIO: usize = 8;
/// The wildcard that subscribes to all metrics. If present, it must be the only requested metric in the response.
const ALL_METRICS: &str = "*";

/// Responds with the metrics that the client must push, and assigns it an instance ID if it has none.
pub(crate) fn handle_get_subscriptions(
    broker: &Broker,
    caller: &Caller,
    software: &ClientSoftware,
    request: &GetTelemetrySubscriptionsRequest,
) -> Reply {
    let client_instance_id = match request.client_instance_id {
        Uuid::ZERO => random_id(broker),
        id => id,
    };

    let subscription = merge_matching_subscriptions(
        &broker.context.image(),
        caller,
        software,
        client_instance_id,
    );
    broker.client_telemetry.record_subscription(
        client_instance_id,
        caller.client_id(),
        subscription.clone(),
        broker.context.clock.monotonic(),
    );

    let bytes_max = broker.context.config.get(keys::TELEMETRY_MAX_BYTES);
    caller.reply_now(&GetTelemetrySubscriptionsResponse {
        client_instance_id,
        subscription_id: subscription.id(),
        accepted_compression_types: CODECS.iter().map(|codec| *codec as i8).collect(),
        push_interval_ms: subscription.interval_ms,
        telemetry_max_bytes: i32::try_from(bytes_max).unwrap_or(i32::MAX),
        // Prometheus needs cumulative values, not deltas.
        delta_temporality: false,
        requested_metrics: subscription.metrics.into_iter().map(Cow::Owned).collect(),
        ..GetTelemetrySubscriptionsResponse::default()
    })
}

fn random_id(broker: &Broker) -> Uuid {
    Uuid::random(&mut broker.context.secret_rng.lock())
}

pub(crate) fn handle_push_telemetry(
    broker: &Broker,
    caller: &Caller,
    software: &ClientSoftware,
    request: &PushTelemetryRequest<'_>,
) -> Reply {
    match accept_push(broker, caller, software, request) {
        Ok(()) => caller.reply_now(&PushTelemetryResponse::default()),
        Err(error) => caller.reply_error(request, &error),
    }
}

/// Validates a push against the client's subscription, and stores its metrics.
fn accept_push(
    broker: &Broker,
    caller: &Caller,
    software: &ClientSoftware,
    request: &PushTelemetryRequest<'_>,
) -> Result<(), ApiError> {
    let instance_id = request.client_instance_id;
    if instance_id == Uuid::ZERO {
        let reason = "client instance ID is not set; request one with GetTelemetrySubscriptions";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    let subscription =
        merge_matching_subscriptions(&broker.context.image(), caller, software, instance_id);
    if request.subscription_id != subscription.id() {
        let reason = "the telemetry subscription has changed; request it again";
        return Err(ApiError::new(ErrorCode::UnknownSubscriptionId, reason));
    }

    let metrics = decompress_metrics(broker, request)?;

    let stored = broker.client_telemetry.store_pushed_metrics(
        instance_id,
        caller.client_id(),
        subscription,
        request.terminating,
        broker.context.clock.monotonic(),
        &metrics,
    );
    stored.map_err(|error| match error {
        PushTelemetryError::TooEarly => ApiError::new(
            ErrorCode::ThrottlingQuotaExceeded,
            "the client pushed metrics before its push interval elapsed",
        ),
        PushTelemetryError::Malformed => ApiError::new(
            ErrorCode::InvalidRecord,
            "the metrics are not in OpenTelemetry format",
        ),
    })
}

/// Checks the size and the codec of the pushed metrics, and decompresses them.
fn decompress_metrics(
    broker: &Broker,
    request: &PushTelemetryRequest<'_>,
) -> Result<Vec<u8>, ApiError> {
    let bytes_max = broker.context.config.get(keys::TELEMETRY_MAX_BYTES);
    let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    if request.metrics.len() > bytes_max {
        let reason = "the metrics payload is longer than telemetry.max.bytes";
        return Err(ApiError::new(ErrorCode::TelemetryTooLarge, reason));
    }

    let mut accepted_codecs = CODECS.into_iter().chain([Codec::None]);
    let Some(codec) = accepted_codecs.find(|codec| *codec as i8 == request.compression_type) else {
        let reason = "unsupported compression type";
        return Err(ApiError::new(ErrorCode::UnsupportedCompressionType, reason));
    };

    let decompressed_bytes_max = MAX_DECOMPRESSION_RATIO.saturating_mul(bytes_max);
    let mut metrics = Vec::new();
    record::decompress(
        codec,
        &request.metrics,
        decompressed_bytes_max,
        &mut metrics,
    )
    .map_err(|_| ApiError::new(ErrorCode::InvalidRecord, "failed to decompress the metrics"))?;

    Ok(metrics)
}

/// Merges all subscriptions that match this client into one, with all of their metrics and their shortest interval.
fn merge_matching_subscriptions(
    image: &MetadataImage,
    caller: &Caller,
    software: &ClientSoftware,
    instance_id: Uuid,
) -> Subscription {
    let default_interval_ms = default_interval_ms();
    let instance_id = instance_id.to_string();

    let mut metrics = BTreeSet::new();
    let mut intervals_ms = Vec::new();
    for name in image.config_resources(CLIENT_METRICS) {
        let configs = image.client_metrics_configs(name);

        let patterns = configs.get(client_metrics_keys::MATCH).unwrap_or_default();
        if !matches_client(patterns, caller, software, &instance_id) {
            continue;
        }

        let subscribed = configs
            .get(client_metrics_keys::METRICS)
            .unwrap_or_default();
        metrics.extend(config::list_items(subscribed).map(str::to_owned));

        let interval_ms = configs.get(client_metrics_keys::INTERVAL_MS);
        intervals_ms.push(interval_ms.unwrap_or(default_interval_ms));
    }

    let metrics = if metrics.contains(ALL_METRICS) {
        vec![ALL_METRICS.to_owned()]
    } else {
        metrics.into_iter().collect()
    };
    Subscription {
        metrics,
        interval_ms: intervals_ms
            .into_iter()
            .min()
            .unwrap_or(default_interval_ms),
    }
}

fn default_interval_ms() -> i32 {
    client_metrics_keys::INTERVAL_MS
        .default_value()
        .unwrap_or(i32::MAX)
}

/// Returns whether a client matches all `patterns`, which are the value of a subscription's `match` config.
fn matches_client(
    patterns: &str,
    caller: &Caller,
    software: &ClientSoftware,
    instance_id: &str,
) -> bool {
    // Parsing is not expected to fail, because the config value was validated when it was set.
    let patterns = config::parse_client_patterns(patterns).unwrap_or_default();

    patterns.iter().all(|(attribute, regex)| {
        let value = match *attribute {
            "client_id" => caller.client_id(),
            "client_instance_id" => instance_id,
            "client_software_name" => &software.name,
            "client_software_version" => &software.version,
            _ => caller.host(),
        };
        regex.is_match(value)
    })
}
