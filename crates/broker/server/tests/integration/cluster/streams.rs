//! Tests of streams applications against a running node. They check that each record is processed exactly once despite
//! failures.

mod lost_input;
mod lost_output;
mod queries;
mod sinks;

use super::nodes::{Cluster, wait_until};
use crate::cluster::{WAIT_TIMEOUT, connect_client};
use client::{
    Admin, Client, Consumer, ConsumerOptions, Isolation, NewTopic, Producer, ProducerOptions,
    ProducerRecord, Start,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use streams::dsl::{StreamsBuilder, TimeWindows};
use streams::{App, AppState, Error, ErrorPolicy, GroupProtocol, Handle, StreamsOptions};
use test_util::TempDir;

#[path = "../../../../../clients/streams/examples/word_count.rs"]
#[expect(
    dead_code,
    reason = "the tests do not call the example's main function"
)]
mod word_count;

/// Configs for a single node, which holds the only replica of the internal topics.
const SINGLE_NODE_CONFIGS: [(&str, &str); 3] = [
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
];
/// Short heartbeat intervals, so that streams group members see changes quickly.
const FAST_HEARTBEATS: [(&str, &str); 3] = [
    ("group.streams.min.heartbeat.interval.ms", "100"),
    ("group.streams.heartbeat.interval.ms", "100"),
    ("group.streams.assignment.interval.ms", "0"),
];
const PARTITIONS: i32 = 2;
const WORDS: [&str; 5] = ["to", "be", "or", "not", "question"];

/// Builds a word count topology that panics on record number `panic_at`.
fn count_words(panic_at: usize) -> impl FnOnce(&StreamsBuilder) {
    let seen = Arc::new(AtomicUsize::new(0));
    move |builder| {
        let words = builder.stream::<String, String>("lines");
        let words = words.peek(move |_, _| {
            assert_ne!(
                seen.fetch_add(1, Ordering::Relaxed),
                panic_at,
                "intentional panic"
            )
        });
        words
            .group_by(|_, word| word.clone())
            .count("counts")
            .to_stream()
            .to("counts-of-words");
    }
}

fn streams_options(cluster: &Cluster, state_dir: &Path) -> StreamsOptions {
    StreamsOptions {
        state_dir: state_dir.to_owned(),
        commit_interval: Duration::ZERO,
        // Disable the cache so that every count is emitted and duplicates or gaps are visible.
        cache_entries_max: 0,
        ..StreamsOptions::with_bootstrap(&cluster.bootstrap_servers())
    }
}

/// Starts a node with the topic `lines` and a results topic.
async fn start_node_with_topics(name: &str, results: &str) -> (Cluster, Client) {
    start_with_rebalance_delay(name, results, "0").await
}

/// Starts a node like `start_node_with_topics`, with the given initial rebalance delay.
async fn start_with_rebalance_delay(
    name: &str,
    results: &str,
    delay_ms: &'static str,
) -> (Cluster, Client) {
    let delays = [
        ("group.initial.rebalance.delay.ms", delay_ms),
        ("group.streams.initial.rebalance.delay.ms", delay_ms),
    ];
    start_node_with_configs(name, results, &delays).await
}

async fn start_node_with_configs(
    name: &str,
    results: &str,
    configs: &[(&'static str, &'static str)],
) -> (Cluster, Client) {
    let configs = [&SINGLE_NODE_CONFIGS[..], &FAST_HEARTBEATS, configs].concat();
    let cluster = Cluster::start_with(name, 1, 1, &configs);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    for topic in ["lines", results] {
        create_topic(&client, topic).await;
    }
    (cluster, client)
}

async fn create_topic(client: &Client, topic: &str) {
    let topic = NewTopic {
        name: topic.to_owned(),
        partitions: Some(PARTITIONS),
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
}

/// Produces each word `times` times.
async fn produce_input_words(client: &Client, times: i32) {
    produce_words(client, "lines", times).await;
}

async fn produce_words(client: &Client, topic: &str, times: i32) {
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    for at in 0..times {
        for word in WORDS {
            let (partition, value) = (Some(at % PARTITIONS), Some(word.as_bytes()));
            let record = ProducerRecord {
                partition,
                value,
                timestamp_ms: Some(1),
                ..ProducerRecord::default()
            };
            producer
                .send(topic, &record)
                .await
                .expect("the record should be buffered");
        }
    }
    producer.flush().await.expect("the flush should succeed");
}

/// Waits for `total` results and returns the counts emitted for each word, in order.
async fn wait_for_counts(client: &Client, topic: &str, total: usize) -> BTreeMap<String, Vec<i64>> {
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);
    for partition in 0..PARTITIONS {
        consumer
            .assign(topic, partition, Start::Earliest)
            .await
            .expect("the partition should exist");
    }
    let mut counts = BTreeMap::<String, Vec<i64>>::new();
    while counts.values().map(Vec::len).sum::<usize>() < total {
        let polled = tokio::time::timeout(WAIT_TIMEOUT, consumer.poll())
            .await
            .expect("the poll should not time out")
            .expect("the poll should succeed");
        for records in polled {
            let take = &mut |record: &record::RecordView<'_>| {
                let word =
                    String::from_utf8(record.key.expect("the record should have a key").to_vec())
                        .expect("text");
                let count = i64::from_be_bytes(
                    record
                        .value
                        .expect("the record should have a count")
                        .try_into()
                        .expect("8 bytes"),
                );
                counts.entry(word).or_default().push(count);
                ControlFlow::Continue(())
            };
            records.for_each(take).expect("the records should decode");
        }
    }
    counts
}

