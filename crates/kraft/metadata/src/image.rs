//! The metadata image, and how each record changes it.

pub(crate) mod changes;

use crate::features::{METADATA_VERSION, MetadataVersion};
use crate::image::changes::MetadataChanges;
use crate::is_thalweg_incarnation;
use crate::topics::{PartitionRegistration, TopicImage, Topics};
use imbl::OrdMap;
use protocol::custom_tagged_fields::DEMOTIONS_TAG;
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::client_quota_record::EntityData;
use protocol::messages::delegation_token_record::DelegationTokenRecord;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::messages::partition_record::PartitionRecord;
use protocol::messages::register_broker_record::RegisterBrokerRecord;
use protocol::messages::register_controller_record::RegisterControllerRecord;
use protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use protocol::metadata_record::MetadataRecord;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// The position in the metadata log of the last record applied to an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataProvenance {
    /// The record's offset, or -1 if there is none.
    pub offset: Offset,
    /// The record's leader epoch.
    pub epoch: LeaderEpoch,
    /// When the record's batch was appended.
    pub timestamp: Timestamp,
}

/// A broker's registration.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerRegistration {
    /// The registration record, with later changes applied.
    pub record: RegisterBrokerRecord<'static>,
}

impl BrokerRegistration {
    /// Returns the broker's node ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        NodeId(self.record.broker_id)
    }

    /// Returns the broker epoch of this registration.
    #[must_use]
    pub fn epoch(&self) -> BrokerEpoch {
        BrokerEpoch(self.record.broker_epoch)
    }

    /// Returns whether the broker is fenced. A fenced broker may not lead partitions or serve clients.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.record.fenced
    }

    /// Returns whether the broker is in controlled shutdown.
    #[must_use]
    pub fn is_shutting_down(&self) -> bool {
        self.record.in_controlled_shutdown
    }

    /// Returns whether a log directory is cordoned, so that it gets no new replicas (KIP-1066).
    #[must_use]
    pub fn has_cordoned(&self, directory: Uuid) -> bool {
        self.record
            .cordoned_log_dirs
            .as_ref()
            .is_some_and(|cordoned| cordoned.contains(&directory))
    }

    /// Returns whether all of the broker's log directories are cordoned.
    #[must_use]
    pub fn is_cordoned(&self) -> bool {
        !self.record.log_dirs.is_empty()
            && self.record.log_dirs.iter().all(|id| self.has_cordoned(*id))
    }

    /// Returns the host and port of the named listener.
    #[must_use]
    pub fn endpoint(&self, listener: &str) -> Option<(&str, u16)> {
        let found = self
            .record
            .end_points
            .iter()
            .find(|endpoint| endpoint.name == listener)?;
        Some((&found.host, found.port))
    }
}

/// A config resource's type and name. Type 2 is a topic, 4 a broker (an empty name means all brokers) and 32 a group.
pub type ConfigResource = (i8, String);

/// A quota entity: pairs of entity type and name, with `None` for the default entity.
pub type QuotaEntity = Vec<(String, Option<String>)>;

/// The cluster's metadata as of a given record.
#[derive(Clone, Debug, PartialEq)]
pub struct MetadataImage {
    pub(crate) provenance: MetadataProvenance,
    pub(crate) features: OrdMap<String, i16>,
    /// The registered brokers. This is a `BTreeMap` because every Metadata request iterates over it, and iterating over
    /// an `OrdMap` allocates. There are few brokers, so the map is cheap to copy.
    pub(crate) brokers: Arc<BTreeMap<NodeId, Arc<BrokerRegistration>>>,
    pub(crate) controllers: OrdMap<NodeId, Arc<RegisterControllerRecord<'static>>>,
    pub(crate) topics: Topics,
    pub(crate) configs: OrdMap<ConfigResource, OrdMap<String, String>>,
    pub(crate) quotas: OrdMap<QuotaEntity, OrdMap<String, u64>>,
    /// The first producer ID not yet allocated to a broker.
    pub(crate) producer_ids: Option<i64>,
    pub(crate) acls: OrdMap<Uuid, Arc<AccessControlEntryRecord<'static>>>,
    pub(crate) scram: OrdMap<(i8, String), Arc<UserScramCredentialRecord<'static>>>,
    pub(crate) tokens: OrdMap<String, Arc<DelegationTokenRecord<'static>>>,
    /// Records of an open metadata transaction (KIP-868). They are applied when it ends.
    transaction: Option<Vec<MetadataRecord<'static>>>,
}

