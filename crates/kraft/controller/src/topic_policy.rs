//! Enforces the topic policy ([`TopicPolicy`]) on requests that create or change topics.

use crate::Controller;
use crate::internal_topics::InternalTopic;
use crate::resource_types::{ALL_BROKERS, BROKER_RESOURCE_TYPE};
use config::{RestoreSource, TOPIC_POLICY_PREFIX, TopicConfig, TopicPolicy};
use std::collections::BTreeMap;
use types::{ApiError, ConfigError, ErrorCode, NodeId};

type Configs = BTreeMap<String, String>;

/// The topic in which the SQL servers publish the status of their queries. It has no [`InternalTopic`] rules, because
/// its records expire.
const SQL_STATUS_TOPIC: &str = "_thalweg_sql_status";

/// The topic policy in effect for one request.
///
/// The policy can be invalid even though every change to it is validated, because the static configs of controllers can
/// differ. Requests that the policy would check are then rejected.
#[derive(Debug)]
pub struct ActiveTopicPolicy(Result<TopicPolicy, ConfigError>);

impl ActiveTopicPolicy {
    /// Runs `check`, unless `topic` is internal or exempt. Returns POLICY_VIOLATION if it fails.
    pub(crate) fn enforce(
        &self,
        topic: &str,
        check: impl FnOnce(&TopicPolicy) -> Result<(), ConfigError>,
    ) -> Result<(), ApiError> {
        if InternalTopic::by_name(topic).is_some() || topic == SQL_STATUS_TOPIC {
            return Ok(());
        }

        let checked = match &self.0 {
            Ok(policy) if policy.is_exempt(topic) => Ok(()),
            Ok(policy) => check(policy)
                .map_err(|limit| format!("Topic '{topic}' violates the topic policy: {limit}.")),
            Err(error) => Err(format!("The topic policy is invalid: {error}.")),
        };
        checked.map_err(|reason| ApiError::new(ErrorCode::PolicyViolation, reason))
    }
}

/// Returns whether a topic with these config overrides is being restored from a backup. The policy does not apply to
/// it, because it may be older than the policy. Only a user with ClusterAction can create such a topic.
pub(crate) fn is_restored_from_backup(configs: &Configs) -> bool {
    configs
        .get(RestoreSource::CONFIG_NAME)
        .is_some_and(|source| RestoreSource::backup_id(source).is_some())
}

impl Controller {
    /// Returns the topic policy that the cluster-wide and static configs define.
    #[must_use]
    pub fn topic_policy(&self) -> ActiveTopicPolicy {
        ActiveTopicPolicy(TopicPolicy::resolve(&|name| self.cluster_config(name)))
    }

    /// Checks a new topic, given the replicas of each partition and its config overrides.
    pub(crate) fn check_new_topic(
        &self,
        policy: &ActiveTopicPolicy,
        topic: &str,
        assignments: &[Vec<NodeId>],
        configs: &Configs,
    ) -> Result<(), ApiError> {
        if is_restored_from_backup(configs) {
            return Ok(());
        }

        policy.enforce(topic, |policy| {
            policy.check_name(topic)?;
            policy.check_partitions(assignments.len())?;
            for replicas in assignments {
                policy.check_replication_factor(replicas.len())?;
            }
            policy.check_configs(None, &self.effective_config(configs)?)
        })
    }

    /// Checks a change to a topic's config overrides.
    pub(crate) fn check_topic_config_change(
        &self,
        policy: &ActiveTopicPolicy,
        topic: &str,
        before: &Configs,
        after: &Configs,
    ) -> Result<(), ApiError> {
        if is_restored_from_backup(before) {
            return Ok(());
        }

        // If the current overrides are invalid, all new values are checked.
        let before = self.effective_config(before).ok();
        policy.enforce(topic, |policy| {
            policy.check_configs(before.as_ref(), &self.effective_config(after)?)
        })
    }

    /// Validates the policy's own configs among the new dynamic configs of `broker`, which is empty for all brokers.
    pub(crate) fn check_policy_configs(
        &self,
        broker: &str,
        values: &Configs,
    ) -> Result<(), ConfigError> {
        if broker == ALL_BROKERS {
            let value = |name: &str| {
                values
                    .get(name)
                    .or_else(|| self.settings.node_configs.get(name))
                    .cloned()
            };
            return TopicPolicy::resolve(&value).map(drop);
        }

        if let Some(key) = values
            .keys()
            .find(|key| key.starts_with(TOPIC_POLICY_PREFIX))
        {
            let reason = format!("{key} applies to the whole cluster: set it without a broker ID");
            return Err(reason.into());
        }

        Ok(())
    }

    /// Returns a config's cluster-wide dynamic value, or else its value in this controller's configuration file.
    pub(crate) fn cluster_config_value(&self, name: &str) -> Option<&str> {
        let dynamic = self.image.config(BROKER_RESOURCE_TYPE, ALL_BROKERS, name);
        dynamic.or_else(|| self.settings.node_configs.get(name).map(String::as_str))
    }

    /// Returns a copy of [`Controller::cluster_config_value`].
    pub(crate) fn cluster_config(&self, name: &str) -> Option<String> {
        self.cluster_config_value(name).map(str::to_owned)
    }

    fn effective_config(&self, overrides: &Configs) -> Result<TopicConfig, ConfigError> {
        TopicConfig::resolve(&|name| self.cluster_config(name), overrides)
    }
}
