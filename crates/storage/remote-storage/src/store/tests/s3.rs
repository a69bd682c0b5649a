//! Tests against a fake S3 server. A proxy in front of it counts requests and injects failures.

mod fake_server;

use super::{block_on, build_segment, open_store_and_reader, upload};
use crate::settings::{Backend, Secret};
use crate::{CheckStep, RemoteStorageError, StoreSettings, Truststore};
use bytes::Bytes;
use fake_server::{ACCESS_KEY_ID, BUCKET, FakeS3, MIN_PART_BYTES, SECRET};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use network::{TlsServer, TlsSettings};
use parking_lot::Mutex;
use std::sync::Arc;
use test_util::TempDir;
use tokio::net::TcpListener;
use types::Offset;

/// The proxy's action for a request.
enum ProxyAction {
    Forward,
    /// Reject the request with this status before it reaches the server.
    Reject(StatusCode),
    /// Execute the request, but return an error to the client.
    DropResponse,
    /// Combine the deviations of Garage, rclone and MinIO releases of 2024: fail DeleteObjects, send a range with
    /// status 200, and reject checksums.
    Deviate,
    /// Replace the data of a ranged read by zeros.
    ZeroRange,
    /// Respond that the bucket does not exist.
    NoSuchBucket,
}

/// A function that chooses the proxy's action for a request, given the request's number (starting at 1) and its query
/// string.
type S3FaultRule = fn(usize, &str) -> ProxyAction;

struct FaultyS3Service {
    server: Mutex<FakeS3>,
    rule: S3FaultRule,
    /// Method and URI of every request so far.
    requests: Mutex<Vec<(Method, String)>>,
}

impl FaultyS3Service {
    /// Starts a server with an empty bucket. Returns the proxy and the settings of a store that signs requests with
    /// `secret`.
    async fn open(rule: S3FaultRule, secret: &str) -> (Arc<FaultyS3Service>, StoreSettings) {
        FaultyS3Service::open_with_tls(rule, secret, None).await
    }