fn expected_counts(times: i64) -> BTreeMap<String, Vec<i64>> {
    WORDS
        .iter()
        .map(|word| ((*word).to_owned(), (1..=times).collect()))
        .collect()
}

#[tokio::test]
async fn records_are_processed_exactly_once_across_crashes_and_state_loss() {
    tokio::join!(
        crash_and_lose_state(GroupProtocol::Streams),
        crash_and_lose_state(GroupProtocol::Classic)
    );
}

async fn crash_and_lose_state(group_protocol: GroupProtocol) {
    let options = |cluster: &Cluster, dir: &Path| StreamsOptions {
        group_protocol,
        ..streams_options(cluster, dir)
    };
    let (cluster, client) = start_node_with_topics("streams-once", "counts-of-words").await;
    let (first, second) = (TempDir::new("streams-state"), TempDir::new("streams-state"));
    produce_input_words(&client, 100).await;
    for panic_at in [170, 60] {
        let app = App::new("words", count_words(panic_at), options(&cluster, &first))
            .expect("the topology should be valid");
        let died = tokio::time::timeout(WAIT_TIMEOUT, app.run_until(std::future::pending()))
            .await
            .expect("the poll should not time out");
        assert!(
            matches!(&died, Err(Error::State(reason)) if reason.contains("panicked")),
            "{died:?}"
        );
    }
    // Run the application three times. The second run uses an empty state directory, to simulate a machine with no
    // local state.
    for (times, dir) in [(100, &first), (150, &second), (200, &first)] {
        if times > 100 {
            produce_input_words(&client, 50).await;
        }
        let app = App::new("words", count_words(usize::MAX), options(&cluster, dir))
            .expect("the topology should be valid");
        let mut reported = BTreeMap::new();
        let all = async {
            reported = wait_for_counts(&client, "counts-of-words", WORDS.len() * times).await
        };
        app.run_until(all)
            .await
            .expect("the application should stop cleanly");
        assert_eq!(reported, expected_counts(times as i64));
    }
}

/// Regression test: the first result came only after a new group's three-second initial rebalance delay.
#[tokio::test]
async fn application_processes_records_before_the_group_assigns_it_tasks() {
    tokio::join!(
        run_single_instance(GroupProtocol::Streams),
        run_single_instance(GroupProtocol::Classic)
    );
}

async fn run_single_instance(group_protocol: GroupProtocol) {
    let options = |cluster: &Cluster, dir: &Path| StreamsOptions {
        group_protocol,
        ..streams_options(cluster, dir)
    };
    let (cluster, client) =
        start_with_rebalance_delay("streams-alone", "counts-of-words", "3600000").await;
    let dir = TempDir::new("streams-state");
    for times in [10, 20] {
        produce_input_words(&client, 10).await;
        let app = App::new("words", count_words(usize::MAX), options(&cluster, &dir))
            .expect("the topology should be valid");
        let mut reported = BTreeMap::new();
        let all = async {
            reported = wait_for_counts(&client, "counts-of-words", WORDS.len() * times).await
        };
        app.run_until(all)
            .await
            .expect("the application should stop cleanly");
        assert_eq!(reported, expected_counts(times as i64));
    }
    // The application processed the records and left the group before the group had assigned it any tasks.
    let group = Admin::new(client)
        .describe_group("words", false)
        .await
        .expect("the group should exist");
    assert_eq!(group.members, []);
}

#[tokio::test]
async fn records_are_processed_exactly_once_when_a_second_instance_joins() {
    tokio::join!(
        join_second_instance(GroupProtocol::Streams),
        join_second_instance(GroupProtocol::Classic)
    );
}

