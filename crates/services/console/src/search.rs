//! Record search. Scans up to a whole topic, newest first, and reports progress until it finishes or the client
//! disconnects.
//!
//! Browsing a topic is a search for the newest records without a filter. The response has one JSON object per line:
//! `record`, `progress`, `trouble`, and finally `end`. A slow client applies backpressure to the scan.

mod criteria;
mod download;

use crate::caller::Caller;
use crate::query::Query;
use crate::render::{RecordRenderer, RecordRow};
use crate::response::{HandlerResult, HttpError, NDJSON_CONTENT_TYPE, to_json_line};
use crate::scan::{NewestMatches, PartitionScan};
use crate::{ConsoleService, UserContext};
use axum::extract::Path;
use client::{Consumer, ConsumerOptions, PartitionRecords, Start};
use criteria::SearchCriteria;
pub(crate) use download::download;
use http_server::{Body, BodySender, Response};
use record::{Batches, Codec};
use record_filter::filter::SubstringPrefilter;
use serde::Serialize;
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

/// One line of the response: an object whose only field is named after the variant.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum SearchLine<'a> {
    Record(&'a RecordRow),
    Progress(ProgressReport),
    /// The number of partitions that are being tailed.
    Following(usize),
    ErrorMessage(&'a str),
    End(ProgressReport),
}

#[derive(Serialize)]
struct ProgressReport {
    offsets: i64,
    total_offsets: i64,
    bytes: u64,
    ms: u64,
}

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

    fn report(&self) -> ProgressReport {
        let elapsed_ms = self.started_at.elapsed().as_millis();

        ProgressReport {
            offsets: self.read,
            total_offsets: self.total_offsets,
            bytes: self.bytes,
            ms: u64::try_from(elapsed_ms).unwrap_or(u64::MAX),
        }
    }
}

/// Starts a search. An invalid search is rejected before streaming begins.
pub(crate) async fn handle_search(
    Caller { service, ctx, .. }: Caller,
    Path(topic): Path<String>,
    query: Query,
) -> HandlerResult {
    let criteria = SearchCriteria::from_query(&query)?;

    let mut ranges = Vec::new();
    let mut partitions = Vec::new();
    if criteria.is_tailing {
        service.refresh_schemas().await;
        partitions = criteria.partitions(&ctx.client, &topic).await?;
    } else {
        ranges = criteria.offset_ranges(&ctx.client, &topic).await?;
        service.refresh_schemas().await;
    }

    let (lines, body) = Body::streamed();
    fair_share::spawn(ctx.user.account(), async move {
        let result = if criteria.is_tailing {
            tail(&service, &ctx, &topic, &criteria, &partitions, &lines).await
        } else {
            search(&service, &ctx, &topic, &criteria, ranges, &lines).await
        };

        if let Err(reason) = result {
            report_abort(reason, &topic, &lines).await;
        }
    });

    Ok(Response {
        status: 200,
        content_type: Some(NDJSON_CONTENT_TYPE.to_owned()),
        body,
    })
}

/// Tells the client why its search has ended early, unless the client has canceled it.
async fn report_abort(reason: SearchAbortReason, topic: &str, lines: &BodySender) {
    match reason {
        SearchAbortReason::Disconnected => tracing::debug!(topic, "search canceled by the client"),
        SearchAbortReason::Failed(failure) => {
            // Ignore the error if the client has disconnected.
            drop(send_line(lines, SearchLine::ErrorMessage(failure.message())).await)
        }
    }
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

async fn send_line(lines: &BodySender, line: SearchLine<'_>) -> Result<(), SearchAbortReason> {
    let sent = lines.send(to_json_line(&line).into()).await;
    sent.map_err(|_| SearchAbortReason::Disconnected)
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
    buffered_results: BTreeMap<RecordSortKey, RecordRow>,
}

/// Streams the newest matching records in the offset `ranges`, and then the final progress.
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
    let masks = service.settings.masks.for_topic(topic);
    let renderer = RecordRenderer::new(masks, &service.reader, &ctx.user);
    let total_offsets = ranges
        .iter()
        .map(|(_, range)| range.end - range.start)
        .sum();

    let mut search = Search {
        topic,
        criteria,
        prefilter: criteria.prefilter(&renderer, service.has_schemas.load(Ordering::Relaxed)),
        renderer,
        output,
        consumer: Consumer::new(ctx.client.clone(), options),
        partitions: BTreeMap::new(),
        progress: SearchProgress::new(total_offsets),
        newest_matches: NewestMatches::new(criteria.limit),
        buffered_results: BTreeMap::new(),
    };

    // When searching for a key, scan the partition that the key hashes to first, because most producers partition by
    // key hash.
    let key_partition = criteria.partition_for_key(ranges.len());
    let (first, others): (Vec<_>, Vec<_>) = ranges
        .into_iter()
        .partition(|(partition, _)| Some(*partition) == key_partition);
    search.scan_partitions(first).await?;
    search.scan_partitions(others).await?;

    for record in search.buffered_results.values().rev() {
        send_line(output, SearchLine::Record(record)).await?;
    }
    send_line(output, SearchLine::End(search.progress.report())).await
}

