//! Persistent queries: derives the output stream or table, and how results are serialized to its topic.

use super::{Catalog, Outcome};
use crate::ast::{Create, Role, Select};
use crate::cast::is_implicit;
use crate::compile::cast_to;
use crate::error::{Result, refuse};
use crate::expr::Expr;
use crate::formats::{Format, Side};
use crate::names::Name;
use crate::planner::plan::{Plan, key_format};
use crate::planner::query::{OutputKey, Persistent, Writer};
use crate::planner::relation::Node;
use crate::source::{Declared, Options, Source, Subject};
use std::sync::Arc;

impl Catalog {
    /// Plans a persistent query, rejecting clauses that need a finite result.
    fn endless(&self, select: &Select) -> Result<Plan> {
        if select.limit.is_some() || !select.order_by.is_empty() {
            return refuse(
                select.at,
                "ORDER BY and LIMIT are not allowed in a persistent query, whose output is unbounded",
            );
        }
        let plan = self.plan(select, true)?;
        if plan.relation.unites_events_and_rows() {
            let fix = "unite only streams or only tables; GROUP BY makes a table of a stream";
            return refuse(select.at, format!("a topic cannot hold both stream events and table rows; {fix}"));
        }
        Ok(plan)
    }

    pub(super) fn create_as(&mut self, create: &Create, select: &Select, text: &str) -> Result<Outcome> {
        let plan = self.endless(select)?;
        let name = &create.name;
        match (create.is_table, plan.is_table()) {
            (true, false) => {
                let hint = "write CREATE STREAM, or GROUP BY to make a table of them";
                return refuse(name.at, format!("this query produces a stream of events, not table rows; {hint}"));
            }
            (false, true) => {
                return refuse(name.at, "this query produces a table, not a stream; use CREATE TABLE");
            }
            _ => {}
        }
        let is_one_table = create.is_table && matches!(plan.relation.node, Node::Source(..));
        if is_one_table && plan.relation.window.is_some() && plan.group.is_none() {
            return refuse(
                name.at,
                "a table with windows can only be read; to process it further, use CREATE STREAM on its topic",
            );
        }
        if self.keeps_old(create)? {
            return Ok(Outcome::Done(format!("{} is there already", name.text)));
        }
        let (made, plan, writer) = self.sink(create, select, plan)?;
        let into = self.register(create, made)?;
        Ok(Outcome::Persistent(Arc::new(Persistent::new(
            if create.is_table { "CTAS" } else { "CSAS" },
            text,
            plan,
            into,
            writer,
        ))))
    }

    /// Derives a query's output stream or table and the writer for its records.
    fn sink(&self, create: &Create, select: &Select, mut plan: Plan) -> Result<(Source, Plan, Writer)> {
        let (name, defaults) = (&create.name, self.defaults()?);
        let options = Options::new(name.at, &create.settings)?;
        let shown = plan.selected_keys(select.at)?;
        let first = plan.relation.first.clone();
        let column = |role: Role| {
            move |column: &crate::planner::plan::ResultColumn| Declared {
                name: column.name.clone(),
                of: column.value.of.clone(),
                role: role.clone(),
            }
        };
        let is_value = |at: &usize| !shown.contains(at);
        let values: Vec<usize> = (0..plan.columns.len()).filter(is_value).collect();
        if values.is_empty() {
            return refuse(
                select.at,
                "the result has no value columns; select a non-key column, or AS_VALUE(..) of the key",
            );
        }
        let keys = shown.iter().map(|at| &plan.columns[*at]).map(column(Role::Key));
        let columns: Vec<Declared> =
            keys.chain(values.iter().map(|at| &plan.columns[*at]).map(column(Role::Value))).collect();
        let key_format = match options.format(true)? {
            Some(Format::None) if shown.is_empty() => Format::None,
            Some(format) if shown.is_empty() && options.text("KEY_FORMAT").is_some() => {
                let hint = "the result has no key; remove KEY_FORMAT";
                return refuse(options.place("KEY_FORMAT"), format!("key format {} is set, but {hint}", format.name()));
            }
            Some(format) => format.served(options.at, defaults.registry.is_some())?,
            None => options.delimited(key_format(first.key.format, defaults.key), "KEY_DELIMITER")?,
        };
        let value_format = match (options.format(false)?, first.value.format) {
            (Some(format), _) => format.served(options.at, defaults.registry.is_some())?,
            (None, format) => options.delimited(format, "VALUE_DELIMITER")?,
        };
        let topic = options.text("KAFKA_TOPIC").map_or_else(
            || format!("{}{}", self.setting("ksql.output.topic.name.prefix").unwrap_or_default(), name.text),
            str::to_owned,
        );
        let (key, value) = defaults.layouts(&options, &topic, key_format, value_format, &columns)?;
        for (side, layout) in [(Side::Key, &key), (Side::Value, &value)] {
            layout.check_written(name.at)?;
            if let Some(registry) = defaults.registry_to_ask() {
                Subject { registry, options: &options, topic: &topic, side, format: layout.format }
                    .check_fit(layout)?;
            }
        }
        let source = Source {
            name: name.text.clone(),
            is_table: create.is_table,
            topic,
            topic_settings: options.topic_settings(create.is_table && plan.windowing().is_none())?,
            is_read_only: false,
            time: options.time(&columns)?,
            columns,
            key,
            value,
            window: plan.windowing(),
        };
        let writer = writer(&mut plan, &source, &shown, &values);
        Ok((source, plan, writer))
    }

