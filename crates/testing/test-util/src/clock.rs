//! tokio's clock, stopped for tests that use sockets.

use std::sync::mpsc::{SyncSender, sync_channel};

/// The clock stands as long as this lives.
#[derive(Debug)]
pub struct StoppedClock {
    /// The blocking task waits for its end.
    _running: SyncSender<()>,
}

/// Stops tokio's clock: from now on only [`tokio::time::advance`] moves it.
///
/// `#[tokio::test(start_paused = true)]` does not do for tests with sockets. There the runtime moves the clock to the
/// next timer whenever no task can go on, and that is also so while bytes are on their way through the kernel. That
/// takes no time on an idle machine and some on a busy one, and then a connection is closed for ten minutes of silence
/// that never were. Only a blocking task keeps the runtime from it.
///
/// # Panics
/// Outside of a runtime with one thread, and when the clock is paused already.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "no work is done there: it exists, which is all that tokio looks at")]
pub fn stop_clock() -> StoppedClock {
    tokio::time::pause();
    let (running, ended) = sync_channel::<()>(0);
    // Nothing is ever sent: it ends when the sender is dropped.
    drop(tokio::task::spawn_blocking(move || ended.recv()));
    StoppedClock { _running: running }
}

#[cfg(test)]
mod tests {
    use super::stop_clock;
    use std::io::Write;
    use std::net::TcpListener;
    use tokio::io::AsyncReadExt;
    use tokio::time::{Duration, Instant, advance, timeout};

    #[tokio::test]
    async fn a_deadline_does_not_pass_while_a_peer_takes_its_time() {
        let _clock = stop_clock();
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback");
        let address = listener.local_addr().expect("bound");
        let peer = std::thread::Builder::new().spawn(move || {
            let (mut stream, _) = listener.accept().expect("accepts");
            // Long enough for the runtime to find that there is nothing to do.
            (0..10_000).for_each(|_| std::thread::yield_now());
            stream.write_all(b"!").expect("writes");
        });
        let mut stream = tokio::net::TcpStream::connect(address).await.expect("connects");
        let read = timeout(Duration::from_secs(600), stream.read_u8()).await.expect("no ten minutes have passed");
        assert_eq!(read.expect("reads"), b'!');
        peer.expect("a thread").join().expect("no panic");
    }

    #[tokio::test]
    async fn it_moves_as_far_as_it_is_told() {
        let _clock = stop_clock();
        let begun = Instant::now();
        advance(Duration::from_secs(5)).await;
        assert_eq!(begun.elapsed(), Duration::from_secs(5));
    }
}
