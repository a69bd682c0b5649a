//! Tests of applications and table replicas whose source topic loses records, or is deleted and created again.

use super::{
    PARTITIONS, WAIT_TIMEOUT, WORDS, count_words, create_topic, produce_input_words,
    start_node_with_topics, streams_options, wait_for_counts, wait_until,
};
use client::{Admin, Client, Isolation, Start};
use std::collections::BTreeMap;
use streams::{App, Error, SharedStateDir, StreamsOptions, TableReplica};
use test_util::TempDir;

/// Runs the word count until `stop` completes or the application fails.
pub(super) async fn run(
    options: StreamsOptions,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let app = App::new("words", count_words(usize::MAX), options);
    let running = app.expect("the topology should be valid").run_until(stop);

    let outcome = tokio::time::timeout(WAIT_TIMEOUT, running).await;
    outcome.expect("the application should stop")
}

async fn recreate_input(client: &Client) {
    let deleted = Admin::new(client.clone()).delete_topic("lines").await;
    deleted.expect("the topic should be deleted");

    create_topic(client, "lines").await;
    produce_input_words(client, 2).await;
}

#[track_caller]
fn assert_recreated<T: std::fmt::Debug>(outcome: &Result<T, Error>) {
    assert!(
        matches!(outcome, Err(Error::SourceRecreated { topic }) if topic == "lines"),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn application_never_continues_silently_after_its_input_is_lost() {
    let (cluster, client) = start_node_with_topics("streams-lost", "counts-of-words").await;
    let admin = Admin::new(client.clone());
    let dir = TempDir::new("streams-state");
    let options = streams_options(&cluster, &dir);

    let mut original_topic_ids = BTreeMap::new();
    for name in ["lines", "counts-of-words"] {
        let topic = client.refresh_topic(name, false).await.unwrap();
        original_topic_ids.insert(name.to_owned(), topic.id);
    }

    // The first records of a partition are deleted while the application is stopped.
    let has_started = wait_until("the start offsets are committed", async || {
        let offsets = admin.group_offsets("words", Isolation::ReadCommitted).await;
        offsets.is_ok_and(|offsets| offsets.len() >= PARTITIONS as usize)
    });
    run(options.clone(), has_started).await.unwrap();

    produce_input_words(&client, 2).await;
    admin.delete_records("lines", 0, 1).await.unwrap();

    let outcome = run(options.clone(), std::future::pending()).await;
    assert!(matches!(outcome, Err(Error::RecordsLost(_))), "{outcome:?}");

    // `auto.offset.reset` skips deleted records, but does not accept another topic.
    let shared_dir = TempDir::new("streams-replica");
    let shared_dir = SharedStateDir::open(&shared_dir).unwrap();
    let replica = TableReplica::new(&shared_dir, "copy", &client, "lines", |key| {
        Some(key.to_vec())
    });
    let replica = replica.await.unwrap();

    let lenient = StreamsOptions {
        start: Some(Start::Earliest),
        ..options.clone()
    };
    let recreate = async {
        wait_for_counts(&client, "counts-of-words", 2 * WORDS.len() - 1).await;
        replica.wait_until_caught_up().await;
        recreate_input(&client).await;
    };
    let (outcome, replicated, ()) = tokio::join!(
        run(lenient, std::future::pending()),
        tokio::time::timeout(WAIT_TIMEOUT, replica.replicate(&client)),
        recreate
    );
    assert_recreated(&outcome);
    assert_recreated(&replicated.unwrap());

    // The broker has deleted the offsets, so a restart relies on the state directory or on the caller.
    assert_recreated(&run(options.clone(), std::future::pending()).await);

    let other_dir = TempDir::new("streams-state");
    let moved = StreamsOptions {
        original_topic_ids,
        ..streams_options(&cluster, &other_dir)
    };
    assert_recreated(&run(moved, std::future::pending()).await);

    admin.reset_streams_application("words").await.unwrap();
    let has_counted_again = async {
        wait_for_counts(&client, "counts-of-words", 4 * WORDS.len() - 1).await;
    };
    run(options, has_counted_again).await.unwrap();
}
