//! Tests that every Kafka 4.4 record type has a visible effect on the image and survives a snapshot.

use super::{image_from_records, metadata_version_record, partition_record, topic_record};
use crate::{MetadataChanges, MetadataImage};
use protocol::messages::abort_transaction_record::AbortTransactionRecord;
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::begin_transaction_record::BeginTransactionRecord;
use protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;
use protocol::messages::clear_elr_record::ClearElrRecord;
use protocol::messages::client_quota_record::{ClientQuotaRecord, EntityData};
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::delegation_token_record::DelegationTokenRecord;
use protocol::messages::end_transaction_record::EndTransactionRecord;
use protocol::messages::fence_broker_record::FenceBrokerRecord;
use protocol::messages::no_op_record::NoOpRecord;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::producer_ids_record::ProducerIdsRecord;
use protocol::messages::register_broker_record::{
    BrokerEndpoint, BrokerFeature, RegisterBrokerRecord,
};
use protocol::messages::register_controller_record::{
    ControllerEndpoint, RegisterControllerRecord,
};
use protocol::messages::remove_access_control_entry_record::RemoveAccessControlEntryRecord;
use protocol::messages::remove_delegation_token_record::RemoveDelegationTokenRecord;
use protocol::messages::remove_topic_record::RemoveTopicRecord;
use protocol::messages::remove_user_scram_credential_record::RemoveUserScramCredentialRecord;
use protocol::messages::unfence_broker_record::UnfenceBrokerRecord;
use protocol::messages::unregister_broker_record::UnregisterBrokerRecord;
use protocol::messages::unregister_controller_record::UnregisterControllerRecord;
use protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use protocol::messages::zk_migration_state_record::ZkMigrationStateRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::BTreeSet;
use types::Uuid;

type Record = MetadataRecord<'static>;

/// Returns a sequence of records that includes every record type. Each record changes the image built from the
/// preceding records.
fn all_record_types() -> Vec<Record> {
    [
        cluster_records(),
        topic_records(),
        client_and_security_records(),
        removal_records(),
    ]
    .concat()
}

fn cluster_records() -> Vec<Record> {
    let broker = RegisterBrokerRecord {
        broker_id: 1,
        incarnation_id: Uuid(71),
        broker_epoch: 7,
        end_points: vec![BrokerEndpoint {
            name: "A".into(),
            host: "h".into(),
            port: 9,
            ..BrokerEndpoint::default()
        }],
        features: vec![BrokerFeature {
            name: "metadata.version".into(),
            min_supported_version: 7,
            max_supported_version: 33,
            ..BrokerFeature::default()
        }],
        rack: Some("r".into()),
        fenced: true,
        log_dirs: vec![Uuid(500), Uuid(501)],
        cordoned_log_dirs: Some(vec![Uuid(501)]),
        ..RegisterBrokerRecord::default()
    };
    let change = |fenced, in_controlled_shutdown| BrokerRegistrationChangeRecord {
        broker_id: 1,
        broker_epoch: 7,
        fenced,
        in_controlled_shutdown,
        ..BrokerRegistrationChangeRecord::default()
    };
    let controller = RegisterControllerRecord {
        controller_id: 3,
        incarnation_id: Uuid(73),
        end_points: vec![ControllerEndpoint {
            name: "C".into(),
            host: "h".into(),
            port: 8,
            ..ControllerEndpoint::default()
        }],
        ..RegisterControllerRecord::default()
    };
    vec![
        metadata_version_record(33),
        broker.into(),
        UnfenceBrokerRecord {
            id: 1,
            epoch: 7,
            ..UnfenceBrokerRecord::default()
        }
        .into(),
        FenceBrokerRecord {
            id: 1,
            epoch: 7,
            ..FenceBrokerRecord::default()
        }
        .into(),
        change(-1, 0).into(),
        change(0, 1).into(),
        BrokerRegistrationChangeRecord {
            log_dirs: vec![Uuid(500)],
            ..change(0, 0)
        }
        .into(),
        BrokerRegistrationChangeRecord {
            cordoned_log_dirs: Some(vec![Uuid(500)]),
            ..change(0, 0)
        }
        .into(),
        controller.into(),
        NoOpRecord::default().into(),
        ZkMigrationStateRecord::default().into(),
    ]
}

