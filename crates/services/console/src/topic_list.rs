//! One page of the list of topics, with totals for all topics.
//!
//! Only the metadata is required. If sizes, rates, cleanup policies or consumers cannot be loaded, their values are
//! null and `warnings` gives the reason.

use crate::caller::Caller;
use crate::group_list::{self, GroupSnapshot, TopicConsumer};
use crate::listing::{ListRequest, MAX_CACHED_AGE, SortKey};
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::topics::is_internal_topic;
use crate::{LATEST_TIMESTAMP, UserContext};
use client::{Isolation, TopicMetadata};
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::OnceLock;
use tokio::time::Instant;

/// The maximum number of topics in one DescribeConfigs request.
const MAX_TOPICS_PER_DESCRIBE: usize = 1000;
/// The number of consumer groups that a row names.
const MAX_NAMED_CONSUMERS: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Column {
    Name,
    Partitions,
    Replicas,
    CleanupPolicy,
    Size,
    RecordsIn,
    Consumers,
    Health,
}

const COLUMNS: [(&str, Column); 8] = [
    ("name", Column::Name),
    ("partitions", Column::Partitions),
    ("replicas", Column::Replicas),
    ("cleanup_policy", Column::CleanupPolicy),
    ("size", Column::Size),
    ("records_in", Column::RecordsIn),
    ("consumers", Column::Consumers),
    ("health", Column::Health),
];

/// All topics that a user can see, sorted by name.
pub(crate) struct TopicSnapshot {
    topics: Vec<TopicRow>,
    size_warning: Option<String>,
}

struct TopicRow {
    name: String,
    lowercase_name: String,
    is_internal: bool,
    partitions: usize,
    replicas: usize,
    under_replicated: usize,
    offline: usize,
    /// The size in bytes of the largest replica of each partition, summed over the partitions.
    size: Option<i64>,
    /// The cleanup policy, loaded when first needed. `None` if the user cannot describe the topic's configs.
    cleanup_policy: OnceLock<Option<String>>,
}

impl TopicRow {
    fn new(topic: &TopicMetadata, size: Option<i64>) -> TopicRow {
        let partitions = &topic.partitions;
        TopicRow {
            name: topic.name.clone(),
            lowercase_name: topic.name.to_lowercase(),
            is_internal: is_internal_topic(&topic.name),
            partitions: partitions.len(),
            replicas: partitions
                .iter()
                .map(|one| one.replicas.len())
                .min()
                .unwrap_or(0),
            under_replicated: partitions
                .iter()
                .filter(|one| one.isr.len() < one.replicas.len())
                .count(),
            offline: partitions.iter().filter(|one| one.leader < 0).count(),
            size,
            cleanup_policy: OnceLock::new(),
        }
    }

    fn cleanup_policy(&self) -> Option<&str> {
        self.cleanup_policy.get()?.as_deref()
    }
}

/// The progress of each topic whose partitions all have a leader.
pub(crate) struct RecordRates(BTreeMap<String, TopicProgress>);

struct TopicProgress {
    /// The sum of the log end offsets.
    end: i64,
    /// Offsets per second since the previous snapshot, if there was one.
    per_second: Option<f64>,
}

/// The values of a row that come from other snapshots.
struct Activity<'a> {
    rates: Option<&'a RecordRates>,
    groups: Option<&'a GroupSnapshot>,
}

