//! The wait of an `acks=all` request, until the high watermark of each of its partitions has passed its batch.

use crate::request::caller::Caller;
use partition::ReplicaManager;
use partition::partition::{CommitGroup, Partition, WakeupSignal};
use std::sync::Arc;
use telemetry::RequestPhase;
use types::{ApiError, AwaitedOffset, ErrorCode, MonotonicTime};

/// A batch that has not been acknowledged yet.
pub(super) struct PendingAck {
    pub(super) partition: Arc<Partition>,
    /// The offset that the high watermark must reach before the batch can be acknowledged.
    pub(super) required_offset: AwaitedOffset,
    /// Whether the partition still had uncommitted records from earlier batches when this batch was appended.
    pub(super) has_earlier_uncommitted: bool,
    /// The position of the batch's result in the response.
    pub(super) topic: usize,
    pub(super) index: usize,
}

/// The batches of one request that wait to be committed.
pub(super) struct CommitWait {
    caller: Caller,
    /// Fires when all open batches are committed, or must be checked again.
    signal: Arc<WakeupSignal>,
    /// The batches whose result is not known yet.
    open: Vec<PendingAck>,
    /// The batches that cannot be acknowledged, with their errors.
    failed: Vec<(PendingAck, ApiError)>,
}

impl CommitWait {
    /// Starts to wait for the batches in `pending`, which were appended before `now`, and each notify `signal`.
    pub(super) fn start(
        caller: &Caller,
        pending: Vec<PendingAck>,
        signal: Arc<WakeupSignal>,
        now: MonotonicTime,
    ) -> CommitWait {
        caller.trace(|trace| {
            trace.enter_at(RequestPhase::Sync, now);
            trace.set_subject(|| describe_partitions(&pending));
        });

        CommitWait {
            caller: caller.clone(),
            signal,
            open: pending,
            failed: Vec::new(),
        }
    }

    pub(super) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns whether a batch waits behind uncommitted batches of earlier requests.
    pub(super) fn is_pipelined(&self) -> bool {
        self.open.iter().any(|ack| ack.has_earlier_uncommitted)
    }

    /// Waits until every batch is committed or `deadline` passes. Returns the batches that have failed.
    pub(super) async fn finish(
        &mut self,
        manager: &ReplicaManager,
        deadline: MonotonicTime,
    ) -> &[(PendingAck, ApiError)] {
        if self.signal.is_fulfilled() {
            self.open.clear();
        }

        while !self.open.is_empty() {
            let is_woken = manager
                .wait_for_signal(self.caller.timers(), &self.signal, deadline)
                .await;

            if !is_woken {
                self.time_out();
            } else if self.signal.take_needs_recheck() {
                self.watch_open_batches();
            } else {
                // The signal fires without a recheck only once every open batch is committed.
                self.open.clear();
            }
        }

        &self.failed
    }

    /// Checks each open batch, and requests a group commit for those that remain open.
    fn watch_open_batches(&mut self) {
        self.signal.wake_after_notifications(self.open.len());

        let mut group = CommitGroup::default();
        self.open = std::mem::take(&mut self.open)
            .into_iter()
            .filter_map(|ack| self.watch_batch(ack, &mut group))
            .collect();
    }

    /// Returns the batch if it remains open. Its partition then notifies the signal. A batch that is committed or has
    /// failed counts as a notification immediately.
    fn watch_batch(&mut self, ack: PendingAck, group: &mut CommitGroup) -> Option<PendingAck> {
        let is_committed = ack
            .partition
            .wait_committed(ack.required_offset, &self.signal, group);
        match is_committed {
            Ok(false) => return Some(ack),
            Ok(true) => {}
            Err(error) => self.failed.push((ack, error)),
        }

        self.signal.notify_one();
        None
    }

    /// Fails the open batches that are still above the high watermark. The others have succeeded.
    fn time_out(&mut self) {
        for ack in self.open.drain(..) {
            ack.partition.unwatch(&self.signal);

            let error = match ack.partition.is_committed(ack.required_offset) {
                Ok(true) => continue,
                Ok(false) => ApiError::new(
                    ErrorCode::RequestTimedOut,
                    "the batch was appended but not acknowledged within the request timeout; it may still become visible",
                ),
                Err(error) => error,
            };
            self.failed.push((ack, error));
        }
    }
}

/// Divides the wait into phases. This also happens if the client disconnects meanwhile.
impl Drop for CommitWait {
    /// Advances the request's trace past the sync phase, unless a batch is still waiting for its sync.
    fn drop(&mut self) {
        let failed = self.failed.iter().map(|(ack, _)| ack);
        let mut uncommitted = self.open.iter().chain(failed);
        let still_awaits_sync =
            uncommitted.any(|ack| ack.partition.awaits_sync(ack.required_offset));

        if still_awaits_sync {
            return;
        }

        // A pipelined request resumes only after all earlier responses are ready, which is not replication's fault.
        let woken_at = self.signal.woken_at();
        let committed_at = woken_at.filter(|_| self.signal.is_fulfilled());

        self.caller.trace(|trace| {
            trace.enter_at(RequestPhase::Replication, self.signal.last_sync());
            if let Some(committed_at) = committed_at {
                trace.enter_at(RequestPhase::Send, committed_at);
            }
        });
    }
}

/// Returns text such as `orders-3 and 12 more`.
fn describe_partitions(pending: &[PendingAck]) -> String {
    match pending {
        [] => String::new(),
        [only] => only.partition.tp.to_string(),
        [first, others @ ..] => format!("{} and {} more", first.partition.tp, others.len()),
    }
}
