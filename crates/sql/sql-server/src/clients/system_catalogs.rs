//! Recognizes and runs the queries on PostgreSQL's system catalogs, which `pgwire` evaluates.

use super::PostgresClient;
use super::datums::pg_type_of;
use crate::error::Error;
use crate::routing::Tokens;
use crate::settings::STATEMENT_TIMEOUT;
use fair_share::Reservation;
use parking_lot::Mutex;
use pgwire::{Catalog, Column, Datum, FixedMemoryLimit, PgError, Query, QueryLimits, Relation};
use sql_batch::batch_name;
use sql_planner::{ScriptToken, ScriptTokenKind, Source};
use std::sync::Arc;
use std::time::Duration;

/// The system information functions and OID types whose names start with neither `pg_` nor `has_`.
const SYSTEM_NAMES: [&str; 23] = [
    "col_description",
    "current_catalog",
    "current_database",
    "current_role",
    "current_schema",
    "current_schemas",
    "current_setting",
    "current_user",
    "format_type",
    "information_schema",
    "obj_description",
    "oid",
    "parse_ident",
    "regclass",
    "regnamespace",
    "regproc",
    "regtype",
    "session_user",
    "set_config",
    "to_regclass",
    "to_regtype",
    "user",
    "version",
];

/// The time limit of a query on the system catalogs, unless `statement_timeout` is lower.
const MAX_QUERY_TIME: Duration = Duration::from_secs(60);

fn name_of(token: &ScriptToken<'_>) -> Option<String> {
    matches!(
        token.kind,
        ScriptTokenKind::Word | ScriptTokenKind::QuotedName
    )
    .then(|| token.unquoted().to_lowercase())
}

/// Returns whether a query may use the system catalogs or system information functions.
pub(super) fn mentions_system_names(tokens: &Tokens<'_>) -> bool {
    let is_system = |name: String| {
        name.starts_with("pg_") || name.starts_with("has_") || SYSTEM_NAMES.contains(&name.as_str())
    };
    tokens.is_query() && tokens.rest().iter().filter_map(name_of).any(is_system)
}

/// Returns whether a query reads a table of the system catalogs.
fn reads_system_table(tokens: &Tokens<'_>) -> bool {
    tokens.rest().windows(2).any(|pair| {
        let follows_from = ["FROM", "JOIN", ",", "."]
            .iter()
            .any(|word| pair[0].is(word));
        follows_from
            && name_of(&pair[1])
                .is_some_and(|name| name == "information_schema" || pgwire::is_system_table(&name))
    })
}

/// Identifies the declarations from which the cached Postgres catalog was built.
#[derive(PartialEq)]
pub(super) enum CatalogVersion {
    /// The version number of the stream and table declarations that the session got from the SQL engine.
    Engine(u64),
    /// The `CREATE` statements of the session's streams and tables. They serve as the version when this process does
    /// not run a SQL engine.
    Local(Vec<String>),
}

/// Applies `statement_memory_limit`, the user's memory budget and interrupts to a query on the system catalogs.
pub(super) struct CatalogQueryLimits {
    statement_limit: FixedMemoryLimit,
    memory: Mutex<Reservation>,
}

impl QueryLimits for CatalogQueryLimits {
    fn reserve_memory(&self, bytes: usize) -> Result<(), PgError> {
        self.statement_limit.reserve_memory(bytes)?;

        self.memory
            .lock()
            .try_resize(bytes)
            .map_err(|exhausted| PgError {
                code: "53200",
                message: sql_batch::shared_memory_message(exhausted),
            })
    }

    fn is_canceled(&self) -> bool {
        sql_planner::is_interrupted()
    }
}

impl PostgresClient {
    pub(super) fn catalog_query_limits(&self) -> Result<CatalogQueryLimits, Error> {
        Ok(CatalogQueryLimits {
            statement_limit: FixedMemoryLimit(self.session.memory_limit_bytes()?),
            memory: Mutex::new(self.session.memory_reservation()),
        })
    }

