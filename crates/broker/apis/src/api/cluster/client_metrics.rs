//! GetTelemetrySubscriptions and PushTelemetry (KIP-714). Clients push the metrics that an operator has subscribed to
//! with `client-metrics` configs, and these are exported along with the node's own. Only the latest values of a bounded
//! number of series are retained.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::client_telemetry::{PushTelemetryError, Subscription};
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

pub(crate) fn handle_get_subscriptions(
    broker: &Broker,
    caller: &Caller,
    software: &ClientSoftware,
    request: &GetTelemetrySubscriptionsRequest,
) -> Reply {
    let client_instance_id = match request.client_instance_id {
        Uuid::ZERO => random_id(broker),
        known => known,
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
    caller.reply_now(&GetTelemetrySubscriptionsResponse {
        client_instance_id,
        subscription_id: subscription.id(),
        accepted_compression_types: CODECS.iter().map(|codec| *codec as i8).collect(),
        push_interval_ms: subscription.interval_ms,
        telemetry_max_bytes: i32::try_from(broker.context.config.get_i64("telemetry.max.bytes"))
            .unwrap_or(i32::MAX),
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

fn accept_push(
    broker: &Broker,
    caller: &Caller,
    software: &ClientSoftware,
    request: &PushTelemetryRequest<'_>,
) -> Result<(), ApiError> {
    let reject = |code: ErrorCode, reason: &'static str| Err(ApiError::new(code, reason));
    if request.client_instance_id == Uuid::ZERO {
        return reject(
            ErrorCode::InvalidRequest,
            "client instance ID is not set; request one with GetTelemetrySubscriptions",
        );
    }
    let subscription = merge_matching_subscriptions(
        &broker.context.image(),
        caller,
        software,
        request.client_instance_id,
    );
    if request.subscription_id != subscription.id() {
        return reject(
            ErrorCode::UnknownSubscriptionId,
            "the telemetry subscription has changed; request it again",
        );
    }
    let bytes_max =
        usize::try_from(broker.context.config.get_i64("telemetry.max.bytes")).unwrap_or(usize::MAX);
    if request.metrics.len() > bytes_max {
        return reject(
            ErrorCode::TelemetryTooLarge,
            "the metrics payload is longer than telemetry.max.bytes",
        );
    }
    let codec = CODECS
        .into_iter()
        .chain([Codec::None])
        .find(|codec| *codec as i8 == request.compression_type);
    let Some(codec) = codec else {
        return reject(
            ErrorCode::UnsupportedCompressionType,
            "unsupported compression type",
        );
    };
    let mut metrics = Vec::new();
    if record::decompress(
        codec,
        &request.metrics,
        MAX_DECOMPRESSION_RATIO.saturating_mul(bytes_max),
        &mut metrics,
    )
    .is_err()
    {
        return reject(ErrorCode::InvalidRecord, "failed to decompress the metrics");
    }
    let (id, now) = (request.client_instance_id, broker.context.clock.monotonic());
    let accepted = broker.client_telemetry.store_pushed_metrics(
        id,
        caller.client_id(),
        subscription,
        request.terminating,
        now,
        &metrics,
    );
    accepted.map_err(|reason| match reason {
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

/// Merges all subscriptions that match this client into one.
fn merge_matching_subscriptions(
    image: &MetadataImage,
    caller: &Caller,
    software: &ClientSoftware,
    instance: Uuid,
) -> Subscription {
    let default =
        config::client_metrics_row("interval.ms").and_then(|row| row.default?.parse().ok());
    let default = default.unwrap_or(i32::MAX);
    let instance = instance.to_string();
    let (mut metrics, mut interval_ms) = (BTreeSet::new(), None);
    for name in image.config_resources(CLIENT_METRICS) {
        let value = |config_key: &str| {
            image
                .configs(CLIENT_METRICS, name)
                .find(|(key, _)| *key == config_key)
                .map(|(_, value)| value)
        };
        let of_client = |key: &str| match key {
            "client_id" => caller.client_id(),
            "client_instance_id" => &instance,
            "client_software_name" => &software.name,
            "client_software_version" => &software.version,
            _ => caller.host(),
        };
        // Parsing is not expected to fail, because the config value was validated when it was set.
        let patterns =
            config::parse_client_patterns(value("match").unwrap_or_default()).unwrap_or_default();
        if patterns
            .iter()
            .all(|(key, regex)| regex.is_match(of_client(key)))
        {
            metrics.extend(
                config::list_items(value("metrics").unwrap_or_default()).map(str::to_owned),
            );
            let configured_interval = value("interval.ms")
                .and_then(|text| text.trim().parse().ok())
                .unwrap_or(default);
            interval_ms = Some(interval_ms.map_or(configured_interval, |known: i32| {
                known.min(configured_interval)
            }));
        }
    }
    let metrics = if metrics.contains(ALL_METRICS) {
        vec![ALL_METRICS.to_owned()]
    } else {
        metrics.into_iter().collect()
    };
    Subscription {
        metrics,
        interval_ms: interval_ms.unwrap_or(default),
    }
}
