//! A per-event-loop pool of reusable timers, for requests that wait for an event with a timeout.
//!
//! Nearly every wait ends long before its timeout. If each wait created a new timer, that timer would be the next to
//! expire on its event loop. Tokio would then have to wake its driver, which costs one write and one epoll_wait per
//! request.
//!
//! To avoid this, a timer keeps running after its wait ends, and the next wait reuses the timer without resetting it.
//! If the timer then fires before the new wait's deadline, it is reset to that deadline.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use tokio::time::{Duration, Instant, Sleep};

/// The maximum number of unused timers that are kept running for reuse. Keeping more would save little, because more
/// timers are needed at once only when requests wait for a long time.
const MAX_IDLE_TIMERS: usize = 64;

/// The reusable timers of one event loop. All futures that use them must be polled on the same runtime.
#[derive(Debug, Default)]
pub struct TimerPool {
    idle: RefCell<Vec<Pin<Box<Sleep>>>>,
}

impl TimerPool {
    /// Waits up to `time` for `event`. Returns `None` on timeout.
    pub async fn timeout<T>(&self, time: Duration, event: impl Future<Output = T>) -> Option<T> {
        let deadline = Instant::now() + time;
        let mut event = pin!(event);
        let mut timer = None;

        poll_fn(|cx| {
            if let Poll::Ready(output) = event.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }

            let timer = timer.get_or_insert_with(|| self.acquire(deadline));
            timer.poll(cx).map(|()| None)
        })
        .await
    }

    fn acquire(&self, deadline: Instant) -> TimerGuard<'_> {
        let idle = self.idle.borrow_mut().pop();
        let mut sleep = idle.unwrap_or_else(|| Box::pin(tokio::time::sleep_until(deadline)));
        if sleep.deadline() > deadline || sleep.is_elapsed() {
            sleep.as_mut().reset(deadline);
        }

        TimerGuard {
            timers: self,
            sleep: Some(sleep),
            deadline,
        }
    }
}

/// A timer borrowed from the pool for the duration of one `timeout` call.
struct TimerGuard<'t> {
    timers: &'t TimerPool,
    /// The timer. It is `None` only after being returned to the pool.
    sleep: Option<Pin<Box<Sleep>>>,
    deadline: Instant,
}

impl TimerGuard<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(sleep) = &mut self.sleep else {
            return Poll::Ready(());
        };

        while sleep.as_mut().poll(cx).is_ready() {
            if sleep.deadline() >= self.deadline {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(self.deadline);
        }

        Poll::Pending
    }
}

impl Drop for TimerGuard<'_> {
    fn drop(&mut self) {
        let mut idle = self.timers.idle.borrow_mut();
        if idle.len() < MAX_IDLE_TIMERS {
            idle.extend(self.sleep.take());
        }
    }
}

#[cfg(test)]
mod tests;
