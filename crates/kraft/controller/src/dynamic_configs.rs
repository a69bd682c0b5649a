//! Kafka's validation rules for dynamic broker config changes, in addition to those applied at startup.

use crate::Controller;
use crate::partition_change::LeaderElectionType;
use config::{list_items, node_row};
use metadata::TopicImage;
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
        let at_least = |least: i64| {
            if number >= least {
                Ok(())
            } else {
                Err(format!(
                    "{key} must be at least {least} on a running broker"
                ))
            }
        };
        match key {
            "log.retention.ms" if number == 0 => {
                Err(format!("{key} must not be 0: set it to -1 for no limit").into())
            }
            "log.roll.jitter.ms" => Ok(at_least(0)?),
            "log.roll.ms"
            | "max.connection.creation.rate"
            | "max.connections"
            | "max.connections.per.ip" => Ok(at_least(1)?),
            "log.cleaner.threads" | "num.replica.fetchers" => self.check_threads(name, key, number),
            key if key.ends_with(".threads")
                || key.ends_with(".thread.pool.size")
                || key.ends_with(".per.data.dir") =>
            {
                self.check_threads(name, key, number)
            }
            key => match key.strip_prefix("group.") {
                Some(of_groups) => self.check_group_config_bounds(of_groups, value),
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
        let dynamic = |resource: &str| {
            self.image
                .configs(4, resource)
                .find(|(known, _)| *known == key)
                .map(|(_, value)| value)
        };
        let file = self.settings.node_configs.get(key).map(String::as_str);
        let default = node_row(key).and_then(|row| row.default);
        let text = dynamic(name).or_else(|| dynamic("")).or(file).or(default);
        let Some(now) = text.and_then(|text| text.trim().parse::<i64>().ok()) else {
            return Ok(());
        };
        if number < 1 || number < now / 2 || number > now.saturating_mul(2) {
            return Err(format!(
                "{key} is currently {now}: a single update can at most halve or double the value"
            )
            .into());
        }
        Ok(())
    }
}

fn check_list_value(key: &str, value: &str) -> Result<(), ConfigError> {
    let is_count = |word: &str| {
        word.rsplit_once(':').is_some_and(|(host, count)| {
            !host.is_empty() && count.parse::<i32>().is_ok_and(|c| c >= 0)
        })
    };
    match key {
        "max.connections.per.ip.overrides" if !list_items(value).all(is_count) => {
            Err(format!("{key} must be a list of ADDRESS:COUNT entries, but is `{value}`").into())
        }
        "log.cleanup.policy" => {
            let all: Vec<&str> = list_items(value).collect();
            let repeated = all
                .iter()
                .enumerate()
                .any(|(at, word)| all[..at].contains(word));
            if repeated {
                Err(format!("{key} contains a duplicate policy").into())
            } else {
                Ok(())
            }
        }
        _ => Ok(()),
    }
}
