//! A transfer fails when it stalls, and not when it is slow.

use super::block_on;
use crate::http::HttpClientConnector;
use crate::{RemoteSegmentStore, StoreSettings};
use object_store::chunked::ChunkedStore;
use object_store::client::{HttpConnector, HttpRequestBody};
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{ClientOptions, ObjectStoreExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Every response takes this path, including those to uploads, listings and deletions.
#[test]
fn response_body_from_a_dead_connection_times_out() {
    block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let server = async {
            let mut stream = listener.accept().await.unwrap().0;
            stream
                .read_buf(&mut Vec::with_capacity(1024))
                .await
                .unwrap();
            let incomplete = b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n<List";
            stream.write_all(incomplete).await.unwrap();
            stream
        };

        let connector = HttpClientConnector::new(&StoreSettings::for_dir(""), Some(&url)).unwrap();
        let client = connector.connect(&ClientOptions::default()).unwrap();
        let request = hyper::Request::get(&url).body(HttpRequestBody::empty());
        let (_silent_stream, response) = tokio::join!(server, client.execute(request.unwrap()));

        tokio::time::pause();
        let body = response.unwrap().into_body().bytes();
        let body = tokio::time::timeout(Duration::from_mins(5), body).await;
        assert!(body.expect("the client should give up").is_err());
    });
}

#[test]
fn read_fails_only_if_it_makes_no_progress() {
    block_on(async {
        tokio::time::pause();

        for (seconds_per_byte, succeeds) in [(10, true), (100, false)] {
            let config = ThrottleConfig {
                wait_get_per_byte: Duration::from_secs(seconds_per_byte),
                ..ThrottleConfig::default()
            };
            let objects = ChunkedStore::new(Arc::new(InMemory::new()), 1);
            let objects = Arc::new(ThrottledStore::new(objects, config));
            objects
                .put(&"key".into(), "0123456789".into())
                .await
                .unwrap();
            let store =
                RemoteSegmentStore::with_object_store(objects, StoreSettings::for_dir("")).unwrap();

            assert_eq!(store.fetch_range("key", 0..10).await.is_ok(), succeeds);
            assert_eq!(store.get_object("key").await.is_ok(), succeeds);
        }
    });
}
