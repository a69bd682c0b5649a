use super::*;
use crate::fetch_types::Discontinuity;
use crate::testing::{MockBroker, MockBrokerState, MockPartition, TOPIC, with_broker};
use protocol::messages::fetch_response::AbortedTransaction;
use record::control::{ControlType, EndTxnMarker};
use record::{BatchBuilder, BatchOptions, Codec, Compression, NewRecord};
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::task::Poll;
use types::{ProducerEpoch, ProducerId, Timestamp};

fn build_batch(options: BatchOptions, values: &[&str]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(options);
    for value in values {
        builder.append(&NewRecord {
            timestamp: Timestamp(1),
            value: Some(value.as_bytes()),
            ..NewRecord::default()
        });
    }
    builder.build()
}

fn collect_records(records: &PartitionRecords, out: &mut Vec<(i64, String)>) -> Result<(), Error> {
    records.for_each(&mut |record| {
        out.push((
            record.offset.0,
            String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned(),
        ));
        ControlFlow::Continue(())
    })
}

async fn read_until_offset(consumer: &mut Consumer, end: i64) -> Result<Vec<(i64, String)>, Error> {
    let mut out = Vec::new();
    while consumer
        .position(TOPIC, 0)
        .expect("the partition should be assigned")
        < end
    {
        for records in consumer.poll().await? {
            collect_records(&records, &mut out)?;
        }
    }
    Ok(out)
}

fn fill_partitions(state: &mut MockBrokerState) {
    for (i, codec) in Codec::ALL.iter().enumerate() {
        let options = BatchOptions {
            compression: Compression::new(*codec),
            ..BatchOptions::default()
        };
        let values: Vec<String> = (0..10).map(|n| format!("{} {n}", codec.name())).collect();
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        state.partitions[0].push(&build_batch(options, &values[..=i]));
    }
}

#[tokio::test]
async fn records_arrive_in_order_across_disconnects_with_every_codec() {
    let prepare = |state: &mut MockBrokerState| {
        fill_partitions(state);
        state.fetches_to_drop = 2;
    };
    with_broker(1, prepare, async |client, _| {
        let options = ConsumerOptions {
            partition_bytes: 100,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client, options);
        assert_eq!(
            consumer
                .assign(TOPIC, 0, Start::Earliest)
                .await
                .expect("the partition should be assigned"),
            0
        );
        let read = read_until_offset(&mut consumer, 15).await.expect("reads");
        assert_eq!(
            read.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(),
            (0..15).collect::<Vec<_>>()
        );
        assert_eq!(read[14].1, "zstd 4");

        let metrics = consumer.metrics();
        assert_eq!(metrics.fetches_failed, 2);
        assert!(
            metrics.fetches > 2 && metrics.bytes_consumed > 0,
            "{metrics:?}"
        );
        assert_eq!(metrics.partitions[0].position, 15);
        assert_eq!(metrics.partitions[0].lag, Some(0));

        assert_eq!(consumer.end(TOPIC, 0), Some(15));
        assert_eq!(consumer.reachable_end(TOPIC, 0, 10).await.unwrap(), 10);
        assert_eq!(consumer.reachable_end(TOPIC, 0, 20).await.unwrap(), 15);
    })
    .await;
}

#[tokio::test]
async fn consumer_starting_inside_a_batch_skips_the_earlier_records() {
    with_broker(1, fill_partitions, async |client, _| {
        let mut consumer = Consumer::new(client, ConsumerOptions::default());
        consumer
            .assign(TOPIC, 0, Start::Offset(12))
            .await
            .expect("the partition should be assigned");
        let read = read_until_offset(&mut consumer, 15).await.expect("reads");
        assert_eq!(
            read.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(),
            [12, 13, 14]
        );
    })
    .await;
}

