//! Which brokers get new replicas (KIP-1066).

use crate::{BrokerRegistration, MetadataImage};

/// The broker config that lists the log directories that get no new replicas.
pub const CORDON_CONFIG: &str = "cordoned.log.dirs";
/// The entry of [`CORDON_CONFIG`] that stands for all log directories.
const ALL_LOG_DIRS: &str = "*";
/// The config resource type for brokers, as stored in the cluster metadata.
const BROKER_CONFIGS: i8 = 4;

impl MetadataImage {
    /// Returns the registered brokers, fenced or not, that have a log directory that is not cordoned.
    ///
    /// A registration lists cordons only once the running broker has reported them in a heartbeat. The wildcard needs
    /// no report, so it takes effect at once, and also holds while the broker is offline or starting.
    pub fn uncordoned_brokers(&self) -> impl Iterator<Item = &BrokerRegistration> {
        self.brokers()
            .filter(|broker| !broker.is_cordoned() && !self.has_wildcard_cordon(broker))
    }

    fn has_wildcard_cordon(&self, broker: &BrokerRegistration) -> bool {
        let dirs = self.config(BROKER_CONFIGS, &broker.node().to_string(), CORDON_CONFIG);

        config::list_items(dirs.unwrap_or_default()).any(|dir| dir == ALL_LOG_DIRS)
    }
}
