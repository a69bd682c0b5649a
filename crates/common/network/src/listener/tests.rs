//! Listener tests with real loopback sockets and a small test service. The first byte of each frame selects the
//! service's behavior.

use super::*;
use crate::quotas::{ConnectionQuotas, QuotaLimits};
use crate::request_memory::RequestMemory;
use crate::service::{
    ConnectionContext, ConnectionObserver, FileSplice, OffloadedSend, OutgoingResponse,
    PrefetchFuture, Reply, SendFile,
};
use crate::shutdown::ShutdownTrigger;
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::os::fd::{AsFd, BorrowedFd};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::LocalSet;

mod files;
mod limits;
mod memory;
mod tls;

/// A file range and its position in a response.
type PositionedFileRange = (usize, Arc<dyn SendFile>, u64, usize);

/// A test service whose behavior is selected by the first byte of each frame:
///
/// - `e`: echo the frame.
/// - `l`: echo the frame after the test opens the gate.
/// - `n`: send no response.
/// - `c`: close the connection.
/// - `f`: respond with file ranges.
/// - `b`: respond with a large body.
/// - `w`: echo the frame after doing CPU-bound work.
#[derive(Default)]
struct ScriptedService {
    call_count: Cell<usize>,
    /// The number of frames that were handled while a later frame was already buffered.
    pipelined_calls: Cell<usize>,
    gate: Rc<Gate>,
    /// The file ranges to include in the response to a frame that starts with `f`. The rest of that response's bytes
    /// are in `header`.
    files: RefCell<Vec<PositionedFileRange>>,
    header: RefCell<Vec<u8>>,
    prefetch_count: Cell<usize>,
    prefetch_gate: Option<Rc<Gate>>,
    /// The number of sends offloaded so far. Every third send is canceled, and the others wait for `offload_gate` to
    /// open.
    offload_count: Cell<usize>,
    offload_gate: Rc<Gate>,
    /// The certificate subject of each connection.
    cert_subjects: RefCell<Vec<Option<String>>>,
}

/// Blocks futures until it is opened.
#[derive(Default)]
struct Gate {
    is_open: Cell<bool>,
    changed: Notify,
    dropped_waiters: Cell<usize>,
}

impl Gate {
    fn open(&self) {
        self.is_open.set(true);
        self.changed.notify_waiters();
    }

    async fn wait_until_open(self: Rc<Self>) {
        struct CountDrop(Rc<Gate>);
        impl Drop for CountDrop {
            fn drop(&mut self) {
                self.0.dropped_waiters.set(self.0.dropped_waiters.get() + 1);
            }
        }
        let _count = CountDrop(Rc::clone(&self));
        while !self.is_open.get() {
            self.changed.notified().await;
        }
    }
}

impl Service for ScriptedService {
    type Session = ();

    fn create_session(&self, peer: &ConnectionInfo) {
        let subject = peer
            .certificate
            .as_ref()
            .and_then(|certificate| auth::certificate_subject(certificate));
        self.cert_subjects.borrow_mut().push(subject);
    }

    fn call(&self, cx: &mut ConnectionContext<()>, frame: &[u8]) -> Reply {
        self.call_count.set(self.call_count.get() + 1);
        self.pipelined_calls
            .set(self.pipelined_calls.get() + usize::from(cx.has_next_frame));
        let echo = OutgoingResponse::from_bytes(with_size_prefix(frame));
        match frame[0] {
            b'e' => Reply::Ready(echo),
            b'w' => {
                burn_cpu();
                Reply::Ready(echo)
            }
            b'b' => Reply::Ready(OutgoingResponse::from_bytes(with_size_prefix(&vec![
                b'b';
                100_000
            ]))),
            b'l' => {
                let gate = Rc::clone(&self.gate);
                Reply::Deferred(Box::pin(async move {
                    gate.wait_until_open().await;
                    Some(echo)
                }))
            }
            b'n' => Reply::NoResponse,
            b'f' => Reply::Ready(OutgoingResponse {
                files: self.files.borrow().iter().map(to_file_splice).collect(),
                ..OutgoingResponse::from_bytes(self.header.borrow().clone())
            }),
            _ => Reply::Close("scripted close".to_owned()),
        }
    }

    fn prefetch(&self, _: &Arc<dyn SendFile>, _: u64, _: usize) -> Option<PrefetchFuture> {
        self.prefetch_count.set(self.prefetch_count.get() + 1);
        let gate = Rc::clone(self.prefetch_gate.as_ref()?);
        Some(Box::pin(gate.wait_until_open()))
    }

    fn offload_send(&self, send: OffloadedSend) -> Option<tokio::task::JoinHandle<usize>> {
        self.offload_count.set(self.offload_count.get() + 1);
        let gate = Rc::clone(&self.offload_gate);
        let sending = tokio::task::spawn_local(async move {
            gate.wait_until_open().await;
            send()
        });
        if self.offload_count.get().is_multiple_of(3) {
            sending.abort();
        }
        Some(sending)
    }
}

