//! Record search. Scans up to a whole topic, newest first, and reports progress until it finishes or the client
//! disconnects.
//!
//! Browsing a topic is a search for the newest records without a filter. The response has one JSON object per line:
//! `record`, `progress`, `trouble`, and finally `end`. A slow client applies backpressure to the scan.

mod criteria;
mod download;

use crate::caller::Caller;
use crate::query::Query;
use crate::render::RecordRenderer;
use crate::response::{HandlerResult, HttpError, NDJSON_CONTENT_TYPE};
use crate::scan::{NewestMatches, PartitionScan};
use crate::{ConsoleService, UserContext};
use axum::extract::Path;
use client::{Consumer, ConsumerOptions, PartitionRecords, Start};
use criteria::SearchCriteria;
pub(crate) use download::download;
use http_server::{Body, BodySender, Response};
use record::{Batches, Codec};
use record_filter::filter::SubstringPrefilter;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};
use std::sync::atomic::Ordering;
use tokio::time::{Duration, Instant, timeout};

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time between writes to the client. Periodic writes are needed because a disconnected client is detected only
/// when a write fails.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// A search fails after this time without receiving any records.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum bytes per fetch. Larger fetches would make the search only slightly faster, and would slow down producers on
/// the same broker.
const FETCH_BYTES: i32 = 512 << 10;

/// The search state of one partition.
struct PartitionSearchState {
    scan: PartitionScan,
    window: Range<i64>,
    /// Bytes read so far from the offset range that is currently being scanned.
    bytes: u64,
    /// The earliest timestamp seen in the partition.
    earliest_timestamp: i64,
}

/// The sort key of a record: timestamp, partition and offset.
type RecordSortKey = (i64, i32, i64);

/// The progress of a search.
struct SearchProgress {
    started_at: Instant,
    last_report: Instant,
    /// Total number of offsets to scan, across all partitions.
    total_offsets: i64,
    read: i64,
    bytes: u64,
}

impl SearchProgress {
    fn new(total_offsets: i64) -> SearchProgress {
        let now = Instant::now();
        SearchProgress {
            started_at: now,
            last_report: now,
            total_offsets,
            read: 0,
            bytes: 0,
        }
    }

    fn to_json(&self) -> Value {
        let millis = u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        json!({"offsets": self.read, "total_offsets": self.total_offsets, "bytes": self.bytes, "ms": millis})
    }
}

/// Starts a search. An invalid search is rejected before streaming begins.
pub(crate) async fn handle_search(
    Caller { service, ctx, .. }: Caller,
    Path(topic): Path<String>,
    query: Query,
) -> HandlerResult {
    let criteria = SearchCriteria::from_query(&query)?;
    let ranges = if criteria.is_tailing {
        Vec::new()
    } else {
        criteria.offset_ranges(&ctx.client, &topic).await?
    };
    service.refresh_schemas().await;
    let (lines, body) = Body::streamed();
    let partitions = match criteria.is_tailing {
        true => criteria.partitions(&ctx.client, &topic).await?,
        false => Vec::new(),
    };
    fair_share::spawn(ctx.user.account(), async move {
        let searched = match criteria.is_tailing {
            true => tail(&service, &ctx, &topic, &criteria, &partitions, &lines).await,
            false => search(&service, &ctx, &topic, &criteria, ranges, &lines).await,
        };
        match searched {
            Ok(()) => {}
            Err(SearchAbortReason::Disconnected) => {
                tracing::debug!(topic, "search canceled by the client")
            }
            Err(SearchAbortReason::Failed(failure)) => {
                drop(send_line(&lines, &json!({"error_message": failure.message()})).await)
            }
        }
    });
    Ok(Response {
        status: 200,
        content_type: Some(NDJSON_CONTENT_TYPE.to_owned()),
        body,
    })
}

/// The reason that a search ended early.
enum SearchAbortReason {
    /// The client disconnected.
    Disconnected,
    Failed(HttpError),
}

impl<E: Into<HttpError>> From<E> for SearchAbortReason {
    fn from(error: E) -> SearchAbortReason {
        SearchAbortReason::Failed(error.into())
    }
}

async fn send_line(lines: &BodySender, line: &Value) -> Result<(), SearchAbortReason> {
    lines
        .send(format!("{line}\n").into())
        .await
        .map_err(|_| SearchAbortReason::Disconnected)
}

/// A running search.
struct Search<'a> {
    topic: &'a str,
    criteria: &'a SearchCriteria,
    prefilter: Option<SubstringPrefilter>,
    renderer: RecordRenderer<'a>,
    output: &'a BodySender,
    consumer: Consumer,
    partitions: BTreeMap<i32, PartitionSearchState>,
    progress: SearchProgress,
    newest_matches: NewestMatches,
    /// The results of an unfiltered search, which are buffered instead of streamed because such a search finishes
    /// quickly. Holds at most the requested number of records.
    buffered_results: BTreeMap<RecordSortKey, Value>,
}

