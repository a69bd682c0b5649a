//! Tests of the transaction APIs. Each transaction uses its own transactional ID, because a broker rejects a new
//! transaction while it is still writing the markers of the previous one with that ID.

use crate::batches::build_batch;
use crate::script::RequestScript;
use protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::list_transactions_request::ListTransactionsRequest;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use protocol::wire::Records;
use record::BatchOptions;
use types::{ProducerEpoch, ProducerId};

const TOPIC: &str = "transactions";

/// A producer ID and epoch.
type ProducerIdAndEpoch = (i64, i16);

pub(crate) fn transaction_steps(script: &mut RequestScript) {
    script.create_topic(TOPIC, 2, &[]);
    init_producer_id_steps(script);
    add_partitions(script);
    txn_produce_steps(script);
    txn_offset_steps(script);
    end_txn_steps(script);
    txn_marker_steps(script);
    describe_txn_steps(script);
}

fn init_producer_request(
    id: &str,
    timeout_ms: i32,
    (producer_id, producer_epoch): ProducerIdAndEpoch,
) -> InitProducerIdRequest<'static> {
    InitProducerIdRequest {
        transactional_id: Some(id.to_owned().into()),
        transaction_timeout_ms: timeout_ms,
        producer_id,
        producer_epoch,
        ..InitProducerIdRequest::default()
    }
}

/// Initializes a producer for a transactional ID, retrying until its coordinator is available.
fn init_producer(script: &mut RequestScript, id: &str) -> ProducerIdAndEpoch {
    loop {
        let (code, producer) = script.send_unrecorded(
            4,
            &init_producer_request(id, 60_000, (-1, -1)),
            |response| {
                (
                    response.error_code,
                    (response.producer_id, response.producer_epoch),
                )
            },
        );
        if code == 0 {
            return producer;
        }
    }
}

fn init_producer_id_steps(script: &mut RequestScript) {
    init_producer(script, "first");
    script.step_all_versions("transactional", |v| {
        init_producer_request(&format!("init-v{v}"), 60_000, (-1, -1))
    });
    script.step_all_versions("transactional-again", |v| {
        init_producer_request(&format!("init-v{v}"), 60_000, (-1, -1))
    });
    script.step_all_versions("transactional-timeout-0", |_| {
        init_producer_request("refused", 0, (-1, -1))
    });
    script.step_all_versions("transactional-timeout-too-long", |_| {
        init_producer_request("refused", i32::MAX, (-1, -1))
    });
    for version in 3..=6 {
        let (id, epoch) = init_producer(script, &format!("known-v{version}"));
        for label in ["transactional-goes-on", "transactional-goes-on-again"] {
            script.step(
                label,
                version,
                &init_producer_request(&format!("known-v{version}"), 60_000, (id, epoch)),
            );
        }
        script.step(
            "transactional-other-producer",
            version,
            &init_producer_request(&format!("known-v{version}"), 60_000, (id + 1, 0)),
        );
        script.step(
            "transactional-old-epoch",
            version,
            &init_producer_request(&format!("known-v{version}"), 60_000, (id, 7)),
        );
    }
}

fn add_partitions_request(
    version: i16,
    id: &str,
    (producer_id, producer_epoch): ProducerIdAndEpoch,
    topic: &str,
    partitions: &[i32],
    verify_only: bool,
) -> AddPartitionsToTxnRequest<'static> {
    let topic = AddPartitionsToTxnTopic {
        name: topic.to_owned().into(),
        partitions: partitions.to_vec(),
        ..AddPartitionsToTxnTopic::default()
    };
    if version <= 3 {
        return AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id.to_owned().into(),
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            v3_and_below_topics: vec![topic],
            ..AddPartitionsToTxnRequest::default()
        };
    }
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: id.to_owned().into(),
        producer_id,
        producer_epoch,
        verify_only,
        topics: vec![topic],
        ..AddPartitionsToTxnTransaction::default()
    };
    AddPartitionsToTxnRequest {
        transactions: vec![transaction],
        ..AddPartitionsToTxnRequest::default()
    }
}

