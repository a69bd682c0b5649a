//! Produce, InitProducerId and DescribeProducers: accepted batches, and every way a batch can be rejected.

use crate::batches::{
    FIRST_TIMESTAMP_MS, batch_with_base_offset, batch_with_null_keys, batch_with_timestamp,
    compressed_batch, idempotent_batch, legacy_v1_message, plain_batch, with_modified_header,
};
use crate::connection::RequestOutcome;
use crate::read::INFINITE_RETENTION;
use crate::script::RequestScript;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::{Records, Request};
use record::Codec;
use types::{ProducerEpoch, ProducerId};

const PRODUCE_VERSIONS: std::ops::RangeInclusive<i16> = 3..=13;

pub(crate) fn produce_request(
    script: &RequestScript,
    v: i16,
    topic: &str,
    partitions: Vec<(i32, Option<Vec<u8>>)>,
) -> ProduceRequest<'static> {
    let partition_data = partitions
        .into_iter()
        .map(|(index, bytes)| PartitionProduceData {
            index,
            records: bytes.map_or(Records::Null, |bytes| Records::Bytes(bytes.into())),
            ..PartitionProduceData::default()
        });
    let mut data = TopicProduceData {
        partition_data: partition_data.collect(),
        ..TopicProduceData::default()
    };
    if v >= 13 {
        data.topic_id = script.topic_id(topic);
    } else {
        data.name = topic.to_owned().into();
    }
    ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![data],
        ..ProduceRequest::default()
    }
}

/// Produces `bytes` to partition 0 once in each Produce version, using a separate topic for each version.
fn produce_step(script: &mut RequestScript, label: &str, bytes: &dyn Fn() -> Vec<u8>) {
    for v in PRODUCE_VERSIONS {
        let request = produce_request(script, v, &format!("p-v{v}"), vec![(0, Some(bytes()))]);
        script.step(label, v, &request);
    }
}

/// Sends records that Kafka accepts but Thalweg rejects. They go to a separate topic, so that the two brokers keep
/// identical offsets in the topics that other test requests use.
fn stricter_than_kafka_step(script: &mut RequestScript, label: &str, bytes: &dyn Fn() -> Vec<u8>) {
    for v in PRODUCE_VERSIONS {
        let request = produce_request(script, v, &format!("odd-v{v}"), vec![(0, Some(bytes()))]);
        script.step(label, v, &request);
    }
}

pub(crate) fn produce_steps(script: &mut RequestScript) {
    for v in PRODUCE_VERSIONS {
        script.create_topic(&format!("p-v{v}"), 2, INFINITE_RETENTION);
        for (name, config) in [
            ("compacted", ("cleanup.policy", "compact")),
            ("small", ("max.message.bytes", "200")),
            ("append-time", ("message.timestamp.type", "LogAppendTime")),
            ("zstd", ("compression.type", "zstd")),
            ("doubly", ("compression.type", "producer")),
            ("odd", ("compression.type", "producer")),
            ("strict", ("message.timestamp.before.max.ms", "1000")),
            ("insync", ("min.insync.replicas", "3")),
        ] {
            script.create_topic(&format!("{name}-v{v}"), 1, &[config, INFINITE_RETENTION[0]]);
        }
    }
    accepted_batches(script);
    acks_steps(script);
    topic_partition_steps(script);
    malformed_batch_steps(script);
    batch_header_steps(script);
    topic_config_steps(script);
    sequence_number_steps(script);
    describe_producers(script);
}

fn accepted_batches(script: &mut RequestScript) {
    produce_step(script, "three-records", &|| plain_batch(3));
    produce_step(script, "two-more", &|| plain_batch(2));
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        produce_step(script, &format!("{codec:?}").to_lowercase(), &|| {
            compressed_batch(codec)
        });
    }
    for v in PRODUCE_VERSIONS {
        let topic = format!("p-v{v}");
        let both = produce_request(
            script,
            v,
            &topic,
            vec![(1, Some(plain_batch(1))), (0, Some(plain_batch(1)))],
        );
        script.step("two-partitions", v, &both);
        let twice = produce_request(
            script,
            v,
            &format!("doubly-v{v}"),
            vec![(0, Some(plain_batch(1))), (0, Some(plain_batch(1)))],
        );
        script.step("same-partition-twice", v, &twice);
    }
}

