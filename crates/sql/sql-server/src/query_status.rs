//! The cluster-wide status of persistent queries: their errors and their counts of skipped records.
//!
//! Each engine runs some of a query's tasks. It writes what it has seen to a compacted topic, with the key
//! `ENGINE/QUERY`, and reads the records of all engines. Every node therefore reports the same status: a query has
//! failed if it has failed on any engine, and its counts are the sums over all engines.
//!
//! An engine that is gone cannot withdraw its error, so errors are written again periodically and expire otherwise.

use crate::query_runner::{LocalQueryStatus, QueryState};
use crate::time::now_millis;
use client::{
    Client, PartitionRecords, Producer, ProducerOptions, ProducerRecord, ReplayState, StateTopic,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use streams_dsl::{SkipCounters, SkipCounts, SkipReason};

const STATUS_TOPIC: &str = "_thalweg_sql_status";
/// How often an engine checks whether the status of its queries has changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often an unchanged error is written again.
const ERROR_REFRESH_MS: i64 = 20_000;
/// The age after which an error is ignored, and after which any engine deletes a record of a terminated query.
const EXPIRY_MS: i64 = 60_000;
const ERROR_CHARS_MAX: usize = 2_000;
/// The minimum time between two log lines with the counts of one query.
const LOG_INTERVAL_MS: i64 = 60_000;

/// The status of one query on one engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct StatusRecord {
    error: Option<String>,
    /// The counts by [`SkipReason::name`], since the query was created.
    skipped: BTreeMap<String, u64>,
    /// The time of writing, in milliseconds since the Unix epoch.
    written_ms: i64,
}

impl StatusRecord {
    fn counts(&self) -> SkipCounts {
        let mut counts = SkipCounts::default();
        for reason in SkipReason::ALL {
            counts.add(
                reason,
                self.skipped.get(reason.name()).copied().unwrap_or(0),
            );
        }
        counts
    }

    fn age_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.written_ms)
    }
}

/// The key and value of a record to write. A value of `None` is a tombstone.
type StatusUpdate = (String, Option<StatusRecord>);

/// The contents of the status topic, by query ID and then by engine ID.
#[derive(Default)]
pub(crate) struct ClusterQueryStatus(Mutex<BTreeMap<String, BTreeMap<String, StatusRecord>>>);

impl ClusterQueryStatus {
    /// Returns the error of a query, if it has failed on any engine.
    pub(crate) fn error(&self, query: &str, now_ms: i64) -> Option<String> {
        let queries = self.0.lock();
        let current = queries
            .get(query)?
            .values()
            .filter(|record| record.age_ms(now_ms) < EXPIRY_MS);
        current
            .filter_map(|record| record.error.as_ref())
            .min()
            .cloned()
    }

    /// Returns the records that a query has skipped on all engines.
    pub(crate) fn skipped(&self, query: &str) -> SkipCounts {
        let mut total = SkipCounts::default();
        if let Some(engines) = self.0.lock().get(query) {
            for record in engines.values() {
                total.merge(&record.counts());
            }
        }
        total
    }

    fn update(&self, key: &str, record: Option<StatusRecord>) {
        let Some((engine, query)) = key.split_once('/') else {
            return;
        };
        let mut queries = self.0.lock();
        let engines = queries.entry(query.to_owned()).or_default();
        match record {
            Some(record) => engines.insert(engine.to_owned(), record),
            None => engines.remove(engine),
        };
        if engines.is_empty() {
            queries.remove(query);
        }
    }
}

impl ReplayState for ClusterQueryStatus {
    fn reset(&self) {
        self.0.lock().clear();
    }

    fn apply(&self, records: &PartitionRecords) -> Result<BTreeSet<i64>, client::Error> {
        records.for_each(&mut |record| {
            let key = String::from_utf8_lossy(record.key.unwrap_or_default());
            let parsed = record.value.map(serde_json::from_slice::<StatusRecord>);
            match parsed.transpose() {
                Ok(status) => self.update(&key, status),
                Err(error) => {
                    tracing::warn!(%error, "skipping offset {} of {STATUS_TOPIC}", record.offset.0)
                }
            }
            ControlFlow::Continue(())
        })?;
        // The offsets are needed only by transactional writers.
        Ok(BTreeSet::new())
    }
}

