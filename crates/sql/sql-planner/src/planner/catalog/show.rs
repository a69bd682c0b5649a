//! Read-only statements: `SHOW`, `DESCRIBE` and `EXPLAIN`.

use super::{About, Catalog, Outcome};
use crate::ast::{Role, Statement};
use crate::error::{Result, refuse};
use crate::functions;
use crate::names::Name;
use crate::source::{Declared, Source};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Catalog {
    pub(super) fn show(&self, what: &Name) -> Result<Outcome> {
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
            let rows = self.sources.values().filter(|source| source.is_table == is_table).map(row).collect();
            let about = if is_table { About::Tables } else { About::Streams };
            Ok(Outcome::Table { about, columns: vec!["Name", "Topic", "Key format", "Value format"], rows })
        };
        let pairs = |about: About, columns: Vec<&'static str>, of: &BTreeMap<String, String>| {
            let rows = of.iter().map(|(name, value)| vec![name.clone(), value.clone()]).collect();
            Ok(Outcome::Table { about, columns, rows })
        };
        match what.text.as_str() {
            "STREAMS" => sources(false),
            "TABLES" => sources(true),
            "TOPICS" => Ok(Outcome::Topics),
            "QUERIES" => Ok(Outcome::Queries),
            "TYPES" => {
                let rows = self.types.iter().map(|(name, of)| vec![name.clone(), of.to_string()]).collect();
                Ok(Outcome::Table { about: About::Types, columns: vec!["Type", "Is"], rows })
            }
            "PROPERTIES" => pairs(About::Settings, vec!["Setting", "Value"], &self.settings),
            "VARIABLES" => pairs(About::Variables, vec!["Variable", "Value"], &self.variables),
            "FUNCTIONS" => {
                let own = functions::ALL.iter().flat_map(|all| all.iter().map(|one| (one.name, one.what)));
                let aggregates = crate::aggregates::ALL.iter().map(|one| (one.name, one.what));
                let mut rows: Vec<Vec<String>> =
                    own.chain(aggregates).map(|(name, what)| vec![text(name), text(what)]).collect();
                rows.sort();
                Ok(Outcome::Table { about: About::Functions, columns: vec!["Function", "Gives"], rows })
            }
            other => refuse(
                what.at,
                format!("SHOW {other} is not supported; use STREAMS, TABLES, QUERIES, TOPICS, FUNCTIONS or TYPES"),
            ),
        }
    }

    pub(super) fn describe(&self, name: &Name, is_function: bool) -> Result<Outcome> {
        if is_function {
            let Some(function) = functions::find(&name.text) else {
                return refuse(name.at, format!("there is no function {}", name.text));
            };
            return Ok(Outcome::Done(format!("{}: {}", function.usage(), function.what)));
        }
        let source = self.known(name)?;
        let row = |column: &Declared| {
            let role = match &column.role {
                Role::Key | Role::PrimaryKey if source.is_table => "primary key".to_owned(),
                Role::Key | Role::PrimaryKey => "key".to_owned(),
                Role::Value => String::new(),
                Role::Headers => "headers".to_owned(),
                Role::Header(name) => format!("header {name}"),
            };
            vec![column.name.clone(), column.of.to_string(), role]
        };
        let (about, rows) = (About::Columns(source.name.clone()), source.columns.iter().map(row).collect());
        Ok(Outcome::Table { about, columns: vec!["Column", "Type", ""], rows })
    }

    /// Describes a query's topology without running it.
    pub(super) fn explain(&mut self, statement: Statement, text: &str) -> Result<Outcome> {
        let (sources, types) = (self.sources.clone(), self.types.clone());
        let explained = self.run(statement, text);
        (self.sources, self.types) = (sources, types);
        let topology = match explained? {
            Outcome::Persistent(query) => query.topology("explained"),
            Outcome::Answer(answer) => answer.topology(),
            _ => return refuse(0, "only a query can be explained; use EXPLAIN SELECT .."),
        };
        match topology {
            Ok(topology) => Ok(Outcome::Done(topology.to_string())),
            Err(invalid) => refuse(0, invalid.to_string()),
        }
    }
}
