//! The replication of a topic for which neither its creator nor the operator has chosen a replication factor.
//!
//! Kafka stores one copy of such a topic, however many brokers the cluster has. Thalweg stores up to three, and then
//! acknowledges a record only once two replicas have it. The minimum is the topic's own config, because a cluster-wide
//! value would also change the existing topics.

use crate::Controller;
use crate::resource_types::{ALL_BROKERS, BROKER_RESOURCE_TYPE};
use crate::topic_policy::ActiveTopicPolicy;
use config::{RestoreSource, topic_keys};
use metadata::ELIGIBLE_REPLICAS;
use std::collections::BTreeMap;

type Configs = BTreeMap<String, String>;

const FACTOR_CONFIG: &str = "default.replication.factor";
const MIN_ISR_CONFIG: &str = topic_keys::MIN_INSYNC_REPLICAS.name();
/// The replication factor in a cluster with at least this many brokers.
const FULL_FACTOR: usize = 3;
/// The `min.insync.replicas` of a topic with [`FULL_FACTOR`] replicas. With fewer, it would let no broker stop.
const FULL_MIN_ISR: &str = "2";

impl Controller {
    /// Returns the replication factor of a new topic whose request has none, and adds the config that goes with that
    /// factor to the topic's `configs`.
    pub(crate) fn apply_default_replication(
        &self,
        topic: &str,
        policy: &ActiveTopicPolicy,
        configs: &mut Configs,
    ) -> i16 {
        let is_configured = self.settings.node_configs.contains_key(FACTOR_CONFIG);
        let is_restored = configs.contains_key(RestoreSource::CONFIG_NAME);
        if is_configured || is_restored {
            return self.settings.default_replication_factor;
        }

        // Fenced brokers count, so that a topic that is created during a restart does not lack a replica forever.
        let brokers = self.image.uncordoned_brokers().count();
        let highest = brokers.clamp(1, FULL_FACTOR);
        let is_allowed = |factor: &usize| {
            policy
                .enforce(topic, |policy| policy.check_replication_factor(*factor))
                .is_ok()
        };
        let factor = (1..=highest).rfind(is_allowed).unwrap_or(highest);

        if factor == FULL_FACTOR && !self.has_operator_min_isr() {
            configs
                .entry(MIN_ISR_CONFIG.to_owned())
                .or_insert_with(|| FULL_MIN_ISR.to_owned());
        }

        factor as i16
    }

    /// Returns whether topics inherit a `min.insync.replicas` that the operator has chosen.
    fn has_operator_min_isr(&self) -> bool {
        let in_file = self.settings.node_configs.get(MIN_ISR_CONFIG);
        let dynamic = |broker: &str| {
            self.image
                .config(BROKER_RESOURCE_TYPE, broker, MIN_ISR_CONFIG)
        };

        if self.image.feature_level(ELIGIBLE_REPLICAS) == 0 {
            let mut brokers = self.image.brokers();
            return in_file.is_some()
                || dynamic(ALL_BROKERS).is_some()
                || brokers.any(|broker| dynamic(&broker.node().to_string()).is_some());
        }

        // KIP-966: the controller itself stores a cluster-wide value, which is 1 unless its file had another at the
        // time. A 1 therefore proves a choice only if the file has it too.
        let parse = |value: &str| topic_keys::MIN_INSYNC_REPLICAS.parse(value);
        let effective = self.cluster_config_value(MIN_ISR_CONFIG).and_then(parse);
        effective.is_some_and(|value| value > 1)
            || in_file.is_some_and(|value| parse(value) == effective)
    }
}
