//! Application metrics, for the embedding process to publish.

use std::sync::atomic::{AtomicU64, Ordering};

/// Metrics of this process since it started. Work repeated after a failure is counted again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// The number of currently active tasks (`active-tasks`).
    pub tasks: usize,
    /// Records processed, including those from repartition topics (`process-total`).
    pub processed: u64,
    /// Records dropped because they were late or lacked a required key (`dropped-records-total`).
    pub dropped: u64,
    /// Records that could not be decoded.
    pub decode_errors: u64,
    /// Records skipped because their processing failed.
    pub failed: u64,
    /// Successful commits (`commit-total`).
    pub commits: u64,
    /// The number of times a thread rolled back to its last commit after an error.
    pub recoveries: u64,
    /// Records read from changelogs and from the topics of global tables (`restore-total`).
    pub restored: u64,
}

/// The live counters behind the metrics, shared by all threads.
#[derive(Default)]
pub(crate) struct MetricCounters {
    pub(crate) processed: Counter,
    pub(crate) dropped: Counter,
    pub(crate) decode_errors: Counter,
    pub(crate) failed: Counter,
    pub(crate) commits: Counter,
    pub(crate) recoveries: Counter,
    pub(crate) restored: Counter,
}

impl MetricCounters {
    pub(crate) fn snapshot(&self, tasks: usize) -> Metrics {
        Metrics {
            tasks,
            processed: self.processed.get(),
            dropped: self.dropped.get(),
            decode_errors: self.decode_errors.get(),
            failed: self.failed.get(),
            commits: self.commits.get(),
            recoveries: self.recoveries.get(),
            restored: self.restored.get(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
