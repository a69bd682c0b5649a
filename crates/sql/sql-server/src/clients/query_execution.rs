//! Runs queries from Postgres clients. A query runs in Thalweg's SQL engine if possible. Otherwise, the rows that it
//! needs are read from topics and the query is evaluated in the Postgres dialect.

use super::{PostgresClient, StatementError};
use crate::error::Error;
use crate::query_feed::RowSink;
use pgwire::{Catalog, Column, Datum, PgType, Query, Relation, RelationScan};
use sql_planner::{Source, StatementOutcome, TransientQuery, Type, Value};
use std::rc::Rc;
use std::sync::Arc;

/// Maximum result size. Results are buffered in memory until they are sent.
const ROWS_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Estimated memory overhead of a value, in addition to its text.
const VALUE_BYTES: usize = 32;

/// A result set.
pub(super) struct ResultSet {
    pub(super) columns: Vec<Column>,
    pub(super) rows: Vec<Vec<Datum>>,
    /// The command tag that completes the response.
    pub(super) tag: &'static str,
}

/// Lowercases an all-uppercase name, because Postgres clients expect unquoted identifiers in lowercase.
fn to_postgres_case(name: &str) -> String {
    if name.chars().any(char::is_lowercase) { name.to_owned() } else { name.to_lowercase() }
}

pub(super) fn pg_type_of(ty: &Type) -> PgType {
    match ty {
        Type::Boolean => PgType::BOOL,
        Type::Int => PgType::INT4,
        Type::BigInt => PgType::INT8,
        Type::Double => PgType::FLOAT8,
        Type::Decimal(..) => PgType::NUMERIC,
        Type::Bytes => PgType::BYTEA,
        Type::Date => PgType::DATE,
        Type::Time => PgType::TIME,
        // Map to `timestamptz`, because a Thalweg SQL timestamp is an absolute instant rather than a local time.
        Type::Timestamp => PgType::TIMESTAMPTZ,
        Type::Array(_) | Type::Map(..) | Type::Struct(_) => PgType::JSON,
        Type::String | Type::Null => PgType::TEXT,
    }
}

pub(super) fn to_datum(value: &Value, ty: &Type) -> Datum {
    match value {
        Value::Null => Datum::Null,
        Value::Boolean(value) => Datum::Bool(*value),
        Value::Int(number) => Datum::Int(i64::from(*number)),
        Value::BigInt(number) => Datum::Int(*number),
        Value::Double(number) => Datum::Float(*number),
        Value::Decimal(_) => Datum::parse_numeric(&sql_planner::to_text(value, ty)).unwrap_or_default(),
        Value::Text(text) => Datum::Text(Arc::clone(text)),
        Value::Bytes(bytes) => Datum::Bytes(Arc::clone(bytes)),
        Value::Date(days) => Datum::Date(*days),
        Value::Time(millis) => Datum::Time(i64::from(*millis) * 1000),
        Value::Timestamp(millis) => Datum::Timestamp(millis.saturating_mul(1000)),
        Value::Array(_) | Value::Map(_) | Value::Struct(_) => Datum::text(sql_planner::to_json(value, ty)),
    }
}

/// Collects the rows of a query.
struct RowCollector<'a> {
    types: &'a [(String, Type)],
    /// The Postgres types to which the column values are converted. If `None`, the columns keep their own types.
    target_types: Option<Vec<PgType>>,
    rows: Vec<Vec<Datum>>,
    bytes: usize,
}

impl RowSink for RowCollector<'_> {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        let value = |(at, (value, (_, ty))): (usize, (&Value, &(String, Type)))| {
            let value = to_datum(value, ty);
            match &self.target_types {
                Some(target_types) if target_types[at] != pg_type_of(ty) => {
                    value.try_convert(target_types[at]).unwrap_or(value)
                }
                _ => value,
            }
        };
        let row: Vec<Datum> = row.iter().zip(self.types).enumerate().map(value).collect();
        self.bytes += row.iter().map(|value| VALUE_BYTES + value.byte_len()).sum::<usize>();
        self.rows.push(row);
        if self.bytes > ROWS_BYTES_MAX {
            return Err(Error::other("the result exceeds 512 MiB; add LIMIT or a WHERE condition"));
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn row_count(&self) -> usize {
        self.rows.len()
    }
}

