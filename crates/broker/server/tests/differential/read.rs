//! Fetch, ListOffsets, OffsetForLeaderEpoch and DeleteRecords on a log with known offsets.

use crate::batches::{
    FIRST_TIMESTAMP_MS, batch_with_timestamp, compressed_batch, idempotent_batch, plain_batch,
};
use crate::script::RequestScript;
use protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use protocol::messages::fetch_response::FetchResponse;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Records;
use record::{Batches, Codec};
use types::Uuid;

/// Disables retention. Kafka would otherwise delete the old test records half a minute after startup.
pub(crate) const INFINITE_RETENTION: &[(&str, &str)] = &[("retention.ms", "-1")];

/// Appends a batch as test setup. The response is not recorded for comparison with Kafka.
pub(crate) fn append_unrecorded(
    script: &mut RequestScript,
    topic: &str,
    index: i32,
    bytes: Vec<u8>,
) {
    let partition = PartitionProduceData {
        index,
        records: Records::Bytes(bytes.into()),
        ..PartitionProduceData::default()
    };
    let topic = TopicProduceData {
        name: topic.to_owned().into(),
        partition_data: vec![partition],
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };
    script.send_unrecorded(9, &request, |response| {
        let partition_response = &response.responses[0].partition_responses[0];
        assert_eq!(partition_response.error_code, 0, "{partition_response:?}");
    });
}

/// Fills partition 0 with offsets 0-2 uncompressed, 3-5 gzip, and 6-10 from an idempotent producer. Partition 1 stays
/// empty.
fn fill_topic(script: &mut RequestScript, topic: &str) {
    script.create_topic(topic, 2, INFINITE_RETENTION);
    append_unrecorded(script, topic, 0, plain_batch(3));
    append_unrecorded(script, topic, 0, compressed_batch(Codec::Gzip));
    append_unrecorded(script, topic, 0, idempotent_batch(7_200, 0, 0, 5));
}

fn format_fetched_records(response: &FetchResponse<'_>) -> String {
    let mut out = String::new();
    for partition in response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
    {
        let Records::Bytes(bytes) = &partition.records else {
            continue;
        };
        for batch in Batches::new(bytes) {
            let Ok(batch) = batch else {
                out.push_str(" | a part of a batch");
                continue;
            };
            let h = batch.header;
            out.push_str(&format!(
                " | {} offsets {}-{} epoch {} codec {:?} {} records producer {} sequence {}",
                partition.partition_index,
                h.base_offset.0,
                h.last_offset().0,
                h.leader_epoch.0,
                h.codec(),
                h.record_count,
                h.producer_id.0,
                h.base_sequence
            ));
        }
    }
    out
}

/// Builds a full Fetch request for one partition that does not wait for new records.
fn single_partition_fetch(
    script: &RequestScript,
    v: i16,
    topic: &str,
    partition: FetchPartition,
) -> FetchRequest<'static> {
    fetch_request(script, v, &[(topic, vec![partition])])
}

fn fetch_request(
    script: &RequestScript,
    v: i16,
    topics: &[(&str, Vec<FetchPartition>)],
) -> FetchRequest<'static> {
    let topics = topics.iter().map(|(name, partitions)| {
        let topic = FetchTopic {
            partitions: partitions.clone(),
            ..FetchTopic::default()
        };
        if v >= 13 {
            FetchTopic {
                topic_id: script.topic_id(name),
                ..topic
            }
        } else {
            FetchTopic {
                topic: (*name).to_owned().into(),
                ..topic
            }
        }
    });
    FetchRequest {
        max_wait_ms: 0,
        min_bytes: 1,
        session_epoch: -1,
        topics: topics.collect(),
        ..FetchRequest::default()
    }
}

fn fetch_partition_at(fetch_offset: i64) -> FetchPartition {
    FetchPartition {
        fetch_offset,
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    }
}

const FETCH_VERSIONS: std::ops::RangeInclusive<i16> = 4..=18;

