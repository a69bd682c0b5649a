//! `thalweg topic list --deleted` and `thalweg topic undelete`: restore deleted topics whose records are still in
//! tiered storage.
//!
//! A topic is restored as a new topic with a config that references the old one. The brokers do the rest, so this
//! command can safely be interrupted and run again.

use super::remote::{self, TopicRemoteSegments};
use cli_common::options::Format;
use cli_common::output::{self, Failure, size};
use cli_common::time::{format_millis, now_millis};
use client::{Admin, ConfigResource, Isolation, NewTopic};
use config::Origin;
use remote_log::{SegmentState, TopicDefinition};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, LeaderEpoch, Uuid};

/// The broker config for how long deleted topics are retained.
const KEPT: &str = "thalweg.tiers.deleted.retention.ms";

/// A deleted topic that still has records in tiered storage.
struct Deleted {
    id: Uuid,
    copies: TopicRemoteSegments,
    /// When the deletion was detected, in milliseconds since the Unix epoch. The topic can be restored up to `until`.
    at: i64,
    until: i64,
}

impl Deleted {
    fn partitions(&self) -> i32 {
        let highest = self.copies.logs.keys().last().map_or(0, |highest| highest + 1);
        self.copies.blueprint.as_ref().map_or(highest, |blueprint| blueprint.partitions.max(highest))
    }

    fn bytes(&self) -> u64 {
        let finished = self.copies.segments().filter(|segment| segment.state == SegmentState::CopyFinished);
        finished.map(|segment| u64::from(segment.bytes)).sum()
    }

    /// Returns the first leader epoch of the restored topic, which is higher than any epoch in its records.
    fn next_epoch(&self) -> LeaderEpoch {
        let epochs = self.copies.segments().flat_map(|segment| &segment.epochs);
        LeaderEpoch(epochs.map(|(epoch, _)| epoch.0).max().unwrap_or(0).saturating_add(1))
    }
}

/// Returns the deleted topics that can still be restored, sorted by name.
async fn deleted(admin: &Admin) -> Result<Vec<Deleted>, Failure> {
    let there: BTreeSet<Uuid> = admin.list_topics().await?.iter().map(|topic| topic.id).collect();
    let kept_ms = kept_ms(admin).await?;
    let topics = remote::all(admin.client()).await?.into_iter().filter(|(id, _)| !there.contains(id));
    let now = now_millis();
    let mut found: Vec<Deleted> = topics
        .map(|(id, copies)| {
            let at = copies.logs.values().filter_map(|log| log.deleted()).map(|at| at.0).min().unwrap_or(now);
            Deleted { id, copies, at, until: at.saturating_add(kept_ms) }
        })
        .filter(|topic| topic.until > now && topic.bytes() > 0)
        .collect();
    found.sort_by(|a, b| (&a.copies.topic, a.at).cmp(&(&b.copies.topic, b.at)));
    Ok(found)
}

/// Returns how long brokers retain deleted topics (ms), or 0 for Apache Kafka, which has no such config.
async fn kept_ms(admin: &Admin) -> Result<i64, Failure> {
    let Some(broker) = admin.client().metadata().brokers.keys().next().copied() else { return Ok(0) };
    let configs = admin.describe_configs(&ConfigResource::Broker(Some(broker))).await?;
    let kept = configs.into_iter().find(|config| config.name == KEPT).and_then(|config| config.value);
    Ok(kept.and_then(|kept| kept.parse().ok()).unwrap_or(0))
}

/// Lists the deleted topics that can be restored.
pub(super) async fn list(admin: &Admin, names: &[String], format: Format) -> Result<(), Failure> {
    let matches = crate::names::filter(names)?;
    let mut topics = deleted(admin).await?;
    topics.retain(|topic| matches(&topic.copies.topic));
    if topics.is_empty() {
        output::none(
            format,
            "no deleted topics can be restored: only topics in tiered storage can, for a limited time",
        );
        return Ok(());
    }
    if format == Format::Json {
        return topics.iter().try_for_each(|topic| {
            output::json(&json!({
                "topic": topic.copies.topic, "id": topic.id.to_string(), "partitions": topic.partitions(),
                "bytes": topic.bytes(), "deleted_ms": topic.at, "until_ms": topic.until,
            }))
        });
    }
    let row = |topic: &Deleted| {
        let (name, id) = (topic.copies.topic.clone(), topic.id.to_string());
        vec![
            name,
            id,
            topic.partitions().to_string(),
            size(topic.bytes()),
            format_millis(topic.at),
            format_millis(topic.until),
        ]
    };
    let rows: Vec<Vec<String>> = topics.iter().map(row).collect();
    output::table(&["TOPIC", "ID", "PARTITIONS", "SIZE", "DELETED", "UNTIL"], &rows)
}

