use super::*;
use crate::{PeerRequest, ProgressCallback};
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
use protocol::messages::metadata_request::MetadataRequest;
use protocol::messages::metadata_response::MetadataResponse;
use protocol::wire::{Encode, Reader, Writer};
use protocol::{ApiKey, frame};
use std::sync::atomic::{AtomicI32, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Duration;

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let address = listener.local_addr().expect("bound").to_string();
    (listener, address)
}

async fn read_request(stream: &mut TcpStream) -> (i16, i16, i32) {
    let size = stream.read_i32().await.expect("the size should be read");
    let mut body = vec![0; usize::try_from(size).expect("the size should not be negative")];
    stream
        .read_exact(&mut body)
        .await
        .expect("the body should be read");
    let mut reader = Reader::new(&body);
    (
        reader.i16().expect("the API key should decode"),
        reader.i16().expect("the API version should decode"),
        reader.i32().expect("the correlation ID should decode"),
    )
}

fn encode_response(key: ApiKey, version: i16, id: i32, body: &impl Encode) -> Vec<u8> {
    let mut writer = Writer::default();
    frame::encode_response(id, key, version, body, &mut writer).expect("encodes");
    writer.buf
}

fn api_versions_response(error: i16, metadata_max: i16) -> ApiVersionsResponse<'static> {
    let range = |api_key, max_version| ApiVersion {
        api_key,
        min_version: 0,
        max_version,
        ..ApiVersion::default()
    };
    ApiVersionsResponse {
        error_code: error,
        api_keys: vec![range(18, 2), range(3, metadata_max)],
        ..Default::default()
    }
}

/// Accepts one connection and responds to its ApiVersions request.
async fn accept(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = listener.accept().await.expect("accepts");
    let (key, version, id) = read_request(&mut stream).await;
    assert_eq!(key, 18);
    stream
        .write_all(&encode_response(
            ApiKey::ApiVersions,
            version,
            id,
            &api_versions_response(0, 9),
        ))
        .await
        .expect("writes");
    stream
}

fn metadata_response(name: &str) -> MetadataResponse<'static> {
    MetadataResponse {
        cluster_id: Some(name.to_owned().into()),
        ..MetadataResponse::default()
    }
}

#[tokio::test]
async fn api_versions_is_retried_with_older_version_after_unsupported_version_error() {
    let (listener, address) = listen().await;
    let broker = async {
        let (mut stream, _) = listener.accept().await.expect("accepts");
        let (_, first, id) = read_request(&mut stream).await;
        assert!(first >= 3);
        stream
            .write_all(&encode_response(
                ApiKey::ApiVersions,
                0,
                id,
                &api_versions_response(35, 5),
            ))
            .await
            .expect("writes");
        let (_, second, id) = read_request(&mut stream).await;
        assert_eq!(second, 2);
        stream
            .write_all(&encode_response(
                ApiKey::ApiVersions,
                2,
                id,
                &api_versions_response(0, 5),
            ))
            .await
            .expect("writes");
        stream
    };
    let (_stream, channel) = tokio::join!(
        broker,
        Channel::connect(&address, ChannelOptions::default())
    );
    let channel = channel.expect("connects");
    assert_eq!(
        channel.broker_versions(ApiKey::Metadata),
        Some(VersionRange { min: 0, max: 5 })
    );
    assert_eq!(
        channel
            .negotiate_version::<MetadataRequest<'_>>(0..=i16::MAX)
            .expect("there should be a common version"),
        5
    );
    let error = channel
        .negotiate_version::<MetadataRequest<'_>>(6..=i16::MAX)
        .expect_err("there should be no common version")
        .to_string();
    assert!(error.contains("Metadata in versions 0-5"), "{error}");
    assert!(
        channel
            .negotiate_version::<ApiVersionsRequest<'_>>(3..=4)
            .is_err()
    );
}

#[tokio::test]
async fn responses_are_matched_to_requests_when_many_are_in_flight() {
    let (listener, address) = listen().await;
    let (mut stream, channel) = tokio::join!(
        accept(&listener),
        Channel::connect(&address, ChannelOptions::default())
    );
    let channel = channel.expect("connects");
    let broker = tokio::spawn(async move {
        let mut ids = Vec::new();
        for _ in 0..20 {
            ids.push(read_request(&mut stream).await.2);
        }
        let responses = ids.iter().enumerate().map(|(i, id)| {
            encode_response(
                ApiKey::Metadata,
                9,
                *id,
                &metadata_response(&"x".repeat(1 + i * 1500)),
            )
        });
        let bytes: Vec<u8> = responses.collect::<Vec<_>>().concat();
        for part in bytes.chunks(7777) {
            stream.write_all(part).await.expect("writes");
        }
        stream
    });
    let mut started = Vec::new();
    for _ in 0..20 {
        let request = MetadataRequest::default();
        started.push(
            channel
                .start_request(&request, 9, Duration::from_secs(10))
                .await
                .expect("sent"),
        );
    }
    for (i, in_flight) in started.into_iter().enumerate() {
        let frame = in_flight.response().await.expect("answered");
        let name = frame
            .decode()
            .expect("decodes")
            .cluster_id
            .expect("the cluster ID should be set")
            .len();
        assert_eq!(name, 1 + i * 1500);
    }
    drop(broker.await.expect("the task should not panic"));
}

