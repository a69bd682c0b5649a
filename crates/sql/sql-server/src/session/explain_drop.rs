//! `EXPLAIN DROP`: lists what the statement would drop and delete, without changing anything.

use super::Session;
use super::query::Query;
use crate::dbt::UnchangedModel;
use crate::error::Error;
use crate::query_inputs::load_materialized_inputs;
use crate::view_history::loss_by_dropping;
use sql_planner::{Catalog, StatementOutcome, Type, Value};

const COLUMNS: [&str; 4] = ["NAME", "KIND", "DELETED_TOPIC", "LOST_HISTORY"];

impl Session {
    /// Returns a row for each relation that the `DROP` in `statement` would remove, the named one first.
    pub(super) async fn explain_drop(&self, statement: &str) -> Result<Query, Error> {
        let mut before = self.catalog.clone();
        let mut queries = Vec::new();

        if let Some(engine) = &self.engine {
            let stored = engine.shared.stored_state().await;
            load_materialized_inputs(&mut before, &stored);
            queries.extend(stored.queries.values().cloned());
        }

        let mut after = before.clone();
        let mut deleted_topics = Vec::new();
        if let Some(model) = UnchangedModel::dropped_by(&before, statement) {
            after.remove_source(model.backup());
        } else if let StatementOutcome::DeleteTopics { topics, .. } = after.execute(statement)? {
            deleted_topics = topics;
        }

        let mut rows = Vec::new();
        for name in dropped_names(&before, &after) {
            let topic = before.source(&name).map(|source| &source.topic);
            let topic = topic.filter(|topic| deleted_topics.contains(topic));

            let view = queries
                .iter()
                .find(|query| query.is_view() && query.into == name);
            let loss = match view {
                Some(view) if topic.is_some() => loss_by_dropping(&self.client, view).await,
                _ => None,
            };

            let kind = kind_of(&before, &name);
            let cells = [
                Some(name.as_str()),
                Some(kind),
                topic.map(String::as_str),
                loss.as_deref(),
            ];
            rows.push(Vec::from(cells.map(|cell| {
                cell.map_or(Value::Null, |text| Value::Text(text.into()))
            })));
        }

        let columns = COLUMNS.map(|name| (name.to_owned(), Type::String));
        Query::ready(&columns, &rows, Vec::new())
    }
}

/// Returns the relations that `after` lacks. The one on which the others depend comes first.
fn dropped_names(before: &Catalog, after: &Catalog) -> Vec<String> {
    let sources = before.sources().map(|source| &source.name);
    let views = before.plain_views().map(|view| &view.name);
    let is_gone = |name: &&String| after.source(name).is_none() && after.plain_view(name).is_none();

    let mut names = Vec::from_iter(sources.chain(views).filter(is_gone).cloned());
    names.sort_by_cached_key(|name| std::cmp::Reverse(before.dependents_of(name).len()));
    names
}

fn kind_of(catalog: &Catalog, name: &str) -> &'static str {
    match catalog.source(name) {
        None => "VIEW",
        Some(source) if source.is_view => "MATERIALIZED VIEW",
        Some(source) if source.is_table => "TABLE",
        Some(_) => "STREAM",
    }
}
