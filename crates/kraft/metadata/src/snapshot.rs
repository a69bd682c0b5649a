//! Converts an image to snapshot records, in Kafka's order and in the record versions of its metadata.version.

use crate::features::{METADATA_VERSION, MetadataVersion};
use crate::image::{BrokerRegistration, ConfigResource, MetadataImage, QuotaEntity};
use crate::topics::{PartitionRegistration, TopicImage};
use imbl::OrdMap;
use protocol::messages::client_quota_record::{ClientQuotaRecord, EntityData};
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::feature_level_record::FeatureLevelRecord;
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::producer_ids_record::ProducerIdsRecord;
use protocol::messages::topic_record::TopicRecord;
use protocol::metadata_record::MetadataRecord;
use std::borrow::Cow;
use types::NodeId;

type SnapshotRecord = (MetadataRecord<'static>, i16);

impl MetadataImage {
    /// Returns the records that rebuild this image, each with the version to encode it in. The records are created as
    /// they are consumed.
    pub fn to_records(&self) -> impl Iterator<Item = SnapshotRecord> {
        let version = self.metadata_version().unwrap_or(MetadataVersion::MINIMUM);
        let topics = self
            .topics
            .iter()
            .flat_map(move |topic| topic_records(topic, version));
        let configs = self
            .configs
            .iter()
            .flat_map(|(resource, values)| config_records(resource, values));

        self.feature_and_node_records(version)
            .into_iter()
            .chain(topics)
            .chain(configs)
            .chain(self.client_and_security_records())
    }

    /// Returns the records of the feature levels, the brokers and the controllers.
    fn feature_and_node_records(&self, version: MetadataVersion) -> Vec<SnapshotRecord> {
        let mut records: Vec<SnapshotRecord> = Vec::new();

        // metadata.version comes first because it determines how the other records are read.
        let mut features: Vec<_> = self.features.iter().collect();
        features.sort_by_key(|(name, _)| *name != METADATA_VERSION);
        for (name, level) in features {
            let record = FeatureLevelRecord {
                name: Cow::Owned(name.clone()),
                feature_level: *level,
                ..FeatureLevelRecord::default()
            };
            records.push((record.into(), 0));
        }

        for broker in self.brokers() {
            records.push(broker_record(broker, version));
        }

        if version.has_controller_registration() {
            for controller in self.controllers() {
                records.push((controller.clone().into(), 0));
            }
        }

        records
    }

    /// Returns the records of the quotas, producer IDs, ACLs, SCRAM credentials and delegation tokens.
    fn client_and_security_records(&self) -> impl Iterator<Item = SnapshotRecord> {
        let quotas = self
            .quotas
            .iter()
            .flat_map(|(entity, values)| quota_records(entity, values));
        let producer_ids = self.producer_ids.map(producer_ids_record);

        let acls = self.acls().cloned().map(MetadataRecord::AccessControlEntry);
        let credentials = self
            .scram_credentials()
            .cloned()
            .map(MetadataRecord::UserScramCredential);
        let tokens = self
            .delegation_tokens()
            .cloned()
            .map(MetadataRecord::DelegationToken);

        quotas
            .chain(producer_ids)
            .chain(acls)
            .chain(credentials)
            .chain(tokens)
            .map(|record| (record, 0))
    }
}

/// Returns a broker's registration without the fields that `version` cannot encode, as in Kafka's snapshots.
fn broker_record(broker: &BrokerRegistration, version: MetadataVersion) -> SnapshotRecord {
    let mut record = broker.record.clone();

    if version.register_broker_version() < 2 {
        record.is_migrating_zk_broker = false;
    }
    if !version.has_directories() {
        record.log_dirs.clear();
    }
    if !version.supports_cordoned_dirs() {
        record.cordoned_log_dirs = None;
    }

    (record.into(), version.register_broker_version())
}

fn config_records(
    (resource_type, resource_name): &ConfigResource,
    values: &OrdMap<String, String>,
) -> impl Iterator<Item = SnapshotRecord> {
    values.iter().map(move |(name, value)| -> SnapshotRecord {
        let record = ConfigRecord {
            resource_type: *resource_type,
            resource_name: Cow::Owned(resource_name.clone()),
            name: Cow::Owned(name.clone()),
            value: Some(Cow::Owned(value.clone())),
            ..ConfigRecord::default()
        };
        (record.into(), 0)
    })
}

fn quota_records(
    quota_entity: &QuotaEntity,
    values: &OrdMap<String, u64>,
) -> impl Iterator<Item = MetadataRecord<'static>> {
    let entity: Vec<EntityData<'static>> = quota_entity
        .iter()
        .map(|(kind, name)| EntityData {
            entity_type: Cow::Owned(kind.clone()),
            entity_name: name.clone().map(Cow::Owned),
            ..EntityData::default()
        })
        .collect();

    values.iter().map(move |(key, value)| {
        MetadataRecord::ClientQuota(ClientQuotaRecord {
            entity: entity.clone(),
            key: Cow::Owned(key.clone()),
            value: f64::from_bits(*value),
            remove: false,
            ..ClientQuotaRecord::default()
        })
    })
}

fn producer_ids_record(next_producer_id: i64) -> MetadataRecord<'static> {
    // The broker ID and epoch are -1 because only the next producer ID matters, not which broker received the last
    // block of IDs. Kafka's snapshots do the same.
    MetadataRecord::ProducerIds(ProducerIdsRecord {
        broker_id: -1,
        broker_epoch: -1,
        next_producer_id,
        ..ProducerIdsRecord::default()
    })
}

fn topic_records(
    topic: &TopicImage,
    version: MetadataVersion,
) -> impl Iterator<Item = SnapshotRecord> {
    let record = TopicRecord {
        name: Cow::Owned(topic.name().to_string()),
        topic_id: topic.id(),
        ..TopicRecord::default()
    };
    let partitions = topic.partitions_from(0).map(move |(index, partition)| {
        let record = partition_record(topic.id(), index, partition, version);
        (
            MetadataRecord::Partition(record),
            version.partition_version(),
        )
    });

    std::iter::once((MetadataRecord::Topic(record), 0)).chain(partitions)
}

/// Converts a partition to a `PartitionRecord` for the given metadata.version.
#[must_use]
pub fn partition_record(
    topic_id: types::Uuid,
    partition_id: i32,
    partition: &PartitionRegistration,
    version: MetadataVersion,
) -> PartitionRecord {
    let directories = if version.has_directories() {
        partition.directories.clone()
    } else {
        Vec::new()
    };

    PartitionRecord {
        partition_id,
        topic_id,
        replicas: broker_ids(&partition.replicas),
        isr: broker_ids(&partition.isr),
        removing_replicas: broker_ids(&partition.removing),
        adding_replicas: broker_ids(&partition.adding),
        leader: partition.leader.0,
        leader_recovery_state: partition.leader_recovery_state,
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch,
        directories,
        eligible_leader_replicas: elr_field(&partition.elr, version),
        last_known_elr: elr_field(&partition.last_known_elr, version),
        ..PartitionRecord::default()
    }
}

fn broker_ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

/// Encodes a list of eligible leader replicas. The field is null if the list is empty or `version` does not have it.
fn elr_field(nodes: &[NodeId], version: MetadataVersion) -> Option<Vec<i32>> {
    if !version.has_elr() || nodes.is_empty() {
        return None;
    }
    Some(broker_ids(nodes))
}
