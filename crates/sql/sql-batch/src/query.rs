//! A planned query and its execution.

use crate::budget::{self, Attempt, Interrupt, InterruptOnDrop, PlanOptions};
use crate::error::{BatchError, Result};
use crate::resolve::Names;
use crate::scan::ScanWarnings;
use crate::threads::until;
use datafusion::arrow::array::{ArrayRef, AsArray, RecordBatch, RecordBatchOptions, StringArray};
use datafusion::arrow::compute::{CastOptions, cast, cast_with_options};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::execute_stream;
use fair_share::ThreadLease;
use futures_util::StreamExt;
use sql_planner::ViewInput;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The highest parameter number, as in PostgreSQL's protocol.
const MAX_PARAMETERS: usize = 65_535;

/// The number of batches that a query queues for its reader.
const READ_AHEAD_BATCHES: usize = 1;

/// Maximum size in bytes of a result batch that has more than one row. After a join, many rows can share one string,
/// which the reader copies for each row.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// A column of a query's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResultColumn {
    /// The name as PostgreSQL spells it: in lowercase, unless it was quoted.
    pub name: String,
    /// The name as the catalog spells it: in uppercase, unless it was quoted.
    pub stored_name: String,
    /// The type of the column in every batch.
    pub data_type: DataType,
}

/// The result of planning.
pub(crate) struct PlannedQuery {
    state: SessionState,
    plan: LogicalPlan,
    columns: Vec<ResultColumn>,
    topics: BTreeSet<String>,
    inputs: Vec<ViewInput>,
    parameter_types: Vec<Option<DataType>>,
    warnings: Arc<ScanWarnings>,
    memory_limit_bytes: usize,
}

impl PlannedQuery {
    /// Optimizes `plan`. A plan with parameters cannot run, so it is only analyzed to find the types of its columns.
    pub(crate) fn new(
        state: SessionState,
        plan: LogicalPlan,
        names: &Names,
        warnings: Arc<ScanWarnings>,
        memory_limit_bytes: usize,
    ) -> Result<PlannedQuery> {
        let parameter_types = parameter_types(&plan)?;
        let spellings: Vec<_> = plan
            .schema()
            .fields()
            .iter()
            .map(|field| names.spell(field.name()))
            .collect();

        let plan = if parameter_types.is_empty() {
            state.optimize(&plan)?
        } else {
            analyze_with_null_parameters(&state, plan, &parameter_types)?
        };

        let columns = result_columns(&plan, spellings);
        let topics = names
            .tables
            .values()
            .map(|table| table.source.topic.clone())
            .collect();
        Ok(PlannedQuery {
            state,
            plan,
            columns,
            topics,
            inputs: names.inputs.clone(),
            parameter_types,
            warnings,
            memory_limit_bytes,
        })
    }

    /// Runs the query. When it ends, `statement` stops the partitions whose rows a `LIMIT` has made unnecessary.
    async fn run(
        self,
        batches: mpsc::Sender<RecordBatch>,
        statement: InterruptOnDrop,
    ) -> Result<()> {
        if !self.parameter_types.is_empty() {
            return Err(BatchError::new(
                "42P02",
                "the statement has parameters, but no values were supplied",
            ));
        }

        let plan = budget::limit_windows(self.plan.clone(), &statement.0, self.memory_limit_bytes)?;
        let mut options = PlanOptions::fastest(&self.state);
        loop {
            let attempt = Attempt::new(
                &self.state,
                options,
                self.memory_limit_bytes,
                statement.0.clone(),
            );
            let Err(error) = self.run_attempt(plan.clone(), &attempt, &batches).await else {
                return Ok(());
            };

            // The query runs again if other options can avoid the error.
            let Some(next_options) = attempt.next_options(&error) else {
                return Err(error);
            };
            options = next_options;

            // The next attempt uses the same memory pool and reads the same records, so the failed one must
            // leave neither reservations nor warnings behind.
            drop(attempt);
            budget::await_release(&self.state).await;
            self.warnings.clear();
        }
    }

