//! Search criteria, parsed from the query string.

use crate::query::Query;
use crate::render::RecordRenderer;
use crate::response::HttpError;
use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use client::{Client, Isolation};
use record::RecordView;
use record_filter::filter::{RecordFilter, SubstringPrefilter};
use std::ops::Range;

/// Default number of records per page.
const DEFAULT_PAGE_SIZE: usize = 50;
const LIMIT_MAX: usize = 5_000;

/// The criteria of a search.
pub(super) struct SearchCriteria {
    filter: Option<RecordFilter>,
    /// The exact key to search for.
    key: Option<String>,
    partition: Option<i32>,
    /// The time range, in ms since the Unix epoch: inclusive start and exclusive end.
    time_range: (Option<i64>, Option<i64>),
    /// The lowest offset to search in each partition.
    offset: Option<i64>,
    pub(super) isolation: Isolation,
    pub(super) limit: usize,
    pub(super) is_tailing: bool,
}

impl SearchCriteria {
    pub(super) fn from_query(query: &Query) -> Result<SearchCriteria, HttpError> {
        let mut filters = Vec::new();
        filters.extend(query.get("key").map(RecordFilter::with_key));
        filters.extend(query.get("text").map(RecordFilter::containing));
        if let Some(expression) = query.get("where") {
            filters.push(
                RecordFilter::parse(expression)
                    .map_err(|error| HttpError::bad_request(error.to_string()))?,
            );
        }
        let isolation = if query.is_set("uncommitted") {
            Isolation::ReadUncommitted
        } else {
            Isolation::ReadCommitted
        };
        Ok(SearchCriteria {
            filter: (!filters.is_empty()).then(|| RecordFilter::all_of(filters)),
            key: query.get("key").map(str::to_owned),
            partition: query.get_parsed("partition")?,
            time_range: (query.get_parsed("from")?, query.get_parsed("to")?),
            offset: query.get_parsed("offset")?,
            isolation,
            limit: query
                .get_parsed("limit")?
                .unwrap_or(DEFAULT_PAGE_SIZE)
                .clamp(1, LIMIT_MAX),
            is_tailing: query.is_set("follow"),
        })
    }

    /// Returns the partition that the searched key hashes to, given the partition count.
    pub(super) fn partition_for_key(&self, partitions: usize) -> Option<i32> {
        let key = self.key.as_ref().filter(|_| self.partition.is_none())?;
        Some(client::partition_for_key(key.as_bytes(), partitions))
    }

    /// Returns whether the search has no filter.
    pub(super) fn is_unfiltered(&self) -> bool {
        self.filter.is_none()
    }

    /// Returns a substring that every matching record's raw bytes contain. Returns `None` if schemas or masks make the
    /// displayed text differ from the raw bytes.
    pub(super) fn prefilter(
        &self,
        renderer: &RecordRenderer<'_>,
        has_schemas: bool,
    ) -> Option<SubstringPrefilter> {
        self.filter
            .as_ref()
            .filter(|_| !has_schemas && renderer.masks.is_empty())?
            .prefilter()
    }

    pub(super) fn matches(
        &self,
        renderer: &RecordRenderer<'_>,
        partition: i32,
        record: &RecordView<'_>,
    ) -> bool {
        let Some(filter) = &self.filter else {
            return true;
        };
        renderer.with_decoded_record(partition, record, |seen| filter.matches(seen))
    }

    pub(super) async fn partitions(
        &self,
        client: &Client,
        topic: &str,
    ) -> Result<Vec<i32>, HttpError> {
        let described = client.refresh_topic(topic, false).await?;
        let all = described
            .partitions
            .iter()
            .map(|partition| partition.partition);
        let chosen: Vec<i32> = all
            .filter(|one| self.partition.is_none_or(|requested| requested == *one))
            .collect();
        match (chosen.is_empty(), self.partition) {
            (true, Some(partition)) => {
                let count = described.partitions.len();
                Err(HttpError::new(
                    404,
                    format!("{topic} has {count} partitions; partition {partition} does not exist"),
                ))
            }
            _ => Ok(chosen),
        }
    }

    /// Returns the offset range to read in each partition.
    pub(super) async fn offset_ranges(
        &self,
        client: &Client,
        topic: &str,
    ) -> Result<Vec<(i32, Range<i64>)>, HttpError> {
        let partitions = self.partitions(client, topic).await?;
        let tps: Vec<(&str, i32)> = partitions
            .iter()
            .map(|partition| (topic, *partition))
            .collect();
        let starts = client
            .list_offsets(&tps, EARLIEST_TIMESTAMP, self.isolation)
            .await?;
        let ends = client
            .list_offsets(&tps, LATEST_TIMESTAMP, self.isolation)
            .await?;
        let at = async |time: Option<i64>| match time {
            Some(millis) => client
                .list_offsets(&tps, millis.max(0), self.isolation)
                .await
                .map(Some),
            None => Ok(None),
        };
        let (first, last) = (at(self.time_range.0).await?, at(self.time_range.1).await?);
        let range = |tp: &(&str, i32)| {
            let (start, end) = (starts[tp], ends[tp]);
            // If a partition has no record at or after the requested timestamp, use its end offset.
            let of_time = |found: i64| if found < 0 { end } else { found };
            let from = first.as_ref().map_or(start, |first| of_time(first[tp]));
            let to = last.as_ref().map_or(end, |last| of_time(last[tp]));
            let from = from.max(self.offset.unwrap_or(start)).max(start);
            (tp.1, from..to.min(end).max(from))
        };
        Ok(tps.iter().map(range).collect())
    }
}
