//! Background flush requests, with one flusher per log directory running concurrently with commits.
//!
//! The flusher has no timer and no queue: other threads set flags, so repeated requests coalesce. The node's flusher
//! thread performs the work.

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// The pending tasks of a flusher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Reclaim space in the write-ahead file.
    pub retire: bool,
    /// Advance and checkpoint the recovery points.
    pub checkpoint: bool,
    /// Checkpoint the log start offsets, for requests that are waiting for it.
    pub log_starts: bool,
    /// Flush the logs whose closed segments must be on disk before they can be compacted or uploaded.
    pub closed_segments: bool,
    closing: bool,
}

/// The pending flush requests of one log directory.
#[derive(Default)]
pub struct Flusher {
    wanted: Mutex<Wanted>,
    woken: Condvar,
    /// Requests waiting for the log start offset checkpoint. Bounded by the number of requests in flight.
    waiting: Mutex<Vec<oneshot::Sender<bool>>>,
}

impl Flusher {
    /// Requests that space in the write-ahead file be reclaimed.
    pub fn want_retire(&self) {
        self.wanted.lock().retire = true;
        self.woken.notify_one();
    }

    /// Requests a recovery point checkpoint.
    pub fn want_checkpoint(&self) {
        self.wanted.lock().checkpoint = true;
        self.woken.notify_one();
    }

    /// Requests [`Wanted::closed_segments`].
    pub fn want_closed_segments(&self) {
        self.wanted.lock().closed_segments = true;
        self.woken.notify_one();
    }

    /// Requests a log start offset checkpoint. The receiver reports whether it was written, because DeleteRecords must
    /// move the log start offset durably or not at all.
    pub fn want_log_starts(&self) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().push(sender);
        self.wanted.lock().log_starts = true;
        self.woken.notify_one();
        receiver
    }

    /// Makes [`Flusher::run`] return. Pending tasks are left to the shutdown sequence.
    pub fn close(&self) {
        self.wanted.lock().closing = true;
        self.woken.notify_one();
    }

    /// Passes pending tasks to `carry_out` until [`Flusher::close`] is called. This is the main loop of the flusher
    /// thread. `carry_out` returns whether it succeeded.
    pub fn run(&self, carry_out: impl Fn(Wanted) -> bool) {
        loop {
            let wanted = {
                let mut wanted = self.wanted.lock();
                while *wanted == Wanted::default() {
                    self.woken.wait(&mut wanted);
                }
                if wanted.closing {
                    return;
                }
                std::mem::take(&mut *wanted)
            };
            self.turn(wanted, &carry_out);
        }
    }

    /// Runs one iteration on the calling thread, passing the pending tasks to `carry_out`.
    pub fn step(&self, carry_out: impl Fn(Wanted) -> bool) {
        let wanted = std::mem::take(&mut *self.wanted.lock());
        self.turn(wanted, &carry_out);
    }

    fn turn(&self, wanted: Wanted, carry_out: &impl Fn(Wanted) -> bool) {
        // Take the waiters before the log start offsets are read; later ones are answered by the next iteration.
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let done = carry_out(wanted);
        for waiter in waiting {
            let _unheard = waiter.send(done);
        }
    }
}
