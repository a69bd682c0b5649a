//! Planned queries and the delivery of their results.

use super::source_watch::SourceWatch;
use crate::error::Error;
use crate::query_feed::{QueryTimeouts, RowSink, TransientQueryFeed};
use crate::settings::Deadline;
use client::Client;
use fair_share::Reservation;
use sql_batch::arrow::array::RecordBatch;
use sql_batch::{BoundedQuery, FileEncoder, FileFormat, ResultColumn, RunningQuery};
use sql_planner::{TransientQuery, Type, Value};
use std::sync::Arc;

/// Maximum number of rows that a sink receives between two flushes.
const ROWS_PER_FLUSH: usize = 1024;

/// A query that has been planned and authorized, but not started.
pub struct Query {
    columns: Vec<ResultColumn>,
    topics: Vec<String>,
    deadline: Deadline,
    kind: QueryKind,
    /// Counts the query against its user's limit. `None` if the result is already known.
    admission: Option<Reservation>,
}

enum QueryKind {
    Bounded(Box<BoundedQuery>),
    /// The result is already known.
    Ready(RecordBatch),
    Continuous(Box<ContinuousQuery>),
}

pub(super) struct ContinuousQuery {
    pub(super) plan: Arc<TransientQuery>,
    pub(super) client: Client,
    pub(super) timeouts: QueryTimeouts,
    /// Whether the query reads only the records that arrive after it starts.
    pub(super) starts_late: bool,
    pub(super) memory_limit_bytes: usize,
    pub(super) memory: Reservation,
    /// `None` if nothing that the query reads can be dropped while it runs.
    pub(super) sources: Option<SourceWatch>,
}

fn result_columns(columns: &[(String, Type)]) -> Vec<ResultColumn> {
    let column = |(name, ty): &(String, Type)| ResultColumn {
        name: sql_batch::batch_name(name),
        stored_name: name.clone(),
        data_type: sql_batch::arrow_type(ty),
    };
    columns.iter().map(column).collect()
}

/// Converts rows of the planner's values to Arrow.
pub(crate) fn rows_to_batch(
    columns: &[(String, Type)],
    rows: &[Vec<Value>],
) -> Result<RecordBatch, Error> {
    let mut arrays = Vec::new();
    for (at, (name, ty)) in columns.iter().enumerate() {
        let values: Vec<Value> = rows.iter().map(|row| row[at].clone()).collect();
        arrays.push((
            sql_batch::batch_name(name),
            sql_batch::values_to_array(&values, ty)?,
            true,
        ));
    }
    Ok(RecordBatch::try_from_iter_with_nullable(arrays)?)
}

impl Query {
    pub(super) fn bounded(
        query: BoundedQuery,
        deadline: Deadline,
        admission: Reservation,
    ) -> Query {
        Query {
            columns: query.columns().to_vec(),
            topics: query.topics(),
            deadline,
            kind: QueryKind::Bounded(Box::new(query)),
            admission: Some(admission),
        }
    }

    pub(super) fn continuous(
        query: ContinuousQuery,
        deadline: Deadline,
        admission: Reservation,
    ) -> Query {
        Query {
            columns: result_columns(&query.plan.columns),
            topics: query.plan.topics(),
            deadline,
            kind: QueryKind::Continuous(Box::new(query)),
            admission: Some(admission),
        }
    }

    pub(super) fn ready(
        columns: &[(String, Type)],
        rows: &[Vec<Value>],
        topics: Vec<String>,
    ) -> Result<Query, Error> {
        let kind = QueryKind::Ready(rows_to_batch(columns, rows)?);
        Ok(Query {
            columns: result_columns(columns),
            topics,
            deadline: Deadline::after(None),
            kind,
            admission: None,
        })
    }

    /// Returns the result of an `EXPLAIN`, with one row for each line of `text`.
    pub(super) fn from_plan_text(text: &str) -> Result<Query, Error> {
        const NAME: &str = "QUERY PLAN";
        let rows: Vec<Vec<Value>> = text
            .lines()
            .map(|line| vec![Value::Text(line.into())])
            .collect();
        let mut query = Query::ready(&[(NAME.to_owned(), Type::String)], &rows, Vec::new())?;
        query.columns[0].name = NAME.to_owned();
        Ok(query)
    }

    /// Returns the names and types of the result columns. A name is in uppercase unless it was quoted.
    #[must_use]
    pub fn columns(&self) -> Vec<(String, Type)> {
        if let QueryKind::Continuous(query) = &self.kind {
            return query.plan.columns.clone();
        }
        self.columns
            .iter()
            .map(|column| {
                (
                    column.stored_name.clone(),
                    sql_batch::sql_type(&column.data_type),
                )
            })
            .collect()
    }

    /// Returns the result columns with their Arrow types and the names that PostgreSQL would give them.
    pub(crate) fn arrow_columns(&self) -> &[ResultColumn] {
        &self.columns
    }

    /// Returns the topics that the query reads.
    #[must_use]
    pub fn topics(&self) -> Vec<String> {
        self.topics.clone()
    }

    /// Returns whether the query waits for new records, as `EMIT CHANGES` and `PRINT` do.
    #[must_use]
    pub fn is_continuous(&self) -> bool {
        matches!(self.kind, QueryKind::Continuous(_))
    }