fn add_partitions(script: &mut RequestScript) {
    for version in 0..=5 {
        let id = format!("add-v{version}");
        let (producer, epoch) = init_producer(script, &id);
        let mut step = |label: &str,
                        producer: ProducerIdAndEpoch,
                        topic: &str,
                        partitions: &[i32],
                        verify_only: bool| {
            script.step(
                label,
                version,
                &add_partitions_request(version, &id, producer, topic, partitions, verify_only),
            );
        };
        step("added", (producer, epoch), TOPIC, &[0], false);
        step("added-again", (producer, epoch), TOPIC, &[0], false);
        step(
            "no-such-partition",
            (producer, epoch),
            TOPIC,
            &[1, 99],
            false,
        );
        step("no-such-topic", (producer, epoch), "nowhere", &[0], false);
        step("other-producer", (producer + 1, epoch), TOPIC, &[0], false);
        step("other-epoch", (producer, epoch + 1), TOPIC, &[0], false);
        if version >= 4 {
            step("verified", (producer, epoch), TOPIC, &[0, 1], true);
        }
        script.step(
            "unknown-id",
            version,
            &add_partitions_request(version, "nobody", (producer, epoch), TOPIC, &[0], false),
        );
        script.step(
            "empty-id",
            version,
            &add_partitions_request(version, "", (producer, epoch), TOPIC, &[0], false),
        );
    }
}

fn produce_request(
    script: &RequestScript,
    id: &str,
    producer: ProducerIdAndEpoch,
    sequence: i32,
) -> ProduceRequest<'static> {
    let options = BatchOptions {
        producer_id: ProducerId(producer.0),
        producer_epoch: ProducerEpoch(producer.1),
        base_sequence: sequence,
        transactional: true,
        ..BatchOptions::default()
    };
    let data = PartitionProduceData {
        index: 1,
        records: Records::Bytes(build_batch(options, 1).into()),
        ..PartitionProduceData::default()
    };
    let topic = TopicProduceData {
        name: TOPIC.into(),
        topic_id: script.topic_id(TOPIC),
        partition_data: vec![data],
        ..TopicProduceData::default()
    };
    ProduceRequest {
        transactional_id: Some(id.to_owned().into()),
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    }
}

fn txn_produce_steps(script: &mut RequestScript) {
    for version in 3..=13 {
        let id = format!("produce-v{version}");
        let producer = init_producer(script, &id);
        if version < 12 {
            script.step(
                "transaction-not-begun",
                version,
                &produce_request(script, &id, producer, 0),
            );
            let add = add_partitions_request(0, &id, producer, TOPIC, &[1], false);
            assert_eq!(
                script.send_unrecorded(0, &add, |response| response.results_by_topic_v3_and_below
                    [0]
                .results_by_partition[0]
                    .partition_error_code),
                0
            );
        }
        script.step(
            "transaction",
            version,
            &produce_request(script, &id, producer, 0),
        );
        script.step(
            "transaction-next",
            version,
            &produce_request(script, &id, producer, 1),
        );
        script.step(
            "transaction-gap",
            version,
            &produce_request(script, &id, producer, 9),
        );
        script.step(
            "transaction-of-another",
            version,
            &produce_request(script, &id, (producer.0 + 1, 0), 0),
        );
        abort_txn(script, &id, producer);
        script.step(
            "transaction-over",
            version,
            &produce_request(script, &id, producer, 2),
        );
    }
}

fn end_txn_request(
    id: &str,
    (producer_id, producer_epoch): ProducerIdAndEpoch,
    committed: bool,
) -> EndTxnRequest<'static> {
    EndTxnRequest {
        transactional_id: id.to_owned().into(),
        producer_id,
        producer_epoch,
        committed,
        ..EndTxnRequest::default()
    }
}