    async fn open_with_tls(
        rule: S3FaultRule,
        secret: &str,
        tls: Option<Arc<TlsServer>>,
    ) -> (Arc<FaultyS3Service>, StoreSettings) {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let gate = Arc::new(FaultyS3Service {
            server: Mutex::default(),
            rule,
            requests: Mutex::default(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let backend = Backend::S3 {
            bucket: BUCKET.to_owned(),
            region: Some("us-east-1".to_owned()),
            endpoint: Some(format!("{scheme}://{}", listener.local_addr().unwrap())),
            // An IP address implies path-style access.
            path_style: false,
            key: Some((ACCESS_KEY_ID.to_owned(), Secret(secret.to_owned()))),
            token: None,
            checksums: false,
        };
        tokio::spawn(Arc::clone(&gate).serve(listener, tls));
        (
            gate,
            StoreSettings {
                backend,
                upload_part_bytes: MIN_PART_BYTES as u64,
                ..StoreSettings::for_dir("")
            },
        )
    }

    async fn serve(self: Arc<Self>, listener: TcpListener, tls: Option<Arc<TlsServer>>) {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let gate = Arc::clone(&self);
            let handler = service_fn(move |request| Arc::clone(&gate).handle_request(request));
            let http = http1::Builder::new();
            if let Some(tls) = &tls {
                // The handshake fails if the client does not trust the certificate.
                let Ok(stream) = tls.accept(stream).await else {
                    continue;
                };
                tokio::spawn(http.serve_connection(TokioIo::new(stream), handler));
            } else {
                tokio::spawn(http.serve_connection(TokioIo::new(stream), handler));
            }
        }
    }

    async fn handle_request(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> hyper::Result<Response<Full<Bytes>>> {
        // Read the whole body even if the request is rejected. Otherwise the connection would close in the middle of
        // an upload, which is a different fault from the one being injected.
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let request = Request::from_parts(head, body);

        let mut requests = self.requests.lock();
        requests.push((request.method().clone(), request.uri().to_string()));
        let action = (self.rule)(requests.len(), request.uri().query().unwrap_or_default());

        Ok(self.apply(action, &request).map(Full::new))
    }

    fn apply(&self, action: ProxyAction, request: &Request<Bytes>) -> Response<Bytes> {
        let forward = || self.server.lock().handle(request);
        let reject = |status| fake_server::response(status, Bytes::new());
        let is_bulk_deletion = request.uri().query() == Some("delete");
        let has_checksum = request.headers().contains_key("x-amz-checksum-algorithm");

        match action {
            ProxyAction::Forward => forward(),
            ProxyAction::Reject(status) => reject(status),
            ProxyAction::DropResponse => {
                forward();
                reject(StatusCode::INTERNAL_SERVER_ERROR)
            }
            ProxyAction::Deviate if is_bulk_deletion => reject(StatusCode::NOT_IMPLEMENTED),
            ProxyAction::Deviate if has_checksum => reject(StatusCode::BAD_REQUEST),
            ProxyAction::Deviate => {
                let mut response = forward();
                if response.status() == StatusCode::PARTIAL_CONTENT {
                    *response.status_mut() = StatusCode::OK;
                }
                response
            }
            ProxyAction::ZeroRange => {
                let mut response = forward();
                if response.status() == StatusCode::PARTIAL_CONTENT {
                    *response.body_mut() = Bytes::from(vec![0; response.body().len()]);
                }
                response
            }
            ProxyAction::NoSuchBucket => {
                let body = "<Error><Code>NoSuchBucket</Code><Token>hush</Token></Error>";
                fake_server::response(StatusCode::NOT_FOUND, body)
            }
        }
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
        let (gate, settings) = FaultyS3Service::open(rule, SECRET).await;
        let (store, reader) = open_store_and_reader(StoreSettings {
            chunk_bytes: 1 << 20,
            ..settings
        });
        let (copied, file, indexes) = build_segment(0, 30, &vec![7; 100_000]);
        upload(&store, &copied, &file, &indexes).await.unwrap();
        assert!(gate.count_requests(&Method::PUT, "partNumber=2") > 0);
        let records = reader
            .read(&copied, Offset(0), usize::MAX, true)
            .await
            .unwrap();
        let mut read = vec![0; records.len()];
        assert!(records.read_at(0, &mut read) == file.0.len() && read == file.0);
        store
            .delete_segment(&copied.topic_partition, &copied.segment)
            .await
            .unwrap();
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
        let (gate, settings) = FaultyS3Service::open(rule, SECRET).await;
        let (store, reader) = open_store_and_reader(StoreSettings {
            chunk_bytes: 1 << 20,
            ..settings
        });
        let (copied, file, indexes) = build_segment(0, 30, &vec![7; 100_000]);
        let put = upload(&store, &copied, &file, &indexes).await;
        assert!(
            matches!(put, Err(RemoteStorageError::Unavailable(_))),
            "{put:?}"
        );
        assert_eq!(
            (
                gate.count_requests(&Method::PUT, "partNumber=1"),
                gate.count_requests(&Method::DELETE, "uploadId")
            ),
            (1, 1)
        );
        assert_eq!(store.list_objects().await.unwrap(), []);
        assert!(matches!(
            reader.read(&copied, Offset(0), 1, true).await,
            Err(RemoteStorageError::NotFound(_))
        ));
    });
}

/// Shows that the test server really verifies signatures, which the other S3 tests rely on.
#[test]
fn upload_with_wrong_s3_secret_fails_without_leaking_the_secret() {
    block_on(async {
        let (store, _) = open_store_and_reader(
            FaultyS3Service::open(|_, _| ProxyAction::Forward, "another secret")
                .await
                .1,
        );
        let (copied, file, indexes) = build_segment(0, 3, b"v");
        let put = upload(&store, &copied, &file, &indexes).await;
        let message = put.unwrap_err().to_string();
        assert!(
            message.contains("SignatureDoesNotMatch") && !message.contains("another secret"),
            "{message}"
        );
    });
}

/// Regression test: prefetching evicted chunks that other partitions were still reading, so those chunks were
/// downloaded repeatedly. Object stores bill for each request.
#[test]
fn interleaved_partitions_fetch_each_chunk_about_once() {
    // Keep the proportions of the default settings: one fetch reads a quarter of a chunk and returns many batches.
    const CHUNK_BYTES: usize = 20_000;
    block_on(async {
        let (gate, settings) = FaultyS3Service::open(|_, _| ProxyAction::Forward, SECRET).await;
        let (chunk_bytes, cache_bytes) = (CHUNK_BYTES as u64, 12 * CHUNK_BYTES);
        let (store, reader) = open_store_and_reader(StoreSettings {
            chunk_bytes,
            cache_bytes,
            read_ahead_bytes: 2 * chunk_bytes,
            ..settings
        });
        let segments: Vec<_> = (0..8)
            .map(|at| build_segment(1_000 * at, 400, &[7; 75]))
            .collect();
        for (copied, file, indexes) in &segments {
            upload(&store, copied, file, indexes).await.unwrap();
        }
        gate.requests.lock().clear();
        let len = segments[0].1.0.len();
        for offset in (0..800).step_by(40) {
            for (copied, ..) in &segments {
                let from = Offset(copied.segment.first_offset.0 + offset);
                assert_eq!(
                    reader
                        .read(copied, from, len / 20, true)
                        .await
                        .unwrap()
                        .len(),
                    len / 20
                );
            }
        }
        let (chunks, fetched) = (
            segments.len() * len.div_ceil(CHUNK_BYTES),
            gate.count_requests(&Method::GET, ".log"),
        );
        assert!(
            fetched <= chunks * 3 / 2,
            "{fetched} requests for {chunks} chunks"
        );
    });
}

#[test]
fn store_that_deviates_from_s3_in_harmless_ways_is_usable() {
    block_on(async {
        let (store, reader) = open_store_and_reader(
            FaultyS3Service::open(|_, _| ProxyAction::Deviate, SECRET)
                .await
                .1,
        );
        store.check("test", 1).await.unwrap();
        let (copied, file, indexes) = build_segment(0, 3, b"v");
        upload(&store, &copied, &file, &indexes).await.unwrap();
        assert_eq!(
            reader
                .read(&copied, Offset(0), usize::MAX, true)
                .await
                .unwrap()
                .len(),
            file.0.len()
        );
        store
            .delete_segment(&copied.topic_partition, &copied.segment)
            .await
            .unwrap();
        assert_eq!(store.list_objects().await.unwrap(), []);
    });
}

#[test]
fn upload_fails_if_the_store_returns_other_data() {
    block_on(async {
        let (store, _) = open_store_and_reader(
            FaultyS3Service::open(|_, _| ProxyAction::ZeroRange, SECRET)
                .await
                .1,
        );
        assert_eq!(
            store.check("test", 1).await.unwrap_err().step,
            CheckStep::Read
        );
        assert_eq!(
            store.list_objects().await.unwrap(),
            [],
            "a failed check should delete its object"
        );
        let (copied, file, indexes) = build_segment(0, 3, b"v");
        // Indexes that consist of zeros are read back correctly, which leaves the comparison of the records.
        let zeros = remote_log::layout::Indexes {
            offsets: vec![0; 8],
            ..Default::default()
        };
        for (indexes, object) in [(indexes, ".indexes: "), (zeros, ".log: ")] {
            let error = upload(&store, &copied, &file, &indexes).await.unwrap_err();
            assert!(
                matches!(error, RemoteStorageError::ReadBack(_))
                    && error.to_string().contains(object),
                "{error}"
            );
        }
    });
}

#[test]
fn store_check_names_the_step_that_failed() {
    fn deny_if(is_denied: bool) -> ProxyAction {
        if is_denied {
            ProxyAction::Reject(StatusCode::FORBIDDEN)
        } else {
            ProxyAction::Forward
        }
    }
    // The first three requests are the upload, the fourth is the read, and the sixth and seventh are the deletions.
    let cases: [(S3FaultRule, CheckStep); 5] = [
        (
            |_, query| deny_if(query.starts_with("uploads")),
            CheckStep::Upload,
        ),
        (|number, _| deny_if(number == 4), CheckStep::Read),
        (
            |_, query| deny_if(query.contains("list-type")),
            CheckStep::List,
        ),
        (|number, _| deny_if(number == 7), CheckStep::Delete),
        (
            |number, _| match number {
                6 | 7 => ProxyAction::Reject(StatusCode::NO_CONTENT),
                _ => ProxyAction::Forward,
            },
            CheckStep::Delete,
        ),
    ];
    block_on(async {
        for (rule, step) in cases {
            let (store, _) = open_store_and_reader(FaultyS3Service::open(rule, SECRET).await.1);
            assert_eq!(store.check("test", 1).await.unwrap_err().step, step);
        }
    });
}

#[test]
fn deletion_from_a_missing_bucket_is_an_error() {
    block_on(async {
        let (store, _) = open_store_and_reader(
            FaultyS3Service::open(|_, _| ProxyAction::NoSuchBucket, SECRET)
                .await
                .1,
        );
        let message = store
            .delete_objects(["key".to_owned()])
            .await
            .unwrap_err()
            .to_string();
        assert!(
            message.contains("NoSuchBucket") && !message.contains("hush"),
            "{message}"
        );
    });
}

#[test]
fn listing_asks_the_store_for_the_key_prefix_only() {
    block_on(async {
        let (gate, settings) = FaultyS3Service::open(|_, _| ProxyAction::Forward, SECRET).await;
        let (copied, file, indexes) = build_segment(0, 3, b"v");
        for prefix in ["ours-", "theirs-"] {
            let (store, _) = open_store_and_reader(StoreSettings {
                prefix: prefix.to_owned(),
                ..settings.clone()
            });
            upload(&store, &copied, &file, &indexes).await.unwrap();
            assert_eq!(store.list_objects().await.unwrap().len(), 3);
            assert_eq!(
                gate.count_requests(&Method::GET, &format!("prefix={prefix}")),
                1
            );
        }
        assert_eq!(gate.count_requests(&Method::GET, "list-type"), 2);
    });
}

#[test]
fn store_with_a_private_certificate_is_usable_once_the_truststore_contains_it() {
    block_on(async {
        let dir = TempDir::new("s3-tls");
        let generate = |host: &str| rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        let own = generate("127.0.0.1");
        let tls = TlsSettings::from_configs(&|name| match name {
            "ssl.keystore.key" => Some(own.signing_key.serialize_pem()),
            "ssl.keystore.certificate.chain" => Some(own.cert.pem()),
            _ => None,
        });
        let tls = Some(TlsServer::new(tls.unwrap()).unwrap());
        let (_, settings) =
            FaultyS3Service::open_with_tls(|_, _| ProxyAction::Forward, SECRET, tls).await;
        let (file, other) = (dir.join("ca.pem"), generate("other").cert.pem());
        std::fs::write(&file, &other).unwrap();
        let truststore = Truststore {
            location: file.display().to_string(),
            file_type: "PEM".into(),
            password: None,
        };
        let (store, _) = open_store_and_reader(StoreSettings {
            truststore: Some(truststore),
            ..settings
        });
        let error = store.check("test", 1).await.unwrap_err().to_string();
        assert!(error.contains("certificate"), "{error}");
        std::fs::write(&file, other + &own.cert.pem()).unwrap();
        store.check("test", 2).await.unwrap();
    });
}
