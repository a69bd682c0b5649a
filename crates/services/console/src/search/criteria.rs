//! Search criteria, parsed from the query string.

use crate::query::Query;
use crate::render::RecordRenderer;
use crate::response::HttpError;
use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use client::{Client, Isolation};
use record::RecordView;
use record_filter::filter::{RecordField, RecordFilter, SubstringPrefilter};
use std::collections::BTreeMap;
use std::ops::Range;

/// Default number of records per page.
const DEFAULT_PAGE_SIZE: usize = 50;
const LIMIT_MAX: usize = 5_000;
const COLUMNS_MAX: usize = 12;

/// The criteria of a search.
pub(super) struct SearchCriteria {
    filter: Option<RecordFilter>,
    /// The exact key to search for.
    key: Option<String>,
    partition: Option<i32>,
    /// The inclusive start of the time range, in ms since the Unix epoch.
    from_ms: Option<i64>,
    /// The exclusive end of the time range, in ms since the Unix epoch.
    to_ms: Option<i64>,
    /// The lowest offset to search in each partition.
    offset: Option<i64>,
    pub(super) isolation: Isolation,
    pub(super) limit: usize,
    pub(super) is_tailing: bool,
    /// The fields that each row of the results lists separately.
    pub(super) columns: Vec<RecordField>,
}

/// The offsets to search in one partition. Timestamps need not be in order, so the end of a time range does not end it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SearchRange {
    pub(super) partition: i32,
    /// The offsets up to the first record that is newer than the time range. Most matches are here.
    pub(super) on_time: Range<i64>,
    /// The remaining offsets. A record here matches only if it has arrived late.
    pub(super) late: Range<i64>,
}

impl SearchRange {
    pub(super) fn all(&self) -> Range<i64> {
        self.on_time.start..self.late.end
    }
}

impl SearchCriteria {
    pub(super) fn from_query(query: &Query) -> Result<SearchCriteria, HttpError> {
        let from_ms = query.get_parsed("from")?;
        let to_ms = query.get_parsed("to")?;
        if from_ms.zip(to_ms).is_some_and(|(from, to)| from > to) {
            return Err(HttpError::bad_request(
                "the time range starts after it ends; swap From and To",
            ));
        }

        let isolation = if query.is_set("uncommitted") {
            Isolation::ReadUncommitted
        } else {
            Isolation::ReadCommitted
        };

        Ok(SearchCriteria {
            filter: requested_filter(query)?,
            key: query.get("key").map(str::to_owned),
            partition: query.get_parsed("partition")?,
            from_ms,
            to_ms,
            offset: query.get_parsed("offset")?,
            isolation,
            limit: query
                .get_parsed("limit")?
                .unwrap_or(DEFAULT_PAGE_SIZE)
                .clamp(1, LIMIT_MAX),
            is_tailing: query.is_set("follow"),
            columns: requested_columns(query)?,
        })
    }

    /// Returns the partition that the searched key hashes to, given the partition count.
    pub(super) fn partition_for_key(&self, partitions: usize) -> Option<i32> {
        if self.partition.is_some() {
            return None;
        }

        let key = self.key.as_ref()?;
        Some(client::partition_for_key(key.as_bytes(), partitions))
    }

    /// Returns whether the search has no filter.
    pub(super) fn is_unfiltered(&self) -> bool {
        self.filter.is_none()
    }

    /// Returns whether the search only lists the last records of each partition.
    pub(super) fn is_browsing(&self) -> bool {
        self.is_unfiltered() && self.from_ms.is_none() && self.to_ms.is_none()
    }

    /// Returns a substring that every matching record's raw bytes contain. Returns `None` if schemas or masks make the
    /// displayed text differ from the raw bytes.
    pub(super) fn prefilter(
        &self,
        renderer: &RecordRenderer<'_>,
        has_schemas: bool,
    ) -> Option<SubstringPrefilter> {
        if has_schemas || !renderer.masks.is_empty() {
            return None;
        }

        self.filter.as_ref()?.prefilter()
    }

    pub(super) fn matches(
        &self,
        renderer: &RecordRenderer<'_>,
        partition: i32,
        record: &RecordView<'_>,
    ) -> bool {
        let timestamp = record.timestamp.0;
        let is_too_early = self.from_ms.is_some_and(|from_ms| timestamp < from_ms);
        let is_too_late = self.to_ms.is_some_and(|to_ms| timestamp >= to_ms);
        if is_too_early || is_too_late {
            return false;
        }

        let Some(filter) = &self.filter else {
            return true;
        };
        renderer.with_decoded_record(partition, record, |decoded| filter.matches(decoded))
    }

    /// Returns the partitions to search: the requested one, or else all of them.
    pub(super) async fn partitions(
        &self,
        client: &Client,
        topic: &str,
    ) -> Result<Vec<i32>, HttpError> {
        // `false`: a search must not auto-create the topic.
        let described = client.refresh_topic(topic, false).await?;
        let mut partitions: Vec<i32> = described
            .partitions
            .iter()
            .map(|partition| partition.partition)
            .collect();
        let Some(requested) = self.partition else {
            return Ok(partitions);
        };

        partitions.retain(|partition| *partition == requested);
        if partitions.is_empty() {
            let count = described.partitions.len();
            let message =
                format!("{topic} has {count} partitions; partition {requested} does not exist");
            return Err(HttpError::new(404, message));
        }
        Ok(partitions)
    }