async fn join_second_instance(group_protocol: GroupProtocol) {
    let options = |cluster: &Cluster, dir: &Path| StreamsOptions {
        group_protocol,
        ..streams_options(cluster, dir)
    };
    let (cluster, client) =
        start_with_rebalance_delay("streams-joined", "counts-of-words", "2000").await;
    let dirs = [TempDir::new("streams-state"), TempDir::new("streams-state")];
    let start = |dir| {
        App::new("words", count_words(usize::MAX), options(&cluster, dir))
            .expect("the topology should be valid")
    };
    let (first, second) = (start(&dirs[0]), start(&dirs[1]));
    let (stop, stops) = tokio::sync::oneshot::channel::<()>();
    let second_ends = async { stops.await.expect("the test should send the stop signal") };
    let (started_tx, started_rx) = tokio::sync::oneshot::channel::<()>();
    let story = async {
        produce_input_words(&client, 10).await;
        wait_for_counts(&client, "counts-of-words", WORDS.len() * 10).await;
        started_tx
            .send(())
            .expect("the second instance should be waiting to start");
        let mut reported = BTreeMap::new();
        for times in 2..=20 {
            produce_input_words(&client, 10).await;
            reported = wait_for_counts(&client, "counts-of-words", WORDS.len() * times * 10).await;
        }
        assert_eq!(reported, expected_counts(200));
        stop.send(()).expect("the instance should be running");
    };
    let other = async {
        started_rx
            .await
            .expect("the first instance should have started");
        second.run_until(second_ends).await
    };
    let (first, second) = tokio::join!(first.run_until(story), other);
    first
        .and(second)
        .expect("both instances should stop cleanly");
}

#[tokio::test]
async fn word_count_example_from_the_guide_counts_each_word() {
    let (cluster, client) = start_node_with_topics("streams-book", "words").await;
    let dir = TempDir::new("streams-state");
    produce_input_words(&client, 1).await;
    let options = StreamsOptions {
        state_dir: dir.to_path_buf(),
        ..StreamsOptions::with_bootstrap(&cluster.bootstrap_servers())
    };
    let app = App::new("word-count", word_count::word_count, options)
        .expect("the topology should be valid");
    let mut reported = BTreeMap::new();
    let all = async { reported = wait_for_counts(&client, "words", WORDS.len()).await };
    app.run_until(all)
        .await
        .expect("the application should stop cleanly");
    assert_eq!(reported, expected_counts(1));
}

/// Returns whether the store's count for every word is `times`.
fn has_counted(handle: &Handle, times: i64) -> bool {
    WORDS.iter().all(
        |word| matches!(handle.get::<String, i64>("counts", &(*word).to_owned()), Ok(Some(count)) if count == times),
    )
}

#[tokio::test]
async fn application_supports_queries_pausing_and_skipping_bad_records() {
    let (cluster, client) = start_node_with_topics("streams-asked", "words").await;
    let dir = TempDir::new("streams-state");
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    let no_text = ProducerRecord {
        partition: Some(1),
        value: Some(&[0xff]),
        timestamp_ms: Some(1),
        ..ProducerRecord::default()
    };
    producer
        .send("lines", &no_text)
        .await
        .expect("the record should be buffered");
    producer.flush().await.expect("the flush should succeed");
    let options = StreamsOptions {
        state_dir: dir.to_path_buf(),
        ..StreamsOptions::with_bootstrap(&cluster.bootstrap_servers())
    };
    let app = App::new("word-count", word_count::word_count, options)
        .expect("the topology should be valid");
    let handle = app.handle();
    let query = async {
        produce_input_words(&client, 1).await;
        wait_until("each word is counted", async || has_counted(&handle, 1)).await;
        handle.pause();
        produce_input_words(&client, 2).await;
        assert!(
            has_counted(&handle, 1),
            "the application kept processing while paused"
        );
        handle.resume();
        wait_until("processing resumes", async || has_counted(&handle, 3)).await;
        assert_eq!(handle.metrics().tasks, 2 * PARTITIONS as usize);
        let unknown = handle
            .get::<String, i64>("sums", &"be".to_owned())
            .expect_err("the store should not exist");
        assert!(
            unknown
                .to_string()
                .contains("no key-value store named sums"),
            "{unknown}"
        );
    };
    app.run_until(query)
        .await
        .expect("the application should stop cleanly");
    let metrics = handle.metrics();
    assert_eq!((metrics.tasks, metrics.decode_errors), (0, 1));
    // Each word is processed twice: once as an input record and once after repartitioning.
    assert!(
        metrics.processed > 2 * 3 * WORDS.len() as u64 && metrics.commits >= 2,
        "{metrics:?}"
    );
    let mut dead = Consumer::new(client, ConsumerOptions::default());
    dead.assign("word-count-dead", 0, Start::Earliest)
        .await
        .expect("the dead-letter topic should exist");
    let mut seen = Vec::new();
    while seen.is_empty() {
        for records in tokio::time::timeout(WAIT_TIMEOUT, dead.poll())
            .await
            .expect("the poll should not time out")
            .expect("the poll should succeed")
        {
            let take = &mut |record: &record::RecordView<'_>| {
                let headers = record
                    .headers()
                    .map(|(name, value)| (name.into_owned(), value.map(<[u8]>::to_vec)));
                seen.push((
                    record.value.map(<[u8]>::to_vec),
                    headers.collect::<BTreeMap<_, _>>(),
                ));
                ControlFlow::Continue(())
            };
            records.for_each(take).expect("the records should decode");
        }
    }
    assert_eq!((seen.len(), &seen[0].0), (1, &Some(vec![0xff])));
    assert_eq!(
        seen[0].1["__streams.errors.topic"].as_deref(),
        Some(&b"lines"[..])
    );
}

