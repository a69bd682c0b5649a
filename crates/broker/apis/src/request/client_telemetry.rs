//! Stores the latest metrics pushed by clients (KIP-714).
//! Clients control the metric names, the labels and the number of series, so the store limits all three. Series beyond
//! the limit are dropped. A client is evicted after three push intervals without contact.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use telemetry::{ClientMetricLabels, ClientMetricName, DataPoint, read_points};
use types::{MonotonicTime, Uuid};

/// The maximum number of tracked clients. A new client evicts the least recently seen one.
const CLIENTS_MAX: usize = 10_000;
/// The maximum length of a name or label value.
const MAX_TEXT_LEN: usize = 200;
/// The number of push intervals without contact after which a client is evicted.
const EVICTION_INTERVALS: i64 = 3;

/// The metrics that a client is asked to push.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// Metric name prefixes; empty for no metrics.
    pub metrics: Vec<String>,
    /// How often the client must push.
    pub interval_ms: i32,
}

impl Subscription {
    /// Returns the subscription ID. Every node computes the same ID, because a client may get its subscription from one
    /// node and push to another.
    pub fn id(&self) -> i32 {
        let text = format!("{} {}", self.interval_ms, self.metrics.join(","));
        record::crc32c(text.as_bytes()).cast_signed()
    }
}

/// The reason a push is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushTelemetryError {
    /// The client pushed before its interval was over.
    TooEarly,
    /// The metrics are not valid OTLP.
    Malformed,
}

/// A metric's name and labels.
type SeriesKey = (String, Vec<(String, String)>);

struct ClientTelemetry {
    name: String,
    interval_ms: i32,
    last_seen: MonotonicTime,
    last_push: Option<MonotonicTime>,
    series: BTreeMap<SeriesKey, f64>,
}

impl ClientTelemetry {
    /// Returns whether a push at `now` is too early. Half of the interval is enough, to allow for clock and network
    /// jitter.
    fn is_too_early(&self, now: MonotonicTime) -> bool {
        let min_gap_ms = i64::from(self.interval_ms) / 2;
        self.last_push
            .is_some_and(|last_push| now < last_push.plus_millis(min_gap_ms))
    }

    fn is_active(&self, now: MonotonicTime) -> bool {
        let timeout_ms = EVICTION_INTERVALS * i64::from(self.interval_ms);
        now < self.last_seen.plus_millis(timeout_ms)
    }

    /// Stores a data point, unless its name or a label value is too long. A delta is added to the `previous` value.
    fn store_point(&mut self, point: &DataPoint<'_>, previous: &BTreeMap<SeriesKey, f64>) {
        let has_long_label = point
            .labels
            .iter()
            .any(|(_, value)| value.len() > MAX_TEXT_LEN);
        if point.name.len() > MAX_TEXT_LEN || has_long_label {
            return;
        }

        let labels = point
            .labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let series: SeriesKey = (point.name.to_owned(), labels.collect());

        let base = if point.is_delta {
            previous.get(&series).copied().unwrap_or(0.0)
        } else {
            0.0
        };
        self.series.insert(series, base + point.value);
    }
}

/// The latest pushed metrics of all clients.
pub struct ClientTelemetryStore {
    max_series: usize,
    clients: Mutex<BTreeMap<Uuid, ClientTelemetry>>,
}

impl ClientTelemetryStore {
    /// Creates a store for at most `max_series` series.
    pub fn new(max_series: usize) -> Self {
        Self {
            max_series,
            clients: Mutex::default(),
        }
    }

    /// Records that a client requested its subscription.
    pub(crate) fn record_subscription(
        &self,
        id: Uuid,
        name: &str,
        subscription: Subscription,
        now: MonotonicTime,
    ) {
        let mut clients = self.clients.lock();
        let client = get_or_insert_client(&mut clients, id, name, now);
        client.interval_ms = subscription.interval_ms;

        // A client may push immediately after it receives a subscription.
        client.last_push = None;
        if subscription.metrics.is_empty() {
            client.series.clear();
        }
    }

    /// Replaces the metrics that the client pushed previously. A terminating client may push before its interval ends.
    pub fn store_pushed_metrics(
        &self,
        id: Uuid,
        name: &str,
        subscription: Subscription,
        is_terminating: bool,
        now: MonotonicTime,
        metrics: &[u8],
    ) -> Result<(), PushTelemetryError> {
        let mut clients = self.clients.lock();

        let other_series_count: usize = clients
            .iter()
            .filter(|(other, _)| **other != id)
            .map(|(_, client)| client.series.len())
            .sum();
        let series_max = self.max_series.saturating_sub(other_series_count);

        let client = get_or_insert_client(&mut clients, id, name, now);
        client.interval_ms = subscription.interval_ms;

        if !is_terminating && client.is_too_early(now) {
            return Err(PushTelemetryError::TooEarly);
        }
        client.last_push = Some(now);

        let previous = std::mem::take(&mut client.series);
        read_points(metrics, |point| {
            if client.series.len() < series_max {
                client.store_point(point, &previous);
            }
        })
        .map_err(|_| PushTelemetryError::Malformed)
    }

