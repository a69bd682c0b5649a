//! Finds out whether a materialized view can be computed again.
//!
//! A view reflects every record that it has read, so once a source has deleted some, the view is their only trace.

use crate::error::Error;
use crate::stored_state::StoredQuery;
use crate::topics::has_committed_records;
use client::{Admin, Client, Isolation, TopicMetadata};
use std::collections::BTreeMap;
use std::time::Duration;

/// The ListOffsets timestamp for the start of a log.
const EARLIEST_TIMESTAMP: i64 = -2;

/// How long to wait for the sources. An offline partition must not keep a view from being dropped.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the sum of the log start offsets of each of `topics` that has already deleted records.
pub(crate) async fn deleted_offsets(
    client: &Client,
    topics: &[String],
) -> Result<BTreeMap<String, i64>, Error> {
    let mut sums = BTreeMap::new();

    for name in topics {
        let topic = client.refresh_topic(name, false).await?;
        sums.insert(name.clone(), sum_start_offsets(client, &topic).await?);
    }

    sums.retain(|_, sum| *sum > 0);
    Ok(sums)
}

/// Returns why deleting the topic of `view` may lose what cannot be computed again, or `None` if it cannot.
pub(crate) async fn loss_by_dropping(client: &Client, view: &StoredQuery) -> Option<String> {
    let find = async {
        let Some(reason) = find_missing_input(client, view).await? else {
            return Ok(None);
        };

        let metadata = client.refresh_topics(&[&view.topic]).await?;
        let has_rows = match metadata.topics.get(&view.topic) {
            Some(topic) => has_committed_records(client, topic).await?,
            None => false,
        };
        Ok::<_, Error>(has_rows.then_some(reason))
    };

    match tokio::time::timeout(LOOKUP_TIMEOUT, find).await {
        Ok(Ok(reason)) => reason,
        Ok(Err(error)) => Some(format!("its topics cannot be checked ({error})")),
        Err(_) => Some("its topics cannot be checked (timed out)".to_owned()),
    }
}

/// Returns which source of `view` lacks records that it had when the view was created or got later, if any does.
pub(crate) async fn find_missing_input(
    client: &Client,
    view: &StoredQuery,
) -> Result<Option<String>, Error> {
    let names = Vec::from_iter(view.source_topics().iter().map(String::as_str));
    let metadata = client.refresh_topics(&names).await?;

    for name in names {
        let topic = metadata.topics.get(name);
        let Some(topic) = topic.filter(|topic| !view.is_replaced(topic)) else {
            return Ok(Some(format!("topic {name} was deleted")));
        };

        let deleted_before = view.deleted_offsets.get(name).copied().unwrap_or(0);
        let has_deleted = sum_start_offsets(client, topic).await? > deleted_before;
        if has_deleted && !is_only_compacted(client, name).await? {
            let reason = format!("topic {name} has deleted records since the view was created");
            return Ok(Some(reason));
        }
    }

    Ok(None)
}

async fn sum_start_offsets(client: &Client, topic: &TopicMetadata) -> Result<i64, Error> {
    let partitions = topic.partitions.iter();
    let keys = Vec::from_iter(partitions.map(|partition| (&*topic.name, partition.partition)));

    let starts = client
        .list_offsets(&keys, EARLIEST_TIMESTAMP, Isolation::ReadUncommitted)
        .await?;
    Ok(starts.into_values().fold(0, i64::saturating_add))
}

/// Returns whether a topic keeps the last record of every key. The user may not be allowed to find out.
async fn is_only_compacted(client: &Client, topic: &str) -> Result<bool, Error> {
    let policies = Admin::new(client.clone())
        .describe_topic_config(&[topic], "cleanup.policy")
        .await?;

    Ok(policies
        .get(topic)
        .is_some_and(|policy| policy == "compact"))
}
