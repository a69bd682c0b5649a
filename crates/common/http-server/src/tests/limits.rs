//! Tests that a client that exceeds a limit gets an error response while other clients are still served.

use crate::connections::{
    FIRST_REQUEST_TIMEOUT, IDLE_TIMEOUT, OVER_LIMIT_CONNECTION_SLACK, WRITE_TIMEOUT,
};
use crate::request::{BODY_TIMEOUT, REQUEST_BYTES};
use crate::{
    Body, Listener, ListenerLimits, ListenerOptions, MemoryBudget, Request, Response, serve,
};
use axum::Router;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::{LocalSet, spawn_local};

const CONNECTIONS_PER_ADDRESS: usize = 4;
const MEMORY_BYTES_PER_CLIENT: usize = 4 << 20;

/// The request handler of the test server. It uses the query string as the user name. `/wait` never responds, and
/// `/large` sends a response larger than the socket buffers.
async fn handle_test_request(request: Request) -> Response {
    if !request.query().is_empty()
        && let Err(rejected) = request.set_authenticated(Some(request.query().into()))
    {
        return rejected.into();
    }
    match (request.read_body().await, request.path()) {
        (Err(rejected), _) => rejected.into(),
        (_, "/wait") => std::future::pending().await,
        (_, "/large") => Response {
            status: 200,
            content_type: None,
            body: Body::from("x".repeat(32 << 20)),
        },
        (_, "/detach") => {
            spawn_local(async move { (std::future::pending::<()>().await, request) });
            Response::text(202, "")
        }
        (_, "/stream") => {
            let (sender, body) = Body::streamed();
            spawn_local(async move {
                while sender
                    .send(vec![0; MEMORY_BYTES_PER_CLIENT / 16].into())
                    .await
                    .is_ok()
                {}
            });
            Response {
                status: 200,
                content_type: None,
                body,
            }
        }
        (Ok(body), _) => Response::text(200, &body.len().to_string()),
    }
}

struct TestServer {
    address: SocketAddr,
    memory: Arc<MemoryBudget>,
}

async fn with_server(test: impl AsyncFnOnce(TestServer)) {
    let memory = MemoryBudget::new(4 * MEMORY_BYTES_PER_CLIENT);
    let limits = ListenerLimits {
        connections: 6,
        max_connections_per_address: CONNECTIONS_PER_ADDRESS,
        memory: memory.clone(),
    };
    let listener = Listener::open(
        "127.0.0.1:0",
        &ListenerOptions {
            limits,
            ..ListenerOptions::default()
        },
    )
    .unwrap();
    let server = TestServer {
        address: listener.address(),
        memory,
    };
    let run = async {
        spawn_local(serve(listener, Router::new().fallback(handle_test_request)));
        test(server).await;
    };
    LocalSet::new().run_until(run).await;
}

impl TestServer {
    /// Connects to the test server from the source address `127.0.0.<host>`, so that tests can act as different
    /// clients.
    async fn connect(&self, host: u8) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        socket.connect(self.address).await.unwrap()
    }

    /// Sends a POST request with `body` and a `Content-Length` of `length`.
    async fn send(&self, host: u8, target: &str, length: usize, body: &[u8]) -> TcpStream {
        let mut stream = self.connect(host).await;
        let head = format!(
            "POST {target} HTTP/1.1\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
        );
        stream
            .write_all(&[head.as_bytes(), body].concat())
            .await
            .unwrap();
        stream
    }

    async fn request_status(&self, host: u8, target: &str, body: &[u8]) -> u16 {
        read_status_code(&mut self.send(host, target, body.len(), body).await).await
    }

    async fn wait_for_memory(&self, is_reached: impl Fn(usize) -> bool) {
        let reached = async {
            while !is_reached(self.memory.used_bytes()) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(600), reached)
            .await
            .expect("the memory in use should change");
    }
}

async fn read_status_code(stream: &mut TcpStream) -> u16 {
    let mut line = [0; 12];
    stream.read_exact(&mut line).await.unwrap();
    std::str::from_utf8(&line[9..]).unwrap().parse().unwrap()
}

async fn is_closed(stream: &mut TcpStream) -> bool {
    matches!(stream.read(&mut [0]).await, Ok(0) | Err(_))
}

/// Advances the clock far enough for `timeout` to expire and for the listener's next deadline check to run.
async fn advance_past(timeout: Duration) {
    tokio::time::pause();
    for _ in 0..timeout.as_secs() + 3 {
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::task::yield_now().await;
    }
    tokio::time::resume();
}

#[tokio::test]
async fn body_size_is_limited_before_authentication() {
    with_server(async |server| {
        assert_eq!(server.request_status(1, "/", &[b'x'; 16 << 10]).await, 200);
        // The server discards the rest of an oversized body, so the client can finish sending and then read the error.
        assert_eq!(
            server.request_status(1, "/", &vec![b'x'; 8 << 20]).await,
            413
        );
        assert_eq!(
            server
                .request_status(1, "/?alice", &vec![b'x'; 256 << 10])
                .await,
            200
        );
    })
    .await;
}

#[tokio::test]
async fn json_body_too_large_to_parse_in_memory_is_rejected() {
    with_server(async |server| {
        assert_eq!(
            server.request_status(1, "/?alice", &[b','; 64 << 10]).await,
            413
        )
    })
    .await;
}

