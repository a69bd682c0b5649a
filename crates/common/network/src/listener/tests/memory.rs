//! Tests that memory for partially received requests is limited across all connections, and that every connection still
//! makes progress (S03 in docs/internals/attacks.md).

use super::*;
use std::sync::atomic::AtomicUsize;

const MIB: usize = 1 << 20;
/// Number of connections whose half-sent frames together exceed the request memory.
const PARTIAL_FRAME_SENDER_COUNT: usize = 8;

#[derive(Default)]
pub(super) struct MemoryEventCounts {
    memory_waits: AtomicUsize,
    pub(super) slow_request_closes: AtomicUsize,
}

impl ConnectionObserver for MemoryEventCounts {
    fn request_memory_blocked(&self) {
        self.memory_waits.fetch_add(1, Ordering::Relaxed);
    }
    fn slow_request_closed(&self) {
        self.slow_request_closes.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns listener options with a maximum frame size of 1 MiB and only enough request memory for one frame of that
/// size.
fn low_request_memory() -> (ListenerOptions, Arc<RequestMemory>, Arc<MemoryEventCounts>) {
    let (memory, counts) = (
        RequestMemory::new(MIB),
        Arc::new(MemoryEventCounts::default()),
    );
    let request_memory = Arc::clone(&memory);
    let observer = Arc::clone(&counts) as Arc<dyn ConnectionObserver>;
    (
        ListenerOptions {
            request_bytes_max: MIB,
            request_memory,
            observer,
            ..test_listener_options()
        },
        memory,
        counts,
    )
}

/// Sends the start of a 900,000-byte frame.
async fn send_partial_frame(stream: &mut TcpStream, bytes: usize) {
    stream
        .write_all(&900_000_i32.to_be_bytes())
        .await
        .expect("writes");
    stream
        .write_all(&vec![b'e'; bytes])
        .await
        .expect("the data should fit in the socket buffers");
}

async fn wait_for_contention(memory: &RequestMemory) {
    while memory.waiter_count() == 0 {
        tokio::task::yield_now().await;
    }
}

async fn assert_echo_round_trip(stream: &mut TcpStream, bytes: usize) {
    let body = vec![b'e'; bytes];
    let (mut reader, mut writer) = stream.split();
    let frame = with_size_prefix(&body);
    let read = async {
        let size = reader.read_i32().await.expect("the size should be read");
        let mut back = vec![0; usize::try_from(size).expect("the size should not be negative")];
        reader
            .read_exact(&mut back)
            .await
            .expect("the body should be read");
        back
    };
    let (sent, back) = tokio::join!(writer.write_all(&frame), read);
    sent.expect("writes");
    assert!(
        back == body,
        "the echo of {bytes} bytes differs from the request"
    );
}

/// Covers attack S03 of `docs/internals/attacks.md`.
#[tokio::test(start_paused = true)]
async fn partial_frames_do_not_starve_other_connections() {
    let (options, memory, counts) = low_request_memory();
    with_listener(
        options,
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut stalled = Vec::new();
            for _ in 0..30 {
                let mut stream = running.connect().await;
                send_partial_frame(&mut stream, 100_000).await;
                stalled.push(stream);
            }
            wait_for_contention(&memory).await;
            let started = tokio::time::Instant::now();
            let mut small = running.connect().await;
            for bytes in [1, 100, 16_000] {
                assert_echo_round_trip(&mut small, bytes).await;
            }
            assert_eq!(
                started.elapsed().as_millis(),
                0,
                "a small request should not wait for memory"
            );
            assert!(
                memory.used_bytes() <= 2 * MIB,
                "{} bytes",
                memory.used_bytes()
            );
            let mut large = running.connect().await;
            assert_echo_round_trip(&mut large, 800_000).await;
            assert!(
                started.elapsed().as_secs() < 60,
                "the request took {:?}",
                started.elapsed()
            );
            let slow = counts.slow_request_closes.load(Ordering::Relaxed);
            assert!(
                slow > 0 && counts.memory_waits.load(Ordering::Relaxed) > 0,
                "{slow} slow connections were closed"
            );
            drop(stalled);
            while memory.used_bytes() > 0 {
                tokio::task::yield_now().await;
            }
        },
    )
    .await;
}

/// Covers attack S03 of `docs/internals/attacks.md`.
#[tokio::test(start_paused = true)]
async fn slow_sender_is_closed_only_if_other_connections_wait_for_memory() {
    let (options, memory, counts) = low_request_memory();
    with_listener(
        options,
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut slow = running.connect().await;
            send_partial_frame(&mut slow, 600_000).await;
            for _ in 0..60 {
                tokio::time::advance(Duration::from_secs(1)).await;
                slow.write_all(&[b'e'; 100])
                    .await
                    .expect("the connection should stay open while memory is uncontended");
            }
            let mut other = running.connect().await;
            let mut dripping = true;
            let drip = async {
                while dripping {
                    tokio::time::advance(Duration::from_secs(1)).await;
                    dripping = slow.write_all(&[b'e'; 100]).await.is_ok();
                }
            };
            tokio::join!(drip, assert_echo_round_trip(&mut other, 900_000));
            assert_eq!(
                (
                    counts.slow_request_closes.load(Ordering::Relaxed),
                    memory.waiter_count()
                ),
                (1, 0)
            );
        },
    )
    .await;
}

