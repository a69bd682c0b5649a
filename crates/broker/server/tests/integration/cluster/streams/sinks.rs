//! Tests of sink partitioners, dynamic sink topics, and serdes with a schema registry.

use super::{
    Cluster, WAIT_TIMEOUT, create_topic, start_node_with_topics, streams_options, wait_until,
};
use client::{
    Admin, Client, Consumer, ConsumerOptions, Isolation, Producer, ProducerOptions, ProducerRecord,
    Start,
};
use http_server::{Listener, ListenerLimits, RunningService};
use schema_client::{AvroSerde, JsonSchemaSerde, SchemaRegistry};
use schema_registry::{AnonymousPolicy, AuthConfig, ClusterConnectionConfig};
use std::net::TcpListener;
use std::ops::ControlFlow;
use std::time::Duration;
use streams::dsl::{Headers, RecordPart, Serde, SerdeContext, StreamsBuilder};
use streams::{App, ErrorPolicy, StreamsOptions};
use test_util::TempDir;

async fn produce_lines(client: &Client, lines: &[&[u8]]) {
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await;
    let producer = producer.expect("the producer should be created");

    for line in lines {
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(line),
            ..ProducerRecord::default()
        };
        producer
            .send("lines", &record)
            .await
            .expect("the record should be buffered");
    }

    producer.flush().await.expect("the flush should succeed");
}

/// Waits until a partition has at least `count` committed records, and returns their values.
async fn wait_for_values(
    client: &Client,
    topic: &str,
    partition: i32,
    count: usize,
) -> Vec<Vec<u8>> {
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);
    wait_until("the partition exists", async || {
        consumer
            .assign(topic, partition, Start::Earliest)
            .await
            .is_ok()
    })
    .await;

    let mut values = Vec::new();
    while values.len() < count {
        let polled = tokio::time::timeout(WAIT_TIMEOUT, consumer.poll()).await;

        for records in polled
            .expect("records should arrive")
            .expect("the poll should succeed")
        {
            let collected = records.for_each(&mut |record| {
                values.push(record.value.unwrap_or_default().to_vec());
                ControlFlow::Continue(())
            });
            collected.expect("the records should decode");
        }
    }

    values
}

#[tokio::test]
async fn dynamic_sink_follows_a_growing_topic_and_dead_letters_bad_destinations() {
    let (cluster, client) = start_node_with_topics("streams-dynamic", "red").await;
    create_topic(&client, "blue").await;

    // A line names its topic. It goes to the last partition, unless it also names a partition.
    let define = |builder: &StreamsBuilder| {
        builder
            .stream::<String, String>("lines")
            .sink()
            .partitioner(|_, _, line, count| match line.split_once(' ') {
                Some((_, partition)) => partition.parse().ok(),
                None => Some(count - 1),
            })
            .to_dynamic(|record| record.value.split(' ').take(1).collect());
    };
    let dir = TempDir::new("streams-state");
    let options = StreamsOptions {
        failed: ErrorPolicy::DeadLetter(None),
        metadata_max_age: Duration::ZERO,
        ..streams_options(&cluster, &dir)
    };

    let story = async {
        produce_lines(&client, &[b"red", b"green", b"blue 0", b"red 2", b"red 1"]).await;
        assert_eq!(
            wait_for_values(&client, "red", 1, 2).await,
            [&b"red"[..], b"red 1"]
        );
        assert_eq!(wait_for_values(&client, "blue", 0, 1).await, [b"blue 0"]);
        assert_eq!(
            wait_for_values(&client, "router-dead", 0, 2).await,
            [b"green", b"red 2"]
        );
        assert!(client.refresh_topic("green", false).await.is_err());

        Admin::new(client.clone())
            .create_partitions("red", 3, false)
            .await
            .unwrap();
        wait_for_values(&client, "red", 2, 0).await;
        produce_lines(&client, &[b"red"]).await;
        assert_eq!(wait_for_values(&client, "red", 2, 1).await, [b"red"]);
    };
    App::new("router", define, options)
        .unwrap()
        .run_until(story)
        .await
        .unwrap();
}

fn start_registry(cluster: &Cluster, socket: TcpListener) -> RunningService {
    let listener = Listener::from_socket(socket, None, ListenerLimits::default());
    let listener = listener.expect("the socket is bound");

    let cluster = ClusterConnectionConfig {
        bootstrap: cluster.bootstrap_servers(),
        security: None,
    };
    let auth = AuthConfig::without_login(AnonymousPolicy::ServicePermissions);
    let serve = |listener| schema_registry::serve(listener, cluster, auth);

    RunningService::start("schema-registry", listener, serve).expect("the registry should start")
}

fn serde_context<'a>(topic: &'a str, headers: &'a mut Headers) -> SerdeContext<'a> {
    SerdeContext {
        topic,
        part: RecordPart::Value,
        headers,
    }
}

#[tokio::test]
async fn registry_outage_delays_records_and_only_unknown_schemas_are_dead_lettered() {
    const JSON_NUMBER: &str = r#"{"type":"integer"}"#;

    let (cluster, client) = start_node_with_topics("streams-serdes", "doubled").await;
    let service = start_registry(&cluster, TcpListener::bind("127.0.0.1:0").unwrap());
    let registry = SchemaRegistry::new(service.url()).unwrap();

    let writer = AvroSerde::new(&registry, r#""int""#).unwrap();
    let write =
        |number: i32| writer.serialize(serde_context("lines", &mut Headers::default()), &number);
    wait_until("the registry is ready", async || write(0).is_ok()).await;

    let unregistered = [0, 0, 0, 0, 99, 2];
    produce_lines(
        &client,
        &[&write(1).unwrap(), &unregistered, &write(2).unwrap()],
    )
    .await;

    // The application uses a second instance of the registry, which is not running yet.
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let late_registry =
        SchemaRegistry::new(&format!("http://{}", socket.local_addr().unwrap())).unwrap();
    let define = |builder: &StreamsBuilder| {
        let avro = AvroSerde::new(&late_registry, r#""long""#).unwrap();
        let json = JsonSchemaSerde::new(&late_registry, JSON_NUMBER).unwrap();

        let numbers = builder
            .source::<String, i64>("lines")
            .value_serde(avro)
            .stream();
        let doubled = numbers.map_values(|_, number| number * 2);
        doubled
            .sink()
            .value_serde(json)
            .partitioner(|_, _, _, _| Some(0))
            .to("doubled");
    };
    let dir = TempDir::new("streams-state");
    let options = StreamsOptions {
        failed: ErrorPolicy::DeadLetter(None),
        ..streams_options(&cluster, &dir)
    };
    let app = App::new("doubler", define, options).unwrap();
    let handle = app.handle();

    let story = async {
        drop(socket.accept().await.unwrap());
        wait_until("the application rolls back", async || {
            handle.metrics().recoveries > 0
        })
        .await;
        let _late_service = start_registry(&cluster, socket.into_std().unwrap());

        let reader = JsonSchemaSerde::new(&registry, JSON_NUMBER).unwrap();
        let read = |bytes: &Vec<u8>| {
            reader.deserialize(serde_context("doubled", &mut Headers::default()), bytes)
        };
        let doubled = wait_for_values(&client, "doubled", 0, 2).await;
        assert_eq!(
            doubled.iter().map(read).collect::<Result<Vec<i64>, _>>(),
            Ok(vec![2, 4])
        );

        assert_eq!(
            wait_for_values(&client, "doubler-dead", 0, 1).await,
            [unregistered]
        );
    };
    app.run_until(story).await.unwrap();
}
