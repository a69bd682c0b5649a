//! Cluster metadata as an immutable image, built by replaying the records of `__cluster_metadata`.
//!
//! This crate does no I/O and does not authorize changes. An image is cheap to clone, and applying a record changes
//! only the entries that the record names. Every Kafka 4.4 record type is retained and written to snapshots, even if
//! the corresponding API is not implemented yet, so no metadata in an existing data directory is lost.

mod coordinator_partition;
mod cordon;
mod demotion;
mod features;
mod image;
mod incarnation;
mod mirrors;
mod names;
mod snapshot;
mod topics;

pub use coordinator_partition::coordinator_partition;
pub use cordon::CORDON_CONFIG;
pub use demotion::{Demotion, DemotionReason};
pub use features::{
    ELIGIBLE_REPLICAS, Feature, GROUP_VERSION, KRAFT_VERSION, METADATA_VERSION, MetadataVersion,
    SHARE_VERSION, STREAMS_VERSION, SUPPORTED_FEATURES, TRANSACTION_VERSION, supported_feature,
};
pub use image::acls::{AclChange, AclRecords};
pub use image::changes::MetadataChanges;
pub use image::resource_configs::ResourceConfigs;
pub use image::{
    BrokerRegistration, ConfigResource, MetadataImage, MetadataProvenance, QuotaEntity,
    is_online_dir,
};
pub use incarnation::{is_thalweg_incarnation, new_incarnation_id};
pub use mirrors::{MIRROR_LINK_RESOURCE_TYPE, MIRROR_RESOURCE_TYPE, Mirror, MirrorLink};
pub use names::{
    InvalidTopicName, MIRROR_STATE_TOPIC, NameViolation, check_topic_name, has_collision,
    is_internal_topic,
};
pub use snapshot::partition_record;
pub use topics::{PartitionCondition, PartitionRegistration, TopicImage, Topics};
