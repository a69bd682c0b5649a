//! The fast path for lookups by key, which are served from a local copy of the table.
//!
//! Only one shape qualifies: `SELECT * | column, .. FROM table WHERE key = literal [AND key = literal ..] [LIMIT n]`.
//! It has no expressions, so its result cannot differ from DataFusion's. Any doubtful case is left to DataFusion.

use super::Session;
use super::query::Query;
use crate::error::Error;
use crate::routing::Tokens;
use sql_batch::{arrow_type, batch_name};
use sql_planner::{
    Catalog, Headers, LocalQueryRunner, ScriptTokenKind, Source, SourceRecord, StatementOutcome,
    Type, Value,
};
use std::sync::Arc;
use streams::TableRow;

/// Words that do not refer to a column in PostgreSQL, even if a column has that name. Names that start with `CURRENT_`
/// are also excluded.
const SPECIAL_WORDS: [&str; 9] = [
    "ALL",
    "DISTINCT",
    "FALSE",
    "LOCALTIME",
    "LOCALTIMESTAMP",
    "NULL",
    "SESSION_USER",
    "TRUE",
    "USER",
];

struct KeyLookup {
    table: Arc<Source>,
    columns: Vec<(String, Type)>,
    /// The values of the key columns.
    key: Vec<Value>,
}

/// Consumes an unquoted name and returns its stored spelling.
fn eat_plain_name(tokens: &mut Tokens<'_>) -> Option<String> {
    let word = tokens.eat_kind(ScriptTokenKind::Word)?;
    if !word.is_ascii() {
        return None;
    }

    let name = word.to_uppercase();
    let is_special = SPECIAL_WORDS.contains(&name.as_str()) || name.starts_with("CURRENT_");
    if is_special { None } else { Some(name) }
}

/// Consumes a literal of type `ty`. An integer may be quoted, or cast in the way that bound parameters are.
fn eat_literal(tokens: &mut Tokens<'_>, ty: &Type) -> Option<Value> {
    if *ty == Type::String {
        return tokens
            .eat_kind(ScriptTokenKind::Text)
            .map(|text| Value::Text(text.into()));
    }

    let is_cast = tokens.eat("CAST (");
    let digits = tokens
        .eat_kind(ScriptTokenKind::Number)
        .or_else(|| tokens.eat_kind(ScriptTokenKind::Text))?;
    let number: i64 = digits.parse().ok()?;
    if is_cast && !eat_cast_type(tokens, number) {
        return None;
    }

    match ty {
        Type::Int => i32::try_from(number).ok().map(Value::Int),
        Type::BigInt => Some(Value::BigInt(number)),
        _ => None,
    }
}

/// Consumes the end of a `CAST`. Returns false unless its type is an integer type that can hold `number`.
fn eat_cast_type(tokens: &mut Tokens<'_>, number: i64) -> bool {
    if tokens.eat("AS integer )") {
        i32::try_from(number).is_ok()
    } else if tokens.eat("AS smallint )") {
        i16::try_from(number).is_ok()
    } else {
        tokens.eat("AS bigint )")
    }
}

/// Consumes `SELECT * | column, ..` and returns the columns, which must be distinct. Returns no columns for `*`.
fn eat_select_list(tokens: &mut Tokens<'_>) -> Option<Vec<String>> {
    if tokens.eat("SELECT *") {
        return Some(Vec::new());
    }
    if !tokens.eat("SELECT") {
        return None;
    }

    let mut names = Vec::new();
    loop {
        let name = eat_plain_name(tokens)?;
        if names.contains(&name) {
            return None;
        }
        names.push(name);

        if !tokens.eat(",") {
            return Some(names);
        }
    }
}

/// Returns whether the remaining tokens are none, or `LIMIT n` with a positive `n`. A lookup returns at most one row,
/// so only `LIMIT 0` would change the result.
fn is_end_or_positive_limit(mut tokens: Tokens<'_>) -> bool {
    if tokens.eat("LIMIT") {
        let digits = tokens.eat_kind(ScriptTokenKind::Number).unwrap_or_default();
        if !matches!(digits.parse::<u32>(), Ok(1..)) {
            return false;
        }
    }
    tokens.is_at_end()
}

