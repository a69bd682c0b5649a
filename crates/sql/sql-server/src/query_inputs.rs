//! Resolves the names that stored queries read.

use crate::stored_state::{StoredQuery, StoredState};
use sql_planner::Catalog;

/// Adds the inputs of the materialized views in `catalog`, which only their stored queries know.
pub(crate) fn load_materialized_inputs(catalog: &mut Catalog, stored: &StoredState) {
    for query in stored.queries.values() {
        let is_view = catalog.source(&query.into).is_some_and(|into| into.is_view);
        if !is_view || !query.is_creator() {
            continue;
        }

        let inputs = query.reads.iter().filter(|name| reads(stored, query, name));
        catalog.set_materialized_inputs(&query.into, inputs.cloned().collect());
    }
}

/// Returns whether `query` reads the relation that is declared as `name`.
pub(crate) fn reads(stored: &StoredState, query: &StoredQuery, name: &str) -> bool {
    query.reads.iter().any(|input| input == name) && can_refer_to(stored, query, name)
}

/// In the query of another user, a private name refers to the topic of that name instead of the declaration.
pub(crate) fn can_refer_to(stored: &StoredState, query: &StoredQuery, name: &str) -> bool {
    let key = format!("source/{name}");

    let author = query.author.as_ref();
    author.is_none_or(|author| !stored.is_private_to_another(&key, &author.principal))
}
