//! Describes the source's topics, and the configs that they would have on this cluster by default.

use crate::cluster::{Cluster, MirrorError, check_code, send};
use client::TopicMetadata;
use metadata::MetadataImage;
use mirror_coordinator::{ConfigsError, SourceConfig, SourceTopic};
use node_context::NodeContext;
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::messages::describe_configs_response::DescribeConfigsResult;
use std::collections::BTreeMap;
use types::{ErrorCode, LeaderEpoch};

const TOPIC_RESOURCE_TYPE: i8 = 2;
const TOPIC_CONFIG_SOURCE: i8 = 1;
const TOPICS_PER_REQUEST: usize = 200;

/// Returns the configs that a local topic has without overrides.
pub(crate) fn local_topic_defaults(
    context: &NodeContext,
    image: &MetadataImage,
) -> BTreeMap<String, String> {
    let entries = context.topic_config_entries(image, "").into_iter();

    entries
        .filter_map(|entry| Some((entry.name.into_owned(), entry.value?)))
        .collect()
}

/// Reads the configs of the topics in `sources`: all of them, or those without a response so far.
pub(crate) async fn read_source_configs(
    source: &Cluster,
    sources: &mut BTreeMap<String, SourceTopic>,
    rereads_all: bool,
) -> Result<(), MirrorError> {
    let mut resources = Vec::new();
    for (name, topic) in sources.iter() {
        if topic.partition_count > 0 && (rereads_all || !topic.has_config_response()) {
            resources.push(DescribeConfigsResource {
                resource_type: TOPIC_RESOURCE_TYPE,
                resource_name: name.clone().into(),
                configuration_keys: None,
                ..DescribeConfigsResource::default()
            });
        }
    }

    for resources in resources.chunks(TOPICS_PER_REQUEST) {
        let request = DescribeConfigsRequest {
            resources: resources.to_vec(),
            ..Default::default()
        };
        let frame = send(&source.last_refreshed().await?, &request).await?;

        for result in frame.decode()?.results {
            if let Some(topic) = sources.get_mut(&*result.resource_name) {
                topic.configs = parse_configs(result);
            }
        }
    }
    Ok(())
}

fn parse_configs(
    result: DescribeConfigsResult<'_>,
) -> Result<BTreeMap<String, SourceConfig>, ConfigsError> {
    let is_denied = matches!(
        ErrorCode::from_code(result.error_code),
        Some(ErrorCode::TopicAuthorizationFailed | ErrorCode::ClusterAuthorizationFailed)
    );
    if is_denied {
        return Err(ConfigsError::Denied);
    }
    check_code("DescribeConfigs", result.error_code)
        .map_err(|error| ConfigsError::Unavailable(error.to_string()))?;

    let mut configs = BTreeMap::new();
    for config in result.configs {
        if let Some(value) = config.value {
            let parsed = SourceConfig {
                value: value.into_owned(),
                is_override: config.config_source == TOPIC_CONFIG_SOURCE,
            };
            configs.insert(config.name.into_owned(), parsed);
        }
    }
    Ok(configs)
}

/// Describes a source topic. It keeps the configs of its `previous` description unless they may have changed.
pub(crate) fn source_topic(topic: &TopicMetadata, previous: Option<SourceTopic>) -> SourceTopic {
    // A partition that is being reassigned lists more replicas than the topic has.
    let replicas = topic
        .partitions
        .iter()
        .map(|partition| partition.replicas.len())
        .min()
        .unwrap_or(1);
    let epochs = topic
        .partitions
        .iter()
        .map(|partition| partition.leader_epoch);
    let leader_epoch = epochs.max().unwrap_or(0);

    // The epochs jump when a mirror of the source takes the topic over or releases it, which changes its configs.
    let has_epoch_jumped = |previous: &SourceTopic| {
        LeaderEpoch(leader_epoch).is_past_cluster_gap(LeaderEpoch(previous.leader_epoch))
    };
    let configs = match previous {
        Some(previous) if !has_epoch_jumped(&previous) => previous.configs,
        _ => Err(ConfigsError::Unavailable(
            "the source has not returned its configs".to_owned(),
        )),
    };

    SourceTopic {
        id: topic.id,
        partition_count: topic.partitions.len(),
        replication_factor: i16::try_from(replicas).unwrap_or(i16::MAX),
        leader_epoch,
        configs,
    }
}
