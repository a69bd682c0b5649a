//! The entry point for bounded queries, and the state that they share.

use crate::budget::{self, Budgets, Interrupt, InterruptOnDrop, MIN_PARTITION_BYTES};
use crate::error::{BatchError, Result};
use crate::logical::LogicalQuery;
use crate::query::{BoundedQuery, PlannedQuery};
use crate::resolve::{self, DATABASE, Names, SCHEMA};
use crate::scan::{ScanWarnings, TableRows, TopicReader, TopicTable};
use crate::threads::{until, user_threads};
use crate::{functions, postgres, syntax};
use datafusion::catalog::{
    CatalogProvider, CatalogProviderList, MemoryCatalogProvider, MemoryCatalogProviderList,
    MemorySchemaProvider, SchemaProvider, TableProvider,
};
use datafusion::execution::config::SessionConfig;
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};
use datafusion::functions_aggregate::median::median_udaf;
use datafusion::functions_aggregate::percentile_cont::percentile_cont_udaf;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::sql::parser::Statement;
use fair_share::{Account, Budget, ThreadLease, UserThreads};
use sql_planner::{PlainView, Source};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The limits of a [`BatchEngine`].
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// The number of threads that execute the queries of one user.
    pub threads: usize,
    /// The memory of all statements together, in bytes.
    pub memory: Budget,
    /// The directory in which the engine creates a private directory for spill files. `None` selects the system's
    /// temporary directory.
    pub spill_dir: Option<PathBuf>,
    /// The limit on the spill files of all statements together, in bytes. One user can use half of it. 0 disables
    /// spilling.
    pub max_spill_bytes: u64,
}

/// The data that a statement may read, and its limits.
#[derive(Clone, Debug)]
pub struct StatementContext {
    /// The streams and tables that the user may see.
    pub sources: Vec<Arc<Source>>,
    /// The plain views that the user may see.
    pub views: Vec<Arc<PlainView>>,
    /// Reads topics with the user's permissions.
    pub reader: Arc<dyn TopicReader>,
    /// The memory limit of the statement, in bytes.
    pub memory_limit_bytes: usize,
    /// The time limit, which counts from the call of [`BatchEngine::plan`] until the last batch has been produced.
    pub timeout: Option<Duration>,
    /// The value of `current_user`.
    pub user: String,
    /// The user whose threads, memory and spill space the statement uses.
    pub account: Account,
}

/// The rules that give the expressions of a logical plan their types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TypeRules {
    /// The rules of a bounded query.
    Current,
    /// The rules of the views that Thalweg 0.1.0 has stored, in which a percentile of decimals or of `real` values has
    /// their type. Such a plan is not meant to be run.
    NarrowPercentiles,
}

/// What a logical plan is for.
#[derive(Clone, Copy)]
enum Purpose {
    /// The plan runs once, and `now()` is the time at which planning starts, even in the arguments of a table function.
    Execution,
    /// The plan is inspected, and `now()` remains a call.
    Inspection(TypeRules),
}

/// Plans and runs bounded queries on its own threads, which start when the first statement is planned.
pub struct BatchEngine {
    options: EngineOptions,
    threads: UserThreads,
    planner: Arc<OnceLock<Result<Planner>>>,
}

