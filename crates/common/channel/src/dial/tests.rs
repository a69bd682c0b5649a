use super::*;
use parking_lot::Mutex;
use tokio::net::TcpListener;

fn loopback(last: u8, port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, last], port))
}

fn names_with(hosts: &'static [u8]) -> Arc<NameCache> {
    NameCache::new(Box::new(move |_| {
        Ok(hosts.iter().map(|last| loopback(*last, 0)).collect())
    }))
}

/// Returns a listener that ignores connection attempts, and the connection that fills its backlog.
async fn unresponsive_listener(address: SocketAddr) -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap();
    let queued = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    (listener, queued)
}

#[tokio::test]
async fn dead_addresses_are_skipped_and_the_working_one_is_tried_first_afterward() {
    let listener = TcpListener::bind(loopback(43, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let _unresponsive = unresponsive_listener(loopback(41, port)).await;
    let names = names_with(&[41, 42, 43]);
    let options = DialOptions {
        receive_buffer_bytes: Some(20_000),
        ..DialOptions::with_timeout(Duration::from_secs(20))
    };
    let stream = dial(&names, ("node", port), options).await.unwrap();
    assert_eq!(stream.peer_addr().unwrap(), loopback(43, port));
    assert_eq!(
        socket2::SockRef::from(&stream).recv_buffer_size().unwrap(),
        40_000,
        "Linux doubles the size"
    );
    assert_eq!(names.resolve("node").await.unwrap()[0], loopback(43, 0));
}

#[tokio::test]
async fn connection_counts_as_refused_only_if_every_address_responds() {
    let (listener, _queued) = unresponsive_listener(loopback(44, 0)).await;
    let port = listener.local_addr().unwrap().port();
    let error_kind = async |hosts, millis| {
        let options = DialOptions::with_timeout(Duration::from_millis(millis));
        dial(&names_with(hosts), ("node", port), options)
            .await
            .unwrap_err()
            .kind()
    };
    assert_eq!(error_kind(&[45, 44], 50).await, io::ErrorKind::TimedOut);
    assert_eq!(
        error_kind(&[45, 46], 20_000).await,
        io::ErrorKind::ConnectionRefused
    );
}

#[tokio::test]
async fn lookup_does_not_count_against_the_connect_timeout() {
    let listener = TcpListener::bind(loopback(1, 0)).await.unwrap();
    let (respond, response) = std::sync::mpsc::sync_channel(1);
    let response = Mutex::new(response);
    let names = NameCache::new(Box::new(move |_| {
        response.lock().recv().map_err(io::Error::other)
    }));
    let timeout = Duration::from_millis(100);
    let address = ("node", listener.local_addr().unwrap().port());
    let mut dialing = std::pin::pin!(dial(&names, address, DialOptions::with_timeout(timeout)));
    assert!(
        tokio::time::timeout(2 * timeout, &mut dialing)
            .await
            .is_err(),
        "the lookup should still be blocked"
    );
    respond.send(vec![loopback(1, 0)]).unwrap();
    dialing.await.unwrap();
}
