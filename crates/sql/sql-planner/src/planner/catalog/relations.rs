//! The namespace that streams, tables and views share, and the dependencies between them.
//!
//! Dependencies follow PostgreSQL's rules. A relation that a view reads can be dropped only with `CASCADE`, which drops
//! the view too, and a view keeps reading a relation that is renamed.

use super::{Catalog, ListingKind, StatementOutcome};
use crate::ast::{DropRelation, RelationKind};
use crate::error::{Result, coded_error_at, error_at};
use crate::names::{Identifier, fold_lowercase, stored_name};
use crate::plain_view::{PlainView, PlainViewColumn, ViewDefinition, ViewInput};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Catalog {
    /// Looks up a plain view by name.
    #[must_use]
    pub fn plain_view(&self, name: &str) -> Option<&Arc<PlainView>> {
        self.plain_views.get(name)
    }

    /// Returns all plain views.
    pub fn plain_views(&self) -> impl Iterator<Item = &Arc<PlainView>> {
        self.plain_views.values()
    }

    /// Records the relations that the query of the materialized view `name` reads.
    pub fn set_materialized_inputs(&mut self, name: &str, inputs: Vec<String>) {
        self.materialized_inputs.insert(name.to_owned(), inputs);
    }

    /// Completes `CREATE VIEW`, given the result columns and the inputs of its query. Returns a status message.
    ///
    /// # Errors
    ///
    /// Fails if the name is taken, if two columns have the same name, or if the view cannot replace the existing one.
    pub fn create_plain_view(
        &mut self,
        definition: ViewDefinition,
        columns: Vec<PlainViewColumn>,
        inputs: Vec<ViewInput>,
    ) -> Result<String> {
        let position = definition.position;
        let existing = self.find_relation(&definition.name);

        let view = PlainView {
            name: existing.unwrap_or_else(|| fold_lowercase(&definition.name)),
            columns: name_columns(&definition, columns)?,
            inputs,
            query: definition.query,
        };
        let name = &view.name;

        match self.kind_of(name) {
            None => {}
            Some(RelationKind::View) if definition.or_replace => {
                self.check_view_replacement(position, &view)?;
            }
            Some(RelationKind::View) => {
                let message = format!("{name} already exists; use CREATE OR REPLACE VIEW");
                return coded_error_at("42P07", position, message);
            }
            Some(kind) => {
                let message = format!("{name} already exists, and is a {kind}; use another name");
                return coded_error_at("42P07", position, message);
            }
        }

        let message = format!("created {name}");
        self.plain_views.insert(name.clone(), Arc::new(view));
        Ok(message)
    }

    /// Checks that `view` keeps the columns of the view that it replaces, and that it does not depend on itself.
    fn check_view_replacement(&self, position: usize, view: &PlainView) -> Result<()> {
        let name = &view.name;

        let old_columns = &self.plain_views[name].columns;
        for (index, old) in old_columns.iter().enumerate() {
            let is_kept = view.columns.get(index).is_some_and(|new| {
                fold_lowercase(&new.name) == fold_lowercase(&old.name)
                    && new.type_name == old.type_name
            });
            if !is_kept {
                let message = format!(
                    "CREATE OR REPLACE can only append columns to {name}; keep column {} as {} {}, or DROP the view",
                    index + 1,
                    old.name,
                    old.type_name
                );
                return coded_error_at("42P16", position, message);
            }
        }

        let dependents = self.dependents_of(name);
        if view.reads(name) || dependents.iter().any(|dependent| view.reads(dependent)) {
            return error_at(position, format!("view {name} would depend on itself"));
        }
        Ok(())
    }

    pub(super) fn restore_plain_view(&mut self, view: PlainView) -> Result<StatementOutcome> {
        if !self.is_restoring {
            return error_at(0, "CREATE STORED VIEW is internal; use CREATE VIEW");
        }

        self.plain_views.insert(view.name.clone(), Arc::new(view));
        Ok(StatementOutcome::Done(String::new()))
    }

    /// Returns the stored name of a relation. As in PostgreSQL, `rides` and `"rides"` are the same name, unless both
    /// exist.
    pub(super) fn find_relation(&self, written: &str) -> Option<String> {
        let mut spellings = vec![written.to_owned(), fold_lowercase(written)];
        if !written.contains(char::is_lowercase) {
            spellings.push(written.to_lowercase());
        }

        spellings
            .into_iter()
            .find(|name| self.kind_of(name).is_some())
    }

    /// Looks up a plain view by a name that a statement contains.
    pub(super) fn find_plain_view(&self, written: &str) -> Option<&Arc<PlainView>> {
        let name = stored_name(written, |name| self.kind_of(name).is_some());
        self.plain_views.get(&*name)
    }

    /// Returns the statement that drops the existing relation `name`, for the advice in an error.
    #[must_use]
    pub fn drop_statement(&self, name: &str) -> String {
        let kind = self.kind_of(name).expect("the relation should exist");

        format!("DROP {kind} {name}")
    }

    fn kind_of(&self, name: &str) -> Option<RelationKind> {
        if self.plain_views.contains_key(name) {
            return Some(RelationKind::View);
        }

        let source = self.sources.get(name)?;
        if source.is_view {
            Some(RelationKind::MaterializedView)
        } else if source.is_table {
            Some(RelationKind::Table)
        } else {
            Some(RelationKind::Stream)
        }
    }

    /// Returns the views that read the relation `name`, directly or through other views.
    #[must_use]
    pub fn dependents_of(&self, name: &str) -> BTreeSet<String> {
        let mut dependents = BTreeSet::new();
        let mut pending = vec![name];

        while let Some(input) = pending.pop() {
            for reader in self.direct_readers(input) {
                if reader != name && !dependents.contains(reader) {
                    dependents.insert(reader.to_owned());
                    pending.push(reader);
                }
            }
        }

        dependents
    }

    /// Returns the plain and materialized views whose queries name the relation `input`.
    fn direct_readers(&self, input: &str) -> Vec<&str> {
        let mut readers = Vec::new();

        for view in self.plain_views() {
            if view.reads(input) {
                readers.push(view.name.as_str());
            }
        }
        for (reader, inputs) in &self.materialized_inputs {
            if inputs.iter().any(|name| name == input) {
                readers.push(reader.as_str());
            }
        }

        readers
    }

    /// Drops a relation and, with `CASCADE`, the views that depend on it. The caller deletes the returned topics.
    pub(super) fn drop_relation(&mut self, statement: &DropRelation) -> Result<StatementOutcome> {
        let position = statement.name.position;
        let Some(name) = self.find_relation_to_drop(statement)? else {
            let message = format!("{} does not exist", statement.name.text);
            return Ok(StatementOutcome::Done(message));
        };

        let dependents = self.dependents_of(&name);
        if !dependents.is_empty() && !statement.cascades {
            let message = format!(
                "cannot drop {name}, because views depend on it; add CASCADE to also drop {}",
                self.describe_dependents(&dependents)
            );
            return coded_error_at("2BP01", position, message);
        }

        let mut topics = Vec::from_iter(self.topic_to_delete(&name, statement)?);
        let mut message = match (topics.first(), self.sources.get(&name)) {
            (Some(topic), _) => format!("deleted topic {topic}"),
            (None, Some(source)) => {
                format!("dropped {name}; its topic {} was not deleted", source.topic)
            }
            (None, None) => format!("dropped {name}"),
        };
        if !dependents.is_empty() {
            message += &format!("; also dropped {}", self.describe_dependents(&dependents));
        }

        for dependent in &dependents {
            topics.extend(self.owned_topic(dependent).map(str::to_owned));
            self.remove_source(dependent);
        }
        self.remove_source(&name);

        if topics.is_empty() {
            return Ok(StatementOutcome::Done(message));
        }
        Ok(StatementOutcome::DeleteTopics { topics, message })
    }

    /// Returns the topic of the relation `name`, if `statement` deletes it. Fails if that topic is read-only.
    fn topic_to_delete(&self, name: &str, statement: &DropRelation) -> Result<Option<String>> {
        let Some(source) = self.sources.get(name) else {
            return Ok(None);
        };
        if statement.delete_topic && source.is_read_only {
            let message = format!(
                "cannot delete the topic of {name}, because it was declared as a read-only SOURCE"
            );
            return error_at(statement.name.position, message);
        }

        // A new view with the same name would otherwise start with the old rows.
        let is_own_topic = statement.kind == RelationKind::MaterializedView && source.owns_topic;
        if statement.delete_topic || is_own_topic {
            Ok(Some(source.topic.clone()))
        } else {
            Ok(None)
        }
    }

    /// Returns the stored name of the relation, or `None` if it is missing and the statement has `IF EXISTS`.
    fn find_relation_to_drop(&self, statement: &DropRelation) -> Result<Option<String>> {
        let DropRelation { name, kind, .. } = statement;
        let is_ksql = matches!(kind, RelationKind::Stream | RelationKind::Table);

        let stored = if is_ksql {
            self.kind_of(&name.text).map(|_| name.text.clone())
        } else {
            self.find_relation(&name.text)
        };
        let Some(stored) = stored else {
            if statement.if_exists {
                return Ok(None);
            }
            if is_ksql {
                // The name may be that of a topic, from which the caller can infer a stream.
                return self.lookup_source(name).map(|_| None);
            }

            let kind = kind.to_string().to_lowercase();
            let message = format!("{kind} {} does not exist", name.text);
            return coded_error_at("42P01", name.position, message);
        };

        self.check_dropped_kind(&stored, statement)?;
        Ok(Some(stored))
    }

    /// Checks that the existing relation `stored` is of the kind that `statement` names.
    fn check_dropped_kind(&self, stored: &str, statement: &DropRelation) -> Result<()> {
        let DropRelation { name, kind, .. } = statement;

        // A materialized view can also be dropped as the stream or table that holds its rows.
        let actual = self.kind_of(stored).expect("the relation should exist");
        let matches_ksql_kind = match self.sources.get(stored) {
            Some(source) if source.is_table => *kind == RelationKind::Table,
            Some(_) => *kind == RelationKind::Stream,
            None => false,
        };
        if *kind == actual || matches_ksql_kind {
            return Ok(());
        }

        let problem = if matches!(kind, RelationKind::Stream | RelationKind::Table) {
            format!("is a {actual}")
        } else {
            format!("is not a {}", kind.to_string().to_lowercase())
        };
        let message = format!("{stored} {problem}; use DROP {actual} {stored}");
        coded_error_at("42809", name.position, message)
    }

    /// Returns the topic of a new materialized view: `preferred`, with a number if another view has that topic, which
    /// happens after a rename.
    pub(super) fn unused_view_topic(&self, preferred: &str) -> String {
        let is_taken = |topic: &str| {
            self.sources()
                .any(|source| source.is_view && source.topic == topic)
        };

        let mut topic = preferred.to_owned();
        let mut number = 1;
        while is_taken(&topic) {
            number += 1;
            topic = format!("{preferred}_{number}");
        }
        topic
    }

    fn owned_topic(&self, name: &str) -> Option<&str> {
        let source = self.sources.get(name)?;
        source.owns_topic.then_some(source.topic.as_str())
    }

    fn describe_dependents(&self, dependents: &BTreeSet<String>) -> String {
        let describe = |name: &String| match self.owned_topic(name) {
            Some(topic) => format!("{name} with its topic {topic}"),
            None => name.clone(),
        };

        Vec::from_iter(dependents.iter().map(describe)).join(", ")
    }

    /// Renames a relation, which keeps its topic. As in PostgreSQL, `ALTER TABLE` renames relations of every kind.
    pub(super) fn rename_relation(
        &mut self,
        name: &Identifier,
        kind: RelationKind,
        new_name: &Identifier,
    ) -> Result<StatementOutcome> {
        let Some(from) = self.find_relation(&name.text) else {
            return coded_error_at(
                "42P01",
                name.position,
                format!("{} does not exist", name.text),
            );
        };

        let actual = self.kind_of(&from).expect("the relation should exist");
        if kind != actual && kind != RelationKind::Table {
            let message = format!("{from} is a {actual}; use ALTER {actual} {from}");
            return coded_error_at("42809", name.position, message);
        }

        if let Some(taken) = self.find_relation(&new_name.text) {
            let message = format!("{taken} already exists; use another name");
            return coded_error_at("42P07", new_name.position, message);
        }
        let to = fold_lowercase(&new_name.text);

        if let Some(mut source) = self.sources.remove(&from) {
            Arc::make_mut(&mut source).name.clone_from(&to);
            self.sources.insert(to.clone(), source);
        }
        if let Some(mut view) = self.plain_views.remove(&from) {
            Arc::make_mut(&mut view).name.clone_from(&to);
            self.plain_views.insert(to.clone(), view);
        }
        if let Some(inputs) = self.materialized_inputs.remove(&from) {
            self.materialized_inputs.insert(to.clone(), inputs);
        }
        self.rename_inputs(&from, &to);

        Ok(StatementOutcome::Renamed { from, to })
    }

    fn rename_inputs(&mut self, from: &str, to: &str) {
        let readers = self
            .plain_views
            .values_mut()
            .filter(|view| view.reads(from));
        let plain = readers
            .flat_map(|view| &mut Arc::make_mut(view).inputs)
            .map(|input| &mut input.name);
        let materialized = self.materialized_inputs.values_mut().flatten();

        for name in plain.chain(materialized).filter(|name| *name == from) {
            to.clone_into(name);
        }
    }

    pub(super) fn show_views(&self) -> StatementOutcome {
        let materialized = self.sources().filter(|source| source.is_view);

        let mut rows = Vec::new();
        for view in self.plain_views() {
            rows.push(vec![view.name.clone(), "VIEW".to_owned(), String::new()]);
        }
        for source in materialized {
            let kind = RelationKind::MaterializedView.to_string();
            rows.push(vec![source.name.clone(), kind, source.topic.clone()]);
        }
        rows.sort();

        StatementOutcome::Table {
            listing_kind: ListingKind::Views,
            columns: vec!["Name", "Kind", "Topic"],
            rows,
        }
    }
}

pub(super) fn describe_plain_view(view: &PlainView) -> StatementOutcome {
    let row = |column: &PlainViewColumn| vec![column.name.clone(), column.type_name.clone()];

    StatementOutcome::Table {
        listing_kind: ListingKind::ViewColumns,
        columns: vec!["Column", "Type"],
        rows: view.columns.iter().map(row).collect(),
    }
}

/// Applies the statement's column names to the columns of its query, and checks that all names differ.
fn name_columns(
    definition: &ViewDefinition,
    mut columns: Vec<PlainViewColumn>,
) -> Result<Vec<PlainViewColumn>> {
    if definition.column_names.len() > columns.len() {
        let message = "CREATE VIEW has more column names than its query has columns";
        return error_at(definition.position, message);
    }
    for (column, name) in columns.iter_mut().zip(&definition.column_names) {
        column.name.clone_from(name);
    }

    let mut names = BTreeSet::new();
    for PlainViewColumn { name, .. } in &columns {
        if !names.insert(fold_lowercase(name)) {
            let message =
                format!("the view has two columns named {name}; give them distinct aliases");
            return coded_error_at("42701", definition.position, message);
        }
    }

    Ok(columns)
}
