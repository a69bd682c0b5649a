//! Tests of range and window queries and of the state listener, through the surge example's HTTP routes.

use super::{create_topic, start_node_with_topics, streams_options, wait_until};
use client::{Producer, ProducerOptions, ProducerRecord};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use streams::{App, AppState};
use test_util::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Returns the status of a GET, and its body if that is JSON.
async fn get(address: SocketAddr, path: &str) -> (u16, Value) {
    let mut stream = TcpStream::connect(address)
        .await
        .expect("the server should listen");
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    stream
        .write_all(request.as_bytes())
        .await
        .expect("the request should be sent");

    let mut response = String::new();
    stream
        .read_to_string(&mut response)
        .await
        .expect("the response should be text");

    let (head, body) = response
        .split_once("\r\n\r\n")
        .expect("the response should have a head");
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok());
    (
        status.expect("the response should have a status"),
        serde_json::from_str(body).unwrap_or_default(),
    )
}

#[tokio::test]
async fn surge_example_serves_its_stores_over_http() {
    let (cluster, client) = start_node_with_topics("streams-surge", "prices").await;
    create_topic(&client, "ride-requests").await;
    create_topic(&client, "driver-locations").await;

    let producer = Producer::new(client, ProducerOptions::default())
        .await
        .unwrap();
    let rides = [
        (52.525, 1_000),
        (52.535, 1_000),
        (52.545, 1_000),
        (52.525, 600_000),
        (52.525, 601_000),
    ];
    for (lat, time_ms) in rides {
        let ride = json!({"lat": lat, "lon": 13.365}).to_string();
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(ride.as_bytes()),
            timestamp_ms: Some(time_ms),
            ..ProducerRecord::default()
        };
        producer.send("ride-requests", &record).await.unwrap();
    }
    producer.flush().await.unwrap();

    let dir = TempDir::new("streams-state");
    let states = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&states);
    let app = App::new(
        "surge",
        surge::build_topology,
        streams_options(&cluster, &dir),
    )
    .unwrap()
    .with_state_listener(move |_, state| seen.lock().push(state));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, surge::router(app.handle())).into_future());
    assert_eq!(get(address, "/ready").await.0, 503);
    assert_eq!(get(address, "/prices").await.0, 503);

    let low = json!({"requests": 1, "drivers": 0, "surge": 1.0});
    let high = json!({"requests": 2, "drivers": 0, "surge": 2.0});
    let prices = json!({"prices": {"52.52 13.36": high, "52.53 13.36": low, "52.54 13.36": low}, "is_complete": true});
    let demand = json!([{"start_ms": 0, "requests": 1}, {"start_ms": 600_000, "requests": 2}]);
    let expected = [
        ("/prices", (200, prices)),
        ("/prices/52.52%2013.36", (200, high)),
        ("/prices/nowhere", (404, Value::Null)),
        ("/demand/52.52%2013.36", (200, demand)),
        ("/ready", (200, Value::Null)),
    ];

    // A rebalance can interrupt any query.
    let queries = async {
        for (path, response) in expected {
            wait_until(path, async || get(address, path).await == response).await;
        }
    };
    app.run_until(queries).await.unwrap();

    let states = states.lock();
    assert!(
        states.starts_with(&[AppState::Rebalancing, AppState::Running]),
        "{states:?}"
    );
    assert!(
        states.ends_with(&[AppState::ShuttingDown, AppState::Stopped]),
        "{states:?}"
    );
}