#[tokio::test]
async fn standby_instance_takes_over_tasks() {
    let (cluster, client) = start_node_with_topics("streams-standby", "counts-of-words").await;
    let dirs = [TempDir::new("streams-state"), TempDir::new("streams-state")];
    let apps = dirs.each_ref().map(|dir| {
        let session_timeout = Duration::from_secs(6);
        let options = StreamsOptions {
            standby_replicas: 1,
            session_timeout,
            ..streams_options(&cluster, dir)
        };
        App::new("words", count_words(usize::MAX), options).expect("the topology should be valid")
    });
    let [first, second] = apps.each_ref().map(App::handle);
    let [one, other] = apps;
    let (stop_first, first_stops) = tokio::sync::oneshot::channel::<()>();
    let story = async {
        produce_input_words(&client, 10).await;
        let all = (WORDS.len() * 10) as u64;
        wait_until("all changes are replicated", async || {
            first.restored_records() + second.restored_records() >= all
        })
        .await;
        stop_first.send(()).expect("the instance should be running");
        wait_until("the second instance has all tasks", async || {
            has_counted(&second, 10)
        })
        .await;
        produce_input_words(&client, 10).await;
        wait_until("processing resumes", async || has_counted(&second, 20)).await;
    };
    let first_ends = async {
        first_stops
            .await
            .expect("the test should send the stop signal")
    };
    let (one, other) = tokio::join!(one.run_until(first_ends), other.run_until(story));
    one.and(other).expect("both instances should stop cleanly");
    assert_eq!(
        wait_for_counts(&client, "counts-of-words", WORDS.len() * 20).await,
        expected_counts(20)
    );
}

/// Replaces each word with its length, looked up in a global table.
fn build_length_lookup_topology(builder: &StreamsBuilder) {
    let lengths = builder.materialized_global_table::<String, i64>("lengths", "rows");
    let words = builder
        .stream::<String, String>("lines")
        .select_key(|_, word| Some(word.clone()));
    words
        .join_global_table(&lengths, |_, word| Some(word.clone()), |_, length| *length)
        .to("words");
}

#[tokio::test]
async fn global_table_is_restored_only_once() {
    let (cluster, client) = start_node_with_topics("streams-global", "words").await;
    create_topic(&client, "lengths").await;
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    for word in WORDS {
        let (key, value) = (Some(word.as_bytes()), (word.len() as i64).to_be_bytes());
        let record = ProducerRecord {
            key,
            value: Some(&value),
            timestamp_ms: Some(1),
            ..ProducerRecord::default()
        };
        producer
            .send("lengths", &record)
            .await
            .expect("the record should be buffered");
    }
    producer.flush().await.expect("the flush should succeed");
    let dir = TempDir::new("streams-state");
    for (times, read) in [(1, WORDS.len() as u64), (2, 0)] {
        produce_input_words(&client, 1).await;
        let options = StreamsOptions {
            threads: 2,
            memory_bytes_max: 1024 * 1024,
            ..streams_options(&cluster, &dir)
        };
        let app = App::new("lengths", build_length_lookup_topology, options)
            .expect("the topology should be valid");
        let handle = app.handle();
        let story = async {
            assert_eq!(
                wait_for_counts(&client, "words", WORDS.len() * times).await["question"],
                vec![8; times]
            );
            assert_eq!(
                handle
                    .get::<String, i64>("rows", &"not".to_owned())
                    .expect("the store should be local"),
                Some(3)
            );
            assert_eq!(handle.restored_records(), read);
        };
        app.run_until(story)
            .await
            .expect("the application should stop cleanly");
    }
}