#[tokio::test]
async fn one_user_cannot_exhaust_shared_memory_budget() {
    with_server(async |server| {
        let body = vec![b'x'; MEMORY_BYTES_PER_CLIENT / 3];
        let pending = server.send(1, "/wait?alice", body.len(), &body).await;
        server
            .wait_for_memory(|used| used == REQUEST_BYTES + 2 * body.len())
            .await;
        assert_eq!(server.request_status(1, "/?alice", &body).await, 429);
        assert_eq!(server.request_status(1, "/?bob", &body).await, 200);
        drop(pending);
        server.wait_for_memory(|used| used == 0).await;
        assert_eq!(server.request_status(1, "/?alice", &body).await, 200);
    })
    .await;
}

#[tokio::test]
async fn idle_connections_do_not_block_new_connections() {
    with_server(async |server| {
        let mut other = server.connect(2).await;
        let mut idle = Vec::new();
        for index in 0..3 * OVER_LIMIT_CONNECTION_SLACK {
            // Open idle connections of two kinds: those that send nothing, and those that have not finished sending a
            // request body. The latter also count as idle, because their clients are not authenticated.
            idle.push(if index % 2 == 0 {
                server.connect(1).await
            } else {
                server.send(1, "/", 100, b"x").await
            });
        }
        assert_eq!(server.request_status(1, "/", b"").await, 200);
        assert!(is_closed(&mut idle[0]).await);
        other.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert_eq!(read_status_code(&mut other).await, 200);
    })
    .await;
}

#[tokio::test]
async fn busy_connections_are_limited_by_address_and_in_total() {
    with_server(async |server| {
        let mut busy = Vec::new();
        for (count, host) in (1..).zip([1, 1, 1, 1, 2, 2]) {
            busy.push(server.send(host, "/wait?alice", 1, b"x").await);
            server
                .wait_for_memory(|used| used == (REQUEST_BYTES + 2) * count)
                .await;
            if count == CONNECTIONS_PER_ADDRESS {
                assert_eq!(
                    (
                        server.request_status(1, "/", b"").await,
                        server.request_status(3, "/", b"").await
                    ),
                    (429, 200)
                );
            }
        }
        assert_eq!(server.request_status(3, "/", b"").await, 503);
    })
    .await;
}

#[tokio::test]
async fn slow_requests_time_out() {
    with_server(async |server| {
        let mut idle = server.connect(1).await;
        let mut kept_alive = server.connect(1).await;
        kept_alive
            .write_all(b"HEAD / HTTP/1.1\r\n\r\n")
            .await
            .unwrap();
        assert_eq!(read_status_code(&mut kept_alive).await, 200);
        let mut slow = server.send(1, "/?alice", 100, b"x").await;
        server.wait_for_memory(|used| used > 0).await;
        advance_past(FIRST_REQUEST_TIMEOUT.max(BODY_TIMEOUT)).await;
        assert!(is_closed(&mut idle).await);
        assert_eq!(read_status_code(&mut slow).await, 408);
        advance_past(IDLE_TIMEOUT).await;
        kept_alive.read_to_end(&mut Vec::new()).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn unread_response_holds_memory_until_write_timeout() {
    with_server(async |server| {
        let mut unread = server.send(1, "/large?alice", 0, b"").await;
        assert_eq!(read_status_code(&mut unread).await, 200);
        assert_eq!(
            (
                server.request_status(1, "/?alice", b"").await,
                server.request_status(1, "/?bob", b"").await
            ),
            (429, 200)
        );
        // Advance the clock several times. The kernel may grow the socket buffers, which lets a write succeed and
        // restarts the write timeout.
        for _ in 0..3 {
            advance_past(WRITE_TIMEOUT).await;
        }
        assert_eq!(server.memory.used_bytes(), 0);
    })
    .await;
}

#[tokio::test]
async fn unauthenticated_clients_use_no_memory_budget() {
    with_server(async |server| {
        let _waiting = server.send(1, "/", 16 << 10, &[b','; 16_000]).await;
        assert_eq!(server.request_status(1, "/", &[b','; 16_000]).await, 200);
        assert_eq!(server.memory.used_bytes(), 0);
    })
    .await;
}

#[tokio::test]
async fn requests_still_running_after_disconnect_count_against_memory_budget() {
    with_server(async |server| {
        for _ in 0..MEMORY_BYTES_PER_CLIENT / REQUEST_BYTES {
            assert_eq!(server.request_status(1, "/detach?alice", b"").await, 202);
        }
        assert_eq!(
            (
                server.request_status(1, "/?alice", b"").await,
                server.request_status(1, "/?bob", b"").await
            ),
            (429, 200)
        );
    })
    .await;
}

#[tokio::test]
async fn unread_stream_counts_against_user_memory_limit() {
    with_server(async |server| {
        let _unread = server.send(1, "/stream?alice", 0, b"").await;
        server
            .wait_for_memory(|used| used > MEMORY_BYTES_PER_CLIENT / 2)
            .await;
        // A second stream would exceed the user's share of the memory budget, so the server aborts it. If the server
        // did not, `read_to_end` would never return.
        drop(
            server
                .send(1, "/stream?alice", 0, b"")
                .await
                .read_to_end(&mut Vec::new())
                .await,
        );
        assert!(server.memory.used_bytes() <= MEMORY_BYTES_PER_CLIENT);
        assert_eq!(server.request_status(1, "/stream?bob", b"").await, 200);
    })
    .await;
}

#[test]
fn ipv6_addresses_in_same_64_bit_prefix_share_connection_limit() {
    let group =
        |address: &str| crate::connections::address_group(address.parse().unwrap()).to_string();
    assert_eq!(
        [group("2001:db8::1:2"), group("::1"), group("192.0.2.1")],
        ["2001:db8::", "::1", "192.0.2.1"]
    );
}
