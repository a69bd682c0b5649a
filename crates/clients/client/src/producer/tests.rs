mod transactions;

use super::*;
use crate::testing::{MockBroker, ProduceFault, TOPIC, with_broker};
use protocol::ApiKey;
use record::{Codec, Compression};
use std::collections::VecDeque;
use std::rc::Rc;
use tokio::time::Duration;
use types::Timestamp;

/// Returns options with one record per batch, so that many requests are in flight.
fn one_record_per_batch_options() -> ProducerOptions {
    ProducerOptions {
        batch_bytes: 1,
        linger: Duration::ZERO,
        ..ProducerOptions::default()
    }
}

async fn send_numbers(producer: &Producer, from: u32, to: u32) {
    for i in from..to {
        let value = i.to_string();
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(value.as_bytes()),
            ..ProducerRecord::default()
        };
        producer
            .send(TOPIC, &record)
            .await
            .expect("the record should be accepted");
    }
}

fn expected_numbers(count: u32) -> Vec<String> {
    (0..count).map(|i| i.to_string()).collect()
}

fn partition_values(broker: &Rc<MockBroker>, partition: usize) -> Vec<String> {
    broker.state.borrow().partitions[partition].values()
}

#[tokio::test]
async fn records_are_appended_once_and_in_order_despite_faults() {
    use ProduceFault::{CloseAfterAppend, CloseBeforeAppend, Code, None};
    let faults = [
        None,
        Code(ErrorCode::NotLeaderOrFollower),
        None,
        CloseAfterAppend,
        Code(ErrorCode::NotEnoughReplicas),
        None,
        CloseBeforeAppend,
        None,
        CloseAfterAppend,
        CloseAfterAppend,
        Code(ErrorCode::RequestTimedOut),
    ];
    let prepare =
        |state: &mut crate::testing::MockBrokerState| state.faults = VecDeque::from(faults);
    with_broker(1, prepare, async |client, broker| {
        let producer = Producer::new(client, one_record_per_batch_options())
            .await
            .expect("the producer should be created");
        send_numbers(&producer, 0, 100).await;
        producer
            .flush()
            .await
            .expect("all records should be appended");
        assert_eq!(partition_values(&broker, 0), expected_numbers(100));
        assert!(broker.state.borrow().faults.is_empty());

        let metrics = producer.metrics();
        assert_eq!(metrics.records_acknowledged, 100);
        assert_eq!(metrics.batches_acknowledged, 100);
        assert_eq!(metrics.requests, 100 + metrics.failed_attempts);
        assert!(metrics.failed_attempts >= 8, "{metrics:?}");
        assert_eq!(metrics.records_failed, 0);
        assert_eq!(metrics.buffered_bytes, 0);
    })
    .await;
}

#[tokio::test]
async fn non_idempotent_producer_keeps_order_with_one_batch_in_flight() {
    let faults = [
        ProduceFault::None,
        ProduceFault::Code(ErrorCode::NotEnoughReplicas),
        ProduceFault::None,
        ProduceFault::CloseBeforeAppend,
    ];
    let prepare = |state: &mut crate::testing::MockBrokerState| {
        state.faults = VecDeque::from(faults);
        state.unsupported_apis = vec![ApiKey::InitProducerId];
    };
    with_broker(1, prepare, async |client, broker| {
        let producer = Producer::new(client, one_record_per_batch_options())
            .await
            .expect("the producer should be created");
        send_numbers(&producer, 0, 20).await;
        producer
            .flush()
            .await
            .expect("all records should be appended");
        assert_eq!(partition_values(&broker, 0), expected_numbers(20));
    })
    .await;
}

#[tokio::test]
async fn producer_that_stops_on_failure_leaves_no_gap() {
    let prepare = |state: &mut crate::testing::MockBrokerState| {
        state.faults = VecDeque::from([
            ProduceFault::None,
            ProduceFault::Code(ErrorCode::TopicAuthorizationFailed),
        ]);
    };
    with_broker(1, prepare, async |client, broker| {
        let options = ProducerOptions {
            on_failure: FailurePolicy::Stop,
            ..one_record_per_batch_options()
        };
        let producer = Producer::new(client, options)
            .await
            .expect("the producer should be created");
        let mut deliveries = Vec::new();
        for value in ["a", "b", "c", "d"] {
            let record = ProducerRecord {
                value: Some(value.as_bytes()),
                ..ProducerRecord::default()
            };
            deliveries.push(
                producer
                    .send(TOPIC, &record)
                    .await
                    .expect("the record should be accepted"),
            );
        }
        let error = producer
            .flush()
            .await
            .expect_err("the flush should report the failed batch");
        assert_eq!(error.code(), Some(ErrorCode::TopicAuthorizationFailed));
        let mut outcomes = Vec::new();
        for delivery in deliveries {
            outcomes.push(
                delivery
                    .wait()
                    .await
                    .map(|metadata| metadata.offset)
                    .map_err(|error| error.code()),
            );
        }
        assert_eq!(outcomes[0], Ok(0));
        assert!(outcomes[1..].iter().all(Result::is_err), "{outcomes:?}");
        let send_error = producer
            .send(TOPIC, &ProducerRecord::default())
            .await
            .map(drop)
            .expect_err("the producer should have stopped");
        assert_eq!(send_error.code(), Some(ErrorCode::TopicAuthorizationFailed));
        assert_eq!(partition_values(&broker, 0), ["a"]);
    })
    .await;
}

