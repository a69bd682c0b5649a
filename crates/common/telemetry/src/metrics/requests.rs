//! Request metrics: counts, latency and errors by API, and the time that requests spend in each phase.
//!
//! Clients cannot create series: all unknown API keys share one, and so do all unknown error codes.

use crate::format::{Sample, Series};
use crate::metrics::instruments::{BucketCounts, Counter, Histogram};
use crate::sharded::Sharded;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;
use types::ErrorCode;

/// The number of slots for per-API metrics. The slot of one of Kafka's APIs is its key.
const SLOT_COUNT: usize = 160;
/// The first of Thalweg's own API keys, and its slot.
const FIRST_EXTENSION_KEY: usize = 20_000;
const FIRST_EXTENSION_SLOT: usize = 128;
const CONSUMER_FETCH_SLOT: usize = SLOT_COUNT - 3;
const FOLLOWER_FETCH_SLOT: usize = SLOT_COUNT - 2;
const UNKNOWN_API_SLOT: usize = SLOT_COUNT - 1;

const PRODUCE_API_KEY: i16 = 0;

/// The kinds of request whose phases have histograms. Each costs about a hundred series.
const KINDS_WITH_PHASES: [RequestKind; 3] = [
    RequestKind::PRODUCE,
    RequestKind::ConsumerFetch,
    RequestKind::FollowerFetch,
];

/// Returns the name of the API with a key, or `None` if there is no such API.
pub(super) type ApiNames<'a> = &'a dyn Fn(i16) -> Option<&'static str>;

/// What a request is counted as. This is the value of the label `api`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestKind {
    /// A request with this API key. Fetch remains for the metadata log, and for requests that cannot be decoded.
    Api(i16),
    /// A Fetch request of a consumer.
    ConsumerFetch,
    /// A Fetch request of a partition's follower.
    FollowerFetch,
    /// A request whose API key the node does not know.
    Unknown,
}

impl RequestKind {
    /// A Produce request.
    pub const PRODUCE: RequestKind = RequestKind::Api(PRODUCE_API_KEY);

    /// Returns the label value. `api_names` maps an API key to its name.
    pub fn name(self, api_names: ApiNames<'_>) -> &'static str {
        match self {
            RequestKind::Api(key) => api_names(key).unwrap_or("unknown"),
            // Kafka's request metrics have the same two names.
            RequestKind::ConsumerFetch => "FetchConsumer",
            RequestKind::FollowerFetch => "FetchFollower",
            RequestKind::Unknown => "unknown",
        }
    }

    fn slot(self) -> usize {
        let key = match self {
            RequestKind::Api(key) => usize::try_from(key).unwrap_or(usize::MAX),
            RequestKind::ConsumerFetch => return CONSUMER_FETCH_SLOT,
            RequestKind::FollowerFetch => return FOLLOWER_FETCH_SLOT,
            RequestKind::Unknown => return UNKNOWN_API_SLOT,
        };

        if key < FIRST_EXTENSION_SLOT {
            return key;
        }

        match key.checked_sub(FIRST_EXTENSION_KEY) {
            Some(index) if index < CONSUMER_FETCH_SLOT - FIRST_EXTENSION_SLOT => {
                FIRST_EXTENSION_SLOT + index
            }
            _ => UNKNOWN_API_SLOT,
        }
    }

    fn from_slot(slot: usize) -> RequestKind {
        let key = match slot {
            CONSUMER_FETCH_SLOT => return RequestKind::ConsumerFetch,
            FOLLOWER_FETCH_SLOT => return RequestKind::FollowerFetch,
            UNKNOWN_API_SLOT => return RequestKind::Unknown,
            ..FIRST_EXTENSION_SLOT => slot,
            _ => slot - FIRST_EXTENSION_SLOT + FIRST_EXTENSION_KEY,
        };

        RequestKind::Api(i16::try_from(key).expect("the keys of all slots fit into an INT16"))
    }
}

/// A part of the time from reading a request until sending the last byte of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestPhase {
    /// The request has been read, and waits for earlier requests of its connection, or for a quota.
    Queue,
    /// The batches of a Produce request are validated and written to the page cache.
    Append,
    /// A request other than Produce is handled.
    Process,
    /// A Produce request waits for the leader's disk.
    Sync,
    /// A Produce request waits for the followers, after the leader's disk is done.
    Replication,
    /// The request waits for anything else, such as new records, a coordinator or the controller.
    Wait,
    /// The response waits for earlier responses, for records to be read from disk, or for space in the socket.
    Send,
}

