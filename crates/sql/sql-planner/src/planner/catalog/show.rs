//! Read-only statements: `SHOW`, `DESCRIBE` and `EXPLAIN`.

use super::{Catalog, ListingKind, StatementOutcome};
use crate::ast::{DeclaredColumnRole, Statement};
use crate::error::{Result, error_at};
use crate::functions;
use crate::names::Identifier;
use crate::source::{DeclaredColumn, Source};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Catalog {
    pub(super) fn show(&self, object_type: &Identifier) -> Result<StatementOutcome> {
        let text = |text: &str| text.to_owned();
        let sources = |is_table: bool| {
            let row = |source: &Arc<Source>| {
                vec![
                    source.name.clone(),
                    source.topic.clone(),
                    text(source.key.format.name()),
                    text(source.value.format.name()),
                ]
            };
            let rows = self
                .sources
                .values()
                .filter(|source| source.is_table == is_table)
                .map(row)
                .collect();
            let listing_kind = if is_table {
                ListingKind::Tables
            } else {
                ListingKind::Streams
            };
            Ok(StatementOutcome::Table {
                listing_kind,
                columns: vec!["Name", "Topic", "Key format", "Value format"],
                rows,
            })
        };
        let pairs = |listing_kind: ListingKind,
                     columns: Vec<&'static str>,
                     contents: &BTreeMap<String, String>| {
            let rows = contents
                .iter()
                .map(|(name, value)| vec![name.clone(), value.clone()])
                .collect();
            Ok(StatementOutcome::Table {
                listing_kind,
                columns,
                rows,
            })
        };
        match object_type.text.as_str() {
            "STREAMS" => sources(false),
            "TABLES" => sources(true),
            "VIEWS" => Ok(self.show_views()),
            "TOPICS" => Ok(StatementOutcome::Topics),
            "QUERIES" => Ok(StatementOutcome::Queries),
            "TYPES" => {
                let rows = self
                    .types
                    .iter()
                    .map(|(name, contents)| vec![name.clone(), contents.to_string()])
                    .collect();
                Ok(StatementOutcome::Table {
                    listing_kind: ListingKind::Types,
                    columns: vec!["Type", "Is"],
                    rows,
                })
            }
            "PROPERTIES" => pairs(
                ListingKind::Settings,
                vec!["Setting", "Value"],
                &self.settings,
            ),
            "VARIABLES" => pairs(
                ListingKind::Variables,
                vec!["Variable", "Value"],
                &self.variables,
            ),
            "FUNCTIONS" => {
                let scalars = functions::FUNCTIONS_BY_CATEGORY
                    .iter()
                    .flat_map(|all| all.iter().map(|one| (one.name, one.description)));
                let aggregates = crate::aggregates::ALL_AGGREGATES
                    .iter()
                    .map(|one| (one.name, one.description));
                let mut rows: Vec<Vec<String>> = scalars
                    .chain(aggregates)
                    .map(|(name, object_type)| vec![text(name), text(object_type)])
                    .collect();
                rows.sort();
                Ok(StatementOutcome::Table {
                    listing_kind: ListingKind::Functions,
                    columns: vec!["Function", "Gives"],
                    rows,
                })
            }
            other => error_at(
                object_type.position,
                format!(
                    "SHOW {other} is not supported; use STREAMS, TABLES, VIEWS, QUERIES, TOPICS, FUNCTIONS or TYPES"
                ),
            ),
        }
    }

    pub(super) fn describe(
        &self,
        name: &Identifier,
        is_function: bool,
    ) -> Result<StatementOutcome> {
        if is_function {
            let Some(function) = functions::find(&name.text) else {
                return error_at(
                    name.position,
                    format!("function {} does not exist", name.text),
                );
            };
            return Ok(StatementOutcome::Done(format!(
                "{}: {}",
                function.usage(),
                function.description
            )));
        }
        if let Some(view) = self.find_plain_view(&name.text) {
            return Ok(super::relations::describe_plain_view(view));
        }

        let source = self.lookup_source(name)?;
        let row = |column: &DeclaredColumn| {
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
        };
        let (listing_kind, rows) = (
            ListingKind::Columns(source.name.clone()),
            source.columns.iter().map(row).collect(),
        );
        Ok(StatementOutcome::Table {
            listing_kind,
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
