//! Gathers the commits and frames that the partitions of one request need. If each partition asked for its own, the
//! first would start a sync alone, and the others would have to wait for it to finish.

use super::journal_commits::JournalCommits;
use super::{CommitQueueStatus, CommitRequest, Partition, WakeupSignal, Wakeups, wake_all};
use log_dirs::{Committer, GroupCommitMember};
use partition_log::RoundNumber;
use smallvec::SmallVec;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The commits and streams that are started together when the group is dropped.
#[derive(Default)]
pub struct CommitGroup {
    committer: Option<Arc<Committer>>,
    members: Vec<Arc<dyn GroupCommitMember>>,
    /// The journal of `committer`'s log directory, if its open round is needed, and how urgently.
    journal: Option<(Arc<JournalCommits>, CommitQueueStatus)>,
    streams: Wakeups,
}

impl CommitGroup {
    /// Adds what a partition has asked for under its lock.
    pub(super) fn add(&mut self, partition: &Arc<Partition>, request: CommitRequest) {
        let as_member = || Arc::clone(partition) as Arc<dyn GroupCommitMember>;

        match request {
            CommitRequest::None | CommitRequest::Ticket(CommitQueueStatus::NotQueued) => {}
            CommitRequest::Ticket(CommitQueueStatus::Deferred) => {
                partition
                    .dir_context
                    .load()
                    .committer
                    .enqueue_deferred(as_member());
            }
            CommitRequest::Ticket(CommitQueueStatus::Immediate) => {
                self.switch_to(&partition.dir_context.load().committer);
                self.members.push(as_member());
            }
            CommitRequest::Journal(status) => {
                self.add_journal(&partition.dir_context.load().journal, status);
            }
        }
    }

    fn add_journal(&mut self, journal: &Arc<JournalCommits>, status: CommitQueueStatus) {
        self.switch_to(journal.committer());

        let (_, urgency) = self
            .journal
            .get_or_insert_with(|| (Arc::clone(journal), status));
        *urgency = status.max(*urgency);
    }

    /// Adds a stream that has something to send.
    pub(super) fn add_stream(&mut self, signal: &Arc<WakeupSignal>) {
        if !self.streams.iter().any(|known| Arc::ptr_eq(known, signal)) {
            self.streams.push(Arc::clone(signal));
        }
    }

    /// Returns the members for which no commit has been requested yet, so that the caller can commit them itself. They
    /// are all in the same log directory as the partition that was added last.
    pub fn into_members(mut self) -> Vec<Arc<dyn GroupCommitMember>> {
        self.take_members()
    }

    fn switch_to(&mut self, committer: &Arc<Committer>) {
        let is_same_dir = self
            .committer
            .as_ref()
            .is_some_and(|current| Arc::ptr_eq(current, committer));

        if !is_same_dir {
            self.request_commit();
            self.committer = Some(Arc::clone(committer));
        }
    }

    /// Returns the members that need a commit now. Queues the journal instead if its commit can wait.
    fn take_members(&mut self) -> Vec<Arc<dyn GroupCommitMember>> {
        if let Some((journal, status)) = self.journal.take()
            && let Some(member) = journal.raise_urgency(status)
        {
            if status == CommitQueueStatus::Immediate {
                self.members.push(member);
            } else {
                journal.committer().enqueue_deferred(member);
            }
        }

        std::mem::take(&mut self.members)
    }

    fn request_commit(&mut self) {
        let members = self.take_members();

        if let Some(committer) = self.committer.take()
            && !members.is_empty()
        {
            committer.enqueue_all(members);
        }
    }
}

impl Drop for CommitGroup {
    fn drop(&mut self) {
        self.request_commit();
        wake_all(std::mem::take(&mut self.streams));
    }
}

/// The rounds that a follower's appends have gone to, in each log directory.
#[derive(Default)]
pub struct AwaitedRounds(SmallVec<AwaitedJournal, 1>);

struct AwaitedJournal {
    journal: Arc<JournalCommits>,
    rounds: RangeInclusive<RoundNumber>,
    /// The journal's count at the first append.
    epoch_change_count: u64,
}

impl AwaitedRounds {
    pub(super) fn add(&mut self, journal: &Arc<JournalCommits>, round: RoundNumber) {
        let is_same = |known: &&mut AwaitedJournal| Arc::ptr_eq(&known.journal, journal);

        match self.0.iter_mut().find(is_same) {
            Some(AwaitedJournal { rounds, .. }) => {
                *rounds = round.min(*rounds.start())..=round.max(*rounds.end());
            }
            None => self.0.push(AwaitedJournal {
                journal: Arc::clone(journal),
                rounds: round..=round,
                epoch_change_count: journal.epoch_change_count(),
            }),
        }
    }

    /// Adds the commits of these rounds to `group`.
    pub fn request_commits(&self, group: &mut CommitGroup) {
        for awaited in &self.0 {
            if !awaited.journal.is_finished(*awaited.rounds.end()) {
                group.add_journal(&awaited.journal, CommitQueueStatus::Immediate);
            }
        }
    }

    /// Waits for the commits, which must have been requested. Returns false if any batch may not be durable, or may
    /// belong to a leader epoch that has ended. The caller must then check each partition.
    pub async fn wait(&self) -> bool {
        let mut are_stored = true;

        for awaited in &self.0 {
            are_stored &= awaited.journal.wait_for(&awaited.rounds).await
                && awaited.journal.epoch_change_count() == awaited.epoch_change_count;
        }
        are_stored
    }
}