/// Consumes `WHERE key = literal [AND key = literal ..]`, which must name each key column once. Returns the values in
/// the order of `key_columns`.
fn eat_key_conditions(
    tokens: &mut Tokens<'_>,
    key_columns: &[(&str, &Type)],
) -> Option<Vec<Value>> {
    if !tokens.eat("WHERE") {
        return None;
    }

    let mut values = vec![None; key_columns.len()];
    loop {
        let name = eat_plain_name(tokens)?;
        let index = key_columns.iter().position(|(column, _)| *column == name)?;
        if values[index].is_some() || !tokens.eat("=") {
            return None;
        }

        let (_, ty) = key_columns[index];
        values[index] = Some(eat_literal(tokens, ty)?);
        if !tokens.eat("AND") {
            return values.into_iter().collect();
        }
    }
}

/// Returns whether a source is a table that can be looked up by key.
fn supports_lookups(catalog: &Catalog, table: &Source) -> bool {
    // Names with lowercase letters follow other rules, and may clash with uppercase ones.
    let is_plain = table
        .fields()
        .all(|(name, ..)| !name.contains(char::is_lowercase))
        && catalog.source(&table.name.to_lowercase()).is_none();

    is_plain && table.is_table && table.windowing().is_none() && !table.has_headers()
}

/// Returns the stored names of the columns that `*` selects. Returns `None` for a view whose records spell one of them
/// differently, or hold it in another type.
fn visible_columns(table: &Source) -> Option<Vec<String>> {
    let fields: Vec<(&str, &Type, bool)> = table.fields().collect();
    let Some(view_columns) = table.view_columns() else {
        return Some(fields.iter().map(|(name, ..)| (*name).to_owned()).collect());
    };

    let mut names = Vec::new();
    for column in view_columns {
        let (name, ty, _) = fields[column.field];
        if column.name != batch_name(name) || column.exact_type != arrow_type(ty).to_string() {
            return None;
        }
        names.push(name.to_owned());
    }
    Some(names)
}

impl KeyLookup {
    /// Recognizes `SELECT columns FROM table WHERE key = literal [AND ..] [LIMIT n]` on a table that supports lookups.
    fn recognize(catalog: &Catalog, text: &str) -> Option<KeyLookup> {
        let mut tokens = Tokens::new(text);
        let selected = eat_select_list(&mut tokens)?;
        if !tokens.eat("FROM") {
            return None;
        }
        let table = catalog.source(&eat_plain_name(&mut tokens)?)?;
        if !supports_lookups(catalog, table) {
            return None;
        }

        let key_columns: Vec<(&str, &Type)> = table
            .fields()
            .filter(|(.., is_key)| *is_key)
            .map(|(name, ty, _)| (name, ty))
            .collect();
        let key = eat_key_conditions(&mut tokens, &key_columns)?;

        if !is_end_or_positive_limit(tokens) {
            return None;
        }

        let columns = Self::result_columns(table, &key_columns, selected)?;

        Some(KeyLookup {
            table: Arc::clone(table),
            columns,
            key,
        })
    }

    /// Returns the names and types of the `selected` columns, or of all visible ones if none is selected. Returns
    /// `None` if a key column is not visible or a selected one does not exist.
    fn result_columns(
        table: &Source,
        key_columns: &[(&str, &Type)],
        selected: Vec<String>,
    ) -> Option<Vec<(String, Type)>> {
        let visible = visible_columns(table)?;
        let is_key_visible = key_columns
            .iter()
            .all(|(column, _)| visible.iter().any(|name| name == column));
        if !is_key_visible {
            return None;
        }

        let names = if selected.is_empty() {
            visible
        } else {
            selected
        };
        let mut columns = Vec::new();
        for name in names {
            let (_, ty, _) = table.fields().find(|(field, ..)| *field == name)?;
            columns.push((name, ty.clone()));
        }
        Some(columns)
    }