impl Search<'_> {
    /// Scans these partitions until they can yield no more results.
    async fn scan_partitions(
        &mut self,
        ranges: Vec<(i32, Range<i64>)>,
    ) -> Result<(), SearchAbortReason> {
        for (partition, range) in ranges {
            self.start_partition(partition, range).await?;
        }

        while !self.consumer.is_idle() {
            let Ok(polled) = self.consumer.poll_with_timeout(STALL_TIMEOUT).await else {
                let seconds = STALL_TIMEOUT.as_secs();
                let message = format!("no records received from {} for {seconds} s", self.topic);
                return Err(HttpError::new(503, message).into());
            };
            let polled = polled?;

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

    /// Starts to fetch the newest window of a partition's `range`, unless the range is empty.
    async fn start_partition(
        &mut self,
        partition: i32,
        range: Range<i64>,
    ) -> Result<(), SearchAbortReason> {
        // If every record matches, the newest `limit` offsets are enough to fill the page.
        let first_window_offsets = i64::try_from(self.criteria.limit).unwrap_or(i64::MAX);
        let mut scan = PartitionScan::new_backward(range, first_window_offsets);
        let Some(window) = scan.next_window() else {
            return Ok(());
        };

        self.consumer
            .assign(self.topic, partition, Start::Offset(window.start))
            .await?;

        let state = PartitionSearchState {
            scan,
            window,
            bytes: 0,
            earliest_timestamp: i64::MAX,
        };
        self.partitions.insert(partition, state);
        Ok(())
    }

    /// Searches the records of one fetch, reports the matches, and advances their partition if its window is complete.
    async fn scan_records(&mut self, records: &PartitionRecords) -> Result<(), SearchAbortReason> {
        let Some(state) = self.partitions.get_mut(&records.partition) else {
            return Ok(());
        };

        // If the prefilter rules out all batches, they are not decoded, and only their earliest timestamp counts.
        let earliest_skipped = self
            .prefilter
            .as_ref()
            .and_then(|needle| try_skip_batches(records.bytes(), needle));
        let (matches, decode_error) = match earliest_skipped {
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

        self.report_matches(matches).await?;
        if let Some(decode_error) = decode_error {
            send_line(self.output, SearchLine::ErrorMessage(&decode_error)).await?;
        }

        self.advance_window(records.partition, records.next_offset())
            .await?;

        if self.progress.last_report.elapsed() >= PROGRESS_INTERVAL {
            self.progress.last_report = Instant::now();
            send_line(self.output, SearchLine::Progress(self.progress.report())).await?;
        }
        Ok(())
    }

    /// Streams `matches` in reverse order, or buffers the newest ones if the search has no filter.
    async fn report_matches(
        &mut self,
        matches: Vec<(RecordSortKey, RecordRow)>,
    ) -> Result<(), SearchAbortReason> {
        if self.criteria.is_unfiltered() {
            self.buffered_results.extend(matches);
            while self.buffered_results.len() > self.criteria.limit {
                self.buffered_results.pop_first();
            }
            return Ok(());
        }

        for (_, record) in matches.iter().rev() {
            send_line(self.output, SearchLine::Record(record)).await?;
        }
        Ok(())
    }

    /// Moves a partition to its next window if `next_offset` has reached the end of the current one. Stops fetching the
    /// partition if it can yield no more results.
    async fn advance_window(
        &mut self,
        partition: i32,
        next_offset: i64,
    ) -> Result<(), SearchAbortReason> {
        let Some(state) = self.partitions.get_mut(&partition) else {
            return Ok(());
        };
        if next_offset < state.window.end {
            return Ok(());
        }

        self.progress.read += state.window.end - state.window.start;
        match state.next_window_start(&self.newest_matches) {
            Some(start) => {
                self.consumer
                    .assign(self.topic, partition, Start::Offset(start))
                    .await?;
            }
            None => self.consumer.unassign(self.topic, partition),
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
        let batch = batch.ok()?;
        if batch.header.codec() != Some(Codec::None) {
            return None;
        }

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
    ) -> (Vec<(RecordSortKey, RecordRow)>, Option<String>) {
        let partition = records.partition;
        let mut matches = Vec::new();

        let read = records.for_each(&mut |record| {
            let offset = record.offset.0;
            let timestamp = record.timestamp.0;
            // The scan moves backward, so later offsets were already searched or are outside the range.
            if offset >= self.window.end {
                return ControlFlow::Break(());
            }

            self.earliest_timestamp = self.earliest_timestamp.min(timestamp);
            if !criteria.matches(renderer, partition, record) {
                return ControlFlow::Continue(());
            }

            let is_among_newest = newest.try_insert(timestamp, partition, offset);
            if is_among_newest {
                let row = renderer.to_list_row(partition, record, &criteria.columns);
                matches.push(((timestamp, partition, offset), row));
            }
            ControlFlow::Continue(())
        });

        (matches, read.err().map(|error| error.to_string()))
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
    send_line(lines, SearchLine::Following(partitions.len())).await?;

    loop {
        let Ok(polled) = timeout(KEEPALIVE_INTERVAL, consumer.poll()).await else {
            send_keepalive(ctx, topic, partitions.len(), lines).await?;
            continue;
        };

        for records in polled? {
            renderer.authorize_schemas(&records).await?;

            let (rows, lacks_schema) = newest_matching_rows(&records, &renderer, criteria)?;
            if lacks_schema {
                // A record references a schema that is not loaded, so reload the schemas. They are used starting with
                // the next fetch.
                service.refresh_schemas().await;
            }

            for row in &rows {
                send_line(lines, SearchLine::Record(row)).await?;
            }
        }
    }
}

/// Tells the client of a tail that has had no records for a while whether the topic is idle or the brokers are
/// unreachable.
async fn send_keepalive(
    ctx: &UserContext,
    topic: &str,
    partition_count: usize,
    lines: &BodySender,
) -> Result<(), SearchAbortReason> {
    match ctx.admin.describe_topic(topic).await {
        Ok(_) => send_line(lines, SearchLine::Following(partition_count)).await,
        Err(error) => send_line(lines, SearchLine::ErrorMessage(&error.to_string())).await,
    }
}

/// Returns the last matching records of one fetch, and whether any record references a schema that is not loaded.
fn newest_matching_rows(
    records: &PartitionRecords,
    renderer: &RecordRenderer<'_>,
    criteria: &SearchCriteria,
) -> Result<(VecDeque<RecordRow>, bool), client::Error> {
    let mut rows = VecDeque::new();
    let mut lacks_schema = false;

    records.for_each(&mut |record| {
        if renderer.lacks_schema(record) {
            lacks_schema = true;
        }
        if criteria.matches(renderer, records.partition, record) {
            rows.push_back(renderer.to_list_row(records.partition, record, &criteria.columns));
        }

        // Send only the newest matches from each fetch, because a user cannot read thousands of records per second.
        if rows.len() > criteria.limit {
            rows.pop_front();
        }
        ControlFlow::Continue(())
    })?;

    Ok((rows, lacks_schema))
}