#[tokio::test]
async fn out_of_range_position_fails_or_resets_as_configured() {
    let prepare = |state: &mut MockBrokerState| {
        fill_partitions(state);
        state.partitions[0].start = 3;
    };
    with_broker(1, prepare, async |client, _| {
        let mut strict = Consumer::new(client.clone(), ConsumerOptions::default());
        strict
            .assign(TOPIC, 0, Start::Offset(1))
            .await
            .expect("the partition should be assigned");
        let error = read_until_offset(&mut strict, 15)
            .await
            .expect_err("the offset should be out of range");
        assert_eq!(
            error.to_string(),
            "cannot read t-0 at offset 1: OFFSET_OUT_OF_RANGE"
        );
        let options = ConsumerOptions {
            offset_reset: OffsetResetPolicy::Earliest,
            ..ConsumerOptions::default()
        };
        let mut lenient = Consumer::new(client, options);
        lenient
            .assign(TOPIC, 0, Start::Offset(1))
            .await
            .expect("the partition should be assigned");

        let polled = lenient.poll().await.expect("reads");
        let mut read = Vec::new();
        collect_records(&polled[0], &mut read).expect("the records should decode");

        assert_eq!(read[0].0, 3);
        assert_eq!(
            polled[0].discontinuity,
            Some(Discontinuity::OutOfRange { position: 1 })
        );
    })
    .await;
}

#[tokio::test]
async fn read_committed_skips_aborted_records() {
    let transactional = |id: i64, sequence: i32| BatchOptions {
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        transactional: true,
        ..BatchOptions::default()
    };
    let marker = |id: i64, kind: ControlType| {
        let mut builder = BatchBuilder::new(BatchOptions {
            control: true,
            ..transactional(id, -1)
        });
        let value = EndTxnMarker {
            coordinator_epoch: 0,
        }
        .encode();
        builder.append(&NewRecord {
            key: Some(&kind.key()),
            value: Some(&value),
            ..NewRecord::default()
        });
        builder.build()
    };
    let prepare = |state: &mut MockBrokerState| {
        let partition = &mut state.partitions[0];
        partition.push(&build_batch(transactional(1, 0), &["aborted"]));
        partition.push(&build_batch(transactional(2, 0), &["kept"]));
        partition.push(&build_batch(BatchOptions::default(), &["plain"]));
        partition.push(&marker(1, ControlType::Abort));
        partition.push(&build_batch(transactional(1, 1), &["kept too"]));
        partition.push(&marker(2, ControlType::Commit));
        partition.push(&marker(1, ControlType::Commit));
        partition.aborted = vec![AbortedTransaction {
            producer_id: 1,
            first_offset: 0,
            ..AbortedTransaction::default()
        }];
    };
    with_broker(1, prepare, async |client, _| {
        for (isolation, expected) in [
            (Isolation::ReadCommitted, vec!["kept", "plain", "kept too"]),
            (
                Isolation::ReadUncommitted,
                vec!["aborted", "kept", "plain", "kept too"],
            ),
        ] {
            let mut consumer = Consumer::new(
                client.clone(),
                ConsumerOptions {
                    isolation,
                    ..ConsumerOptions::default()
                },
            );
            consumer
                .assign(TOPIC, 0, Start::Earliest)
                .await
                .expect("the partition should be assigned");
            let read = read_until_offset(&mut consumer, 7).await.expect("reads");
            assert_eq!(
                read.iter()
                    .map(|(_, value)| value.as_str())
                    .collect::<Vec<_>>(),
                expected
            );
        }
    })
    .await;
}

#[tokio::test]
async fn flipped_bit_is_reported_as_corruption() {
    let prepare = |state: &mut MockBrokerState| {
        fill_partitions(state);
        let last = state.partitions[0].log.len() - 1;
        state.partitions[0].log[last] ^= 1;
    };
    with_broker(1, prepare, async |client, _| {
        let mut consumer = Consumer::new(client, ConsumerOptions::default());
        consumer
            .assign(TOPIC, 0, Start::Earliest)
            .await
            .expect("the partition should be assigned");
        let error = read_until_offset(&mut consumer, 15)
            .await
            .expect_err("the corrupt batch should be rejected")
            .to_string();
        assert!(
            error.starts_with("t-0 has a corrupt batch at offset 10:"),
            "{error}"
        );
    })
    .await;
}

