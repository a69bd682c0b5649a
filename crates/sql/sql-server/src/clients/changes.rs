//! Decides which changes a Postgres client can make in its current state.
//!
//! No change can be rolled back, so changes are rejected in a transaction block. The exceptions are the statements on
//! views, which tools such as dbt always send in one. They take effect immediately, and `ROLLBACK` then fails.

use super::PostgresClient;
use super::query_execution::needs_service;
use crate::error::Error;
use crate::routing::Tokens;

/// The materializations that dbt can use.
const DBT_ADVICE: &str = "in dbt, use the view and materialized_view materializations instead of tables, incremental \
                          models, snapshots and seeds";

/// Rejects the statements for PostgreSQL's objects that do not exist here.
pub(super) fn check_object_is_supported(tokens: &Tokens<'_>) -> Result<(), Error> {
    let starts_with = |phrases: &[&str]| tokens.clone().eat_any(phrases);

    let message = if starts_with(&["CREATE SCHEMA", "DROP SCHEMA", "ALTER SCHEMA"]) {
        "schemas cannot be created or changed; use the schema public".to_owned()
    } else if starts_with(&["CREATE INDEX", "CREATE UNIQUE INDEX", "DROP INDEX"]) {
        "indexes are not supported".to_owned()
    } else if starts_with(&["COMMENT ON"]) {
        "COMMENT is not supported; in dbt, disable persist_docs".to_owned()
    } else if starts_with(&["CREATE TEMPORARY", "CREATE TEMP", "CREATE UNLOGGED"]) {
        format!("temporary and unlogged objects are not supported; {DBT_ADVICE}")
    } else {
        return Ok(());
    };

    Err(Error::query("0A000", message))
}

/// Returns whether a statement creates, drops or renames a view, or renames another relation.
fn is_allowed_in_transaction(tokens: &Tokens<'_>) -> bool {
    let mut rest = tokens.clone();

    if rest.eat("ALTER") {
        return rest.contains("RENAME TO");
    }
    rest.eat_any(&["CREATE OR REPLACE", "CREATE", "DROP"])
        && rest.eat_any(&["VIEW", "MATERIALIZED VIEW"])
        && !rest.contains("DELETE TOPIC")
}

/// Returns the error of a `ROLLBACK` that comes after changes. `outcome` describes what the statement did instead.
pub(super) fn cannot_roll_back(change_count: usize, outcome: &str) -> Error {
    let message = format!(
        "ROLLBACK cannot undo statements on views, which take effect immediately ({change_count} of them remain in \
         effect); {outcome}"
    );
    Error::query("0A000", message)
}

impl PostgresClient {
    /// Checks that the session can run a statement that changes records or declarations.
    pub(super) fn check_change_allowed(&self, tokens: &Tokens<'_>) -> Result<(), Error> {
        if self.session.catalog_version().is_none() {
            return Err(needs_service());
        }
        if self.settings.get("default_transaction_read_only") == Some("on") {
            let message = "cannot make changes in a read-only session";
            return Err(Error::query("25006", message));
        }

        let Some(transaction) = &self.transaction else {
            return Ok(());
        };
        if transaction.is_read_only {
            let message = "cannot make changes in a read-only transaction";
            return Err(Error::query("25006", message));
        }
        if is_allowed_in_transaction(tokens) {
            return Ok(());
        }

        let mut message = "this statement cannot run inside a transaction block, because it cannot be rolled back; \
                           end the transaction, or enable autocommit"
            .to_owned();
        if tokens.clone().eat_any(&["CREATE TABLE", "DROP TABLE"]) {
            message += &format!("; {DBT_ADVICE}");
        }
        Err(Error::query("25001", message))
    }
}
