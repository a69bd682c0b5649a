//! The types of config resources, as they appear in requests and in the cluster metadata.

pub(crate) const TOPIC_RESOURCE_TYPE: i8 = 2;
pub(crate) const BROKER_RESOURCE_TYPE: i8 = 4;
pub(crate) const CLIENT_METRICS_RESOURCE_TYPE: i8 = 16;
pub(crate) const GROUP_RESOURCE_TYPE: i8 = 32;

/// The name of the broker resource that holds the cluster-wide defaults.
pub(crate) const ALL_BROKERS: &str = "";
