//! Tests of the limits that protect the node: idle timeouts, connection counts, and peers that do not read or do not
//! finish their requests.

use super::memory::MemoryEventCounts;
use super::*;
use crate::response_memory::ResponseMemory;
use std::collections::BTreeMap;

#[tokio::test(start_paused = true)]
async fn idle_connection_is_closed_unless_response_is_pending() {
    let service = Rc::new(ScriptedService::default());
    let gate = Rc::clone(&service.gate);
    let options = ListenerOptions {
        idle_max: Some(Duration::from_secs(600)),
        ..test_listener_options()
    };
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut idle = running.connect().await;
            let mut waiting = running.connect().await;
            waiting
                .write_all(&with_size_prefix(b"l"))
                .await
                .expect("writes");
            let started = tokio::time::Instant::now();
            assert!(is_closed(&mut idle).await);
            assert_eq!(started.elapsed().as_secs(), 600);
            gate.open();
            assert_eq!(
                read_frame(&mut waiting)
                    .await
                    .expect("the connection should still be open"),
                b"l"
            );
        },
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn activity_extends_idle_deadline() {
    with_listener(
        test_listener_options(),
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            let started = tokio::time::Instant::now();
            tokio::time::advance(Duration::from_secs(400)).await;
            stream
                .write_all(&with_size_prefix(b"e"))
                .await
                .expect("writes");
            assert_eq!(
                read_frame(&mut stream)
                    .await
                    .expect("a response should arrive"),
                b"e"
            );
            assert!(is_closed(&mut stream).await);
            assert_eq!(started.elapsed().as_secs(), 1000);
        },
    )
    .await;
}

/// Covers attack S03 of `docs/internals/attacks.md`.
#[tokio::test(start_paused = true)]
async fn connection_that_sends_frame_too_slowly_is_closed() {
    with_listener(
        test_listener_options(),
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            let started = tokio::time::Instant::now();
            stream
                .write_all(&(100 * 1024 * 1024_i32).to_be_bytes())
                .await
                .expect("writes");
            let mut minutes = 0;
            loop {
                tokio::time::advance(Duration::from_secs(60)).await;
                let closed =
                    tokio::time::timeout(Duration::from_millis(1), is_closed(&mut stream)).await;
                if closed == Ok(true) || stream.write_all(b"x").await.is_err() {
                    break;
                }
                minutes += 1;
                assert!(
                    minutes < 30,
                    "one byte per minute should not keep the connection open"
                );
            }
            assert!((600..720).contains(&started.elapsed().as_secs()));
        },
    )
    .await;
}

/// Covers attack S12 of `docs/internals/attacks.md`.
#[tokio::test]
async fn peer_that_never_reads_gets_backpressure() {
    let service = Rc::new(ScriptedService::default());
    let options = ListenerOptions {
        max_response_bytes: 200_000,
        ..test_listener_options()
    };
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            let flood: Vec<u8> = with_size_prefix(b"b").repeat(1000);
            stream
                .write_all(&flood)
                .await
                .expect("the data should fit in the socket buffers");
            let mut other = running.connect().await;
            for _ in 0..50 {
                other
                    .write_all(&with_size_prefix(b"e"))
                    .await
                    .expect("writes");
                read_frame(&mut other)
                    .await
                    .expect("other connections should be served");
            }
            let handled = service.call_count.get() - 50;
            assert!(
                handled < 400,
                "{handled} requests were handled for a peer that reads nothing"
            );
            for _ in 0..1000 {
                assert_eq!(
                    read_frame(&mut stream)
                        .await
                        .expect("a response should arrive")
                        .len(),
                    100_000
                );
            }
        },
    )
    .await;
}

/// Covers attack S12 of `docs/internals/attacks.md`.
#[tokio::test]
async fn pending_responses_per_connection_are_limited_to_max_pipelined() {
    let service = Rc::new(ScriptedService::default());
    let gate = Rc::clone(&service.gate);
    let options = ListenerOptions {
        max_pipelined_responses: 10,
        ..test_listener_options()
    };
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            stream
                .write_all(&with_size_prefix(b"l").repeat(1000))
                .await
                .expect("writes");
            let mut other = running.connect().await;
            for _ in 0..20 {
                other
                    .write_all(&with_size_prefix(b"e"))
                    .await
                    .expect("writes");
                read_frame(&mut other)
                    .await
                    .expect("other connections should be served");
            }
            assert_eq!(service.call_count.get(), 10 + 20);
            gate.open();
            for _ in 0..1000 {
                assert_eq!(
                    read_frame(&mut stream)
                        .await
                        .expect("a response should arrive"),
                    b"l"
                );
            }
        },
    )
    .await;
}

