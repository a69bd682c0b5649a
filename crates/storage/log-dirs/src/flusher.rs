//! Requests for background flushes. Each log directory has one `Flusher`, which runs concurrently with the directory's
//! group commits (the disk syncs that requests wait for).
//!
//! A `Flusher` has no timer. Other threads request work by setting flags, so repeated requests are merged into one. The
//! node's flusher thread performs the work.
//!
//! A *pass* flushes all logs that have changed, and ends with the recovery point checkpoint. It is split into batches
//! that are spread over time, so that it neither saturates the disk nor delays the flusher's other tasks.

use parking_lot::{Condvar, Mutex};
use partition_log::WriteAheadKey;
use std::time::Duration;
use tokio::sync::oneshot;
use types::MonotonicTime;

/// The maximum number of logs that are flushed together while the node serves traffic. Each needs up to five syncs.
pub const FLUSH_BATCH_LOGS: usize = 64;

/// The pending tasks of a flusher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushTasks {
    /// Perform the step that is due to reclaim space in the write-ahead file.
    pub reclaim_wal: bool,
    /// Write the batches that only the tail cache has to their segments.
    pub write_tails: bool,
    /// Start a pass that advances and checkpoints the recovery points, unless one is in progress.
    pub checkpoint: bool,
    /// Flush the next batch of the pass in progress.
    pub continue_pass: bool,
    /// Write the log start offset checkpoint, which DeleteRecords requests are waiting for.
    pub checkpoint_log_start_offsets: bool,
    /// Flush the logs whose closed segments must be on disk before they can be compacted or uploaded.
    pub flush_closed_segments: bool,
    /// Rewrite the recovery point and high watermark checkpoints, which still list partitions that were removed.
    pub checkpoint_removals: bool,
    /// Measure the latency of a sync, which shows whether a slow disk has recovered even if it is idle.
    pub probe: bool,
}

/// The logs to flush next.
#[derive(Debug)]
pub struct FlushBatch {
    /// At most [`FLUSH_BATCH_LOGS`] logs.
    pub logs: Vec<WriteAheadKey>,
    /// Whether this batch ends its pass.
    pub is_last: bool,
    /// The number of consecutive passes, including this one, that had no log to flush.
    pub idle_passes: usize,
}

struct FlushPass {
    remaining_logs: Vec<WriteAheadKey>,
    batch_interval: Duration,
    next_batch_at: MonotonicTime,
}

#[derive(Default)]
struct FlusherState {
    tasks: FlushTasks,
    /// Requests waiting for the log start offset checkpoint. Bounded by the number of requests in flight.
    checkpoint_waiters: Vec<oneshot::Sender<bool>>,
    pass: Option<FlushPass>,
    idle_passes: usize,
    is_closing: bool,
}

/// The pending flush requests of one log directory.
#[derive(Default)]
pub struct Flusher {
    /// Never held during I/O.
    state: Mutex<FlusherState>,
    wakeup: Condvar,
}

impl Flusher {
    /// Requests that space in the write-ahead file be reclaimed.
    pub fn request_wal_reclaim(&self) {
        self.state.lock().tasks.reclaim_wal = true;
        self.wakeup.notify_one();
    }

    /// Requests [`FlushTasks::write_tails`].
    pub fn request_tail_write(&self) {
        self.state.lock().tasks.write_tails = true;
        self.wakeup.notify_one();
    }

    /// Requests [`FlushTasks::checkpoint`].
    pub fn request_checkpoint(&self) {
        self.state.lock().tasks.checkpoint = true;
        self.wakeup.notify_one();
    }

    /// Requests [`FlushTasks::continue_pass`] if a pass is in progress and its next batch is due.
    pub fn request_due_batch(&self, now: MonotonicTime) {
        let mut state = self.state.lock();
        if let Some(pass) = &state.pass
            && pass.next_batch_at <= now
        {
            state.tasks.continue_pass = true;
            self.wakeup.notify_one();
        }
    }

    /// Requests [`FlushTasks::flush_closed_segments`].
    pub fn request_segment_flush(&self) {
        self.state.lock().tasks.flush_closed_segments = true;
        self.wakeup.notify_one();
    }

    /// Requests [`FlushTasks::checkpoint_removals`].
    pub fn request_removal_checkpoint(&self) {
        self.state.lock().tasks.checkpoint_removals = true;
        self.wakeup.notify_one();
    }

    /// Requests [`FlushTasks::probe`].
    pub fn request_probe(&self) {
        self.state.lock().tasks.probe = true;
        self.wakeup.notify_one();
    }

    /// Requests a write of the log start offset checkpoint. The returned receiver reports whether the write succeeded.
    /// DeleteRecords waits for this result, because it must not report success unless the new log start offset is
    /// durable.
    ///
    /// Never blocks. One write serves all requests that are pending when it begins, for any number of partitions.
    pub fn request_log_start_checkpoint(&self) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();

        let waiters = &mut state.checkpoint_waiters;
        if waiters.len() == waiters.capacity() {
            waiters.retain(|waiter| !waiter.is_closed());
        }
        waiters.push(sender);