impl std::fmt::Debug for BatchEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BatchEngine")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl BatchEngine {
    /// Creates an engine without starting any thread.
    #[must_use]
    pub fn new(options: EngineOptions) -> BatchEngine {
        BatchEngine {
            threads: user_threads(options.threads),
            options,
            planner: Arc::default(),
        }
    }

    /// Lets the spill files grow by at most `available_bytes` until the next call. A statement that needs more fails.
    /// Has no effect before the first statement, so call it periodically.
    pub fn limit_disk_space(&self, available_bytes: u64) {
        if let Some(Ok(planner)) = self.planner.get() {
            planner.budgets.limit_disk_space(available_bytes);
        }
    }

    /// Plans one `SELECT`, `WITH`, `VALUES` or `TABLE` statement, or `EXPLAIN` of one. Reads no records.
    ///
    /// # Errors
    ///
    /// Returns [`BatchError`] if the statement is invalid or unsupported, or if the timeout expires.
    pub async fn plan(&self, text: &str, context: StatementContext) -> Result<BoundedQuery> {
        let threads = self.lease_threads(&context.account)?;
        let deadline = context
            .timeout
            .and_then(|timeout| Instant::now().checked_add(timeout));

        let planner = Arc::clone(&self.planner);
        let options = self.options.clone();
        let text = text.to_owned();
        let handle = threads.handle().clone();
        let interrupt = Interrupt::new(deadline);
        // Dropping this future cannot stop the blocking planner, so the guard interrupts it.
        let statement = InterruptOnDrop(interrupt.clone());

        // Planning never yields, so it must not occupy a thread that executes queries.
        let planning = threads.handle().spawn_blocking(move || {
            let planner = planner
                .get_or_init(|| Planner::new(&options))
                .as_ref()
                .map_err(BatchError::clone)?;
            interrupt.scope(|| planner.plan(&text, &context, &interrupt, &handle))
        });

        let waiting = threads
            .handle()
            .spawn(until(deadline, async move { planning.await? }));
        Ok(BoundedQuery::new(waiting.await??, threads, statement))
    }

    /// Plans a query as far as its logical plan, and calls `inspect` with that on a thread whose stack suffices for it.
    /// Blocks the calling thread.
    ///
    /// # Errors
    ///
    /// Returns [`BatchError`] if the statement is invalid or unsupported, if the timeout expires, or if `inspect`
    /// fails.
    pub fn with_logical_query<T: Send + 'static>(
        &self,
        text: &str,
        context: StatementContext,
        rules: TypeRules,
        inspect: impl FnOnce(&LogicalQuery) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let threads = self.lease_threads(&context.account)?;
        let deadline = context
            .timeout
            .and_then(|timeout| Instant::now().checked_add(timeout));

        let planner = Arc::clone(&self.planner);
        let options = self.options.clone();
        let text = text.to_owned();
        let handle = threads.handle().clone();
        let plan = move || {
            let planner = planner.get_or_init(|| Planner::new(&options));
            let planner = planner.as_ref().map_err(BatchError::clone)?;

            let interrupt = Interrupt::new(deadline);
            let purpose = Purpose::Inspection(rules);
            inspect(&planner.plan_logical(&text, &context, purpose, &interrupt, &handle)?)
        };

        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        threads.handle().spawn_blocking(move || sender.send(plan()));

        let panicked = |_| BatchError::new("XX000", "the statement failed with an internal error");
        receiver.recv().map_err(panicked)?
    }

    fn lease_threads(&self, account: &Account) -> Result<ThreadLease> {
        let failed = |error| {
            BatchError::new(
                "53000",
                format!("failed to start the threads for queries: {error}"),
            )
        };

        self.threads.lease(account).map_err(failed)
    }
}

/// The state that all statements start from.
struct Planner {
    template: SessionState,
    budgets: Budgets,
    threads: usize,
}

impl Planner {
    fn new(options: &EngineOptions) -> Result<Planner> {
        let config = SessionConfig::new()
            .with_default_catalog_and_schema(DATABASE, SCHEMA)
            .with_create_default_catalog_and_schema(false);
        let builder = SessionStateBuilder::new()
            .with_default_features()
            .with_config(config);
        let template = functions::register(postgres::configure(builder))?;
        let budgets = Budgets::new(
            options.memory.clone(),
            options.spill_dir.as_deref(),
            options.max_spill_bytes,
        )?;
        Ok(Planner {
            template,
            budgets,
            threads: options.threads.max(1),
        })
    }

    fn plan(
        &self,
        text: &str,
        context: &StatementContext,
        interrupt: &Interrupt,
        handle: &Handle,
    ) -> Result<PlannedQuery> {
        let query = self.plan_logical(text, context, Purpose::Execution, interrupt, handle)?;

        PlannedQuery::new(
            query.state,
            query.plan,
            &query.names,
            query.warnings,
            query.memory_limit_bytes,
        )
    }

