//! The interface to the engine of materialized views, which plans their queries with DataFusion.
//!
//! This crate owns the statement around the query, the declaration of the result, and the format of its records.

use crate::error::{FormatError, Result};
use crate::formats::Format;
use crate::named_relations::NamedRelations;
use crate::source::Source;
use crate::types::Type;
use crate::value::Value;
use crate::view_column::ViewColumn;
use std::fmt::Debug;
use std::sync::Arc;
use streams_dsl::StreamsBuilder;

/// Plans the queries of materialized views. Its methods block the thread.
pub trait ViewPlanner: Debug + Send + Sync {
    /// Plans the bounded query `select` over `relations`.
    ///
    /// # Errors
    ///
    /// Fails if the query is invalid, or if a view could not always equal its result.
    fn plan(&self, select: &str, relations: NamedRelations) -> Result<Arc<dyn ViewDataflow>>;

    /// Loads the [`ViewDataflow::stored_plan`] of `select`. `relations` are the declarations that it was planned with.
    ///
    /// # Errors
    ///
    /// Fails if the plan is damaged or was written by a later version.
    fn load(
        &self,
        stored_plan: &str,
        select: &str,
        relations: NamedRelations,
    ) -> Result<Arc<dyn ViewDataflow>>;
}

/// The operators that keep a view up to date.
pub trait ViewDataflow: Debug + Send + Sync {
    /// Returns the columns of the query's result, in order.
    fn columns(&self) -> Vec<QueryColumn>;

    /// Returns how the view's records are keyed.
    fn key(&self) -> ViewKey;

    /// Returns whether each row depends on only one record, so that the view has no state.
    fn is_stateless(&self) -> bool;

    /// Returns the streams and tables that the view reads.
    fn sources(&self) -> Vec<Arc<Source>>;

    /// Returns the relations whose declarations [`ViewPlanner::load`] needs.
    fn named_relations(&self) -> NamedRelations;

    /// Returns the plan in a versioned format that later builds can load.
    fn stored_plan(&self) -> String;

    /// Describes the operators for `EXPLAIN`.
    fn describe(&self) -> String;

    /// Defines the topology that writes to the topic of `view`.
    fn define_topology(&self, builder: &StreamsBuilder, view: &Arc<Source>);
}

/// A column of the query of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryColumn {
    /// The name as PostgreSQL spells it. It need not be unique.
    pub name: String,
    /// The catalog type that comes closest to `exact_type`.
    pub record_type: Type,
    /// The Arrow type, as text.
    pub exact_type: String,
}

/// The key of a view's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ViewKey {
    /// Rows are only ever added, so the view is a stream without a key.
    None,
    /// The view is a table whose key consists of the columns at these positions.
    Columns(Vec<usize>),
    /// The view is a table whose key is an opaque string that is not one of its columns.
    Generated,
}

impl Source {
    /// Returns the columns of a view in the order of its query, or `None` for any other stream or table.
    #[must_use]
    pub fn view_columns(&self) -> Option<&[ViewColumn]> {
        self.view_columns.as_deref()
    }

    /// Serializes the key columns, which must not be `NULL` unless [`Source::has_nullable_key`].
    ///
    /// # Errors
    ///
    /// Fails if the schema registry is unavailable, or if its schema does not match the values.
    pub fn encode_key(
        &self,
        values: &[Value],
    ) -> std::result::Result<Option<Vec<u8>>, FormatError> {
        self.key.encode_for_topic(values)
    }

    /// Serializes the value columns.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Source::encode_key`].
    pub fn encode_value(
        &self,
        values: &[Value],
    ) -> std::result::Result<Option<Vec<u8>>, FormatError> {
        self.value.encode_for_topic(values)
    }

    /// Returns whether the key format tells `NULL` from all other values.
    #[must_use]
    pub fn has_nullable_key(&self) -> bool {
        self.key.format == Format::Json
    }

    /// Returns whether the value format returns every value of a catalog type as it was written. `DELIMITED` and
    /// Protobuf cannot tell `NULL` from an empty value.
    #[must_use]
    pub fn has_lossless_values(&self) -> bool {
        matches!(
            self.value.format,
            Format::Json | Format::SchemaBased("AVRO")
        )
    }
}