/// Regression test: when one stream thread panicked, the other threads kept running, and the application never reported
/// the panic.
#[tokio::test]
async fn panic_in_one_thread_stops_the_application() {
    let (cluster, client) = start_node_with_topics("streams-panic", "counts-of-words").await;
    let dir = TempDir::new("streams-state");
    produce_input_words(&client, 1).await;
    let app = App::new(
        "words",
        count_words(0),
        StreamsOptions {
            threads: 2,
            ..streams_options(&cluster, &dir)
        },
    );
    let app = app.expect("the topology should be valid");
    let handle = app.handle();
    let died = tokio::time::timeout(WAIT_TIMEOUT, app.run_until(std::future::pending())).await;
    assert_eq!(handle.state(), AppState::Failed);
    assert!(
        matches!(&died, Ok(Err(Error::State(reason))) if reason.contains("panicked")),
        "{died:?}"
    );
}

/// Returns whether the group has type `kind` and exactly `members` members with assigned partitions.
async fn has_assigned_members(client: &Client, kind: &str, members: usize) -> bool {
    let Ok(group) = Admin::new(client.clone())
        .describe_group("words", false)
        .await
    else {
        return false;
    };
    let at_work = group.members.iter().filter(|member| {
        member
            .assignment
            .as_ref()
            .is_some_and(|has| !has.is_empty())
    });
    group.group_type == kind && at_work.count() == members
}

/// Starts one application instance with the group protocol `first`, and then a second instance with the default
/// protocol. Waits until both are processing records in a group of type `kind`.
async fn run_two_instances(
    cluster: &Cluster,
    client: &Client,
    first: GroupProtocol,
    kind: &str,
    before: usize,
) {
    let dirs = [TempDir::new("streams-state"), TempDir::new("streams-state")];
    let start = |group_protocol, dir| {
        let options = StreamsOptions {
            group_protocol,
            ..streams_options(cluster, dir)
        };
        App::new("words", count_words(usize::MAX), options).expect("the topology should be valid")
    };
    let work = async |members: usize| {
        produce_input_words(client, 5).await;
        wait_until(
            "the tasks are distributed across the instances",
            async || has_assigned_members(client, kind, members).await,
        )
        .await;
        produce_input_words(client, 5).await;
        let times = before + 10 * members;
        assert_eq!(
            wait_for_counts(client, "counts-of-words", WORDS.len() * times).await,
            expected_counts(times as i64)
        );
    };
    let story = async {
        work(1).await;
        start(GroupProtocol::Auto, &dirs[1])
            .run_until(work(2))
            .await
            .expect("the application should stop cleanly");
    };
    start(first, &dirs[0])
        .run_until(story)
        .await
        .expect("the application should stop cleanly");
}

#[tokio::test]
async fn group_stays_classic_until_its_classic_members_leave() {
    let (cluster, client) = start_node_with_topics("streams-kinds", "counts-of-words").await;
    run_two_instances(&cluster, &client, GroupProtocol::Classic, "classic", 0).await;
    run_two_instances(&cluster, &client, GroupProtocol::Auto, "streams", 20).await;
}

#[tokio::test]
async fn auto_protocol_falls_back_to_classic_when_broker_disables_streams_groups() {
    let configs = [
        ("group.initial.rebalance.delay.ms", "0"),
        ("group.coordinator.rebalance.protocols", "classic"),
    ];
    let (cluster, client) =
        start_node_with_configs("streams-none", "counts-of-words", &configs).await;
    let dir = TempDir::new("streams-state");
    let start = |group_protocol| {
        let options = StreamsOptions {
            group_protocol,
            ..streams_options(&cluster, &dir)
        };
        App::new("words", count_words(usize::MAX), options).expect("the topology should be valid")
    };
    let error = start(GroupProtocol::Streams)
        .run_until(std::future::pending())
        .await
        .expect_err("streams groups should be unavailable");
    assert!(
        error.to_string().contains("unset group.protocol"),
        "{error}"
    );
    let works = wait_until("the application has tasks", async || {
        has_assigned_members(&client, "classic", 1).await
    });
    start(GroupProtocol::Auto)
        .run_until(works)
        .await
        .expect("the application should stop cleanly");
}

#[tokio::test]
async fn crashed_application_restarts_with_a_different_topology() {
    let (cluster, client) = start_node_with_topics("streams-changed", "words").await;
    let dir = TempDir::new("streams-state");
    let options = StreamsOptions {
        group_protocol: GroupProtocol::Streams,
        ..streams_options(&cluster, &dir)
    };
    produce_input_words(&client, 1).await;
    let dies = |builder: &StreamsBuilder| {
        builder
            .stream::<String, String>("lines")
            .for_each(|_, _| panic!("intentional panic"))
    };
    let app = App::new("words", dies, options.clone()).expect("the topology should be valid");
    app.run_until(std::future::pending())
        .await
        .expect_err("the application should fail");
    let app =
        App::new("words", word_count::word_count, options).expect("the topology should be valid");
    let all = async {
        assert_eq!(
            wait_for_counts(&client, "words", WORDS.len()).await,
            expected_counts(1)
        )
    };
    app.run_until(all)
        .await
        .expect("the application should stop cleanly");
}