/// Waits until all partitions have the transaction's marker.
fn wait_for_markers(script: &mut RequestScript, id: &str) {
    let request = DescribeTransactionsRequest {
        transactional_ids: vec![id.to_owned().into()],
        ..DescribeTransactionsRequest::default()
    };
    while !script.send_unrecorded(0, &request, |response| {
        response.transaction_states[0]
            .transaction_state
            .starts_with("Complete")
    }) {}
}

/// Aborts the transaction, so that later test requests read a log with no open transaction.
fn abort_txn(script: &mut RequestScript, id: &str, producer: ProducerIdAndEpoch) {
    assert_eq!(
        script.send_unrecorded(5, &end_txn_request(id, producer, false), |response| {
            response.error_code
        }),
        0
    );
    wait_for_markers(script, id);
}

fn txn_offset_steps(script: &mut RequestScript) {
    for version in 0..=4 {
        let id = format!("add-offsets-v{version}");
        let (producer_id, producer_epoch) = init_producer(script, &id);
        let request = |transactional_id: &str, producer_epoch| AddOffsetsToTxnRequest {
            transactional_id: transactional_id.to_owned().into(),
            producer_id,
            producer_epoch,
            group_id: "of-transactions".into(),
            ..AddOffsetsToTxnRequest::default()
        };
        script.step("added", version, &request(&id, producer_epoch));
        script.step("other-epoch", version, &request(&id, producer_epoch + 1));
        script.step("unknown-id", version, &request("nobody", producer_epoch));
        script.step("empty-id", version, &request("", producer_epoch));
        abort_txn(script, &id, (producer_id, producer_epoch));
    }
    for version in 0..=6 {
        commit_offsets(script, version);
    }
}

fn commit_offsets(script: &mut RequestScript, version: i16) {
    let id = format!("offsets-v{version}");
    let producer = init_producer(script, &id);
    let topic_id = script.topic_id(TOPIC);
    let request = |topic: &str, partition_index, producer: ProducerIdAndEpoch, generation| {
        TxnOffsetCommitRequest {
            transactional_id: id.clone().into(),
            group_id: "of-transactions".into(),
            producer_id: producer.0,
            producer_epoch: producer.1,
            generation_id_or_member_epoch: generation,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: topic.to_owned().into(),
                topic_id,
                partitions: vec![TxnOffsetCommitRequestPartition {
                    partition_index,
                    committed_offset: 1,
                    ..TxnOffsetCommitRequestPartition::default()
                }],
                ..TxnOffsetCommitRequestTopic::default()
            }],
            ..TxnOffsetCommitRequest::default()
        }
    };
    if version < 5 {
        script.step("not-added", version, &request(TOPIC, 0, producer, -1));
        let add = AddOffsetsToTxnRequest {
            transactional_id: id.clone().into(),
            producer_id: producer.0,
            producer_epoch: producer.1,
            group_id: "of-transactions".into(),
            ..AddOffsetsToTxnRequest::default()
        };
        assert_eq!(
            script.send_unrecorded(0, &add, |response| response.error_code),
            0
        );
    }
    script.step("committed", version, &request(TOPIC, 0, producer, -1));
    script.step(
        "no-such-partition",
        version,
        &request(TOPIC, 99, producer, -1),
    );
    if version < 6 {
        script.step(
            "no-such-topic",
            version,
            &request("nowhere", 0, producer, -1),
        );
    }
    if version >= 3 {
        script.step("not-a-member", version, &request(TOPIC, 0, producer, 3));
    }
    abort_txn(script, &id, producer);
    script.step("over", version, &request(TOPIC, 0, producer, -1));
}