    /// Returns the selected columns of a stored row, or `None` if the row is unreadable. The row is decoded by passing
    /// it through a `SELECT *` on its table.
    fn decode(&self, catalog: &mut Catalog, row: &TableRow) -> Result<Option<Vec<Value>>, Error> {
        let select_all = format!("SELECT * FROM `{}` EMIT CHANGES", self.table.name);
        let StatementOutcome::RunTransientQuery(query) = catalog.execute(&select_all)? else {
            return Ok(None);
        };
        let mut runner = LocalQueryRunner::new(&query).map_err(Error::other)?;
        let Some(topic) = runner.topic_index(&self.table.topic) else {
            return Ok(None);
        };

        let headers = Headers::default();
        let record = SourceRecord {
            partition: row.partition,
            offset: row.offset,
            timestamp: row.timestamp,
            key: Some(&row.key),
            value: Some(&row.value),
            headers: &headers,
        };
        let mut decoded = None;
        runner
            .process_event(topic, &record, &mut |update| decoded = update.row)
            .map_err(Error::other)?;

        let Some(decoded) = decoded else {
            return Ok(None);
        };
        if query.skipped_record_count() > 0 {
            return Ok(None);
        }

        let value = |(name, _): &(String, Type)| {
            let index = query
                .columns
                .iter()
                .position(|(column, _)| column == name)?;
            decoded.0.get(index).cloned()
        };
        Ok(self.columns.iter().map(value).collect())
    }
}

impl Session {
    pub(super) fn is_key_lookup(&self, text: &str) -> bool {
        KeyLookup::recognize(&self.catalog, text).is_some()
    }

    /// Serves a query from the local copy of its table. Returns `None` if the query must read the topic instead.
    pub(super) async fn try_key_lookup(&mut self, text: &str) -> Result<Option<Query>, Error> {
        let Some(engine) = &self.engine else {
            return Ok(None);
        };
        let Some(lookup) = KeyLookup::recognize(&self.catalog, text) else {
            return Ok(None);
        };
        let Some(key) = lookup.table.lookup_key(&lookup.key) else {
            return Ok(None);
        };
        let topics = vec![lookup.table.topic.clone()];
        self.require_read(&topics)?;
        self.require_current(&topics).await?;

        let reader = self
            .permissions
            .as_ref()
            .map(|permissions| &permissions.user);
        let Some(copy) = engine
            .shared
            .materialized_tables
            .get_or_materialize(&lookup.table, reader)
            .await?
        else {
            return Ok(None);
        };

        let rows = match &copy.rows(&key, 0)[..] {
            [] => Vec::new(),
            // A header holds the exact values of a view's row, and only the scan reads it.
            [row] if lookup.table.is_view && row.has_headers => return Ok(None),
            // A header can also name the row's schema.
            [row] if lookup.table.uses_registry() && row.has_headers => return Ok(None),
            [row] => match lookup.decode(&mut self.catalog, row)? {
                Some(row) => vec![row],
                // The scan reports the unreadable record.
                None => return Ok(None),
            },
            // The key is in several partitions, so the scan decides which row is current.
            _ => return Ok(None),
        };
        Query::ready(&lookup.columns, &rows, topics).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::{Catalog, KeyLookup, Value};

    #[test]
    fn only_the_strict_shape_is_a_lookup() {
        let mut catalog = Catalog::new(|| 0);
        let with = "WITH (KAFKA_TOPIC = 't', FORMAT = 'JSON')";
        catalog
            .execute(&format!(
                "CREATE TABLE t (id INT PRIMARY KEY, n INT) {with}"
            ))
            .unwrap();
        catalog
            .execute(&format!("CREATE STREAM s (id INT KEY, n INT) {with}"))
            .unwrap();
        let key = |text: &str| KeyLookup::recognize(&catalog, text).map(|lookup| lookup.key);
        for text in [
            "SELECT * FROM t WHERE id = 7;",
            "select n, id from T where ID = CAST(7 AS smallint) limit 1",
        ] {
            assert_eq!(key(text), Some(vec![Value::Int(7)]), "{text}");
        }
        for text in [
            "SELECT * FROM s WHERE id = 7",
            "SELECT n + 1 FROM t WHERE id = 7",
            "SELECT other FROM t WHERE id = 7",
            "SELECT * FROM t WHERE n = 7",
            "SELECT * FROM t WHERE id = 7.5",
            "SELECT * FROM t WHERE id = 7 + 1",
            "SELECT * FROM t WHERE id = 5000000000",
            "SELECT * FROM t WHERE id = 7 AND id = 8",
            "SELECT * FROM t WHERE id = 7 OR n = 1",
            "SELECT * FROM t WHERE id = 7 LIMIT 0",
        ] {
            assert_eq!(key(text), None, "{text}");
        }
    }
}
