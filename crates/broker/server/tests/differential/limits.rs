//! Tests of ACLs and quotas on a single node. They check behavior that was observed in Apache Kafka 4.4.0 but cannot be
//! verified by comparing individual responses.

use crate::authorization::{
    ANONYMOUS, CLIENT_HOST, STANDARD_AUTHORIZER, bootstrap_acls, replace_acls,
};
use crate::batches::build_batch;
use crate::connection::{ReconnectingConnection, RequestOutcome, decode_response_body};
use crate::node::ThalwegTestNode;
use crate::script::RequestScript;
use protocol::messages::alter_client_quotas_request as quota;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::default_principal_data::DefaultPrincipalData;
use protocol::messages::describe_acls_request::DescribeAclsRequest;
use protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use protocol::messages::envelope_request::EnvelopeRequest;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::vote_request::VoteRequest;
use protocol::wire::{Encode, Reader, Records, Request, Writer};
use protocol::{ApiKey, frame};
use record::BatchOptions;
use std::collections::BTreeSet;
use types::Uuid;

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
const UNKNOWN_ID: i16 = 100;
const THROTTLING_QUOTA_EXCEEDED: i16 = 89;

pub(crate) fn send_and_map<R: Request + Encode, T>(
    wire: &mut ReconnectingConnection,
    version: i16,
    request: &R,
    see: impl FnOnce(R::Response<'_>) -> T,
) -> T {
    match wire.send_and_receive(version, request) {
        RequestOutcome::Frame(frame) => see(decode_response_body::<R>(version, &frame)),
        other => panic!("{} got no response: {other:?}", R::NAME),
    }
}

fn topic_error_code(wire: &mut ReconnectingConnection, topic: &'static str) -> i16 {
    let topics = vec![MetadataRequestTopic {
        name: Some(topic.into()),
        ..MetadataRequestTopic::default()
    }];
    let request = MetadataRequest {
        topics: Some(topics),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    send_and_map(wire, 12, &request, |response| response.topics[0].error_code)
}

fn acl_set(entries: &[&str]) -> BTreeSet<String> {
    entries.iter().map(ToString::to_string).collect()
}

/// Covers attack S41 of `docs/internals/attacks.md`.
#[test]
fn deleting_one_acl_leaves_other_acls_intact() {
    let mut node = ThalwegTestNode::start_with(
        "s41",
        &[("authorizer.class.name", STANDARD_AUTHORIZER)],
        &bootstrap_acls(),
    );
    let (mut admin, mut client) = (
        RequestScript::new(&node.address()),
        ReconnectingConnection::with_source_host(&node.address(), CLIENT_HOST),
    );
    admin.create_topic("own", 1, &[]);
    admin.create_topic("other", 1, &[]);
    assert_eq!(
        topic_error_code(&mut client, "own"),
        TOPIC_AUTHORIZATION_FAILED
    );
    replace_acls(&mut admin, &acl_set(&["TOPIC:READ", "TOPIC:DESCRIBE any"]));
    assert_eq!(
        (
            topic_error_code(&mut client, "own"),
            topic_error_code(&mut client, "other")
        ),
        (0, 0)
    );
    crate::authorization::delete_acls_by_name(&mut admin, "*");
    for _ in 0..2 {
        assert_eq!(
            (
                topic_error_code(&mut client, "own"),
                topic_error_code(&mut client, "other")
            ),
            (0, TOPIC_AUTHORIZATION_FAILED)
        );
        node.kill_and_restart();
        admin = RequestScript::new(&node.address());
        client = ReconnectingConnection::with_source_host(&node.address(), CLIENT_HOST);
    }
    let everything = DescribeAclsRequest {
        resource_type_filter: 1,
        resource_name_filter: None,
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: Some(CLIENT_HOST.into()),
        operation: 1,
        permission_type: 1,
        ..DescribeAclsRequest::default()
    };
    // The remaining ACLs are the five that allow READ on the client's own topics.
    assert_eq!(
        admin.send_unrecorded(3, &everything, |response| response.resources.len()),
        5
    );
}

fn envelope_request(principal: &str) -> EnvelopeRequest<'static> {
    let topic = CreatableTopic {
        name: "in-an-envelope".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        validate_only: true,
        ..CreateTopicsRequest::default()
    };
    let request = frame::encode_request(ApiKey::CreateTopics, 7, 0, None, &request)
        .expect("the request should encode");
    let mut bytes = Writer {
        buf: vec![0, 0],
        ..Writer::default()
    };
    let (type_, name) = principal
        .split_once(':')
        .expect("the principal should have the form TYPE:NAME");
    let principal = DefaultPrincipalData {
        type_: type_.into(),
        name: name.into(),
        ..DefaultPrincipalData::default()
    };
    principal
        .encode(&mut bytes, 0)
        .expect("the principal should have the form TYPE:NAME");
    EnvelopeRequest {
        request_data: request[4..].to_vec().into(),
        request_principal: Some(bytes.buf.into()),
        client_host_address: vec![127, 0, 0, 1].into(),
        ..EnvelopeRequest::default()
    }
}

/// Sends a CreateTopics request inside an Envelope request. Returns `Ok` with the CreateTopics error code, or `Err`
/// with the error code of the Envelope if the Envelope was rejected.
fn envelope_error_code(wire: &mut ReconnectingConnection, principal: &str) -> Result<i16, i16> {
    send_and_map(wire, 0, &envelope_request(principal), |response| {
        let inner = response.response_data.ok_or(response.error_code)?;
        let mut reader = Reader::new(&inner);
        frame::decode_response_header(&mut reader, ApiKey::CreateTopics, 7)
            .expect("the response header should decode");
        let inner =
            <protocol::messages::create_topics_response::CreateTopicsResponse<'_> as protocol::wire::Decode>::decode(
                &mut reader,
                7,
            );
        Ok(inner.expect("the enveloped response should decode").topics[0].error_code)
    })
}