#[tokio::test]
async fn pattern_subscription_follows_created_and_deleted_topics() {
    let (cluster, client) = start_node_with_topics("streams-pattern", "counts-of-words").await;
    let dir = TempDir::new("streams-state");
    let define = |builder: &StreamsBuilder| {
        let words = builder.stream_matching::<String, String>("page-[0-9]+");
        words
            .group_by(|_, word| word.clone())
            .count("counts")
            .to_stream()
            .to("counts-of-words");
    };
    let options = StreamsOptions {
        metadata_max_age: Duration::from_millis(50),
        ..streams_options(&cluster, &dir)
    };
    let add = async |topic: &str, before: usize| {
        create_topic(&client, topic).await;
        produce_words(&client, topic, 4).await;
        let times = before + 4;
        assert_eq!(
            wait_for_counts(&client, "counts-of-words", WORDS.len() * times).await,
            expected_counts(times as i64)
        );
    };
    let story = async {
        produce_input_words(&client, 1).await;
        add("page-1", 0).await;
        add("page-2", 4).await;
        Admin::new(client.clone())
            .delete_topic("page-1")
            .await
            .expect("the topic should be deleted");
        add("page-3", 8).await;
    };
    App::new("words", define, options)
        .expect("the topology should be valid")
        .run_until(story)
        .await
        .expect("the application should stop cleanly");
}

/// All records have the same timestamp, but the extractor uses the word's length as the event time. The long word
/// "question" therefore advances stream time and closes the window that holds the short words.
#[tokio::test]
async fn windows_use_the_timestamp_extractor() {
    let (cluster, client) = start_node_with_topics("streams-extractor", "words").await;
    let dir = TempDir::new("streams-state");
    let define = |builder: &StreamsBuilder| {
        builder.timestamp_extractor("lines", |word: &String, _| word.len() as i64);
        let words = builder
            .stream::<String, String>("lines")
            .group_by(|_, _| "all".to_owned());
        let counts = words
            .windowed_by(TimeWindows::of_size(Duration::from_millis(5)))
            .count("counts")
            .to_stream();
        counts
            .select_key(|window, _| window.map(|window| window.start.0.to_string()))
            .to("words");
    };
    produce_input_words(&client, 2).await;
    let expected = BTreeMap::from([
        ("0".to_owned(), vec![1, 2, 3, 4]),
        ("5".to_owned(), vec![1, 2]),
    ]);
    let all = async { assert_eq!(wait_for_counts(&client, "words", 6).await, expected) };
    let app = App::new("words", define, streams_options(&cluster, &dir))
        .expect("the topology should be valid");
    let handle = app.handle();
    app.run_until(all)
        .await
        .expect("the application should stop cleanly");
    assert_eq!(handle.metrics().dropped, 4);
}

/// Joins each word's count with the count for the word's first letter. For most words, a different task holds the row
/// for that letter.
#[tokio::test]
async fn tables_join_on_a_foreign_key() {
    let (cluster, client) = start_node_with_topics("streams-foreign", "sums").await;
    let dir = TempDir::new("streams-state");
    let define = |builder: &StreamsBuilder| {
        let lines = builder.stream::<String, String>("lines");
        let words = lines.group_by(|_, word| word.clone()).count("words");
        let by_initial = lines
            .group_by(|_, word| word[..1].to_owned())
            .count("letters");
        let joined = words.join_foreign_key(
            &by_initial,
            |word, _| word[..1].to_owned(),
            |one, other| one + other,
        );
        joined.to_stream().filter(|_, sum| sum.is_some()).to("sums");
    };
    produce_input_words(&client, 1).await;
    let expected: BTreeMap<String, Vec<i64>> = WORDS
        .iter()
        .map(|word| ((*word).to_owned(), vec![2]))
        .collect();
    let all = async {
        assert_eq!(
            wait_for_counts(&client, "sums", WORDS.len()).await,
            expected
        )
    };
    let app = App::new("words", define, streams_options(&cluster, &dir))
        .expect("the topology should be valid");
    app.run_until(all)
        .await
        .expect("the application should stop cleanly");
}