/// Ready responses count toward the byte limit even while they are blocked behind one that is not ready.
/// Covers attack S12 of `docs/internals/attacks.md`.
#[tokio::test]
async fn responses_queued_behind_pending_response_count_toward_byte_limit() {
    let service = Rc::new(ScriptedService::default());
    let gate = Rc::clone(&service.gate);
    let options = ListenerOptions {
        max_response_bytes: 250_000,
        ..test_listener_options()
    };
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            stream
                .write_all(&[with_size_prefix(b"l"), with_size_prefix(b"b").repeat(200)].concat())
                .await
                .expect("writes");
            let mut other = running.connect().await;
            for _ in 0..20 {
                other
                    .write_all(&with_size_prefix(b"e"))
                    .await
                    .expect("writes");
                read_frame(&mut other)
                    .await
                    .expect("other connections should be served");
            }
            assert_eq!(
                service.call_count.get(),
                1 + 3 + 20,
                "the third response should exceed the limit"
            );
            gate.open();
            assert_eq!(
                read_frame(&mut stream)
                    .await
                    .expect("a response should arrive"),
                b"l"
            );
            for _ in 0..200 {
                assert_eq!(
                    read_frame(&mut stream)
                        .await
                        .expect("a response should arrive")
                        .len(),
                    100_000
                );
            }
        },
    )
    .await;
}

/// Returns options with memory for 30 large responses across all connections, and small socket buffers.
fn low_response_memory() -> (ListenerOptions, Arc<ResponseMemory>) {
    let memory = ResponseMemory::new(30 * LARGE_RESPONSE_BYTES);
    let response_memory = Arc::clone(&memory);
    (
        ListenerOptions {
            response_memory,
            send_buffer_bytes: Some(4096),
            ..test_listener_options()
        },
        memory,
    )
}

/// The size of the test service's response to a frame that starts with `b`. `NON_READING_PEERS` is the number of
/// connections that never read their responses, and each of them sends `REQUESTS_PER_PEER` requests.
const LARGE_RESPONSE_BYTES: usize = 100_000;
const NON_READING_PEERS: usize = 60;
const REQUESTS_PER_PEER: usize = 20;

async fn connect_non_readers(running: &RunningListener) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..NON_READING_PEERS {
        let mut stream = running.connect().await;
        stream
            .write_all(&with_size_prefix(b"b").repeat(REQUESTS_PER_PEER))
            .await
            .expect("writes");
        streams.push(stream);
    }
    streams
}

/// The total size of unsent responses across all connections is limited.
/// Covers attack S12 of `docs/internals/attacks.md`.
#[tokio::test]
async fn unread_responses_are_bounded_across_connections() {
    let (options, memory) = low_response_memory();
    with_listener(
        options,
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut streams = connect_non_readers(&running).await;
            let mut other = running.connect().await;
            for _ in 0..50 {
                other
                    .write_all(&with_size_prefix(b"b"))
                    .await
                    .expect("writes");
                assert_eq!(
                    read_frame(&mut other)
                        .await
                        .expect("other connections should be served")
                        .len(),
                    LARGE_RESPONSE_BYTES
                );
            }
            // The memory limit may be exceeded by one response per connection, plus the responses that one connection
            // generates before its task yields.
            let bound = (30 + NON_READING_PEERS + 12) * (LARGE_RESPONSE_BYTES + 4);
            assert!(
                memory.used_bytes() <= bound,
                "{} bytes are in use, but the bound is {bound}",
                memory.used_bytes()
            );
            for stream in &mut streams {
                for _ in 0..REQUESTS_PER_PEER {
                    assert_eq!(
                        read_frame(stream)
                            .await
                            .expect("a response should arrive")
                            .len(),
                        LARGE_RESPONSE_BYTES
                    );
                }
            }
            drop(streams);
            while memory.used_bytes() > 0 {
                tokio::task::yield_now().await;
            }
        },
    )
    .await;
}

/// A connection whose peer never reads is closed soon after the response memory is exhausted, but stays open until
/// then.
/// Covers attack S12 of `docs/internals/attacks.md`.
#[tokio::test(start_paused = true)]
async fn non_reading_peer_is_closed_when_response_memory_is_exhausted() {
    let (options, memory) = low_response_memory();
    let closed = Arc::new(MemoryEventCounts::default());
    let options = ListenerOptions {
        observer: Arc::clone(&closed) as Arc<dyn ConnectionObserver>,
        ..options
    };
    with_listener(
        options,
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut one = running.connect().await;
            one.write_all(&with_size_prefix(b"b").repeat(REQUESTS_PER_PEER))
                .await
                .expect("writes");
            while memory.used_bytes() == 0 {
                tokio::task::yield_now().await;
            }
            tokio::time::advance(Duration::from_secs(60)).await;
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            assert_eq!(
                closed.slow_request_closes.load(Ordering::Relaxed),
                0,
                "no connection should be closed with only {} bytes in use",
                memory.used_bytes()
            );
            let _deaf = connect_non_readers(&running).await;
            let started = tokio::time::Instant::now();
            while closed.slow_request_closes.load(Ordering::Relaxed) == 0 {
                tokio::time::advance(Duration::from_millis(500)).await;
                assert!(
                    started.elapsed().as_secs() < 60,
                    "no connection was closed, and {} bytes are in use",
                    memory.used_bytes()
                );
            }
        },
    )
    .await;
}