/// Covers attack S43 of `docs/internals/attacks.md`.
#[test]
fn forwarded_request_requires_both_broker_and_client_to_be_authorized() {
    let node = ThalwegTestNode::start_with(
        "s43",
        &[("authorizer.class.name", STANDARD_AUTHORIZER)],
        &bootstrap_acls(),
    );
    let mut admin = RequestScript::new(&node.address());
    let controller = controller_address(&mut admin);
    let mut client = ReconnectingConnection::with_source_host(&controller, CLIENT_HOST);
    assert_eq!(
        envelope_error_code(&mut client, ANONYMOUS),
        Err(CLUSTER_AUTHORIZATION_FAILED),
        "a non-broker should not be able to forward requests, even for an authorized principal"
    );
    replace_acls(&mut admin, &acl_set(&["CLUSTER:CLUSTER_ACTION"]));
    assert_eq!(
        envelope_error_code(&mut client, ANONYMOUS),
        Ok(0),
        "the forwarded request should be authorized with the original client's address"
    );
    assert_eq!(
        envelope_error_code(&mut client, "User:mallory"),
        Ok(TOPIC_AUTHORIZATION_FAILED)
    );
}

/// Returns the address of the controller listener.
fn controller_address(admin: &mut RequestScript) -> String {
    let topic = TopicData {
        topic_name: "__cluster_metadata".into(),
        partitions: vec![PartitionData::default()],
        ..TopicData::default()
    };
    let quorum = DescribeQuorumRequest {
        topics: vec![topic],
        ..DescribeQuorumRequest::default()
    };
    admin.send_unrecorded(2, &quorum, |response| {
        let listener = &response.nodes[0].listeners[0];
        format!("{}:{}", listener.host, listener.port)
    })
}

/// Inter-node requests are accepted only from nodes, and only on the listener meant for them.
/// Covers attack S44 of `docs/internals/attacks.md`.
#[test]
fn clients_cannot_send_inter_node_requests() {
    let node = ThalwegTestNode::start_with(
        "s44",
        &[("authorizer.class.name", STANDARD_AUTHORIZER)],
        &bootstrap_acls(),
    );
    let mut admin = RequestScript::new(&node.address());
    replace_acls(
        &mut admin,
        &acl_set(&["CLUSTER:ALTER", "CLUSTER:DESCRIBE", "TOPIC:ALL any"]),
    );
    let address = controller_address(&mut admin);
    let mut caller = ReconnectingConnection::with_source_host(&address, CLIENT_HOST);
    assert_eq!(
        send_and_map(
            &mut caller,
            1,
            &BrokerHeartbeatRequest::default(),
            |response| response.error_code
        ),
        CLUSTER_AUTHORIZATION_FAILED
    );
    assert_eq!(
        send_and_map(&mut caller, 2, &VoteRequest::default(), |response| response
            .error_code),
        CLUSTER_AUTHORIZATION_FAILED
    );
    assert_eq!(
        send_and_map(&mut caller, 17, &FetchRequest::default(), |response| {
            response.error_code
        }),
        CLUSTER_AUTHORIZATION_FAILED
    );
    // The client listener neither advertises nor responds to these requests.
    let mut client = ReconnectingConnection::new(&node.address());
    let advertised = send_and_map(&mut client, 4, &ApiVersionsRequest::default(), |response| {
        response
            .api_keys
            .iter()
            .any(|api| api.api_key == ApiKey::Vote.code())
    });
    assert!(!advertised);
    assert!(matches!(
        client.send_and_receive(2, &VoteRequest::default()),
        RequestOutcome::Closed
    ));
}