#[tokio::test(start_paused = true)]
async fn request_timeout_closes_channel() {
    let (listener, address) = listen().await;
    let (_stream, channel) = tokio::join!(
        accept(&listener),
        Channel::connect(&address, ChannelOptions::default())
    );
    let channel = channel.expect("connects");
    let error = channel
        .send(&MetadataRequest::default(), 9)
        .await
        .map(drop)
        .expect_err("the request should time out");
    assert_eq!(
        error.to_string(),
        format!("{address} did not respond to Metadata within 30000 ms")
    );
    let error = channel
        .send(&MetadataRequest::default(), 9)
        .await
        .map(drop)
        .expect_err("ended");
    assert!(matches!(error, ChannelError::Closed { .. }), "{error}");
    assert!(channel.is_closed());
}

#[tokio::test]
async fn wrong_correlation_id_closes_channel() {
    let (listener, address) = listen().await;
    let (mut stream, channel) = tokio::join!(
        accept(&listener),
        Channel::connect(&address, ChannelOptions::default())
    );
    let channel = channel.expect("connects");
    let broker = async {
        let (_, _, id) = read_request(&mut stream).await;
        stream
            .write_all(&encode_response(
                ApiKey::Metadata,
                9,
                id + 1,
                &metadata_response("x"),
            ))
            .await
            .expect("writes");
    };
    let request = MetadataRequest::default();
    let (error, ()) = tokio::join!(channel.send(&request, 9), broker);
    let error = error
        .map(drop)
        .expect_err("a wrong correlation ID should be rejected")
        .to_string();
    assert!(error.contains("where"), "{error}");
}

#[tokio::test]
async fn oversized_response_closes_channel_before_allocation() {
    let (listener, address) = listen().await;
    let options = ChannelOptions {
        response_bytes_max: 1 << 20,
        ..ChannelOptions::default()
    };
    let (mut stream, channel) =
        tokio::join!(accept(&listener), Channel::connect(&address, options));
    let channel = channel.expect("connects");
    let broker = async {
        read_request(&mut stream).await;
        stream
            .write_all(&i32::MAX.to_be_bytes())
            .await
            .expect("writes");
    };
    let request = MetadataRequest::default();
    let (error, ()) = tokio::join!(channel.send(&request, 9), broker);
    let error = error
        .map(drop)
        .expect_err("an oversized response should be rejected")
        .to_string();
    assert!(error.contains("invalid frame size 2147483647"), "{error}");
}