    /// Parses `text`, resolves its names, rewrites it to PostgreSQL's semantics, and returns its unoptimized plan.
    fn plan_logical(
        &self,
        text: &str,
        context: &StatementContext,
        purpose: Purpose,
        interrupt: &Interrupt,
        handle: &Handle,
    ) -> Result<LogicalQuery> {
        let warnings = Arc::new(ScanWarnings::default());
        let open_table = |source: Arc<Source>, rows: TableRows| -> Result<Arc<dyn TableProvider>> {
            let table = TopicTable::new(
                source,
                Arc::clone(&context.reader),
                Arc::clone(&warnings),
                rows,
            )?;
            Ok(Arc::new(table))
        };

        let mut statement = syntax::parse(text)?;
        let names = resolve::resolve(
            &mut statement,
            &context.sources,
            &context.views,
            &open_table,
            &context.user,
        )?;
        syntax::check_call_modifiers(&statement, &self.template)?;
        postgres::rewrite_statement(&mut statement)?;
        syntax::rename_duplicate_columns(&mut statement)?;

        let memory_limit_bytes = self
            .budgets
            .statement_limit(&context.account, context.memory_limit_bytes);
        let state = self.statement_state(
            &names,
            purpose,
            interrupt,
            &context.account,
            memory_limit_bytes,
        )?;
        let plan =
            handle.block_on(state.statement_to_plan(Statement::Statement(Box::new(statement))))?;

        Ok(LogicalQuery {
            state,
            plan,
            names,
            warnings,
            memory_limit_bytes,
            interrupt: interrupt.clone(),
            handle: handle.clone(),
        })
    }

    /// Returns a session that has only the tables of one statement, and its own memory limit.
    fn statement_state(
        &self,
        names: &Names,
        purpose: Purpose,
        interrupt: &Interrupt,
        account: &Account,
        memory_limit_bytes: usize,
    ) -> Result<SessionState> {
        let schema = MemorySchemaProvider::new();
        for (name, table) in &names.tables {
            schema.register_table(name.clone(), Arc::clone(&table.provider))?;
        }
        let catalog = MemoryCatalogProvider::new();
        catalog.register_schema(SCHEMA, Arc::new(schema))?;
        let catalogs = MemoryCatalogProviderList::new();
        catalogs.register_catalog(DATABASE.to_owned(), Arc::new(catalog));

        let config = self.statement_config(memory_limit_bytes);
        let mut properties = ExecutionProps::new();
        if let Purpose::Execution = purpose {
            properties.mark_start_execution(Arc::clone(config.options()));
        }

        let mut state = budget::limit_planning(&self.template, properties, interrupt)
            .with_config(config)
            .with_catalog_list(Arc::new(catalogs))
            .with_runtime_env(self.budgets.runtime_env(account, memory_limit_bytes)?)
            .build();

        if let Purpose::Inspection(TypeRules::NarrowPercentiles) = purpose {
            state.register_udaf(percentile_cont_udaf())?;
            state.register_udaf(median_udaf())?;
        }
        Ok(state)
    }

    /// Returns a configuration whose parallelism, batches and sort buffers suit a statement's memory limit.
    fn statement_config(&self, memory_limit_bytes: usize) -> SessionConfig {
        // Each partition of each operator needs room for several batches, even while it spills.
        let partitions = (memory_limit_bytes / MIN_PARTITION_BYTES).clamp(1, self.threads);
        let partition_bytes = memory_limit_bytes / partitions;

        self.template
            .config()
            .clone()
            .with_target_partitions(partitions)
            .with_batch_size((partition_bytes >> 14).clamp(128, 8192))
            .with_sort_spill_reservation_bytes((partition_bytes / 16).min(10 << 20))
            .with_sort_in_place_threshold_bytes((partition_bytes / 32).min(1 << 20))
    }
}
