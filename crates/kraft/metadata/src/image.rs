//! The metadata image, and how each record changes it.

pub(crate) mod acls;
pub(crate) mod changes;
pub(crate) mod resource_configs;

use crate::features::{METADATA_VERSION, MetadataVersion};
use crate::image::acls::AclRecords;
use crate::image::changes::MetadataChanges;
use crate::is_thalweg_incarnation;
use crate::topics::{PartitionRegistration, TopicImage, Topics};
use imbl::OrdMap;
use protocol::custom_tagged_fields::{DEMOTIONS_TAG, REVOKE_LOGINS_TAG};
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;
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

/// The config resource type of topics.
const TOPIC_RESOURCE_TYPE: i8 = 2;
/// The leader in a `PartitionChangeRecord` that changes neither the leader nor the leader epoch.
const NO_LEADER_CHANGE: i32 = -2;

// The values of `fenced` and `in_controlled_shutdown` in a `BrokerRegistrationChangeRecord`.
const FENCE: i8 = 1;
const UNFENCE: i8 = -1;
const ENTER_CONTROLLED_SHUTDOWN: i8 = 1;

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
        let endpoint = self
            .record
            .end_points
            .iter()
            .find(|endpoint| endpoint.name == listener)?;
        Some((&endpoint.host, endpoint.port))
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
    pub(crate) acls: AclRecords,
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
            acls: AclRecords::default(),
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
        let Some(broker) = self.broker(node) else {
            return false;
        };

        let has_expected_epoch = epoch == BrokerEpoch::NONE || broker.epoch() == epoch;
        has_expected_epoch && !broker.is_fenced() && !broker.is_shutting_down()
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
        let replicas = partition.replicas.iter().copied();
        replicas
            .filter(|node| !self.is_replica_online(partition, *node))
            .collect()
    }

    fn is_replica_online(&self, partition: &PartitionRegistration, node: NodeId) -> bool {
        let Some(broker) = self.broker(node) else {
            return false;
        };

        !broker.is_fenced() && is_online_dir(partition.directory_of(node), &broker.record.log_dirs)
    }

    /// Returns the value of the config `key`, if it is set on a resource.
    #[must_use]
    pub fn config(&self, kind: i8, name: &str, key: &str) -> Option<&str> {
        let values = self.configs.get(&(kind, name.to_owned()))?;
        values.get(key).map(String::as_str)
    }

    /// Returns the configs set on a resource, sorted by name.
    pub fn configs(&self, kind: i8, name: &str) -> impl Iterator<Item = (&str, &str)> {
        let values = self.configs.get(&(kind, name.to_owned()));
        values
            .into_iter()
            .flatten()
            .map(|(key, value)| (key.as_str(), value.as_str()))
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
        self.acls.get(id)
    }

    /// Returns all ACLs, sorted by ID.
    pub fn acls(&self) -> impl Iterator<Item = &AccessControlEntryRecord<'static>> {
        self.acls.iter()
    }

    /// Returns the ACLs, for searches and comparisons.
    #[must_use]
    pub fn acl_records(&self) -> &AclRecords {
        &self.acls
    }

    /// Returns the entities that have quotas.
    pub fn quota_entities(&self) -> impl Iterator<Item = &QuotaEntity> {
        self.quotas.keys()
    }

    /// Returns the entities with quotas whose first part, in alphabetical order, has the type `kind`.
    pub fn quota_entities_of<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a QuotaEntity> {
        let first: QuotaEntity = vec![(kind.to_owned(), None)];
        let entities = self.quotas.range(first..).map(|(entity, _)| entity);
        entities.take_while(move |entity| entity[0].0 == kind)
    }

    /// Returns an entity's quotas, sorted by name.
    pub fn entity_quotas(&self, entity: &QuotaEntity) -> impl Iterator<Item = (&str, f64)> {
        let quotas = self.quotas.get(entity).into_iter().flatten();
        quotas.map(|(name, value)| (name.as_str(), f64::from_bits(*value)))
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

    /// Returns whether a user has a SCRAM credential for any mechanism.
    #[must_use]
    pub fn has_scram_user(&self, user: &str) -> bool {
        self.scram_credentials_of(user).next().is_some()
    }

    /// Returns a user's SCRAM credentials, sorted by mechanism.
    pub fn scram_credentials_of(
        &self,
        user: &str,
    ) -> impl Iterator<Item = &UserScramCredentialRecord<'static>> {
        [1, 2]
            .into_iter()
            .filter_map(move |mechanism| self.scram_credential(mechanism, user))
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

    /// Applies a record immediately, and notes in `changes` what it affects.
    fn apply_one(&mut self, record: &MetadataRecord<'_>, changes: &mut MetadataChanges) {
        match record {
            MetadataRecord::RegisterBroker(record) => self.register_broker(record, changes),
            MetadataRecord::UnregisterBroker(record) => {
                changes.brokers.insert(NodeId(record.broker_id));
                Arc::make_mut(&mut self.brokers).remove(&NodeId(record.broker_id));
            }
            MetadataRecord::FenceBroker(record) => {
                self.change_broker(record.id, changes, |broker| broker.fenced = true);
            }
            MetadataRecord::UnfenceBroker(record) => {
                self.change_broker(record.id, changes, |broker| broker.fenced = false);
            }
            MetadataRecord::BrokerRegistrationChange(record) => {
                self.change_broker(record.broker_id, changes, |broker| {
                    apply_registration_change(broker, record)
                });
            }

            MetadataRecord::RegisterController(record) => self.register_controller(record, changes),
            MetadataRecord::UnregisterController(record) => {
                self.controllers.remove(&NodeId(record.controller_id));
            }

            MetadataRecord::FeatureLevel(record) => {
                changes.features = true;
                match record.feature_level {
                    // Level 0 means that the feature is disabled.
                    0 => self.features.remove(record.name.as_ref()),
                    level => self.features.insert(record.name.to_string(), level),
                };
            }

            MetadataRecord::Topic(record) => {
                changes.mark_topic(record.topic_id);
                changes.topic_layouts.insert(record.topic_id);
                self.topics.add(&record.name, record.topic_id);
            }
            MetadataRecord::Partition(record) => self.set_partition(record, changes),
            MetadataRecord::PartitionChange(record) => self.change_partition(record, changes),
            MetadataRecord::RemoveTopic(record) => self.remove_topic(record.topic_id, changes),
            MetadataRecord::ClearElr(record) => self.clear_elr(&record.topic_name, changes),

            record => self.apply_config_or_security_record(record, changes),
        }
    }

    /// Applies a record that concerns neither nodes, features nor topics.
    fn apply_config_or_security_record(
        &mut self,
        record: &MetadataRecord<'_>,
        changes: &mut MetadataChanges,
    ) {
        match record {
            MetadataRecord::Config(record) => {
                let resource = (record.resource_type, record.resource_name.to_string());
                changes.configs.insert(resource.clone());
                self.set_config(resource, &record.name, record.value.as_deref());
            }
            MetadataRecord::ClientQuota(record) => {
                changes.quotas = true;
                let value = if record.remove {
                    None
                } else {
                    Some(record.value)
                };
                self.set_quota(&record.entity, &record.key, value);
            }
            MetadataRecord::ProducerIds(record) => {
                self.producer_ids = Some(record.next_producer_id)
            }

            MetadataRecord::AccessControlEntry(record) => {
                changes.acls = true;
                self.acls.insert(record.clone().into_owned());
            }
            MetadataRecord::RemoveAccessControlEntry(record) => {
                changes.acls = true;
                self.acls.remove(record.id);
            }

            MetadataRecord::UserScramCredential(record) => {
                let key = (record.mechanism, record.name.to_string());
                self.scram
                    .insert(key, Arc::new(record.clone().into_owned()));
                if record.unknown_tags.get(REVOKE_LOGINS_TAG).is_some() {
                    changes.revoked_users.insert(record.name.to_string());
                }
            }
            MetadataRecord::RemoveUserScramCredential(record) => {
                self.scram
                    .remove(&(record.mechanism, record.name.to_string()));
                if !self.has_scram_user(&record.name) {
                    changes.revoked_users.insert(record.name.to_string());
                }
            }

            MetadataRecord::DelegationToken(record) => {
                let token = Arc::new(record.clone().into_owned());
                self.tokens.insert(record.token_id.to_string(), token);
            }
            MetadataRecord::RemoveDelegationToken(record) => {
                self.tokens.remove(record.token_id.as_ref());
            }

            // The remaining record types do not change the image: `NoOpRecord` only shows that the controller is alive,
            // and ZooKeeper migration records are obsolete.
            _ => {}
        }
    }

    fn register_broker(
        &mut self,
        record: &RegisterBrokerRecord<'_>,
        changes: &mut MetadataChanges,
    ) {
        let node = NodeId(record.broker_id);
        let registration = BrokerRegistration {
            record: record.clone().into_owned(),
        };

        changes.brokers.insert(node);
        Arc::make_mut(&mut self.brokers).insert(node, Arc::new(registration));
    }

    fn register_controller(
        &mut self,
        record: &RegisterControllerRecord<'_>,
        changes: &mut MetadataChanges,
    ) {
        let registration = Arc::new(record.clone().into_owned());
        self.controllers
            .insert(NodeId(record.controller_id), registration);

        if !is_thalweg_incarnation(record.incarnation_id) {
            self.end_demotions(changes);
        }
    }

    fn set_partition(&mut self, record: &PartitionRecord, changes: &mut MetadataChanges) {
        changes.mark_partition(record.topic_id, record.partition_id);
        changes.topic_layouts.insert(record.topic_id);

        let partition = partition_from_record(record);
        self.topics
            .set_partition(record.topic_id, record.partition_id, partition);
    }

    /// Applies a partition change. Also notes in `changes` the replicas that it removes from fenced brokers.
    fn change_partition(&mut self, record: &PartitionChangeRecord, changes: &mut MetadataChanges) {
        let topic_id = record.topic_id;
        let index = record.partition_id;
        changes.mark_partition(topic_id, index);

        if let Some(new_replicas) = &record.replicas {
            changes.topic_layouts.insert(topic_id);
            self.note_removed_replicas(topic_id, index, new_replicas, changes);
        }

        self.topics.change_partition(topic_id, index, |partition| {
            apply_partition_change(partition, record)
        });
    }

    /// Notes the replicas of a partition that are on a fenced broker and are missing from `new_replicas`.
    fn note_removed_replicas(
        &self,
        topic_id: Uuid,
        index: i32,
        new_replicas: &[i32],
        changes: &mut MetadataChanges,
    ) {
        let topic = self.topics.by_id(topic_id);
        let Some(partition) = topic.and_then(|topic| topic.partition(index)) else {
            return;
        };

        for node in &partition.replicas {
            let is_fenced = self
                .broker(*node)
                .is_some_and(BrokerRegistration::is_fenced);
            if is_fenced && !new_replicas.contains(&node.0) {
                let replica = (*node, topic_id, index);
                changes
                    .removed_replicas
                    .insert(replica, partition.leader_epoch);
            }
        }
    }

    /// Removes a topic and its configs.
    fn remove_topic(&mut self, id: Uuid, changes: &mut MetadataChanges) {
        changes.mark_topic(id);
        changes.topic_layouts.insert(id);
        changes.removed_topics.insert(id);
        if self.has_deleted_mirror(id) {
            changes.set_aside_topics.insert(id);
        }

        if let Some(name) = self.topics.remove(id) {
            self.configs
                .remove(&(TOPIC_RESOURCE_TYPE, name.to_string()));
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

    /// Clears the current and last known eligible leader replicas of `topic`, or of all topics if the name is empty.
    fn clear_elr(&mut self, topic: &str, changes: &mut MetadataChanges) {
        if topic.is_empty() {
            let ids: Vec<Uuid> = self.topics.iter().map(TopicImage::id).collect();
            for id in ids {
                self.clear_topic_elr(id, changes);
            }
        } else if let Some(topic) = self.topics.by_name(topic) {
            self.clear_topic_elr(topic.id(), changes);
        }
    }

    fn clear_topic_elr(&mut self, id: Uuid, changes: &mut MetadataChanges) {
        let Some(topic) = self.topics.by_id(id) else {
            return;
        };

        let mut with_elr = Vec::new();
        for (index, partition) in topic.partitions_from(0) {
            if !partition.elr.is_empty() || !partition.last_known_elr.is_empty() {
                with_elr.push((index, partition.clone()));
            }
        }

        for (index, mut partition) in with_elr {
            // Kafka bumps the partition epoch when it clears the ELR. Do the same, because all nodes must agree on the
            // epoch.
            partition.partition_epoch = partition.partition_epoch.saturating_add(1);
            partition.elr.clear();
            partition.last_known_elr.clear();

            changes.mark_partition(id, index);
            self.topics.set_partition(id, index, partition);
        }
    }

    fn set_config(&mut self, resource: ConfigResource, name: &str, value: Option<&str>) {
        let mut values = self.configs.get(&resource).cloned().unwrap_or_default();
        match value {
            Some(value) => values.insert(name.to_owned(), value.to_owned()),
            None => values.remove(name),
        };

        if values.is_empty() {
            self.configs.remove(&resource);
        } else {
            self.configs.insert(resource, values);
        }
    }

    /// Sets a quota of an entity, or removes it if `value` is `None`.
    fn set_quota(&mut self, entity: &[EntityData<'_>], key: &str, value: Option<f64>) {
        let mut entity_key = QuotaEntity::new();
        for part in entity {
            let name = part.entity_name.as_deref().map(str::to_owned);
            entity_key.push((part.entity_type.to_string(), name));
        }
        entity_key.sort();

        let mut values = self.quotas.get(&entity_key).cloned().unwrap_or_default();
        match value {
            // The `f64` quota is stored as its bit pattern so that images can be compared for exact equality.
            Some(value) => values.insert(key.to_owned(), value.to_bits()),
            None => values.remove(key),
        };

        if values.is_empty() {
            self.quotas.remove(&entity_key);
        } else {
            self.quotas.insert(entity_key, values);
        }
    }
}

/// Applies the fields that `change` sets to a broker's registration.
fn apply_registration_change(
    broker: &mut RegisterBrokerRecord<'_>,
    change: &BrokerRegistrationChangeRecord,
) {
    match change.fenced {
        FENCE => broker.fenced = true,
        UNFENCE => broker.fenced = false,
        _ => {}
    }
    if change.in_controlled_shutdown == ENTER_CONTROLLED_SHUTDOWN {
        broker.in_controlled_shutdown = true;
    }

    // An empty list means no change. For the cordoned directories, null has that meaning.
    if !change.log_dirs.is_empty() {
        broker.log_dirs.clone_from(&change.log_dirs);
    }
    if change.cordoned_log_dirs.is_some() {
        broker
            .cordoned_log_dirs
            .clone_from(&change.cordoned_log_dirs);
    }
    if let Some(demotions) = change.unknown_tags.get(DEMOTIONS_TAG) {
        store_demotions(broker, Some(demotions));
    }
}

/// Applies the fields that `change` sets to a partition, and bumps its epochs.
fn apply_partition_change(partition: &mut PartitionRegistration, change: &PartitionChangeRecord) {
    update_nodes(&mut partition.isr, &change.isr);
    update_nodes(&mut partition.replicas, &change.replicas);
    update_nodes(&mut partition.removing, &change.removing_replicas);
    update_nodes(&mut partition.adding, &change.adding_replicas);
    update_nodes(&mut partition.elr, &change.eligible_leader_replicas);
    update_nodes(&mut partition.last_known_elr, &change.last_known_elr);
    if let Some(directories) = &change.directories {
        partition.directories.clone_from(directories);
    }

    if change.leader != NO_LEADER_CHANGE {
        partition.leader = NodeId(change.leader);
        partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0.saturating_add(1));
    }
    // A negative state means that the state is unchanged.
    if change.leader_recovery_state >= 0 {
        partition.leader_recovery_state = change.leader_recovery_state;
    }

    partition.partition_epoch = partition.partition_epoch.saturating_add(1);
}

/// Replaces `nodes`, unless the record leaves the list unchanged.
fn update_nodes(nodes: &mut Vec<NodeId>, new_ids: &Option<Vec<i32>>) {
    if let Some(ids) = new_ids {
        *nodes = to_nodes(ids);
    }
}

fn to_nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn partition_from_record(record: &PartitionRecord) -> PartitionRegistration {
    PartitionRegistration {
        replicas: to_nodes(&record.replicas),
        directories: record.directories.clone(),
        isr: to_nodes(&record.isr),
        removing: to_nodes(&record.removing_replicas),
        adding: to_nodes(&record.adding_replicas),
        elr: to_nodes(
            record
                .eligible_leader_replicas
                .as_deref()
                .unwrap_or_default(),
        ),
        last_known_elr: to_nodes(record.last_known_elr.as_deref().unwrap_or_default()),
        leader: NodeId(record.leader),
        leader_recovery_state: record.leader_recovery_state,
        leader_epoch: LeaderEpoch(record.leader_epoch),
        partition_epoch: record.partition_epoch,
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
