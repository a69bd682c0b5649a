//! Creates plain views. The query of a new view is planned, but not run, to find its columns and inputs.

use crate::datums::pg_type_of;
use crate::error::Error;
use crate::permissions::Permissions;
use crate::routing::Tokens;
use sql_batch::{BatchEngine, StatementContext};
use sql_planner::{Catalog, PlainViewColumn, ViewDefinition};

/// Adds a view to `catalog`, from which `context` must have been built. Returns a status message.
///
/// # Errors
///
/// Fails if the query is invalid, if the user may not read its topics, or if the catalog rejects the view.
pub(crate) async fn create_plain_view(
    catalog: &mut Catalog,
    definition: ViewDefinition,
    engine: &BatchEngine,
    context: StatementContext,
    permissions: Option<&Permissions>,
) -> Result<String, Error> {
    let tokens = Tokens::new(&definition.query);
    if !tokens.is_query() || !tokens.is_bounded_query() {
        let message = "a view must be defined by a query that ends, such as SELECT without EMIT";
        return Err(Error::query("42P17", message));
    }

    let query = match engine.plan(&definition.query, context).await {
        Ok(query) => query,
        // The columns that are inferred from a topic change with its records, but those of a view must not.
        Err(error) if error.missing_table.is_some() => {
            let fix = "to use a topic in a view, declare it with CREATE STREAM or CREATE TABLE";
            return Err(Error::query(error.sqlstate, format!("{error}; {fix}")));
        }
        Err(error) => return Err(error.into()),
    };

    if !query.parameter_types().is_empty() {
        return Err(Error::query("42P02", "a view cannot have parameters"));
    }
    if let Some(permissions) = permissions {
        permissions.require_read(&query.topics())?;
    }

    let mut columns = Vec::new();
    for column in query.columns() {
        columns.push(PlainViewColumn {
            name: column.stored_name.clone(),
            type_name: pg_type_of(&column.data_type).name(),
        });
    }

    Ok(catalog.create_plain_view(definition, columns, query.inputs().to_vec())?)
}