    /// Returns the Postgres catalog for the current declarations.
    pub(super) async fn catalog(&mut self) -> Arc<Catalog> {
        self.session.refresh_catalog().await;
        let declared = match self.session.catalog_version() {
            Some(version) => CatalogVersion::Engine(version),
            None => CatalogVersion::Local(
                self.session
                    .catalog
                    .sources()
                    .map(|source| source.to_create_statement())
                    .collect(),
            ),
        };
        if let Some((known, catalog)) = &self.catalog
            && *known == declared
        {
            return Arc::clone(catalog);
        }
        let views = self.session.queries().await;
        let relation = |source: &Arc<Source>| {
            let view = views.iter().find(|(query, _)| query.into == source.name);
            let columns = source
                .fields()
                .map(|(name, ty, _)| (batch_name(name), pg_type_of(&sql_batch::arrow_type(ty))));
            Relation {
                name: batch_name(&source.name),
                columns: columns.collect(),
                // Report no primary key for a windowed table, because its record key includes the window, which is not
                // one of the table's columns.
                keys: match source.is_table && source.windowing().is_none() {
                    true => source.fields().filter(|(.., is_key)| *is_key).count(),
                    false => 0,
                },
                view: view.map(|(query, _)| query.statement.clone()),
            }
        };
        let relations = self.session.catalog.sources().map(relation).collect();
        let catalog = Arc::new(Catalog::new(
            relations,
            sql_batch::DATABASE,
            sql_batch::VERSION,
        ));
        self.catalog = Some((declared, Arc::clone(&catalog)));
        catalog
    }

    /// Returns the result columns of a query on the system catalogs, or `None` if the session must run the statement.
    pub(super) async fn system_query_columns(
        &mut self,
        text: &str,
    ) -> Result<Option<Vec<Column>>, Error> {
        let tokens = Tokens::new(text);
        if !mentions_system_names(&tokens) {
            return Ok(None);
        }
        let catalog = self.catalog().await;
        match Query::new(text, &catalog, &self.catalog_query_limits()?) {
            Ok(query) => Ok(Some(
                query
                    .columns()
                    .into_iter()
                    .map(|(name, ty)| Column { name, ty })
                    .collect(),
            )),
            Err(error) if reads_system_table(&tokens) => Err(error.into()),
            // The name belongs to a user's column or table, or the query needs the functions of bounded queries.
            Err(_) => Ok(None),
        }
    }

    /// Runs a query on the system catalogs.
    pub(super) async fn run_system_query(&mut self, text: &str) -> Result<Vec<Vec<Datum>>, Error> {
        let catalog = self.catalog().await;
        let limits = self.catalog_query_limits()?;
        let deadline = self.session.deadline()?.at_most(MAX_QUERY_TIME);

        let mut settings = self.settings.clone();
        settings.report_statement_timeout(self.session.limit_value(STATEMENT_TIMEOUT));

        let evaluate = async {
            Ok(Query::new(text, &catalog, &limits)?.run(&catalog, &mut settings, &limits)?)
        };
        let rows = deadline.run(evaluate).await?;
        self.settings = settings;

        // The rows count as those of a cursor until they have been sent, because the client may not read them.
        let row_bytes = |row: &Vec<Datum>| {
            size_of_val(row) + row.iter().map(Datum::memory_bytes).sum::<usize>()
        };
        self.wire.hold_rows(rows.iter().map(row_bytes).sum())?;

        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::{Tokens, mentions_system_names, reads_system_table};

    #[test]
    fn version_function_agrees_with_the_server_version_setting() {
        assert!(sql_batch::VERSION.starts_with(&format!("PostgreSQL {} ", pgwire::SERVER_VERSION)));
    }

    /// A query goes to the session if the evaluator rejects it and it reads no system table.
    #[test]
    fn system_functions_with_other_functions_are_left_to_the_session() {
        let catalog = super::Catalog::new(Vec::new(), sql_batch::DATABASE, sql_batch::VERSION);
        for text in [
            "SELECT now(), version()",
            "SELECT now(), pg_catalog.version(), current_catalog",
        ] {
            assert!(
                super::Query::new(text, &catalog, &super::FixedMemoryLimit(1 << 20)).is_err()
                    && !reads_system_table(&Tokens::new(text)),
                "{text}"
            );
        }
    }

    #[test]
    fn system_names_are_found_outside_strings() {
        for (text, expected) in [
            (
                "SELECT * FROM \"rides\" WHERE area = 'pg_class'",
                (false, false),
            ),
            ("select pg_catalog.version()", (true, false)),
            ("SELECT pg_type FROM rides", (true, false)),
            (
                "SELECT 1 FROM rides JOIN pg_catalog.pg_class ON true",
                (true, true),
            ),
            ("SELECT * FROM information_schema.tables", (true, true)),
        ] {
            let tokens = Tokens::new(text);
            assert_eq!(
                (mentions_system_names(&tokens), reads_system_table(&tokens)),
                expected,
                "{text}"
            );
        }
    }
}
