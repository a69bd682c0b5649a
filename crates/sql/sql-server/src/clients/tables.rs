//! Runs queries from Postgres clients: with Thalweg's SQL where possible, otherwise in the Postgres dialect over rows
//! scanned from topics.

use super::{Client, Refused};
use crate::error::Error;
use crate::feed::Sink;
use pgwire::{Catalog, Column, Datum, Kind, Query, Relation, Scan};
use sql_planner::{Answer, Outcome, Source, Type, Value};
use std::rc::Rc;
use std::sync::Arc;

/// Maximum result size. Results are buffered in memory until they are sent.
const ROWS_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Estimated memory overhead of a value, in addition to its text.
const VALUE_BYTES: usize = 32;

/// A result set.
pub(super) struct Table {
    pub(super) columns: Vec<Column>,
    pub(super) rows: Vec<Vec<Datum>>,
    /// The command tag that completes the response.
    pub(super) tag: &'static str,
}

/// Lowercases an all-uppercase name, because Postgres clients expect unquoted identifiers in lowercase.
fn small(name: &str) -> String {
    if name.chars().any(char::is_lowercase) { name.to_owned() } else { name.to_lowercase() }
}

pub(super) fn kind_of(of: &Type) -> Kind {
    match of {
        Type::Boolean => Kind::BOOL,
        Type::Int => Kind::INT4,
        Type::BigInt => Kind::INT8,
        Type::Double => Kind::FLOAT8,
        Type::Decimal(..) => Kind::NUMERIC,
        Type::Bytes => Kind::BYTEA,
        Type::Date => Kind::DATE,
        Type::Time => Kind::TIME,
        // A timestamp is an instant, not a local time.
        Type::Timestamp => Kind::TIMESTAMPTZ,
        Type::Array(_) | Type::Map(..) | Type::Struct(_) => Kind::JSON,
        Type::String | Type::Null => Kind::TEXT,
    }
}

pub(super) fn value_of(value: &Value, of: &Type) -> Datum {
    match value {
        Value::Null => Datum::Null,
        Value::Boolean(value) => Datum::Bool(*value),
        Value::Int(number) => Datum::Int(i64::from(*number)),
        Value::BigInt(number) => Datum::Int(*number),
        Value::Double(number) => Datum::Float(*number),
        Value::Decimal(_) => Datum::numeric(&sql_planner::to_text(value, of)).unwrap_or_default(),
        Value::Text(text) => Datum::Text(Arc::clone(text)),
        Value::Bytes(bytes) => Datum::Bytes(Arc::clone(bytes)),
        Value::Date(days) => Datum::Date(*days),
        Value::Time(millis) => Datum::Time(i64::from(*millis) * 1000),
        Value::Timestamp(millis) => Datum::Timestamp(millis.saturating_mul(1000)),
        Value::Array(_) | Value::Map(_) | Value::Struct(_) => Datum::text(sql_planner::to_json(value, of)),
    }
}

/// Collects the rows of a query.
struct Rows<'a> {
    types: &'a [(String, Type)],
    /// The Postgres types to convert to. If `None`, the columns keep their own types.
    wanted: Option<Vec<Kind>>,
    rows: Vec<Vec<Datum>>,
    bytes: usize,
}

impl Sink for Rows<'_> {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        let value = |(at, (value, (_, of))): (usize, (&Value, &(String, Type)))| {
            let value = value_of(value, of);
            match &self.wanted {
                Some(wanted) if wanted[at] != kind_of(of) => value.converted(wanted[at]).unwrap_or(value),
                _ => value,
            }
        };
        let row: Vec<Datum> = row.iter().zip(self.types).enumerate().map(value).collect();
        self.bytes += row.iter().map(|value| VALUE_BYTES + value.text_bytes()).sum::<usize>();
        self.rows.push(row);
        if self.bytes > ROWS_BYTES_MAX {
            return Err(Error::said("the result exceeds 512 MiB; add LIMIT or a WHERE condition"));
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn count(&self) -> usize {
        self.rows.len()
    }
}

/// How a query is executed.
enum QueryExecution {
    /// With Thalweg's SQL, returning these columns.
    Ours(Arc<Answer>, Vec<Column>),
    /// The query has no `FROM` clause and is already evaluated.
    Row(Table),
    /// In the Postgres dialect.
    Postgres(Query, Rc<Catalog>),
}

/// Identifies a session's current declarations, to detect when the cached catalog is stale.
#[derive(PartialEq)]
pub(super) enum Declared {
    /// The version number of the engine's declarations.
    Kept(u64),
    /// The declaration statements, in a process that has no engine.
    Here(Vec<String>),
}

