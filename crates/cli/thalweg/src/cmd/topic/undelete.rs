//! `thalweg topic list --deleted` and `thalweg topic undelete`: list and restore deleted topics whose records are still
//! in tiered storage.
//!
//! To restore a topic, the command creates a new topic with a config that refers to the deleted topic. The brokers then
//! perform the restore on their own, so you can safely interrupt the command and run it again.

use super::remote::{self, TopicRemoteSegments};
use admin_tools::remote_segments::remote_partition_sizes;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes};
use cli_common::time::{format_millis, now_ms};
use client::{Admin, ConfigResource, Isolation, NewTopic};
use config::{RestoreOrigin, RestoreSource};
use remote_log::{SegmentState, TopicDefinition};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, LeaderEpoch, Uuid};

/// The broker config for how long deleted topics are retained.
const DELETED_RETENTION_CONFIG: &str = "thalweg.remote.log.deleted.topic.retention.ms";

/// A deleted topic that still has records in tiered storage.
struct DeletedTopic {
    id: Uuid,
    remote_segments: TopicRemoteSegments,
    /// When the topic's deletion was detected, in milliseconds since the Unix epoch.
    deleted_at_ms: i64,
    expires_at_ms: i64,
}

impl DeletedTopic {
    fn partition_count(&self) -> i32 {
        let implied_count = match self.remote_segments.logs.last_key_value() {
            Some((highest_partition, _)) => highest_partition + 1,
            None => 0,
        };

        match &self.remote_segments.definition {
            Some(Ok(definition)) => definition.partitions.max(implied_count),
            Some(Err(_)) | None => implied_count,
        }
    }

    fn remote_bytes(&self) -> u64 {
        let finished = self
            .remote_segments
            .segments()
            .filter(|segment| segment.state == SegmentState::CopyFinished);
        finished.map(|segment| u64::from(segment.bytes)).sum()
    }

    /// Returns the leader epoch at which the restored topic starts: one more than the highest epoch in the deleted
    /// topic's remote segments.
    fn next_epoch(&self) -> LeaderEpoch {
        let epochs = self
            .remote_segments
            .segments()
            .flat_map(|segment| &segment.epochs);
        let highest_epoch = epochs.map(|(epoch, _)| epoch.0).max().unwrap_or(0);
        LeaderEpoch(highest_epoch.saturating_add(1))
    }
}

/// Returns the deleted topics that can still be restored, sorted by name.
async fn find_restorable_topics(admin: &Admin) -> Result<Vec<DeletedTopic>, Failure> {
    let existing_topics = admin.list_topics().await?;
    let existing_ids: BTreeSet<Uuid> = existing_topics.iter().map(|topic| topic.id).collect();
    let retention_ms = deleted_retention_ms(admin).await?;
    let segments_by_topic = remote::remote_segments_by_topic(admin.client()).await?;
    let now = now_ms();

    let mut restorable = Vec::new();
    for (id, remote_segments) in segments_by_topic {
        if existing_ids.contains(&id) {
            continue;
        }

        let deletion_times = remote_segments
            .logs
            .values()
            .filter_map(|log| log.topic_deleted_at());
        // If no broker has noticed the deletion yet, the retention period has not started.
        let deleted_at_ms = deletion_times.map(|time| time.0).min().unwrap_or(now);
        let topic = DeletedTopic {
            id,
            remote_segments,
            deleted_at_ms,
            expires_at_ms: deleted_at_ms.saturating_add(retention_ms),
        };
        if topic.expires_at_ms > now && topic.remote_bytes() > 0 {
            restorable.push(topic);
        }
    }

    restorable.sort_by_key(|topic| (topic.remote_segments.topic.clone(), topic.deleted_at_ms));
    Ok(restorable)
}