    /// Runs the query and returns its rows, or `None` if there are more than `max_rows`.
    pub(crate) async fn collect(
        self,
        deadline: Option<Instant>,
        max_rows: usize,
    ) -> Result<Option<Vec<RecordBatch>>> {
        let (sender, mut receiver) = mpsc::channel::<RecordBatch>(READ_AHEAD_BATCHES);
        let run = until(
            deadline,
            self.run(sender, InterruptOnDrop(Interrupt::new(deadline))),
        );

        let receive = async move {
            let mut batches = Vec::new();
            let mut row_count = 0;

            while let Some(batch) = receiver.recv().await {
                row_count += batch.num_rows();
                // Returning drops the receiver, which ends `run` without an error.
                if row_count > max_rows {
                    return None;
                }
                batches.push(batch);
            }
            Some(batches)
        };

        let (outcome, batches) = futures_util::future::join(run, receive).await;
        outcome.map(|()| batches)
    }

    /// Executes `plan` once and sends its rows to `batches`. Stops without an error if the reader is gone.
    async fn run_attempt(
        &self,
        plan: LogicalPlan,
        attempt: &Arc<Attempt>,
        batches: &mpsc::Sender<RecordBatch>,
    ) -> Result<()> {
        let fields = self
            .columns
            .iter()
            .map(|column| Field::new(&column.name, column.data_type.clone(), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let is_explain = is_explain(&self.plan);

        let plan = attempt.create_plan(plan, &self.state).await?;
        let plan = budget::add_checkpoints(plan, attempt)?;
        let mut stream = execute_stream(plan, self.state.task_ctx())?;

        while let Some(batch) = stream.next().await {
            let batch = batch?;
            // An empty batch must not count as output, which would rule out another attempt.
            if batch.num_rows() == 0 {
                continue;
            }

            attempt.start_output()?;
            for part in budget::split_batch(batch, fits_result_batch)? {
                let part = if is_explain {
                    plan_lines(&part, &schema)?
                } else {
                    conform(&part, &schema)?
                };
                if batches.send(part).await.is_err() {
                    return Ok(());
                }
            }
        }

        Ok(())
    }
}

/// Analyzes `plan` with a `NULL` of the right type in place of each parameter.
fn analyze_with_null_parameters(
    state: &SessionState,
    plan: LogicalPlan,
    parameter_types: &[Option<DataType>],
) -> Result<LogicalPlan> {
    let mut nulls = Vec::new();
    for ty in parameter_types {
        nulls.push(ScalarValue::try_from(
            ty.as_ref().unwrap_or(&DataType::Null),
        )?);
    }

    let plan = plan.with_param_values(nulls)?;
    Ok(state
        .analyzer()
        .execute_and_check(plan, state.config_options(), |_, _| {})?)
}

fn fits_result_batch(batch: &RecordBatch) -> Result<bool> {
    Ok(budget::batch_bytes(batch) <= MAX_BATCH_BYTES)
}

/// Returns the columns of the result of `plan`. `spellings` has PostgreSQL's and the catalog's name of each.
fn result_columns(plan: &LogicalPlan, spellings: Vec<(String, String)>) -> Vec<ResultColumn> {
    if is_explain(plan) {
        let name = "QUERY PLAN".to_owned();
        return vec![ResultColumn {
            name: name.clone(),
            stored_name: name,
            data_type: DataType::Utf8,
        }];
    }

    let mut columns = Vec::new();
    for ((name, stored_name), field) in spellings.into_iter().zip(plan.schema().fields()) {
        columns.push(ResultColumn {
            name,
            stored_name,
            data_type: field.data_type().clone(),
        });
    }
    columns
}

fn is_explain(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_))
}

fn parameter_types(plan: &LogicalPlan) -> Result<Vec<Option<DataType>>> {
    let mut types = Vec::new();
    for (name, ty) in plan.get_parameter_types()? {
        let number = name
            .strip_prefix('$')
            .and_then(|number| number.parse::<usize>().ok());
        let Some(number) = number.filter(|number| (1..=MAX_PARAMETERS).contains(number)) else {
            return Err(BatchError::new(
                "42P02",
                format!("there is no parameter {name}; use $1 to ${MAX_PARAMETERS}"),
            ));
        };

        types.resize(types.len().max(number), None);
        types[number - 1] = ty;
    }
    Ok(types)
}

/// Gives a batch the names and exact types that the query has announced.
fn conform(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let strict = CastOptions {
        safe: false,
        ..CastOptions::default()
    };
    let mut columns = Vec::new();
    for (column, field) in batch.columns().iter().zip(schema.fields()) {
        columns.push(cast_with_options(column, field.data_type(), &strict)?);
    }

    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(
        Arc::clone(schema),
        columns,
        &options,
    )?)
}