fn config_record(kind: i8, name: &'static str, value: Option<&'static str>) -> Record {
    ConfigRecord {
        resource_type: kind,
        resource_name: name.into(),
        name: "x".into(),
        value: value.map(Into::into),
        ..ConfigRecord::default()
    }
    .into()
}

fn topic_records() -> Vec<Record> {
    let change = |change: PartitionChangeRecord| -> Record {
        PartitionChangeRecord {
            partition_id: 0,
            topic_id: Uuid(9),
            ..change
        }
        .into()
    };
    vec![
        topic_record(9, "t"),
        partition_record(9, 0),
        partition_record(9, 1),
        change(PartitionChangeRecord {
            isr: Some(vec![1]),
            replicas: Some(vec![1, 2]),
            adding_replicas: Some(vec![2]),
            removing_replicas: Some(vec![1]),
            directories: Some(vec![Uuid(500), Uuid(501)]),
            ..PartitionChangeRecord::default()
        }),
        change(PartitionChangeRecord {
            leader: 2,
            leader_recovery_state: 1,
            ..PartitionChangeRecord::default()
        }),
        change(PartitionChangeRecord {
            eligible_leader_replicas: Some(vec![1]),
            last_known_elr: Some(vec![2]),
            ..PartitionChangeRecord::default()
        }),
        ClearElrRecord {
            topic_name: "t".into(),
            ..ClearElrRecord::default()
        }
        .into(),
        config_record(2, "t", Some("1")),
        config_record(4, "", Some("2")),
        config_record(32, "g", Some("3")),
        config_record(32, "g", None),
        BeginTransactionRecord::default().into(),
        topic_record(10, "held"),
        EndTransactionRecord::default().into(),
        BeginTransactionRecord::default().into(),
        topic_record(11, "never"),
        AbortTransactionRecord::default().into(),
    ]
}

fn quota_record(user: Option<&'static str>, value: f64, remove: bool) -> Record {
    let entity = EntityData {
        entity_type: "user".into(),
        entity_name: user.map(Into::into),
        ..EntityData::default()
    };
    ClientQuotaRecord {
        entity: vec![entity],
        key: "producer_byte_rate".into(),
        value,
        remove,
        ..ClientQuotaRecord::default()
    }
    .into()
}

fn client_and_security_records() -> Vec<Record> {
    let entry = AccessControlEntryRecord {
        id: Uuid(80),
        resource_type: 2,
        resource_name: "t".into(),
        pattern_type: 3,
        principal: "User:u".into(),
        host: "*".into(),
        operation: 3,
        permission_type: 3,
        ..AccessControlEntryRecord::default()
    };
    let credential = UserScramCredentialRecord {
        name: "u".into(),
        mechanism: 1,
        salt: vec![1].into(),
        stored_key: vec![2].into(),
        server_key: vec![3].into(),
        iterations: 4096,
        ..UserScramCredentialRecord::default()
    };
    let token = DelegationTokenRecord {
        owner: "User:o".into(),
        renewers: vec!["User:r".into()],
        issue_timestamp: 1,
        max_timestamp: 3,
        expiration_timestamp: 2,
        token_id: "k".into(),
        ..DelegationTokenRecord::default()
    };
    vec![
        quota_record(Some("u"), 10.5, false),
        quota_record(None, 20.0, false),
        quota_record(Some("u"), 0.0, true),
        ProducerIdsRecord {
            broker_id: 1,
            broker_epoch: 7,
            next_producer_id: 1000,
            ..ProducerIdsRecord::default()
        }
        .into(),
        entry.into(),
        credential.into(),
        token.into(),
    ]
}

fn removal_records() -> Vec<Record> {
    let token_id = "k".into();
    vec![
        RemoveDelegationTokenRecord {
            token_id,
            ..RemoveDelegationTokenRecord::default()
        }
        .into(),
        RemoveUserScramCredentialRecord {
            name: "u".into(),
            mechanism: 1,
            ..RemoveUserScramCredentialRecord::default()
        }
        .into(),
        RemoveAccessControlEntryRecord {
            id: Uuid(80),
            ..RemoveAccessControlEntryRecord::default()
        }
        .into(),
        RemoveTopicRecord {
            topic_id: Uuid(9),
            ..RemoveTopicRecord::default()
        }
        .into(),
        UnregisterControllerRecord {
            controller_id: 3,
            ..UnregisterControllerRecord::default()
        }
        .into(),
        UnregisterBrokerRecord {
            broker_id: 1,
            broker_epoch: 7,
            ..UnregisterBrokerRecord::default()
        }
        .into(),
    ]
}

