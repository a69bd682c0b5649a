//! Decides whose statements can refer to the name of a stream, table, view or type.
//!
//! An undeclared name refers to the topic of that name, so a declaration hides a topic, including one that is created
//! later. A declaration is therefore shared only if its creator could also replace that topic. Any other declaration is
//! private: it exists only in the statements of its owner. The decision is made once, when the name is created.

use crate::error::Error;
use crate::permissions::Permissions;
use crate::stored_state::StoredState;
use authorizer::{Operation, Resource};
use sql_planner::Catalog;
use std::collections::BTreeSet;

/// Who can refer to a declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    /// Every user who may describe its topic.
    Shared,
    /// Only its owner.
    Private,
}

/// Whether a catalog contains the private names of other users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForeignPrivateNames {
    Hidden,
    /// Only for an administrator's `DROP`.
    Included,
}

/// Removes from `catalog` what the user may not see, and makes it look up schemas as that user. Returns the command
/// topic keys of the removed declarations.
pub(crate) fn restrict_catalog(
    catalog: &mut Catalog,
    stored: &StoredState,
    permissions: &Permissions,
    foreign_names: ForeignPrivateNames,
) -> BTreeSet<String> {
    let hidden = hidden_keys(catalog, stored, permissions, foreign_names);

    for key in &hidden {
        match key.split_once('/') {
            Some(("source", name)) => catalog.remove_source(name),
            Some(("type", name)) => catalog.remove_type(name),
            // A later version has stored a kind of declaration that this version does not load.
            _ => {}
        }
    }

    catalog.replace_schema_lookup(permissions.schema_lookup());
    hidden
}

/// Returns the command topic keys of the declarations that the user may not see.
fn hidden_keys(
    catalog: &Catalog,
    stored: &StoredState,
    permissions: &Permissions,
    foreign_names: ForeignPrivateNames,
) -> BTreeSet<String> {
    let mut hidden = BTreeSet::new();

    if foreign_names == ForeignPrivateNames::Hidden {
        let principal = &permissions.user.principal;
        let keys = stored.private_keys.iter();
        hidden.extend(
            keys.filter(|key| stored.is_private_to_another(key, principal))
                .cloned(),
        );
    }

    for source in catalog.sources() {
        if !permissions.allows(Operation::Describe, Resource::topic(&source.topic)) {
            hidden.insert(format!("source/{}", source.name));
        }
    }

    // A view reveals the columns of its inputs, and could not be queried without them.
    let hidden_sources = hidden.iter().filter_map(|key| key.strip_prefix("source/"));
    let dependents: Vec<String> = hidden_sources
        .flat_map(|name| catalog.dependents_of(name))
        .collect();
    hidden.extend(dependents.iter().map(|name| format!("source/{name}")));

    hidden
}

/// Returns the visibility of a new declaration with the command topic key `key`. `topics` has the names of all topics.
///
/// # Errors
///
/// Fails if a shared name would differ only in case from another user's, because a quoted name can refer to either.
pub(crate) fn visibility_of_new_name(
    key: &str,
    stored: &StoredState,
    permissions: &Permissions,
    topics: &[String],
) -> Result<Visibility, Error> {
    if permissions.is_administrator() {
        return Ok(Visibility::Shared);
    }

    // A declaration hides the topics of its name, including one that is created later. It is therefore
    // shared only if its creator could replace each of them.
    let lowercase = name_in(key).to_lowercase();
    let other_spellings = topics
        .iter()
        .filter(|topic| topic.eq_ignore_ascii_case(&lowercase));
    for topic in other_spellings.chain([&lowercase]) {
        if !may_replace_topic(permissions, topic) {
            return Ok(Visibility::Private);
        }
    }

    let uppercase_key = key.to_uppercase();
    for other in stored.keys() {
        let is_own = stored.owner(other) == Some(&permissions.user.principal);
        if !is_own && other.to_uppercase() == uppercase_key {
            return Err(name_is_taken(other));
        }
    }

    Ok(Visibility::Shared)
}

fn may_replace_topic(permissions: &Permissions, topic: &str) -> bool {
    let topic = Resource::topic(topic);

    let may_create = permissions.allows(Operation::Create, topic)
        || permissions.allows(Operation::Create, Resource::CLUSTER);
    may_create && permissions.allows(Operation::Delete, topic)
}

/// Returns the error for an attempt to create a name that another user has.
pub(crate) fn name_is_taken(key: &str) -> Error {
    Error::Forbidden(format!(
        "{} already exists, and belongs to another user; use another name, or have an administrator DROP it",
        name_in(key)
    ))
}

/// Returns the name in a command topic key such as `source/RIDES`.
pub(crate) fn name_in(key: &str) -> &str {
    key.split_once('/').map_or(key, |(_, name)| name)
}
