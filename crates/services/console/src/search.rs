//! Record search. Scans up to a whole topic, newest first, and reports progress until it finishes or the client
//! disconnects.
//!
//! Browsing a topic is a search for the newest records without a filter. The response has one JSON object per line:
//! `record`, `progress`, `trouble`, and finally `end`. A slow client applies backpressure to the scan.

mod download;
mod wanted;

use crate::filter::SubstringPrefilter;
use crate::query::Query;
use crate::reply::{Failure, HandlerResult, LINES};
use crate::shown::RecordRenderer;
use crate::walk::{NewestMatches, PartitionScan};
use crate::{Service, UserContext};
use client::{Consumer, ConsumerOptions, PartitionRecords, Start};
pub(crate) use download::download;
use http_server::{Body, Response, Sender};
use record::{Batches, Codec};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};
use std::rc::Rc;
use tokio::time::{Duration, Instant, timeout};
use wanted::SearchCriteria;

/// Interval between progress reports.
const TELL: Duration = Duration::from_millis(250);
/// Maximum time without output. A disconnected client is only detected by writing to it.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A search fails after this time without receiving any records.
const STILL_MAX: Duration = Duration::from_secs(30);

/// Maximum bytes per fetch. Larger fetches are barely faster, and affect the broker's producers.
const FETCH_BYTES: i32 = 512 << 10;

/// The search state of one partition.
struct Place {
    walk: PartitionScan,
    window: Range<i64>,
    /// Bytes read from the current window so far.
    bytes: u64,
    /// The earliest timestamp seen in the partition.
    earliest: i64,
}

/// The sort key of a record: timestamp, partition and offset.
type RecordSortKey = (i64, i32, i64);

/// The progress of a search.
struct SearchProgress {
    began: Instant,
    told: Instant,
    /// Total number of offsets to scan, across all partitions.
    all: i64,
    read: i64,
    bytes: u64,
}

impl SearchProgress {
    fn new(all: i64) -> SearchProgress {
        let now = Instant::now();
        SearchProgress { began: now, told: now, all, read: 0, bytes: 0 }
    }

    fn json(&self) -> Value {
        let millis = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        json!({"offsets": self.read, "of": self.all, "bytes": self.bytes, "ms": millis})
    }
}

/// Starts a search. An invalid search is rejected before streaming begins.
pub(crate) async fn answer(service: &Rc<Service>, desk: Rc<UserContext>, topic: &str, query: &Query) -> HandlerResult {
    let wanted = SearchCriteria::read(query)?;
    let ranges = if wanted.follows { Vec::new() } else { wanted.ranges(&desk.client, topic).await? };
    service.learn_schemas().await;
    let (lines, body) = Body::in_pieces();
    let (service, topic) = (Rc::clone(service), topic.to_owned());
    let partitions = match wanted.follows {
        true => wanted.partitions(&desk.client, &topic).await?,
        false => Vec::new(),
    };
    tokio::task::spawn_local(async move {
        let searched = match wanted.follows {
            true => follow(&service, &desk, &topic, &wanted, &partitions, &lines).await,
            false => search(&service, &desk, &topic, &wanted, ranges, &lines).await,
        };
        match searched {
            Ok(()) => {}
            Err(SearchAbort::Gone) => tracing::debug!(topic, "search canceled by the client"),
            Err(SearchAbort::Failed(failure)) => drop(tell(&lines, &json!({"trouble": failure.message()})).await),
        }
    });
    Ok(Response { status: 200, content_type: Some(LINES.to_owned()), body }.into())
}

/// The reason that a search ended early.
enum SearchAbort {
    /// The client disconnected.
    Gone,
    Failed(Failure),
}

impl<E: Into<Failure>> From<E> for SearchAbort {
    fn from(error: E) -> SearchAbort {
        SearchAbort::Failed(error.into())
    }
}

async fn tell(lines: &Sender, line: &Value) -> Result<(), SearchAbort> {
    lines.send(format!("{line}\n").into()).await.map_err(|_| SearchAbort::Gone)
}