/// An engine's own status of one query.
struct OwnStatus {
    /// The counters of the running query. They start from zero when the query is replaced or the engine restarts.
    counters: Arc<SkipCounters>,
    /// The counts from before `counters` were created.
    earlier: SkipCounts,
    written: StatusRecord,
    /// The counts that were last logged.
    logged_counts: SkipCounts,
    /// The time of that log line, in milliseconds since the Unix epoch.
    logged_ms: i64,
}

impl OwnStatus {
    /// Continues from `written`, the record that this engine last wrote for the query.
    fn new(counters: Arc<SkipCounters>, written: StatusRecord) -> OwnStatus {
        let earlier = written.counts();
        OwnStatus {
            counters,
            earlier,
            written,
            logged_counts: earlier,
            logged_ms: 0,
        }
    }

    fn counts(&self) -> SkipCounts {
        let mut counts = self.counters.counts();
        counts.merge(&self.earlier);
        counts
    }
}

/// Writes the status of this engine's queries.
pub(crate) struct StatusReporter {
    engine: String,
    queries: BTreeMap<String, OwnStatus>,
}

impl StatusReporter {
    /// Creates a reporter. `engine` must identify this engine across restarts and must not contain a slash.
    pub(crate) fn new(engine: String) -> StatusReporter {
        StatusReporter {
            engine,
            queries: BTreeMap::new(),
        }
    }

    /// Reads the status topic into `cluster` and writes this engine's status, indefinitely. `local` returns the status
    /// of all persistent queries in this engine, or `None` while they are not known yet.
    pub(crate) async fn run(
        mut self,
        client: Client,
        cluster: &ClusterQueryStatus,
        local: impl Fn() -> Option<BTreeMap<String, LocalQueryStatus>>,
    ) {
        let topic = StateTopic::new(client.clone(), STATUS_TOPIC);
        let position = topic.watch_position();

        let report = async {
            let mut producer = None;
            let mut pending = BTreeMap::new();
            loop {
                tokio::time::sleep(REPORT_INTERVAL).await;

                // The counts continue from those in the topic, so it must have been read first.
                let is_loaded = *position.borrow() >= 0;
                if let Some(local) = local()
                    && is_loaded
                {
                    pending.extend(self.updates(cluster, &local, now_millis()));
                    flush_updates(&client, &mut producer, &mut pending).await;
                }
            }
        };

        tokio::select! {
            () = topic.replay_forever(cluster) => {}
            () = report => {}
        }
    }

    /// Returns the records that bring the topic up to date: the changed status of `local` queries, and tombstones for
    /// other queries whose records are this engine's own or have expired.
    fn updates(
        &mut self,
        cluster: &ClusterQueryStatus,
        local: &BTreeMap<String, LocalQueryStatus>,
        now_ms: i64,
    ) -> Vec<StatusUpdate> {
        let in_topic = cluster.0.lock();
        self.queries.retain(|id, _| local.contains_key(id));

        let mut updates = Vec::new();
        for (id, status) in local {
            let own = self.queries.entry(id.clone()).or_insert_with(|| {
                let written = in_topic
                    .get(id)
                    .and_then(|engines| engines.get(&self.engine));
                OwnStatus::new(
                    Arc::clone(&status.skipped),
                    written.cloned().unwrap_or_default(),
                )
            });
            if let Some(record) = next_record(id, own, status, now_ms) {
                updates.push((format!("{}/{id}", self.engine), Some(record)));
            }
        }

        // Another engine's recent record may belong to a query that this engine has not learned of yet.
        for (id, engines) in in_topic.iter().filter(|(id, _)| !local.contains_key(*id)) {
            for (engine, record) in engines {
                if *engine == self.engine || record.age_ms(now_ms) >= EXPIRY_MS {
                    updates.push((format!("{engine}/{id}"), None));
                }
            }
        }
        updates
    }
}