    /// Returns the `LIMIT` of a continuous query.
    pub(crate) fn continuous_limit(&self) -> Option<usize> {
        if let QueryKind::Continuous(query) = &self.kind {
            query.plan.limit()
        } else {
            None
        }
    }

    /// Runs the query, passes its rows to `rows`, and returns its warnings. Dropping the future stops the query.
    ///
    /// # Errors
    ///
    /// Fails if the query fails or exceeds `statement_timeout`, or if the sink stops accepting rows.
    pub async fn run(self, rows: &mut impl RowSink) -> Result<Vec<String>, Error> {
        if let QueryKind::Continuous(query) = self.kind {
            return self.deadline.run(query.run(rows)).await;
        }

        let mut batches = self.into_batches()?;
        while let Some(batch) = batches.next_batch().await? {
            for start in (0..batch.num_rows()).step_by(ROWS_PER_FLUSH) {
                let length = ROWS_PER_FLUSH.min(batch.num_rows() - start);
                push_batch(&batch.slice(start, length), rows)?;
                rows.flush().await?;
            }
        }

        rows.flush().await?;
        Ok(batches.warnings())
    }

    /// Starts a query that ends.
    pub(crate) fn into_batches(self) -> Result<Batches, Error> {
        let (running, ready) = match self.kind {
            QueryKind::Bounded(query) => (Some(Box::new(query.execute())), None),
            QueryKind::Ready(batch) => (None, Some(batch)),
            QueryKind::Continuous(_) => {
                return Err(Error::query(
                    "0A000",
                    "the query must end; remove EMIT CHANGES",
                ));
            }
        };
        Ok(Batches {
            running,
            ready,
            deadline: self.deadline,
            _admission: self.admission,
        })
    }
}

fn push_batch(batch: &RecordBatch, rows: &mut impl RowSink) -> Result<(), Error> {
    let mut columns = Vec::with_capacity(batch.num_columns());
    for array in batch.columns() {
        columns.push(sql_batch::array_to_values(array.as_ref())?.into_iter());
    }

    for _ in 0..batch.num_rows() {
        let row: Vec<Value> = columns.iter_mut().filter_map(Iterator::next).collect();
        rows.push(&row)?;
    }
    Ok(())
}

impl ContinuousQuery {
    async fn run(self, rows: &mut impl RowSink) -> Result<Vec<String>, Error> {
        let feed = TransientQueryFeed::new(
            &self.client,
            &self.plan,
            self.starts_late,
            self.memory_limit_bytes,
            self.memory,
        )
        .await?;

        let run = feed.run(rows, self.timeouts);
        match self.sources {
            None => run.await?,
            Some(sources) => tokio::select! {
                biased;
                error = sources.wait_for_drop() => return Err(error),
                outcome = run => outcome?,
            },
        }
        rows.flush().await?;

        let skipped = self.plan.skipped();
        if skipped == streams_dsl::SkipCounts::default() {
            return Ok(Vec::new());
        }
        Ok(vec![format!(
            "skipped records of {}: {skipped}",
            self.plan.topics().join(", ")
        )])
    }
}

/// The result of a running bounded query. Dropping it stops the query.
pub(crate) struct Batches {
    running: Option<Box<RunningQuery>>,
    ready: Option<RecordBatch>,
    _admission: Option<Reservation>,
    deadline: Deadline,
}

impl Batches {
    pub(crate) async fn next_batch(&mut self) -> Result<Option<RecordBatch>, Error> {
        let Some(running) = &mut self.running else {
            return Ok(self.ready.take());
        };
        // Let the other sessions of this thread run, even if the next batch is ready.
        tokio::task::yield_now().await;
        self.deadline
            .run(async { running.next_batch().await.map_err(Error::from) })
            .await
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.running
            .as_ref()
            .map(|running| running.warnings())
            .unwrap_or_default()
    }
}

/// The output of `COPY .. TO STDOUT`. Dropping it stops the query.
pub struct CopyOut {
    batches: Batches,
    /// `None` after the end of the file.
    encoder: Option<Box<FileEncoder>>,
    column_count: usize,
    row_count: u64,
}

impl CopyOut {
    pub(super) fn new(query: Query, format: FileFormat) -> Result<CopyOut, Error> {
        let encoder = FileEncoder::new(format, &query.columns)?;
        let column_count = query.columns.len();

        Ok(CopyOut {
            batches: query.into_batches()?,
            encoder: Some(Box::new(encoder)),
            column_count,
            row_count: 0,
        })
    }

    /// Returns the next bytes of the file, or `None` at its end.
    ///
    /// # Errors
    ///
    /// Fails if the query fails or a value cannot be written in the format.
    pub async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Error> {
        while let Some(encoder) = &mut self.encoder {
            let bytes = match self.batches.next_batch().await? {
                Some(batch) => {
                    self.row_count += batch.num_rows() as u64;
                    encoder.encode(&batch)?
                }
                None => {
                    let encoder = self
                        .encoder
                        .take()
                        .expect("the loop runs only with an encoder");
                    encoder.finish()?
                }
            };

            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// Returns the number of rows written so far.
    #[must_use]
    pub fn row_count(&self) -> u64 {
        self.row_count
    }

    pub(crate) fn column_count(&self) -> usize {
        self.column_count
    }

    /// Returns the warnings so far, such as the number of unreadable records.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.batches.warnings()
    }
}
