//! The Rust client keeps running while its topic grows, is created again, and loses its tail.

use super::elections::{start_cluster_with_topic, wait_for_leader};
use super::nodes::{Cluster, parse_record_values, wait_until};
use super::{WAIT_TIMEOUT, connect_client, produce};
use client::{
    Admin, Client, Consumer, ConsumerOptions, Discontinuity, Error, NewTopic, OffsetResetPolicy,
    Producer, ProducerOptions, ProducerRecord, Start,
};
use std::time::Duration;

/// Enough partitions for a fetch session.
const PARTITION_COUNT: i32 = 20;

async fn new_consumer(
    client: &Client,
    offset_reset: OffsetResetPolicy,
    partition_count: i32,
) -> Consumer {
    let options = ConsumerOptions {
        offset_reset,
        max_wait: Duration::from_millis(50),
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);

    for partition in 0..partition_count {
        consumer
            .assign("t", partition, Start::Earliest)
            .await
            .expect("the partition should exist");
    }
    consumer
}

/// Reads `count` values of partition 0, and returns them with the discontinuity that was reported, if any.
async fn read(
    consumer: &mut Consumer,
    count: usize,
) -> Result<(Vec<u32>, Option<Discontinuity>), Error> {
    let mut values = Vec::new();
    let mut discontinuity = None;

    while values.len() < count {
        let polled = consumer
            .poll_with_timeout(WAIT_TIMEOUT)
            .await
            .expect("the poll should not time out")?;

        for records in polled.iter().filter(|records| records.partition == 0) {
            values.extend(parse_record_values(records));
            discontinuity = discontinuity.or(records.discontinuity);
        }
    }

    Ok((values, discontinuity))
}

#[tokio::test]
async fn clients_continue_on_a_topic_that_is_recreated_and_grows() {
    let cluster = Cluster::start("recreated", 1);
    cluster.wait_ready().await;

    // The admin has its own metadata cache, so the other clients learn nothing from its requests.
    let admin = Admin::new(connect_client(&cluster).await);
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(PARTITION_COUNT),
        replication_factor: Some(1),
        ..NewTopic::default()
    };
    admin.create_topic(&topic, false).await.unwrap();

    let client = connect_client(&cluster).await;
    let options = ProducerOptions {
        metadata_max_age: Duration::from_millis(50),
        ..ProducerOptions::default()
    };
    let producer = Producer::new(client.clone(), options).await.unwrap();
    let mut lenient = new_consumer(&client, OffsetResetPolicy::Latest, PARTITION_COUNT).await;
    let mut strict = new_consumer(&client, OffsetResetPolicy::Fail, 1).await;

    for value in 0..3 {
        produce(&producer, "t", value..value + 1).await;
        assert_eq!(read(&mut lenient, 1).await.unwrap(), (vec![value], None));
    }
    read(&mut strict, 3).await.unwrap();

    admin.delete_topic("t").await.unwrap();
    admin.create_topic(&topic, false).await.unwrap();
    produce(&producer, "t", 10..15).await;

    let recreated = Discontinuity::TopicRecreated { position: 3 };
    assert_eq!(
        read(&mut lenient, 5).await.unwrap(),
        ((10..15).collect(), Some(recreated))
    );
    assert!(
        matches!(read(&mut strict, 1).await, Err(Error::PositionLost { cause, .. }) if cause == recreated)
    );

    let grown_count = 2 * PARTITION_COUNT;
    admin
        .create_partitions("t", grown_count, false)
        .await
        .unwrap();

    let is_moved =
        |key: &[u8; 1]| client::partition_for_key(key, grown_count as usize) >= PARTITION_COUNT;
    let key = (0..=u8::MAX).map(|byte| [byte]).find(is_moved).unwrap();
    let record = ProducerRecord {
        key: Some(&key),
        ..ProducerRecord::default()
    };

    wait_until("the key goes to an added partition", async || {
        let delivery = producer.send("t", &record).await.unwrap();
        delivery.wait().await.unwrap().partition >= PARTITION_COUNT
    })
    .await;
}

/// The new leader writes more records than were lost, so the consumer's position is within its log.
#[tokio::test]
async fn consumer_reads_the_records_that_replace_a_lost_tail() {
    let (mut cluster, admin, producer) = start_cluster_with_topic("lost-tail", "1").await;
    let mut consumer = new_consumer(admin.client(), OffsetResetPolicy::Latest, 1).await;

    cluster.stop(3).await;
    produce(&producer, "t", 100..103).await;
    read(&mut consumer, 6).await.unwrap();

    cluster.stop(2).await;
    wait_for_leader(&admin, -1).await;
    cluster.start_node(3);
    cluster.wait_ready().await;

    let partition = [("t".to_owned(), 0)];
    let failures = admin.elect_leaders(Some(&partition), true).await.unwrap();
    assert!(failures.is_empty());
    produce(&producer, "t", 3..8).await;

    let truncated = Discontinuity::Truncated {
        position: 6,
        end_offset: 3,
    };
    assert_eq!(
        read(&mut consumer, 5).await.unwrap(),
        ((3..8).collect(), Some(truncated))
    );
}
