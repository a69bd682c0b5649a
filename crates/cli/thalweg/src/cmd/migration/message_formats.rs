//! The preflight check for records in message format v0 or v1, with which a Thalweg node refuses to start.

use super::inventory::{ClusterInventory, NodeImplementation};
use super::preflight::PreflightFailure;
use cli_common::progress::Progress;
use client::{Admin, Error, TopicMetadata};
use std::collections::BTreeMap;
use types::ErrorCode;

/// Reads the oldest record of every replica on a Kafka node. Returns a failure for each node with a legacy format.
pub(super) async fn check(
    admin: &Admin,
    inventory: &ClusterInventory,
) -> Result<Vec<PreflightFailure>, Error> {
    let _progress = Progress::spinner("checking message formats".to_owned());

    let mut failures = BTreeMap::new();
    for topic in admin.list_topics().await? {
        match check_topic(admin, inventory, &topic, &mut failures).await {
            Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => eprintln!(
                "thalweg: cannot check the message format of topic {} without READ permission. Run `thalweg storage \
                 convert --dry-run` on each log directory instead",
                topic.name
            ),
            checked => checked?,
        }
    }

    Ok(failures.into_values().collect())
}

/// Adds a failure for each Kafka node that has none yet, and whose replica of `topic` starts with a legacy message.
async fn check_topic(
    admin: &Admin,
    inventory: &ClusterInventory,
    topic: &TopicMetadata,
    failures: &mut BTreeMap<i32, PreflightFailure>,
) -> Result<(), Error> {
    for partition in &topic.partitions {
        let index = partition.partition;

        for &node in &partition.replicas {
            // One example per node is enough, because the fix converts all of the node's log directories.
            let runs_kafka = inventory.node_runs(node, NodeImplementation::Kafka);
            if !runs_kafka || failures.contains_key(&node) {
                continue;
            }

            let version = admin_tools::oldest_message_format(admin, topic, index, node).await?;
            if let Some(version @ 0..2) = version {
                let example = format!("{}-{index}", topic.name);
                failures.insert(node, legacy_format_failure(node, version, &example));
            }
        }
    }

    Ok(())
}

fn legacy_format_failure(
    node: i32,
    version: impl std::fmt::Display,
    partition: &str,
) -> PreflightFailure {
    PreflightFailure {
        subject: format!("node {node}"),
        reason: format!(
            "has records in message format v{version}, which Thalweg does not serve, for example in {partition}"
        ),
        fix: "stop Kafka on that node, run `thalweg storage convert` on each of its log directories, and start Kafka \
              again. All records and offsets are kept"
            .to_owned(),
    }
}