/// A connection must not be closed for having unread responses if they are queued behind a response that is not ready
/// yet, because the client cannot read them.
/// Covers attack S12 of `docs/internals/attacks.md`.
#[tokio::test(start_paused = true)]
async fn peer_is_not_closed_while_its_responses_wait_behind_a_pending_one() {
    let (options, _) = low_response_memory();
    let closed = Arc::new(MemoryEventCounts::default());
    let options = ListenerOptions {
        observer: Arc::clone(&closed) as Arc<dyn ConnectionObserver>,
        ..options
    };
    let service = Rc::new(ScriptedService::default());
    let gate = Rc::clone(&service.gate);
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut waiting = running.connect().await;
            waiting
                .write_all(&[with_size_prefix(b"l"), with_size_prefix(b"b")].concat())
                .await
                .expect("writes");
            while service.call_count.get() < 2 {
                tokio::task::yield_now().await;
            }
            let _deaf = connect_non_readers(&running).await;
            while closed.slow_request_closes.load(Ordering::Relaxed) == 0 {
                tokio::time::advance(Duration::from_millis(500)).await;
            }
            gate.open();
            assert_eq!(
                read_frame(&mut waiting)
                    .await
                    .expect("a response should arrive"),
                b"l"
            );
            assert_eq!(
                read_frame(&mut waiting)
                    .await
                    .expect("a response should arrive")
                    .len(),
                LARGE_RESPONSE_BYTES
            );
        },
    )
    .await;
}

/// A few bytes of pipelined requests can cause a lot of work. Other connections on the same event loop must get to run
/// between those requests.
/// Covers attack S16 of `docs/internals/attacks.md`.
#[tokio::test]
async fn connection_with_many_pipelined_requests_yields_to_other_connections() {
    const PIPELINED_REQUESTS: usize = 200;
    let service = Rc::new(ScriptedService::default());
    with_listener(
        test_listener_options(),
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut other = running.connect().await;
            let mut busy = [running.connect().await, running.connect().await];
            for stream in &mut busy {
                stream
                    .write_all(&with_size_prefix(b"w").repeat(PIPELINED_REQUESTS))
                    .await
                    .expect("writes");
            }
            while service.call_count.get() == 0 {
                tokio::task::yield_now().await;
            }
            other
                .write_all(&with_size_prefix(b"e"))
                .await
                .expect("writes");
            assert_eq!(
                read_frame(&mut other)
                    .await
                    .expect("a response should arrive"),
                b"e"
            );
            let before = service.call_count.get();
            assert!(
                before < PIPELINED_REQUESTS / 4,
                "{before} requests were handled before another connection's only request"
            );
            for stream in &mut busy {
                for _ in 0..PIPELINED_REQUESTS {
                    assert_eq!(
                        read_frame(stream).await.expect("a response should arrive"),
                        b"w"
                    );
                }
            }
        },
    )
    .await;
}

/// Covers attack S13 of `docs/internals/attacks.md`.
#[tokio::test]
async fn per_ip_connection_limit_is_enforced() {
    let limits = QuotaLimits {
        max_connections_per_ip: 2,
        per_ip_overrides: BTreeMap::new(),
        ..QuotaLimits::default()
    };
    let quotas = ConnectionQuotas::new(limits);
    let options = ListenerOptions::new("TEST", Arc::clone(&quotas));
    with_listener(
        options,
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let first = running.connect().await;
            let mut second = running.connect().await;
            second
                .write_all(&with_size_prefix(b"e"))
                .await
                .expect("writes");
            read_frame(&mut second)
                .await
                .expect("a response should arrive");
            assert!(is_closed(&mut running.connect().await).await);
            drop(first);
            while quotas.connection_count() > 1 {
                tokio::task::yield_now().await;
            }
            let mut third = running.connect().await;
            third
                .write_all(&with_size_prefix(b"e"))
                .await
                .expect("writes");
            assert_eq!(
                read_frame(&mut third)
                    .await
                    .expect("a response should arrive"),
                b"e"
            );
        },
    )
    .await;
}

/// The memory cost of an idle connection is the size of its task's future, which contains every value that is held
/// across an `await`.
/// Covers attack S13 of `docs/internals/attacks.md`.
#[test]
fn connection_future_is_at_most_2_kib() {
    fn future_size_bytes<F>(
        _: impl Fn(Transport, ConnectionInfo, ConnectionResources<ScriptedService>) -> F,
    ) -> usize {
        size_of::<F>()
    }
    let bytes = future_size_bytes(connection::run::<ScriptedService>);
    assert!(bytes <= 2048, "{bytes} bytes");
}