impl RequestPhase {
    /// All phases, in the order of their discriminants.
    pub const ALL: [RequestPhase; 7] = [
        RequestPhase::Queue,
        RequestPhase::Append,
        RequestPhase::Process,
        RequestPhase::Sync,
        RequestPhase::Replication,
        RequestPhase::Wait,
        RequestPhase::Send,
    ];

    /// Returns the value of the label `phase`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            RequestPhase::Queue => "queue",
            RequestPhase::Append => "append",
            RequestPhase::Process => "process",
            RequestPhase::Sync => "sync",
            RequestPhase::Replication => "replication",
            RequestPhase::Wait => "wait",
            RequestPhase::Send => "send",
        }
    }
}

/// The time that one request has spent in each phase that it has entered.
#[derive(Clone, Debug, Default)]
pub struct PhaseDurations([Option<Duration>; RequestPhase::ALL.len()]);

impl PhaseDurations {
    /// Adds to the time in `phase`.
    pub fn add(&mut self, phase: RequestPhase, duration: Duration) {
        *self.0[phase as usize].get_or_insert_default() += duration;
    }

    /// Returns the entered phases, with the time in each.
    pub fn iter(&self) -> impl Iterator<Item = (RequestPhase, Duration)> {
        RequestPhase::ALL
            .into_iter()
            .filter_map(|phase| Some((phase, self.0[phase as usize]?)))
    }
}

/// The completed requests of one kind.
#[derive(Debug, Default)]
struct ApiMetrics {
    seconds: Histogram,
    errors: Counter,
}

type PhaseHistograms = [Histogram; RequestPhase::ALL.len()];

/// The request metrics of one node.
#[derive(Debug)]
pub struct RequestMetrics {
    /// The metrics of each slot, allocated at its first request.
    by_slot: Vec<OnceLock<Sharded<ApiMetrics>>>,
    /// The histograms of each of [`KINDS_WITH_PHASES`], allocated at its first request.
    phases: [OnceLock<Sharded<PhaseHistograms>>; KINDS_WITH_PHASES.len()],
    /// The number of responses that had an error code, by slot and code.
    error_codes: Mutex<BTreeMap<(usize, ErrorCode), u64>>,
    /// The threshold of the slow-request log in milliseconds, or `u64::MAX` if the log is disabled.
    slow_threshold_ms: AtomicU64,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self {
            by_slot: (0..SLOT_COUNT).map(|_| OnceLock::new()).collect(),
            phases: Default::default(),
            error_codes: Mutex::default(),
            slow_threshold_ms: AtomicU64::new(u64::MAX),
        }
    }
}

impl RequestMetrics {
    /// Records a request whose response became ready after `elapsed`.
    pub fn record(&self, kind: RequestKind, elapsed: Duration, failed: bool) {
        let metrics = self.by_slot[kind.slot()]
            .get_or_init(Sharded::default)
            .local();

        metrics.seconds.observe(elapsed);
        if failed {
            metrics.errors.add(1);
        }
    }

    /// Records the phases of a request, if it is a Produce request or a fetch of a consumer or follower.
    pub fn record_phases(&self, kind: RequestKind, durations: &PhaseDurations) {
        let Some(index) = KINDS_WITH_PHASES.iter().position(|known| *known == kind) else {
            return;
        };

        let histograms = self.phases[index].get_or_init(Sharded::default).local();
        for (phase, duration) in durations.iter() {
            histograms[phase as usize].observe(duration);
        }
    }

    /// Records that a response contains an error code.
    pub fn record_error_code(&self, kind: RequestKind, code: ErrorCode) {
        let mut counts = self
            .error_codes
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *counts.entry((kind.slot(), code)).or_default() += 1;
    }

    /// Returns the duration from which a request is logged as slow, or `None` if no requests are logged.
    #[must_use]
    pub fn slow_threshold(&self) -> Option<Duration> {
        match self.slow_threshold_ms.load(Ordering::Relaxed) {
            u64::MAX => None,
            millis => Some(Duration::from_millis(millis)),
        }
    }