fn end_txn_steps(script: &mut RequestScript) {
    for version in 0..=5 {
        let id = format!("end-v{version}");
        let producer = init_producer(script, &id);
        script.step(
            "commit-of-nothing",
            version,
            &end_txn_request(&id, producer, true),
        );
        let add = add_partitions_request(0, &id, producer, TOPIC, &[0], false);
        assert_eq!(
            script.send_unrecorded(0, &add, |response| response.results_by_topic_v3_and_below
                [0]
            .results_by_partition[0]
                .partition_error_code),
            0
        );
        script.step(
            "other-epoch",
            version,
            &end_txn_request(&id, (producer.0, producer.1 + 1), true),
        );
        script.step(
            "other-producer",
            version,
            &end_txn_request(&id, (producer.0 + 1, producer.1), true),
        );
        script.step("committed", version, &end_txn_request(&id, producer, true));
        wait_for_markers(script, &id);
        script.step(
            "committed-again",
            version,
            &end_txn_request(&id, producer, true),
        );
        script.step(
            "aborted-after-commit",
            version,
            &end_txn_request(&id, producer, false),
        );
        script.step(
            "unknown-id",
            version,
            &end_txn_request("nobody", producer, true),
        );
        script.step("empty-id", version, &end_txn_request("", producer, true));
        let id = format!("abort-v{version}");
        let producer = init_producer(script, &id);
        script.step(
            "abort-of-nothing",
            version,
            &end_txn_request(&id, producer, false),
        );
    }
}

fn txn_marker_steps(script: &mut RequestScript) {
    let marker = |topic: &str, transaction_result, coordinator_epoch| WritableTxnMarker {
        producer_id: 4_000_000,
        topics: vec![WritableTxnMarkerTopic {
            name: topic.to_owned().into(),
            partition_indexes: vec![0, 99],
            ..WritableTxnMarkerTopic::default()
        }],
        transaction_result,
        coordinator_epoch,
        ..WritableTxnMarker::default()
    };
    let request = |markers| WriteTxnMarkersRequest {
        markers,
        ..WriteTxnMarkersRequest::default()
    };
    script.step_all_versions("of-nobody", |_| request(vec![marker(TOPIC, false, 5)]));
    script.step_all_versions("of-an-older-coordinator", |_| {
        request(vec![marker(TOPIC, false, 4)])
    });
    script.step_all_versions("no-such-topic", |_| {
        request(vec![marker("nowhere", true, 5)])
    });
    script.step_all_versions("none", |_| request(Vec::new()));
}

fn describe_txn_steps(script: &mut RequestScript) {
    let producer = init_producer(script, "described");
    let add = add_partitions_request(0, "described", producer, TOPIC, &[0], false);
    assert_eq!(
        script.send_unrecorded(0, &add, |response| response
            .results_by_topic_v3_and_below
            .len()),
        1
    );
    let request = |ids: &[&str]| DescribeTransactionsRequest {
        transactional_ids: ids.iter().map(|id| (*id).to_owned().into()).collect(),
        ..DescribeTransactionsRequest::default()
    };
    script.step_all_versions("open", |_| request(&["described"]));
    script.step_all_versions("unknown-and-empty", |_| request(&["nobody", ""]));
    script.step_all_versions("none", |_| request(&[]));
    let list = |states: &[&str], producer| ListTransactionsRequest {
        state_filters: states
            .iter()
            .map(|state| (*state).to_owned().into())
            .collect(),
        producer_id_filters: vec![producer],
        ..ListTransactionsRequest::default()
    };
    script.step_all_versions("of-a-producer", |_| list(&[], producer.0));
    script.step_all_versions("in-another-state", |_| list(&["Empty"], producer.0));
    script.step_all_versions("in-no-state", |_| list(&["Nonsense"], producer.0));
    script.step_versions("open-for-long", 1..=2, |_| ListTransactionsRequest {
        duration_filter: 1_000_000,
        ..list(&[], producer.0)
    });
    for (label, pattern) in [
        ("pattern", "desc.*"),
        ("other-pattern", "desc"),
        ("bad-pattern", "("),
    ] {
        script.step_versions(label, 2..=2, |_| ListTransactionsRequest {
            transactional_id_pattern: Some(pattern.into()),
            ..list(&[], producer.0)
        });
    }
    abort_txn(script, "described", producer);
}
