//! Plans the statements that pause, resume and terminate queries.

use super::dependencies::may_name;
use super::plan_change::PlannedChange;
use crate::error::Error;
use crate::permissions::Permissions;
use crate::query_runner::query_not_found;
use crate::stored_state::{StoredQuery, StoredState};
use sql_planner::QueryControl;
use std::sync::Arc;

/// Plans `TERMINATE`, `PAUSE` or `RESUME` of the query `id`, or of all queries. `number` is the sequence number.
pub(super) fn plan_query_control(
    stored: &StoredState,
    permissions: Option<&Permissions>,
    action: QueryControl,
    id: Option<&str>,
    number: i64,
) -> Result<PlannedChange, Error> {
    let queries = select_queries(stored, permissions, action, id)?;

    let mut records = Vec::new();
    for query in &queries {
        records.push(match action {
            QueryControl::Terminate => (format!("query/{}", query.id), None),
            QueryControl::Pause => query.with_paused(true).to_record(),
            QueryControl::Resume => query.with_paused(false).to_record(),
        });
    }

    let (name, past_tense) = match action {
        QueryControl::Terminate => ("terminate", "terminated"),
        QueryControl::Pause => ("pause", "paused"),
        QueryControl::Resume => ("resume", "resumed"),
    };
    let ids: Vec<&str> = queries.iter().map(|query| query.id.as_str()).collect();
    let message = if ids.is_empty() {
        "there are no queries".to_owned()
    } else {
        format!("{past_tense}: {}", ids.join(", "))
    };
    let command = format!("{name}/{}/execute", id.unwrap_or("ALL"));

    Ok(PlannedChange::new(records, number, command, message))
}

/// Returns the queries to which `action` applies: the one with this ID, or all if `id` is `None`.
fn select_queries<'a>(
    stored: &'a StoredState,
    permissions: Option<&Permissions>,
    action: QueryControl,
    id: Option<&str>,
) -> Result<Vec<&'a Arc<StoredQuery>>, Error> {
    let mut queries: Vec<&Arc<StoredQuery>> = stored.queries.values().collect();
    if let Some(id) = id {
        queries.retain(|query| query.id.eq_ignore_ascii_case(id) && may_name(permissions, query));
        if queries.is_empty() {
            return Err(query_not_found(id));
        }
    }

    // A view without its query would keep rows that are no longer true.
    if action == QueryControl::Terminate {
        if id.is_some()
            && let Some(view) = queries.iter().find(|query| query.is_view())
        {
            return Err(Error::other(format!(
                "{} maintains a materialized view; use PAUSE, or DROP MATERIALIZED VIEW {}",
                view.id, view.into
            )));
        }
        queries.retain(|query| !query.is_view());
    }

    // Leaving such a query out would report success while it keeps running.
    if !queries.iter().all(|query| may_name(permissions, query)) {
        let reason = "ALL includes queries that you may not see; name your queries one at a time";
        return Err(Error::Forbidden(reason.to_owned()));
    }

    Ok(queries)
}
