//! The cluster's metadata as one immutable image: a fold over the records of `__cluster_metadata`.
//!
//! Pure. An image is cheap to clone; a record changes only what it names. Every record of Kafka 4.4 is kept and comes
//! back in snapshots, also those whose APIs are not served yet, so that a data dir loses nothing. It knows what the
//! metadata says, not who may change it.

mod features;
mod image;
mod names;
mod snapshot;
mod topics;

pub use features::{
    ELIGIBLE_REPLICAS, Feature, GROUP_VERSION, KRAFT_VERSION, METADATA_VERSION, MetadataVersion, SHARE_VERSION,
    STREAMS_VERSION, SUPPORTED_FEATURES, TRANSACTION_VERSION, supported_feature,
};
pub use image::changes::Changes;
pub use image::{BrokerRegistration, ConfigResource, MetadataImage, Provenance, QuotaEntity, is_online_dir};
pub use names::{check_topic_name, has_collision, is_internal_topic};
pub use snapshot::partition_record;
pub use topics::{PartitionRegistration, TopicImage, Topics};
