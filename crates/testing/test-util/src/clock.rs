//! Pauses tokio's clock for tests that use sockets.

use std::sync::mpsc::{SyncSender, sync_channel};

/// A guard that keeps the clock paused until it is dropped.
#[derive(Debug)]
pub struct PausedClockGuard {
    /// Keeps alive the blocking task that stops tokio from auto-advancing the clock. The task exits when this sender is
    /// dropped.
    _keep_paused_sender: SyncSender<()>,
}

/// Pauses tokio's clock, so that only [`tokio::time::advance`] moves it.
///
/// `#[tokio::test(start_paused = true)]` is not enough for tests with sockets. The runtime auto-advances the clock to
/// the next timer whenever all tasks are idle, including while bytes are in transit in the kernel. On a busy machine, a
/// connection can then hit a ten-minute idle timeout without any real delay. Only a running blocking task inhibits
/// auto-advance.
///
/// # Panics
///
/// Panics if called outside a current-thread runtime, or if the clock is already paused.
#[must_use]
#[expect(
    clippy::disallowed_methods,
    reason = "the task does no work; it only has to exist to stop tokio from auto-advancing"
)]
pub fn pause_clock() -> PausedClockGuard {
    tokio::time::pause();
    let (running, ended) = sync_channel::<()>(0);
    // Nothing is ever sent: the task exits when the sender is dropped.
    drop(tokio::task::spawn_blocking(move || ended.recv()));
    PausedClockGuard {
        _keep_paused_sender: running,
    }
}

#[cfg(test)]
mod tests {
    use super::pause_clock;
    use std::io::Write;
    use std::net::TcpListener;
    use tokio::io::AsyncReadExt;
    use tokio::time::{Duration, Instant, advance, timeout};

    #[tokio::test]
    async fn timeout_does_not_fire_while_waiting_for_slow_peer() {
        let _clock = pause_clock();
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback");
        let address = listener.local_addr().expect("bound");
        let peer = std::thread::Builder::new().spawn(move || {
            let (mut stream, _) = listener.accept().expect("accepts");
            // Long enough for the runtime to become idle.
            (0..10_000).for_each(|_| std::thread::yield_now());
            stream.write_all(b"!").expect("writes");
        });
        let mut stream = tokio::net::TcpStream::connect(address)
            .await
            .expect("connects");
        let read = timeout(Duration::from_secs(600), stream.read_u8())
            .await
            .expect("the timeout should not expire");
        assert_eq!(read.expect("reads"), b'!');
        peer.expect("the thread should start")
            .join()
            .expect("the thread should not panic");
    }

    #[tokio::test]
    async fn paused_clock_advances_by_requested_duration() {
        let _clock = pause_clock();
        let started = Instant::now();
        advance(Duration::from_secs(5)).await;
        assert_eq!(started.elapsed(), Duration::from_secs(5));
    }
}