impl Activity<'_> {
    fn rate(&self, topic: &TopicRow) -> Option<f64> {
        self.rates?.0.get(&topic.name)?.per_second
    }

    fn consumers(&self, topic: &TopicRow) -> Option<&[TopicConsumer]> {
        Some(
            self.groups?
                .consumers
                .get(&topic.name)
                .map_or(&[], Vec::as_slice),
        )
    }

    fn sort_key<'t>(&self, topic: &'t TopicRow, column: Column) -> Option<SortKey<'t>> {
        let number = |count: usize| Some(SortKey::Number(count as f64));
        match column {
            Column::Name => Some(SortKey::Text(&topic.lowercase_name)),
            Column::Partitions => number(topic.partitions),
            Column::Replicas => number(topic.replicas),
            Column::CleanupPolicy => topic.cleanup_policy().map(SortKey::Text),
            Column::Size => topic.size.map(|bytes| SortKey::Number(bytes as f64)),
            Column::RecordsIn => self.rate(topic).map(SortKey::Number),
            Column::Consumers => number(self.consumers(topic)?.len()),
            // One offline partition is worse than any number of under-replicated ones.
            Column::Health => Some(SortKey::Number(
                topic.offline as f64 * 1e9 + topic.under_replicated as f64,
            )),
        }
    }

    fn row_json(&self, topic: &TopicRow) -> Value {
        let consumers = self.consumers(topic);
        let named = consumers.into_iter().flatten().take(MAX_NAMED_CONSUMERS);
        let named =
            named.map(|one| json!({"id": one.id, "records": one.records, "is_upper_bound": one.is_upper_bound}));
        json!({
            "name": topic.name, "is_internal": topic.is_internal, "partitions": topic.partitions,
            "replicas": topic.replicas, "under_replicated": topic.under_replicated, "offline": topic.offline,
            "cleanup_policy": topic.cleanup_policy(), "size": topic.size, "records_in": self.rate(topic),
            "consumers": named.collect::<Vec<_>>(), "consumer_count": consumers.map(<[_]>::len),
        })
    }

    fn summary(&self, topics: &[&TopicRow]) -> Value {
        let sum =
            |count: fn(&TopicRow) -> usize| topics.iter().map(|topic| count(topic)).sum::<usize>();
        json!({
            "topics": topics.len(),
            "partitions": sum(|topic| topic.partitions),
            "under_replicated": sum(|topic| topic.under_replicated),
            "offline": sum(|topic| topic.offline),
            "size": topics.iter().filter_map(|topic| topic.size).reduce(i64::saturating_add),
            "records_in": topics.iter().filter_map(|topic| self.rate(topic)).reduce(|a, b| a + b),
        })
    }
}

pub(crate) async fn list_topics(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    let request = ListRequest::parse(&query, &COLUMNS)?;
    let oldest = ctx.snapshot_expiry.oldest_usable(request.max_age());
    let (snapshot, groups) = tokio::join!(
        ctx.topic_snapshot.get(oldest, load(&ctx)),
        group_list::snapshot(&ctx, oldest)
    );
    let snapshot = snapshot?;
    // A rate needs two samples, so waiting for the first one would only delay the page.
    let rates = match request.accepts_cached {
        true => Ok(ctx.record_rates.peek(oldest)),
        false => ctx
            .record_rates
            .get(oldest, load_rates(&ctx))
            .await
            .map(Some),
    };
    let activity = Activity {
        rates: rates
            .as_ref()
            .ok()
            .and_then(Option::as_ref)
            .map(|rates| &rates.value),
        groups: groups.as_ref().ok().map(|groups| &groups.value),
    };
    let all = &snapshot.value.topics;
    let shown: Vec<&TopicRow> = all
        .iter()
        .filter(|topic| request.shows(topic.is_internal))
        .collect();
    let matching: Vec<&TopicRow> = shown
        .iter()
        .copied()
        .filter(|one| request.matches(&one.lowercase_name))
        .collect();
    if request.sort == Column::CleanupPolicy {
        load_cleanup_policies(&ctx, &matching).await?;
    }
    let page = request.page(&matching, |topic| activity.sort_key(topic, request.sort));
    let policies = load_cleanup_policies(&ctx, &page).await;
    let failures = [
        ("Consumer groups", groups.as_ref().err()),
        ("Record rates", rates.as_ref().err()),
        ("Cleanup policies", policies.as_ref().err()),
    ];
    let warnings =
        failures.map(|(what, error)| Some(format!("{what} are unavailable: {}", error?.message())));
    Ok(ok_json_response(&json!({
        "total": matching.len(),
        "rows": page.iter().map(|topic| activity.row_json(topic)).collect::<Vec<_>>(),
        "summary": activity.summary(&shown),
        "internal": all.iter().filter(|topic| topic.is_internal).count(),
        "warnings": warnings.iter().chain([&snapshot.value.size_warning]).flatten().collect::<Vec<_>>(),
        "age_ms": snapshot.at.elapsed().as_millis(),
    })))
}