/// All frames must complete even if their partially received data together exceeds the memory limit, provided that no
/// client is slow.
/// Covers attack S03 of `docs/internals/attacks.md`.
#[tokio::test]
async fn concurrent_frames_complete_even_if_total_exceeds_memory_limit() {
    let (options, memory, counts) = low_request_memory();
    with_listener(
        options,
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut streams = Vec::new();
            for _ in 0..PARTIAL_FRAME_SENDER_COUNT {
                let mut stream = running.connect().await;
                send_partial_frame(&mut stream, 400_000).await;
                streams.push(stream);
            }
            wait_for_contention(&memory).await;
            let mut going = JoinSet::new();
            for mut stream in streams {
                let memory = Arc::clone(&memory);
                going.spawn_local(async move {
                    let (mut reader, mut writer) = stream.split();
                    let read = async {
                        let mut back = vec![0; 900_004];
                        reader
                            .read_exact(&mut back)
                            .await
                            .expect("a response should arrive");
                    };
                    let rest = vec![b'e'; 500_000];
                    let (sent, ()) = tokio::join!(writer.write_all(&rest), read);
                    sent.expect("writes");
                    assert!(
                        memory.used_bytes() <= 2 * MIB + 32 * 1024,
                        "{} bytes",
                        memory.used_bytes()
                    );
                });
            }
            let mut completed = 0;
            while let Some(ended) = going.join_next().await {
                ended.expect("the task should not panic");
                completed += 1;
            }
            assert_eq!(completed, PARTIAL_FRAME_SENDER_COUNT);
            while memory.used_bytes() > 0 {
                tokio::task::yield_now().await;
            }
            assert_eq!(counts.slow_request_closes.load(Ordering::Relaxed), 0);
            assert_eq!((memory.used_bytes(), memory.waiter_count()), (0, 0));
        },
    )
    .await;
}

#[tokio::test]
async fn connection_releases_request_memory_while_reading_is_paused() {
    let (options, memory, _) = low_request_memory();
    let options = ListenerOptions {
        max_pipelined_responses: 1,
        ..options
    };
    let service = Rc::new(ScriptedService::default());
    let gate = Rc::clone(&service.gate);
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            stream
                .write_all(&with_size_prefix(&[b'l'; 300_000]))
                .await
                .expect("writes");
            while service.call_count.get() == 0 || memory.used_bytes() > 0 {
                tokio::task::yield_now().await;
            }
            gate.open();
            assert_eq!(
                read_frame(&mut stream)
                    .await
                    .expect("a response should arrive")
                    .len(),
                300_000
            );
        },
    )
    .await;
}
