//! Converts an image to snapshot records, in Kafka's order and in the record versions of its metadata.version.

use crate::features::{METADATA_VERSION, MetadataVersion};
use crate::image::MetadataImage;
use crate::topics::{PartitionRegistration, TopicImage};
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
            .flat_map(|((resource_type, resource_name), values)| {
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
            });
        self.feature_and_node_records(version)
            .into_iter()
            .chain(topics)
            .chain(configs)
            .chain(self.client_and_security_records())
    }

    fn feature_and_node_records(&self, version: MetadataVersion) -> Vec<SnapshotRecord> {
        let mut out: Vec<SnapshotRecord> = Vec::new();
        // metadata.version comes first because it determines how the other records are read.
        let mut features: Vec<_> = self.features.iter().collect();
        features.sort_by_key(|(name, _)| *name != METADATA_VERSION);
        for (name, level) in features {
            let name = Cow::Owned(name.clone());
            out.push((
                FeatureLevelRecord {
                    name,
                    feature_level: *level,
                    ..FeatureLevelRecord::default()
                }
                .into(),
                0,
            ));
        }
        for broker in self.brokers.values() {
            let mut record = broker.record.clone();
            // Omit fields that this metadata.version cannot encode, as Kafka's snapshots do.
            if version.register_broker_version() < 2 {
                record.is_migrating_zk_broker = false;
            }
            if !version.has_directories() {
                record.log_dirs.clear();
            }
            if !version.supports_cordoned_dirs() {
                record.cordoned_log_dirs = None;
            }
            out.push((record.into(), version.register_broker_version()));
        }
        if version.has_controller_registration() {
            out.extend(
                self.controllers
                    .values()
                    .map(|record| (record.as_ref().clone().into(), 0)),
            );
        }
        out
    }

    fn client_and_security_records(&self) -> impl Iterator<Item = SnapshotRecord> {
        let quotas = self.quotas.iter().flat_map(|(quota_entity, values)| {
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
        });
        // The broker ID and epoch are -1 because only the next producer ID matters, not which broker received the last
        // block of IDs. Kafka's snapshots do the same.
        let producer_ids = self.producer_ids.map(|next_producer_id| {
            let record = ProducerIdsRecord {
                broker_id: -1,
                broker_epoch: -1,
                next_producer_id,
                ..ProducerIdsRecord::default()
            };
            MetadataRecord::ProducerIds(record)
        });
        quotas
            .chain(producer_ids)
            .chain(
                self.acls
                    .values()
                    .map(|record| MetadataRecord::AccessControlEntry(record.as_ref().clone())),
            )
            .chain(
                self.scram
                    .values()
                    .map(|record| MetadataRecord::UserScramCredential(record.as_ref().clone())),
            )
            .chain(
                self.tokens
                    .values()
                    .map(|record| MetadataRecord::DelegationToken(record.as_ref().clone())),
            )
            .map(|record| (record, 0))
    }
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
    let partitions = topic
        .partitions_from(0)
        .map(move |(index, partition)| -> SnapshotRecord {
            (
                partition_record(topic.id(), index, partition, version).into(),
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
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let some = |nodes: &[NodeId]| (version.has_elr() && !nodes.is_empty()).then(|| ids(nodes));
    PartitionRecord {
        partition_id,
        topic_id,
        replicas: ids(&partition.replicas),
        isr: ids(&partition.isr),
        removing_replicas: ids(&partition.removing),
        adding_replicas: ids(&partition.adding),
        leader: partition.leader.0,
        leader_recovery_state: partition.leader_recovery_state,
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch,
        directories: if version.has_directories() {
            partition.directories.clone()
        } else {
            Vec::new()
        },
        eligible_leader_replicas: some(&partition.elr),
        last_known_elr: some(&partition.last_known_elr),
        ..PartitionRecord::default()
    }
}