/// A user who is not authorized to describe a topic cannot find out whether it exists by looking up its name. A lookup
/// by topic ID does fail with a distinct error, as in Kafka. That is safe because IDs cannot be guessed and the
/// response does not reveal the name.
///
/// Covers attack S39 of `docs/internals/attacks.md`.
#[test]
fn unauthorized_topic_looks_like_a_missing_topic() {
    let node = ThalwegTestNode::start_with(
        "s39",
        &[("authorizer.class.name", STANDARD_AUTHORIZER)],
        &bootstrap_acls(),
    );
    let (mut admin, mut client) = (
        RequestScript::new(&node.address()),
        ReconnectingConnection::with_source_host(&node.address(), CLIENT_HOST),
    );
    let existing = admin.create_topic("there", 1, &[]);
    assert_eq!(
        (
            topic_error_code(&mut client, "there"),
            topic_error_code(&mut client, "missing")
        ),
        { (TOPIC_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED) }
    );
    let mut by_id = |topic_id: Uuid| {
        let topics = Some(vec![MetadataRequestTopic {
            topic_id,
            name: None,
            ..MetadataRequestTopic::default()
        }]);
        let request = MetadataRequest {
            topics,
            ..MetadataRequest::default()
        };
        send_and_map(&mut client, 12, &request, |response| {
            (
                response.topics[0].error_code,
                response.topics[0].name.is_some(),
            )
        })
    };
    assert_eq!(
        (by_id(existing), by_id(Uuid(7))),
        ((TOPIC_AUTHORIZATION_FAILED, false), (UNKNOWN_ID, false))
    );
}

/// As in Kafka 4.4.0: with WRITE allowed and DESCRIBE denied, a client cannot get the topic's metadata, so it cannot
/// produce, and the topic is not listed.
#[test]
fn denying_describe_hides_a_topic_even_if_write_is_allowed() {
    let node = ThalwegTestNode::start_with(
        "blind-writer",
        &[("authorizer.class.name", STANDARD_AUTHORIZER)],
        &bootstrap_acls(),
    );
    let (mut admin, mut client) = (
        RequestScript::new(&node.address()),
        ReconnectingConnection::with_source_host(&node.address(), CLIENT_HOST),
    );
    admin.create_topic("own", 1, &[]);
    let listed = |client: &mut ReconnectingConnection| {
        let request = MetadataRequest {
            topics: None,
            ..MetadataRequest::default()
        };
        send_and_map(client, 12, &request, |response| response.topics.len())
    };
    replace_acls(&mut admin, &acl_set(&["TOPIC:WRITE"]));
    assert_eq!(
        (topic_error_code(&mut client, "own"), listed(&mut client)),
        (0, 1)
    );
    replace_acls(
        &mut admin,
        &acl_set(&["TOPIC:WRITE", "deny TOPIC:DESCRIBE"]),
    );
    assert_eq!(
        (topic_error_code(&mut client, "own"), listed(&mut client)),
        (TOPIC_AUTHORIZATION_FAILED, 0)
    );
}

/// Sets a default quota for all client IDs.
fn set_default_client_quota(admin: &mut RequestScript, name: &'static str, value: f64) {
    let ops = vec![quota::OpData {
        key: name.into(),
        value,
        ..quota::OpData::default()
    }];
    let entity = quota::EntityData {
        entity_type: "client-id".into(),
        entity_name: None,
        ..quota::EntityData::default()
    };
    let entry = quota::EntryData {
        entity: vec![entity],
        ops,
        ..quota::EntryData::default()
    };
    let request = quota::AlterClientQuotasRequest {
        entries: vec![entry],
        ..quota::AlterClientQuotasRequest::default()
    };
    assert_eq!(
        admin.send_unrecorded(1, &request, |response| response.entries[0].error_code),
        0
    );
}