/// Encodes the image as snapshot records, then decodes them and replays them into a new image.
fn snapshot_round_trip(image: &MetadataImage) -> MetadataImage {
    let mut read = MetadataImage::default();
    for (record, version) in image.to_records() {
        let frame = record
            .encode_frame(version)
            .expect("the record should encode in its version");
        let (record, read_version) =
            MetadataRecord::decode_frame(&frame).expect("the frame should decode");
        assert_eq!(read_version, version);
        read.apply(&record, &mut MetadataChanges::default());
    }
    read
}

#[test]
fn every_record_type_survives_a_snapshot() {
    let history = all_record_types();
    let named: BTreeSet<i16> = history.iter().map(MetadataRecord::id).collect();
    // IDs 6, 13 and 16 are skipped because Kafka defines no record types with those IDs.
    let all: BTreeSet<i16> = (0..30).filter(|id| ![6, 13, 16].contains(id)).collect();
    assert_eq!(named, all);
    let mut before = MetadataImage::default();
    for (at, record) in history.iter().enumerate() {
        let mut after = before.clone();
        after.apply(record, &mut MetadataChanges::default());
        let is_no_op = matches!(
            record,
            MetadataRecord::NoOp(_) | MetadataRecord::ZkMigrationState(_)
        );
        assert_eq!(after == before, is_no_op, "record {at}: {record:?}");
        if !after.in_transaction() {
            assert_eq!(
                snapshot_round_trip(&after),
                after,
                "record {at}: {record:?}"
            );
        }
        before = after;
    }
    assert_eq!(before, image_from_records(&history));
    assert!(
        before.topics().by_name("held").is_some() && before.topics().by_name("never").is_none()
    );
}

#[test]
fn fuzz_regression_snapshot_omits_fields_unsupported_by_metadata_version() {
    let broker = RegisterBrokerRecord {
        broker_id: 1,
        is_migrating_zk_broker: true,
        ..RegisterBrokerRecord::default()
    };
    for (mv, retained) in [(7, false), (8, true), (33, true)] {
        let image = image_from_records(&[metadata_version_record(mv), broker.clone().into()]);
        let records: Vec<_> = image.to_records().collect();
        records
            .iter()
            .for_each(|(record, version)| drop(record.encode_frame(*version).unwrap()));
        let flag = records.iter().find_map(|(record, _)| match record {
            MetadataRecord::RegisterBroker(record) => Some(record.is_migrating_zk_broker),
            _ => None,
        });
        assert_eq!(flag, Some(retained), "metadata.version {mv}");
    }
}

#[test]
fn fuzz_regression_topic_names_and_ids_stay_one_to_one() {
    for records in [
        [
            topic_record(1, "a"),
            topic_record(1, "b"),
            topic_record(1, "b"),
        ],
        [
            topic_record(1, "a"),
            topic_record(2, "a"),
            topic_record(3, "a"),
        ],
    ] {
        let image = image_from_records(&records);
        assert_eq!(
            (image.topics().len(), image.topics().iter().count()),
            (1, 1),
            "{records:?}"
        );
    }
}

#[test]
fn fuzz_regression_leader_and_partition_epochs_saturate_at_i32_max() {
    let MetadataRecord::Partition(record) = partition_record(9, 0) else {
        panic!("expected a partition record")
    };
    let record = PartitionRecord {
        leader_epoch: i32::MAX,
        partition_epoch: i32::MAX,
        ..record
    };
    let change = PartitionChangeRecord {
        topic_id: Uuid(9),
        leader: 1,
        ..PartitionChangeRecord::default()
    };
    let image = image_from_records(&[topic_record(9, "t"), record.into(), change.into()]);
    let partition = image.topics().by_id(Uuid(9)).unwrap().partition(0).unwrap();
    assert_eq!(
        (partition.leader_epoch.0, partition.partition_epoch),
        (i32::MAX, i32::MAX)
    );
}