/// Returns how long brokers retain deleted topics (ms), or 0 for Apache Kafka, which has no such config.
async fn deleted_retention_ms(admin: &Admin) -> Result<i64, Failure> {
    let Some(broker) = admin.client().metadata().brokers.keys().next().copied() else {
        return Ok(0);
    };
    let configs = admin
        .describe_configs(&ConfigResource::Broker(Some(broker)))
        .await?;

    let retention = configs
        .into_iter()
        .find(|config| config.name == DELETED_RETENTION_CONFIG)
        .and_then(|config| config.value);
    Ok(retention
        .and_then(|retention| retention.parse().ok())
        .unwrap_or(0))
}

/// Lists the deleted topics that can be restored.
pub(super) async fn list_deleted_topics(
    admin: &Admin,
    names: &[String],
    format: OutputFormat,
) -> Result<(), Failure> {
    let matches = crate::names::topic_name_predicate(names)?;
    let mut topics = find_restorable_topics(admin).await?;
    topics.retain(|topic| matches(&topic.remote_segments.topic));
    if topics.is_empty() {
        output::print_empty_notice(
            format,
            "no deleted topics to restore: only topics in tiered storage can be restored, for a limited time",
        );
        return Ok(());
    }

    if format == OutputFormat::Json {
        return topics.iter().try_for_each(|topic| {
            output::print_json_line(&json!({
                "topic": topic.remote_segments.topic, "id": topic.id.to_string(), "partitions": topic.partition_count(),
                "bytes": topic.remote_bytes(), "deleted_ms": topic.deleted_at_ms, "until_ms": topic.expires_at_ms,
            }))
        });
    }

    let rows: Vec<Vec<String>> = topics.iter().map(deleted_topic_row).collect();
    output::print_table(
        &["TOPIC", "ID", "PARTITIONS", "SIZE", "DELETED", "UNTIL"],
        &rows,
    )
}

fn deleted_topic_row(topic: &DeletedTopic) -> Vec<String> {
    vec![
        topic.remote_segments.topic.clone(),
        topic.id.to_string(),
        topic.partition_count().to_string(),
        format_bytes(topic.remote_bytes()),
        format_millis(topic.deleted_at_ms),
        format_millis(topic.expires_at_ms),
    ]
}

/// Restores a deleted topic. Restores the topic with ID `id` if that is given, and otherwise the most recently deleted
/// topic called `name`.
pub(super) async fn run(
    admin: &Admin,
    name: &str,
    id: Option<Uuid>,
    format: OutputFormat,
) -> Result<(), Failure> {
    if !is_restore_in_progress(admin, name).await? {
        create_restore_target(admin, name, id).await?;
    }
    wait_until_online(admin, name).await?;

    // Remove the config only now, because a repeated command recognizes an unfinished restore by it.
    let resource = ConfigResource::Topic(name.to_owned());
    let unset_restore_source = BTreeMap::from([(RestoreSource::CONFIG_NAME.to_owned(), None)]);
    admin
        .alter_configs(&resource, &unset_restore_source)
        .await?;

    let restored = admin.describe_topic(name).await?;
    let partitions = restored.partitions.len();
    let sizes = remote_partition_sizes(admin.client(), &restored).await?;
    let bytes = sizes.values().sum();

    match format {
        OutputFormat::Json => output::print_json_line(
            &json!({"topic": name, "id": restored.id.to_string(), "partitions": partitions, "bytes": bytes}),
        ),
        OutputFormat::Text => output::print_line(format_args!(
            "restored topic {name} with {}, {}",
            output::format_count(partitions, "partition"),
            format_bytes(bytes)
        )),
    }
}

/// Returns whether an earlier, interrupted run of this command has already started restoring the topic. Fails if a
/// topic with this name exists but was not created by a restore.
async fn is_restore_in_progress(admin: &Admin, name: &str) -> Result<bool, Failure> {
    let resource = ConfigResource::Topic(name.to_owned());
    let configs = match admin.describe_configs(&resource).await {
        Ok(configs) => configs,
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(false),
        Err(error) => return Err(error.into()),
    };

    let origin = configs
        .into_iter()
        .find(|config| config.name == RestoreSource::CONFIG_NAME)
        .and_then(|config| config.value);
    let restores_deleted_topic =
        origin.is_some_and(|origin| RestoreSource::deleted_topic_id(&origin).is_some());
    if !restores_deleted_topic {
        return Err(Failure::msg(format!(
            "topic {name} already exists: a deleted topic can only be restored under its original name, which must be unused"
        )));
    }

    Ok(true)
}