impl Client {
    /// Returns the Postgres catalog for the current declarations.
    async fn catalog(&mut self) -> Rc<Catalog> {
        let declared = match self.session.version() {
            Some(version) => Declared::Kept(version),
            None => Declared::Here(self.session.catalog.sources().map(|source| source.declaration()).collect()),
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
                name: small(&source.name),
                columns: fields.iter().map(|(name, of, _)| (small(name), kind_of(of))).collect(),
                // A windowed table has no primary key, because the window is part of the key but not a column.
                keys: match source.is_table && source.windowing().is_none() {
                    true => fields.iter().filter(|(.., is_key)| *is_key).count(),
                    false => 0,
                },
                view: view.map(|(query, _)| query.statement.clone()),
            }
        };
        let relations = self.session.catalog.sources().map(relation).collect();
        let version = format!("PostgreSQL {} (Thalweg {})", pgwire::VERSION, env!("CARGO_PKG_VERSION"));
        let catalog = Rc::new(Catalog::new(relations, "thalweg", &version));
        self.catalog = Some((declared, Rc::clone(&catalog)));
        catalog
    }

    async fn way(&mut self, text: &str) -> Result<QueryExecution, Refused> {
        self.session.refresh().await;
        let catalog = self.catalog().await;
        let query = match Query::new(text, &catalog) {
            Ok(query) if query.scans().is_empty() || text.contains('"') => {
                return Ok(QueryExecution::Postgres(query, catalog));
            }
            // Syntax errors and unknown tables may still be valid in Thalweg's grammar or refer to undeclared topics.
            Err(refusal) if !matches!(refusal.code, "42601" | "42P01") => return Err(refusal.into()),
            other => other,
        };
        // Use the column names and types that Postgres would return.
        let theirs = query.as_ref().map(Query::columns).unwrap_or_default();
        let named = |columns: &[(String, Type)]| match theirs.len() == columns.len() {
            true => theirs.iter().map(|(name, kind)| Column { name: name.clone(), kind: *kind }).collect(),
            false => columns.iter().map(|(name, of)| Column { name: small(name), kind: kind_of(of) }).collect(),
        };
        match (self.session.execute(text).await, query) {
            (Ok(Outcome::Answer(answer)), _) if answer.follows => {
                Err(Error::said("EMIT CHANGES has no end, so the client would wait forever; remove it").into())
            }
            (Ok(Outcome::Answer(answer)), _) => {
                let columns = named(&answer.columns);
                Ok(QueryExecution::Ours(answer, columns))
            }
            (Ok(Outcome::Row { columns, row }), _) => {
                let row = row.iter().zip(&columns).map(|(value, (_, of))| value_of(value, of)).collect();
                Ok(QueryExecution::Row(Table { columns: named(&columns), rows: vec![row], tag: "SELECT" }))
            }
            (_, Ok(query)) => Ok(QueryExecution::Postgres(query, catalog)),
            (Err(error), Err(refusal)) => Err(if refusal.code == "42P01" { refusal.into() } else { error.into() }),
            (Ok(_), Err(refusal)) => Err(refusal.into()),
        }
    }

    /// Returns a query's result columns.
    pub(super) async fn columns(&mut self, text: &str) -> Result<Vec<Column>, Refused> {
        Ok(match self.way(text).await? {
            QueryExecution::Ours(_, columns) => columns,
            QueryExecution::Row(table) => table.columns,
            QueryExecution::Postgres(query, _) => {
                query.columns().into_iter().map(|(name, kind)| Column { name, kind }).collect()
            }
        })
    }

    /// Infers the types of a query's parameters from the expressions they are compared with.
    pub(super) async fn parameters(&mut self, text: &str, kinds: &[Kind]) -> Vec<Kind> {
        let known = kinds.iter().map(|kind| if kind.0 == 0 { Kind::TEXT } else { *kind }).collect();
        if kinds.iter().all(|kind| kind.0 != 0) {
            return known;
        }
        let catalog = self.catalog().await;
        Query::parameters(text, kinds, &catalog).unwrap_or(known)
    }

    /// Runs a query and returns its rows.
    pub(super) async fn table(&mut self, text: &str) -> Result<Table, Refused> {
        match self.way(text).await? {
            QueryExecution::Row(table) => Ok(table),
            QueryExecution::Ours(answer, columns) => {
                let wanted = Some(columns.iter().map(|column| column.kind).collect());
                let mut rows = Rows { types: &answer.columns, wanted, rows: Vec::new(), bytes: 0 };
                self.session.answer(&answer, &mut rows).await?;
                let rows = rows.rows;
                Ok(Table { columns, rows, tag: "SELECT" })
            }
            QueryExecution::Postgres(query, catalog) => {
                let (mut scans, mut bytes) = (Vec::new(), 0);
                for scan in query.scans() {
                    scans.push(self.scan(scan, &catalog, &mut bytes).await?);
                }
                let rows = query.run(&catalog, scans)?;
                let columns = query.columns().into_iter().map(|(name, kind)| Column { name, kind }).collect();
                Ok(Table { columns, rows, tag: "SELECT" })
            }
        }
    }

    /// Reads the rows of a stream or table for a query in the Postgres dialect. Adds their size to `bytes`.
    async fn scan(&mut self, scan: &Scan, catalog: &Catalog, bytes: &mut usize) -> Result<Vec<Vec<Datum>>, Refused> {
        let name = catalog.name_of(scan);
        let source = self.session.catalog.sources().find(|source| small(&source.name) == name).cloned();
        let source = source.ok_or_else(|| Error::said(format!("{name} has been dropped")))?;
        let quoted = |name: &str| format!("`{}`", name.replace('`', "``"));
        let fields: Vec<String> = source.fields().map(|(name, ..)| quoted(name)).collect();
        let condition = |(column, operator, value): &(usize, &str, Datum)| {
            format!("{} {operator} {}", fields[*column], value.literal())
        };
        let conditions: Vec<String> = scan.conditions.iter().map(condition).collect();
        let mut text = format!("SELECT {} FROM {}", fields.join(", "), quoted(&source.name));
        if !conditions.is_empty() {
            text.push_str(&format!(" WHERE {}", conditions.join(" AND ")));
        }
        if let Some(limit) = scan.limit {
            text.push_str(&format!(" LIMIT {limit}"));
        }
        let Outcome::Answer(answer) = self.session.execute(&text).await? else {
            return Err(Error::said("internal error: SELECT did not return a result set").into());
        };
        let mut rows = Rows { types: &answer.columns, wanted: None, rows: Vec::new(), bytes: *bytes };
        self.session.answer(&answer, &mut rows).await?;
        *bytes = rows.bytes;
        Ok(rows.rows)
    }
}
