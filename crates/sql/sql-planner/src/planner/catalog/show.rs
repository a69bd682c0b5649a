//! Read-only statements: `SHOW`, `DESCRIBE` and `EXPLAIN`.

use super::{Catalog, ListingKind, StatementOutcome};
use crate::ast::{DeclaredColumnRole, Statement};
use crate::error::{Result, error_at};
use crate::functions;
use crate::names::Identifier;
use crate::source::{DeclaredColumn, Source};
use std::collections::BTreeMap;

impl Catalog {
    pub(super) fn show(&self, object_type: &Identifier) -> Result<StatementOutcome> {
        match object_type.text.as_str() {
            "STREAMS" => Ok(self.show_sources(ListingKind::Streams)),
            "TABLES" => Ok(self.show_sources(ListingKind::Tables)),
            "VIEWS" => Ok(self.show_views()),
            "TOPICS" => Ok(StatementOutcome::Topics),
            "QUERIES" => Ok(StatementOutcome::Queries),
            "TYPES" => Ok(list_pairs(ListingKind::Types, ["Type", "Is"], &self.types)),
            "PROPERTIES" => Ok(list_pairs(
                ListingKind::Settings,
                ["Setting", "Value"],
                &self.settings,
            )),
            "VARIABLES" => Ok(list_pairs(
                ListingKind::Variables,
                ["Variable", "Value"],
                &self.variables,
            )),
            "FUNCTIONS" => Ok(show_functions()),
            other => error_at(
                object_type.position,
                format!(
                    "SHOW {other} is not supported; use STREAMS, TABLES, VIEWS, QUERIES, TOPICS, FUNCTIONS or TYPES"
                ),
            ),
        }
    }

    /// Lists the tables if `listing_kind` is [`ListingKind::Tables`], and the streams otherwise.
    fn show_sources(&self, listing_kind: ListingKind) -> StatementOutcome {
        let lists_tables = listing_kind == ListingKind::Tables;

        let mut rows = Vec::new();
        for source in self.sources.values() {
            if source.is_table == lists_tables {
                rows.push(vec![
                    source.name.clone(),
                    source.topic.clone(),
                    source.key.format.name().to_owned(),
                    source.value.format.name().to_owned(),
                ]);
            }
        }

        StatementOutcome::Table {
            listing_kind,
            columns: vec!["Name", "Topic", "Key format", "Value format"],
            rows,
        }
    }

    /// Lists the columns of a stream, table or view.
    pub(super) fn describe_relation(&self, name: &Identifier) -> Result<StatementOutcome> {
        if let Some(view) = self.find_plain_view(&name.text) {
            return Ok(super::relations::describe_plain_view(view));
        }

        let source = self.lookup_source(name)?;
        let rows = source
            .columns
            .iter()
            .map(|column| describe_column(source, column))
            .collect();

        Ok(StatementOutcome::Table {
            listing_kind: ListingKind::Columns(source.name.clone()),
            columns: vec!["Column", "Type", ""],
            rows,
        })
    }

    /// Describes a query's plan and topology without running it.
    pub(super) fn explain(&self, statement: Statement, text: &str) -> Result<StatementOutcome> {
        let explained = self.clone().execute_parsed(statement, text);
        let (plan, topology) = match explained? {
            StatementOutcome::StartPersistentQuery(query) => {
                (query.describe_plan(), query.topology("explained"))
            }
            StatementOutcome::RunTransientQuery(transient) => {
                (transient.plan.describe(), transient.topology())
            }
            _ => return error_at(0, "only a query can be explained; use EXPLAIN SELECT .."),
        };

        match topology {
            Ok(topology) => Ok(StatementOutcome::Done(format!("{plan}\n{topology}"))),
            Err(invalid) => error_at(0, invalid.to_string()),
        }
    }
}

/// Lists each entry of `pairs` as a row of its name and its value.
fn list_pairs(
    listing_kind: ListingKind,
    columns: [&'static str; 2],
    pairs: &BTreeMap<String, impl ToString>,
) -> StatementOutcome {
    let rows = pairs
        .iter()
        .map(|(name, value)| vec![name.clone(), value.to_string()])
        .collect();

    StatementOutcome::Table {
        listing_kind,
        columns: columns.to_vec(),
        rows,
    }
}

fn show_functions() -> StatementOutcome {
    let row = |name: &str, description: &str| vec![name.to_owned(), description.to_owned()];

    let mut rows = Vec::new();
    for function in functions::FUNCTIONS_BY_CATEGORY
        .iter()
        .flat_map(|category| category.iter())
    {
        rows.push(row(function.name, function.description));
    }
    for aggregate in crate::aggregates::ALL_AGGREGATES {
        rows.push(row(aggregate.name, aggregate.description));
    }
    rows.sort();

    StatementOutcome::Table {
        listing_kind: ListingKind::Functions,
        columns: vec!["Function", "Gives"],
        rows,
    }
}

pub(super) fn describe_function(name: &Identifier) -> Result<StatementOutcome> {
    let Some(function) = functions::find(&name.text) else {
        return error_at(
            name.position,
            format!("function {} does not exist", name.text),
        );
    };

    let description = format!("{}: {}", function.usage(), function.description);
    Ok(StatementOutcome::Done(description))
}

/// Returns the name, type and role of a column of `source`.
fn describe_column(source: &Source, column: &DeclaredColumn) -> Vec<String> {
    let role = match &column.role {
        DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey if source.is_table => {
            "primary key".to_owned()
        }
        DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey => "key".to_owned(),
        DeclaredColumnRole::Value => String::new(),
        DeclaredColumnRole::Headers => "headers".to_owned(),
        DeclaredColumnRole::Header(name) => format!("header {name}"),
    };

    vec![column.name.clone(), column.data_type.to_string(), role]
}