/// Updates `own` from the query's current `status`, and returns the record to write, if one is due.
fn next_record(
    id: &str,
    own: &mut OwnStatus,
    status: &LocalQueryStatus,
    now_ms: i64,
) -> Option<StatusRecord> {
    let has_restarted = !Arc::ptr_eq(&own.counters, &status.skipped);
    if has_restarted {
        own.earlier = own.counts();
        own.counters = Arc::clone(&status.skipped);
    }

    let counts = own.counts();
    log_skipped_records(id, own, now_ms);

    let error: Option<String> = match &*status.state.borrow() {
        QueryState::Failed(error) => Some(error.chars().take(ERROR_CHARS_MAX).collect()),
        _ if status.is_on_probation.load(Ordering::Relaxed) => own.written.error.clone(),
        QueryState::Running | QueryState::Paused | QueryState::ReadOnly(_) => None,
    };
    // Errors expire, because an engine that is gone cannot withdraw them. A current one is written again.
    let is_refresh_due = error.is_some() && own.written.age_ms(now_ms) >= ERROR_REFRESH_MS;
    let has_changed = error != own.written.error || counts != own.written.counts();
    if !has_changed && !is_refresh_due {
        return None;
    }

    let skipped = SkipReason::ALL
        .into_iter()
        .map(|reason| (reason.name().to_owned(), counts.get(reason)))
        .collect();
    own.written = StatusRecord {
        error,
        skipped,
        written_ms: now_ms,
    };
    Some(own.written.clone())
}

/// Logs the query's counts if they have changed, at most once per [`LOG_INTERVAL_MS`].
fn log_skipped_records(id: &str, own: &mut OwnStatus, now_ms: i64) {
    let counts = own.counts();
    if counts != own.logged_counts && now_ms - own.logged_ms >= LOG_INTERVAL_MS {
        tracing::warn!(query = id, total = %counts, "query skipped records or failed to evaluate expressions");
        own.logged_counts = counts;
        own.logged_ms = now_ms;
    }
}

/// Writes the `pending` records, if there are any. After a failure they stay pending, and the producer is discarded.
async fn flush_updates(
    client: &Client,
    producer: &mut Option<Producer>,
    pending: &mut BTreeMap<String, Option<StatusRecord>>,
) {
    if pending.is_empty() {
        return;
    }

    match write_updates(client, producer.take(), pending).await {
        Ok(reusable) => {
            *producer = Some(reusable);
            pending.clear();
        }
        Err(error) => {
            tracing::warn!(%error, "failed to write to {STATUS_TOPIC}; will retry")
        }
    }
}

/// Writes records to the status topic. Creates a producer if there is none, and returns it for the next call.
async fn write_updates(
    client: &Client,
    producer: Option<Producer>,
    updates: &BTreeMap<String, Option<StatusRecord>>,
) -> Result<Producer, client::Error> {
    let options = ProducerOptions {
        delivery_timeout: WRITE_TIMEOUT,
        ..ProducerOptions::default()
    };
    let producer = match producer {
        Some(producer) => producer,
        None => Producer::new(client.clone(), options).await?,
    };

    let mut deliveries = Vec::new();
    for (key, status) in updates {
        let value = status
            .as_ref()
            .map(|status| serde_json::to_vec(status).expect("a status should serialize"));
        let record = ProducerRecord {
            partition: Some(0),
            key: Some(key.as_bytes()),
            value: value.as_deref(),
            timestamp_ms: Some(now_millis()),
            ..ProducerRecord::default()
        };
        deliveries.push(producer.send(STATUS_TOPIC, &record).await?);
    }

    producer.flush().await?;
    for delivery in deliveries {
        delivery.wait().await?;
    }
    Ok(producer)
}

