//! Tests against s3s-fs, an in-process S3 server that verifies signatures and checksums. A proxy in front of it counts
//! requests and injects failures.

use super::{block_on, build_segment, open_store_and_reader};
use crate::settings::{Backend, Secret};
use crate::{RemoteStorageError, StoreSettings};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, HttpError};
use std::sync::Arc;
use test_util::TempDir;
use tokio::net::TcpListener;
use types::Offset;

const BUCKET: &str = "tiers";
const SECRET: &str = "the secret of the test";
/// The minimum size that S3 accepts for any part except the last.
const UPLOAD_PART_BYTES: u64 = 5 << 20;

/// The proxy's action for a request.
enum ProxyAction {
    Forward,
    /// Reject the request with this status before it reaches the server.
    Reject(StatusCode),
    /// Execute the request, but return an error to the client.
    DropResponse,
}

/// A function that chooses the proxy's action for a request, given the request's number (starting at 1) and its query
/// string.
type S3FaultRule = fn(usize, &str) -> ProxyAction;

struct FaultyS3Service {
    server: S3Service,
    rule: S3FaultRule,
    /// Method and URI of every request so far.
    requests: Mutex<Vec<(Method, String)>>,
}

impl FaultyS3Service {
    /// Starts a server with an empty bucket. Returns the proxy and the settings of a store that signs requests with
    /// `secret`.
    async fn open(dir: &TempDir, rule: S3FaultRule, secret: &str) -> (Arc<FaultyS3Service>, StoreSettings) {
        std::fs::create_dir(dir.join(BUCKET)).unwrap();
        let mut server = S3ServiceBuilder::new(s3s_fs::FileSystem::new(&**dir).unwrap());
        server.set_auth(SimpleAuth::from_single("id", SECRET));
        let gate = Arc::new(FaultyS3Service { server: server.build(), rule, requests: Mutex::default() });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let backend = Backend::S3 {
            bucket: BUCKET.to_owned(),
            region: Some("us-east-1".to_owned()),
            endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
            path_style: true,
            key: Some(("id".to_owned(), Secret(secret.to_owned()))),
            token: None,
        };
        tokio::spawn(Arc::clone(&gate).serve(listener));
        (gate, StoreSettings { backend, upload_part_bytes: UPLOAD_PART_BYTES, ..StoreSettings::for_dir("") })
    }

    async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let gate = Arc::clone(&self);
            let handler = service_fn(move |request| Arc::clone(&gate).handle_request(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), handler));
        }
    }

    async fn handle_request(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, HttpError> {
        let action = {
            let mut seen = self.requests.lock();
            seen.push((request.method().clone(), request.uri().to_string()));
            (self.rule)(seen.len(), request.uri().query().unwrap_or_default())
        };
        let request = request.map(Body::from);
        let status = match action {
            ProxyAction::Forward => return self.server.call(request).await,
            ProxyAction::Reject(status) => {
                // Read the whole request body before responding. Otherwise the connection would close in the middle of
                // the upload, which is a different fault from the one being injected.
                request.into_body().store_all_limited(usize::MAX).await.unwrap();
                status
            }
            ProxyAction::DropResponse => self.server.call(request).await.map(|_| StatusCode::INTERNAL_SERVER_ERROR)?,
        };
        Ok(Response::builder().status(status).body(Body::empty()).unwrap())
    }

    fn count_requests(&self, method: &Method, part: &str) -> usize {
        self.requests
            .lock()
            .iter()
            .filter(|(seen_method, address)| seen_method == method && address.contains(part))
            .count()
    }
}

#[test]
fn multipart_upload_round_trips_despite_s3_failures() {
    let rule = |number: usize, query: &str| match number % 4 {
        1 => ProxyAction::Reject(StatusCode::SERVICE_UNAVAILABLE),
        // Never drop the response to the request that completes the upload, because retrying that request would fail.
        3 if !query.starts_with("uploadId") => ProxyAction::DropResponse,
        _ => ProxyAction::Forward,
    };
    block_on(async {
        let dir = TempDir::new("s3-failing");
        let (gate, settings) = FaultyS3Service::open(&dir, rule, SECRET).await;
        let (store, reader) = open_store_and_reader(StoreSettings { chunk_bytes: 1 << 20, ..settings });
        let (copied, file, indexes) = build_segment(0, 30, &vec![7; 100_000]);
        store.upload_segment((&copied.topic_partition, &copied.segment), &file, &indexes, u64::MAX).await.unwrap();
        assert!(gate.count_requests(&Method::PUT, "partNumber=2") > 0);
        let records = reader.read(&copied, Offset(0), usize::MAX, true).await.unwrap();
        let mut read = vec![0; records.len()];
        assert!(records.read_at(0, &mut read) == file.0.len() && read == file.0);
        store.delete_segment(&copied.topic_partition, &copied.segment).await.unwrap();
        assert_eq!(store.list_objects().await.unwrap(), []);
    });
}