/// Tests that no records are lost if a poll is canceled while it is processing a response. Group members cancel polls
/// whenever a heartbeat is due. Here the poll is canceled after one partition's records have arrived, while another
/// partition's offset is still being reset.
#[tokio::test]
async fn canceled_poll_loses_no_records() {
    let prepare = |state: &mut MockBrokerState| {
        state.partitions[0].push(&build_batch(BatchOptions::default(), &["a", "b"]))
    };
    with_broker(2, prepare, async |client, _| {
        let options = ConsumerOptions {
            offset_reset: OffsetResetPolicy::Earliest,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client, options);
        consumer
            .assign(TOPIC, 0, Start::Offset(0))
            .await
            .expect("the partition should be assigned");
        consumer
            .assign(TOPIC, 1, Start::Offset(9))
            .await
            .expect("assigning an out-of-range offset should succeed");
        let mut polled = Vec::new();
        while consumer.position(TOPIC, 0) == Some(0) {
            // The zero timeout cancels the poll immediately. On a busy machine, all responses may already have arrived,
            // so keep any records that the poll returns.
            if let Ok(records) = tokio::time::timeout(Duration::ZERO, consumer.poll()).await {
                polled.extend(records.expect("reads"));
            }
            tokio::task::yield_now().await;
        }
        if polled.is_empty() {
            polled = consumer.poll().await.expect("reads");
        }
        let mut read = Vec::new();
        for records in polled {
            collect_records(&records, &mut read).expect("the records should decode");
        }
        assert_eq!(read, [(0, "a".to_owned()), (1, "b".to_owned())]);
    })
    .await;
}

/// Sends a fetch to the current leader and lets it wait there for data. Does not process the response.
async fn start_pending_fetch(consumer: &mut Consumer, broker: &MockBroker) {
    let before = broker.state.borrow().fetch_count;
    consumer.start_requests();
    while broker.state.borrow().fetch_count == before {
        tokio::task::yield_now().await;
    }
}

/// Processes the responses to all fetches in flight, and returns the records that the next poll would deliver.
async fn drain_in_flight_fetches(consumer: &mut Consumer) -> Vec<(i64, String)> {
    while let Some(response) = consumer.requests.join_next().await {
        consumer.handle_response(response.expect("the request's task should not panic"));
    }
    let mut read = Vec::new();
    consumer
        .fetcher
        .take_records()
        .into_iter()
        .for_each(|records| {
            collect_records(&records, &mut read).expect("the batches should decode")
        });
    read
}

#[tokio::test]
async fn a_batch_fetched_from_the_old_and_the_new_leader_is_delivered_once() {
    with_broker(
        1,
        |_| {},
        async |client, broker| {
            let mut consumer = Consumer::new(client.clone(), ConsumerOptions::default());
            consumer
                .assign(TOPIC, 0, Start::Offset(0))
                .await
                .expect("the partition should be assigned");
            start_pending_fetch(&mut consumer, &broker).await;
            broker.state.borrow_mut().partitions[0]
                .push(&build_batch(BatchOptions::default(), &["a", "b"]));
            broker.state.borrow_mut().partitions[0].leader_change_count = 1;
            // Another user of the client, such as a producer, learns of the new leader.
            client.refresh_all().await.expect("metadata");
            start_pending_fetch(&mut consumer, &broker).await;
            assert_eq!(
                drain_in_flight_fetches(&mut consumer).await,
                [(0, "a".to_owned()), (1, "b".to_owned())]
            );
            assert_eq!(consumer.position(TOPIC, 0), Some(2));
        },
    )
    .await;
}

/// A former leader lacks the newest records. If the consumer fetched from it, that broker would report the position as
/// out of range, and the consumer would reset its position.
#[tokio::test]
async fn stale_metadata_does_not_send_the_consumer_back_to_a_former_leader() {
    let prepare = |state: &mut MockBrokerState| {
        state.partitions[0].push(&build_batch(BatchOptions::default(), &["a", "b"]));
        state.partitions[0].leader_change_count = 1;
    };
    with_broker(1, prepare, async |client, broker| {
        let options = ConsumerOptions {
            offset_reset: OffsetResetPolicy::Earliest,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client.clone(), options);
        consumer
            .assign(TOPIC, 0, Start::Offset(0))
            .await
            .expect("the partition should be assigned");
        start_pending_fetch(&mut consumer, &broker).await;
        assert_eq!(drain_in_flight_fetches(&mut consumer).await.len(), 2);
        broker.state.borrow_mut().partitions[0] = MockPartition::default();
        client.refresh_all().await.expect("metadata");
        consumer.start_requests();
        assert_eq!(drain_in_flight_fetches(&mut consumer).await, []);
        assert_eq!(consumer.position(TOPIC, 0), Some(2));
    })
    .await;
}