pub(crate) fn fetch_steps(script: &mut RequestScript) {
    fill_topic(script, "f");
    for v in FETCH_VERSIONS {
        fetch_offset_steps(script, v);
        fetch_limit_steps(script, v);
        fetch_epoch_steps(script, v);
        for isolation_level in [1, 2, -1] {
            let request = FetchRequest {
                isolation_level,
                ..single_partition_fetch(script, v, "f", fetch_partition_at(6))
            };
            script.step_with(
                &format!("isolation-{isolation_level}"),
                v,
                &request,
                format_fetched_records,
            );
        }
        let request = FetchRequest {
            rack_id: "r1".into(),
            ..single_partition_fetch(script, v, "f", fetch_partition_at(11))
        };
        script.step("rack", v, &request);
        for replica_id in [1, 7, -2] {
            let mut request = single_partition_fetch(script, v, "f", fetch_partition_at(11));
            if v >= 15 {
                request.replica_state = ReplicaState {
                    replica_id,
                    ..ReplicaState::default()
                };
            } else {
                request.replica_id = replica_id;
            }
            script.step(&format!("replica-{replica_id}"), v, &request);
        }
    }
    // Test v12, the last Fetch version that uses topic names, and the newest version, which uses topic IDs.
    for v in [12, *FETCH_VERSIONS.end()] {
        fetch_wait_steps(script, v);
    }
    fill_topic(script, "s");
    for v in 7..=18 {
        fetch_session_steps(script, v);
        invalid_session_steps(script, v);
    }
}

fn fetch_offset_steps(script: &mut RequestScript, v: i16) {
    for (label, offset) in [
        ("from-0", 0),
        ("from-4", 4),
        ("from-end", 11),
        ("after-end", 12),
        ("negative", -1),
        ("very-negative", i64::MIN),
        ("very-far", i64::MAX),
    ] {
        let request = single_partition_fetch(script, v, "f", fetch_partition_at(offset));
        script.step_with(label, v, &request, format_fetched_records);
    }
    for (label, partition) in [
        ("empty-partition", 1),
        ("unknown-partition", 9),
        ("negative-partition", -1),
    ] {
        let request = single_partition_fetch(
            script,
            v,
            "f",
            FetchPartition {
                partition,
                ..fetch_partition_at(0)
            },
        );
        script.step_with(label, v, &request, format_fetched_records);
    }
    let request = single_partition_fetch(script, v, "absent", fetch_partition_at(0));
    script.step("unknown-topic", v, &request);
    let mut request = single_partition_fetch(script, v, "f", fetch_partition_at(0));
    if v >= 13 {
        request.topics[0].topic_id = Uuid(99);
    } else {
        request.topics[0].topic = "a b".into();
    }
    script.step("odd-topic", v, &request);
    let request = fetch_request(
        script,
        v,
        &[
            ("f", vec![fetch_partition_at(6)]),
            ("absent", vec![fetch_partition_at(0)]),
        ],
    );
    script.step_with("one-of-two-unknown", v, &request, format_fetched_records);
    let request = fetch_request(
        script,
        v,
        &[("f", vec![fetch_partition_at(6), fetch_partition_at(6)])],
    );
    script.step_with("same-partition-twice", v, &request, format_fetched_records);
    let request = fetch_request(script, v, &[]);
    script.step("no-topics", v, &request);
    let request = fetch_request(script, v, &[("f", vec![])]);
    script.step("no-partitions", v, &request);
}