#[test]
fn failed_multipart_upload_is_aborted_and_leaves_no_segment() {
    let rule = |_, query: &str| match query.contains("partNumber=2") {
        true => ProxyAction::Reject(StatusCode::BAD_REQUEST),
        false => ProxyAction::Forward,
    };
    block_on(async {
        let dir = TempDir::new("s3-half");
        let (gate, settings) = FaultyS3Service::open(&dir, rule, SECRET).await;
        let (store, reader) = open_store_and_reader(StoreSettings { chunk_bytes: 1 << 20, ..settings });
        let (copied, file, indexes) = build_segment(0, 30, &vec![7; 100_000]);
        let put = store.upload_segment((&copied.topic_partition, &copied.segment), &file, &indexes, u64::MAX).await;
        assert!(matches!(put, Err(RemoteStorageError::Unavailable(_))), "{put:?}");
        assert_eq!(
            (gate.count_requests(&Method::PUT, "partNumber=1"), gate.count_requests(&Method::DELETE, "uploadId")),
            (1, 1)
        );
        assert_eq!(store.list_objects().await.unwrap(), []);
        assert!(matches!(reader.read(&copied, Offset(0), 1, true).await, Err(RemoteStorageError::NotFound(_))));
    });
}

/// Shows that the test server really verifies signatures, which the other S3 tests rely on.
#[test]
fn upload_with_wrong_s3_secret_fails_without_leaking_the_secret() {
    block_on(async {
        let dir = TempDir::new("s3-secret");
        let (store, _) =
            open_store_and_reader(FaultyS3Service::open(&dir, |_, _| ProxyAction::Forward, "another secret").await.1);
        let (copied, file, indexes) = build_segment(0, 3, b"v");
        let put = store.upload_segment((&copied.topic_partition, &copied.segment), &file, &indexes, u64::MAX).await;
        let message = put.unwrap_err().to_string();
        assert!(message.contains("SignatureDoesNotMatch") && !message.contains("another secret"), "{message}");
    });
}

/// Regression test: prefetching evicted chunks that other partitions were still reading, so those chunks were
/// downloaded repeatedly. Object stores bill for each request.
#[test]
fn interleaved_partitions_fetch_each_chunk_about_once() {
    // Keep the proportions of the default settings: one fetch reads a quarter of a chunk and returns many batches.
    const CHUNK_BYTES: usize = 20_000;
    block_on(async {
        let dir = TempDir::new("s3-turns");
        let (gate, settings) = FaultyS3Service::open(&dir, |_, _| ProxyAction::Forward, SECRET).await;
        let (chunk_bytes, cache_bytes) = (CHUNK_BYTES as u64, 12 * CHUNK_BYTES);
        let (store, reader) = open_store_and_reader(StoreSettings {
            chunk_bytes,
            cache_bytes,
            read_ahead_bytes: 2 * chunk_bytes,
            ..settings
        });
        let segments: Vec<_> = (0..8).map(|at| build_segment(1_000 * at, 400, &[7; 75])).collect();
        for (copied, file, indexes) in &segments {
            store.upload_segment((&copied.topic_partition, &copied.segment), file, indexes, u64::MAX).await.unwrap();
        }
        let len = segments[0].1.0.len();
        for offset in (0..800).step_by(40) {
            for (copied, ..) in &segments {
                let from = Offset(copied.segment.first_offset.0 + offset);
                assert_eq!(reader.read(copied, from, len / 20, true).await.unwrap().len(), len / 20);
            }
        }
        let (chunks, fetched) = (segments.len() * len.div_ceil(CHUNK_BYTES), gate.count_requests(&Method::GET, ".log"));
        assert!(fetched <= chunks * 3 / 2, "{fetched} requests for {chunks} chunks");
    });
}
