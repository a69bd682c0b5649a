//! Keeps materialized views through the statements with which dbt replaces a `view` model on every run:
//!
//! ```text
//! CREATE VIEW m__dbt_tmp AS ..
//! ALTER TABLE m RENAME TO m__dbt_backup        the views that read m follow it
//! ALTER TABLE m__dbt_tmp RENAME TO m
//! DROP VIEW m__dbt_backup CASCADE              would drop them, with their state
//! ```
//!
//! If the model has not changed, that `DROP` removes the new view instead, and gives the old one its name back. dbt
//! believes that the dependents are gone, and goes on to create them. Each is then replaced only if it has changed.

use crate::error::Error;
use crate::routing::Tokens;
use crate::stored_state::{CommandRecord, StoredQuery, StoredState};
use sql_batch::batch_name;
use sql_planner::{Catalog, PlainView, StatementOutcome};
use std::sync::Arc;

const BACKUP_SUFFIX: &str = "__dbt_backup";
const TEMPORARY_SUFFIX: &str = "__dbt_tmp";

/// The backup of an unchanged model that materialized views read. Both names are in their stored spelling.
pub(crate) struct UnchangedModel {
    backup: String,
    name: String,
}

impl UnchangedModel {
    /// Returns the model whose backup `statement` drops, if its dependents can stay.
    pub(crate) fn dropped_by(catalog: &Catalog, statement: &str) -> Option<UnchangedModel> {
        let mut tokens = Tokens::new(statement);
        if !tokens.eat_any(&["DROP VIEW IF EXISTS", "DROP VIEW"]) {
            return None;
        }

        let name = tokens.eat_relation_name().ok()??;
        if !tokens.eat("CASCADE") || !tokens.is_at_end() {
            return None;
        }

        let old = find_plain_view(catalog, &name)?;
        let new = find_plain_view(catalog, name.strip_suffix(BACKUP_SUFFIX)?)?;
        let is_unchanged = old.columns == new.columns
            && old.inputs == new.inputs
            && Tokens::new(&old.query).is_like(&Tokens::new(&new.query));

        let dependents = catalog.dependents_of(&old.name);
        let has_state = dependents.iter().any(|name| catalog.source(name).is_some());
        let is_unused = catalog.dependents_of(&new.name).is_empty();

        (is_unchanged && has_state && is_unused).then(|| UnchangedModel {
            backup: old.name.clone(),
            name: new.name.clone(),
        })
    }

    /// Returns the name that the statement removes.
    pub(crate) fn backup(&self) -> &str {
        &self.backup
    }

    /// Gives the backup the place of the new view.
    pub(crate) fn restore(&self, catalog: &mut Catalog) -> Result<StatementOutcome, Error> {
        catalog.remove_source(&self.name);

        let rename = format!(
            "ALTER VIEW {} RENAME TO {}",
            quote(&self.backup),
            quote(&self.name)
        );
        Ok(catalog.execute(&rename)?)
    }

    /// Completes the `records` of [`UnchangedModel::restore`], which has led to `catalog`, by marking the materialized
    /// views that stay. Returns the statement's message.
    pub(crate) fn mark_kept_views(
        &self,
        catalog: &Catalog,
        stored: &StoredState,
        records: &mut Vec<CommandRecord>,
    ) -> Result<String, Error> {
        let dependents = catalog.dependents_of(&self.name);

        for query in stored.with_records(records)?.queries.values() {
            if query.is_view() && dependents.contains(&query.into) {
                let marked = query.with_kept_for_dbt(true).to_record();
                records.retain(|(key, _)| *key != marked.0);
                records.push(marked);
            }
        }

        let dependents = Vec::from_iter(dependents).join(", ");
        Ok(format!(
            "dropped {}; kept {dependents}, because {} is unchanged",
            self.backup, self.name
        ))
    }
}

