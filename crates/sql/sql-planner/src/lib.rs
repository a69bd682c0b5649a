//! SQL over Kafka topics: plans statements into topologies of the streams library.
//!
//! A [`Catalog`] executes one statement at a time and returns the action that the caller must take: start a persistent
//! query that writes a topic, run a transient query, or produce a record. This crate does not read clocks, topics or
//! files. Queries that end are planned by the `sql-batch` crate.
//!
//! ```
//! use thalweg_sql_planner::{Catalog, StatementOutcome};
//! use streams_dsl::{TestDriver, TestRecord};
//!
//! let mut catalog = Catalog::new(|| 0);
//! catalog.execute("CREATE STREAM orders (price INT) WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON')")?;
//! let outcome = catalog.execute("SELECT price * 2 AS twice FROM orders WHERE price > 1 EMIT CHANGES;")?;
//! let StatementOutcome::RunTransientQuery(query) = outcome else {
//!     unreachable!("a SELECT is a transient query");
//! };
//! let mut driver = TestDriver::new(&query.topology()?);
//! let value = Some(br#"{"price": 3}"#.to_vec());
//! driver.pipe_record("orders", TestRecord { value, ..TestRecord::default() })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod aggregates;
mod ast;
mod cast;
mod compile;
mod decimal;
mod encoding;
mod error;
mod exact_sum;
mod expr;
mod expression_parser;
mod formats;
mod functions;
mod infer;
mod interrupt;
mod json;
mod layout_version;
mod lexer;
mod limits;
mod named_relations;
mod names;
mod parser;
mod plain_view;
mod planner;
mod pushdown;
mod scalar;
mod script;
mod select;
mod skipped;
mod source;
mod time;
mod types;
mod value;
mod view;
mod view_column;

pub use crate::source::{KeyWindowType, TopicSettings};
pub use ast::QueryControl;
pub use error::FormatError;
pub use error::{ErrorWithStatementText, SqlError};
pub use exact_sum::ExactSum;
pub use formats::{Format, SchemaLookup, SchemaToRegister, TestRegistry};
pub use infer::SampleRecord;
pub use interrupt::{Interrupt, is_interrupted};
pub use layout_version::LayoutVersion;
pub use named_relations::NamedRelations;
pub use plain_view::{PlainView, PlainViewColumn, ViewDefinition, ViewInput};
pub use planner::build::{Partitioning, internal_row_to_json};
pub use planner::catalog::{Catalog, InsertedRecord, ListingKind, StatementOutcome, is_change};
pub use planner::local::{LocalQueryRunner, SourceRecord};
pub use planner::query::{PersistentQuery, ResultUpdate, TransientQuery};
pub use planner::reader::bounded::{Cell, DecodeError, RecordDecoder};
pub use scalar::{
    LambdaCall, Lambdas, OverloadError, ScalarCall, ScalarFunction, duration_ms, parse_timestamp_ms,
};
pub use script::{ScriptToken, ScriptTokenKind, scan_tokens, split_statements};
pub use skipped::count_failed_expressions;
pub use source::{FramedRecord, Source};
pub use streams_dsl::Headers;
pub use time::MONTH_NAMES;
pub use types::Type;
pub use value::{Row, Value};
pub use view::{QueryColumn, ViewDataflow, ViewKey, ViewPlanner};
pub use view_column::ViewColumn;

/// Formats a value as JSON. Dates and times are written as numbers, as in topics.
#[must_use]
pub fn to_json(value: &Value, ty: &Type) -> String {
    let mut text = String::new();
    json::write_value(value, ty, json::TimeFormat::Numeric, &mut text);
    text
}

/// Formats a value as JSON, with dates and times as human-readable text.
#[must_use]
pub fn to_readable_json(value: &Value, ty: &Type) -> String {
    let mut text = String::new();
    json::write_value(value, ty, json::TimeFormat::Text, &mut text);
    text
}

/// Formats a value as human-readable text.
#[must_use]
pub fn to_text(value: &Value, ty: &Type) -> String {
    if let Value::Null = value {
        "NULL".to_owned()
    } else {
        cast::format_value(value, ty)
    }
}

/// Parses JSON into a value of type `ty`.
#[must_use]
pub fn from_json(json: &str, ty: &Type) -> Option<Value> {
    json::Reader::new(json).read_value(ty).ok()
}