/// Creates the topic that a deleted one is restored into: the one with `id`, or else the last deleted one of `name`.
async fn create_restore_target(admin: &Admin, name: &str, id: Option<Uuid>) -> Result<(), Failure> {
    let is_match = |topic: &DeletedTopic| {
        topic.remote_segments.topic == name && id.is_none_or(|id| topic.id == id)
    };
    // Topics with the same name are sorted by deletion time, so the last match is the most recently deleted.
    let restorable = find_restorable_topics(admin).await?;
    let Some(topic) = restorable.into_iter().rfind(is_match) else {
        return Err(Failure::msg(format!(
            "no restorable deleted topic named {name}; run `thalweg topic list --deleted` to see restorable topics"
        )));
    };

    let TopicDefinition {
        replicas,
        mut configs,
        ..
    } = definition_or_default(&topic)?;
    let origin = RestoreSource {
        origin: RestoreOrigin::DeletedTopic(topic.id),
        leader_epoch: topic.next_epoch(),
    };
    configs.insert("remote.storage.enable".to_owned(), "true".to_owned());
    configs.insert(RestoreSource::CONFIG_NAME.to_owned(), origin.to_string());
    let new = NewTopic {
        name: name.to_owned(),
        partitions: Some(topic.partition_count()),
        replication_factor: Some(replicas),
        configs,
        ..NewTopic::default()
    };

    create_on_available_brokers(admin, new, replicas).await
}

/// Creates a topic whose replication factor is `replicas`, or with one replica per broker if there are too few.
async fn create_on_available_brokers(
    admin: &Admin,
    mut new: NewTopic,
    replicas: i16,
) -> Result<(), Failure> {
    let broker_count = i16::try_from(admin.client().metadata().brokers.len()).unwrap_or(i16::MAX);
    let Err(error) = admin.create_topic(&new, false).await else {
        return Ok(());
    };
    let lacks_brokers =
        error.code() == Some(ErrorCode::InvalidReplicationFactor) && broker_count < replicas;
    if !lacks_brokers {
        return Err(error.into());
    }

    let name = &new.name;
    tracing::warn!(
        "reducing the replication factor of {name} from {replicas} to {broker_count}: not enough brokers"
    );
    new.replication_factor = Some(broker_count);
    admin.create_topic(&new, false).await?;
    Ok(())
}

/// Returns the recorded definition of a deleted topic. If there is none, warns and returns one that uses the defaults.
/// Fails if it is too new, because the default retention could delete the restored records.
fn definition_or_default(topic: &DeletedTopic) -> Result<TopicDefinition, Failure> {
    if let Some(definition) = &topic.remote_segments.definition {
        return definition.clone().map_err(Failure::msg);
    }

    let name = &topic.remote_segments.topic;
    tracing::warn!(
        "cannot restore the configs of {name} because its segments were uploaded by Apache Kafka, which does not \
         record them; set the configs manually"
    );
    Ok(TopicDefinition {
        partitions: 0,
        replicas: -1,
        configs: BTreeMap::new(),
    })
}

/// Waits until every partition of the new topic is online, which means it has adopted the old topic's segments.
async fn wait_until_online(admin: &Admin, name: &str) -> Result<(), Failure> {
    for partition in admin.describe_topic(name).await?.partitions {
        let ready = admin
            .client()
            .offset_range(name, partition.partition, Isolation::ReadUncommitted)
            .await;
        ready.map_err(|error| {
            Failure::msg(format!(
                "topic is not ready yet ({error}); the restore continues in the background; rerun this command to \
                 wait for it to finish"
            ))
        })?;
    }
    Ok(())
}
