//! One page of the list of topics, with totals for all topics.
//!
//! Only the metadata is required. If sizes, rates, cleanup policies or consumers cannot be loaded, their values are
//! null and `warnings` gives the reason.

use crate::caller::Caller;
use crate::group_list;
use crate::listing::{ListPage, ListRequest, MAX_CACHED_AGE, Snapshot, SortKey};
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::snapshots::{
    GroupSnapshot, RecordRates, TopicConsumer, TopicProgress, TopicRow, TopicSnapshot,
};
use crate::topics::{ReplicationSummary, is_internal_topic};
use crate::{LATEST_TIMESTAMP, UserContext};
use client::{Isolation, LogDirDescription, TopicMetadata};
use futures_util::future::join_all;
use serde::Serialize;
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

impl TopicRow {
    fn new(topic: &TopicMetadata, size: Option<i64>) -> TopicRow {
        let replication = ReplicationSummary::new(topic);

        TopicRow {
            name: topic.name.clone(),
            lowercase_name: topic.name.to_lowercase(),
            is_internal: is_internal_topic(&topic.name),
            partitions: topic.partitions.len(),
            replicas: replication.min_replicas,
            under_replicated: replication.under_replicated,
            offline: replication.offline,
            size,
            cleanup_policy: OnceLock::new(),
        }
    }

    fn cleanup_policy(&self) -> Option<&str> {
        self.cleanup_policy.get()?.as_deref()
    }
}

#[derive(Serialize)]
struct TopicRowView<'a> {
    name: &'a str,
    is_internal: bool,
    partitions: usize,
    replicas: usize,
    under_replicated: usize,
    offline: usize,
    cleanup_policy: Option<&'a str>,
    size: Option<i64>,
    records_in: Option<f64>,
    /// The groups with the most lag.
    consumers: Vec<&'a TopicConsumer>,
    consumer_count: Option<usize>,
}

#[derive(Serialize)]
struct TopicTotals {
    topics: usize,
    partitions: usize,
    under_replicated: usize,
    offline: usize,
    size: Option<i64>,
    records_in: Option<f64>,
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

    fn row_view<'a>(&'a self, topic: &'a TopicRow) -> TopicRowView<'a> {
        let consumers = self.consumers(topic);
        let named = consumers.into_iter().flatten().take(MAX_NAMED_CONSUMERS);

        TopicRowView {
            name: &topic.name,
            is_internal: topic.is_internal,
            partitions: topic.partitions,
            replicas: topic.replicas,
            under_replicated: topic.under_replicated,
            offline: topic.offline,
            cleanup_policy: topic.cleanup_policy(),
            size: topic.size,
            records_in: self.rate(topic),
            consumers: named.collect(),
            consumer_count: consumers.map(<[_]>::len),
        }
    }

    fn totals(&self, topics: &[&TopicRow]) -> TopicTotals {
        let sizes = topics.iter().filter_map(|topic| topic.size);
        let rates = topics.iter().filter_map(|topic| self.rate(topic));

        TopicTotals {
            topics: topics.len(),
            partitions: topics.iter().map(|topic| topic.partitions).sum(),
            under_replicated: topics.iter().map(|topic| topic.under_replicated).sum(),
            offline: topics.iter().map(|topic| topic.offline).sum(),
            size: sizes.reduce(i64::saturating_add),
            records_in: rates.reduce(|sum, rate| sum + rate),
        }
    }
}

