//! Reads the dynamic configs of groups and brokers from the cluster metadata.

use config::DynamicKey;
use metadata::MetadataImage;

/// The config resource type for brokers, as stored in the cluster metadata.
const BROKER_RESOURCE: i8 = 4;
/// The config resource type for groups, as stored in the cluster metadata.
pub(crate) const GROUP_RESOURCE: i8 = 32;
/// The resource name of the defaults for all brokers.
const ALL_BROKERS: &str = "";

/// Returns a numeric dynamic broker config. A per-broker value takes precedence over the cluster-wide default.
pub(crate) fn dynamic_broker_config(
    image: &MetadataImage,
    node_id: i32,
    key: DynamicKey,
) -> Option<i32> {
    let name = key.name();
    broker_config(image, &node_id.to_string(), name)
        .or_else(|| broker_config(image, ALL_BROKERS, name))
}

/// Returns whether the configs of a group or of a broker differ between two images.
pub(crate) fn have_group_configs_changed(earlier: &MetadataImage, later: &MetadataImage) -> bool {
    let mut changed = later.configs_changed_since(earlier);
    changed.any(|(kind, _)| matches!(*kind, GROUP_RESOURCE | BROKER_RESOURCE))
}

fn broker_config(image: &MetadataImage, broker: &str, name: &str) -> Option<i32> {
    let mut configs = image.configs(BROKER_RESOURCE, broker);
    let (_, value) = configs.find(|(key, _)| *key == name)?;
    value.trim().parse().ok()
}
