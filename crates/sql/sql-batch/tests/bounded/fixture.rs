//! An engine with a catalog and in-memory topics.

use fair_share::{Account, Budget, Limits};
use sql_planner::Catalog;
use std::sync::Arc;
use thalweg_sql_batch::arrow::array::RecordBatch;
use thalweg_sql_batch::arrow::util::display::{ArrayFormatter, FormatOptions};
use thalweg_sql_batch::{
    BatchEngine, BatchError, EngineOptions, MemoryTopicReader, ResultColumn, StatementContext,
};

pub struct Fixture {
    pub engine: BatchEngine,
    pub catalog: Catalog,
    pub reader: Arc<MemoryTopicReader>,
}

/// The complete result of a query.
#[derive(Debug)]
pub struct Output {
    pub columns: Vec<ResultColumn>,
    pub batches: Vec<RecordBatch>,
    pub warnings: Vec<String>,
}

impl Fixture {
    /// Creates a fixture whose catalog has executed the `CREATE` statements in `declarations`.
    pub fn new(declarations: &[&str]) -> Fixture {
        let mut catalog = Catalog::new(|| 0);
        for declaration in declarations {
            catalog
                .execute(declaration)
                .expect("the declaration should be valid");
        }
        let options = EngineOptions {
            threads: 2,
            memory: Budget::new(Limits::half_per_user(1 << 30)),
            spill_dir: None,
            max_spill_bytes: 1 << 30,
        };
        Fixture {
            engine: BatchEngine::new(options),
            catalog,
            reader: Arc::default(),
        }
    }

    /// Returns a context with all sources, 256 MiB of memory and no timeout.
    pub fn context(&self) -> StatementContext {
        StatementContext {
            sources: self.catalog.sources().cloned().collect(),
            views: self.catalog.plain_views().cloned().collect(),
            reader: self.reader.clone(),
            memory_limit_bytes: 256 << 20,
            timeout: None,
            user: "alice".to_owned(),
            account: Account::Anonymous,
        }
    }

    pub fn run(&self, sql: &str) -> Result<Output, BatchError> {
        self.run_with(sql, self.context())
    }

    pub fn run_with(&self, sql: &str, context: StatementContext) -> Result<Output, BatchError> {
        block_on(async {
            let query = self.engine.plan(sql, context).await?;
            let columns = query.columns().to_vec();
            let (mut running, mut batches) = (query.execute(), Vec::new());
            while let Some(batch) = running.next_batch().await? {
                batches.push(batch);
            }
            Ok(Output {
                columns,
                batches,
                warnings: running.warnings(),
            })
        })
    }

    /// Runs a query that must succeed, and returns [`Output::rows`].
    #[track_caller]
    pub fn rows(&self, sql: &str) -> Vec<String> {
        match self.run(sql) {
            Ok(output) => output.rows(),
            Err(error) => panic!("{sql} failed: {error:?}"),
        }
    }

    /// Runs a query that must fail.
    #[track_caller]
    pub fn error(&self, sql: &str) -> BatchError {
        match self.run(sql) {
            Ok(output) => panic!("{sql} should fail, but returned {:?}", output.rows()),
            Err(error) => error,
        }
    }
}

impl Output {
    /// Formats each row as `a|b|NULL`, with Arrow's text form of each value.
    pub fn rows(&self) -> Vec<String> {
        let options = FormatOptions::default().with_null("NULL");
        let mut rows = Vec::new();
        for batch in &self.batches {
            let columns = batch
                .columns()
                .iter()
                .map(|column| ArrayFormatter::try_new(column.as_ref(), &options));
            let columns: Vec<_> = columns
                .collect::<Result<_, _>>()
                .expect("every type should have a text form");
            for row in 0..batch.num_rows() {
                rows.push(
                    columns
                        .iter()
                        .map(|column| column.value(row).to_string())
                        .collect::<Vec<_>>()
                        .join("|"),
                );
            }
        }
        rows
    }
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("the runtime should start")
        .block_on(future)
}