fn fetch_limit_steps(script: &mut RequestScript, v: i16) {
    for (label, max_bytes) in [
        ("max-bytes-1", 1),
        ("max-bytes-0", 0),
        ("max-bytes-negative", -1),
        ("max-bytes-200", 200),
    ] {
        let request = FetchRequest {
            max_bytes,
            ..single_partition_fetch(script, v, "f", fetch_partition_at(0))
        };
        script.step_with(label, v, &request, format_fetched_records);
    }
    for (label, partition_max_bytes) in [
        ("partition-max-bytes-1", 1),
        ("partition-max-bytes-0", 0),
        ("partition-max-bytes-negative", -1),
    ] {
        let request = single_partition_fetch(
            script,
            v,
            "f",
            FetchPartition {
                partition_max_bytes,
                ..fetch_partition_at(0)
            },
        );
        script.step_with(label, v, &request, format_fetched_records);
    }
    let request = FetchRequest {
        min_bytes: 1_000_000,
        max_wait_ms: 5,
        ..single_partition_fetch(script, v, "f", fetch_partition_at(6))
    };
    script.step_with("min-bytes-not-reached", v, &request, format_fetched_records);
    let request = FetchRequest {
        min_bytes: -1,
        max_wait_ms: 5,
        ..single_partition_fetch(script, v, "f", fetch_partition_at(11))
    };
    script.step_with("min-bytes-negative", v, &request, format_fetched_records);
    let request = FetchRequest {
        max_wait_ms: -1,
        ..single_partition_fetch(script, v, "f", fetch_partition_at(11))
    };
    script.step_with("max-wait-negative", v, &request, format_fetched_records);
}

/// Tests when Fetch responses are sent. A fetch that must return immediately uses a maximum wait longer than the test's
/// response timeout, so the test fails if the broker waits.
fn fetch_wait_steps(script: &mut RequestScript, v: i16) {
    const SHORT_WAIT_MS: i32 = 400;
    const INFINITE_WAIT_MS: i32 = i32::MAX;
    let unknown = FetchPartition {
        partition: 9,
        ..fetch_partition_at(0)
    };
    let newer = FetchPartition {
        partition: 1,
        current_leader_epoch: 5,
        ..fetch_partition_at(0)
    };
    let cases: [(&str, i32, &[(&str, Vec<FetchPartition>)]); 8] = [
        (
            "at-end",
            SHORT_WAIT_MS,
            &[("f", vec![fetch_partition_at(11)])],
        ),
        (
            "beside-unknown-topic",
            SHORT_WAIT_MS,
            &[
                ("f", vec![fetch_partition_at(11)]),
                ("absent", vec![fetch_partition_at(0)]),
            ],
        ),
        (
            "beside-unknown-partition",
            SHORT_WAIT_MS,
            &[("f", vec![fetch_partition_at(11), unknown.clone()])],
        ),
        (
            "with-records",
            INFINITE_WAIT_MS,
            &[("f", vec![fetch_partition_at(6)])],
        ),
        (
            "only-unknown-topic",
            INFINITE_WAIT_MS,
            &[("absent", vec![fetch_partition_at(0)])],
        ),
        (
            "only-unknown-partition",
            INFINITE_WAIT_MS,
            &[("f", vec![unknown])],
        ),
        (
            "after-end",
            INFINITE_WAIT_MS,
            &[("f", vec![fetch_partition_at(12)])],
        ),
        (
            "beside-newer-epoch",
            INFINITE_WAIT_MS,
            &[("f", vec![fetch_partition_at(11), newer])],
        ),
    ];
    for (label, max_wait_ms, topics) in cases {
        let request = FetchRequest {
            max_wait_ms,
            ..fetch_request(script, v, topics)
        };
        script.step_with(
            &format!("wait-{label}"),
            v,
            &request,
            format_fetched_records,
        );
    }
    let request = FetchRequest {
        min_bytes: 1_000_000,
        max_wait_ms: SHORT_WAIT_MS,
        ..single_partition_fetch(script, v, "f", fetch_partition_at(6))
    };
    script.step_with("wait-for-min-bytes", v, &request, format_fetched_records);
}

