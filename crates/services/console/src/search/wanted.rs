//! Search criteria, parsed from the query string.

use crate::filter::{Filter, SubstringPrefilter};
use crate::query::Query;
use crate::reply::Failure;
use crate::shown::RecordRenderer;
use crate::{EARLIEST, LATEST};
use client::{Client, Isolation};
use record::RecordView;
use std::ops::Range;

/// Default number of records per page.
const LIMIT: usize = 50;
const LIMIT_MAX: usize = 5_000;

/// The criteria of a search.
pub(super) struct SearchCriteria {
    filter: Option<Filter>,
    /// The exact key to search for.
    key: Option<String>,
    partition: Option<i32>,
    /// The time range, in ms since the Unix epoch: inclusive start and exclusive end.
    times: (Option<i64>, Option<i64>),
    /// The first offset.
    offset: Option<i64>,
    pub(super) isolation: Isolation,
    pub(super) limit: usize,
    pub(super) follows: bool,
}

impl SearchCriteria {
    pub(super) fn read(query: &Query) -> Result<SearchCriteria, Failure> {
        let mut filters = Vec::new();
        filters.extend(query.get("key").map(Filter::with_key));
        filters.extend(query.get("text").map(Filter::containing));
        if let Some(expression) = query.get("where") {
            filters.push(Filter::parse(expression).map_err(|refused| Failure::wrong(refused.to_string()))?);
        }
        let isolation = if query.is_set("uncommitted") { Isolation::ReadUncommitted } else { Isolation::ReadCommitted };
        Ok(SearchCriteria {
            filter: (!filters.is_empty()).then(|| Filter::all(filters)),
            key: query.get("key").map(str::to_owned),
            partition: query.read("partition")?,
            times: (query.read("from")?, query.read("to")?),
            offset: query.read("offset")?,
            isolation,
            limit: query.read("limit")?.unwrap_or(LIMIT).clamp(1, LIMIT_MAX),
            follows: query.is_set("follow"),
        })
    }

    /// Returns the partition that the searched key hashes to, given the partition count.
    pub(super) fn likely_partition(&self, partitions: usize) -> Option<i32> {
        let key = self.key.as_ref().filter(|_| self.partition.is_none())?;
        Some(client::partition_for_key(key.as_bytes(), partitions))
    }

    /// Returns whether the search has no filter.
    pub(super) fn is_plain(&self) -> bool {
        self.filter.is_none()
    }

    /// Returns a substring that every matching record's raw bytes contain. Returns `None` if schemas or masks make the
    /// displayed text differ from the raw bytes.
    pub(super) fn needle(&self, lens: &RecordRenderer<'_>, has_schemas: bool) -> Option<SubstringPrefilter> {
        self.filter.as_ref().filter(|_| !has_schemas && lens.masks.is_empty())?.needle()
    }

    pub(super) fn chooses(&self, lens: &RecordRenderer<'_>, partition: i32, record: &RecordView<'_>) -> bool {
        let Some(filter) = &self.filter else { return true };
        lens.look(partition, record, |seen| filter.chooses(seen))
    }

    pub(super) async fn partitions(&self, client: &Client, topic: &str) -> Result<Vec<i32>, Failure> {
        let described = client.refresh_topic(topic, false).await?;
        let all = described.partitions.iter().map(|partition| partition.partition);
        let chosen: Vec<i32> = all.filter(|one| self.partition.is_none_or(|wanted| wanted == *one)).collect();
        match (chosen.is_empty(), self.partition) {
            (true, Some(partition)) => {
                let count = described.partitions.len();
                Err(Failure::new(404, format!("{topic} has {count} partitions, no partition {partition}")))
            }
            _ => Ok(chosen),
        }
    }

    /// Returns the offset range to read in each partition.
    pub(super) async fn ranges(&self, client: &Client, topic: &str) -> Result<Vec<(i32, Range<i64>)>, Failure> {
        let partitions = self.partitions(client, topic).await?;
        let places: Vec<(&str, i32)> = partitions.iter().map(|partition| (topic, *partition)).collect();
        let begins = client.list_offsets(&places, EARLIEST, self.isolation).await?;
        let ends = client.list_offsets(&places, LATEST, self.isolation).await?;
        let at = async |time: Option<i64>| match time {
            Some(millis) => client.list_offsets(&places, millis.max(0), self.isolation).await.map(Some),
            None => Ok(None),
        };
        let (first, last) = (at(self.times.0).await?, at(self.times.1).await?);
        let range = |place: &(&str, i32)| {
            let (begin, end) = (begins[place], ends[place]);
            // If a partition has no record at or after that time, use its end offset.
            let of_time = |found: i64| if found < 0 { end } else { found };
            let from = first.as_ref().map_or(begin, |first| of_time(first[place]));
            let to = last.as_ref().map_or(end, |last| of_time(last[place]));
            let from = from.max(self.offset.unwrap_or(begin)).max(begin);
            (place.1, from..to.min(end).max(from))
        };
        Ok(places.iter().map(range).collect())
    }
}