/// Returns the record that removes the mark of a kept view, if `statement` creates that view again.
pub(crate) fn unmark_kept_view(
    catalog: &Catalog,
    stored: &StoredState,
    statement: &str,
) -> Option<CommandRecord> {
    let (name, _) = parse_create(statement)?;
    let view = find_kept_view(catalog, stored, &name)?;

    Some(view.with_kept_for_dbt(false).to_record())
}

/// Returns the statement that must run first, if `statement` creates a model in the place of one that was kept.
///
/// # Errors
///
/// Fails if a materialized view is to take the place of a plain view, which `IF NOT EXISTS` would skip silently.
pub(crate) fn preparation_for(
    catalog: &Catalog,
    stored: &StoredState,
    statement: &str,
) -> Result<Option<String>, Error> {
    let drop = |view: &StoredQuery| format!("DROP MATERIALIZED VIEW {} CASCADE", quote(&view.into));

    if let Some((name, definition)) = parse_create(statement) {
        if let Some(view) = find_plain_view(catalog, &name) {
            let message = format!("{0} already exists; DROP VIEW {0} first", view.name);
            return Err(Error::query("42P07", message));
        }

        let has_changed =
            |view: &&StoredQuery| !definition_of(&view.statement).is_like(&definition);
        return Ok(find_kept_view(catalog, stored, &name)
            .filter(has_changed)
            .map(drop));
    }

    let Some(name) = parse_final_rename(statement) else {
        return Ok(None);
    };
    let Some(view) = find_plain_view(catalog, &name) else {
        return Ok(find_kept_view(catalog, stored, &name).map(drop));
    };

    // dbt drops the backup next, whether it has made one or not.
    let backup = quote(&format!("{name}{BACKUP_SUFFIX}"));
    Ok(Some(format!(
        "ALTER VIEW {} RENAME TO {backup}",
        quote(&view.name)
    )))
}

/// Parses `CREATE MATERIALIZED VIEW IF NOT EXISTS name ..`, and returns the name and what follows it.
fn parse_create(statement: &str) -> Option<(String, Tokens<'_>)> {
    let mut tokens = Tokens::new(statement);
    if !tokens.eat("CREATE MATERIALIZED VIEW IF NOT EXISTS") {
        return None;
    }

    let name = tokens.eat_relation_name().ok()??;
    Some((name, tokens))
}

/// Returns what follows the name in the statement that has created a materialized view.
fn definition_of(statement: &str) -> Tokens<'_> {
    let mut tokens = Tokens::new(statement);
    tokens.eat("CREATE MATERIALIZED VIEW");
    tokens.eat("IF NOT EXISTS");

    // The statement has been accepted, so the name is valid.
    let _ = tokens.eat_relation_name();
    tokens
}

/// Parses `ALTER TABLE name__dbt_tmp RENAME TO name`, and returns the name.
fn parse_final_rename(statement: &str) -> Option<String> {
    let mut tokens = Tokens::new(statement);
    if !tokens.eat_any(&["ALTER TABLE", "ALTER VIEW"]) {
        return None;
    }

    let temporary = tokens.eat_relation_name().ok()??;
    if !tokens.eat("RENAME TO") {
        return None;
    }

    let name = tokens.eat_name()?;
    (temporary.strip_suffix(TEMPORARY_SUFFIX) == Some(name.as_str())).then_some(name)
}

/// Looks up a plain view by PostgreSQL's spelling of its name.
fn find_plain_view<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a Arc<PlainView>> {
    let mut views = catalog.plain_views();

    views.find(|view| batch_name(&view.name) == name)
}

/// Looks up a marked materialized view that `catalog` has, by PostgreSQL's spelling of its name.
fn find_kept_view<'a>(
    catalog: &Catalog,
    stored: &'a StoredState,
    name: &str,
) -> Option<&'a StoredQuery> {
    let mut queries = stored.queries.values().map(Arc::as_ref);

    queries.find(|query| {
        query.is_kept_for_dbt
            && batch_name(&query.into) == name
            && catalog.source(&query.into).is_some()
    })
}

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
