//! Authorization tests: clients that impersonate others, and topics that a user may not describe.

use crate::authorization::streams::join_request;
use crate::authorization::{
    CLIENT_HOST, STANDARD_AUTHORIZER, bootstrap_acls, init_producer, replace_acls,
};
use crate::batches::build_batch;
use crate::connection::ReconnectingConnection;
use crate::limits::send_and_map;
use crate::node::ThalwegTestNode;
use crate::script::RequestScript;
use protocol::custom_tagged_fields::GROUP_LAG;
use protocol::messages::describe_groups_request::DescribeGroupsRequest;
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::{Records, UnknownTags};
use record::BatchOptions;
use std::collections::BTreeSet;
use types::{ProducerEpoch, ProducerId};

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const PRODUCER_FENCED: i16 = 90;
const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
const TXN_ID_AUTHORIZATION_FAILED: i16 = 53;

fn acl_set(entries: &[&str]) -> BTreeSet<String> {
    entries.iter().map(ToString::to_string).collect()
}

fn start_secured_node(name: &str) -> (ThalwegTestNode, RequestScript, ReconnectingConnection) {
    let node = ThalwegTestNode::start_with(
        name,
        &[("authorizer.class.name", STANDARD_AUTHORIZER)],
        &bootstrap_acls(),
    );
    let (admin, client) = (
        RequestScript::new(&node.address()),
        ReconnectingConnection::with_source_host(&node.address(), CLIENT_HOST),
    );
    (node, admin, client)
}

/// A client that may read a topic but claims to be a replica gets no data. Only brokers may fetch as replicas.
/// Covers attack S24 of `docs/internals/attacks.md`.
#[test]
fn non_broker_cannot_fetch_as_replica() {
    let (_node, mut admin, mut client) = start_secured_node("s24");
    admin.create_topic("own", 1, &[]);
    let mut as_replica = |replica_id: i32| {
        let partition = FetchPartition {
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        };
        let topic = FetchTopic {
            topic: "own".into(),
            partitions: vec![partition],
            ..FetchTopic::default()
        };
        let request = FetchRequest {
            replica_id,
            topics: vec![topic],
            ..FetchRequest::default()
        };
        send_and_map(&mut client, 12, &request, |response| {
            response.responses[0].partitions[0].error_code
        })
    };
    replace_acls(&mut admin, &acl_set(&["TOPIC:READ"]));
    assert_eq!(
        (as_replica(-1), as_replica(1), as_replica(2)),
        (0, TOPIC_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED)
    );
}

/// Producer IDs and epochs are small numbers that an attacker can guess. A guessed producer ID must be useless without
/// permission on the transactional ID that it belongs to.
///
/// Covers attack S25 of `docs/internals/attacks.md`.
#[test]
fn guessed_producer_id_cannot_be_used_without_access_to_its_transactional_id() {
    let (_node, mut admin, mut client) = start_secured_node("s25");
    admin.create_topic("own", 1, &[]);
    let (victims, attacker_producer) = (
        init_producer(&mut admin, "other"),
        init_producer(&mut admin, "own"),
    );
    replace_acls(
        &mut admin,
        &acl_set(&["TOPIC:WRITE", "TRANSACTIONAL_ID:WRITE"]),
    );
    let mut end = |id: &'static str, (producer_id, producer_epoch): (i64, i16)| {
        let request = EndTxnRequest {
            transactional_id: id.into(),
            producer_id,
            producer_epoch,
            committed: true,
            ..EndTxnRequest::default()
        };
        send_and_map(&mut client, 3, &request, |response| response.error_code)
    };
    assert_eq!(end("other", victims), TXN_ID_AUTHORIZATION_FAILED);
    assert_eq!(end("own", victims), INVALID_PRODUCER_ID_MAPPING);
    assert_eq!(
        end("own", (attacker_producer.0, attacker_producer.1 + 1)),
        PRODUCER_FENCED
    );
    // Produce with the victim's producer ID twice: once with the victim's transactional ID and once with the
    // attacker's.
    let mut write = |id: &'static str| {
        let options = BatchOptions {
            producer_id: ProducerId(victims.0),
            producer_epoch: ProducerEpoch(victims.1),
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        };
        let records = Records::Bytes(build_batch(options, 1).into());
        let data = PartitionProduceData {
            records,
            ..PartitionProduceData::default()
        };
        let topic = TopicProduceData {
            name: "own".into(),
            partition_data: vec![data],
            ..TopicProduceData::default()
        };
        let request = ProduceRequest {
            transactional_id: Some(id.into()),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![topic],
            ..ProduceRequest::default()
        };
        send_and_map(&mut client, 11, &request, |response| {
            response.responses[0].partition_responses[0].error_code
        })
    };
    assert_eq!(write("other"), TXN_ID_AUTHORIZATION_FAILED);
    assert_ne!(write("own"), 0);
}