/// Responds with one page of the topics that match the query, and with totals that ignore its search text.
pub(crate) async fn list_topics(Caller { ctx, .. }: Caller, query: Query) -> HandlerResult {
    let request = ListRequest::parse(&query, &COLUMNS)?;
    let oldest = ctx.snapshot_expiry.oldest_usable(request.max_age());

    let (snapshot, groups) = tokio::join!(
        ctx.topic_snapshot.get(oldest, load(&ctx)),
        group_list::snapshot(&ctx, oldest)
    );
    let snapshot = snapshot?;
    let rates = rates_for_request(&ctx, &request, oldest).await;

    let mut warnings = Vec::new();
    let groups = ok_or_warn(groups, "Consumer groups", &mut warnings);
    let rates = ok_or_warn(rates, "Record rates", &mut warnings).flatten();
    let activity = Activity {
        rates: rates.as_ref().map(|rates| &rates.value),
        groups: groups.as_ref().map(|groups| &groups.value),
    };

    let all = &snapshot.value.topics;
    let (shown, matching) = filter_topics(all, &request);

    // Sorting by policy needs the policy of every matching topic, so a failure is an error here. For
    // the page alone, it is only a warning.
    if request.sort == Column::CleanupPolicy {
        load_cleanup_policies(&ctx, &matching).await?;
    }
    let page = request.page(&matching, |topic| activity.sort_key(topic, request.sort));
    let policies = load_cleanup_policies(&ctx, &page).await;
    ok_or_warn(policies, "Cleanup policies", &mut warnings);
    warnings.extend(snapshot.value.size_warning.clone());

    Ok(ok_json_response(&ListPage {
        total: matching.len(),
        rows: page.iter().map(|topic| activity.row_view(topic)).collect(),
        summary: activity.totals(&shown),
        internal: all.iter().filter(|topic| topic.is_internal).count(),
        warnings,
        age_ms: snapshot.at.elapsed().as_millis(),
    }))
}

/// Returns the topics that the request shows, and those of them that also match its search text.
fn filter_topics<'t>(
    all: &'t [TopicRow],
    request: &ListRequest<Column>,
) -> (Vec<&'t TopicRow>, Vec<&'t TopicRow>) {
    let shown: Vec<&TopicRow> = all
        .iter()
        .filter(|topic| request.shows(topic.is_internal))
        .collect();
    let matching: Vec<&TopicRow> = shown
        .iter()
        .copied()
        .filter(|topic| request.matches(&topic.lowercase_name))
        .collect();

    (shown, matching)
}

/// Returns record rates sampled no earlier than `oldest`. A request that accepts cached data never loads them.
async fn rates_for_request(
    ctx: &UserContext,
    request: &ListRequest<Column>,
    oldest: Option<Instant>,
) -> Result<Option<Arc<Snapshot<RecordRates>>>, HttpError> {
    // A rate needs two samples, so waiting for the first one would only delay the page.
    if request.accepts_cached {
        return Ok(ctx.record_rates.peek(oldest));
    }

    let rates = ctx.record_rates.get(oldest, load_rates(ctx)).await?;
    Ok(Some(rates))
}

