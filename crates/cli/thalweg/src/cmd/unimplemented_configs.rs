//! Warns when a command sets a config that Thalweg stores but does not implement yet.

use cli_common::output::Failure;
use client::{Admin, ConfigResource};
use config::ConfigDef;

/// Warns about each config in `set` that Thalweg stores but does not implement. Prints nothing for an Apache Kafka
/// cluster, which is recognized by its lack of the Thalweg-only config `log.durability`.
pub(crate) async fn warn_if_unimplemented(
    admin: &Admin,
    resource: &ConfigResource,
    set: impl Iterator<Item = (&str, &str)>,
) -> Result<(), Failure> {
    let warnings: Vec<String> = set
        .filter_map(|(name, value)| no_effect_warning(resource, name, value))
        .collect();
    let broker = admin.client().metadata().brokers.keys().next().copied();
    if warnings.is_empty() || broker.is_none() {
        return Ok(());
    }

    let configs = admin
        .describe_configs(&ConfigResource::Broker(broker))
        .await?;
    let is_thalweg = configs.iter().any(|entry| entry.name == "log.durability");
    if is_thalweg {
        for warning in warnings {
            eprintln!("thalweg: {warning}");
        }
    }
    Ok(())
}

/// Returns a warning if Thalweg accepts this config value but it has no effect.
fn no_effect_warning(resource: &ConfigResource, name: &str, value: &str) -> Option<String> {
    let row: &ConfigDef = match resource {
        ConfigResource::Topic(_) => config::topic_row(name)?,
        ConfigResource::Broker(_) => config::broker_config_def(name)?,
        ConfigResource::Group(_) => config::group_row(name)?,
        ConfigResource::ClientMetrics(_) | ConfigResource::BrokerLoggers(_) => return None,
    };
    row.no_effect_warning(name, value)
}

#[cfg(test)]
mod tests {
    use super::no_effect_warning;
    use client::ConfigResource;

    #[test]
    fn unimplemented_configs_produce_a_warning() {
        let topic = || ConfigResource::Topic("t".to_owned());
        let group = || ConfigResource::Group("g".to_owned());
        for (resource, name, value) in [
            (topic(), "preallocate", "true"),
            (
                ConfigResource::Broker(Some(1)),
                "log.cleaner.io.buffer.size",
                "2",
            ),
            (ConfigResource::Broker(None), "num.network.threads", "4"),
            (group(), "streams.assignor.name", "mine"),
        ] {
            let sentence = no_effect_warning(&resource, name, value);
            assert!(
                sentence.is_some_and(|sentence| sentence.contains(name)),
                "{name}={value}"
            );
        }
        for (resource, name, value) in [
            (topic(), "cleanup.policy", "delete, compact"),
            (
                ConfigResource::Broker(None),
                "log.cleanup.policy",
                "compact",
            ),
            (topic(), "preallocate", "false"),
            (topic(), "retention.ms", "7"),
            (topic(), "no.such", "1"),
            (ConfigResource::Broker(Some(1)), "log.retention.ms", "7"),
            (group(), "consumer.session.timeout.ms", "50000"),
            (group(), "share.session.timeout.ms", "50000"),
            (ConfigResource::BrokerLoggers(1), "thalweg_server", "DEBUG"),
        ] {
            assert_eq!(
                no_effect_warning(&resource, name, value),
                None,
                "{name}={value}"
            );
        }
    }
}