        state.tasks.checkpoint_log_start_offsets = true;
        self.wakeup.notify_one();
        receiver
    }

    /// Starts a pass over `logs` whose batches are spread over `duration`, unless a pass is in progress. The first
    /// batch is due immediately.
    pub fn start_pass(&self, logs: Vec<WriteAheadKey>, now: MonotonicTime, duration: Duration) {
        let mut state = self.state.lock();
        if state.pass.is_some() {
            return;
        }

        if logs.is_empty() {
            state.idle_passes += 1;
        } else {
            state.idle_passes = 0;
        }

        let batches = u32::try_from(logs.len().div_ceil(FLUSH_BATCH_LOGS)).unwrap_or(u32::MAX);
        let batch_interval = duration / batches.max(1);
        state.pass = Some(FlushPass {
            remaining_logs: logs,
            batch_interval,
            next_batch_at: now,
        });
    }

    /// Returns the next batch of the pass in progress, if it is due.
    pub fn take_due_batch(&self, now: MonotonicTime) -> Option<FlushBatch> {
        let mut state = self.state.lock();
        let pass = state.pass.as_mut()?;
        if now < pass.next_batch_at {
            return None;
        }
        pass.next_batch_at = pass.next_batch_at.plus(pass.batch_interval);

        let remaining = pass.remaining_logs.len().saturating_sub(FLUSH_BATCH_LOGS);
        let logs = pass.remaining_logs.split_off(remaining);
        let is_last = remaining == 0;
        if is_last {
            state.pass = None;
        }

        Some(FlushBatch {
            logs,
            is_last,
            idle_passes: state.idle_passes,
        })
    }

    /// Makes [`Flusher::run`] return. Pending tasks are left to the shutdown sequence.
    pub fn close(&self) {
        self.state.lock().is_closing = true;
        self.wakeup.notify_one();
    }

    /// Passes pending tasks to `carry_out` until [`Flusher::close`] is called. This is the main loop of the flusher
    /// thread. `carry_out` returns whether it succeeded.
    pub fn run(&self, carry_out: impl Fn(FlushTasks) -> bool) {
        loop {
            let mut state = self.state.lock();
            while state.tasks == FlushTasks::default() && !state.is_closing {
                self.wakeup.wait(&mut state);
            }
            if state.is_closing {
                return;
            }
            drop(state);

            self.run_once(&carry_out);
        }
    }

    /// Runs one iteration on the calling thread, passing the pending tasks to `carry_out`. The log start offset
    /// checkpoint is passed first and alone, so that its requests do not wait for the other tasks.
    pub fn run_once(&self, carry_out: impl Fn(FlushTasks) -> bool) {
        // Take the waiting requests before `carry_out` reads the log start offsets, so that the checkpoint includes the
        // offset that each of them changed. Requests that arrive later are notified by the next iteration.
        let mut state = self.state.lock();
        let mut tasks = std::mem::take(&mut state.tasks);
        let waiters = std::mem::take(&mut state.checkpoint_waiters);
        drop(state);

        if tasks.checkpoint_log_start_offsets {
            tasks.checkpoint_log_start_offsets = false;
            let has_succeeded = carry_out(FlushTasks {
                checkpoint_log_start_offsets: true,
                ..FlushTasks::default()
            });

            for waiter in waiters {
                // The request may have stopped waiting.
                let _unheard = waiter.send(has_succeeded);
            }
        }

        if tasks != FlushTasks::default() {
            carry_out(tasks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FLUSH_BATCH_LOGS, Flusher};
    use parking_lot::Mutex;
    use partition_log::WriteAheadKey;
    use std::time::Duration;
    use types::{MonotonicTime, Uuid};

    fn at_second(second: i64) -> MonotonicTime {
        MonotonicTime::default().plus_millis(second * 1_000)
    }

    #[test]
    fn pass_is_spread_over_its_duration_in_batches() {
        let flusher = Flusher::default();
        let key = |index: usize| WriteAheadKey {
            dir_name: format!("t-{index}").into(),
            topic_id: Uuid(1),
        };
        flusher.start_pass(
            (0..2 * FLUSH_BATCH_LOGS + 1).map(key).collect(),
            at_second(0),
            Duration::from_secs(30),
        );
        flusher.start_pass(Vec::new(), at_second(0), Duration::ZERO);
        let batches = Mutex::new(Vec::new());
        for second in 0..60 {
            flusher.request_due_batch(at_second(second));
            flusher.run_once(|_| {
                let batch = flusher
                    .take_due_batch(at_second(second))
                    .expect("a requested batch should be due");
                batches
                    .lock()
                    .push((second, batch.logs.len(), batch.is_last));
                true
            });
        }
        assert_eq!(
            *batches.lock(),
            [
                (0, FLUSH_BATCH_LOGS, false),
                (10, FLUSH_BATCH_LOGS, false),
                (20, 1, true)
            ]
        );
        for idle_passes in 1..=2 {
            flusher.start_pass(Vec::new(), at_second(60), Duration::from_secs(30));
            let batch = flusher
                .take_due_batch(at_second(60))
                .expect("an empty pass should have one batch");
            assert_eq!((batch.is_last, batch.idle_passes), (true, idle_passes));
        }
    }

    #[test]
    fn log_start_requests_share_one_checkpoint_and_do_not_wait_for_other_tasks() {
        let flusher = Flusher::default();
        flusher.request_checkpoint();
        let receivers = Mutex::new([(); 500].map(|()| flusher.request_log_start_checkpoint()));
        let calls = Mutex::new(Vec::new());
        flusher.run_once(|tasks| {
            let notified = receivers
                .lock()
                .iter_mut()
                .filter_map(|receiver| receiver.try_recv().ok())
                .count();
            calls.lock().push((
                tasks.checkpoint_log_start_offsets,
                tasks.checkpoint,
                notified,
            ));
            true
        });
        assert_eq!(*calls.lock(), [(true, false, 0), (false, true, 500)]);
    }
}
