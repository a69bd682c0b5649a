//! Keeps the stored queries and views consistent with a statement that drops or renames a relation.
//!
//! The catalog in which the statement ran has only what its user may see. The checks here cover all users.

use crate::error::Error;
use crate::permissions::Permissions;
use crate::query_inputs::{can_refer_to, reads};
use crate::stored_state::{CommandRecord, StoredQuery, StoredState};
use authorizer::{Operation, Resource};
use sql_planner::Source;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Fails if a new query would write to the topic of a materialized view, which dropping that view deletes.
pub(super) fn check_topic_is_unowned(stored: &StoredState, into: &Source) -> Result<(), Error> {
    let mut sources = stored.catalog.sources();
    if !sources.any(|source| source.owns_topic && source.topic == into.topic) {
        return Ok(());
    }

    Err(Error::other(format!(
        "topic {} belongs to a materialized view; choose another with WITH (KAFKA_TOPIC = '..')",
        into.topic
    )))
}

/// Returns whether a statement may refer to `query`, and its response may name it.
pub(super) fn may_name(permissions: Option<&Permissions>, query: &StoredQuery) -> bool {
    let Some(permissions) = permissions else {
        return true;
    };

    let author = query.author.as_ref();
    author.is_some_and(|author| author.principal == permissions.user.principal)
        || permissions.allows(Operation::Describe, Resource::topic(&query.topic))
        || permissions.is_administrator()
}

/// Returns the tombstones of the queries that created the relations which `records` drop.
///
/// # Errors
///
/// Fails if a remaining query or view uses one of those relations.
pub(super) fn terminate_queries_of_dropped(
    stored: &StoredState,
    permissions: Option<&Permissions>,
    records: &[CommandRecord],
) -> Result<Vec<CommandRecord>, Error> {
    let tombstones = records.iter().filter(|(_, value)| value.is_none());
    let dropped: BTreeSet<&str> = tombstones
        .filter_map(|(key, _)| key.strip_prefix("source/"))
        .collect();

    // A query ends with the relation that it has created, so it does not keep any relation from being dropped.
    let is_terminated =
        |query: &StoredQuery| dropped.contains(&*query.into) && query.creates_output(&query.into);

    for name in &dropped {
        check_views_are_changed(stored, records, name)?;

        let remaining = stored
            .queries
            .values()
            .filter(|query| !is_terminated(query));
        check_is_unused(stored, permissions, remaining, name)?;
    }

    let terminated = stored.queries.values().filter(|query| is_terminated(query));
    Ok(terminated
        .map(|query| (format!("query/{}", query.id), None))
        .collect())
}

/// Fails if one of `queries` reads the relation `name` or inserts into it.
fn check_is_unused<'q>(
    stored: &StoredState,
    permissions: Option<&Permissions>,
    queries: impl Iterator<Item = &'q Arc<StoredQuery>>,
    name: &str,
) -> Result<(), Error> {
    let mut users = Vec::new();
    for query in queries {
        let inserts = query.into == name && can_refer_to(stored, query, name);
        if inserts || reads(stored, query, name) {
            let is_visible = may_name(permissions, query);
            users.push(if is_visible {
                query.id.as_str()
            } else {
                "a query that you may not see"
            });
        }
    }

    if !users.is_empty() {
        let users = users.join(", ");
        return Err(Error::other(format!(
            "{name} is used by {users}; first TERMINATE those queries, or DROP the views that they maintain"
        )));
    }
    Ok(())
}

/// Returns the records that update the queries which read or write a renamed relation.
///
/// # Errors
///
/// Fails if the relation is read by a view that `records` do not update.
pub(super) fn rename_in_queries(
    stored: &StoredState,
    records: &[CommandRecord],
    from: &str,
    to: &str,
) -> Result<Vec<CommandRecord>, Error> {
    check_views_are_changed(stored, records, from)?;

    let mut updates = Vec::new();
    for query in stored.queries.values() {
        if !can_refer_to(stored, query, from) {
            continue;
        }

        let mut renamed = StoredQuery::clone(query);
        let names = renamed.reads.iter_mut().chain([&mut renamed.into]);
        for name in names.filter(|name| *name == from) {
            to.clone_into(name);
        }

        if renamed != **query {
            updates.push(renamed.to_record());
        }
    }

    Ok(updates)
}

/// Fails if `name` is read by a plain view that `records` leave as it is, because the user cannot see it.
fn check_views_are_changed(
    stored: &StoredState,
    records: &[CommandRecord],
    name: &str,
) -> Result<(), Error> {
    for view in stored.catalog.plain_views().filter(|view| view.reads(name)) {
        let key = format!("source/{}", view.name);

        if !records.iter().any(|(changed, _)| *changed == key) {
            return Err(Error::Forbidden(format!(
                "{name} is used by a view that you may not see; have an administrator DROP {name} with CASCADE"
            )));
        }
    }

    Ok(())
}