/// Uses the CPU for longer than a connection may run without yielding. Each step of the computation depends on the
/// previous result, so the compiler cannot shorten it.
fn burn_cpu() {
    let steps = (0..300_000_u64).fold(1_u64, |at, _| {
        std::hint::black_box(at.wrapping_mul(6_364_136_223_846_793_005) ^ at >> 29)
    });
    assert_ne!(steps, 0);
}

fn to_file_splice((at, file, position, len): &PositionedFileRange) -> FileSplice {
    FileSplice {
        insert_at: *at,
        file: Arc::clone(file),
        position: *position,
        len: *len,
    }
}

fn with_size_prefix(body: &[u8]) -> Vec<u8> {
    let mut bytes = i32::try_from(body.len())
        .expect("the frame length should fit in an i32")
        .to_be_bytes()
        .to_vec();
    bytes.extend_from_slice(body);
    bytes
}

async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let len = stream.read_i32().await?;
    let mut body = vec![0; usize::try_from(len).expect("the size should not be negative")];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

async fn is_closed(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 1]).await {
        Ok(0) => true,
        Ok(_) => false,
        Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
    }
}

fn test_listener_options() -> ListenerOptions {
    ListenerOptions::new("TEST", ConnectionQuotas::new(QuotaLimits::default()))
}

/// A running listener with two connection loops, both on the test's thread.
struct RunningListener {
    address: SocketAddr,
    shutdown_trigger: ShutdownTrigger,
    join_handle: tokio::task::JoinHandle<()>,
}

impl RunningListener {
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address)
            .await
            .expect("the listener should accept the connection")
    }
}

async fn with_listener<F: Future>(
    options: ListenerOptions,
    service: Rc<ScriptedService>,
    test: impl FnOnce(RunningListener) -> F,
) -> F::Output {
    LocalSet::new()
        .run_until(async move {
            let listener = Listener::bind(
                "127.0.0.1:0".parse().expect("the address should parse"),
                options,
            )
            .expect("loopback");
            let address = listener.local_addr().expect("bound");
            let (shutdown_trigger, shutdown) = ShutdownTrigger::new();
            let (acceptor, loops) = listener.split(2);
            let mut tasks = JoinSet::new();
            let signal = shutdown.clone();
            tasks.spawn_local(async move { acceptor.run(signal).await.expect("accepts") });
            for connection_loop in loops {
                tasks.spawn_local(connection_loop.run(Rc::clone(&service), shutdown.clone()));
            }
            let join_handle =
                tokio::task::spawn_local(async move { while tasks.join_next().await.is_some() {} });
            test(RunningListener {
                address,
                shutdown_trigger,
                join_handle,
            })
            .await
        })
        .await
}

#[test]
fn tcp_pacing_is_disabled_only_for_local_connections() {
    let socket = || {
        socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)
            .expect("the socket should be created")
    };
    let name = |socket: &socket2::Socket| {
        socket
            .tcp_congestion()
            .expect("the congestion control should be readable")
    };
    // If the congestion control algorithm is not BBR, the socket does not pace its segments, so `disable_pacing` must
    // leave it unchanged.
    let (plain, paced) = (socket(), socket());
    plain
        .set_tcp_congestion(UNPACED_CONGESTION_CONTROL)
        .expect("every kernel should support this algorithm");
    assert_eq!(disable_pacing(&plain), None);
    if paced
        .set_tcp_congestion(BBR_CONGESTION_CONTROL_PREFIX)
        .is_ok()
    {
        assert_eq!(
            disable_pacing(&paced).as_deref(),
            Some(BBR_CONGESTION_CONTROL_PREFIX)
        );
        assert!(name(&paced).starts_with(UNPACED_CONGESTION_CONTROL));
    }
    let local = "10.0.0.1:9092".parse().expect("the address should parse");
    for (remote, expected) in [
        ("127.0.0.1:5", true),
        ("10.0.0.1:5", true),
        ("[::ffff:10.0.0.1]:5", true),
        ("[::1]:5", true),
        ("10.0.0.2:5", false),
        ("[2001:db8::1]:5", false),
    ] {
        assert_eq!(
            is_local(
                to_canonical_addr(remote.parse().expect("the address should parse")),
                local
            ),
            expected,
            "{remote}"
        );
    }
}

