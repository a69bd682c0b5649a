//! Runs the queries on PostgreSQL's system catalogs, which `pgwire` evaluates.

use super::PostgresClient;
use super::system_queries::{is_system_query, reads_system_table};
use crate::datums::pg_type_of;
use crate::error::Error;
use crate::routing::Tokens;
use crate::settings::STATEMENT_TIMEOUT;
use crate::stored_state::StoredQuery;
use fair_share::Reservation;
use parking_lot::Mutex;
use pgwire::{
    Catalog, Column, Datum, FixedMemoryLimit, PgError, PgType, Query, QueryLimits, Relation, View,
};
use sql_batch::batch_name;
use sql_planner::{PlainView, Source, ViewColumn};
use std::sync::Arc;
use std::time::Duration;

/// The time limit of a query on the system catalogs, unless `statement_timeout` is lower.
const MAX_QUERY_TIME: Duration = Duration::from_secs(60);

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

        let relations = self.relations().await;
        let catalog = Arc::new(Catalog::new(
            relations,
            sql_batch::DATABASE,
            sql_batch::VERSION,
        ));
        self.catalog = Some((declared, Arc::clone(&catalog)));
        catalog
    }

    /// Describes the session's streams, tables and views.
    async fn relations(&self) -> Vec<Relation> {
        let queries = self.session.queries().await;

        let mut relations = Vec::new();
        for source in self.session.catalog.sources() {
            let writer = queries.iter().find(|(query, _)| query.into == source.name);
            relations.push(source_relation(source, writer.map(|(query, _)| &**query)));
        }
        relations.extend(
            self.session
                .catalog
                .plain_views()
                .map(|view| view_relation(view)),
        );
        relations
    }

    /// Returns the result columns of a query on the system catalogs, or `None` if the session must run the statement.
    pub(super) async fn system_query_columns(
        &mut self,
        text: &str,
    ) -> Result<Option<Vec<Column>>, Error> {
        let tokens = Tokens::new(text);
        if !is_system_query(&tokens) {
            return Ok(None);
        }

        let catalog = self.catalog().await;
        match Query::new(text, &catalog, &self.catalog_query_limits()?) {
            Ok(query) => {
                let columns = query.columns().into_iter();
                Ok(Some(
                    columns.map(|(name, ty)| Column { name, ty }).collect(),
                ))
            }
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

/// Describes a stream or table. It is a view if it has a `writer`, the persistent query that writes to it.
fn source_relation(source: &Source, writer: Option<&StoredQuery>) -> Relation {
    // The record key of a windowed table includes the window, which is not one of the table's columns. As in
    // PostgreSQL, a materialized view has no primary key.
    let has_primary_key = source.is_table && !source.is_view && source.windowing().is_none();
    let keys = source.fields().filter(|(.., is_key)| *is_key).count();

    let view = match writer {
        Some(query) => Some(View {
            definition: query.statement.clone(),
            is_materialized: source.is_view,
            inputs: query.reads.iter().map(|name| batch_name(name)).collect(),
        }),
        None if source.is_view => Some(View {
            definition: String::new(),
            is_materialized: true,
            inputs: Vec::new(),
        }),
        None => None,
    };

    Relation {
        name: batch_name(&source.name),
        columns: source_columns(source),
        keys: if has_primary_key { keys } else { 0 },
        view,
    }
}

/// Returns the columns of a materialized view as its query has them, and otherwise the declared ones.
fn source_columns(source: &Source) -> Vec<(String, PgType)> {
    let Some(columns) = source.view_columns() else {
        let declared = source.fields();
        return declared
            .map(|(name, ty, _)| (batch_name(name), pg_type_of(&sql_batch::arrow_type(ty))))
            .collect();
    };

    // A type from a later version must not make the whole catalog unreadable. Querying that view reports the error.
    let type_of = |column: &ViewColumn| {
        let exact_type = column.exact_type.parse();
        exact_type.map_or(PgType::UNKNOWN, |ty| pg_type_of(&ty))
    };
    columns
        .iter()
        .map(|column| (column.name.clone(), type_of(column)))
        .collect()
}

fn view_relation(view: &PlainView) -> Relation {
    let mut columns = Vec::new();
    for column in &view.columns {
        let ty = PgType::from_name(&column.type_name).unwrap_or(PgType::TEXT);
        columns.push((batch_name(&column.name), ty));
    }

    let inputs = view.inputs.iter().map(|input| batch_name(&input.name));
    Relation {
        name: batch_name(&view.name),
        columns,
        keys: 0,
        view: Some(View {
            definition: view.query.clone(),
            is_materialized: false,
            inputs: inputs.collect(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::{Tokens, reads_system_table};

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
}