fn acks_steps(script: &mut RequestScript) {
    for v in PRODUCE_VERSIONS {
        let topic = format!("p-v{v}");
        for acks in [1, 2, -2, i16::MAX] {
            let req = ProduceRequest {
                acks,
                ..produce_request(script, v, &topic, vec![(0, Some(plain_batch(1)))])
            };
            script.step(&format!("acks-{acks}"), v, &req);
        }
        for timeout_ms in [0, -1] {
            let req = ProduceRequest {
                timeout_ms,
                acks: 1,
                ..produce_request(script, v, &topic, vec![(0, Some(plain_batch(1)))])
            };
            script.step(&format!("timeout-{timeout_ms}"), v, &req);
        }
        let req = ProduceRequest {
            acks: 0,
            ..produce_request(script, v, &topic, vec![(0, Some(plain_batch(1)))])
        };
        send_without_response(script, "acks-0", v, &req);
        let req = ProduceRequest {
            acks: 0,
            ..produce_request(script, v, "absent", vec![(0, Some(plain_batch(1)))])
        };
        send_without_response(script, "acks-0-unknown-topic", v, &req);
        // Not tested: acks=0 without records, after which Kafka stops serving the connection.
        let req = ProduceRequest {
            topic_data: vec![],
            ..produce_request(script, v, &topic, vec![])
        };
        script.step("no-topics", v, &req);
        let req = produce_request(script, v, &topic, vec![]);
        script.step("no-partitions", v, &req);
        let req = ProduceRequest {
            transactional_id: Some("tx".into()),
            ..produce_request(script, v, &topic, vec![(0, Some(plain_batch(1)))])
        };
        script.step("plain-with-transactional-id", v, &req);
    }
}

/// Sends a request that gets no response, then sends another to see whether the connection is still open.
fn send_without_response(
    script: &mut RequestScript,
    label: &str,
    v: i16,
    request: &ProduceRequest<'_>,
) {
    let line = if script.connection.send(v, request) {
        script.connection.send(0, &ApiVersionsRequest::default());
        match script.connection.receive() {
            RequestOutcome::Frame(_) => "unanswered",
            _ => "closed",
        }
    } else {
        return;
    };
    script.record_response_line::<ProduceRequest<'_>>(label, v, line.to_owned());
}

fn topic_partition_steps(script: &mut RequestScript) {
    for v in PRODUCE_VERSIONS {
        let topic = format!("p-v{v}");
        for (label, index) in [("unknown-partition", 9), ("negative-partition", -1)] {
            let req = produce_request(script, v, &topic, vec![(index, Some(plain_batch(1)))]);
            script.step(label, v, &req);
        }
        let req = produce_request(script, v, "absent", vec![(0, Some(plain_batch(1)))]);
        script.step("unknown-topic", v, &req);
        let mut req = produce_request(script, v, "absent", vec![(0, Some(plain_batch(1)))]);
        if v >= 13 {
            req.topic_data[0].topic_id = types::Uuid(99);
        } else {
            req.topic_data[0].name = "a b".into();
        }
        script.step("odd-topic", v, &req);
        let mut req = produce_request(script, v, &topic, vec![(0, Some(plain_batch(1)))]);
        req.topic_data.extend(
            produce_request(script, v, "absent", vec![(0, Some(plain_batch(1)))]).topic_data,
        );
        script.step("one-of-two-unknown", v, &req);
    }
}

fn malformed_batch_steps(script: &mut RequestScript) {
    // Test null records in only one version, because Kafka 4.4.0 fails on them and stops serving the connection.
    let req = produce_request(script, 9, "p-v9", vec![(0, None)]);
    script.step("null", 9, &req);
    produce_step(script, "empty", &Vec::new);
    produce_step(script, "few-bytes", &|| vec![0; 11]);
    produce_step(script, "zeroes", &|| vec![0; 100]);
    produce_step(script, "bad-checksum", &|| {
        let mut bytes = plain_batch(3);
        *bytes.last_mut().expect("the batch should not be empty") ^= 1;
        bytes
    });
    produce_step(script, "cut-short", &|| {
        let mut bytes = plain_batch(3);
        bytes.truncate(bytes.len() - 1);
        bytes
    });
    stricter_than_kafka_step(script, "trailing-byte", &|| {
        [plain_batch(3), vec![0]].concat()
    });
    produce_step(script, "two-batches", &|| {
        [plain_batch(1), plain_batch(1)].concat()
    });
    produce_step(script, "format-1", &legacy_v1_message);
    produce_step(script, "format-0", &|| {
        let mut bytes = plain_batch(3);
        bytes[16] = 0;
        bytes
    });
    produce_step(script, "format-3", &|| {
        let mut bytes = plain_batch(3);
        bytes[16] = 3;
        bytes
    });
    produce_step(script, "length-negative", &|| {
        let mut bytes = plain_batch(3);
        bytes[8..12].copy_from_slice(&(-1_i32).to_be_bytes());
        bytes
    });
    produce_step(script, "garbled-gzip", &|| {
        with_modified_header(plain_batch(3), |header| header.attributes = 1)
    });
    produce_step(script, "garbled-zstd", &|| {
        with_modified_header(plain_batch(3), |header| header.attributes = 4)
    });
    produce_step(script, "codec-7", &|| {
        with_modified_header(plain_batch(3), |header| header.attributes = 7)
    });
}

