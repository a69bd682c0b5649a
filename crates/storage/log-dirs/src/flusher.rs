//! One flusher a log dir, beside which commits go on. It has no clock and no queue: other threads say what they want,
//! and equal wants are one. The node's flusher thread carries them out.

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// The tasks that a flusher has to do next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The write-ahead file's space is to be given back.
    pub retire: bool,
    /// Recovery points are to move and to be written.
    pub checkpoint: bool,
    /// Log starts are to be written, for those who wait for it.
    pub log_starts: bool,
    /// Flush the logs whose closed segments must be on disk before they can be compacted or uploaded.
    pub closed_segments: bool,
    closing: bool,
}

/// The wants of one log dir.
#[derive(Default)]
pub struct Flusher {
    wanted: Mutex<Wanted>,
    woken: Condvar,
    /// Requests that wait until log starts are written: one sender each, so bounded by the requests in flight.
    waiting: Mutex<Vec<oneshot::Sender<bool>>>,
}

impl Flusher {
    /// Asks for the write-ahead file's space.
    pub fn want_retire(&self) {
        self.wanted.lock().retire = true;
        self.woken.notify_one();
    }

    /// Asks for new recovery points.
    pub fn want_checkpoint(&self) {
        self.wanted.lock().checkpoint = true;
        self.woken.notify_one();
    }

    /// Requests [`Wanted::closed_segments`].
    pub fn want_closed_segments(&self) {
        self.wanted.lock().closed_segments = true;
        self.woken.notify_one();
    }

    /// Asks for the log starts to be written; says whether they were, since DeleteRecords moves a start for good or not
    /// at all.
    pub fn want_log_starts(&self) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().push(sender);
        self.wanted.lock().log_starts = true;
        self.woken.notify_one();
        receiver
    }

    /// Lets [`Flusher::run`] return; what is still wanted is left to the stop.
    pub fn close(&self) {
        self.wanted.lock().closing = true;
        self.woken.notify_one();
    }

    /// Lets `carry_out` do what is wanted until [`Flusher::close`]: the body of the flusher's thread. It says whether
    /// it was done.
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

    /// One turn without a thread: lets `carry_out` do what is wanted by now.
    pub fn step(&self, carry_out: impl Fn(Wanted) -> bool) {
        let wanted = std::mem::take(&mut *self.wanted.lock());
        self.turn(wanted, &carry_out);
    }

    fn turn(&self, wanted: Wanted, carry_out: &impl Fn(Wanted) -> bool) {
        // Before the starts are looked at: who comes later is told the next time.
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let done = carry_out(wanted);
        for waiter in waiting {
            let _unheard = waiter.send(done);
        }
    }
}