#[tokio::test]
async fn refused_connection_error_names_the_address() {
    let (listener, address) = listen().await;
    drop(listener);
    let error = Channel::connect(&address, ChannelOptions::default())
        .await
        .map(drop)
        .expect_err("nobody");
    assert!(
        error
            .to_string()
            .starts_with(&format!("cannot connect to {address}: ")),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn channel_closes_after_idle_timeout_with_no_request_in_flight() {
    let (listener, address) = listen().await;
    let options = ChannelOptions {
        idle_max: Some(Duration::from_secs(10)),
        ..ChannelOptions::default()
    };
    let (mut stream, channel) =
        tokio::join!(accept(&listener), Channel::connect(&address, options));
    let channel = channel.expect("connects");
    tokio::time::advance(Duration::from_secs(8)).await;
    let request = MetadataRequest::default();
    let respond = async {
        let (_, version, id) = read_request(&mut stream).await;
        // The channel must not be closed as idle while a request is in flight.
        tokio::time::advance(Duration::from_secs(20)).await;
        stream
            .write_all(&encode_response(
                ApiKey::Metadata,
                version,
                id,
                &metadata_response("c"),
            ))
            .await
            .expect("writes");
    };
    let (result, ()) = tokio::join!(channel.send(&request, 5), respond);
    result.expect("a response should arrive");
    assert!(!channel.is_closed());
    channel.wait_closed().await;
    assert!(channel.is_closed());
}

/// The request timeout in the tests of slow transfers, which each take at least twice as long.
const STALL_TIMEOUT: Duration = Duration::from_millis(600);
const TRANSFER_STEPS: usize = 30;

fn request_of_size(bytes: usize) -> PeerRequest {
    PeerRequest {
        key: ApiKey::Metadata,
        version: 9,
        body: vec![0; bytes],
        timeout: STALL_TIMEOUT,
        on_progress: None,
    }
}

fn transfer_pace() -> tokio::time::Interval {
    tokio::time::interval(STALL_TIMEOUT / 12)
}

#[tokio::test]
async fn slow_response_extends_the_timeouts_of_all_requests_and_reports_progress() {
    let (listener, address) = listen().await;
    let (mut stream, channel) = tokio::join!(
        accept(&listener),
        Channel::connect(&address, ChannelOptions::default())
    );
    let channel = channel.expect("connects");
    let reports = Arc::new(AtomicI32::new(0));
    let counter = Arc::clone(&reports);
    let on_progress = Some(ProgressCallback::new(move || {
        _ = counter.fetch_add(1, Ordering::Relaxed)
    }));
    let request = PeerRequest::new(&MetadataRequest::default(), 9, STALL_TIMEOUT).expect("encodes");
    let first = channel
        .start_peer_request(request.clone())
        .await
        .expect("sent");
    let second = channel
        .start_peer_request(PeerRequest {
            on_progress,
            ..request
        })
        .await
        .expect("sent");
    let broker = async {
        let (id, mut pace) = (read_request(&mut stream).await.2, transfer_pace());
        let response = encode_response(
            ApiKey::Metadata,
            9,
            id,
            &metadata_response(&"x".repeat(3000)),
        );
        for chunk in response.chunks(response.len() / TRANSFER_STEPS) {
            pace.tick().await;
            assert_eq!(channel.is_receiving(), reports.load(Ordering::Relaxed) > 0);
            stream.write_all(chunk).await.expect("writes");
        }
        tokio::time::Instant::now()
    };
    let (first, second, stalled_at) = tokio::join!(first.response(), second.response(), broker);
    first.expect("the slow response should arrive");
    assert!(
        matches!(second, Err(ChannelError::Timeout { .. })),
        "{second:?}"
    );
    assert!(
        stalled_at.elapsed() >= STALL_TIMEOUT,
        "the second timeout should start after the first response"
    );
    assert!(reports.load(Ordering::Relaxed) >= 2 && !channel.is_receiving());
}

/// The request fits in the kernel's send buffer, so only the broker's acknowledgments show progress.
#[tokio::test]
async fn slow_upload_extends_the_timeout() {
    const CHUNK_BYTES: usize = 4096;
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket should be created");
    socket
        .set_recv_buffer_size(CHUNK_BYTES as u32)
        .expect("the buffer size should be set");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("loopback");
    let listener = socket.listen(1).expect("listens");
    let address = listener.local_addr().expect("bound").to_string();
    let options = ChannelOptions {
        send_buffer_bytes: Some(200_000),
        ..ChannelOptions::default()
    };
    let (mut stream, channel) =
        tokio::join!(accept(&listener), Channel::connect(&address, options));
    let channel = channel.expect("connects");
    let request = channel
        .start_peer_request(request_of_size(TRANSFER_STEPS * CHUNK_BYTES))
        .await
        .expect("sent");
    let broker = async {
        let (mut frame, mut pace) = (
            vec![0; stream.read_u32().await.expect("reads") as usize],
            transfer_pace(),
        );
        for chunk in frame.chunks_mut(CHUNK_BYTES) {
            pace.tick().await;
            stream
                .read_exact(chunk)
                .await
                .expect("the client should keep the connection open");
        }
        let id = Reader::new(&frame[4..])
            .i32()
            .expect("the correlation ID should decode");
        stream
            .write_all(&encode_response(
                ApiKey::Metadata,
                9,
                id,
                &metadata_response("c"),
            ))
            .await
            .expect("writes");
    };
    tokio::join!(request.response(), broker)
        .0
        .expect("the response should arrive");
}

/// The kernel of a frozen process keeps acknowledging requests.
#[tokio::test]
async fn later_requests_do_not_extend_the_timeout_of_an_unanswered_one() {
    let (listener, address) = listen().await;
    let (mut stream, channel) = tokio::join!(
        accept(&listener),
        Channel::connect(&address, ChannelOptions::default())
    );
    let channel = channel.expect("connects");
    tokio::spawn(async move { tokio::io::copy(&mut stream, &mut tokio::io::sink()).await });
    let send = || channel.start_peer_request(request_of_size(20_000));
    let first = send().await.expect("sent");
    let keep_sending = async {
        let mut pace = transfer_pace();
        for _ in 0..2 * TRANSFER_STEPS {
            pace.tick().await;
            send().await.expect("sent");
        }
    };
    tokio::select! {
        biased;
        result = first.response() => assert!(matches!(result, Err(ChannelError::Timeout { .. })), "{result:?}"),
        () = keep_sending => panic!("the first request should have timed out"),
    }
}