fn fetch_epoch_steps(script: &mut RequestScript, v: i16) {
    for current_leader_epoch in [0, 5, -2] {
        let request = single_partition_fetch(
            script,
            v,
            "f",
            FetchPartition {
                current_leader_epoch,
                ..fetch_partition_at(6)
            },
        );
        script.step_with(
            &format!("leader-epoch-{current_leader_epoch}"),
            v,
            &request,
            format_fetched_records,
        );
    }
    for (label, last_fetched_epoch, offset) in [
        ("fetched-epoch-0", 0, 6),
        ("fetched-epoch-0-after-end", 0, 12),
        ("fetched-epoch-4", 4, 6),
        ("fetched-epoch-4-at-end", 4, 11),
    ] {
        let request = single_partition_fetch(
            script,
            v,
            "f",
            FetchPartition {
                last_fetched_epoch,
                ..fetch_partition_at(offset)
            },
        );
        script.step_with(label, v, &request, format_fetched_records);
    }
}

/// Opens a fetch session with both partitions of `s` and returns its ID.
fn open_session(script: &mut RequestScript, v: i16) -> i32 {
    let second = FetchPartition {
        partition: 1,
        ..fetch_partition_at(0)
    };
    let request = FetchRequest {
        session_epoch: 0,
        ..fetch_request(script, v, &[("s", vec![fetch_partition_at(0), second])])
    };
    script.send_unrecorded(v, &request, |response| response.session_id)
}

fn fetch_session_steps(script: &mut RequestScript, v: i16) {
    let second = FetchPartition {
        partition: 1,
        ..fetch_partition_at(0)
    };
    let request = FetchRequest {
        session_epoch: 0,
        ..fetch_request(script, v, &[("s", vec![fetch_partition_at(6), second])])
    };
    script.step_with("session-open", v, &request, format_fetched_records);
    let request = FetchRequest {
        session_epoch: 0,
        ..fetch_request(script, v, &[])
    };
    script.step("session-open-empty", v, &request);
    let id = open_session(script, v);
    let next =
        |script: &RequestScript, epoch, topics: &[(&str, Vec<FetchPartition>)]| FetchRequest {
            session_id: id,
            session_epoch: epoch,
            ..fetch_request(script, v, topics)
        };
    let request = next(script, 1, &[]);
    script.step_with("session-next", v, &request, format_fetched_records);
    let request = next(script, 2, &[("s", vec![fetch_partition_at(11)])]);
    script.step_with("session-moved-to-end", v, &request, format_fetched_records);
    let request = next(
        script,
        3,
        &[(
            "s",
            vec![FetchPartition {
                partition: 7,
                ..fetch_partition_at(0)
            }],
        )],
    );
    script.step_with(
        "session-unknown-partition",
        v,
        &request,
        format_fetched_records,
    );
    let request = next(script, 4, &[]);
    script.step_with(
        "session-unknown-partition-again",
        v,
        &request,
        format_fetched_records,
    );
    let forgotten = |script: &RequestScript, partitions: Vec<i32>| {
        let topic = ForgottenTopic {
            partitions,
            ..ForgottenTopic::default()
        };
        if v >= 13 {
            vec![ForgottenTopic {
                topic_id: script.topic_id("s"),
                ..topic
            }]
        } else {
            vec![ForgottenTopic {
                topic: "s".into(),
                ..topic
            }]
        }
    };
    let request = FetchRequest {
        forgotten_topics_data: forgotten(script, vec![7]),
        ..next(script, 5, &[])
    };
    script.step_with("session-forget", v, &request, format_fetched_records);
    let request = FetchRequest {
        forgotten_topics_data: forgotten(script, vec![0, 1]),
        ..next(script, 6, &[])
    };
    script.step_with("session-forget-all", v, &request, format_fetched_records);
    let request = next(script, 7, &[("s", vec![fetch_partition_at(0)])]);
    script.step_with(
        "session-after-all-forgotten",
        v,
        &request,
        format_fetched_records,
    );
}

