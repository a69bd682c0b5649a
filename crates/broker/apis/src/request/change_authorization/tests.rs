use super::authorize_records;
use crate::ClientQuotaManager;
use crate::request::authorization::Authorization;
use crate::request::caller::Caller;
use crate::request::identity::{AuthenticationMethod, Principal};
use crate::request::reply_to::ReplyTo;
use crate::request::session::{EventLoopState, Session};
use authorizer::{Operation, PatternType, Permission, ResourceType};
use config::{NodeConfig, Properties, RestoreSource};
use metadata::{MetadataChanges, MetadataImage};
use protocol::ApiKey;
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::remove_topic_record::RemoveTopicRecord;
use protocol::messages::topic_record::TopicRecord;
use protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use protocol::metadata_record::MetadataRecord;
use std::rc::Rc;
use std::sync::Arc;
use test_util::ManualClock;
use types::{Clock, Uuid};

type Record = MetadataRecord<'static>;

fn topic(name: &'static str, id: u128) -> Record {
    MetadataRecord::Topic(TopicRecord {
        name: name.into(),
        topic_id: Uuid(id),
        ..TopicRecord::default()
    })
}

fn partition(id: u128) -> Record {
    MetadataRecord::Partition(PartitionRecord {
        topic_id: Uuid(id),
        ..PartitionRecord::default()
    })
}

fn removal(id: u128) -> Record {
    MetadataRecord::RemoveTopic(RemoveTopicRecord {
        topic_id: Uuid(id),
        ..RemoveTopicRecord::default()
    })
}

fn config(
    resource_type: i8,
    resource: &'static str,
    name: &'static str,
    value: &'static str,
) -> Record {
    MetadataRecord::Config(ConfigRecord {
        resource_type,
        resource_name: resource.into(),
        name: name.into(),
        value: Some(value.into()),
        ..ConfigRecord::default()
    })
}

fn allow_prefix(
    id: u128,
    resource_type: ResourceType,
    prefix: &'static str,
    operation: Operation,
) -> Record {
    MetadataRecord::AccessControlEntry(AccessControlEntryRecord {
        id: Uuid(id),
        resource_type: resource_type.code(),
        resource_name: prefix.into(),
        pattern_type: PatternType::Prefixed.code(),
        principal: "User:tenant".into(),
        host: "*".into(),
        operation: operation.code(),
        permission_type: Permission::Allow.code(),
        ..AccessControlEntryRecord::default()
    })
}

/// Returns the tenant as the caller of an API that has no check for any metadata change.
fn tenant(image: &MetadataImage) -> Caller {
    let file = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:9092
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let config = NodeConfig::from_properties(&Properties::parse(file))
        .unwrap()
        .config;
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
    let authorization = Authorization::new(&config, &clock).unwrap();
    authorization.on_metadata_update(image);

    let state = EventLoopState::new(
        Arc::new(authorization),
        Arc::new(ClientQuotaManager::new(&config)),
    );
    let mut session = Session::new(
        "PLAINTEXT".into(),
        false,
        [127, 0, 0, 1].into(),
        Rc::new(state),
    );
    session.set_principal(
        Principal::user("tenant".to_owned()),
        AuthenticationMethod::UserCredentials,
    );

    let to = ReplyTo {
        key: ApiKey::Heartbeat,
        version: 0,
        correlation_id: 1,
    };
    session.caller_for_request(None, to)
}

#[test]
fn records_need_their_permissions_whichever_request_caused_them() {
    let mut image = MetadataImage::default();
    for record in [
        topic("own-a", 1),
        topic("foreign", 2),
        allow_prefix(1, ResourceType::Topic, "own-", Operation::All),
        allow_prefix(2, ResourceType::Group, "own-", Operation::All),
        allow_prefix(3, ResourceType::Topic, "new-", Operation::Create),
    ] {
        image.apply(&record, &mut MetadataChanges::default());
    }
    let caller = tenant(&image);
    let is_allowed = |records: &[Record]| {
        let versioned = Vec::from_iter(records.iter().map(|record| (record.clone(), 0)));
        authorize_records(&caller, &image, &versioned).is_ok()
    };

    let dead_letters = |topic| config(32, "own-g", controller::DLQ_TOPIC_CONFIG, topic);
    let retention = |topic| config(2, topic, "retention.ms", "1");
    assert!(is_allowed(&[
        topic("new-a", 3),
        retention("new-a"),
        partition(3)
    ]));
    assert!(is_allowed(&[
        retention("own-a"),
        partition(1),
        dead_letters("own-a"),
        removal(1)
    ]));

    let restore_marker = config(
        2,
        "own-b",
        RestoreSource::CONFIG_NAME,
        "backup:MkU3OEVBNTcwNTJENDM2Qg@1",
    );
    for denied in [
        topic("other", 4),
        partition(2),
        removal(2),
        retention("foreign"),
        restore_marker,
        dead_letters("foreign"),
        config(4, "", "thalweg.backup.interval.ms", "0"),
        allow_prefix(4, ResourceType::Topic, "foreign", Operation::Read),
        MetadataRecord::UserScramCredential(UserScramCredentialRecord::default()),
    ] {
        assert!(
            !is_allowed(&[topic("own-b", 3), denied.clone()]),
            "{denied:?}"
        );
    }
}