#[tokio::test]
async fn store_can_be_queried_from_any_instance() {
    let (cluster, client) = start_node_with_topics("streams-questions", "counts-of-words").await;
    let dir = TempDir::new("streams-state");
    let options = StreamsOptions {
        serve_remote_queries: true,
        ..streams_options(&cluster, &dir)
    };
    let [first, second] = [(); 2].map(|()| {
        App::new("words", count_words(usize::MAX), options.clone())
            .expect("the topology should be valid")
    });
    let handles = [first.handle(), second.handle()];
    let (stop, stops) = tokio::sync::oneshot::channel::<()>();
    let story = async {
        produce_input_words(&client, 3).await;
        let is_local = |handle: &Handle, word: &str| {
            handle
                .get::<String, i64>("counts", &word.to_owned())
                .is_ok()
        };
        let has_some = |handle: &Handle| WORDS.iter().any(|word| is_local(handle, word));
        wait_until("each instance has some of the words", async || {
            handles.iter().all(has_some)
        })
        .await;
        for handle in &handles {
            let query = async |word: &str| {
                handle
                    .query::<String, i64>("counts", &word.to_owned())
                    .await
                    .expect("the query should succeed")
            };
            for word in WORDS {
                wait_until("the query returns the word's count", async || {
                    query(word).await == Some(3)
                })
                .await;
            }
            for word in ["that", "is", "the"] {
                assert_eq!(query(word).await, None);
            }
        }
        stop.send(()).expect("the instance should be running");
    };
    let (first, second) = tokio::join!(
        first.run_until(story),
        second.run_until(async { stops.await.expect("the test should send the stop signal") })
    );
    first
        .and(second)
        .expect("both instances should stop cleanly");
}

/// Two records fail after they have already been forwarded to the aggregation: one causes a panic in an operator, and
/// the other produces an output record that is too large. Neither may affect the aggregate.
#[tokio::test]
async fn failed_records_are_dead_lettered_without_side_effects() {
    let (cluster, client) = start_node_with_topics("streams-failed", "counts-of-words").await;
    create_topic(&client, "copies").await;
    let define = |builder: &StreamsBuilder| {
        let lines = builder
            .stream::<String, String>("lines")
            .select_key(|_, _| "all".to_owned());
        let total_lengths = lines.group_by_key().aggregate(
            || 0_i64,
            |_, word, sum| sum + word.len() as i64,
            "letters",
        );
        total_lengths.to_stream().to("counts-of-words");
        let copy = |_: Option<&String>, word: &String| match word.as_str() {
            "panic" => panic!("intentional panic"),
            "large" => word.repeat(400_000),
            _ => word.clone(),
        };
        lines.map_values(copy).to("copies");
    };
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    for word in ["to", "be", "panic", "or", "not", "large", "to", "be"] {
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(word.as_bytes()),
            timestamp_ms: Some(1),
            ..ProducerRecord::default()
        };
        producer
            .send("lines", &record)
            .await
            .expect("the record should be buffered");
    }
    producer.flush().await.expect("the flush should succeed");
    let dir = TempDir::new("streams-state");
    let options = StreamsOptions {
        failed: ErrorPolicy::DeadLetter(None),
        ..streams_options(&cluster, &dir)
    };
    let app = App::new("words", define, options).expect("the topology should be valid");
    let mut reported = BTreeMap::new();
    app.run_until(async { reported = wait_for_counts(&client, "counts-of-words", 6).await })
        .await
        .expect("the application should stop cleanly");
    assert_eq!(
        reported["all"],
        [2, 4, 6, 9, 11, 13],
        "only the lengths of the other words should be summed"
    );
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        ..ConsumerOptions::default()
    };
    let (mut dead, mut total_lengths) = (Consumer::new(client, options), Vec::new());
    dead.assign("words-dead", 0, Start::Earliest)
        .await
        .expect("the dead-letter topic should exist");
    while total_lengths.len() < 2 {
        for records in tokio::time::timeout(WAIT_TIMEOUT, dead.poll())
            .await
            .expect("the poll should not time out")
            .expect("the poll should succeed")
        {
            let take = &mut |record: &record::RecordView<'_>| {
                total_lengths
                    .push(String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned());
                ControlFlow::Continue(())
            };
            records.for_each(take).expect("the records should decode");
        }
    }
    assert_eq!(total_lengths, ["panic", "large"]);
}