fn invalid_session_steps(script: &mut RequestScript, v: i16) {
    let id = open_session(script, v);
    let cases = [
        ("session-epoch-skipped", id, 5),
        ("session-epoch-negative", id, -2),
        ("session-unknown", 123, 1),
        ("session-zero-with-epoch", 0, 1),
        ("session-negative", -1, 1),
    ];
    for (label, session_id, session_epoch) in cases {
        let request = FetchRequest {
            session_id,
            session_epoch,
            ..fetch_request(script, v, &[])
        };
        script.step(label, v, &request);
    }
    let request = FetchRequest {
        session_id: id,
        session_epoch: -1,
        ..fetch_request(script, v, &[("s", vec![fetch_partition_at(11)])])
    };
    script.step_with("session-close", v, &request, format_fetched_records);
    let request = FetchRequest {
        session_id: id,
        session_epoch: 1,
        ..fetch_request(script, v, &[])
    };
    script.step("session-closed", v, &request);
    let id = open_session(script, v);
    let request = FetchRequest {
        session_id: id,
        session_epoch: 0,
        ..fetch_request(script, v, &[("s", vec![fetch_partition_at(11)])])
    };
    script.step("session-replaced", v, &request);
    let request = FetchRequest {
        session_id: id,
        session_epoch: 1,
        ..fetch_request(script, v, &[])
    };
    script.step("session-replaced-old", v, &request);
    let id = open_session(script, v);
    let mut request = FetchRequest {
        session_id: id,
        session_epoch: 1,
        ..fetch_request(script, v, &[("s", vec![fetch_partition_at(11)])])
    };
    if v >= 13 {
        request.topics[0].topic_id = Uuid(98);
    } else {
        request.topics[0].topic = "absent".into();
    }
    script.step("session-unknown-topic", v, &request);
}

fn list_offsets_request(
    topic: &str,
    partition: ListOffsetsPartition,
) -> ListOffsetsRequest<'static> {
    let topic = ListOffsetsTopic {
        name: topic.to_owned().into(),
        partitions: vec![partition],
        ..ListOffsetsTopic::default()
    };
    ListOffsetsRequest {
        replica_id: -1,
        topics: vec![topic],
        timeout_ms: 10_000,
        ..ListOffsetsRequest::default()
    }
}

fn list_offsets_partition(timestamp: i64) -> ListOffsetsPartition {
    ListOffsetsPartition {
        timestamp,
        ..ListOffsetsPartition::default()
    }
}

pub(crate) fn list_offsets(script: &mut RequestScript) {
    script.create_topic("l", 2, INFINITE_RETENTION);
    append_unrecorded(script, "l", 0, plain_batch(3));
    append_unrecorded(
        script,
        "l",
        0,
        batch_with_timestamp(
            record::BatchOptions::default(),
            2,
            FIRST_TIMESTAMP_MS + 1_000,
        ),
    );
    append_unrecorded(
        script,
        "l",
        0,
        batch_with_timestamp(record::BatchOptions::default(), 2, FIRST_TIMESTAMP_MS + 500),
    );
    list_offsets_by_timestamp(script);
    for current_leader_epoch in [0, 5, -2] {
        script.step_all_versions(&format!("leader-epoch-{current_leader_epoch}"), |_| {
            list_offsets_request(
                "l",
                ListOffsetsPartition {
                    current_leader_epoch,
                    ..list_offsets_partition(-1)
                },
            )
        });
    }
    for isolation_level in [1, 2] {
        script.step_all_versions(&format!("isolation-{isolation_level}"), |_| {
            ListOffsetsRequest {
                isolation_level,
                ..list_offsets_request("l", list_offsets_partition(-1))
            }
        });
    }
    for replica_id in [1, -2, 9] {
        script.step_all_versions(&format!("replica-{replica_id}"), |_| ListOffsetsRequest {
            replica_id,
            ..list_offsets_request("l", list_offsets_partition(-1))
        });
    }
    script.step_all_versions("unknown-topic", |_| {
        list_offsets_request("absent", list_offsets_partition(-1))
    });
    script.step_all_versions("invalid-name", |_| {
        list_offsets_request("a b", list_offsets_partition(-1))
    });
    script.step_all_versions("empty-name", |_| {
        list_offsets_request("", list_offsets_partition(-1))
    });
    script.step_all_versions("same-topic-twice", |_| {
        let one = list_offsets_request("l", list_offsets_partition(-1)).topics;
        ListOffsetsRequest {
            topics: [one.clone(), one].concat(),
            ..list_offsets_request("l", list_offsets_partition(-1))
        }
    });
    script.step_all_versions("no-partitions", |_| {
        let mut request = list_offsets_request("l", list_offsets_partition(-1));
        request.topics[0].partitions.clear();
        request
    });
    script.step_all_versions("unknown-partition", |_| {
        list_offsets_request(
            "l",
            ListOffsetsPartition {
                partition_index: 9,
                ..list_offsets_partition(-1)
            },
        )
    });
    script.step_all_versions("negative-partition", |_| {
        list_offsets_request(
            "l",
            ListOffsetsPartition {
                partition_index: -1,
                ..list_offsets_partition(-1)
            },
        )
    });
    script.step_all_versions("twice", |_| {
        let mut request = list_offsets_request("l", list_offsets_partition(-1));
        request.topics[0]
            .partitions
            .push(list_offsets_partition(-2));
        request
    });
    script.step_all_versions("none", |_| ListOffsetsRequest {
        topics: vec![],
        ..list_offsets_request("l", list_offsets_partition(-1))
    });
    script.step_all_versions("timeout-0", |_| ListOffsetsRequest {
        timeout_ms: 0,
        ..list_offsets_request("l", list_offsets_partition(-1))
    });
}

