//! A producer that a log does not know may start at any sequence number (KIP-360), unless the node has just refused one
//! of its earlier batches.

use super::{SteppedNodeFixture, format_storage, node_config};
use partition_log::FaultyMemDisk;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Records;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::sync::Arc;
use types::{ErrorCode, ProducerEpoch, ProducerId};

const OUT_OF_ORDER: i16 = ErrorCode::OutOfOrderSequenceNumber.code();
const UNKNOWN_TOPIC: i16 = ErrorCode::UnknownTopicOrPartition.code();

fn start() -> SteppedNodeFixture {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let config = node_config(&["/d1"], &[("producer.id.expiration.ms", "1000")]);

    SteppedNodeFixture::start_with(Arc::new(disk), config, 5)
}

fn batch(sequence: i32, value_bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    builder.append(&NewRecord {
        value: Some(&vec![7; value_bytes]),
        ..NewRecord::default()
    });
    builder.build()
}

/// Produces one record to partition 0 of `t`, and returns the error code.
fn send(fixture: &mut SteppedNodeFixture, sequence: i32) -> i16 {
    fixture.produce_batch("t", 0..1, -1, &batch(sequence, 10))[0]
}

/// Works like [`send`] with a value of `value_bytes`, but identifies the topic by its ID.
fn send_by_id(fixture: &mut SteppedNodeFixture, sequence: i32, value_bytes: usize) -> i16 {
    let image = fixture.node.metadata();
    let topic = image.topics().by_name("t").expect("the topic should exist");
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            topic_id: topic.id(),
            partition_data: vec![PartitionProduceData {
                records: Records::Bytes(batch(sequence, value_bytes).into()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };

    fixture.send(13, &request, |response| {
        response.responses[0].partition_responses[0].error_code
    })
}

fn expire_producers(fixture: &mut SteppedNodeFixture) {
    (0..3).for_each(|_| fixture.advance_millis(1_000));
}

#[tokio::test]
async fn first_batch_is_not_lost_if_it_arrives_before_its_topic() {
    let mut fixture = start();
    assert_eq!(send(&mut fixture, 0), UNKNOWN_TOPIC);
    fixture.create_topic("t", 1);

    assert_eq!(send_by_id(&mut fixture, 1, 10), OUT_OF_ORDER);
    let codes = [1, 0, 1].map(|sequence| send(&mut fixture, sequence));

    assert_eq!(codes, [OUT_OF_ORDER, 0, 0]);
    assert_eq!(fixture.offset_ranges("t"), [(0, 2)]);
}

#[tokio::test]
async fn batch_of_an_expired_producer_is_not_overtaken_while_it_is_split() {
    let mut fixture = start();
    fixture.create_topic_with("t", 1, &[("max.message.bytes", "500")]);
    assert_eq!(send(&mut fixture, 0), 0);
    expire_producers(&mut fixture);

    let too_large = send_by_id(&mut fixture, 1, 1_000);
    let codes = [2, 1, 2].map(|sequence| send_by_id(&mut fixture, sequence, 10));

    assert_eq!(too_large, ErrorCode::MessageTooLarge.code());
    assert_eq!(codes, [OUT_OF_ORDER, 0, 0]);
}

#[tokio::test]
async fn idle_producer_continues_in_an_emptied_partition_after_its_retry_was_accepted() {
    let mut fixture = start();
    assert_eq!(send(&mut fixture, 0), UNKNOWN_TOPIC);
    fixture.create_topic("t", 1);
    assert_eq!(send(&mut fixture, 0), 0);

    assert!(fixture.delete_records("t", 1).is_ready());
    expire_producers(&mut fixture);

    // Only a producer that the log has forgotten may skip sequence numbers.
    assert_eq!(send(&mut fixture, 5), 0);

    fixture.delete_topic("t");
    fixture.create_topic("t", 1);
    assert_eq!(send(&mut fixture, 6), 0);
}

#[tokio::test]
async fn refusal_that_is_never_retried_is_forgotten() {
    let mut fixture = start();
    assert_eq!(send(&mut fixture, 0), UNKNOWN_TOPIC);
    fixture.create_topic("t", 1);

    fixture.advance_millis(30_000);

    assert_eq!(send(&mut fixture, 1), 0);
}