    /// Sets the threshold of the slow-request log. `None` disables the log.
    pub fn set_slow_threshold_ms(&self, millis: Option<u64>) {
        self.slow_threshold_ms
            .store(millis.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the number of completed requests of a kind.
    #[must_use]
    pub fn count(&self, kind: RequestKind) -> u64 {
        self.latency_counts(kind).iter().sum()
    }

    /// Returns the number of completed requests of a kind in each bucket of [`super::BUCKET_BOUNDS_US`].
    #[must_use]
    pub fn latency_counts(&self, kind: RequestKind) -> BucketCounts {
        Histogram::bucket_counts(self.totals(kind.slot()).iter().map(|total| &total.seconds))
    }

    /// Reads the metric `name`, if it is a request metric.
    pub(super) fn series(&self, name: &str, api_names: ApiNames<'_>) -> Option<Vec<Series>> {
        let series = match name {
            "thalweg_requests_total" => {
                self.series_by_api(api_names, |total| total.seconds.count().into())
            }
            "thalweg_request_errors_total" => {
                self.series_by_api(api_names, |total| total.errors.get().into())
            }
            "thalweg_request_seconds" => {
                self.series_by_api(api_names, |total| total.seconds.sample())
            }
            "thalweg_request_phase_seconds" => self.phase_series(api_names),
            "thalweg_response_errors_total" => self.error_code_series(api_names),
            _ => return None,
        };
        Some(series)
    }

    /// Returns a series for each API that has had a request.
    fn series_by_api(
        &self,
        api_names: ApiNames<'_>,
        read: fn(&ApiMetrics) -> Sample,
    ) -> Vec<Series> {
        let mut series = Vec::new();

        for slot in 0..SLOT_COUNT {
            if let Some(total) = self.totals(slot) {
                let api = RequestKind::from_slot(slot).name(api_names);
                series.push(Series::new(&[("api", &api)], read(&total)));
            }
        }

        series
    }

    /// Returns a histogram for each API and phase that has a measurement, summed over all shards.
    fn phase_series(&self, api_names: ApiNames<'_>) -> Vec<Series> {
        let mut series = Vec::new();

        for (kind, shards) in KINDS_WITH_PHASES.into_iter().zip(&self.phases) {
            let Some(shards) = shards.get() else {
                continue;
            };
            let api = kind.name(api_names);

            for phase in RequestPhase::ALL {
                let total = Histogram::default();
                shards
                    .all()
                    .for_each(|shard| total.merge(&shard[phase as usize]));

                if total.count() > 0 {
                    series.push(Series::new(
                        &[("api", &api), ("phase", &phase.name())],
                        total.sample(),
                    ));
                }
            }
        }

        series
    }

    fn error_code_series(&self, api_names: ApiNames<'_>) -> Vec<Series> {
        let counts = self
            .error_codes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();

        let mut series = Vec::new();
        for ((slot, code), count) in counts {
            let api = RequestKind::from_slot(slot).name(api_names);
            series.push(Series::new(&[("api", &api), ("error", &code)], count));
        }
        series
    }

    /// Returns the sum of all threads' metrics for a slot, or `None` if it has had no request.
    fn totals(&self, slot: usize) -> Option<ApiMetrics> {
        let total = ApiMetrics::default();
        for shard in self.by_slot[slot].get()?.all() {
            total.seconds.merge(&shard.seconds);
            total.errors.add(shard.errors.get());
        }
        Some(total)
    }
}

#[cfg(test)]
mod tests {
    use super::{RequestKind, SLOT_COUNT};
    use crate::Metrics;
    use std::time::Duration;

    #[test]
    fn each_slot_belongs_to_one_kind() {
        for slot in 0..SLOT_COUNT {
            assert_eq!(RequestKind::from_slot(slot).slot(), slot);
        }
    }

    /// Regression test: each unknown API key used to produce its own series with an identical label, and API keys too
    /// large for the per-API table were not counted.
    #[test]
    fn unknown_api_requests_share_one_series() {
        let metrics = Metrics::default();
        let keys = [-1, 150, i16::MAX, 3].map(RequestKind::Api);
        for kind in keys.into_iter().chain([RequestKind::Unknown]) {
            metrics
                .requests
                .record(kind, Duration::from_micros(70), true);
        }

        let text = metrics.render(&|key| (key == 3).then_some("Metadata"));
        let unknown: Vec<&str> = text
            .lines()
            .filter(|line| line.contains("_total{api=\"unknown\"}"))
            .collect();
        assert_eq!(
            unknown,
            [
                "thalweg_requests_total{api=\"unknown\"} 4",
                "thalweg_request_errors_total{api=\"unknown\"} 4"
            ]
        );
    }

    #[test]
    fn requests_of_all_threads_are_rendered_together() {
        let metrics = Metrics::default();
        let record = || {
            metrics
                .requests
                .record(RequestKind::Api(3), Duration::from_millis(500), true)
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(record);
            }
        });

        let text = metrics.render(&|_| Some("Metadata"));
        for (name, value) in [
            ("requests_total", "4"),
            ("request_errors_total", "4"),
            ("request_seconds_sum", "2.0"),
        ] {
            assert!(
                text.contains(&format!("\nthalweg_{name}{{api=\"Metadata\"}} {value}\n")),
                "{name}: {text}"
            );
        }
    }
}