/// How a query is executed.
enum QueryExecution {
    /// The query runs in Thalweg's SQL engine and returns the given columns.
    SqlEngine(Arc<TransientQuery>, Vec<Column>),
    /// The query has no `FROM` clause and is already evaluated.
    Row(ResultSet),
    /// The query is evaluated in the Postgres dialect against the given catalog.
    Postgres(Query, Rc<Catalog>),
}

/// The version of the stream and table declarations that a session sees, used to detect that the cached Postgres
/// catalog is stale.
#[derive(PartialEq)]
pub(super) enum CatalogVersion {
    /// The version number of the stream and table declarations that the session got from the SQL engine.
    Engine(u64),
    /// The `CREATE` statements of the session's streams and tables. They serve as the version when this process does
    /// not run a SQL engine.
    Local(Vec<String>),
}

impl PostgresClient {
    /// Returns the Postgres catalog for the current declarations.
    async fn catalog(&mut self) -> Rc<Catalog> {
        let declared = match self.session.catalog_version() {
            Some(version) => CatalogVersion::Engine(version),
            None => CatalogVersion::Local(
                self.session.catalog.sources().map(|source| source.to_create_statement()).collect(),
            ),
        };
        if let Some((known, catalog)) = &self.catalog
            && *known == declared
        {
            return Rc::clone(catalog);
        }
        let views = self.session.queries().await;
        let relation = |source: &Arc<Source>| {
            let view = views.iter().find(|(query, _)| query.into == source.name);
            let fields: Vec<(&str, &Type, bool)> = source.fields().collect();
            Relation {
                name: to_postgres_case(&source.name),
                columns: fields.iter().map(|(name, ty, _)| (to_postgres_case(name), pg_type_of(ty))).collect(),
                // Report no primary key for a windowed table, because its record key includes the window, which is not
                // one of the table's columns.
                keys: match source.is_table && source.windowing().is_none() {
                    true => fields.iter().filter(|(.., is_key)| *is_key).count(),
                    false => 0,
                },
                view: view.map(|(query, _)| query.statement.clone()),
            }
        };
        let relations = self.session.catalog.sources().map(relation).collect();
        let version = format!("PostgreSQL {} (Thalweg {})", pgwire::SERVER_VERSION, env!("CARGO_PKG_VERSION"));
        let catalog = Rc::new(Catalog::new(relations, "thalweg", &version));
        self.catalog = Some((declared, Rc::clone(&catalog)));
        catalog
    }

    async fn choose_execution(&mut self, text: &str) -> Result<QueryExecution, StatementError> {
        self.session.refresh_catalog().await;
        let catalog = self.catalog().await;
        let query = match Query::new(text, &catalog) {
            Ok(query) if query.scans().is_empty() || text.contains('"') => {
                return Ok(QueryExecution::Postgres(query, catalog));
            }
            // If the query failed to compile in the Postgres dialect, return the error, unless it is a syntax error
            // (42601) or an unknown table (42P01). In those two cases the query may still succeed in Thalweg's SQL,
            // which has a different grammar and can read undeclared topics.
            Err(err) if !matches!(err.code, "42601" | "42P01") => return Err(err.into()),
            other => other,
        };
        // If the query also compiles in the Postgres dialect, use the column names and types from that dialect, so that
        // the client sees what Postgres would return.
        let theirs = query.as_ref().map(Query::columns).unwrap_or_default();
        let named = |columns: &[(String, Type)]| match theirs.len() == columns.len() {
            true => theirs.iter().map(|(name, kind)| Column { name: name.clone(), ty: *kind }).collect(),
            false => {
                columns.iter().map(|(name, ty)| Column { name: to_postgres_case(name), ty: pg_type_of(ty) }).collect()
            }
        };
        match (self.session.execute(text).await, query) {
            (Ok(StatementOutcome::RunTransientQuery(transient)), _) if transient.is_push => {
                Err(Error::other("EMIT CHANGES never ends, so the client would wait forever; remove it").into())
            }
            (Ok(StatementOutcome::RunTransientQuery(transient)), _) => {
                let columns = named(&transient.columns);
                Ok(QueryExecution::SqlEngine(transient, columns))
            }
            (Ok(StatementOutcome::Row { columns, row }), _) => {
                let row = row.iter().zip(&columns).map(|(value, (_, ty))| to_datum(value, ty)).collect();
                Ok(QueryExecution::Row(ResultSet { columns: named(&columns), rows: vec![row], tag: "SELECT" }))
            }
            (_, Ok(query)) => Ok(QueryExecution::Postgres(query, catalog)),
            (Err(error), Err(err)) => Err(if err.code == "42P01" { err.into() } else { error.into() }),
            (Ok(_), Err(err)) => Err(err.into()),
        }
    }