/// A running search.
struct Search<'a> {
    topic: &'a str,
    wanted: &'a SearchCriteria,
    needle: Option<SubstringPrefilter>,
    lens: RecordRenderer<'a>,
    lines: &'a Sender,
    consumer: Consumer,
    places: BTreeMap<i32, Place>,
    work: SearchProgress,
    newest: NewestMatches,
    /// Buffered results of an unfiltered search, which finishes quickly. Holds at most the requested number of records.
    held: BTreeMap<RecordSortKey, Value>,
}

async fn search(
    service: &Service,
    desk: &UserContext,
    topic: &str,
    wanted: &SearchCriteria,
    ranges: Vec<(i32, Range<i64>)>,
    lines: &Sender,
) -> Result<(), SearchAbort> {
    // Only existing records are fetched, so the broker need not wait for more.
    let options = ConsumerOptions {
        isolation: wanted.isolation,
        max_wait: Duration::ZERO,
        max_bytes: FETCH_BYTES,
        out_of_range: client::OutOfRange::Earliest,
        ..ConsumerOptions::default()
    };
    let lens = RecordRenderer { masks: service.settings.masks.of(topic), reader: &service.reader };
    let mut search = Search {
        topic,
        wanted,
        needle: wanted.needle(&lens, service.has_schemas.get()),
        lens,
        lines,
        consumer: Consumer::new(desk.client.clone(), options),
        places: BTreeMap::new(),
        work: SearchProgress::new(ranges.iter().map(|(_, range)| range.end - range.start).sum()),
        newest: NewestMatches::new(wanted.limit),
        held: BTreeMap::new(),
    };
    // Most producers partition by key hash, so search that partition first.
    let likely = wanted.likely_partition(ranges.len());
    let (first, others): (Vec<_>, Vec<_>) = ranges.into_iter().partition(|(one, _)| Some(*one) == likely);
    search.read(first).await?;
    search.read(others).await?;
    for (_, record) in search.held.iter().rev() {
        tell(lines, &json!({"record": record})).await?;
    }
    tell(lines, &json!({"end": search.work.json()})).await
}

impl Search<'_> {
    /// Scans these partitions until they can yield no more results.
    async fn read(&mut self, ranges: Vec<(i32, Range<i64>)>) -> Result<(), SearchAbort> {
        let first = i64::try_from(self.wanted.limit).unwrap_or(i64::MAX);
        for (partition, range) in ranges {
            let mut walk = PartitionScan::backwards(range, first);
            if let Some(window) = walk.next() {
                self.consumer.assign(self.topic, partition, Start::Offset(window.start)).await?;
                self.places.insert(partition, Place { walk, window, bytes: 0, earliest: i64::MAX });
            }
        }
        while !self.consumer.is_idle() {
            let still =
                |_| Failure::new(503, format!("no records received from {} for {} s", self.topic, STILL_MAX.as_secs()));
            let polled = timeout(STILL_MAX, self.consumer.poll()).await.map_err(still)??;
            // Yield so that the next fetch is sent now and the broker works in parallel, and so that other users'
            // requests are served.
            tokio::task::yield_now().await;
            for records in polled {
                self.take(&records).await?;
            }
        }
        Ok(())
    }

    async fn take(&mut self, records: &PartitionRecords) -> Result<(), SearchAbort> {
        let Some(place) = self.places.get_mut(&records.partition) else { return Ok(()) };
        let passed = self.needle.as_ref().and_then(|needle| pass_over(records.bytes(), needle));
        let (found, trouble) = match passed {
            Some(earliest) => {
                place.earliest = place.earliest.min(earliest);
                (Vec::new(), None)
            }
            None => place.take(records, &self.lens, self.wanted, &mut self.newest),
        };
        let bytes = records.bytes().len() as u64;
        self.work.bytes += bytes;
        place.bytes += bytes;
        if self.wanted.is_plain() {
            self.held.extend(found);
            while self.held.len() > self.wanted.limit {
                self.held.pop_first();
            }
        } else {
            for (_, record) in found.into_iter().rev() {
                tell(self.lines, &json!({"record": record})).await?;
            }
        }
        if let Some(trouble) = trouble {
            tell(self.lines, &json!({"trouble": trouble})).await?;
        }
        if records.next_offset() >= place.window.end {
            self.work.read += place.window.end - place.window.start;
            match place.next(&self.newest) {
                Some(start) => {
                    self.consumer.assign(self.topic, records.partition, Start::Offset(start)).await?;
                }
                None => self.consumer.unassign(self.topic, records.partition),
            }
        }
        if self.work.told.elapsed() >= TELL {
            self.work.told = Instant::now();
            tell(self.lines, &json!({"progress": self.work.json()})).await?;
        }
        Ok(())
    }
}