/// If a user may describe only some of a group's topics, Kafka 4.4.0 returns those topics and gives no sign that more
/// exist. Thalweg's response also reports how many topics are hidden.
#[test]
fn group_description_reports_how_many_topics_are_hidden_by_acls() {
    let (_node, mut admin, mut client) = start_secured_node("half-a-group");
    let topics = ["own", "other", "third"].map(|name| {
        admin.create_topic(name, 1, &[]);
        let partitions = vec![OffsetCommitRequestPartition {
            committed_offset: 0,
            ..OffsetCommitRequestPartition::default()
        }];
        OffsetCommitRequestTopic {
            name: name.into(),
            partitions,
            ..OffsetCommitRequestTopic::default()
        }
    });
    let request = OffsetCommitRequest {
        group_id: "own".into(),
        topics: topics.to_vec(),
        ..OffsetCommitRequest::default()
    };
    while admin.send_unrecorded(9, &request, |response| {
        response.topics[0].partitions[0].error_code
    }) != 0
    {
        // The first FindCoordinator creates the offsets topic.
        let request = FindCoordinatorRequest {
            coordinator_keys: vec!["own".into()],
            ..FindCoordinatorRequest::default()
        };
        admin.send_unrecorded(6, &request, |_| ());
    }
    replace_acls(&mut admin, &acl_set(&["GROUP:DESCRIBE", "TOPIC:DESCRIBE"]));
    let describe = DescribeGroupsRequest {
        groups: vec!["own".into()],
        unknown_tags: UnknownTags::single(GROUP_LAG, Vec::new()),
        ..DescribeGroupsRequest::default()
    };
    let report = send_and_map(&mut client, 6, &describe, |response| {
        response.groups[0]
            .unknown_tags
            .get(GROUP_LAG)
            .map(|report| String::from_utf8_lossy(report).into_owned())
    });
    let report = report.expect("the response should include a report");
    assert!(
        report.contains("\"hidden_topics\":2")
            && report.contains("\"own\"")
            && !report.contains("third"),
        "{report}"
    );
}

/// In Kafka 4.4.0, a streams application that is not authorized to create its internal topics still joins the group,
/// and only the heartbeat status reports the problem. Thalweg does the same, and its status also names the topics.
#[test]
fn missing_create_acl_is_reported_in_streams_heartbeat_status() {
    let (_node, mut admin, mut client) = start_secured_node("no-internal-topics");
    admin.create_topic("own", 1, &[]);
    replace_acls(&mut admin, &acl_set(&["GROUP:READ", "TOPIC:DESCRIBE"]));
    let joins = join_request("own.streams2", "member".to_owned(), &["own"], &["own.new"]);
    // The first FindCoordinator creates the offsets topic.
    let mut last_status = (-1, String::new());
    while last_status.0 != 0 {
        let request = FindCoordinatorRequest {
            coordinator_keys: vec!["own.streams2".into()],
            ..FindCoordinatorRequest::default()
        };
        admin.send_unrecorded(6, &request, |_| ());
        last_status = send_and_map(&mut client, 1, &joins, |response| {
            let statuses = response
                .status
                .iter()
                .flatten()
                .map(|status| status.status_detail.to_string());
            (response.error_code, statuses.collect::<Vec<_>>().join("; "))
        });
    }
    assert!(
        last_status
            .1
            .contains("Unauthorized to CREATE on topics own.new"),
        "{}",
        last_status.1
    );
}