async fn search(
    service: &ConsoleService,
    ctx: &UserContext,
    topic: &str,
    criteria: &SearchCriteria,
    ranges: Vec<(i32, Range<i64>)>,
    output: &BodySender,
) -> Result<(), SearchAbortReason> {
    // Only existing records are fetched, so the broker need not wait for more.
    let options = ConsumerOptions {
        isolation: criteria.isolation,
        max_wait: Duration::ZERO,
        max_bytes: FETCH_BYTES,
        offset_reset: client::OffsetResetPolicy::Earliest,
        ..ConsumerOptions::default()
    };
    let renderer = RecordRenderer::new(
        service.settings.masks.for_topic(topic),
        &service.reader,
        &ctx.user,
    );
    let mut search = Search {
        topic,
        criteria,
        prefilter: criteria.prefilter(&renderer, service.has_schemas.load(Ordering::Relaxed)),
        renderer,
        output,
        consumer: Consumer::new(ctx.client.clone(), options),
        partitions: BTreeMap::new(),
        progress: SearchProgress::new(
            ranges
                .iter()
                .map(|(_, range)| range.end - range.start)
                .sum(),
        ),
        newest_matches: NewestMatches::new(criteria.limit),
        buffered_results: BTreeMap::new(),
    };
    // When searching for a key, scan the partition that the key hashes to first, because most producers partition by
    // key hash.
    let likely = criteria.partition_for_key(ranges.len());
    let (first, others): (Vec<_>, Vec<_>) = ranges
        .into_iter()
        .partition(|(one, _)| Some(*one) == likely);
    search.scan_partitions(first).await?;
    search.scan_partitions(others).await?;
    for (_, record) in search.buffered_results.iter().rev() {
        send_line(output, &json!({"record": record})).await?;
    }
    send_line(output, &json!({"end": search.progress.to_json()})).await
}

impl Search<'_> {
    /// Scans these partitions until they can yield no more results.
    async fn scan_partitions(
        &mut self,
        ranges: Vec<(i32, Range<i64>)>,
    ) -> Result<(), SearchAbortReason> {
        let first = i64::try_from(self.criteria.limit).unwrap_or(i64::MAX);
        for (partition, range) in ranges {
            let mut scan = PartitionScan::new_backward(range, first);
            if let Some(window) = scan.next_window() {
                self.consumer
                    .assign(self.topic, partition, Start::Offset(window.start))
                    .await?;
                self.partitions.insert(
                    partition,
                    PartitionSearchState {
                        scan,
                        window,
                        bytes: 0,
                        earliest_timestamp: i64::MAX,
                    },
                );
            }
        }
        while !self.consumer.is_idle() {
            let still = |_| {
                HttpError::new(
                    503,
                    format!(
                        "no records received from {} for {} s",
                        self.topic,
                        STALL_TIMEOUT.as_secs()
                    ),
                )
            };
            let polled = self
                .consumer
                .poll_with_timeout(STALL_TIMEOUT)
                .await
                .map_err(still)??;
            // Yield to the runtime. This lets the consumer send the next fetch now, so that the broker works while this
            // task scans, and lets other users' requests run.
            tokio::task::yield_now().await;
            for records in polled {
                self.renderer.authorize_schemas(&records).await?;
                self.scan_records(&records).await?;
            }
        }
        Ok(())
    }

    async fn scan_records(&mut self, records: &PartitionRecords) -> Result<(), SearchAbortReason> {
        let Some(state) = self.partitions.get_mut(&records.partition) else {
            return Ok(());
        };
        let passed = self
            .prefilter
            .as_ref()
            .and_then(|needle| try_skip_batches(records.bytes(), needle));
        let (found, decode_error) = match passed {
            Some(earliest) => {
                state.earliest_timestamp = state.earliest_timestamp.min(earliest);
                (Vec::new(), None)
            }
            None => state.scan_records(
                records,
                &self.renderer,
                self.criteria,
                &mut self.newest_matches,
            ),
        };
        let bytes = records.bytes().len() as u64;
        self.progress.bytes += bytes;
        state.bytes += bytes;
        if self.criteria.is_unfiltered() {
            self.buffered_results.extend(found);
            while self.buffered_results.len() > self.criteria.limit {
                self.buffered_results.pop_first();
            }
        } else {
            for (_, record) in found.into_iter().rev() {
                send_line(self.output, &json!({"record": record})).await?;
            }
        }
        if let Some(decode_error) = decode_error {
            send_line(self.output, &json!({"error_message": decode_error})).await?;
        }
        if records.next_offset() >= state.window.end {
            self.progress.read += state.window.end - state.window.start;
            match state.next_window_start(&self.newest_matches) {
                Some(start) => {
                    self.consumer
                        .assign(self.topic, records.partition, Start::Offset(start))
                        .await?;
                }
                None => self.consumer.unassign(self.topic, records.partition),
            }
        }
        if self.progress.last_report.elapsed() >= PROGRESS_INTERVAL {
            self.progress.last_report = Instant::now();
            send_line(self.output, &json!({"progress": self.progress.to_json()})).await?;
        }
        Ok(())
    }
}