/// As in Kafka 4.4.0, with `producer_byte_rate=1000`, a 100,000-byte request gets an immediate response with a throttle
/// time of 90 s. Unlike Kafka, which can withhold a batch from a throttled consumer forever, Thalweg always returns the
/// consumer's first batch.
#[test]
fn request_over_byte_rate_quota_is_served_with_a_throttle_time() {
    let node = ThalwegTestNode::start("throttled");
    let mut admin = RequestScript::new(&node.address());
    admin.create_topic("t", 1, &[]);
    set_default_client_quota(&mut admin, "producer_byte_rate", 1_000.0);
    set_default_client_quota(&mut admin, "consumer_byte_rate", 1_000.0);
    let records = build_batch(BatchOptions::default(), 2_000);
    assert!(records.len() > 50_000, "{}", records.len());
    let data = PartitionProduceData {
        records: Records::Bytes(records.clone().into()),
        ..PartitionProduceData::default()
    };
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: vec![data],
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };
    // The expected throttle time in milliseconds: one second per 1,000 bytes, minus the ten-second rate window.
    let owed = |bytes: usize| i32::try_from(bytes).expect("few") - 10_000;
    let (mut producer, mut consumer) = (
        ReconnectingConnection::new(&node.address()),
        ReconnectingConnection::new(&node.address()),
    );
    let (code, wait) = send_and_map(&mut producer, 9, &request, |response| {
        (
            response.responses[0].partition_responses[0].error_code,
            response.throttle_time_ms,
        )
    });
    assert_eq!(code, 0);
    assert!(
        (owed(records.len())..owed(records.len()) + 200).contains(&wait),
        "throttle time {wait} ms for {} bytes",
        records.len()
    );
    let partition = FetchPartition {
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: "t".into(),
        partitions: vec![partition],
        ..FetchTopic::default()
    };
    let request = FetchRequest {
        max_wait_ms: 100,
        topics: vec![topic],
        ..FetchRequest::default()
    };
    let (read, wait) = send_and_map(&mut consumer, 12, &request, |response| {
        let read = match &response.responses[0].partitions[0].records {
            Records::Bytes(bytes) => bytes.len(),
            _ => 0,
        };
        (read, response.throttle_time_ms)
    });
    assert_eq!(read, records.len());
    assert!(
        (owed(read)..owed(read) + 200).contains(&wait),
        "throttle time {wait} ms for {read} bytes"
    );
    // Other clients are not blocked.
    assert_eq!(
        topic_error_code(&mut ReconnectingConnection::new(&node.address()), "t"),
        0
    );
}

/// As in Kafka 4.4.0: with `controller_mutation_rate=1`, creating 100 partitions succeeds, and the next creation is
/// throttled.
#[test]
fn controller_mutation_of_any_size_is_allowed_while_quota_remains() {
    let node = ThalwegTestNode::start("mutations");
    let mut admin = RequestScript::new(&node.address());
    set_default_client_quota(&mut admin, "controller_mutation_rate", 1.0);
    let create = |name: &'static str, num_partitions: i32| {
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 30_000,
            ..CreateTopicsRequest::default()
        };
        let mut client = ReconnectingConnection::new(&node.address());
        send_and_map(&mut client, 7, &request, |response| {
            (response.topics[0].error_code, response.throttle_time_ms)
        })
    };
    let (code, wait) = create("hundred", 100);
    assert_eq!(code, 0);
    assert!((80_000..90_000).contains(&wait), "{wait}");
    let (code, wait) = create("one", 1);
    assert_eq!(code, THROTTLING_QUOTA_EXCEEDED);
    assert!(wait > 0);
}

/// As in Kafka 4.4.0, each topic in a request is charged to the controller mutation quota separately. If a request
/// creates a topic with 100 partitions followed by two topics with one partition each, the first topic is created and
/// the other two are throttled. Validate-only requests are throttled too.
#[test]
fn controller_mutation_quota_is_charged_per_topic() {
    let node = ThalwegTestNode::start("prices");
    let mut admin = RequestScript::new(&node.address());
    set_default_client_quota(&mut admin, "controller_mutation_rate", 1.0);
    let topic = |(name, num_partitions): (&'static str, i32)| CreatableTopic {
        name: name.into(),
        num_partitions,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let topics = [("hundred", 100), ("one", 1), ("two", 1)].map(topic);
    let request = |validate_only| CreateTopicsRequest {
        topics: topics.to_vec(),
        timeout_ms: 30_000,
        validate_only,
        ..CreateTopicsRequest::default()
    };
    let mut client = ReconnectingConnection::new(&node.address());
    let codes = send_and_map(&mut client, 7, &request(false), |response| {
        response
            .topics
            .iter()
            .map(|topic| topic.error_code)
            .collect::<Vec<_>>()
    });
    assert_eq!(
        codes,
        [0, THROTTLING_QUOTA_EXCEEDED, THROTTLING_QUOTA_EXCEEDED]
    );
    let tried = send_and_map(
        &mut ReconnectingConnection::new(&node.address()),
        7,
        &request(true),
        |response| response.topics[1].error_code,
    );
    assert_eq!(tried, THROTTLING_QUOTA_EXCEEDED);
}