/// Returns the loaded value, or adds a warning that `what` is unavailable.
fn ok_or_warn<T>(
    loaded: Result<T, HttpError>,
    what: &str,
    warnings: &mut Vec<String>,
) -> Option<T> {
    if let Err(error) = &loaded {
        warnings.push(format!("{what} are unavailable: {}", error.message()));
    }
    loaded.ok()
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

/// Loads all topics with their sizes. A broker that does not report its sizes only causes a warning.
async fn load(ctx: &UserContext) -> Result<TopicSnapshot, HttpError> {
    let metadata = ctx.client.refresh_all().await?;
    let brokers: Vec<i32> = metadata.brokers.keys().copied().collect();
    let (dirs, size_warning) = describe_log_dirs(ctx, &brokers).await;

    let partition_sizes = largest_replica_sizes(&dirs);
    let mut topics = Vec::new();
    for topic in metadata.topics.values() {
        let sizes = topic.partitions.iter().filter_map(|partition| {
            partition_sizes.get(&(topic.name.as_str(), partition.partition))
        });
        let size = sizes.copied().reduce(i64::saturating_add);
        topics.push(TopicRow::new(topic, size));
    }

    Ok(TopicSnapshot {
        topics,
        size_warning,
    })
}

/// Returns the log directories of those `brokers` that report them, and a warning about the last one that fails.
async fn describe_log_dirs(
    ctx: &UserContext,
    brokers: &[i32],
) -> (Vec<LogDirDescription>, Option<String>) {
    let requests = brokers
        .iter()
        .map(|broker| ctx.admin.describe_log_dirs(*broker));
    let responses = join_all(requests).await;

    let mut dirs = Vec::new();
    let mut size_warning = None;
    for response in responses {
        match response.map_err(HttpError::from) {
            Ok(broker_dirs) => dirs.extend(broker_dirs),
            Err(error) if error.status() == 403 => {
                size_warning =
                    Some("Sizes require the Describe permission on the cluster.".to_owned());
            }
            Err(error) => {
                size_warning = Some(format!("Sizes may be incomplete: {}", error.message()))
            }
        }
    }

    (dirs, size_warning)
}

/// Returns the size in bytes of each partition's largest replica.
fn largest_replica_sizes(dirs: &[LogDirDescription]) -> BTreeMap<(&str, i32), i64> {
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
    largest
}

/// Samples the log end offsets of the topics in the client's metadata, and compares them with the previous sample.
async fn load_rates(ctx: &UserContext) -> Result<RecordRates, HttpError> {
    let now = Instant::now();
    let previous = ctx.record_rates.peek(now.checked_sub(MAX_CACHED_AGE));
    let ends = sum_end_offsets(ctx).await?;

    let mut rates = BTreeMap::new();
    for (topic, end) in ends {
        let per_second = previous
            .as_ref()
            .and_then(|previous| rate_since(previous, &topic, end, now));
        rates.insert(topic, TopicProgress { end, per_second });
    }
    Ok(RecordRates(rates))
}

/// Returns the sum of the log end offsets of each topic whose partitions all have a leader.
async fn sum_end_offsets(ctx: &UserContext) -> Result<BTreeMap<String, i64>, HttpError> {
    let metadata = ctx.client.metadata();
    let mut partitions = Vec::new();
    for topic in metadata.topics.values() {
        // A sum that lacks a partition would distort the record rate that is computed from it.
        let is_online = topic
            .partitions
            .iter()
            .all(|partition| partition.leader >= 0);
        if is_online {
            let indexes = topic.partitions.iter().map(|partition| partition.partition);
            partitions.extend(indexes.map(|index| (topic.name.as_str(), index)));
        }
    }

    let ends = ctx
        .client
        .list_offsets(&partitions, LATEST_TIMESTAMP, Isolation::ReadUncommitted)
        .await?;

    let mut sums: BTreeMap<&str, i64> = BTreeMap::new();
    for ((topic, _), end) in ends {
        let sum = sums.entry(topic).or_default();
        *sum = sum.saturating_add(end);
    }
    Ok(sums
        .into_iter()
        .map(|(topic, sum)| (topic.to_owned(), sum))
        .collect())
}

/// Returns the offsets per second by which a topic has grown to `end` since the `previous` snapshot.
fn rate_since(
    previous: &Snapshot<RecordRates>,
    topic: &str,
    end: i64,
    now: Instant,
) -> Option<f64> {
    let RecordRates(previous_topics) = &previous.value;
    let added = end - previous_topics.get(topic)?.end;
    let seconds = (now - previous.at).as_secs_f64();

    // Offsets decrease if the topic was re-created.
    (added >= 0 && seconds > 0.0).then(|| added as f64 / seconds)
}

/// Returns the cleanup policies of those `topics` whose configs the user may describe. The others are not requested,
/// because each denial would be a line in the audit log for as long as the list is open.
async fn describe_cleanup_policies(
    ctx: &UserContext,
    topics: Vec<&str>,
) -> Result<BTreeMap<String, String>, client::Error> {
    let permissions = ctx.admin.topic_authorized_operations(&topics).await?;

    let mut permitted = Vec::new();
    for (topic, operations) in topics.into_iter().zip(permissions) {
        if operations.allow(authorizer::Operation::DescribeConfigs) {
            permitted.push(topic);
        }
    }
    if permitted.is_empty() {
        return Ok(BTreeMap::new());
    }

    ctx.admin
        .describe_topic_config(&permitted, "cleanup.policy")
        .await
}

/// Loads the cleanup policies of those `topics` that lack one.
async fn load_cleanup_policies(ctx: &UserContext, topics: &[&TopicRow]) -> Result<(), HttpError> {
    let missing: Vec<&TopicRow> = topics
        .iter()
        .copied()
        .filter(|topic| topic.cleanup_policy.get().is_none())
        .collect();

    for batch in missing.chunks(MAX_TOPICS_PER_DESCRIBE) {
        let names: Vec<&str> = batch.iter().map(|topic| topic.name.as_str()).collect();
        let mut policies = describe_cleanup_policies(ctx, names).await?;

        for topic in batch {
            topic
                .cleanup_policy
                .get_or_init(|| policies.remove(&topic.name));
        }
    }

    Ok(())
}