/// Restores a deleted topic: the one with `id`, or else the most recently deleted one of that name.
pub(super) async fn run(admin: &Admin, name: &str, id: Option<Uuid>, format: Format) -> Result<(), Failure> {
    if !is_coming_back(admin, name).await? {
        make(admin, name, id).await?;
    }
    wait(admin, name).await?;
    let resource = ConfigResource::Topic(name.to_owned());
    admin.alter_configs(&resource, &BTreeMap::from([(Origin::CONFIG.to_owned(), None)])).await?;
    let back = admin.describe_topic(name).await?;
    let (partitions, bytes) = (back.partitions.len(), remote::sizes(admin.client(), &back).await?.values().sum());
    match format {
        Format::Json => {
            output::json(&json!({"topic": name, "id": back.id.to_string(), "partitions": partitions, "bytes": bytes}))
        }
        Format::Text => {
            output::line(format_args!("topic {name} is back with {partitions} partitions, {}", size(bytes)))
        }
    }
}

/// Returns whether an interrupted run of this command has already started restoring this topic. Fails if an ordinary
/// topic has the name.
async fn is_coming_back(admin: &Admin, name: &str) -> Result<bool, Failure> {
    let configs = match admin.describe_configs(&ConfigResource::Topic(name.to_owned())).await {
        Err(error) if error.code() == Some(types::ErrorCode::UnknownTopicOrPartition) => return Ok(false),
        configs => configs?,
    };
    let origin = configs.into_iter().find(|config| config.name == Origin::CONFIG).and_then(|config| config.value);
    if origin.is_none_or(|origin| origin.is_empty()) {
        return Err(Failure::said(format!(
            "there is a topic {name}: only a topic that is not there can be brought back, under its own name"
        )));
    }
    Ok(true)
}

/// Creates the topic that the deleted one is restored into.
async fn make(admin: &Admin, name: &str, id: Option<Uuid>) -> Result<(), Failure> {
    let is_meant = |topic: &Deleted| topic.copies.topic == name && id.is_none_or(|id| topic.id == id);
    let topic = deleted(admin).await?.into_iter().rfind(is_meant).ok_or_else(|| {
        Failure::said(format!(
            "no deleted topic {name} can be brought back: `thalweg topic list --deleted` shows those that can"
        ))
    })?;
    let origin = Origin { topic_id: topic.id, leader_epoch: topic.next_epoch() };
    let brokers = i16::try_from(admin.client().metadata().brokers.len()).unwrap_or(i16::MAX);
    let TopicDefinition { replicas, mut configs, .. } = topic.copies.blueprint.clone().unwrap_or_else(|| {
        tracing::warn!("the configs of {name} are unknown because Apache Kafka uploaded its records; set them again");
        TopicDefinition { partitions: 0, replicas: -1, configs: BTreeMap::new() }
    });
    configs.insert("remote.storage.enable".to_owned(), "true".to_owned());
    configs.insert(Origin::CONFIG.to_owned(), origin.to_string());
    let new = NewTopic {
        name: name.to_owned(),
        partitions: Some(topic.partitions()),
        replication_factor: Some(replicas),
        configs,
        ..NewTopic::default()
    };
    match admin.create_topic(&new, false).await {
        Err(error) if error.code() == Some(ErrorCode::InvalidReplicationFactor) && brokers < replicas => {
            tracing::warn!(
                "reducing the replication factor of {name} from {replicas} to {brokers}: not enough brokers"
            );
            admin.create_topic(&NewTopic { replication_factor: Some(brokers), ..new }, false).await?
        }
        made => made?,
    };
    Ok(())
}

/// Waits until every partition of the new topic is online, which means it has adopted the old topic's segments.
async fn wait(admin: &Admin, name: &str) -> Result<(), Failure> {
    for partition in admin.describe_topic(name).await?.partitions {
        let ready = admin.client().offset_range(name, partition.partition, Isolation::ReadUncommitted).await;
        ready.map_err(|error| {
            Failure::said(format!(
                "the records are still being restored ({error}); the restore continues, and you can rerun this \
                 command to wait for it"
            ))
        })?;
    }
    Ok(())
}