/// Sends ListOffsets requests with special and ordinary timestamps, to a partition with records and to an empty one.
fn list_offsets_by_timestamp(script: &mut RequestScript) {
    for timestamp in [
        -1,
        -2,
        -3,
        -4,
        -5,
        -6,
        -7,
        i64::MIN,
        0,
        FIRST_TIMESTAMP_MS,
        FIRST_TIMESTAMP_MS + 5,
        FIRST_TIMESTAMP_MS + 20,
        FIRST_TIMESTAMP_MS + 21,
        FIRST_TIMESTAMP_MS + 1_010,
        FIRST_TIMESTAMP_MS + 1_011,
        i64::MAX,
    ] {
        let formatted = if timestamp > 1_000 && timestamp < i64::MAX {
            format!("first+{}", timestamp - FIRST_TIMESTAMP_MS)
        } else {
            timestamp.to_string()
        };
        script.step_all_versions(&format!("time-{formatted}"), |_| {
            list_offsets_request("l", list_offsets_partition(timestamp))
        });
        script.step_all_versions(&format!("empty-partition-time-{formatted}"), |_| {
            list_offsets_request(
                "l",
                ListOffsetsPartition {
                    partition_index: 1,
                    ..list_offsets_partition(timestamp)
                },
            )
        });
    }
}

pub(crate) fn leader_epochs(script: &mut RequestScript) {
    fill_topic(script, "e");
    let req = |topic: &str, partition, current_leader_epoch, leader_epoch| {
        let partition = OffsetForLeaderPartition {
            partition,
            current_leader_epoch,
            leader_epoch,
            ..OffsetForLeaderPartition::default()
        };
        let topic = OffsetForLeaderTopic {
            topic: topic.to_owned().into(),
            partitions: vec![partition],
            ..OffsetForLeaderTopic::default()
        };
        OffsetForLeaderEpochRequest {
            replica_id: -2,
            topics: vec![topic],
            ..OffsetForLeaderEpochRequest::default()
        }
    };
    for (label, partition, current, epoch) in [
        ("epoch-0", 0, -1, 0),
        ("epoch-0-known", 0, 0, 0),
        ("epoch-1", 0, -1, 1),
        ("epoch-minus-1", 0, -1, -1),
        ("epoch-minus-2", 0, -1, -2),
        ("current-epoch-5", 0, 5, 0),
        ("current-epoch-minus-2", 0, -2, 0),
        ("empty-partition", 1, -1, 0),
        ("unknown-partition", 9, -1, 0),
        ("negative-partition", -1, -1, 0),
    ] {
        script.step_all_versions(label, |_| req("e", partition, current, epoch));
    }
    script.step_all_versions("unknown-topic", |_| req("absent", 0, -1, 0));
    script.step_all_versions("invalid-name", |_| req("a b", 0, -1, 0));
    script.step_all_versions("empty-name", |_| req("", 0, -1, 0));
    script.step_all_versions("same-topic-twice", |_| {
        let one = req("e", 0, -1, 0).topics;
        OffsetForLeaderEpochRequest {
            topics: [one.clone(), one].concat(),
            ..req("e", 0, -1, 0)
        }
    });
    script.step_all_versions("no-partitions", |_| {
        let mut request = req("e", 0, -1, 0);
        request.topics[0].partitions.clear();
        request
    });
    script.step_all_versions("replica-1", |_| OffsetForLeaderEpochRequest {
        replica_id: 1,
        ..req("e", 0, -1, 0)
    });
    script.step_all_versions("none", |_| OffsetForLeaderEpochRequest {
        topics: vec![],
        ..req("e", 0, -1, 0)
    });
}

