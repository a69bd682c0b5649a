//! Kafka's validation rules for dynamic broker config changes, in addition to those applied at startup.

use crate::Controller;
use crate::partition_change::LeaderElectionType;
use crate::resource_types::{ALL_BROKERS, BROKER_RESOURCE_TYPE};
use config::list_items;
use metadata::TopicImage;
use std::collections::BTreeSet;
use types::ConfigError;

impl Controller {
    /// Validates a dynamic config value for broker `name`, or for all brokers if `name` is empty. `value` must already
    /// have its surrounding whitespace trimmed.
    pub(crate) fn check_dynamic_config(
        &self,
        name: &str,
        key: &str,
        value: &str,
    ) -> Result<(), ConfigError> {
        let Ok(number) = value.parse::<i64>() else {
            return check_list_value(key, value);
        };

        match key {
            "log.retention.ms" if number == 0 => {
                Err(format!("{key} must not be 0: set it to -1 for no limit").into())
            }
            "log.roll.jitter.ms" => check_at_least(key, number, 0),
            "log.roll.ms"
            | "max.connection.creation.rate"
            | "max.connections"
            | "max.connections.per.ip" => check_at_least(key, number, 1),
            _ if is_thread_count(key) => self.check_threads(name, key, number),
            _ => match key.strip_prefix("group.") {
                Some(group_key) => self.check_group_config_bounds(group_key, value),
                None => Ok(()),
            },
        }
    }

    /// Returns whether an out-of-sync replica may become the leader of a partition of `topic`.
    #[must_use]
    pub fn allows_unclean_election(&self, topic: &TopicImage) -> bool {
        self.election_type_for(topic) == LeaderElectionType::Unclean
    }

    /// Checks that one config change at most doubles or halves the size of a thread pool.
    fn check_threads(&self, name: &str, key: &str, number: i64) -> Result<(), ConfigError> {
        let current_text = self
            .image
            .config(BROKER_RESOURCE_TYPE, name, key)
            .or_else(|| self.image.config(BROKER_RESOURCE_TYPE, ALL_BROKERS, key))
            .or_else(|| self.node_config(key));
        let Some(Ok(current)) = current_text.map(|text| text.trim().parse::<i64>()) else {
            return Ok(());
        };

        if number < 1 || number < current / 2 || number > current.saturating_mul(2) {
            let reason = format!(
                "{key} is currently {current}: a single update can at most halve or double the value"
            );
            return Err(reason.into());
        }

        Ok(())
    }
}

fn check_at_least(key: &str, number: i64, min: i64) -> Result<(), ConfigError> {
    if number < min {
        return Err(format!("{key} must be at least {min} on a running broker").into());
    }
    Ok(())
}

/// Returns whether the config `key` is the size of a thread pool.
fn is_thread_count(key: &str) -> bool {
    key == "num.replica.fetchers"
        || key.ends_with(".threads")
        || key.ends_with(".thread.pool.size")
        || key.ends_with(".per.data.dir")
}

/// Validates a dynamic config value that is not a number.
fn check_list_value(key: &str, value: &str) -> Result<(), ConfigError> {
    match key {
        "max.connections.per.ip.overrides" if !list_items(value).all(is_connection_override) => {
            Err(format!("{key} must be a list of ADDRESS:COUNT entries, but is `{value}`").into())
        }
        "log.cleanup.policy" if has_duplicate_items(value) => {
            Err(format!("{key} contains a duplicate policy").into())
        }
        _ => Ok(()),
    }
}

/// Returns whether `item` has the form ADDRESS:COUNT.
fn is_connection_override(item: &str) -> bool {
    let Some((address, count)) = item.rsplit_once(':') else {
        return false;
    };

    !address.is_empty() && count.parse::<i32>().is_ok_and(|count| count >= 0)
}

fn has_duplicate_items(list: &str) -> bool {
    let distinct: BTreeSet<&str> = list_items(list).collect();
    distinct.len() < list_items(list).count()
}