/// Renews the user's snapshots in the background before they expire, because the lists are likely to be opened next.
pub(crate) fn prefetch(ctx: &Arc<UserContext>) {
    let ctx = Arc::clone(ctx);
    tokio::task::spawn_local(async move {
        let oldest = ctx.snapshot_expiry.oldest_usable(MAX_CACHED_AGE / 2);
        let topics = ctx.topic_snapshot.get(oldest, load(&ctx)).await.map(drop);
        let groups = group_list::snapshot(&ctx, oldest).await.map(drop);
        let rates = ctx
            .record_rates
            .get(oldest, load_rates(&ctx))
            .await
            .map(drop);
        // A list repeats a failed load when it is opened, and shows the error then.
        if let Err(failure) = topics.and(groups).and(rates) {
            tracing::debug!(
                reason = failure.message(),
                "failed to prefetch the lists of topics and groups"
            );
        }
    });
}

async fn load(ctx: &UserContext) -> Result<TopicSnapshot, HttpError> {
    let metadata = ctx.client.refresh_all().await?;
    let responses = join_all(
        metadata
            .brokers
            .keys()
            .map(|broker| ctx.admin.describe_log_dirs(*broker)),
    )
    .await;
    let (mut dirs, mut size_warning) = (Vec::new(), None);
    for response in responses {
        match response.map_err(HttpError::from) {
            Ok(found) => dirs.extend(found),
            Err(error) if error.status() == 403 => {
                size_warning =
                    Some("Sizes require the Describe permission on the cluster.".to_owned());
            }
            Err(error) => {
                size_warning = Some(format!("Sizes may be incomplete: {}", error.message()))
            }
        }
    }
    let mut largest: BTreeMap<(&str, i32), i64> = BTreeMap::new();
    for replica in dirs
        .iter()
        .flat_map(|dir| &dir.replicas)
        .filter(|replica| !replica.is_future)
    {
        let bytes = largest
            .entry((&replica.topic, replica.partition))
            .or_default();
        *bytes = replica.size_bytes.max(*bytes);
    }
    let row = |topic: &TopicMetadata| {
        let sizes = topic
            .partitions
            .iter()
            .filter_map(|one| largest.get(&(topic.name.as_str(), one.partition)));
        TopicRow::new(topic, sizes.copied().reduce(i64::saturating_add))
    };
    Ok(TopicSnapshot {
        topics: metadata.topics.values().map(row).collect(),
        size_warning,
    })
}

/// Samples the log end offsets of the topics in the client's metadata, and compares them with the previous sample.
async fn load_rates(ctx: &UserContext) -> Result<RecordRates, HttpError> {
    let now = Instant::now();
    let previous = ctx.record_rates.peek(now.checked_sub(MAX_CACHED_AGE));
    let metadata = ctx.client.metadata();
    let online = metadata
        .topics
        .values()
        .filter(|topic| topic.partitions.iter().all(|one| one.leader >= 0));
    let partitions = online.flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|one| (topic.name.as_str(), one.partition))
    });
    let partitions: Vec<(&str, i32)> = partitions.collect();
    let mut ends: BTreeMap<&str, i64> = BTreeMap::new();
    for ((topic, _), end) in ctx
        .client
        .list_offsets(&partitions, LATEST_TIMESTAMP, Isolation::ReadUncommitted)
        .await?
    {
        let sum = ends.entry(topic).or_default();
        *sum = sum.saturating_add(end);
    }
    let rate = |topic: &str, end: i64| {
        let previous = previous.as_ref()?;
        let (added, seconds) = (
            end - previous.value.0.get(topic)?.end,
            (now - previous.at).as_secs_f64(),
        );
        // Offsets decrease if the topic was re-created.
        (added >= 0 && seconds > 0.0).then(|| added as f64 / seconds)
    };
    let progress = |(topic, end): (&str, i64)| {
        (
            topic.to_owned(),
            TopicProgress {
                end,
                per_second: rate(topic, end),
            },
        )
    };
    Ok(RecordRates(ends.into_iter().map(progress).collect()))
}

async fn load_cleanup_policies(ctx: &UserContext, topics: &[&TopicRow]) -> Result<(), HttpError> {
    let missing: Vec<&TopicRow> = topics
        .iter()
        .copied()
        .filter(|one| one.cleanup_policy.get().is_none())
        .collect();
    for batch in missing.chunks(MAX_TOPICS_PER_DESCRIBE) {
        let names: Vec<&str> = batch.iter().map(|topic| topic.name.as_str()).collect();
        let mut policies = ctx
            .admin
            .describe_topic_config(&names, "cleanup.policy")
            .await?;
        for topic in batch {
            topic
                .cleanup_policy
                .get_or_init(|| policies.remove(&topic.name));
        }
    }
    Ok(())
}