pub(crate) fn delete_records(script: &mut RequestScript) {
    for v in 0..=2 {
        fill_topic(script, &format!("d-v{v}"));
    }
    let request = |name: String, partitions: &[(i32, i64)]| {
        let partitions =
            partitions
                .iter()
                .map(|(partition_index, offset)| DeleteRecordsPartition {
                    partition_index: *partition_index,
                    offset: *offset,
                    ..DeleteRecordsPartition::default()
                });
        let topic = DeleteRecordsTopic {
            name: name.into(),
            partitions: partitions.collect(),
            ..DeleteRecordsTopic::default()
        };
        DeleteRecordsRequest {
            topics: vec![topic],
            timeout_ms: 30_000,
            ..DeleteRecordsRequest::default()
        }
    };
    let cases: [(&str, &[(i32, i64)]); 9] = [
        ("before-2", &[(0, 2)]),
        ("before-1", &[(0, 1)]),
        ("after-end", &[(0, 12)]),
        ("minus-2", &[(0, -2)]),
        ("empty-partition", &[(1, 0)]),
        ("unknown-partition", &[(9, 0), (-1, 0)]),
        ("high-watermark", &[(0, -1)]),
        ("high-watermark-again", &[(0, -1)]),
        ("same-partition-twice", &[(0, 11), (0, 11)]),
    ];
    for (label, partitions) in cases {
        script.step_all_versions(label, |v| request(format!("d-v{v}"), partitions));
    }
    script.step_all_versions("unknown-topic", |_| request("absent".into(), &[(0, 0)]));
    script.step_all_versions("invalid-name", |_| request("a b".into(), &[(0, 0)]));
    script.step_all_versions("empty-name", |_| request(String::new(), &[(0, 0)]));
    script.step_all_versions("far-below", |v| {
        request(format!("d-v{v}"), &[(0, i64::MIN)])
    });
    script.step_all_versions("far-above", |v| {
        request(format!("d-v{v}"), &[(0, i64::MAX)])
    });
    script.step_all_versions("none", |_| DeleteRecordsRequest::default());
    script.step_all_versions("no-partitions", |v| request(format!("d-v{v}"), &[]));
    script.step_all_versions("timeout-0", |v| DeleteRecordsRequest {
        timeout_ms: 0,
        ..request(format!("d-v{v}"), &[(0, 11)])
    });
    for v in 4..=4 {
        let (name, id) = ("d-v2", script.topic_id("d-v2"));
        assert_ne!(id, Uuid::ZERO);
        let below_log_start = single_partition_fetch(script, v, name, fetch_partition_at(3));
        script.step("below-log-start", v, &below_log_start);
    }
    script.step_versions("max-timestamp-of-deleted-records", 7..=11, |_| {
        list_offsets_request("d-v2", list_offsets_partition(-3))
    });
}
