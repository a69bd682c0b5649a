use super::{MAX_IDLE_TIMERS, TimerPool};
use std::future::{pending, ready};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use tokio::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

fn idle_count(timers: &TimerPool) -> usize {
    timers.idle.borrow().len()
}

/// Completes after `time`.
async fn sleep_for(time: Duration) {
    assert_eq!(
        TimerPool::default().timeout(time, pending::<()>()).await,
        None
    );
}

/// Returns how long a wait takes to time out.
async fn measure_timeout(timers: &TimerPool, time: Duration) -> Duration {
    let start = Instant::now();
    assert_eq!(timers.timeout(time, pending::<()>()).await, None);
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn timeout_uses_new_deadline_when_timer_is_reused() {
    let timers = TimerPool::default();
    for time in [
        SECOND,
        3 * SECOND,
        30 * SECOND,
        SECOND / 2,
        SECOND,
        Duration::ZERO,
        SECOND,
    ] {
        assert_eq!(measure_timeout(&timers, time).await, time);
        // Reuse a timer that is still running from an earlier wait. Its deadline may be later or earlier than that of
        // the new wait.
        assert_eq!(
            timers.timeout(10 * SECOND, sleep_for(SECOND)).await,
            Some(())
        );
        assert_eq!(measure_timeout(&timers, time).await, time);
    }
    assert_eq!(
        idle_count(&timers),
        1,
        "each wait should reuse the same timer"
    );
}

#[tokio::test(start_paused = true)]
async fn running_timer_is_not_reset_for_later_deadline() {
    let timers = TimerPool::default();
    let start = Instant::now();
    for _ in 0..1_000 {
        timers
            .timeout(30 * SECOND, sleep_for(Duration::from_millis(1)))
            .await
            .expect("the event should happen before the timeout");
    }
    assert_eq!(idle_count(&timers), 1);
    assert_eq!(
        timers.idle.borrow()[0].deadline(),
        start + 30 * SECOND,
        "the timer should keep the first wait's deadline"
    );
}

#[tokio::test(start_paused = true)]
async fn event_that_is_already_ready_does_not_use_a_timer() {
    let timers = TimerPool::default();
    assert_eq!(timers.timeout(SECOND, ready(7)).await, Some(7));
    assert_eq!(idle_count(&timers), 0);
}

#[tokio::test(start_paused = true)]
async fn event_wins_when_it_coincides_with_timeout() {
    let timers = TimerPool::default();
    assert_eq!(timers.timeout(SECOND, sleep_for(SECOND)).await, Some(()));
}

#[tokio::test(start_paused = true)]
async fn pool_keeps_bounded_number_of_timers_after_many_concurrent_waits() {
    let timers = TimerPool::default();
    let mut cx = Context::from_waker(Waker::noop());
    {
        let mut waits: Vec<_> = (0..2 * MAX_IDLE_TIMERS)
            .map(|_| Box::pin(timers.timeout(SECOND, pending::<()>())))
            .collect();
        for wait in &mut waits {
            assert_eq!(wait.as_mut().poll(&mut cx), Poll::Pending);
        }
        assert_eq!(idle_count(&timers), 0);
    }
    assert_eq!(
        idle_count(&timers),
        MAX_IDLE_TIMERS,
        "canceled waits should return their timers to the pool"
    );
    let mut wait = pin!(timers.timeout(2 * SECOND, pending::<()>()));
    assert_eq!(wait.as_mut().poll(&mut cx), Poll::Pending);
    tokio::time::advance(SECOND + Duration::from_millis(1)).await;
    assert_eq!(
        wait.as_mut().poll(&mut cx),
        Poll::Pending,
        "a timer that fires too early should be reset"
    );
    tokio::time::advance(SECOND).await;
    assert_eq!(wait.as_mut().poll(&mut cx), Poll::Ready(None));
}
