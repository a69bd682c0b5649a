//! Plain views: named queries that store no rows.
//!
//! As in PostgreSQL, a view is bound to the relations that its query named when it was created. It follows them when
//! they are renamed, and its `*` does not select columns that they gain later. `sql-batch` expands views.

use crate::types::quote_identifier;

/// The version of the declaration that [`PlainView::to_create_statement`] returns.
pub(crate) const DECLARATION_VERSION: u64 = 1;

/// A view that `CREATE VIEW` has created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainView {
    /// The name of the view.
    pub name: String,
    /// The columns of the view.
    pub columns: Vec<PlainViewColumn>,
    /// The relations that `query` names.
    pub inputs: Vec<ViewInput>,
    /// The text of the query, as it was written.
    pub query: String,
}

/// A column of a [`PlainView`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainViewColumn {
    /// The name, in uppercase unless it was quoted.
    pub name: String,
    /// PostgreSQL's name of the type, such as `bigint`.
    pub type_name: String,
}

/// A stream, table or view that a query names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewInput {
    /// The name in the query's text, in uppercase unless it was quoted.
    pub written_name: String,
    /// The current name in the catalog.
    pub name: String,
    /// The number of columns that `*` selected when the query was planned.
    pub column_count: usize,
}

/// A `CREATE VIEW` statement whose query has not been planned yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewDefinition {
    pub(crate) name: String,
    pub(crate) position: usize,
    pub(crate) or_replace: bool,
    /// The names that replace those of the query's first columns.
    pub(crate) column_names: Vec<String>,
    /// The text of the query.
    pub query: String,
}

impl PlainView {
    /// Returns whether the view's query names the relation that is now called `name`.
    #[must_use]
    pub fn reads(&self, name: &str) -> bool {
        self.inputs.iter().any(|input| input.name == name)
    }

    /// Returns the statement with which [`Catalog::restore`](crate::Catalog::restore) recreates the view.
    #[must_use]
    pub fn to_create_statement(&self) -> String {
        let mut columns = Vec::new();
        for column in &self.columns {
            let name = quote_identifier(&column.name);
            columns.push(format!("{name} {}", quote_text(&column.type_name)));
        }

        let mut inputs = Vec::new();
        for input in &self.inputs {
            inputs.push(format!(
                "{} AS {} COLUMNS {}",
                quote_identifier(&input.name),
                quote_identifier(&input.written_name),
                input.column_count
            ));
        }

        format!(
            "CREATE STORED VIEW VERSION {DECLARATION_VERSION} {} ({}) READS ({}) AS {}",
            quote_identifier(&self.name),
            columns.join(", "),
            inputs.join(", "),
            quote_text(&self.query)
        )
    }
}

fn quote_text(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