    /// Evicts inactive clients and returns every series, grouped by metric and labeled with its client ID and instance
    /// ID.
    pub fn collect_series(
        &self,
        now: MonotonicTime,
    ) -> BTreeMap<ClientMetricName, BTreeMap<ClientMetricLabels, f64>> {
        let mut clients = self.clients.lock();
        clients.retain(|_, client| client.is_active(now));

        let mut series_by_metric = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (id, client) in &*clients {
            let id = id.to_string();
            let client_labels = [
                ("client_id", client.name.as_str()),
                ("client_instance_id", id.as_str()),
            ];

            for ((name, labels), value) in &client.series {
                let labels = labels
                    .iter()
                    .map(|(key, value)| (key.as_str(), value.as_str()))
                    .chain(client_labels);

                let series = series_by_metric
                    .entry(ClientMetricName::new(name))
                    .or_default();
                series.insert(ClientMetricLabels::new(labels), *value);
            }
        }

        series_by_metric
    }
}

/// Returns a client's entry and marks it as seen. If the store is full, a new client evicts the least recently seen.
fn get_or_insert_client<'c>(
    clients: &'c mut BTreeMap<Uuid, ClientTelemetry>,
    id: Uuid,
    name: &str,
    now: MonotonicTime,
) -> &'c mut ClientTelemetry {
    if clients.len() >= CLIENTS_MAX && !clients.contains_key(&id) {
        let least_recently_seen = clients.iter().min_by_key(|(_, client)| client.last_seen);
        if let Some((&evicted_id, _)) = least_recently_seen {
            clients.remove(&evicted_id);
        }
    }

    let client = clients.entry(id).or_insert_with(|| ClientTelemetry {
        name: String::new(),
        interval_ms: 0,
        last_seen: now,
        last_push: None,
        series: BTreeMap::new(),
    });

    client.last_seen = now;
    client.name = name.chars().take(MAX_TEXT_LEN).collect();
    client
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an OTLP message with one gauge, `lag`, that has `points` data points, each with a label `n`.
    fn otlp_gauge(points: u8) -> Vec<u8> {
        let field =
            |number: u8, inner: &[u8]| [&[number << 3 | 2, inner.len() as u8][..], inner].concat();
        let point = |n: u8| {
            let label = field(
                7,
                &[field(1, b"n"), field(2, &field(1, &[b'0' + n]))].concat(),
            );
            field(
                1,
                &[&[4 << 3 | 1][..], &1.5_f64.to_le_bytes(), &label].concat(),
            )
        };
        let points: Vec<u8> = (0..points).flat_map(point).collect();
        field(
            1,
            &field(
                2,
                &field(2, &[field(1, b"lag"), field(5, &points)].concat()),
            ),
        )
    }

    #[test]
    fn telemetry_store_caps_series_count_and_evicts_inactive_clients() {
        let pushed = ClientTelemetryStore::new(3);
        let subscription = Subscription {
            metrics: vec!["*".to_owned()],
            interval_ms: 1_000,
        };
        let push = |id: u8, at_ms: i64, metrics: &[u8]| {
            let now = MonotonicTime(0).plus_millis(at_ms);
            pushed.store_pushed_metrics(
                Uuid::from_bytes([id; 16]),
                "c",
                subscription.clone(),
                false,
                now,
                metrics,
            )
        };
        let count = |at_ms: i64| {
            pushed
                .collect_series(MonotonicTime(0).plus_millis(at_ms))
                .values()
                .map(BTreeMap::len)
                .sum::<usize>()
        };
        assert_eq!(push(1, 0, &otlp_gauge(2)), Ok(()));
        assert_eq!(push(2, 0, &otlp_gauge(2)), Ok(()));
        assert_eq!(count(0), 3);
        assert_eq!(
            push(1, 100, &otlp_gauge(2)),
            Err(PushTelemetryError::TooEarly)
        );
        assert_eq!(
            push(2, 1_000, &otlp_gauge(1)[1..]),
            Err(PushTelemetryError::Malformed)
        );
        assert_eq!(push(1, 2_000, &otlp_gauge(1)), Ok(()));
        assert_eq!(
            count(4_500),
            1,
            "the inactive second client should be evicted"
        );
        assert_eq!(count(5_000), 0);
    }

    #[test]
    fn subscription_id_depends_on_metrics_and_interval() {
        let id_of = |metrics: &[&str], interval_ms| {
            Subscription {
                metrics: metrics.iter().map(|name| (*name).to_owned()).collect(),
                interval_ms,
            }
            .id()
        };
        assert_eq!(id_of(&["a"], 1), id_of(&["a"], 1));
        assert!(id_of(&["a"], 1) != id_of(&["a"], 2) && id_of(&["a"], 1) != id_of(&["b"], 1));
    }
}
