//! Requests for background flushes. Each log directory has one `Flusher`, which runs concurrently with the directory's
//! group commits (the disk syncs that requests wait for).
//!
//! A `Flusher` has no timer and no queue. Other threads request work by setting flags, so repeated requests are merged
//! into one. The node's flusher thread performs the work.

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// The pending tasks of a flusher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushTasks {
    /// Reclaim space in the write-ahead file.
    pub reclaim_wal: bool,
    /// Advance and checkpoint the recovery points.
    pub checkpoint: bool,
    /// Write the log start offset checkpoint, which DeleteRecords requests are waiting for.
    pub checkpoint_log_start_offsets: bool,
    /// Flush the logs whose closed segments must be on disk before they can be compacted or uploaded.
    pub flush_closed_segments: bool,
    /// Rewrite the recovery point and high watermark checkpoints, which still list partitions that were removed.
    pub checkpoint_removals: bool,
    is_closing: bool,
}

/// The pending flush requests of one log directory.
#[derive(Default)]
pub struct Flusher {
    pending: Mutex<FlushTasks>,
    wakeup: Condvar,
    /// Requests waiting for the log start offset checkpoint. Bounded by the number of requests in flight.
    checkpoint_waiters: Mutex<Vec<oneshot::Sender<bool>>>,
}

impl Flusher {
    /// Requests that space in the write-ahead file be reclaimed.
    pub fn request_wal_reclaim(&self) {
        self.pending.lock().reclaim_wal = true;
        self.wakeup.notify_one();
    }

    /// Requests a recovery point checkpoint.
    pub fn request_checkpoint(&self) {
        self.pending.lock().checkpoint = true;
        self.wakeup.notify_one();
    }

    /// Requests [`FlushTasks::flush_closed_segments`].
    pub fn request_segment_flush(&self) {
        self.pending.lock().flush_closed_segments = true;
        self.wakeup.notify_one();
    }

    /// Requests [`FlushTasks::checkpoint_removals`].
    pub fn request_removal_checkpoint(&self) {
        self.pending.lock().checkpoint_removals = true;
        self.wakeup.notify_one();
    }

    /// Requests a write of the log start offset checkpoint. The returned receiver reports whether the write succeeded.
    /// DeleteRecords waits for this result, because it must not report success unless the new log start offset is
    /// durable.
    pub fn request_log_start_checkpoint(&self) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        self.checkpoint_waiters.lock().push(sender);
        self.pending.lock().checkpoint_log_start_offsets = true;
        self.wakeup.notify_one();
        receiver
    }

    /// Makes [`Flusher::run`] return. Pending tasks are left to the shutdown sequence.
    pub fn close(&self) {
        self.pending.lock().is_closing = true;
        self.wakeup.notify_one();
    }

    /// Passes pending tasks to `carry_out` until [`Flusher::close`] is called. This is the main loop of the flusher
    /// thread. `carry_out` returns whether it succeeded.
    pub fn run(&self, carry_out: impl Fn(FlushTasks) -> bool) {
        loop {
            let tasks = {
                let mut tasks = self.pending.lock();
                while *tasks == FlushTasks::default() {
                    self.wakeup.wait(&mut tasks);
                }
                if tasks.is_closing {
                    return;
                }
                std::mem::take(&mut *tasks)
            };
            self.run_tasks(tasks, &carry_out);
        }
    }

    /// Runs one iteration on the calling thread, passing the pending tasks to `carry_out`.
    pub fn run_once(&self, carry_out: impl Fn(FlushTasks) -> bool) {
        let tasks = std::mem::take(&mut *self.pending.lock());
        self.run_tasks(tasks, &carry_out);
    }

    fn run_tasks(&self, tasks: FlushTasks, carry_out: &impl Fn(FlushTasks) -> bool) {
        // Take the waiting requests before `carry_out` reads the log start offsets, so that the checkpoint includes the
        // offset that each of them changed. Requests that arrive later are notified by the next iteration.
        let waiting = std::mem::take(&mut *self.checkpoint_waiters.lock());
        let done = carry_out(tasks);
        for waiter in waiting {
            let _unheard = waiter.send(done);
        }
    }
}