impl Default for MetadataImage {
    fn default() -> Self {
        Self {
            provenance: MetadataProvenance {
                offset: Offset::NONE,
                epoch: LeaderEpoch::NONE,
                timestamp: Timestamp::NONE,
            },
            features: OrdMap::new(),
            brokers: Arc::default(),
            controllers: OrdMap::new(),
            topics: Topics::default(),
            configs: OrdMap::new(),
            quotas: OrdMap::new(),
            producer_ids: None,
            acls: OrdMap::new(),
            scram: OrdMap::new(),
            tokens: OrdMap::new(),
            transaction: None,
        }
    }
}

/// Returns whether a replica's log directory is among its broker's `online` directories (KIP-858). Also returns true if
/// the replica has no assigned directory, or if the broker reported no directories because it registered before
/// `metadata.version` 3.7-IV2.
#[must_use]
pub fn is_online_dir(directory: Uuid, online: &[Uuid]) -> bool {
    directory != Uuid::LOST_DIR
        && (directory.is_reserved_dir() || online.is_empty() || online.contains(&directory))
}

impl MetadataImage {
    /// Returns whether a replica is eligible for the ISR: its broker is neither fenced nor shutting down, and has the
    /// broker epoch that the leader expects. [`BrokerEpoch::NONE`] matches any epoch.
    #[must_use]
    pub fn is_isr_eligible(&self, node: NodeId, epoch: BrokerEpoch) -> bool {
        self.broker(node).is_some_and(|broker| {
            let is_known = epoch == BrokerEpoch::NONE || broker.epoch() == epoch;
            is_known && !broker.is_fenced() && !broker.is_shutting_down()
        })
    }

    /// Returns the position of the last record in the image.
    #[must_use]
    pub fn provenance(&self) -> MetadataProvenance {
        self.provenance
    }

    /// Sets the position of the last applied record.
    pub fn set_provenance(&mut self, provenance: MetadataProvenance) {
        self.provenance = provenance;
    }

    /// Returns the finalized features with a nonzero level, sorted by name.
    pub fn finalized_features(&self) -> impl Iterator<Item = (&str, i16)> {
        self.features
            .iter()
            .map(|(name, level)| (name.as_str(), *level))
    }

    /// Returns a feature's finalized level, or 0 if it has none.
    #[must_use]
    pub fn feature_level(&self, name: &str) -> i16 {
        self.features.get(name).copied().unwrap_or(0)
    }

    /// Returns the `metadata.version`, or `None` before the bootstrap records are applied.
    #[must_use]
    pub fn metadata_version(&self) -> Option<MetadataVersion> {
        MetadataVersion::from_level(self.feature_level(METADATA_VERSION))
    }

