//! Counts each time that a node reaches one of its hard limits, and logs the first time.

use crate::format::Series;
use crate::metrics::instruments::Counter;
use std::sync::atomic::{AtomicBool, Ordering};

/// A hard limit of a node. The guide's sizing page lists the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HardLimit {
    /// The number of fetch sessions.
    FetchSessionSlots,
    /// The number of partitions in fetch sessions.
    FetchSessionPartitions,
    /// The number of open segment files.
    OpenSegments,
    /// The size of a region of the write-ahead log.
    WriteAheadLog,
    /// The duration of a controlled shutdown.
    ControlledShutdown,
    /// The size of a metadata snapshot that is fetched from the quorum leader.
    MetadataSnapshot,
    /// The number of events that wait for the quorum thread.
    QuorumEvents,
    /// The size of a classic group's metadata record.
    ClassicGroupRecord,
    /// The number of topics or partitions in one request.
    RequestItems,
    /// The number of topic and group series on the metrics page.
    MetricSeries,
}

impl HardLimit {
    const ALL: [Self; 10] = [
        Self::FetchSessionSlots,
        Self::FetchSessionPartitions,
        Self::OpenSegments,
        Self::WriteAheadLog,
        Self::ControlledShutdown,
        Self::MetadataSnapshot,
        Self::QuorumEvents,
        Self::ClassicGroupRecord,
        Self::RequestItems,
        Self::MetricSeries,
    ];

    fn label(self) -> &'static str {
        match self {
            Self::FetchSessionSlots => "fetch_session_slots",
            Self::FetchSessionPartitions => "fetch_session_partitions",
            Self::OpenSegments => "open_segments",
            Self::WriteAheadLog => "write_ahead_log",
            Self::ControlledShutdown => "controlled_shutdown",
            Self::MetadataSnapshot => "metadata_snapshot",
            Self::QuorumEvents => "quorum_events",
            Self::ClassicGroupRecord => "classic_group_record",
            Self::RequestItems => "request_items",
            Self::MetricSeries => "metric_series",
        }
    }

    fn warning(self) -> &'static str {
        match self {
            Self::FetchSessionSlots => {
                "all fetch session slots are in use; a client must send full fetches, which cost more CPU. Raise \
                 max.incremental.fetch.session.cache.slots"
            }
            Self::FetchSessionPartitions => {
                "fetch sessions hold the maximum number of partitions; a client must send full fetches, which cost \
                 more CPU. Add brokers, or subscribe to fewer partitions"
            }
            Self::OpenSegments => {
                "reached the limit on open segments; closing the least recently used, which must be reopened on their \
                 next use. If this persists, raise the limit on open files to 65536, or add brokers"
            }
            Self::WriteAheadLog => {
                "the write-ahead log is full; syncing each segment instead, which delays acks=all. If this \
                 persists, use a faster disk or more log directories"
            }
            Self::ControlledShutdown => {
                "controlled shutdown timed out; stopping anyway. Partitions that this broker still leads are \
                 unavailable until the controller fences it. Check that the active controller is reachable"
            }
            Self::MetadataSnapshot => {
                "the leader's metadata snapshot is too large to fetch, so this node cannot catch up with the metadata \
                 log. Deleting unused topics shrinks it, and destroys their records"
            }
            Self::QuorumEvents => {
                "the metadata quorum's event queue is full; dropping events. Check this node's CPU load and the disk \
                 of its metadata log"
            }
            Self::ClassicGroupRecord => {
                "rejected a classic group's assignment because it is too large to store; the group rebalances again. \
                 Split the group, or use group.protocol=consumer"
            }
            Self::RequestItems => {
                "a request lists too many topics or partitions; closing its connection. Spread the partitions over \
                 more clients or brokers"
            }
            Self::MetricSeries => {
                "omitted topic and group series from the metrics. Raise thalweg.metrics.series.max"
            }
        }
    }
}

/// The number of times that each [`HardLimit`] was reached.
#[derive(Debug, Default)]
pub struct LimitMetrics {
    hits: [Counter; HardLimit::ALL.len()],
    has_warned: [AtomicBool; HardLimit::ALL.len()],
}

impl LimitMetrics {
    /// Counts that `limit` was reached `times` times. The first time, also logs a warning that says what to do. Does
    /// nothing if `times` is zero.
    pub fn record(&self, limit: HardLimit, times: u64) {
        if times == 0 {
            return;
        }
        self.hits[limit as usize].add(times);
        // A node can stay at a limit for days, so even a rate-limited warning would fill its log.
        if !self.has_warned[limit as usize].swap(true, Ordering::Relaxed) {
            let warning = limit.warning();
            tracing::warn!(
                limit = limit.label(),
                "{warning}. Repeats are only counted, in thalweg_limit_hits_total"
            );
        }
    }

    pub(super) fn series(&self) -> Vec<Series> {
        HardLimit::ALL
            .into_iter()
            .map(|limit| {
                Series::new(
                    &[("limit", &limit.label())],
                    self.hits[limit as usize].get(),
                )
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::HardLimit;
    use crate::Metrics;
    use std::io::{Read, pipe};
    use std::sync::Arc;
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn each_limit_warns_once() {
        let (mut reader, writer) = pipe().unwrap();
        let lines = tracing_subscriber::fmt::layer()
            .with_ansi(false)
            .with_writer(Arc::new(writer));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), || {
            // Another test's thread may have reached the statement first and cached that no subscriber wants it.
            Metrics::default().limits.record(HardLimit::RequestItems, 1);
            tracing::callsite::rebuild_interest_cache();
            let metrics = Metrics::default();
            for times in 0..4 {
                metrics.limits.record(HardLimit::OpenSegments, times);
                metrics.limits.record(HardLimit::QuorumEvents, times);
            }
        });
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        assert_eq!(
            ["open_segments", "quorum_events"].map(|label| log.matches(label).count()),
            [1, 1],
            "{log}"
        );
    }

    #[test]
    fn each_limit_has_its_own_series() {
        let metrics = Metrics::default();
        (0..)
            .zip(HardLimit::ALL)
            .for_each(|(times, limit)| metrics.limits.record(limit, times));
        let text = metrics.render(&|_| None);
        for (times, limit) in HardLimit::ALL.into_iter().enumerate() {
            let line = format!(
                "\nthalweg_limit_hits_total{{limit=\"{}\"}} {times}\n",
                limit.label()
            );
            assert!(text.contains(&line), "{line} is missing:\n{text}");
        }
    }
}
