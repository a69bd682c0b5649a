//! Compares a node's config file with the running cluster, to find the settings that are not in effect.

use crate::cmd::doctor::finding::Finding;
use client::{Admin, ConfigResource};
use config::{ConfigOverrides, NodeConfig, TopicLayout};
use std::collections::BTreeMap;

/// Warns about each setting in `config` that the cluster overrides. The dynamic configs of the node itself count only
/// while it is a running broker, because no other broker describes them.
pub(super) async fn check(
    admin: &Admin,
    config: &NodeConfig,
) -> Result<Vec<Finding>, client::Error> {
    let node_id = config.node_id;
    let cluster = admin.describe_cluster().await?;
    let is_running_broker = cluster
        .brokers
        .iter()
        .any(|(node, is_fenced)| node.id == node_id && !is_fenced);

    let default_broker = dynamic_configs(admin, &ConfigResource::Broker(None)).await?;
    let broker = if is_running_broker {
        dynamic_configs(admin, &ConfigResource::Broker(Some(node_id))).await?
    } else {
        BTreeMap::new()
    };
    let configs = ConfigOverrides {
        broker: &broker,
        default_broker: &default_broker,
        file: &config.set,
    };

    let topics = admin.list_topics().await?;
    let layout_of = |name: &str| {
        let topic = topics.iter().find(|topic| topic.name == name)?;
        Some(TopicLayout {
            partitions: topic.partitions.len(),
            replication_factor: admin_tools::replication_factor(topic),
        })
    };

    let subject = format!("configuration of node {node_id}");
    let findings = config::ineffective_settings(node_id, configs, layout_of)
        .into_iter()
        .map(|setting| Finding::warning(&subject, setting.cause, setting.fix));
    Ok(findings.collect())
}

/// Returns the configs that are set on `resource`, without the secret ones, whose values brokers do not return.
async fn dynamic_configs(
    admin: &Admin,
    resource: &ConfigResource,
) -> Result<BTreeMap<String, String>, client::Error> {
    let mut configs = BTreeMap::new();

    for entry in admin.describe_configs(resource).await? {
        if entry.source.is_set_on(resource)
            && let Some(value) = entry.value
        {
            configs.insert(entry.name, value);
        }
    }

    Ok(configs)
}