    /// Returns a query's result columns.
    pub(super) async fn result_columns(&mut self, text: &str) -> Result<Vec<Column>, StatementError> {
        Ok(match self.choose_execution(text).await? {
            QueryExecution::SqlEngine(_, columns) => columns,
            QueryExecution::Row(table) => table.columns,
            QueryExecution::Postgres(query, _) => {
                query.columns().into_iter().map(|(name, ty)| Column { name, ty }).collect()
            }
        })
    }

    /// Infers the types of a query's parameters from the expressions they are compared with.
    pub(super) async fn infer_parameter_types(&mut self, text: &str, kinds: &[PgType]) -> Vec<PgType> {
        let known = kinds.iter().map(|kind| if kind.0 == 0 { PgType::TEXT } else { *kind }).collect();
        if kinds.iter().all(|kind| kind.0 != 0) {
            return known;
        }
        let catalog = self.catalog().await;
        Query::infer_parameter_types(text, kinds, &catalog).unwrap_or(known)
    }

    /// Runs a query and returns its rows.
    pub(super) async fn run_query(&mut self, text: &str) -> Result<ResultSet, StatementError> {
        match self.choose_execution(text).await? {
            QueryExecution::Row(table) => Ok(table),
            QueryExecution::SqlEngine(transient, columns) => {
                let target_types = Some(columns.iter().map(|column| column.ty).collect());
                let mut rows = RowCollector { types: &transient.columns, target_types, rows: Vec::new(), bytes: 0 };
                self.session.run_query(&transient, &mut rows).await?;
                let rows = rows.rows;
                Ok(ResultSet { columns, rows, tag: "SELECT" })
            }
            QueryExecution::Postgres(query, catalog) => {
                let (mut scans, mut bytes) = (Vec::new(), 0);
                for scan in query.scans() {
                    scans.push(self.scan(scan, &catalog, &mut bytes).await?);
                }
                let rows = query.run(&catalog, scans)?;
                let columns = query.columns().into_iter().map(|(name, ty)| Column { name, ty }).collect();
                Ok(ResultSet { columns, rows, tag: "SELECT" })
            }
        }
    }

    /// Reads the rows of a stream or table for a query in the Postgres dialect. Adds their size to `bytes`.
    async fn scan(
        &mut self,
        scan: &RelationScan,
        catalog: &Catalog,
        bytes: &mut usize,
    ) -> Result<Vec<Vec<Datum>>, StatementError> {
        let name = catalog.relation_name(scan);
        let source = self.session.catalog.sources().find(|source| to_postgres_case(&source.name) == name).cloned();
        let source = source.ok_or_else(|| Error::other(format!("{name} has been dropped")))?;
        let quoted = |name: &str| format!("`{}`", name.replace('`', "``"));
        let fields: Vec<String> = source.fields().map(|(name, ..)| quoted(name)).collect();
        let condition = |(column, operator, value): &(usize, &str, Datum)| {
            format!("{} {operator} {}", fields[*column], value.to_literal())
        };
        let conditions: Vec<String> = scan.conditions.iter().map(condition).collect();
        let mut text = format!("SELECT {} FROM {}", fields.join(", "), quoted(&source.name));
        if !conditions.is_empty() {
            text.push_str(&format!(" WHERE {}", conditions.join(" AND ")));
        }
        if let Some(limit) = scan.limit {
            text.push_str(&format!(" LIMIT {limit}"));
        }
        let StatementOutcome::RunTransientQuery(transient) = self.session.execute(&text).await? else {
            return Err(Error::other("internal error: SELECT did not return a result set").into());
        };
        let mut rows = RowCollector { types: &transient.columns, target_types: None, rows: Vec::new(), bytes: *bytes };
        self.session.run_query(&transient, &mut rows).await?;
        *bytes = rows.bytes;
        Ok(rows.rows)
    }
}