/// Converts DataFusion's `EXPLAIN` output, which has one row for each plan, to one row for each line.
fn plan_lines(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let titles = cast(batch.column(0), &DataType::Utf8)?;
    let plans = cast(batch.column(1), &DataType::Utf8)?;

    let mut lines = Vec::new();
    for (title, plan) in titles
        .as_string::<i32>()
        .iter()
        .zip(plans.as_string::<i32>())
    {
        lines.push(format!("{}:", title.unwrap_or_default().replace('_', " ")));
        let operators = plan
            .unwrap_or_default()
            .lines()
            .filter(|line| !budget::is_checkpoint_line(line));
        lines.extend(operators.map(|line| format!("  {line}")));
    }

    let lines: ArrayRef = Arc::new(StringArray::from(lines));
    Ok(RecordBatch::try_new(Arc::clone(schema), vec![lines])?)
}

/// A query that has been planned and has not read anything yet.
pub struct BoundedQuery {
    /// `None` once the query has moved to the engine's threads.
    planned: Option<(Box<PlannedQuery>, InterruptOnDrop)>,
    threads: ThreadLease,
}

impl BoundedQuery {
    pub(crate) fn new(
        planned: PlannedQuery,
        threads: ThreadLease,
        statement: InterruptOnDrop,
    ) -> BoundedQuery {
        BoundedQuery {
            planned: Some((Box::new(planned), statement)),
            threads,
        }
    }

    fn planned(&self) -> &PlannedQuery {
        &self
            .planned
            .as_ref()
            .expect("the plan should be present until the query is consumed")
            .0
    }

    /// Returns the columns of the result. Their names need not be unique.
    #[must_use]
    pub fn columns(&self) -> &[ResultColumn] {
        &self.planned().columns
    }

    /// Returns the topics of all streams and tables that the statement names, in sorted order.
    #[must_use]
    pub fn topics(&self) -> Vec<String> {
        self.planned().topics.iter().cloned().collect()
    }

    /// Returns the streams, tables and views that the statement's text names, without those that its views read.
    #[must_use]
    pub fn inputs(&self) -> &[ViewInput] {
        &self.planned().inputs
    }

    /// Returns the types of `$1`, `$2` and so on, with `None` for a parameter whose type cannot be inferred. A query
    /// with parameters fails when it is executed.
    #[must_use]
    pub fn parameter_types(&self) -> Vec<Option<DataType>> {
        self.planned().parameter_types.clone()
    }

    /// Starts the query on the engine's threads.
    #[must_use]
    pub fn execute(mut self) -> RunningQuery {
        let (planned, statement) = self
            .planned
            .take()
            .expect("the plan should be present until the query is consumed");
        let warnings = Arc::clone(&planned.warnings);

        let (sender, batches) = mpsc::channel(READ_AHEAD_BATCHES);
        let run = planned.run(sender, InterruptOnDrop(statement.0.clone()));
        let task = self
            .threads
            .handle()
            .spawn(until(statement.0.deadline, run));

        RunningQuery {
            batches,
            task: Some(task),
            warnings,
            _statement: statement,
            _threads: self.threads.clone(),
        }
    }
}

impl Drop for BoundedQuery {
    fn drop(&mut self) {
        // A plan is dropped recursively, and the caller's stack may be too small for that.
        if let Some(planned) = self.planned.take() {
            self.threads.handle().spawn(async move { drop(planned) });
        }
    }
}

impl std::fmt::Debug for BoundedQuery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BoundedQuery")
            .field("columns", &self.columns())
            .finish_non_exhaustive()
    }
}

/// A query that is running. Dropping it stops the query and frees its memory and spill files.
pub struct RunningQuery {
    batches: mpsc::Receiver<RecordBatch>,
    /// `None` once the outcome has been returned.
    task: Option<JoinHandle<Result<()>>>,
    warnings: Arc<ScanWarnings>,
    _statement: InterruptOnDrop,
    _threads: ThreadLease,
}

impl RunningQuery {
    /// Returns the next batch, which is never empty, or `None` at the end of the result. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`BatchError`] if the query fails or exceeds a limit. The query has then ended.
    pub async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        if let Some(batch) = self.batches.recv().await {
            return Ok(Some(batch));
        }
        let Some(task) = &mut self.task else {
            return Ok(None);
        };
        let outcome = task.await;
        self.task = None;
        outcome?.map(|()| None)
    }

    /// Returns warnings about the records that the query has skipped so far.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.messages()
    }
}

impl Drop for RunningQuery {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}
