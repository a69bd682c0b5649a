//! Runs a push query on fetched records within its memory limit. Performs no I/O.

use crate::error::Error;
use crate::interrupt::check_interrupt;
use fair_share::Reservation;
use sql_planner::{Headers, LocalQueryRunner, ResultUpdate, SourceRecord, TransientQuery, Value};
use std::sync::Arc;
use streams_dsl::PartitionGroup;
use types::Timestamp;

/// Maximum size of the records that wait to be merged, in bytes, apart from one record per partition.
const MAX_MERGE_BYTES: usize = 64 << 20;
/// No record is processed while this many bytes of results wait for the client.
const MAX_RESULT_BYTES: usize = 16 << 20;
/// Each of those two buffers also uses at most the query's memory limit divided by this number.
const BUFFER_DIVISOR: usize = 4;
/// Memory is reserved in steps of this many bytes, so that most records do not lock the budget.
const RESERVATION_STEP_BYTES: usize = 64 << 10;

/// Read state of one partition.
pub(super) struct PartitionReadState {
    /// The topic's index in the query.
    pub(super) topic: usize,
    pub(super) partition: i32,
    /// The partition's end offset when the query started, or when it last found an added partition.
    pub(super) end: i64,
    pub(super) is_at_end: bool,
    /// The size of the records that wait to be merged. It is 0 only if there are none.
    pub(super) buffered_bytes: usize,
}

/// A record that is buffered until it can be processed in timestamp order with the records of other partitions.
struct BufferedRecord {
    offset: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Headers,
}

impl BufferedRecord {
    fn memory_bytes(&self) -> usize {
        let length = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);

        let mut bytes = size_of::<BufferedRecord>() + length(&self.key) + length(&self.value);
        for header @ (name, value) in &self.headers.0 {
            bytes += size_of_val(header) + name.len() + length(value);
        }
        bytes
    }
}

/// Result rows that have not been sent to the client.
pub(super) struct PendingResults {
    rows: Vec<Vec<Value>>,
    bytes: usize,
    max_bytes: usize,
}