fn batch_header_steps(script: &mut RequestScript) {
    produce_step(script, "base-offset-5", &|| batch_with_base_offset(5));
    produce_step(script, "leader-epoch-9", &|| {
        with_modified_header(plain_batch(1), |header| {
            header.leader_epoch = types::LeaderEpoch(9)
        })
    });
    produce_step(script, "count-too-large", &|| {
        with_modified_header(plain_batch(3), |header| header.record_count = 4)
    });
    produce_step(script, "count-too-small", &|| {
        with_modified_header(plain_batch(3), |header| header.record_count = 2)
    });
    produce_step(script, "count-zero", &|| {
        with_modified_header(plain_batch(3), |header| header.record_count = 0)
    });
    produce_step(script, "count-negative", &|| {
        with_modified_header(plain_batch(3), |header| header.record_count = -1)
    });
    produce_step(script, "last-offset-delta-too-large", &|| {
        with_modified_header(plain_batch(3), |header| header.last_offset_delta = 7)
    });
    produce_step(script, "last-offset-delta-negative", &|| {
        with_modified_header(plain_batch(3), |header| header.last_offset_delta = -1)
    });
    produce_step(script, "control", &|| {
        with_modified_header(plain_batch(1), |header| header.attributes = 0x20)
    });
    produce_step(script, "transactional-without-producer", &|| {
        with_modified_header(plain_batch(1), |header| header.attributes = 0x10)
    });
    stricter_than_kafka_step(script, "delete-horizon", &|| {
        with_modified_header(plain_batch(1), |header| header.attributes = 0x40)
    });
    stricter_than_kafka_step(script, "log-append-time", &|| {
        with_modified_header(plain_batch(1), |header| header.attributes = 0x08)
    });
    produce_step(script, "unused-attributes", &|| {
        with_modified_header(plain_batch(1), |header| header.attributes = 0x100)
    });
    produce_step(script, "max-timestamp-wrong", &|| {
        with_modified_header(plain_batch(2), |header| {
            header.max_timestamp = types::Timestamp(FIRST_TIMESTAMP_MS + 1_000_000)
        })
    });
    produce_step(script, "timestamp-negative", &|| {
        batch_with_timestamp(record::BatchOptions::default(), 1, -1)
    });
    produce_step(script, "timestamp-very-negative", &|| {
        batch_with_timestamp(record::BatchOptions::default(), 1, -5)
    });
    produce_step(script, "timestamp-far-future", &|| {
        batch_with_timestamp(record::BatchOptions::default(), 2, 4_000_000_000_000)
    });
    produce_step(script, "producer-without-sequence", &|| {
        with_modified_header(plain_batch(1), |header| header.producer_id = ProducerId(5))
    });
    produce_step(script, "sequence-without-producer", &|| {
        with_modified_header(plain_batch(1), |header| header.base_sequence = 5)
    });
    produce_step(script, "epoch-without-producer", &|| {
        with_modified_header(plain_batch(1), |header| {
            header.producer_epoch = ProducerEpoch(5)
        })
    });
}

fn topic_config_steps(script: &mut RequestScript) {
    let cases: [(&str, &str, fn() -> Vec<u8>); 10] = [
        ("compacted-keyless", "compacted", batch_with_null_keys),
        ("compacted-keyed", "compacted", || plain_batch(2)),
        ("too-large", "small", || plain_batch(9)),
        ("just-small", "small", || plain_batch(1)),
        ("append-time", "append-time", || plain_batch(2)),
        ("append-time-compressed", "append-time", || {
            compressed_batch(Codec::Gzip)
        }),
        ("recompressed", "zstd", || plain_batch(2)),
        ("recompressed-from-gzip", "zstd", || {
            compressed_batch(Codec::Gzip)
        }),
        ("too-old", "strict", || plain_batch(2)),
        ("more-in-sync-than-replicas", "insync", || plain_batch(2)),
    ];
    for (label, topic, bytes) in cases {
        for v in PRODUCE_VERSIONS {
            let req = produce_request(
                script,
                v,
                &format!("{topic}-v{v}"),
                vec![(0, Some(bytes()))],
            );
            script.step(label, v, &req);
        }
    }
}

