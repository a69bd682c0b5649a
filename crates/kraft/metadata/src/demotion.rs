//! Demotions: log directories whose replicas should not lead, and the reasons (docs/rfcs/0008-slow-replicas.md).
//!
//! The controller stores a broker's demotions in a tagged field of its registration, which Kafka ignores. The value is
//! a version byte, followed by a directory ID and a reason byte for each demotion. A BrokerRegistrationChangeRecord
//! with that field replaces all demotions of its broker.

use crate::{
    BrokerRegistration, ELIGIBLE_REPLICAS, MetadataImage, PartitionRegistration, TopicImage,
    is_online_dir,
};
use config::topic_keys;
use protocol::custom_tagged_fields::DEMOTIONS_TAG;
use protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;
use protocol::wire::UnknownTags;
use std::collections::BTreeSet;
use types::{BrokerEpoch, NodeId, Uuid};

const FORMAT_VERSION: u8 = 0;
/// The encoded length of a directory ID and a reason.
const ENTRY_BYTES: usize = 16 + 1;
/// A slow replica is excluded only from an ISR with this many other members, whatever `min.insync.replicas` allows.
const MIN_REMAINING_REPLICAS: usize = 2;

/// The config resource type for brokers, as stored in the cluster metadata.
const BROKER_CONFIGS: i8 = 4;

/// Why the replicas in a log directory should not lead. A greater reason makes a worse leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DemotionReason {
    /// Syncs take much longer than on other brokers. The replicas also leave the ISRs that can spare them.
    SlowDisk = 0,
    /// The free space is below the disk reserve, so a leader rejects writes.
    FullDisk = 1,
}

impl DemotionReason {
    /// All reasons, in the order of their codes.
    pub const ALL: [Self; 2] = [Self::SlowDisk, Self::FullDisk];
}

/// One reason why a log directory should not lead. A directory can have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Demotion {
    /// The ID of the log directory (KIP-858).
    pub directory: Uuid,
    /// The reason.
    pub reason: DemotionReason,
}

impl Demotion {
    /// Parses one entry. Returns `None` if this version does not know its reason.
    fn decode(entry: &[u8; ENTRY_BYTES]) -> Option<Self> {
        let [directory @ .., code] = *entry;

        Some(Self {
            directory: Uuid(u128::from_be_bytes(directory)),
            reason: *DemotionReason::ALL.get(usize::from(code))?,
        })
    }
}

impl BrokerRegistration {
    /// Returns the broker's demotions, except for those in a format that this version does not know.
    pub fn demotions(&self) -> impl Iterator<Item = Demotion> {
        let entries: &[u8] = match self.record.unknown_tags.get(DEMOTIONS_TAG) {
            Some([FORMAT_VERSION, entries @ ..]) => entries,
            _ => &[],
        };

        entries.as_chunks().0.iter().filter_map(Demotion::decode)
    }

    /// Returns whether `directory` is demoted for `reason`.
    #[must_use]
    pub fn is_demoted(&self, directory: Uuid, reason: DemotionReason) -> bool {
        self.demotions()
            .any(|demotion| demotion == Demotion { directory, reason })
    }

    /// Returns the record that replaces the broker's demotions.
    #[must_use]
    pub fn demotion_record(
        &self,
        demotions: &BTreeSet<Demotion>,
    ) -> BrokerRegistrationChangeRecord {
        let mut value = vec![FORMAT_VERSION];
        for demotion in demotions {
            value.extend(demotion.directory.0.to_be_bytes());
            value.push(demotion.reason as u8);
        }

        BrokerRegistrationChangeRecord {
            broker_id: self.node().0,
            broker_epoch: self.epoch().0,
            unknown_tags: UnknownTags::single(DEMOTIONS_TAG, value),
            ..BrokerRegistrationChangeRecord::default()
        }
    }
}

impl MetadataImage {
    /// Returns the greatest reason why the replica on `node` should not lead, if there is one.
    #[must_use]
    pub fn replica_demotion(
        &self,
        partition: &PartitionRegistration,
        node: NodeId,
    ) -> Option<DemotionReason> {
        self.demotion_reasons(partition, node).max()
    }

    /// Returns whether the replica on `node` is in a log directory that is demoted as slow.
    #[must_use]
    pub fn is_slow_replica(&self, partition: &PartitionRegistration, node: NodeId) -> bool {
        self.demotion_reasons(partition, node)
            .any(|reason| reason == DemotionReason::SlowDisk)
    }

    /// Returns whether the replica on `node` must stay out of `isr`, because it is slow and the other members are
    /// enough. It makes no difference whether `isr` contains `node`.
    #[must_use]
    pub fn is_excluded_from_isr(
        &self,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        isr: &[NodeId],
        node: NodeId,
    ) -> bool {
        if !self.is_slow_replica(partition, node) || partition.reassignment_awaits(node) {
            return false;
        }

        let Some(min_isr) = self.known_min_isr(topic) else {
            return false;
        };

        let dependable = isr
            .iter()
            .filter(|member| self.is_dependable(partition, **member));
        dependable.count() >= min_isr.max(MIN_REMAINING_REPLICAS)
    }

    fn demotion_reasons(
        &self,
        partition: &PartitionRegistration,
        node: NodeId,
    ) -> impl Iterator<Item = DemotionReason> {
        let directory = partition.directory_of(node);

        self.broker(node)
            .into_iter()
            .flat_map(BrokerRegistration::demotions)
            .filter(move |demotion| demotion.directory == directory)
            .map(|demotion| demotion.reason)
    }

    /// Returns whether an ISR member can be expected to stay one: it is online, it is not demoted, and neither
    /// the completion nor the cancellation of a reassignment removes it.
    fn is_dependable(&self, partition: &PartitionRegistration, node: NodeId) -> bool {
        let Some(broker) = self.broker(node) else {
            return false;
        };

        if partition.adding.contains(&node) || partition.removing.contains(&node) {
            return false;
        }

        self.is_isr_eligible(node, BrokerEpoch::NONE)
            && is_online_dir(partition.directory_of(node), &broker.record.log_dirs)
            && self.replica_demotion(partition, node).is_none()
    }

    /// Returns the topic's `min.insync.replicas`, or `None` if it may depend on the leader's own configuration.
    fn known_min_isr(&self, topic: &TopicImage) -> Option<usize> {
        let key = topic_keys::MIN_INSYNC_REPLICAS;

        let min_isr = match self.topic_configs(topic.name()).get(key) {
            Some(min_isr) => min_isr,
            // KIP-966 requires a cluster-wide default, and forbids overriding it for a broker.
            None if self.feature_level(ELIGIBLE_REPLICAS) > 0 => {
                key.parse(self.config(BROKER_CONFIGS, "", key.name())?)?
            }
            None => return None,
        };
        usize::try_from(min_isr).ok()
    }
}
