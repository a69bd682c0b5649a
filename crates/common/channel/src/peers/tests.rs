use super::{
    PeerAddress, PeerError, PeerTransport, PeerWatchEvent, SocketPeerTransport,
    UNUSED_ADDRESS_TIMEOUT,
};
use protocol::ApiKey;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn listen() -> (TcpListener, PeerAddress) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let port = listener.local_addr().expect("bound").port();
    (
        listener,
        PeerAddress {
            host: "127.0.0.1".to_owned(),
            port,
        },
    )
}

/// Responds to `times` ApiVersions requests.
async fn respond_to_api_versions(stream: &mut TcpStream, times: usize) {
    for _ in 0..times {
        let size = stream.read_i32().await.expect("a request should arrive") as usize;
        let mut frame = vec![0; size];
        stream
            .read_exact(&mut frame)
            .await
            .expect("the whole request should arrive");
        let correlation_id = i32::from_be_bytes(
            *frame[4..]
                .first_chunk()
                .expect("the request should have a header"),
        );
        let served = ApiVersion {
            api_key: ApiKey::ApiVersions.code(),
            max_version: 5,
            ..ApiVersion::default()
        };
        let response = ApiVersionsResponse {
            api_keys: vec![served],
            ..ApiVersionsResponse::default()
        };
        let mut writer = protocol::wire::Writer::default();
        let version = i16::from_be_bytes(
            *frame[2..]
                .first_chunk()
                .expect("the request should have a header"),
        );
        protocol::frame::encode_response(
            correlation_id,
            ApiKey::ApiVersions,
            version,
            &response,
            &mut writer,
        )
        .expect("fits");
        stream
            .write_all(&writer.buf)
            .await
            .expect("the response should be written");
    }
}

async fn send_api_versions(
    peers: &Arc<SocketPeerTransport>,
    to: &PeerAddress,
) -> Result<usize, PeerError> {
    let peers: Arc<dyn PeerTransport> = Arc::clone(peers) as Arc<dyn PeerTransport>;
    peers
        .send_request(to, &ApiVersionsRequest::default(), 3, TIMEOUT, |response| {
            response.api_keys.len()
        })
        .await
}

#[tokio::test]
async fn exited_peer_is_distinguished_from_closed_connection() {
    let (listener, address) = listen().await;
    let peers = SocketPeerTransport::new(tokio::runtime::Handle::current(), "1".to_owned());
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection should arrive");
        respond_to_api_versions(&mut stream, 2).await;
        // Read the second request, and then close the connection.
        let size = stream
            .read_i32()
            .await
            .expect("another request should arrive") as usize;
        stream
            .read_exact(&mut vec![0; size])
            .await
            .expect("the whole request should arrive");
        drop(stream);
        let (mut stream, _) = listener
            .accept()
            .await
            .expect("a liveness probe connection should arrive");
        assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
        let (mut stream, _) = listener
            .accept()
            .await
            .expect("a third connection should arrive");
        respond_to_api_versions(&mut stream, 2).await;
    });
    assert_eq!(send_api_versions(&peers, &address).await, Ok(1));
    assert!(matches!(
        send_api_versions(&peers, &address).await,
        Err(PeerError::Disconnected(_))
    ));
    assert_eq!(send_api_versions(&peers, &address).await, Ok(1));
    server.await.expect("the server's assertions should pass");
    assert_eq!(
        send_api_versions(&peers, &address).await,
        Err(PeerError::PeerExited)
    );
}

#[tokio::test]
async fn watch_reports_exited_peer() {
    let (listener, address) = listen().await;
    let peers = SocketPeerTransport::new(tokio::runtime::Handle::current(), "1".to_owned());
    let (exit_tx, mut exit_rx) = mpsc::channel(64);
    let watch = peers.watch_for_exit(
        &address,
        Box::new(move |event| exit_tx.try_send(event).unwrap_or_default()),
    );
    let (stream, _) = listener.accept().await.expect("the watch should connect");
    drop(stream);
    let (stream, _) = listener
        .accept()
        .await
        .expect("the watch should reconnect while the peer is alive");
    for expected in [
        PeerWatchEvent::Connected,
        PeerWatchEvent::Closed,
        PeerWatchEvent::Connected,
    ] {
        assert_eq!(exit_rx.recv().await, Some(expected));
    }
    drop((listener, stream));
    for expected in [
        PeerWatchEvent::Closed,
        PeerWatchEvent::Refused { has_listened: true },
    ] {
        assert_eq!(exit_rx.recv().await, Some(expected));
    }
    drop(watch);
    // Dropping `watch` drops the callback and the sender that it owns, so this loop ends.
    while exit_rx.recv().await.is_some() {}
    let (exit_tx, mut exit_rx) = mpsc::channel(64);
    let _watch = peers.watch_for_exit(
        &address,
        Box::new(move |event| exit_tx.try_send(event).unwrap_or_default()),
    );
    assert_eq!(
        exit_rx.recv().await,
        Some(PeerWatchEvent::Refused {
            has_listened: false
        })
    );
}