#[cfg(test)]
mod tests {
    use super::{
        ClusterQueryStatus, EXPIRY_MS, LocalQueryStatus, QueryState, SkipReason, StatusReporter,
    };
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use tokio::sync::watch;

    type LocalQueries = BTreeMap<String, LocalQueryStatus>;

    fn local_query(state: QueryState, late: u64) -> LocalQueries {
        let status = LocalQueryStatus {
            state: watch::channel(state).1,
            skipped: Arc::default(),
            is_on_probation: Arc::default(),
        };
        status.skipped.add(SkipReason::Late, late);
        BTreeMap::from([("Q".to_owned(), status)])
    }

    /// Applies a reporter's updates to `cluster`, and returns their number.
    fn report(
        reporter: &mut StatusReporter,
        cluster: &ClusterQueryStatus,
        local: &LocalQueries,
        now_ms: i64,
    ) -> usize {
        let updates = reporter.updates(cluster, local, now_ms);
        let count = updates.len();
        updates
            .into_iter()
            .for_each(|(key, record)| cluster.update(&key, record));
        count
    }

    #[test]
    fn counts_are_summed_over_engines_and_restarts() {
        let (cluster, engine) = (ClusterQueryStatus::default(), |id: &str| {
            StatusReporter::new(id.to_owned())
        });
        let (mut first, local) = (engine("a"), local_query(QueryState::Running, 1));
        assert_eq!(
            [0, 1].map(|now_ms| report(&mut first, &cluster, &local, now_ms)),
            [1, 0]
        );
        report(
            &mut engine("b"),
            &cluster,
            &local_query(QueryState::Running, 10),
            0,
        );
        let mut restarted = engine("a");
        report(
            &mut restarted,
            &cluster,
            &local_query(QueryState::Running, 100),
            0,
        );
        let replaced = local_query(QueryState::Running, 1000);
        report(&mut restarted, &cluster, &replaced, 0);
        assert_eq!(cluster.skipped("Q").to_string(), "late=1111");
        report(&mut restarted, &cluster, &LocalQueries::new(), 0);
        assert_eq!(cluster.skipped("Q").to_string(), "late=10");
        report(&mut restarted, &cluster, &LocalQueries::new(), EXPIRY_MS);
        assert!(cluster.0.lock().is_empty());
    }

    #[test]
    fn error_outlasts_a_restart_until_the_query_has_passed_its_probation() {
        let cluster = ClusterQueryStatus::default();
        let failed = local_query(QueryState::Failed("truncated".to_owned()), 0);
        report(
            &mut StatusReporter::new("a".to_owned()),
            &cluster,
            &failed,
            0,
        );

        let mut restarted = StatusReporter::new("a".to_owned());
        let running = local_query(QueryState::Running, 0);

        for (is_on_probation, expected) in [(true, Some("truncated")), (false, None)] {
            running["Q"]
                .is_on_probation
                .store(is_on_probation, super::Ordering::Relaxed);
            report(&mut restarted, &cluster, &running, EXPIRY_MS);

            assert_eq!(cluster.error("Q", EXPIRY_MS).as_deref(), expected);
        }
    }

    #[test]
    fn error_is_reported_until_it_is_withdrawn_or_expires() {
        let (cluster, mut reporter) = (
            ClusterQueryStatus::default(),
            StatusReporter::new("a".to_owned()),
        );
        let failed = local_query(QueryState::Failed("disk full".to_owned()), 0);
        report(&mut reporter, &cluster, &failed, 0);
        assert_eq!(cluster.error("Q", 1).as_deref(), Some("disk full"));
        assert_eq!(cluster.error("Q", EXPIRY_MS), None);
        report(&mut reporter, &cluster, &failed, EXPIRY_MS);
        assert_eq!(cluster.error("Q", EXPIRY_MS).as_deref(), Some("disk full"));
        report(
            &mut reporter,
            &cluster,
            &local_query(QueryState::Running, 0),
            EXPIRY_MS,
        );
        assert_eq!(cluster.error("Q", EXPIRY_MS), None);
    }
}