#[tokio::test]
async fn send_blocks_when_buffer_is_full() {
    let prepare = |state: &mut crate::testing::MockBrokerState| {
        state.faults = VecDeque::from([ProduceFault::NoResponse; 5])
    };
    with_broker(1, prepare, async |client, broker| {
        let options = ProducerOptions {
            buffer_bytes: 2000,
            ..one_record_per_batch_options()
        };
        let producer = Producer::new(client, options)
            .await
            .expect("the producer should be created");
        let value = [b'x'; 500];
        let record = ProducerRecord {
            partition: Some(0),
            value: Some(&value),
            ..ProducerRecord::default()
        };
        // Send the first record without a timeout, because it also has to connect.
        producer
            .send(TOPIC, &record)
            .await
            .expect("the record should be accepted");
        let mut accepted = 1;
        let send_all = async {
            loop {
                producer
                    .send(TOPIC, &record)
                    .await
                    .expect("the record should be accepted");
                accepted += 1;
            }
        };
        let waits = tokio::time::timeout(Duration::from_millis(200), send_all).await;
        assert!(waits.is_err());
        assert!(
            (1..=4).contains(&accepted),
            "a 2000-byte buffer accepted {accepted} records of 500 bytes"
        );
        assert!(broker.state.borrow().produce_count <= accepted);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn timed_out_request_is_retried_and_appended_once() {
    let prepare = |state: &mut crate::testing::MockBrokerState| {
        state.faults = VecDeque::from([ProduceFault::NoResponse])
    };
    with_broker(1, prepare, async |client, broker| {
        let producer = Producer::new(client, one_record_per_batch_options())
            .await
            .expect("the producer should be created");
        send_numbers(&producer, 0, 3).await;
        producer
            .flush()
            .await
            .expect("all records should be appended");
        assert_eq!(partition_values(&broker, 0), expected_numbers(3));
    })
    .await;
}

#[tokio::test]
async fn leaderless_partition_does_not_block_sends_to_other_partitions() {
    let prepare =
        |state: &mut crate::testing::MockBrokerState| state.partitions[0].is_leaderless = true;
    with_broker(2, prepare, async |client, broker| {
        let producer = Producer::new(client, one_record_per_batch_options())
            .await
            .expect("the producer should be created");
        let record = |partition| ProducerRecord {
            partition: Some(partition),
            value: Some(b"a"),
            ..ProducerRecord::default()
        };
        let waiting = producer
            .send(TOPIC, &record(0))
            .await
            .expect("the record should be accepted");
        producer
            .send(TOPIC, &record(1))
            .await
            .expect("the record should be accepted")
            .wait()
            .await
            .expect("the partition with a leader should accept the record");
        assert!(
            waiting.try_result().is_none(),
            "the record should wait for a leader"
        );
        broker.state.borrow_mut().partitions[0].is_leaderless = false;
        waiting
            .wait()
            .await
            .expect("the record should be appended once there is a leader");
    })
    .await;
}

#[tokio::test]
async fn key_partitioning_matches_java_producer() {
    with_broker(
        5,
        |_| {},
        async |client, broker| {
            let producer = Producer::new(client, ProducerOptions::default())
                .await
                .expect("the producer should be created");
            for i in 0..50 {
                let key = format!("key-{i}");
                let record = ProducerRecord {
                    key: Some(key.as_bytes()),
                    value: Some(key.as_bytes()),
                    ..ProducerRecord::default()
                };
                producer
                    .send(TOPIC, &record)
                    .await
                    .expect("the record should be accepted");
            }
            producer
                .flush()
                .await
                .expect("all records should be appended");
            for partition in 0..5 {
                for key in partition_values(&broker, partition) {
                    assert_eq!(partition_for_key(key.as_bytes(), 5), partition as i32);
                }
            }
            let result = producer
                .send(
                    TOPIC,
                    &ProducerRecord {
                        partition: Some(5),
                        ..ProducerRecord::default()
                    },
                )
                .await
                .map(drop);
            assert_eq!(
                result
                    .expect_err("the partition should not exist")
                    .to_string(),
                "topic t has 5 partitions; partition 5 does not exist"
            );
            broker
                .state
                .borrow_mut()
                .partitions
                .push(crate::testing::MockPartition::default());
            producer
                .send(
                    TOPIC,
                    &ProducerRecord {
                        partition: Some(5),
                        ..ProducerRecord::default()
                    },
                )
                .await
                .expect("the new partition should be found");
        },
    )
    .await;
}

#[tokio::test]
async fn negotiates_versions_with_kafka_2_1_broker() {
    let newest = [(0, 7), (1, 10), (2, 4), (3, 7), (18, 2), (22, 1)];
    let prepare = |state: &mut crate::testing::MockBrokerState| {
        state.max_versions = newest.into_iter().collect()
    };
    with_broker(1, prepare, async |client, broker| {
        let compression = Compression::new(Codec::Zstd);
        let options = ProducerOptions {
            compression,
            ..ProducerOptions::default()
        };
        let producer = Producer::new(client, options)
            .await
            .expect("the producer should be created");
        send_numbers(&producer, 0, 10).await;
        producer
            .flush()
            .await
            .expect("all records should be appended");
        assert_eq!(partition_values(&broker, 0), expected_numbers(10));
        let seen = broker.state.borrow().versions_seen.clone();
        assert_eq!((seen[&0], seen[&3], seen[&18], seen[&22]), (7, 7, 2, 1));
    })
    .await;
}

#[tokio::test]
async fn flush_with_acks_0_waits_until_records_are_sent() {
    with_broker(
        1,
        |_| {},
        async |client, broker| {
            let options = ProducerOptions {
                acks: Acks::None,
                ..one_record_per_batch_options()
            };
            let producer = Producer::new(client, options)
                .await
                .expect("the producer should be created");
            send_numbers(&producer, 0, 50).await;
            producer.flush().await.expect("all records should be sent");
            while broker.state.borrow().produce_count < 50 {
                tokio::task::yield_now().await;
            }
            assert_eq!(partition_values(&broker, 0), expected_numbers(50));
        },
    )
    .await;
}

#[tokio::test]
async fn producer_continues_after_unclean_election_loses_records() {
    let prepare = |_: &mut crate::testing::MockBrokerState| {};
    with_broker(1, prepare, async |client, broker| {
        let producer = Producer::new(client, one_record_per_batch_options())
            .await
            .expect("the producer should be created");
        let send = async |from, to| {
            send_numbers(&producer, from, to).await;
            producer
                .flush()
                .await
                .expect("all records should be appended");
        };
        send(0, 3).await;
        let behind = broker.state.borrow().partitions[0].clone();
        // Each iteration simulates an unclean election by restoring an old copy of the partition. The first election
        // makes the producer bump its epoch. The second election loses every record written with that new epoch.
        for lost in [100, 200] {
            send(lost, lost + 4).await;
            broker.state.borrow_mut().partitions[0] = behind.clone();
        }
        send(3, 20).await;
        assert_eq!(partition_values(&broker, 0), expected_numbers(20));
    })
    .await;
}

#[test]
fn record_without_a_timestamp_gets_the_current_time() {
    let start_of_2026 = Timestamp(1_767_225_600_000);
    let at_epoch = ProducerRecord {
        timestamp_ms: Some(0),
        ..ProducerRecord::default()
    };

    assert!(
        ProducerRecord::default()
            .to_new_record(tokio::time::Instant::now())
            .timestamp
            > start_of_2026
    );
    assert_eq!(
        at_epoch
            .to_new_record(tokio::time::Instant::now())
            .timestamp,
        Timestamp(0)
    );
}

#[tokio::test]
async fn custom_partitioner_places_records_that_name_no_partition() {
    #[derive(Debug)]
    struct LastIfKeyed;

    impl Partitioner for LastIfKeyed {
        fn partition(&self, _: &str, record: &ProducerRecord<'_>, count: usize) -> Option<i32> {
            record.key.map(|_| count as i32 - 1)
        }
    }

    let test = async |client, _| {
        let options = ProducerOptions {
            partitioner: Some(Arc::new(LastIfKeyed)),
            ..one_record_per_batch_options()
        };
        let producer = Producer::new(client, options).await.unwrap();

        for (partition, expected) in [(None, 6), (Some(2), 2)] {
            let record = ProducerRecord {
                partition,
                key: Some(b"k"),
                ..ProducerRecord::default()
            };
            let delivery = producer.send(TOPIC, &record).await.unwrap();

            assert_eq!(delivery.wait().await.unwrap().partition, expected);
        }
    };

    with_broker(7, |_| {}, test).await;
}

#[tokio::test]
async fn short_lived_producers_spread_records_without_keys() {
    let test = async |client: Client, broker: Rc<MockBroker>| {
        let record = ProducerRecord {
            timestamp_ms: Some(0),
            ..ProducerRecord::default()
        };

        for _ in 0..60 {
            let options = ProducerOptions {
                idempotent: false,
                ..ProducerOptions::default()
            };
            let producer = Producer::new(client.clone(), options).await.unwrap();

            producer.send(TOPIC, &record).await.unwrap();
            producer.flush().await.unwrap();
        }

        let counts = [0, 1, 2].map(|partition| partition_values(&broker, partition).len());
        assert!(counts.iter().all(|count| *count >= 10), "{counts:?}");
    };

    with_broker(3, |_| {}, test).await;
}
