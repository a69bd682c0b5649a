use super::{KEPT_MAX, TimerPool};
use std::future::{pending, ready};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use tokio::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

fn kept(timers: &TimerPool) -> usize {
    timers.kept.borrow().len()
}

/// Completes after `time`.
async fn after(time: Duration) {
    assert_eq!(TimerPool::default().within(time, pending::<()>()).await, None);
}

/// Returns how long a wait takes to time out.
async fn wait(timers: &TimerPool, time: Duration) -> Duration {
    let began = Instant::now();
    assert_eq!(timers.within(time, pending::<()>()).await, None);
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn wait_times_out_at_its_own_deadline_with_reused_timer() {
    let timers = TimerPool::default();
    for time in [SECOND, 3 * SECOND, 30 * SECOND, SECOND / 2, SECOND, Duration::ZERO, SECOND] {
        assert_eq!(wait(&timers, time).await, time);
        // Reuse a timer that is still running, with a deadline that is later or earlier than the wait's.
        assert_eq!(timers.within(10 * SECOND, after(SECOND)).await, Some(()));
        assert_eq!(wait(&timers, time).await, time);
    }
    assert_eq!(kept(&timers), 1, "each wait took the same timer");
}

#[tokio::test(start_paused = true)]
async fn running_timer_is_not_reset_for_later_deadline() {
    let timers = TimerPool::default();
    let began = Instant::now();
    for _ in 0..1_000 {
        timers.within(30 * SECOND, after(Duration::from_millis(1))).await.expect("it happens");
    }
    assert_eq!(kept(&timers), 1);
    assert_eq!(timers.kept.borrow()[0].deadline(), began + 30 * SECOND, "as the first wait has set it");
}

#[tokio::test(start_paused = true)]
async fn ready_event_takes_no_timer() {
    let timers = TimerPool::default();
    assert_eq!(timers.within(SECOND, ready(7)).await, Some(7));
    assert_eq!(kept(&timers), 0);
}

#[tokio::test(start_paused = true)]
async fn event_wins_tie_with_deadline() {
    let timers = TimerPool::default();
    assert_eq!(timers.within(SECOND, after(SECOND)).await, Some(()));
}

#[tokio::test(start_paused = true)]
async fn concurrent_waits_get_own_timers_and_pool_is_bounded() {
    let timers = TimerPool::default();
    let mut cx = Context::from_waker(Waker::noop());
    {
        let mut waits: Vec<_> = (0..2 * KEPT_MAX).map(|_| Box::pin(timers.within(SECOND, pending::<()>()))).collect();
        for wait in &mut waits {
            assert_eq!(wait.as_mut().poll(&mut cx), Poll::Pending);
        }
        assert_eq!(kept(&timers), 0);
    }
    assert_eq!(kept(&timers), KEPT_MAX, "given up as they were");
    let mut wait = pin!(timers.within(2 * SECOND, pending::<()>()));
    assert_eq!(wait.as_mut().poll(&mut cx), Poll::Pending);
    tokio::time::advance(SECOND + Duration::from_millis(1)).await;
    assert_eq!(wait.as_mut().poll(&mut cx), Poll::Pending, "fires too early, and is set anew");
    tokio::time::advance(SECOND).await;
    assert_eq!(wait.as_mut().poll(&mut cx), Poll::Ready(None));
}
