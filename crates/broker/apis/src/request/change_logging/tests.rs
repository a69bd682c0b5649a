use super::{MAX_LOGGED_CHANGES, describe_changes, limit_messages};
use controller::VersionedRecord;
use metadata::{MetadataChanges, MetadataImage};
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::remove_topic_record::RemoveTopicRecord;
use protocol::messages::topic_record::TopicRecord;
use protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use protocol::metadata_record::MetadataRecord;
use types::Uuid;

fn topic_record(name: &str, id: u128) -> VersionedRecord {
    let record = TopicRecord {
        name: name.to_owned().into(),
        topic_id: Uuid(id),
        ..TopicRecord::default()
    };
    (MetadataRecord::Topic(record), 0)
}

fn partition_record(id: u128, partition_id: i32) -> VersionedRecord {
    let record = PartitionRecord {
        topic_id: Uuid(id),
        partition_id,
        replicas: vec![1],
        ..PartitionRecord::default()
    };
    (MetadataRecord::Partition(record), 1)
}

fn config_record(
    resource_type: i8,
    resource: &str,
    name: &str,
    value: Option<&str>,
) -> VersionedRecord {
    let record = ConfigRecord {
        resource_type,
        resource_name: resource.to_owned().into(),
        name: name.to_owned().into(),
        value: value.map(|value| value.to_owned().into()),
        ..ConfigRecord::default()
    };
    (MetadataRecord::Config(record), 0)
}

#[test]
fn topic_and_config_changes_are_logged() {
    let mut image = MetadataImage::default();
    let records = [
        topic_record("rides", 1),
        partition_record(1, 0),
        partition_record(1, 1),
        config_record(2, "rides", "retention.ms", Some("5")),
    ];
    assert_eq!(
        describe_changes(&image, &records),
        [
            "created topic rides with 2 partitions",
            "set retention.ms of topic rides to 5"
        ]
    );
    records
        .iter()
        .for_each(|(record, _)| image.apply(record, &mut MetadataChanges::default()));
    assert_eq!(
        describe_changes(&image, &[partition_record(1, 2)]),
        ["increased topic rides to 3 partitions"]
    );
    let election = PartitionChangeRecord {
        topic_id: Uuid(1),
        partition_id: 0,
        leader: 1,
        ..PartitionChangeRecord::default()
    };
    let reassignment = PartitionChangeRecord {
        replicas: Some(vec![2, 1]),
        adding_replicas: Some(vec![2]),
        ..election.clone()
    };
    assert_eq!(
        describe_changes(&image, &[(election.into(), 0), (reassignment.into(), 0)]),
        ["reassigned rides-0: replicas [2, 1], adding [2]"]
    );
    let removed = RemoveTopicRecord {
        topic_id: Uuid(1),
        ..RemoveTopicRecord::default()
    };
    assert_eq!(
        describe_changes(&image, &[(MetadataRecord::RemoveTopic(removed), 0)]),
        ["deleted topic rides"]
    );
    let configs = [
        config_record(4, "", "log.retention.ms", None),
        config_record(4, "1", "ssl.key.password", Some("secret")),
        config_record(32, "a\nb", "consumer.session.timeout.ms", Some("9")),
    ];
    assert_eq!(
        describe_changes(&image, &configs),
        [
            "reset log.retention.ms of all brokers to its default",
            "set ssl.key.password of broker 1",
            "set consumer.session.timeout.ms of group a\\nb to 9",
        ]
    );
}

#[test]
fn new_user_is_distinguished_from_a_changed_password() {
    let mut image = MetadataImage::default();

    for (mechanism, expected) in [
        (1, "created user ann with a SCRAM-SHA-256 password"),
        (2, "added a SCRAM-SHA-512 password to user ann"),
        (1, "changed the SCRAM-SHA-256 password of user ann"),
    ] {
        let record = MetadataRecord::UserScramCredential(UserScramCredentialRecord {
            name: "ann".into(),
            mechanism,
            ..UserScramCredentialRecord::default()
        });

        assert_eq!(describe_changes(&image, &[(record.clone(), 0)]), [expected]);
        image.apply(&record, &mut MetadataChanges::default());
    }
}

#[test]
fn logged_changes_per_request_are_capped() {
    let many: Vec<VersionedRecord> = (0..1000)
        .map(|id| topic_record(&format!("t{id}"), id + 1))
        .collect();
    let changes = describe_changes(&MetadataImage::default(), &many);
    assert_eq!(changes.len(), 1000);

    let messages = limit_messages(changes.into_iter());
    assert_eq!(messages.len(), MAX_LOGGED_CHANGES + 1);
    assert_eq!(
        messages.last().map(String::as_str),
        Some("and 980 more changes by the same request")
    );
}

#[test]
fn dynamic_configs_without_effect_cause_warnings() {
    for (resource_type, resource, name, warns) in [
        (2, "t", "preallocate", true),
        (2, "t", "remote.storage.enable", false),
        (4, "", "metric.reporters", true),
        (4, "1", "listener.name.a.ssl.provider", true),
        (4, "1", "unclean.leader.election.enable", true),
        (4, "", "unclean.leader.election.enable", false),
    ] {
        let (resource_name, value) = (resource.into(), Some("true".into()));
        let record = ConfigRecord {
            resource_type,
            resource_name,
            name: name.into(),
            value,
            ..ConfigRecord::default()
        };
        assert_eq!(
            super::no_effect_warnings(&[(record.into(), 0)]).len(),
            usize::from(warns),
            "{name}"
        );
    }
}
