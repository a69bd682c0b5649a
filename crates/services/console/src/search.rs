//! Record search. Scans up to a whole topic, newest first, and reports progress until it finishes or the client
//! disconnects.
//!
//! Browsing a topic is a search for the newest records without a filter. The response has one JSON object per line:
//! `record`, `progress`, `trouble`, and finally `end`. A slow client applies backpressure to the scan.

mod criteria;
mod download;
mod tail;

use crate::caller::Caller;
use crate::query::Query;
use crate::redrive_history::RedriveHistory;
use crate::render::{RecordRenderer, RecordRow};
use crate::response::{HandlerResult, HttpError, NDJSON_CONTENT_TYPE, to_json_line};
use crate::scan::{NewestMatches, PartitionScan};
use crate::{ConsoleService, UserContext};
use axum::extract::Path;
use client::{Client, Consumer, ConsumerOptions, PartitionRecords, Start};
use criteria::{SearchCriteria, SearchRange};
pub(crate) use download::download;
use http_server::{Body, BodySender, Response};
use record::{Batches, Codec};
use record_filter::filter::SubstringPrefilter;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::atomic::Ordering;
use tokio::time::{Duration, Instant};

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A search fails after this time without receiving any records.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum bytes per fetch. Larger fetches would make the search only slightly faster, and would slow down producers on
/// the same broker.
const FETCH_BYTES: i32 = 512 << 10;

/// One line of the response: an object whose only field is named after the variant.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum SearchLine<'a> {
    Record(ListedRecord<'a>),
    Progress(ProgressReport),
    /// The number of partitions that are being tailed.
    Following(usize),
    ErrorMessage(&'a str),
    End(ProgressReport),
}

#[derive(Serialize)]
struct ListedRecord<'a> {
    #[serde(flatten)]
    row: &'a RecordRow,
    is_redriven: bool,
}

impl<'a> SearchLine<'a> {
    fn for_record(row: &'a RecordRow, topic: &str, redrives: &RedriveHistory) -> SearchLine<'a> {
        let is_redriven = row
            .dead_letter_id(topic)
            .is_some_and(|id| redrives.times_redriven(&id) > 0);
        SearchLine::Record(ListedRecord { row, is_redriven })
    }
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
            tail::tail(&service, &ctx, &topic, &criteria, &partitions, &lines).await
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
    client: &'a Client,
    redrives: &'a RedriveHistory,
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
    ranges: Vec<SearchRange>,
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
        .map(SearchRange::all)
        .map(|offsets| offsets.end - offsets.start)
        .sum();

    let mut search = Search {
        client: &ctx.client,
        redrives: &service.redrives,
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
        .iter()
        .map(|range| (range.partition, range.on_time.clone()))
        .partition(|(partition, _)| Some(*partition) == key_partition);
    search.scan_partitions(first).await?;
    search.scan_partitions(others).await?;
    search.send_buffered_results().await?;

    // The search for late records can take much longer, so the user gets the other results first.
    let late = ranges
        .into_iter()
        .map(|range| (range.partition, range.late));
    search.scan_partitions(late.collect()).await?;
    search.send_buffered_results().await?;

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
            self.send_record(record).await?;
        }
        Ok(())
    }

    async fn send_buffered_results(&mut self) -> Result<(), SearchAbortReason> {
        for record in std::mem::take(&mut self.buffered_results).values().rev() {
            self.send_record(record).await?;
        }
        Ok(())
    }

    async fn send_record(&mut self, row: &RecordRow) -> Result<(), SearchAbortReason> {
        send_line(
            self.output,
            SearchLine::for_record(row, self.topic, self.redrives),
        )
        .await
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

        // Once the page is full and the scan has passed its oldest record, earlier offsets are unlikely to matter.
        if let Some(min_timestamp) = self.newest_matches.min_timestamp()
            && state.earliest_timestamp <= min_timestamp
        {
            let first_candidate = if self.criteria.is_browsing() {
                state.window.start
            } else {
                // The scan may only have seen one late record, so ask the broker where newer ones start.
                let isolation = self.criteria.isolation;
                let found =
                    self.client
                        .list_offset(self.topic, partition, min_timestamp.max(0), isolation);
                match found.await? {
                    (..0, _) => state.window.start,
                    (offset, _) => offset,
                }
            };
            state.scan.skip_before(first_candidate);
        }

        match state.next_window_start() {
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
    fn next_window_start(&mut self) -> Option<i64> {
        self.scan.has_read(&self.window, self.bytes);

        self.window = self.scan.next_window()?;
        self.bytes = 0;
        Some(self.window.start)
    }
}
