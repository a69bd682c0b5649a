//! The counts of an application's work, for its program to publish.

use std::sync::atomic::{AtomicU64, Ordering};

/// The work of this process since it began. Work that is done again after a failure counts again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// The tasks that it works on now (`active-tasks`).
    pub tasks: usize,
    /// Records that its tasks have taken, those of repartition topics among them (`process-total`).
    pub processed: u64,
    /// Records that went no further: without a key where one is needed, or too late (`dropped-records-total`).
    pub dropped: u64,
    /// Records that could not be read.
    pub unreadable: u64,
    /// Records that were left out because their processing failed.
    pub failed: u64,
    /// Commits that have succeeded (`commit-total`).
    pub commits: u64,
    /// How often a thread went back to its last commit after an error.
    pub recoveries: u64,
    /// Records that it has read from changelogs and from the topics of global tables (`restore-total`).
    pub restored: u64,
}

/// The same while the threads count.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) processed: Counter,
    pub(crate) dropped: Counter,
    pub(crate) unreadable: Counter,
    pub(crate) failed: Counter,
    pub(crate) commits: Counter,
    pub(crate) recoveries: Counter,
    pub(crate) restored: Counter,
}

impl Counters {
    pub(crate) fn read(&self, tasks: usize) -> Metrics {
        Metrics {
            tasks,
            processed: self.processed.get(),
            dropped: self.dropped.get(),
            unreadable: self.unreadable.get(),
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
