//! A query that has been planned, but not optimized. Materialized views start from here.

use crate::budget::Interrupt;
use crate::error::{BatchError, Result};
use crate::query::PlannedQuery;
use crate::resolve::Names;
use crate::scan::{ScanWarnings, TableRows};
use datafusion::arrow::array::RecordBatch;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::optimizer::Optimizer;
use sql_planner::{NamedRelations, Source};
use std::sync::Arc;
use tokio::runtime::Handle;

/// The logical plan of a query, with PostgreSQL's semantics. It has no start time, so `now()` remains a call.
pub struct LogicalQuery {
    pub(crate) state: SessionState,
    pub(crate) plan: LogicalPlan,
    pub(crate) names: Names,
    pub(crate) warnings: Arc<ScanWarnings>,
    pub(crate) memory_limit_bytes: usize,
    pub(crate) interrupt: Interrupt,
    pub(crate) handle: Handle,
}

impl LogicalQuery {
    /// Returns the names of the result columns, as PostgreSQL spells them.
    #[must_use]
    pub fn column_names(&self) -> Vec<String> {
        let fields = self.plan.schema().fields().iter();

        fields
            .map(|field| self.names.spell(field.name()).0)
            .collect()
    }

    /// Returns the relations that the query names, even in a `WITH` query that it does not use.
    #[must_use]
    pub fn named_relations(&self) -> NamedRelations {
        // The history of a table is a second entry for it.
        let all = self.names.tables.values();
        let tables = all.filter(|table| table.rows == TableRows::Current);

        NamedRelations {
            sources: tables.map(|table| Arc::clone(&table.source)).collect(),
            plain_views: self.names.views.values().cloned().collect(),
        }
    }

    /// Returns the stream or table that `scan` reads, or `None` if it reads a table function.
    #[must_use]
    pub fn source_of(&self, scan: &TableScan) -> Option<&Arc<Source>> {
        let table = self.names.tables.get(scan.table_name.table())?;

        let is_same_table = Arc::ptr_eq(&scan.source.schema(), &table.provider.schema());
        is_same_table.then_some(&table.source)
    }

    /// Returns which rows of its stream or table `scan` reads.
    #[must_use]
    pub fn rows_of(&self, scan: &TableScan) -> TableRows {
        let table = self.names.tables.get(scan.table_name.table());

        table.map_or(TableRows::Current, |table| table.rows)
    }

    /// Returns the plan with all types resolved and all corrections applied.
    ///
    /// # Errors
    ///
    /// Fails if the query has parameters or is invalid.
    pub fn analyze(&self) -> Result<LogicalPlan> {
        if !self.plan.get_parameter_types()?.is_empty() {
            return Err(BatchError::new(
                "42P02",
                "a materialized view cannot have parameters",
            ));
        }

        let analyzer = self.state.analyzer();
        Ok(
            analyzer.execute_and_check(
                self.plan.clone(),
                self.state.config_options(),
                |_, _| {},
            )?,
        )
    }

    /// Optimizes the result of [`LogicalQuery::analyze`], without the rules that have one of the `skipped` names.
    ///
    /// # Errors
    ///
    /// Fails if the timeout expires, or if a rule rejects the query.
    pub fn optimize(&self, analyzed: LogicalPlan, skipped: &[&str]) -> Result<LogicalPlan> {
        let mut rules = self.state.optimizers().to_vec();
        rules.retain(|rule| !skipped.contains(&rule.name()));

        Ok(Optimizer::with_rules(rules).optimize(analyzed, &self.state, |_, _| {})?)
    }

    /// Runs a part of the optimized plan that reads no topic. Returns `None` if it has more than `max_rows` rows.
    ///
    /// # Errors
    ///
    /// Fails if the part fails, or exceeds the statement's limits.
    pub fn evaluate(
        &self,
        part: &LogicalPlan,
        max_rows: usize,
    ) -> Result<Option<Vec<RecordBatch>>> {
        let warnings = Arc::clone(&self.warnings);
        let query = PlannedQuery::new(
            self.state.clone(),
            part.clone(),
            &self.names,
            warnings,
            self.memory_limit_bytes,
        )?;

        self.handle
            .block_on(query.collect(self.interrupt.deadline, max_rows))
    }
}
