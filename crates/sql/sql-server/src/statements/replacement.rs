//! Chooses the layout version of a statement before it is planned, because the version decides the result's columns.

use crate::error::Error;
use crate::routing::Tokens;
use crate::stored_state::StoredState;
use sql_planner::{LayoutVersion, ScriptTokenKind};

/// Returns the version of the stored query that `statement` replaces, or else the latest one.
pub(super) fn layout_version(
    stored: &StoredState,
    statement: &str,
) -> Result<LayoutVersion, Error> {
    let Some(name) = replaced_name(statement) else {
        return Ok(LayoutVersion::LATEST);
    };

    let mut queries = stored.queries.values();
    match queries.find(|query| query.creates_output(&name)) {
        Some(replaced) => replaced.layout_version(),
        None => Ok(LayoutVersion::LATEST),
    }
}

/// Returns the catalog's spelling of the name in `CREATE OR REPLACE STREAM` or `CREATE OR REPLACE TABLE`.
fn replaced_name(statement: &str) -> Option<String> {
    let mut tokens = Tokens::new(statement);
    if !tokens.eat_any(&["CREATE OR REPLACE STREAM", "CREATE OR REPLACE TABLE"]) {
        return None;
    }

    let name = tokens.advance()?;
    Some(if name.kind == ScriptTokenKind::QuotedName {
        name.unquoted()
    } else {
        name.text.to_uppercase()
    })
}

#[cfg(test)]
mod tests {
    use super::{LayoutVersion, StoredState, layout_version};
    use sql_planner::TestRegistry;
    use std::sync::Arc;

    #[test]
    fn only_a_replacement_inherits_the_layout_version() {
        let query = serde_json::json!({
            "id": "CTAS_O_1", "statement": "", "into": "O", "topic": "O", "reads": [], "application": "",
            "begun_ms": 0, "is_paused": false, "declarations": [], "settings": {}, "layout": "", "layout_version": 3,
        });
        let mut stored = StoredState::new(Arc::new(TestRegistry::default()));
        stored.apply(b"query/CTAS_O_1", Some(query.to_string().as_bytes()));

        for (start, expected) in [
            ("create or replace table o", LayoutVersion::ValueSets),
            (
                "/* again */ CREATE OR REPLACE TABLE `O`",
                LayoutVersion::ValueSets,
            ),
            ("CREATE OR REPLACE TABLE `o`", LayoutVersion::LATEST),
            ("CREATE TABLE p", LayoutVersion::LATEST),
        ] {
            let statement = format!("{start} AS SELECT g, SUM(n) FROM o GROUP BY g");
            let version = layout_version(&stored, &statement).unwrap();
            assert_eq!(version, expected, "{start}");
        }
    }
}