#[test]
fn reserve_wildcard_binds_ipv6_and_ipv4() {
    let listener = Listener::bind_wildcard_without_listening(0, test_listener_options())
        .expect("a free port should be reserved");
    listener
        .listen_handle()
        .and_then(ReservedSocket::listen)
        .expect("listening");
    let bound = listener.local_addr().expect("bound");
    assert!(bound.ip().is_unspecified());
    let mut reached = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, bound.port()))];
    // A machine without IPv6 has no ::1 to bind to.
    if std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        reached.push((Ipv6Addr::LOCALHOST, bound.port()).into());
    }
    for address in reached {
        std::net::TcpStream::connect(address).unwrap_or_else(|error| panic!("{address}: {error}"));
    }
    let in_use = Listener::bind_wildcard_without_listening(bound.port(), test_listener_options())
        .err()
        .expect("the port should already be in use");
    assert_eq!(in_use.kind(), io::ErrorKind::AddrInUse);
}

#[test]
fn falls_back_to_ipv4_only_if_ipv6_is_unavailable() {
    let is_unavailable = |errno: rustix::io::Errno| is_ipv6_unavailable(&errno.into());
    assert!(
        is_unavailable(rustix::io::Errno::AFNOSUPPORT)
            && is_unavailable(rustix::io::Errno::ADDRNOTAVAIL)
    );
    assert!(
        !is_unavailable(rustix::io::Errno::ADDRINUSE)
            && !is_unavailable(rustix::io::Errno::MFILE)
            && !is_unavailable(rustix::io::Errno::ACCESS)
    );
}

#[tokio::test]
async fn responses_keep_request_order_when_one_is_delayed() {
    let service = Rc::new(ScriptedService::default());
    let gate = Rc::clone(&service.gate);
    with_listener(
        test_listener_options(),
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            let bodies: Vec<Vec<u8>> = vec![
                b"e1".into(),
                b"l2".into(),
                b"n3".into(),
                b"e4".into(),
                b"l5".into(),
                b"e6".into(),
            ];
            stream
                .write_all(
                    &bodies
                        .iter()
                        .flat_map(|body| with_size_prefix(body))
                        .collect::<Vec<_>>(),
                )
                .await
                .expect("writes");
            assert_eq!(
                read_frame(&mut stream)
                    .await
                    .expect("a response should arrive"),
                b"e1"
            );
            while service.call_count.get() < 6 {
                tokio::task::yield_now().await;
            }
            assert!(
                stream.try_read(&mut [0; 1]).is_err(),
                "no response should overtake the delayed one"
            );
            assert_eq!(
                service.pipelined_calls.get(),
                5,
                "every frame but the last should have a later one buffered"
            );
            gate.open();
            for expected in [&b"l2"[..], b"e4", b"l5", b"e6"] {
                assert_eq!(
                    read_frame(&mut stream)
                        .await
                        .expect("a response should arrive"),
                    expected
                );
            }
        },
    )
    .await;
}

#[tokio::test]
async fn frame_split_across_reads_at_any_byte_is_reassembled() {
    with_listener(
        test_listener_options(),
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let bytes: Vec<u8> = [
                with_size_prefix(b"e-first"),
                with_size_prefix(b"e-second-one"),
                with_size_prefix(b"e3"),
            ]
            .concat();
            for split in 0..=bytes.len() {
                let mut stream = running.connect().await;
                stream
                    .set_nodelay(true)
                    .expect("the socket option should be set");
                stream.write_all(&bytes[..split]).await.expect("writes");
                // Complete a round trip on another connection served by the same thread. This ensures that the server
                // has read the first part of the split frame.
                let mut other = running.connect().await;
                other
                    .write_all(&with_size_prefix(b"e"))
                    .await
                    .expect("writes");
                read_frame(&mut other)
                    .await
                    .expect("a response should arrive");
                stream.write_all(&bytes[split..]).await.expect("writes");
                for expected in [&b"e-first"[..], b"e-second-one", b"e3"] {
                    assert_eq!(
                        read_frame(&mut stream)
                            .await
                            .expect("a response should arrive"),
                        expected,
                        "split at {split}"
                    );
                }
            }
        },
    )
    .await;
}

#[tokio::test]
async fn frames_larger_than_buffer_are_echoed_intact() {
    with_listener(
        test_listener_options(),
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            for len in [
                1, 100, 16_379, 16_380, 16_381, 65_536, 300_000, 3_000_000, 5, 70_000,
            ] {
                let body: Vec<u8> = std::iter::once(b'e')
                    .chain((1..len).map(|i| (i % 251) as u8))
                    .collect();
                let (mut reader, mut writer) = stream.split();
                let bytes = with_size_prefix(&body);
                let read = async {
                    let size = reader.read_i32().await.expect("the size should be read");
                    let mut back =
                        vec![0; usize::try_from(size).expect("the size should not be negative")];
                    reader
                        .read_exact(&mut back)
                        .await
                        .expect("the body should be read");
                    back
                };
                let (sent, back) = tokio::join!(writer.write_all(&bytes), read);
                sent.expect("writes");
                assert!(
                    back == body,
                    "the echo of {len} bytes differs from the request"
                );
            }
        },
    )
    .await;
}