/// Checks whether fetched batches can be skipped without decoding, by searching their raw bytes for `needle`. If no
/// record can match, returns the earliest base timestamp of the batches. Returns `None` if the records must be decoded,
/// because `needle` may be present or a batch is compressed or corrupt.
fn try_skip_batches(bytes: &[u8], needle: &SubstringPrefilter) -> Option<i64> {
    if !needle.rules_out(bytes) {
        return None;
    }
    let mut earliest = i64::MAX;
    for batch in Batches::new(bytes) {
        let batch = batch
            .ok()
            .filter(|batch| batch.header.codec() == Some(Codec::None))?;
        batch.verify_crc().ok()?;
        earliest = earliest.min(batch.header.base_timestamp.0);
    }
    Some(earliest)
}

impl PartitionSearchState {
    /// Returns the records that match the search and lie in the offset range being scanned, along with any decoding
    /// error.
    fn scan_records(
        &mut self,
        records: &PartitionRecords,
        renderer: &RecordRenderer<'_>,
        criteria: &SearchCriteria,
        newest: &mut NewestMatches,
    ) -> (Vec<(RecordSortKey, Value)>, Option<String>) {
        let mut found = Vec::new();
        let read = records.for_each(&mut |record| {
            if record.offset.0 >= self.window.end {
                return ControlFlow::Break(());
            }
            self.earliest_timestamp = self.earliest_timestamp.min(record.timestamp.0);
            if criteria.matches(renderer, records.partition, record)
                && newest.try_insert(record.timestamp.0, records.partition, record.offset.0)
            {
                let rank = (record.timestamp.0, records.partition, record.offset.0);
                found.push((rank, renderer.to_list_row(records.partition, record)));
            }
            ControlFlow::Continue(())
        });
        (found, read.err().map(|error| error.to_string()))
    }

    /// Advances to the next, older range of offsets and returns its first offset. Returns `None` if the partition can
    /// yield no more results.
    fn next_window_start(&mut self, newest: &NewestMatches) -> Option<i64> {
        self.scan.has_read(&self.window, self.bytes);
        if !newest.accepts_older_than(self.earliest_timestamp) {
            return None;
        }
        self.window = self.scan.next_window()?;
        self.bytes = 0;
        Some(self.window.start)
    }
}

/// Streams new records as they are produced, until the client disconnects.
async fn tail(
    service: &ConsoleService,
    ctx: &UserContext,
    topic: &str,
    criteria: &SearchCriteria,
    partitions: &[i32],
    lines: &BodySender,
) -> Result<(), SearchAbortReason> {
    let mut renderer = RecordRenderer::new(
        service.settings.masks.for_topic(topic),
        &service.reader,
        &ctx.user,
    );
    let options = ConsumerOptions {
        isolation: criteria.isolation,
        offset_reset: client::OffsetResetPolicy::Latest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(ctx.client.clone(), options);
    for partition in partitions {
        consumer.assign(topic, *partition, Start::Latest).await?;
    }
    send_line(lines, &json!({"following": partitions.len()})).await?;
    loop {
        let Ok(polled) = timeout(KEEPALIVE_INTERVAL, consumer.poll()).await else {
            // No records have arrived for a while. Describe the topic, so that the client can be told whether the topic
            // is idle or the brokers are unreachable.
            match ctx.admin.describe_topic(topic).await {
                Ok(_) => send_line(lines, &json!({"following": partitions.len()})).await?,
                Err(error) => {
                    send_line(lines, &json!({"error_message": error.to_string()})).await?
                }
            }
            continue;
        };
        for records in polled? {
            renderer.authorize_schemas(&records).await?;

            let (mut found, mut lacks_schema) = (VecDeque::new(), false);
            records.for_each(&mut |record| {
                lacks_schema |= renderer.lacks_schema(record);
                if criteria.matches(&renderer, records.partition, record) {
                    found.push_back(renderer.to_list_row(records.partition, record));
                }
                // Send only the newest matches from each fetch, because a user cannot read thousands of records per
                // second.
                if found.len() > criteria.limit {
                    found.pop_front();
                }
                ControlFlow::Continue(())
            })?;
            if lacks_schema {
                // A record references a schema that is not loaded, so reload the schemas. They are used starting with
                // the next fetch.
                service.refresh_schemas().await;
            }
            for record in found {
                send_line(lines, &json!({"record": record})).await?;
            }
        }
    }
}