/// Scans raw batches for the needle. Returns their earliest base timestamp if none can match. Returns `None` if the
/// records must be decoded, because the needle may be present or the batches are compressed or corrupt.
fn pass_over(bytes: &[u8], needle: &SubstringPrefilter) -> Option<i64> {
    if !needle.rules_out(bytes) {
        return None;
    }
    let mut earliest = i64::MAX;
    for batch in Batches::new(bytes) {
        let batch = batch.ok().filter(|batch| batch.header.codec() == Some(Codec::None))?;
        batch.verify_crc().ok()?;
        earliest = earliest.min(batch.header.base_timestamp.0);
    }
    Some(earliest)
}

impl Place {
    /// Returns the matching records in the current window, and any decoding error.
    fn take(
        &mut self,
        records: &PartitionRecords,
        lens: &RecordRenderer<'_>,
        wanted: &SearchCriteria,
        newest: &mut NewestMatches,
    ) -> (Vec<(RecordSortKey, Value)>, Option<String>) {
        let mut found = Vec::new();
        let read = records.for_each(&mut |record| {
            if record.offset.0 >= self.window.end {
                return ControlFlow::Break(());
            }
            self.earliest = self.earliest.min(record.timestamp.0);
            if wanted.chooses(lens, records.partition, record)
                && newest.takes(record.timestamp.0, records.partition, record.offset.0)
            {
                let rank = (record.timestamp.0, records.partition, record.offset.0);
                found.push((rank, lens.row(records.partition, record)));
            }
            ControlFlow::Continue(())
        });
        (found, read.err().map(|error| error.to_string()))
    }

    /// Returns the start of the next window, or `None` if the partition can yield no more results.
    fn next(&mut self, newest: &NewestMatches) -> Option<i64> {
        self.walk.has_read(&self.window, self.bytes);
        if !newest.wants_before(self.earliest) {
            return None;
        }
        self.window = self.walk.next()?;
        self.bytes = 0;
        Some(self.window.start)
    }
}

/// Streams new records as they are produced, until the client disconnects.
async fn follow(
    service: &Service,
    desk: &UserContext,
    topic: &str,
    wanted: &SearchCriteria,
    partitions: &[i32],
    lines: &Sender,
) -> Result<(), SearchAbort> {
    let lens = RecordRenderer { masks: service.settings.masks.of(topic), reader: &service.reader };
    let options = ConsumerOptions {
        isolation: wanted.isolation,
        out_of_range: client::OutOfRange::Latest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(desk.client.clone(), options);
    for partition in partitions {
        consumer.assign(topic, *partition, Start::Latest).await?;
    }
    tell(lines, &json!({"following": partitions.len()})).await?;
    loop {
        let Ok(polled) = timeout(SILENCE_MAX, consumer.poll()).await else {
            // Check the cluster, so that the client can distinguish an idle topic from unreachable brokers.
            match desk.admin.describe_topic(topic).await {
                Ok(_) => tell(lines, &json!({"following": partitions.len()})).await?,
                Err(error) => tell(lines, &json!({"trouble": error.to_string()})).await?,
            }
            continue;
        };
        for records in polled? {
            let (mut found, mut lacks_schema) = (VecDeque::new(), false);
            records.for_each(&mut |record| {
                lacks_schema |= lens.lacks_schema(record);
                if wanted.chooses(&lens, records.partition, record) {
                    found.push_back(lens.row(records.partition, record));
                }
                // Nobody can read thousands of records per second, so keep only the newest of each fetch.
                if found.len() > wanted.limit {
                    found.pop_front();
                }
                ControlFlow::Continue(())
            })?;
            if lacks_schema {
                // The new schemas apply from the next fetch on.
                service.learn_schemas().await;
            }
            for record in found {
                tell(lines, &json!({"record": record})).await?;
            }
        }
    }
}