/// Checks that monitoring does not reconnect in a busy loop when the listener closes every connection. To measure time,
/// the test also monitors a closed port, whose exit callback fires once per backoff period.
#[tokio::test]
async fn watch_does_not_spin_if_listener_closes_every_connection() {
    let (listener, closing) = listen().await;
    let (_, refusing) = listen().await;
    let peers = SocketPeerTransport::new(tokio::runtime::Handle::current(), "1".to_owned());
    let (tick, mut ticks) = mpsc::channel(64);
    let _clock = peers.watch_for_exit(
        &refusing,
        Box::new(move |_| tick.try_send(()).unwrap_or_default()),
    );
    let _watch = peers.watch_for_exit(&closing, Box::new(drop));
    let (mut pauses, mut connections) = (0, 0);
    while pauses < 3 {
        tokio::select! {
            _ = ticks.recv() => pauses += 1,
            accepted = listener.accept() => connections += u32::from(accepted.is_ok()),
        }
    }
    assert!((1..100).contains(&connections), "{connections} connections");
}

/// Regression test: requests used to ignore their timeout while waiting for the connection handshake. The handshake can
/// hang because the kernel still accepts connections for a frozen process.
#[tokio::test]
async fn request_times_out_during_handshake_without_failing_others() {
    let (listener, address) = listen().await;
    let peers: Arc<dyn PeerTransport> =
        SocketPeerTransport::new(tokio::runtime::Handle::current(), "1".to_owned());
    let start = |timeout| {
        peers
            .start_request(&address, &ApiVersionsRequest::default(), 3, timeout)
            .expect("the request should encode")
    };
    let (patient, hasty) = (start(TIMEOUT), start(Duration::from_millis(1)));
    assert_eq!(
        tokio::time::timeout(TIMEOUT, hasty.response(|_| ())).await,
        Ok(Err(PeerError::TimedOut))
    );
    let (mut stream, _) = listener.accept().await.expect("a connection should arrive");
    respond_to_api_versions(&mut stream, 2).await;
    assert_eq!(patient.response(|_| ()).await, Ok(()));
}

#[tokio::test]
async fn transport_in_a_local_set_spawns_no_task_outside_it() {
    let (listener, address) = listen().await;
    let peers = SocketPeerTransport::new_lazy("1".to_owned(), super::PeerOptions::default());
    let client = async {
        peers.use_current_runtime();
        assert_eq!(send_api_versions(&peers, &address).await, Ok(1));
    };
    let server = async {
        let (mut stream, _) = listener.accept().await.expect("a connection should arrive");
        respond_to_api_versions(&mut stream, 2).await;
        stream
    };
    let tasks = tokio::task::LocalSet::new();
    let ((), _open) = tasks
        .run_until(async { tokio::join!(client, server) })
        .await;
    assert_eq!(
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks(),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn unused_address_is_forgotten_when_another_is_added() {
    let peers = SocketPeerTransport::new(tokio::runtime::Handle::current(), "1".to_owned());
    for port in [1, 2, 3] {
        let address = PeerAddress {
            host: "127.0.0.1".to_owned(),
            port,
        };
        drop(
            peers
                .request_sender_for(&address)
                .expect("the runtime should exist"),
        );
        tokio::time::advance(UNUSED_ADDRESS_TIMEOUT / 2).await;
    }
    assert_eq!(
        peers
            .nodes
            .lock()
            .keys()
            .map(|address| address.port)
            .collect::<Vec<_>>(),
        [2, 3]
    );
}
