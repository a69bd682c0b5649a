use super::*;
use protocol::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
use protocol::messages::group_metadata_value::{GroupMetadataValue, MemberMetadata};
use protocol::messages::offset_commit_key::OffsetCommitKey;
use protocol::messages::offset_commit_value::OffsetCommitValue;
use protocol::messages::partition_record::PartitionRecord;
use protocol::metadata_record::MetadataRecord;
use protocol::wire::{Encode, Writer};
use record::control::{
    ControlRecord, EndTxnMarker, LeaderChange, LeaderVoter, Voter, VoterEndpoint, Voters,
};
use types::Uuid;

/// Encodes a message, preceded by `number` as an `i16`. The keys and values of coordinator records start with such a
/// prefix.
fn encode_with_prefix(number: i16, version: i16, message: &impl Encode) -> Vec<u8> {
    let mut writer = Writer {
        buf: number.to_be_bytes().to_vec(),
        ..Writer::default()
    };
    message.encode(&mut writer, version).expect("encodes");
    writer.buf
}

#[test]
fn every_field_type_in_the_schemas_is_supported() {
    const PRIMITIVE_TYPES: &[&str] = &[
        "bool", "int8", "int16", "int32", "int64", "uint16", "uint32", "float64", "uuid", "string",
        "bytes",
    ];
    let schemas = MessageSchemas::new();
    assert!(schemas.0.len() > 80, "{} messages", schemas.0.len());
    for message in &schemas.0 {
        for field in message.structs.values().flatten() {
            let element = field.kind.trim_start_matches("[]");
            let is_known = PRIMITIVE_TYPES.contains(&element)
                || message
                    .structs
                    .get(element)
                    .is_some_and(|fields| !fields.is_empty());
            assert!(
                is_known,
                "{}.{} has unknown type {}",
                message.name, field.name, field.kind
            );
        }
    }
}

#[test]
fn metadata_record_uses_kafka_field_names() {
    let record = PartitionRecord {
        partition_id: 3,
        topic_id: Uuid(7),
        replicas: vec![1],
        isr: vec![1],
        leader: 1,
        leader_epoch: 4,
        partition_epoch: 5,
        directories: vec![Uuid(9)],
        eligible_leader_replicas: Some(vec![2]),
        ..PartitionRecord::default()
    };
    let frame = MetadataRecord::Partition(record)
        .encode_frame(2)
        .expect("encodes");
    assert_eq!(
        MessageSchemas::new()
            .metadata_record(&frame)
            .expect("decodes"),
        json!({"type": "PARTITION_RECORD", "version": 2, "data": {
            "partitionId": 3, "topicId": Uuid(7).to_string(), "replicas": [1], "isr": [1], "removingReplicas": [],
            "addingReplicas": [], "leader": 1, "leaderEpoch": 4, "partitionEpoch": 5,
            "directories": [Uuid(9).to_string()], "eligibleLeaderReplicas": [2],
        }})
    );
    assert_eq!(
        MessageSchemas::new().metadata_record(&[1, 99, 0]),
        Err(DecodeError::UnknownRecord(99))
    );
    assert_eq!(
        MessageSchemas::new().metadata_record(&[2, 2, 0]),
        Err(DecodeError::UnknownRecord(2))
    );
}

#[test]
fn a_committed_offset_and_its_tombstone_are_decoded() {
    let key = OffsetCommitKey {
        group: "g".into(),
        topic: "t".into(),
        partition: 5,
    };
    let key = encode_with_prefix(1, 0, &key);
    let value = OffsetCommitValue {
        offset: 42,
        leader_epoch: 3,
        metadata: "m".into(),
        commit_timestamp: 1_000,
        topic_id: Uuid(7),
        ..OffsetCommitValue::default()
    };
    let expected_key = json!({"type": 1, "name": "OffsetCommit", "data": {"group": "g", "topic": "t", "partition": 5}});
    let decode = |value: Option<&[u8]>| {
        MessageSchemas::new().coordinator_record(RecordKind::Offsets, &key, value)
    };
    let expected_value = json!({"version": 4, "data": {
        "offset": 42, "leaderEpoch": 3, "metadata": "m", "commitTimestamp": 1_000, "topicId": Uuid(7).to_string(),
    }});
    assert_eq!(
        decode(Some(&encode_with_prefix(4, 4, &value))),
        Ok((expected_key.clone(), expected_value))
    );
    assert_eq!(decode(None), Ok((expected_key, Value::Null)));
    let in_another_topic =
        MessageSchemas::new().coordinator_record(RecordKind::Transactions, &key, None);
    assert_eq!(in_another_topic, Err(DecodeError::UnknownRecord(1)));
}

#[test]
fn member_subscription_is_shown_as_hex_unless_it_is_a_consumer_protocol_message() {
    let subscription = ConsumerProtocolSubscription {
        topics: vec!["t".into()],
        ..Default::default()
    };
    let subscription = encode_with_prefix(1, 1, &subscription);
    let member = |bytes: &[u8]| MemberMetadata {
        member_id: "m".into(),
        subscription: bytes.to_vec().into(),
        ..MemberMetadata::default()
    };
    let group = GroupMetadataValue {
        protocol_type: "consumer".into(),
        members: vec![member(&subscription), member(&[0, 1, 255])],
        ..GroupMetadataValue::default()
    };
    let key = encode_with_prefix(
        2,
        0,
        &protocol::messages::group_metadata_key::GroupMetadataKey::default(),
    );
    let decoded = MessageSchemas::new().coordinator_record(
        RecordKind::Offsets,
        &key,
        Some(&encode_with_prefix(3, 3, &group)),
    );
    let members = decoded.expect("decodes").1["data"]["members"].clone();
    assert_eq!(
        members[0]["subscription"],
        json!({"topics": ["t"], "userData": null, "ownedPartitions": []})
    );
    assert_eq!(members[1]["subscription"], json!({"hex": "0001ff"}));
}

#[test]
fn control_records_are_decoded() {
    let schemas = MessageSchemas::new();
    let to_json = |record: &ControlRecord| {
        schemas.control_record(record.control_type(), &record.encode_value())
    };
    let marker = ControlRecord::Commit(EndTxnMarker {
        coordinator_epoch: 6,
    });
    assert_eq!(
        to_json(&marker),
        Ok(json!({"type": "COMMIT", "version": 0, "data": {"coordinatorEpoch": 6}}))
    );
    let node = types::NodeId(1);
    let voter = LeaderVoter {
        node,
        directory_id: Uuid::ZERO,
    };
    let change = LeaderChange {
        version: 0,
        leader: node,
        voters: vec![voter],
        granting: vec![],
    };
    let change = to_json(&ControlRecord::LeaderChange(change)).expect("decodes");
    assert_eq!(change["data"]["voters"], json!([{"voterId": 1}]));
    let endpoint = VoterEndpoint {
        name: "CONTROLLER".into(),
        host: "localhost".into(),
        port: 9093,
    };
    let voter = Voter {
        node,
        directory_id: Uuid(3),
        endpoints: vec![endpoint],
        min_kraft_version: 0,
        max_kraft_version: 1,
    };
    let voters = to_json(&ControlRecord::KRaftVoters(Voters {
        voters: vec![voter],
    }))
    .expect("decodes");
    assert_eq!(
        voters["data"]["voters"][0]["endpoints"][0]["port"],
        json!(9093)
    );
    assert_eq!(
        voters["data"]["voters"][0]["kRaftVersionFeature"]["maxSupportedVersion"],
        json!(1)
    );
}