fn value_bytes(value: &Value) -> usize {
    let heap_bytes: usize = match value {
        Value::Text(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::Array(items) | Value::Struct(items) => items.iter().map(value_bytes).sum(),
        Value::Map(entries) => entries
            .iter()
            .map(|(key, value)| value_bytes(key) + value_bytes(value))
            .sum(),
        _ => 0,
    };
    size_of::<Value>() + heap_bytes
}

impl PendingResults {
    pub(super) fn push(&mut self, result: ResultUpdate) {
        if let Some(row) = result.row {
            self.bytes += size_of::<Vec<Value>>() + row.0.iter().map(value_bytes).sum::<usize>();
            self.rows.push(row.0);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > self.max_bytes
    }

    pub(super) fn take(&mut self) -> Vec<Vec<Value>> {
        self.bytes = 0;
        std::mem::take(&mut self.rows)
    }
}

/// A push query with its input and output buffers.
pub(super) struct Processor {
    pub(super) local: LocalQueryRunner,
    pub(super) partitions: Vec<PartitionReadState>,
    pub(super) results: PendingResults,
    group: PartitionGroup<usize, BufferedRecord>,
    /// Whether the result depends on the order of records in different partitions.
    is_order_sensitive: bool,
    /// The sum of the partitions' `buffered_bytes`.
    buffered_bytes: usize,
    memory_limit_bytes: usize,
    /// Charges the state and both buffers to the query's user.
    memory: Reservation,
}

impl Processor {
    pub(super) fn new(
        query: &Arc<TransientQuery>,
        memory_limit_bytes: usize,
        memory: Reservation,
    ) -> Result<Processor, Error> {
        let max_bytes = MAX_RESULT_BYTES.min(memory_limit_bytes / BUFFER_DIVISOR);
        Ok(Processor {
            local: LocalQueryRunner::new(query).map_err(Error::other)?,
            partitions: Vec::new(),
            results: PendingResults {
                rows: Vec::new(),
                bytes: 0,
                max_bytes,
            },
            group: PartitionGroup::default(),
            is_order_sensitive: query.topics().len() > 1 || query.is_table(),
            buffered_bytes: 0,
            memory_limit_bytes,
            memory,
        })
    }

    /// Adds a partition that is read from offset `start` and currently ends at `end`. Returns its index.
    pub(super) fn add_partition(
        &mut self,
        topic: usize,
        partition: i32,
        start: i64,
        end: i64,
    ) -> usize {
        self.partitions.push(PartitionReadState {
            topic,
            partition,
            end,
            is_at_end: start >= end,
            buffered_bytes: 0,
        });
        self.partitions.len() - 1
    }

    fn merges_by_timestamp(&self) -> bool {
        self.is_order_sensitive && self.partitions.len() > 1
    }

    /// Returns each partition's share of the merge buffer, in bytes.
    fn partition_share_bytes(&self) -> usize {
        MAX_MERGE_BYTES.min(self.memory_limit_bytes / BUFFER_DIVISOR) / self.partitions.len()
    }

    /// Returns whether a partition's next record may be passed to [`Processor::accept`].
    pub(super) fn has_capacity(&self, index: usize) -> bool {
        if self.merges_by_timestamp() {
            self.partitions[index].buffered_bytes <= self.partition_share_bytes()
        } else {
            !self.results.is_full()
        }
    }

    /// Returns whether a partition has so many records waiting for other partitions that it should not be fetched.
    pub(super) fn is_ahead(&self, index: usize) -> bool {
        self.partitions[index].buffered_bytes > self.partition_share_bytes() / 2
    }

    /// Processes a record, or buffers it for [`Processor::process_in_time_order`] if partitions are merged.
    pub(super) fn accept(&mut self, index: usize, event: &SourceRecord<'_>) -> Result<(), Error> {
        if !self.merges_by_timestamp() {
            return self.process(index, event);
        }

        let record = BufferedRecord {
            offset: event.offset,
            key: event.key.map(<[u8]>::to_vec),
            value: event.value.map(<[u8]>::to_vec),
            headers: event.headers.clone(),
        };
        let bytes = record.memory_bytes();
        self.partitions[index].buffered_bytes += bytes;
        self.buffered_bytes += bytes;
        self.group.add(index, Timestamp(event.timestamp), record);

        self.check_memory()
    }

    /// Processes buffered records in timestamp order, until some partition could still deliver a record that is older
    /// than the next one. Returns false if it stopped earlier because the results must be delivered first, or
    /// because the time slice is over.
    pub(super) fn process_in_time_order(
        &mut self,
        is_slice_over: impl Fn() -> bool,
    ) -> Result<bool, Error> {
        while self.is_next_record_known() {
            if self.results.is_full() {
                return Ok(false);
            }
            let Some((index, Timestamp(timestamp), record)) = self.group.take_next() else {
                break;
            };

            let bytes = record.memory_bytes();
            self.partitions[index].buffered_bytes -= bytes;
            self.buffered_bytes -= bytes;

            let event = SourceRecord {
                partition: self.partitions[index].partition,
                offset: record.offset,
                timestamp,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &record.headers,
            };
            self.process(index, &event)?;

            if is_slice_over() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether every partition has a buffered record or has been read to its end.
    fn is_next_record_known(&self) -> bool {
        self.partitions
            .iter()
            .all(|state| state.buffered_bytes > 0 || state.is_at_end)
    }

    fn process(&mut self, index: usize, event: &SourceRecord<'_>) -> Result<(), Error> {
        let topic = self.partitions[index].topic;
        self.local
            .process_event(topic, event, &mut |result| self.results.push(result))
            .map_err(Error::other)?;

        check_interrupt()?;
        self.check_memory()
    }

    /// Fails if the query exceeds its own memory limit, or the budget that it shares with other statements.
    pub(super) fn check_memory(&mut self) -> Result<(), Error> {
        self.check_statement_limit()?;

        let bytes = self.local.state_bytes() + self.buffered_bytes + self.results.bytes;
        self.memory
            .try_resize(bytes.next_multiple_of(RESERVATION_STEP_BYTES))
            .map_err(|exhausted| Error::query("53200", sql_batch::shared_memory_message(exhausted)))
    }

    fn check_statement_limit(&mut self) -> Result<(), Error> {
        let available = self.memory_limit_bytes.checked_sub(self.buffered_bytes);
        if available.is_some_and(|bytes| self.local.state_fits_in(bytes)) {
            return Ok(());
        }

        let limit = format!(
            "statement_memory_limit ({}MB)",
            self.memory_limit_bytes >> 20
        );
        let fix = "raise the limit, or run it as a persistent query with CREATE MATERIALIZED VIEW";
        Err(Error::query(
            "53200",
            format!("the state of the push query exceeds {limit}; {fix}"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, Headers, Processor, SourceRecord};
    use fair_share::{Account, Budget, Limits};
    use sql_planner::{Catalog, StatementOutcome};

    /// Returns a processor with 1 MiB of memory and one unread partition for each of `topics`.
    fn start(select: &str, topics: &[&str]) -> Processor {
        start_in_budget(select, topics, &Budget::new(Limits::half_per_user(1 << 30)))
    }

    fn start_in_budget(select: &str, topics: &[&str], budget: &Budget) -> Processor {
        let mut catalog = Catalog::new(|| 0);
        for name in topics {
            let with = format!("WITH (KAFKA_TOPIC = '{name}', VALUE_FORMAT = 'JSON')");
            catalog
                .execute(&format!("CREATE STREAM {name} (k STRING) {with}"))
                .unwrap();
        }
        let Ok(StatementOutcome::RunTransientQuery(query)) = catalog.execute(select) else {
            panic!("{select} should be a push query")
        };
        let memory = budget.reservation(&Account::of_principal("alice"));
        let mut processor = Processor::new(&query, 1 << 20, memory).unwrap();
        for name in topics {
            let topic = processor.local.topic_index(name).unwrap();
            processor.add_partition(topic, 0, 0, i64::MAX);
        }
        processor
    }

    /// Passes a record whose column `k` is `number`, padded to 10,000 bytes.
    fn accept(processor: &mut Processor, index: usize, number: i64) -> Result<(), Error> {
        let value = format!(r#"{{"k":"{number:010000}"}}"#);
        let (value, headers) = (Some(value.as_bytes()), Headers::NONE);
        processor.accept(
            index,
            &SourceRecord {
                partition: 0,
                offset: 0,
                timestamp: 0,
                key: None,
                value,
                headers,
            },
        )
    }

    /// Passes equal records to a partition while it has capacity, and returns their number.
    fn fill(processor: &mut Processor, index: usize) -> usize {
        (0..100)
            .take_while(|_| processor.has_capacity(index) && accept(processor, index, 0).is_ok())
            .count()
    }

    #[test]
    fn state_above_the_memory_limit_fails_the_query() {
        let mut processor = start("SELECT k, COUNT(*) FROM a GROUP BY k EMIT CHANGES", &["a"]);
        (0..200)
            .try_for_each(|_| accept(&mut processor, 0, 0))
            .unwrap();
        let outcome = (0..200).try_for_each(|number| accept(&mut processor, 0, number));
        assert!(
            matches!(
                outcome,
                Err(Error::Query {
                    sqlstate: "53200",
                    ..
                })
            ),
            "{outcome:?}"
        );
    }

    #[test]
    fn push_queries_of_one_user_share_a_memory_budget() {
        let budget = Budget::new(Limits::half_per_user(1 << 20));
        let mut first = start_in_budget("SELECT k FROM a EMIT CHANGES", &["a"], &budget);
        let mut second = start_in_budget("SELECT k FROM a EMIT CHANGES", &["a"], &budget);
        assert_eq!(fill(&mut first, 0), 27);

        let error = (0..27)
            .try_for_each(|_| accept(&mut second, 0, 0))
            .unwrap_err();
        assert!(error.to_string().contains("for one user"), "{error}");

        drop(first);
        accept(&mut second, 0, 0).unwrap();
    }

    #[test]
    fn records_are_not_processed_while_the_results_are_full() {
        let mut processor = start("SELECT k FROM a EMIT CHANGES", &["a"]);
        assert_eq!(fill(&mut processor, 0), 27);
        assert_eq!(processor.results.take().len(), 27);
        assert!(processor.has_capacity(0));
    }

    #[test]
    fn partition_that_is_ahead_waits_and_loses_no_records() {
        let select = "SELECT a.k FROM a JOIN b WITHIN 1 HOUR ON a.k = b.k EMIT CHANGES";
        let mut processor = start(select, &["a", "b"]);
        let left = fill(&mut processor, 0);
        assert!(processor.process_in_time_order(|| false).unwrap());
        assert_eq!(
            (left, processor.is_ahead(0), processor.is_ahead(1)),
            (13, true, false)
        );
        (0..5)
            .try_for_each(|_| accept(&mut processor, 1, 0))
            .unwrap();
        processor
            .partitions
            .iter_mut()
            .for_each(|state| state.is_at_end = true);
        assert!(!processor.process_in_time_order(|| false).unwrap());
        let mut count = processor.results.take().len();
        while !processor.process_in_time_order(|| false).unwrap() {
            count += processor.results.take().len();
        }
        assert_eq!(
            (
                count + processor.results.take().len(),
                processor.is_ahead(0)
            ),
            (left * 5, false)
        );
    }
}