fn sequence_number_steps(script: &mut RequestScript) {
    // Brokers do not check that a producer ID was ever allocated, so the first batch with this made-up ID is accepted.
    produce_step(script, "sequence-first", &|| {
        idempotent_batch(7_000, 0, 0, 2)
    });
    produce_step(script, "sequence-next", &|| {
        idempotent_batch(7_000, 0, 2, 3)
    });
    produce_step(script, "sequence-repeated", &|| {
        idempotent_batch(7_000, 0, 2, 3)
    });
    produce_step(script, "sequence-repeated-older", &|| {
        idempotent_batch(7_000, 0, 0, 2)
    });
    produce_step(script, "sequence-repeated-in-part", &|| {
        idempotent_batch(7_000, 0, 2, 2)
    });
    produce_step(script, "sequence-gap", &|| idempotent_batch(7_000, 0, 9, 1));
    produce_step(script, "sequence-backwards", &|| {
        idempotent_batch(7_000, 0, 4, 1)
    });
    produce_step(script, "epoch-new-not-from-0", &|| {
        idempotent_batch(7_000, 1, 5, 1)
    });
    produce_step(script, "epoch-new", &|| idempotent_batch(7_000, 1, 0, 1));
    produce_step(script, "epoch-old", &|| idempotent_batch(7_000, 0, 5, 1));
    stricter_than_kafka_step(script, "epoch-negative", &|| {
        idempotent_batch(7_001, -1, 0, 1)
    });
    produce_step(script, "sequence-negative", &|| {
        idempotent_batch(7_001, 0, -1, 1)
    });
    produce_step(script, "sequence-first-not-0", &|| {
        idempotent_batch(7_002, 0, 3, 1)
    });
    produce_step(script, "sequence-first-not-0-next", &|| {
        idempotent_batch(7_002, 0, 4, 1)
    });
    produce_step(script, "sequence-wraps", &|| {
        idempotent_batch(7_003, 0, i32::MAX, 1)
    });
    produce_step(script, "sequence-wrapped", &|| {
        idempotent_batch(7_003, 0, 0, 1)
    });
    produce_step(script, "transactional-not-in-transaction", &|| {
        with_modified_header(idempotent_batch(7_004, 0, 0, 1), |header| {
            header.attributes = 0x10
        })
    });
}

fn describe_producers(script: &mut RequestScript) {
    let req = |name: &str, partition_indexes: Vec<i32>| DescribeProducersRequest {
        topics: vec![TopicRequest {
            name: name.to_owned().into(),
            partition_indexes,
            ..TopicRequest::default()
        }],
        ..DescribeProducersRequest::default()
    };
    script.step_all_versions("plain", |_| req("p-v9", vec![1]));
    script.step_all_versions("one-producer", |_| req("one-producer", vec![0]));
    script.create_topic("one-producer", 1, INFINITE_RETENTION);
    let first = produce_request(
        script,
        9,
        "one-producer",
        vec![(0, Some(idempotent_batch(7_100, 3, 0, 4)))],
    );
    script.send_unrecorded(9, &first, |response| {
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0)
    });
    script.step_all_versions("after-a-batch", |_| req("one-producer", vec![0]));
    script.step_all_versions("unknown-partition", |_| req("one-producer", vec![5, -1]));
    script.step_all_versions("unknown-topic", |_| req("absent", vec![0]));
    script.step_all_versions("invalid-name", |_| req("a b", vec![0]));
    script.step_all_versions("empty-name", |_| req("", vec![0]));
    script.step_all_versions("same-partition-twice", |_| req("one-producer", vec![0, 0]));
    script.step_all_versions("no-partitions", |_| req("one-producer", vec![]));
    script.step_all_versions("none", |_| DescribeProducersRequest::default());
    assert_eq!(DescribeProducersRequest::KEY.code(), 61);
}

pub(crate) fn init_producer_id(script: &mut RequestScript) {
    let req = |transactional_id: Option<&str>, producer_id, producer_epoch| InitProducerIdRequest {
        transactional_id: transactional_id.map(|id| id.to_owned().into()),
        transaction_timeout_ms: 60_000,
        producer_id,
        producer_epoch,
        ..InitProducerIdRequest::default()
    };
    // A broker obtains producer IDs in blocks, and InitProducerId fails until the first block has arrived. Retry until
    // it succeeds.
    while script.send_unrecorded(4, &req(None, -1, -1), |response| response.error_code) != 0 {}
    script.step_all_versions("idempotent", |_| req(None, -1, -1));
    script.step_all_versions("empty-transactional-id", |_| req(Some(""), -1, -1));
    for (label, id, epoch) in [
        ("id-without-epoch", 5, -1),
        ("epoch-without-id", -1, 5),
        ("unknown-id-and-epoch", 5, 0),
        ("last-epoch", 5, i16::MAX),
        ("negative-id", -2, -2),
    ] {
        script.step_versions(label, 3..=6, |_| req(None, id, epoch));
    }
    script.step_all_versions("timeout-0", |_| InitProducerIdRequest {
        transaction_timeout_ms: 0,
        ..req(None, -1, -1)
    });
    script.step_all_versions("timeout-negative", |_| InitProducerIdRequest {
        transaction_timeout_ms: -1,
        ..req(None, -1, -1)
    });
}