    /// Returns all brokers, sorted by ID.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerRegistration> {
        self.brokers.values().map(Arc::as_ref)
    }

    /// Returns a broker's registration.
    #[must_use]
    pub fn broker(&self, node: NodeId) -> Option<&BrokerRegistration> {
        self.brokers.get(&node).map(Arc::as_ref)
    }

    /// Returns a controller's registration (KIP-919).
    #[must_use]
    pub fn controller(&self, node: NodeId) -> Option<&RegisterControllerRecord<'static>> {
        self.controllers.get(&node).map(Arc::as_ref)
    }

    /// Returns all registered controllers, sorted by ID.
    pub fn controllers(&self) -> impl Iterator<Item = &RegisterControllerRecord<'static>> {
        self.controllers.values().map(Arc::as_ref)
    }

    /// Returns whether a broker is registered and not fenced.
    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(|broker| !broker.is_fenced())
    }

    /// Returns all topics.
    #[must_use]
    pub fn topics(&self) -> &Topics {
        &self.topics
    }

    /// Returns a partition's replicas whose broker is not alive or whose log directory is offline.
    #[must_use]
    pub fn offline_replicas(&self, partition: &PartitionRegistration) -> Vec<NodeId> {
        let has_dir = |node: NodeId| {
            let (directory, broker) = (partition.directory_of(node), self.broker(node));
            is_online_dir(
                directory,
                broker
                    .map(|broker| broker.record.log_dirs.as_slice())
                    .unwrap_or_default(),
            )
        };
        let replicas = partition.replicas.iter().copied();
        replicas
            .filter(|node| !self.is_alive(*node) || !has_dir(*node))
            .collect()
    }

    /// Returns the configs set on a resource, sorted by name.
    pub fn configs(&self, kind: i8, name: &str) -> impl Iterator<Item = (&str, &str)> {
        let found = self.configs.get(&(kind, name.to_owned()));
        found.into_iter().flat_map(|map| {
            map.iter()
                .map(|(key, value)| (key.as_str(), value.as_str()))
        })
    }

    /// Returns the names of the resources of a type that have configs.
    pub fn config_resources(&self, kind: i8) -> impl Iterator<Item = &str> {
        let resources = self
            .configs
            .range((kind, String::new())..)
            .map(|(resource, _)| resource);
        resources
            .take_while(move |(other, _)| *other == kind)
            .map(|(_, name)| name.as_str())
    }

    /// Returns the ACL with this ID.
    #[must_use]
    pub fn acl(&self, id: Uuid) -> Option<&AccessControlEntryRecord<'static>> {
        self.acls.get(&id).map(Arc::as_ref)
    }

    /// Returns all ACLs, sorted by ID.
    pub fn acls(&self) -> impl Iterator<Item = &AccessControlEntryRecord<'static>> {
        self.acls.values().map(Arc::as_ref)
    }

    /// Returns the entities that have quotas.
    pub fn quota_entities(&self) -> impl Iterator<Item = &QuotaEntity> {
        self.quotas.keys()
    }

    /// Returns an entity's quotas, sorted by name.
    pub fn entity_quotas(&self, entity: &QuotaEntity) -> impl Iterator<Item = (&str, f64)> {
        let found = self.quotas.get(entity).into_iter().flatten();
        found.map(|(name, value)| (name.as_str(), f64::from_bits(*value)))
    }

    /// Returns the first unallocated producer ID.
    #[must_use]
    pub fn next_producer_id(&self) -> i64 {
        self.producer_ids.unwrap_or(0)
    }

    /// Returns a user's SCRAM credential. `mechanism` is 1 for SCRAM-SHA-256 and 2 for SCRAM-SHA-512.
    #[must_use]
    pub fn scram_credential(
        &self,
        mechanism: i8,
        user: &str,
    ) -> Option<&UserScramCredentialRecord<'static>> {
        self.scram
            .get(&(mechanism, user.to_owned()))
            .map(Arc::as_ref)
    }

    /// Returns all SCRAM credentials.
    pub fn scram_credentials(&self) -> impl Iterator<Item = &UserScramCredentialRecord<'static>> {
        self.scram.values().map(Arc::as_ref)
    }

    /// Returns the delegation token with this ID.
    #[must_use]
    pub fn delegation_token(&self, id: &str) -> Option<&DelegationTokenRecord<'static>> {
        self.tokens.get(id).map(Arc::as_ref)
    }

    /// Returns all delegation tokens, sorted by ID.
    pub fn delegation_tokens(&self) -> impl Iterator<Item = &DelegationTokenRecord<'static>> {
        self.tokens.values().map(Arc::as_ref)
    }

    /// Applies a record. Records inside a metadata transaction become visible only when it ends.
    pub fn apply(&mut self, record: &MetadataRecord<'_>, changes: &mut MetadataChanges) {
        match record {
            MetadataRecord::BeginTransaction(_) => self.transaction = Some(Vec::new()),
            MetadataRecord::AbortTransaction(_) => self.transaction = None,
            MetadataRecord::EndTransaction(_) => {
                for record in self.transaction.take().unwrap_or_default() {
                    self.apply_one(&record, changes);
                }
            }
            record => match &mut self.transaction {
                Some(pending) => pending.push(record.clone().into_owned()),
                None => self.apply_one(record, changes),
            },
        }
    }

    /// Returns an image with only the brokers and feature levels of this one.
    #[must_use]
    pub fn brokers_and_features(&self) -> MetadataImage {
        MetadataImage {
            brokers: Arc::clone(&self.brokers),
            features: self.features.clone(),
            ..Self::default()
        }
    }

    /// Returns whether a metadata transaction is open.
    #[must_use]
    pub fn in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    fn apply_one(&mut self, record: &MetadataRecord<'_>, changes: &mut MetadataChanges) {
        match record {
            MetadataRecord::RegisterBroker(r) => {
                changes.brokers.insert(NodeId(r.broker_id));
                let record = r.clone().into_owned();
                Arc::make_mut(&mut self.brokers)
                    .insert(NodeId(r.broker_id), Arc::new(BrokerRegistration { record }));
            }
            MetadataRecord::UnregisterBroker(r) => {
                changes.brokers.insert(NodeId(r.broker_id));
                Arc::make_mut(&mut self.brokers).remove(&NodeId(r.broker_id));
            }
            MetadataRecord::FenceBroker(r) => {
                self.change_broker(r.id, changes, |broker| broker.fenced = true)
            }
            MetadataRecord::UnfenceBroker(r) => {
                self.change_broker(r.id, changes, |broker| broker.fenced = false)
            }
            MetadataRecord::BrokerRegistrationChange(r) => {
                self.change_broker(r.broker_id, changes, |broker| {
                    match r.fenced {
                        1 => broker.fenced = true,
                        -1 => broker.fenced = false,
                        _ => {}
                    }
                    broker.in_controlled_shutdown |= r.in_controlled_shutdown == 1;
                    if !r.log_dirs.is_empty() {
                        broker.log_dirs.clone_from(&r.log_dirs);
                    }
                    if r.cordoned_log_dirs.is_some() {
                        broker.cordoned_log_dirs.clone_from(&r.cordoned_log_dirs);
                    }
                    if let Some(demotions) = r.unknown_tags.get(DEMOTIONS_TAG) {
                        store_demotions(broker, Some(demotions));
                    }
                })
            }
            MetadataRecord::RegisterController(r) => {
                self.controllers
                    .insert(NodeId(r.controller_id), Arc::new(r.clone().into_owned()));
                if !is_thalweg_incarnation(r.incarnation_id) {
                    self.end_demotions(changes);
                }
            }
            MetadataRecord::UnregisterController(r) => {
                self.controllers.remove(&NodeId(r.controller_id));
            }
            MetadataRecord::FeatureLevel(r) => {
                changes.features = true;
                match r.feature_level {
                    0 => self.features.remove(r.name.as_ref()),
                    level => self.features.insert(r.name.to_string(), level),
                };
            }
            record => self.apply_topic_or_security_record(record, changes),
        }
    }

    fn apply_topic_or_security_record(
        &mut self,
        record: &MetadataRecord<'_>,
        changes: &mut MetadataChanges,
    ) {
        match record {
            MetadataRecord::Topic(r) => {
                changes.mark_topic(r.topic_id);
                changes.topic_layouts.insert(r.topic_id);
                self.topics.add(&r.name, r.topic_id);
            }
            MetadataRecord::Partition(r) => {
                changes.mark_partition(r.topic_id, r.partition_id);
                changes.topic_layouts.insert(r.topic_id);
                self.topics
                    .set_partition(r.topic_id, r.partition_id, partition_from_record(r));
            }
            MetadataRecord::PartitionChange(r) => {
                changes.mark_partition(r.topic_id, r.partition_id);
                changes
                    .topic_layouts
                    .extend(r.replicas.is_some().then_some(r.topic_id));
                self.topics
                    .change_partition(r.topic_id, r.partition_id, |partition| {
                        let is_fenced = |node: &NodeId| {
                            self.brokers
                                .get(node)
                                .is_some_and(|broker| broker.is_fenced())
                        };
                        let is_removed = |node: &NodeId| {
                            r.replicas
                                .as_ref()
                                .is_some_and(|kept| !kept.contains(&node.0))
                        };
                        let removed = partition
                            .replicas
                            .iter()
                            .filter(|node| is_removed(node) && is_fenced(node));
                        let entry = |node: &NodeId| {
                            ((*node, r.topic_id, r.partition_id), partition.leader_epoch)
                        };
                        changes.removed_replicas.extend(removed.map(entry));
                        apply_partition_change(partition, r);
                    });
            }
            MetadataRecord::RemoveTopic(r) => {
                changes.mark_topic(r.topic_id);
                changes.topic_layouts.insert(r.topic_id);
                changes.removed_topics.insert(r.topic_id);
                if self.has_deleted_mirror(r.topic_id) {
                    changes.set_aside_topics.insert(r.topic_id);
                }

                if let Some(name) = self.topics.remove(r.topic_id) {
                    self.configs.remove(&(2, name.to_string()));
                }
            }
            MetadataRecord::Config(r) => {
                let resource = (r.resource_type, r.resource_name.to_string());
                changes.configs.insert(resource.clone());
                self.set_config(resource, &r.name, r.value.as_deref());
            }
            MetadataRecord::ClearElr(r) => self.clear_elr(&r.topic_name, changes),
            MetadataRecord::ClientQuota(r) => {
                changes.quotas = true;
                self.set_quota(&r.entity, &r.key, (!r.remove).then_some(r.value));
            }
            MetadataRecord::ProducerIds(r) => self.producer_ids = Some(r.next_producer_id),
            MetadataRecord::AccessControlEntry(r) => {
                changes.acls = true;
                self.acls.insert(r.id, Arc::new(r.clone().into_owned()));
            }
            MetadataRecord::RemoveAccessControlEntry(r) => {
                changes.acls = true;
                self.acls.remove(&r.id);
            }
            MetadataRecord::UserScramCredential(r) => {
                self.scram.insert(
                    (r.mechanism, r.name.to_string()),
                    Arc::new(r.clone().into_owned()),
                );
            }
            MetadataRecord::RemoveUserScramCredential(r) => {
                self.scram.remove(&(r.mechanism, r.name.to_string()));
            }
            MetadataRecord::DelegationToken(r) => {
                self.tokens
                    .insert(r.token_id.to_string(), Arc::new(r.clone().into_owned()));
            }
            MetadataRecord::RemoveDelegationToken(r) => {
                self.tokens.remove(r.token_id.as_ref());
            }
            // The remaining record types do not change the image: `NoOpRecord` only shows that the controller is alive,
            // and ZooKeeper migration records are obsolete.
            _ => {}
        }
    }

    fn change_broker(
        &mut self,
        id: i32,
        changes: &mut MetadataChanges,
        change: impl FnOnce(&mut RegisterBrokerRecord<'static>),
    ) {
        changes.brokers.insert(NodeId(id));
        if let Some(broker) = Arc::make_mut(&mut self.brokers).get_mut(&NodeId(id)) {
            change(&mut Arc::make_mut(broker).record);
        }
    }

    /// Ends all demotions. A Kafka controller could not end them later, and would omit them from its snapshots.
    fn end_demotions(&mut self, changes: &mut MetadataChanges) {
        let demoted: Vec<NodeId> = self
            .brokers()
            .filter(|broker| broker.demotions().next().is_some())
            .map(BrokerRegistration::node)
            .collect();

        for node in demoted {
            self.change_broker(node.0, changes, |broker| store_demotions(broker, None));
        }
    }

    fn clear_elr(&mut self, topic: &str, changes: &mut MetadataChanges) {
        let ids: Vec<Uuid> = if topic.is_empty() {
            self.topics.iter().map(TopicImage::id).collect()
        } else {
            self.topics
                .by_name(topic)
                .map(TopicImage::id)
                .into_iter()
                .collect()
        };
        for id in ids {
            let partitions: Vec<_> = self
                .topics
                .by_id(id)
                .into_iter()
                .flat_map(|t| t.partitions_from(0))
                .filter(|(_, p)| !(p.elr.is_empty() && p.last_known_elr.is_empty()))
                .map(|(i, p)| (i, p.clone()))
                .collect();
            for (index, mut partition) in partitions {
                // Kafka bumps the partition epoch when it clears the ELR. Do the same, because all nodes must agree on
                // the epoch.
                partition.partition_epoch = partition.partition_epoch.saturating_add(1);
                partition.elr.clear();
                partition.last_known_elr.clear();
                changes.mark_partition(id, index);
                self.topics.set_partition(id, index, partition);
            }
        }
    }

    fn set_config(&mut self, resource: ConfigResource, name: &str, value: Option<&str>) {
        let mut map = self.configs.get(&resource).cloned().unwrap_or_default();
        match value {
            Some(value) => map.insert(name.to_owned(), value.to_owned()),
            None => map.remove(name),
        };
        if map.is_empty() {
            self.configs.remove(&resource)
        } else {
            self.configs.insert(resource, map)
        };
    }

    fn set_quota(&mut self, entity: &[EntityData<'_>], key: &str, value: Option<f64>) {
        let mut entity_key: QuotaEntity = entity
            .iter()
            .map(|e| {
                (
                    e.entity_type.to_string(),
                    e.entity_name.as_deref().map(str::to_owned),
                )
            })
            .collect();
        entity_key.sort();
        let mut map = self.quotas.get(&entity_key).cloned().unwrap_or_default();
        match value {
            // The `f64` quota is stored as its bit pattern so that images can be compared for exact equality.
            Some(value) => map.insert(key.to_owned(), value.to_bits()),
            None => map.remove(key),
        };
        if map.is_empty() {
            self.quotas.remove(&entity_key)
        } else {
            self.quotas.insert(entity_key, map)
        };
    }
}

fn apply_partition_change(partition: &mut PartitionRegistration, r: &PartitionChangeRecord) {
    let nodes = |ids: &Vec<i32>| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let set = |target: &mut Vec<NodeId>, updated: &Option<Vec<i32>>| {
        if let Some(ids) = updated {
            *target = nodes(ids);
        }
    };
    set(&mut partition.isr, &r.isr);
    set(&mut partition.replicas, &r.replicas);
    set(&mut partition.removing, &r.removing_replicas);
    set(&mut partition.adding, &r.adding_replicas);
    set(&mut partition.elr, &r.eligible_leader_replicas);
    set(&mut partition.last_known_elr, &r.last_known_elr);
    if let Some(directories) = &r.directories {
        partition.directories.clone_from(directories);
    }
    // -2 means that the leader is unchanged.
    if r.leader != -2 {
        partition.leader = NodeId(r.leader);
        partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0.saturating_add(1));
    }
    if r.leader_recovery_state >= 0 {
        partition.leader_recovery_state = r.leader_recovery_state;
    }
    partition.partition_epoch = partition.partition_epoch.saturating_add(1);
}