    /// Returns the offset range to read in each partition.
    pub(super) async fn offset_ranges(
        &self,
        client: &Client,
        topic: &str,
    ) -> Result<Vec<SearchRange>, HttpError> {
        let partitions = self.partitions(client, topic).await?;
        let topic_partitions: Vec<(&str, i32)> = partitions
            .iter()
            .map(|partition| (topic, *partition))
            .collect();

        let starts = client
            .list_offsets(&topic_partitions, EARLIEST_TIMESTAMP, self.isolation)
            .await?;
        let ends = client
            .list_offsets(&topic_partitions, LATEST_TIMESTAMP, self.isolation)
            .await?;
        let from_offsets = self
            .offsets_at(client, &topic_partitions, self.from_ms)
            .await?;
        let to_offsets = self
            .offsets_at(client, &topic_partitions, self.to_ms)
            .await?;

        let mut ranges = Vec::new();
        for partition in partitions {
            let key = (topic, partition);
            let log = starts[&key]..ends[&key];
            let from_offset = from_offsets.as_ref().map(|offsets| offsets[&key]);
            let to_offset = to_offsets.as_ref().map(|offsets| offsets[&key]);

            ranges.push(self.narrow(partition, log, from_offset, to_offset));
        }
        Ok(ranges)
    }

    /// Narrows the offsets of a `log` to the requested start offset, and to the offset at the start time. An offset
    /// at a time is negative if the log has no record at or after that time. The result may be empty.
    fn narrow(
        &self,
        partition: i32,
        log: Range<i64>,
        from_offset: Option<i64>,
        to_offset: Option<i64>,
    ) -> SearchRange {
        let mut start = match from_offset {
            None => log.start,
            Some(..0) => log.end.max(log.start),
            Some(offset) => offset.max(log.start),
        };
        if let Some(requested) = self.offset {
            start = start.max(requested);
        }

        let end = log.end.max(start);
        let late_start = match to_offset {
            None | Some(..0) => end,
            Some(offset) => offset.clamp(start, end),
        };
        SearchRange {
            partition,
            on_time: start..late_start,
            late: late_start..end,
        }
    }

    /// Returns each partition's first offset at or after `time_ms`, if a time is given.
    async fn offsets_at<'t>(
        &self,
        client: &Client,
        partitions: &[(&'t str, i32)],
        time_ms: Option<i64>,
    ) -> Result<Option<BTreeMap<(&'t str, i32), i64>>, HttpError> {
        let Some(time_ms) = time_ms else {
            return Ok(None);
        };

        let offsets = client
            .list_offsets(partitions, time_ms.max(0), self.isolation)
            .await?;
        Ok(Some(offsets))
    }
}

/// Combines the query's conditions on the contents of records.
fn requested_filter(query: &Query) -> Result<Option<RecordFilter>, HttpError> {
    let mut filters = Vec::new();
    filters.extend(query.get("key").map(RecordFilter::with_key));
    filters.extend(query.get("text").map(RecordFilter::containing));
    filters.extend(query.get("header").map(RecordFilter::with_header));

    if let Some(expression) = query.get("where") {
        let filter = RecordFilter::parse(expression);
        filters.push(filter.map_err(|error| HttpError::bad_request(error.to_string()))?);
    }
    // Text such as `size > limit` only starts like an expression.
    if let Some(text) = query.get("find") {
        filters.push(RecordFilter::parse(text).unwrap_or_else(|_| RecordFilter::containing(text)));
    }

    Ok((!filters.is_empty()).then(|| RecordFilter::all_of(filters)))
}

/// Parses the query's `column` parameters.
fn requested_columns(query: &Query) -> Result<Vec<RecordField>, HttpError> {
    if query.get_all("column").count() > COLUMNS_MAX {
        return Err(HttpError::bad_request(format!(
            "a search can have at most {COLUMNS_MAX} columns"
        )));
    }

    let mut columns = Vec::new();
    for name in query.get_all("column") {
        let field = RecordField::parse(name)
            .map_err(|error| HttpError::bad_request(format!("invalid column `{name}`: {error}")))?;
        columns.push(field);
    }
    Ok(columns)
}

#[cfg(test)]
mod tests {
    use super::{SearchCriteria, SearchRange};
    use crate::query::Query;

    #[test]
    fn record_with_a_future_timestamp_does_not_end_the_search() {
        let criteria =
            SearchCriteria::from_query(&Query::parse("from=10&to=20")).expect("the range is valid");

        let expected = SearchRange {
            partition: 0,
            on_time: 3..3,
            late: 3..1_000,
        };
        assert_eq!(criteria.narrow(0, 0..1_000, Some(3), Some(3)), expected);
        assert!(
            criteria
                .narrow(0, 0..1_000, Some(-1), Some(-1))
                .all()
                .is_empty()
        );
    }

    #[test]
    fn time_range_that_starts_after_its_end_is_rejected() {
        let error = SearchCriteria::from_query(&Query::parse("from=20&to=10")).err();
        assert_eq!(error.map(|error| error.status()), Some(400));
    }
}
