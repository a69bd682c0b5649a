//! Bounded SQL queries on Apache DataFusion, with PostgreSQL's semantics.
//!
//! A bounded query reads the records that its topics hold when it starts, and then ends. [`BatchEngine::plan`] takes a
//! statement through these steps:
//!
//! 1. `syntax` parses the text, normalizes names, and rejects everything but the supported clauses of a query.
//! 2. `resolve` looks up streams and tables, expands `*`, resolves `USING` and `NATURAL` joins, and rewrites Thalweg's
//!    own syntax, such as `WINDOW TUMBLING`, to standard SQL.
//! 3. `postgres` rewrites whatever DataFusion would evaluate differently from PostgreSQL.
//! 4. DataFusion plans the result, with one `scan` provider for each stream or table.
//!
//! [`BoundedQuery::execute`] runs the plan on the engine's threads, within the limits that `budget` enforces.

mod budget;
mod columns;
mod encoder;
mod engine;
mod error;
mod exact_rows;
mod functions;
mod logical;
mod postgres;
mod query;
mod resolve;
pub mod rows;
mod scan;
mod syntax;
mod threads;

pub use crate::resolve::DATABASE;
pub use crate::scan::visible_fields;
pub use budget::{
    columns_bytes, limit_values, shared_memory_message, widest_row_bytes, without_limit,
};
pub use columns::{
    array_to_values, arrow_type, batch_name, original_name, sql_type, values_to_array,
};
pub use datafusion::arrow;
pub use encoder::{FileEncoder, FileFormat};
pub use engine::{BatchEngine, EngineOptions, StatementContext, TypeRules};
pub use error::BatchError;
pub use exact_rows::{EXACT_ROW_HEADER, ExactRowWriter, view_column_type};
pub use logical::LogicalQuery;
pub use postgres::percentile_functions;
pub use query::{BoundedQuery, ResultColumn, RunningQuery};
pub use resolve::VERSION;
pub use scan::{
    AppendError, FetchedBatches, KafkaTopicReader, MemoryTopicReader, PartitionRange, RecordFacts,
    ScanWarnings, SourceBatchBuilder, TableRows, TopicReader, extra_table_fields,
};
