//! Tests of applications whose own topics lose records, or get ahead of their offsets.

use super::lost_input::run;
use super::{
    WORDS, create_topic, produce_input_words, start_node_with_topics, streams_options,
    wait_for_counts, wait_until,
};
use client::{Admin, Isolation, Producer, ProducerOptions, ProducerRecord};
use std::time::Duration;
use streams::dsl::{StreamsBuilder, TimeWindows};
use streams::{App, Error, SinkWriters, StreamsOptions};
use test_util::TempDir;

const RESULTS: &str = "counts-of-words";
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

#[track_caller]
fn assert_mismatch(outcome: &Result<(), Error>, expected: &str) {
    assert!(
        matches!(outcome, Err(Error::OutputMismatch(problem)) if problem.contains(expected)),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn application_stops_if_its_topics_do_not_match_its_offsets() {
    let (cluster, client) = start_node_with_topics("streams-output", RESULTS).await;
    let admin = Admin::new(client.clone());
    let dir = TempDir::new("streams-state");
    let options = StreamsOptions {
        output_check: Some(SinkWriters::None),
        ..streams_options(&cluster, &dir)
    };

    let count_round = async |round: usize| {
        produce_input_words(&client, 2).await;
        let has_counted = async {
            wait_for_counts(&client, RESULTS, round * 2 * WORDS.len()).await;
        };
        run(options.clone(), has_counted).await.unwrap();

        let offsets = admin.group_offsets("words", Isolation::ReadCommitted);
        offsets.await.unwrap()
    };
    let earlier = count_round(1).await;
    let latest = count_round(2).await;

    // Without the epoch, a restart could not tell that an unclean election has replaced what was read.
    assert_eq!(latest[&("lines".to_owned(), 0)].leader_epoch, 0);

    // A backup reads the offsets before it copies the topics.
    admin.commit_group_offsets("words", &earlier).await.unwrap();
    let outcome = run(options.clone(), std::future::pending()).await;
    assert_mismatch(&outcome, "would be counted twice");

    admin.commit_group_offsets("words", &latest).await.unwrap();
    count_round(3).await;

    admin.delete_topic(RESULTS).await.unwrap();
    create_topic(&client, RESULTS).await;
    let outcome = run(options, std::future::pending()).await;
    assert_mismatch(&outcome, "has lost records");
}

#[tokio::test]
async fn changelog_of_windows_expires_by_the_time_of_the_application() {
    const CHANGELOG: &str = "windows-daily-changelog";

    let (cluster, client) = start_node_with_topics("streams-windows", RESULTS).await;
    let dir = TempDir::new("streams-state");
    let options = StreamsOptions {
        purge_interval: Duration::ZERO,
        ..streams_options(&cluster, &dir)
    };

    let producer = Producer::new(client.clone(), ProducerOptions::default());
    let producer = producer.await.unwrap();
    for day in [1, 2, 10] {
        let record = ProducerRecord {
            partition: Some(0),
            key: Some(b"key"),
            value: Some(b"word"),
            timestamp_ms: Some(day * DAY_MS),
            ..ProducerRecord::default()
        };
        producer.send("lines", &record).await.unwrap();
    }
    producer.flush().await.unwrap();

    let count_daily = |builder: &StreamsBuilder| {
        let days = TimeWindows::of_size(Duration::from_millis(DAY_MS.unsigned_abs()));
        let lines = builder.stream::<String, String>("lines");
        let _counts = lines.group_by_key().windowed_by(days).count("daily");
    };
    let has_only_open_window = wait_until("the closed windows are purged", async || {
        let range = client
            .offset_range(CHANGELOG, 0, Isolation::ReadCommitted)
            .await;
        let open = client
            .list_offset(CHANGELOG, 0, 10 * DAY_MS, Isolation::ReadCommitted)
            .await;

        matches!((range, open), (Ok((start, _)), Ok((open, _))) if start > 0 && start == open)
    });
    let app = App::new("windows", count_daily, options).unwrap();
    app.run_until(has_only_open_window).await.unwrap();

    let admin = Admin::new(client);
    let retentions = admin.describe_topic_config(&[CHANGELOG], "retention.ms");
    assert_eq!(retentions.await.unwrap()[CHANGELOG], "-1");
}
