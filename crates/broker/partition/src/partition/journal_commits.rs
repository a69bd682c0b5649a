//! Commits the rounds of a log directory's [`Journal`], as one member of its group commit.

use super::commit_gate::CommitGate;
use super::{CommitQueueStatus, HighWatermarkWakeups};
use log_dirs::{Committer, GroupCommitMember};
use parking_lot::Mutex;
use partition_log::{DiskError, EntryOutcome, Journal, PendingLogSync, RoundNumber};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use tokio::sync::Notify;

/// The commits of one journal.
pub(crate) struct JournalCommits {
    journal: Arc<Journal>,
    committer: Arc<Committer>,
    /// The [`CommitQueueStatus`] of the open round.
    queue_status: AtomicU8,
    /// The newest round whose commit has succeeded. Every earlier one was written or abandoned.
    finished_round: AtomicU64,
    has_failed: AtomicBool,
    /// How often a partition of this log directory has got a new leader epoch.
    epoch_change_count: AtomicU64,
    round_finished: Notify,
    spare_wakeups: Mutex<Vec<HighWatermarkWakeups>>,
}

impl JournalCommits {
    pub(super) fn new(journal: &Arc<Journal>, committer: &Arc<Committer>) -> Arc<Self> {
        Arc::new(Self {
            journal: Arc::clone(journal),
            committer: Arc::clone(committer),
            queue_status: AtomicU8::new(CommitQueueStatus::NotQueued as u8),
            finished_round: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            epoch_change_count: AtomicU64::new(0),
            round_finished: Notify::new(),
            spare_wakeups: Mutex::default(),
        })
    }

    pub(super) fn committer(&self) -> &Arc<Committer> {
        &self.committer
    }

    /// Raises the urgency of the open round. Returns the member that the caller must queue with that urgency, if any.
    pub(super) fn raise_urgency(
        self: &Arc<Self>,
        status: CommitQueueStatus,
    ) -> Option<Arc<dyn GroupCommitMember>> {
        let previous = self.queue_status.fetch_max(status as u8, Ordering::SeqCst);

        (previous < status as u8).then(|| Arc::clone(self) as Arc<dyn GroupCommitMember>)
    }

    /// Makes the followers that wait for a round check their partitions. Call this under the partition's lock.
    pub(super) fn on_epoch_changed(&self) {
        self.epoch_change_count.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn epoch_change_count(&self) -> u64 {
        self.epoch_change_count.load(Ordering::Acquire)
    }

    pub(super) fn is_finished(&self, round: RoundNumber) -> bool {
        self.finished_round.load(Ordering::Acquire) >= round.0
    }

    /// Waits for `rounds`, whose commit must have been requested. Returns whether all of them are durable.
    pub(super) async fn wait_for(&self, rounds: &RangeInclusive<RoundNumber>) -> bool {
        loop {
            let finished = self.round_finished.notified();

            if self.has_failed.load(Ordering::Acquire) {
                return false;
            }
            if self.is_finished(*rounds.end()) {
                return !self.journal.has_abandoned_since(*rounds.start());
            }
            finished.await;
        }
    }
}

impl GroupCommitMember for JournalCommits {
    fn take_pending_sync(&self, _: &Committer) -> Result<Option<PendingLogSync>, DiskError> {
        // An entry that misses this round finds the status cleared, and queues the next one.
        self.queue_status
            .store(CommitQueueStatus::NotQueued as u8, Ordering::SeqCst);

        Ok(self.journal.take_round().map(PendingLogSync::for_round))
    }

    fn on_sync_complete(self: Arc<Self>, ticket: &PendingLogSync) {
        let round = ticket
            .round
            .as_ref()
            .expect("the journal's ticket should have a round");
        let now = self.committer.now();
        let mut wakeups = std::mem::take(&mut *self.spare_wakeups.lock());

        // Only a leader's entries have a tag. A follower's stream waits for the round as a whole.
        round.finish(&self.journal, |tag, outcome| {
            let gate: &CommitGate = tag.downcast_ref().expect("a tag should be a gate");

            match outcome {
                EntryOutcome::DurableUpTo(end) => {
                    if gate.on_durable(end, now)
                        && let Some(partition) = gate.partition()
                    {
                        wakeups.push(partition.complete_rounds());
                    }
                }
                EntryOutcome::Abandoned => {
                    if let Some(partition) = gate.partition() {
                        partition.request_ticket();
                    }
                }
            }
        });

        self.finished_round
            .fetch_max(round.number().0, Ordering::AcqRel);
        self.round_finished.notify_waiters();

        // A consumer that was woken by the first partition would respond without the others.
        wakeups.drain(..).for_each(HighWatermarkWakeups::notify);
        *self.spare_wakeups.lock() = wakeups;
    }

    fn on_disk_failure(&self, _: &Committer, _: &DiskError) {
        self.has_failed.store(true, Ordering::Release);
        self.round_finished.notify_waiters();
    }
}