async fn poll_expecting_no_records(consumer: &mut Consumer) -> Infallible {
    loop {
        let polled = consumer.poll().await.expect("reads");
        assert!(polled.iter().all(|records| records.bytes().is_empty()));
    }
}

/// Idle consumers share one in-flight fetch instead of sending one each, and all of them still receive new records.
#[tokio::test(start_paused = true)]
async fn idle_consumers_share_one_fetch() {
    with_broker(
        2,
        |_| {},
        async |client, broker| {
            let options = ConsumerOptions {
                shared_long_poll: true,
                ..ConsumerOptions::default()
            };
            let mut consumers = Vec::new();
            for number in 0..20 {
                let mut consumer = Consumer::new(client.clone(), options.clone());
                consumer
                    .assign(TOPIC, number % 2, Start::Earliest)
                    .await
                    .expect("the partition should be assigned");
                consumers.push(consumer);
            }
            // `rest` polls all consumers for the given time. Each consumer sends its own fetch at first, and then
            // switches to the fetch that idle consumers share.
            let rest = async |consumers: &mut Vec<Consumer>, time| {
                let mut polls: Vec<_> = consumers
                    .iter_mut()
                    .map(|consumer| Box::pin(poll_expecting_no_records(consumer)))
                    .collect();
                let all = std::future::poll_fn(|cx| {
                    polls
                        .iter_mut()
                        .for_each(|poll| assert!(poll.as_mut().poll(cx).is_pending()));
                    Poll::<()>::Pending
                });
                tokio::time::timeout(time, all)
                    .await
                    .expect_err("idle polls should not return");
            };
            rest(&mut consumers, Duration::from_secs(12)).await;
            let before = broker.state.borrow().fetch_count;
            rest(&mut consumers, Duration::from_secs(60)).await;
            let fetch_count = broker.state.borrow().fetch_count - before;
            assert!(
                (6..=14).contains(&fetch_count),
                "{fetch_count} requests in a minute"
            );
            broker.state.borrow_mut().partitions[1]
                .push(&build_batch(BatchOptions::default(), &["a"]));
            for consumer in consumers.iter_mut().skip(1).step_by(2) {
                let mut read = Vec::new();
                while read.is_empty() {
                    let polled = consumer.poll().await.expect("reads");
                    polled.iter().for_each(|records| {
                        collect_records(records, &mut read).expect("the records should decode")
                    });
                }
                assert_eq!(read, [(0, "a".to_owned())]);
            }
        },
    )
    .await;
}

#[tokio::test]
async fn oversized_batch_does_not_wait_for_a_busy_partition() {
    const BUSY_BATCHES: i64 = 20;

    let prepare = |state: &mut MockBrokerState| {
        for _ in 0..BUSY_BATCHES {
            state.partitions[0].push(&build_batch(BatchOptions::default(), &["small"]));
        }

        let large = "x".repeat(1_000);
        state.partitions[1].push(&build_batch(BatchOptions::default(), &[&large]));
    };

    with_broker(2, prepare, async |client, _| {
        let options = ConsumerOptions {
            partition_bytes: 100,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client, options);
        for partition in 0..2 {
            let assigned = consumer.assign(TOPIC, partition, Start::Earliest).await;
            assigned.expect("the partition should be assigned");
        }

        while consumer.position(TOPIC, 1) != Some(1) {
            consumer.poll().await.expect("reads");
        }

        assert!(consumer.position(TOPIC, 0) < Some(BUSY_BATCHES));
    })
    .await;
}