/// Aborted records move the consumer's position past its committed offset. Regression test: the application purged the
/// repartition topic up to that position, so its next start failed with OFFSET_OUT_OF_RANGE.
#[tokio::test]
async fn a_repartition_topic_is_purged_only_up_to_the_committed_offset() {
    let (cluster, client) = start_node_with_topics("streams-purge", "counts-of-words").await;
    let state = TempDir::new("streams-state");
    let options = StreamsOptions {
        purge_interval: Duration::ZERO,
        ..streams_options(&cluster, &state)
    };
    let app = || {
        App::new("words", count_words(usize::MAX), options.clone())
            .expect("the topology should be valid")
    };
    produce_input_words(&client, 1).await;
    let abort_and_purge = async {
        wait_for_counts(&client, "counts-of-words", WORDS.len()).await;
        let topics = client
            .refresh_all()
            .await
            .expect("the topics should be listed");
        let topic = topics
            .topics
            .keys()
            .find(|name| name.ends_with("-repartition"))
            .expect("a repartition topic should exist");
        let producer = super::transactions::transactional_producer(&client).await;
        // Each aborted transaction wakes the application, which then purges the repartition topic.
        for _ in 0..20 {
            producer
                .begin_transaction()
                .expect("no transaction should be open");
            for partition in 0..PARTITIONS {
                let record = ProducerRecord {
                    partition: Some(partition),
                    key: Some(b"to"),
                    ..ProducerRecord::default()
                };
                producer
                    .send(topic, &record)
                    .await
                    .expect("the record should be buffered");
            }
            producer.flush().await.expect("the flush should succeed");
            producer
                .abort()
                .await
                .expect("the transaction should abort");
        }
        let start = async || {
            client
                .offset_range(topic, 0, Isolation::ReadCommitted)
                .await
                .expect("the offsets should be listed")
                .0
        };
        wait_until("the topic is purged", async || start().await > 0).await;
    };
    app()
        .run_until(abort_and_purge)
        .await
        .expect("the application should stop cleanly");
    produce_input_words(&client, 1).await;
    let mut counted = BTreeMap::new();
    let count =
        async { counted = wait_for_counts(&client, "counts-of-words", 2 * WORDS.len()).await };
    app()
        .run_until(count)
        .await
        .expect("the application should resume from its committed offsets");
    assert_eq!(counted, expected_counts(2));
}

#[tokio::test]
async fn internal_topics_inherit_the_replication_factor_of_the_source() {
    let cluster = Cluster::start_with("streams-replicas", 3, 3, &FAST_HEARTBEATS);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    for topic in ["lines", "counts-of-words"] {
        crate::cluster::create_topic(&client, topic, PARTITIONS).await;
    }
    produce_input_words(&client, 1).await;
    let state = TempDir::new("streams-state");
    let app = App::new(
        "words",
        count_words(usize::MAX),
        streams_options(&cluster, &state),
    )
    .expect("the topology should be valid");
    app.run_until(async { drop(wait_for_counts(&client, "counts-of-words", WORDS.len()).await) })
        .await
        .expect("the application should stop cleanly");
    let topics = client
        .refresh_all()
        .await
        .expect("the topics should be listed");
    let internal = topics
        .topics
        .values()
        .filter(|topic| topic.name.starts_with("words-"));
    assert_eq!(
        internal
            .map(|topic| topic.partitions[0].replicas.len())
            .collect::<Vec<_>>(),
        [3, 3]
    );
}

/// One partition is far ahead of the other, and contains a timestamp that a topic rejects by default.
#[tokio::test]
async fn watermark_closes_a_window_only_after_all_partitions_have_passed_it() {
    let (cluster, client) = start_node_with_topics("streams-watermark", "totals").await;
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    let produce = async |partition: i32, times: &[&str]| {
        for time in times {
            let (partition, value) = (Some(partition), Some(time.as_bytes()));
            let record = ProducerRecord {
                partition,
                value,
                timestamp_ms: Some(1),
                ..ProducerRecord::default()
            };
            producer
                .send("lines", &record)
                .await
                .expect("the record should be buffered");
        }
        producer.flush().await.expect("the flush should succeed");
    };
    produce(0, &["100", "99999999999999", "9000", "200", "9000"]).await;
    produce(1, &["300", "9000"]).await;
    let define = |builder: &StreamsBuilder| {
        builder.track_event_time(Vec::new());
        let time = |text: &String, _: i64| {
            text.parse::<i64>()
                .expect("the value should be a timestamp")
        };
        builder.timestamp_extractor("lines", time);
        let lines = builder
            .stream::<String, Option<String>>("lines")
            .select_key(|_, _| "all".to_owned());
        let windows = TimeWindows::of_size(Duration::from_secs(1)).grace(Duration::ZERO);
        lines
            .repartition_in_order("all", streams::dsl::Precedence::Stream)
            .group_by_key()
            .windowed_by(windows)
            .emit_strategy(streams::dsl::EmitStrategy::OnWindowClose)
            .count("seconds")
            .to_stream()
            .select_key(|_, _| "first".to_owned())
            .to("totals");
    };
    let dir = TempDir::new("streams-state");
    let options = StreamsOptions {
        accepts_future_timestamps: true,
        ..streams_options(&cluster, &dir)
    };
    let app = App::new("seconds", define, options).expect("the topology should be valid");
    let mut totals = BTreeMap::new();
    app.run_until(async { totals = wait_for_counts(&client, "totals", 1).await })
        .await
        .expect("the application should stop cleanly");
    assert_eq!(totals["first"], [3]);
}