/// Covers attack S02 of `docs/internals/attacks.md`.
#[tokio::test]
async fn invalid_frame_size_closes_only_its_connection() {
    let options = ListenerOptions {
        request_bytes_max: 1000,
        ..test_listener_options()
    };
    with_listener(
        options,
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let mut good = running.connect().await;
            for size in [
                0,
                -1,
                i32::MIN,
                1001,
                i32::MAX,
                i32::from_be_bytes(*b"GET "),
            ] {
                let mut bad = running.connect().await;
                bad.write_all(
                    &[
                        with_size_prefix(b"e-before"),
                        size.to_be_bytes().to_vec(),
                        b"e / HTTP".to_vec(),
                    ]
                    .concat(),
                )
                .await
                .expect("writes");
                assert_eq!(
                    read_frame(&mut bad)
                        .await
                        .expect("the earlier response should arrive"),
                    b"e-before"
                );
                assert!(is_closed(&mut bad).await, "size {size}");
                good.write_all(&with_size_prefix(b"e"))
                    .await
                    .expect("writes");
                assert_eq!(
                    read_frame(&mut good)
                        .await
                        .expect("a response should arrive"),
                    b"e"
                );
            }
        },
    )
    .await;
}

#[tokio::test]
async fn rejected_frame_closes_connection_after_earlier_responses() {
    let service = Rc::new(ScriptedService::default());
    let gate = Rc::clone(&service.gate);
    with_listener(
        test_listener_options(),
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            stream
                .write_all(
                    &[
                        with_size_prefix(b"l1"),
                        with_size_prefix(b"e2"),
                        with_size_prefix(b"c"),
                        with_size_prefix(b"e4"),
                    ]
                    .concat(),
                )
                .await
                .expect("writes");
            while service.call_count.get() < 3 {
                tokio::task::yield_now().await;
            }
            gate.open();
            assert_eq!(
                read_frame(&mut stream)
                    .await
                    .expect("a response should arrive"),
                b"l1"
            );
            assert_eq!(
                read_frame(&mut stream)
                    .await
                    .expect("a response should arrive"),
                b"e2"
            );
            assert!(is_closed(&mut stream).await);
            assert_eq!(
                service.call_count.get(),
                3,
                "no later frame should be handled"
            );
        },
    )
    .await;
}

#[tokio::test]
async fn disconnect_frees_connection_slot_and_drops_pending_responses() {
    let service = Rc::new(ScriptedService::default());
    let options = test_listener_options();
    let quotas = Arc::clone(&options.quotas);
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            stream
                .write_all(&[with_size_prefix(b"l1"), with_size_prefix(b"l2")].concat())
                .await
                .expect("writes");
            while service.call_count.get() < 2 {
                tokio::task::yield_now().await;
            }
            assert_eq!(quotas.connection_count(), 1);
            drop(stream);
            while service.gate.dropped_waiters.get() < 2 || quotas.connection_count() > 0 {
                tokio::task::yield_now().await;
            }
        },
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_finishes_only_requests_already_in_flight() {
    let service = Rc::new(ScriptedService::default());
    let gate = Rc::clone(&service.gate);
    with_listener(
        test_listener_options(),
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            let mut idle = running.connect().await;
            stream
                .write_all(&with_size_prefix(b"l1"))
                .await
                .expect("writes");
            while service.call_count.get() < 1 {
                tokio::task::yield_now().await;
            }
            running.shutdown_trigger.start(Duration::from_secs(5));
            assert!(is_closed(&mut idle).await);
            stream
                .write_all(&with_size_prefix(b"e-too-late"))
                .await
                .expect("writes");
            gate.open();
            assert_eq!(
                read_frame(&mut stream)
                    .await
                    .expect("the in-flight response should arrive"),
                b"l1"
            );
            assert!(is_closed(&mut stream).await);
            running
                .join_handle
                .await
                .expect("the task should not panic");
            assert_eq!(service.call_count.get(), 1);
        },
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_drops_unfinished_responses_when_grace_period_ends() {
    let service = Rc::new(ScriptedService::default());
    with_listener(
        test_listener_options(),
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            stream
                .write_all(&with_size_prefix(b"l1"))
                .await
                .expect("writes");
            while service.call_count.get() < 1 {
                tokio::task::yield_now().await;
            }
            let started = tokio::time::Instant::now();
            running.shutdown_trigger.start(Duration::from_secs(5));
            running
                .join_handle
                .await
                .expect("the task should not panic");
            assert_eq!(started.elapsed().as_secs(), 5);
            assert_eq!(service.gate.dropped_waiters.get(), 1);
        },
    )
    .await;
}