fn partition_from_record(r: &PartitionRecord) -> PartitionRegistration {
    let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    PartitionRegistration {
        replicas: nodes(&r.replicas),
        directories: r.directories.clone(),
        isr: nodes(&r.isr),
        removing: nodes(&r.removing_replicas),
        adding: nodes(&r.adding_replicas),
        elr: nodes(r.eligible_leader_replicas.as_deref().unwrap_or_default()),
        last_known_elr: nodes(r.last_known_elr.as_deref().unwrap_or_default()),
        leader: NodeId(r.leader),
        leader_recovery_state: r.leader_recovery_state,
        leader_epoch: LeaderEpoch(r.leader_epoch),
        partition_epoch: r.partition_epoch,
    }
}

/// Replaces the encoded demotions of a registration, and keeps its other tagged fields.
fn store_demotions(record: &mut RegisterBrokerRecord<'_>, value: Option<&[u8]>) {
    let previous = std::mem::take(&mut record.unknown_tags);
    let mut fields: BTreeMap<u32, &[u8]> = previous.iter().collect();

    match value {
        Some(value) => fields.insert(DEMOTIONS_TAG, value),
        None => fields.remove(&DEMOTIONS_TAG),
    };

    for (tag, value) in fields {
        record.unknown_tags.push(tag, value.to_vec());
    }
}

#[cfg(test)]
mod tests;