    pub(super) fn insert_select(&mut self, name: &Name, select: &Select, text: &str) -> Result<Outcome> {
        let into = self.writable(name)?;
        if into.is_table {
            return refuse(
                name.at,
                format!("{} is a table, which only one query can write; INSERT INTO requires a stream", name.text),
            );
        }
        if into.columns.iter().any(|column| matches!(column.role, Role::Headers | Role::Header(_))) {
            return refuse(name.at, format!("{} has header columns, which a query cannot write", name.text));
        }
        let mut plan = self.endless(select)?;
        if plan.is_table() {
            return refuse(select.at, "this query produces a table, which cannot be inserted into a stream");
        }
        let shown = plan.selected_keys(select.at)?;
        let values: Vec<usize> = (0..plan.columns.len()).filter(|at| !shown.contains(at)).collect();
        // Widen numbers to the stream's column types.
        for (at, wanted) in values.iter().zip(&into.columns[into.keys()..]) {
            let value = &mut plan.columns[*at].value;
            if value.of.is_number() && is_implicit(&value.of, &wanted.of) {
                *value = cast_to(value.clone(), &wanted.of);
            }
        }
        let made = shown.iter().chain(&values).map(|at| (&plan.columns[*at].name, &plan.columns[*at].value.of));
        let wanted = into.columns.iter().map(|column| (&column.name, &column.of));
        if shown.len() != into.keys() || !made.clone().eq(wanted) {
            let made: Vec<String> = made.map(|(name, of)| format!("{name} {of}")).collect();
            return refuse(
                select.at,
                format!(
                    "schema mismatch: {} has {}, but the query produces {}",
                    name.text,
                    into.schema(),
                    made.join(", ")
                ),
            );
        }
        let writer = writer(&mut plan, &into, &shown, &values);
        Ok(Outcome::Persistent(Arc::new(Persistent::new("INSERTQUERY", text, plan, into, writer))))
    }
}

/// Creates the writer that converts a plan's results to records of `into`.
fn writer(plan: &mut Plan, into: &Source, shown: &[usize], values: &[usize]) -> Writer {
    let values: Vec<Expr> = values.iter().map(|at| plan.columns[*at].value.clone()).collect();
    let time = into.time.as_ref().and_then(|time| {
        let column = plan.columns.iter().find(|column| column.name == time.name)?;
        Some((column.value.clone(), time.clone()))
    });
    let from = plan.result_key();
    let is_same = from.format == into.key.format && (from.format != Format::Json || shown.len() == 1);
    let key = match &plan.partition {
        _ if shown.is_empty() => OutputKey::None,
        Some(by) => OutputKey::Of(into.key.clone(), by.clone()),
        None if is_same => OutputKey::Same,
        None => OutputKey::Written(from.clone(), into.key.clone()),
    };
    let (keys, window) = (plan.result_keys(), plan.windowing());
    plan.use_columns(values.iter().chain(time.iter().map(|(column, _)| column)).cloned().collect());
    Writer { key, values, value: into.value.clone(), time, keys, window }
}
