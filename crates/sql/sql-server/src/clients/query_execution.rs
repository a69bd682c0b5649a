//! Runs and describes the statements of a Postgres client.

use super::PostgresClient;
use super::changes::check_object_is_supported;
use super::output::{ContinuousRows, RowTarget, RowWriter};
use super::session_statements::{SessionStatement, cursor_not_found};
use super::system_queries::is_system_query;
use crate::copy::{CopyStatement, OutputFormat};
use crate::datums::{batch_to_rows, pg_type_of};
use crate::error::Error;
use crate::routing::Tokens;
use crate::session::{Query, StatementResult};
use pgwire::{Column, CopyFormat, Datum, PgType};
use sql_planner::{Catalog, ScriptToken, ScriptTokenKind, Source};

/// Maximum number of columns in a result, as in PostgreSQL.
const MAX_COLUMNS: usize = 1664;

/// The rows of a statement that has not started yet.
pub(super) enum Rows {
    Ready(Vec<Vec<Datum>>),
    /// The text of a query on the system catalogs.
    System(String),
    Query(Query),
}

/// Returns the columns and rows of a result that has rows.
fn result_rows(result: StatementResult) -> Result<(Vec<Column>, Rows), Error> {
    match result {
        StatementResult::Rows(query) => {
            let columns = query_columns(&query)?;
            Ok((columns, Rows::Query(query)))
        }
        StatementResult::Listing { columns, rows } => {
            let columns = columns
                .iter()
                .map(|name| Column {
                    name: name.to_lowercase(),
                    ty: PgType::TEXT,
                })
                .collect();
            let rows = rows
                .into_iter()
                .map(|row| row.into_iter().map(Datum::text).collect())
                .collect();
            Ok((columns, Rows::Ready(rows)))
        }
        _ => Err(needs_service()),
    }
}

/// Returns the columns of a query, or fails if a Postgres client cannot receive its result.
fn query_columns(query: &Query) -> Result<Vec<Column>, Error> {
    if query.is_continuous() && query.continuous_limit().is_none() {
        return Err(Error::query(
            "0A000",
            "the query never ends, so the client would wait forever; add LIMIT",
        ));
    }
    if query.arrow_columns().len() > MAX_COLUMNS {
        return Err(Error::query(
            "54011",
            format!("a query can return at most {MAX_COLUMNS} columns"),
        ));
    }

    let columns = query.arrow_columns().iter().map(|column| Column {
        name: column.name.clone(),
        ty: pg_type_of(&column.data_type),
    });
    Ok(columns.collect())
}

pub(super) fn needs_service() -> Error {
    Error::query(
        "25006",
        "this server is read-only and runs no persistent queries; use a node's SQL service",
    )
}

/// Returns whether a statement returns rows, and changes nothing.
fn returns_rows(tokens: &Tokens<'_>) -> bool {
    tokens.is_query() || tokens.next_is_any(&["EXPLAIN", "SHOW", "LIST", "DESCRIBE", "PRINT"])
}

impl PostgresClient {
    /// Runs a statement and sends its result, except for the command tag, which it returns. If `with_columns` is true,
    /// rows are preceded by their description.
    pub(super) async fn run(&mut self, text: &str, with_columns: bool) -> Result<String, Error> {
        let tokens = Tokens::new(text);
        if let Some(statement) = SessionStatement::parse(&tokens)? {
            return self.run_session_statement(statement, with_columns).await;
        }
        if tokens.next_is_any(&["COPY"]) {
            return self.run_copy(&CopyStatement::parse(&tokens)?, text).await;
        }
        if !returns_rows(&tokens) {
            return self.run_command(text).await;
        }

        let (columns, rows) = self.open_rows(text).await?;
        if with_columns {
            self.wire.connection.send_row_description(&columns);
        }
        let count = self.write_rows(&columns, rows, RowTarget::Client).await?;

        if tokens.next_is_any(&["EXPLAIN"]) {
            return Ok("EXPLAIN".to_owned());
        }
        Ok(format!("SELECT {count}"))
    }

    /// Plans a statement that returns rows.
    pub(super) async fn open_rows(&mut self, text: &str) -> Result<(Vec<Column>, Rows), Error> {
        match self.system_query_columns(text).await? {
            Some(columns) => Ok((columns, Rows::System(text.to_owned()))),
            None => result_rows(self.session.execute(text).await?),
        }
    }

    /// Runs a planned statement, sends its warnings, and returns the number of its rows.
    pub(super) async fn write_rows(
        &mut self,
        columns: &[Column],
        rows: Rows,
        target: RowTarget<'_>,
    ) -> Result<usize, Error> {
        self.wire.release_rows();

        let (ready, query) = match rows {
            Rows::Ready(rows) => (rows, None),
            Rows::System(text) => (self.run_system_query(&text).await?, None),
            Rows::Query(query) => (Vec::new(), Some(query)),
        };

        let is_iso_8601 = self.settings.get("intervalstyle") == Some("iso_8601");
        let bytes_left = self.session.memory_limit_bytes()?;
        let mut writer = RowWriter {
            wire: &mut self.wire,
            columns,
            target,
            is_iso_8601,
            bytes_left,
            row_count: 0,
        };

        writer.write(ready).await?;
        let warnings = match query {
            Some(query) => write_query_rows(query, &mut writer).await?,
            None => Vec::new(),
        };

        let row_count = writer.row_count;
        self.send_warnings(&warnings);
        Ok(row_count)
    }

    pub(super) fn send_warnings(&mut self, warnings: &[String]) {
        if self.settings.get("client_min_messages") != Some("error") {
            for warning in warnings {
                self.wire.connection.send_notice("WARNING", warning);
            }
        }
    }

    /// Runs a statement that returns no rows.
    async fn run_command(&mut self, text: &str) -> Result<String, Error> {
        let resolved = self.session.catalog.substitute_variables(text)?;
        let tokens = Tokens::new(&resolved);
        check_object_is_supported(&tokens)?;

        // PostgreSQL's forms of CREATE TABLE do not parse, so they count as changes by their first words.
        let is_change = sql_planner::is_change(&resolved)
            || tokens.clone().eat_any(&["INSERT", "COPY", "CREATE TABLE"]);
        let result = if is_change {
            self.check_change_allowed(&tokens)?;
            self.execute_change(text).await
        } else {
            self.session.execute(text).await
        };

        let StatementResult::Done {
            tag,
            message,
            warnings,
        } = result?
        else {
            return Err(Error::query(
                "0A000",
                "a statement that returns rows cannot start with a variable",
            ));
        };

        self.send_warnings(&warnings);
        let wants_notices = self.settings.get("client_min_messages") == Some("notice");
        if is_change && wants_notices && !message.is_empty() {
            self.wire.connection.send_notice("NOTICE", &message);
        }
        Ok(tag)
    }

    /// Executes a change, and counts it in the open transaction block unless it is rejected.
    async fn execute_change(&mut self, text: &str) -> Result<StatementResult, Error> {
        // The change is counted first, because it can take effect even if the client cancels the statement.
        if let Some(transaction) = &mut self.transaction {
            transaction.change_count += 1;
        }

        let result = self.session.execute(text).await;
        let is_rejected = matches!(
            result,
            Err(Error::InvalidStatement(_) | Error::Query { .. })
        );
        if is_rejected && let Some(transaction) = &mut self.transaction {
            transaction.change_count -= 1;
        }
        result
    }

    /// Runs `COPY`, and returns its command tag. Only PostgreSQL's own formats are sent to the client row by row.
    async fn run_copy(&mut self, copy: &CopyStatement, text: &str) -> Result<String, Error> {
        if copy.object.is_some() {
            return self.run_command(text).await;
        }
        let format = match copy.format {
            Some(OutputFormat::Parquet | OutputFormat::Json) => {
                return self.copy_file(copy, text).await;
            }
            Some(OutputFormat::Csv) => CopyFormat::Csv(char::from(copy.delimiter.unwrap_or(b','))),
            Some(OutputFormat::Binary) => CopyFormat::Binary,
            Some(OutputFormat::Text) | None => CopyFormat::Text,
        };

        let (columns, rows) = self.open_rows(&copy.query).await?;
        self.wire.connection.begin_copy_rows(columns.len(), format);
        if copy.has_header {
            let names: Vec<Datum> = columns
                .iter()
                .map(|column| Datum::text(column.name.as_str()))
                .collect();
            self.wire.connection.send_copy_row(&names, &columns, format);
        }

        let count = self
            .write_rows(&columns, rows, RowTarget::Copy(format))
            .await?;
        self.wire.connection.end_copy_rows(format);
        Ok(format!("COPY {count}"))
    }

    /// Runs `COPY .. TO STDOUT` in a format that PostgreSQL does not have.
    async fn copy_file(&mut self, copy: &CopyStatement, text: &str) -> Result<String, Error> {
        let StatementResult::Copy(mut output) = self.session.execute(text).await? else {
            return Err(Error::other("internal error: COPY did not return a file"));
        };

        self.wire.connection.begin_copy_out(
            output.column_count(),
            copy.format == Some(OutputFormat::Parquet),
        );
        while let Some(chunk) = output.next_chunk().await? {
            for part in chunk.chunks(64 << 10) {
                self.wire.connection.send_copy_data(part);
                self.wire.flush_if_full().await?;
            }
        }

        self.wire.connection.end_copy_out();
        self.send_warnings(&output.warnings());
        Ok(format!("COPY {}", output.row_count()))
    }

    /// Returns a statement's result columns, or `None` if it returns no rows.
    pub(super) async fn describe(&mut self, text: &str) -> Result<Option<Vec<Column>>, Error> {
        let tokens = Tokens::new(text);
        match SessionStatement::parse(&tokens)? {
            Some(SessionStatement::Fetch { cursor, .. }) => self
                .wire
                .connection
                .cursor_columns(&cursor)
                .map(Some)
                .ok_or_else(|| cursor_not_found(&cursor)),
            Some(statement) => Ok(statement.result_column().map(|column| vec![column])),
            None if returns_rows(&tokens) => {
                self.open_rows(text).await.map(|(columns, _)| Some(columns))
            }
            None => Ok(None),
        }
    }

    /// Completes `declared`, in which OID 0 stands for an unknown type. A parameter whose type cannot be inferred is
    /// `text`. An invalid statement fails when its columns are described.
    pub(super) async fn parameter_types(&mut self, text: &str, declared: &[PgType]) -> Vec<PgType> {
        let is_known = |ty: &PgType| ty.0 != 0 && *ty != PgType::UNKNOWN;
        let inferred = if declared.iter().all(is_known) {
            Vec::new()
        } else {
            self.infer_parameter_types(text, declared).await
        };

        let mut types = declared.to_vec();
        for (index, ty) in types.iter_mut().enumerate() {
            if !is_known(ty) {
                *ty = inferred.get(index).copied().unwrap_or(PgType::TEXT);
            }
        }
        types
    }

    /// Returns the parameter types of a query, a cursor's query or an `INSERT`, or none if they cannot be inferred.
    async fn infer_parameter_types(&mut self, text: &str, declared: &[PgType]) -> Vec<PgType> {
        let text = match SessionStatement::parse(&Tokens::new(text)) {
            Ok(Some(SessionStatement::Declare { query, .. })) => query,
            _ => text,
        };
        let tokens = Tokens::new(text);

        if is_system_query(&tokens) {
            let catalog = self.catalog().await;
            if let Ok(limits) = self.catalog_query_limits()
                && let Ok(types) =
                    pgwire::Query::infer_parameter_types(text, declared, &catalog, &limits)
            {
                return types;
            }
        }

        self.session.refresh_catalog().await;
        if tokens.is_query() || tokens.is_bounded_query() {
            return self.query_parameter_types(&tokens).await;
        }
        insert_parameter_types(&self.session.catalog, tokens, declared.len()).unwrap_or_default()
    }

    /// Returns the parameter types that DataFusion infers for a query, or none if it cannot plan the query.
    async fn query_parameter_types(&mut self, tokens: &Tokens<'_>) -> Vec<PgType> {
        let Ok(deadline) = self.session.deadline() else {
            return Vec::new();
        };
        let (text, array_parameters) = rewrite_for_inference(tokens);
        let Ok(query) = deadline
            .run(self.session.plan_bounded(&text, deadline))
            .await
        else {
            return Vec::new();
        };

        let mut types = Vec::new();
        for (index, inferred) in query.parameter_types().into_iter().enumerate() {
            let ty = inferred.as_ref().map_or(PgType::TEXT, pg_type_of);
            let is_array = array_parameters
                .iter()
                .any(|name| parameter_index(name) == Some(index));
            types.push(if is_array { ty.array_type() } else { ty });
        }
        types
    }
}

/// Returns the index of a parameter, which is 0 for `$1`.
fn parameter_index(name: &str) -> Option<usize> {
    name[1..].parse::<usize>().ok()?.checked_sub(1)
}

/// Runs a query, passes its rows to `writer`, and returns its warnings.
async fn write_query_rows(query: Query, writer: &mut RowWriter<'_>) -> Result<Vec<String>, Error> {
    if query.is_continuous() {
        let mut sink = ContinuousRows {
            writer,
            types: query.columns(),
            pending: Vec::new(),
        };
        return query.run(&mut sink).await;
    }

    let mut batches = query.into_batches()?;
    while let Some(batch) = batches.next_batch().await? {
        writer
            .write(batch_to_rows(&batch, writer.is_iso_8601)?)
            .await?;
    }
    Ok(batches.warnings())
}

/// Rewrites a query so that DataFusion can infer its parameters: `x = ANY($1)` becomes `x = ($1)`, and `EMIT` clauses
/// are removed. Returns the new text and the parameters that are arrays.
fn rewrite_for_inference<'a>(tokens: &Tokens<'a>) -> (String, Vec<&'a str>) {
    let all = tokens.rest();
    let mut removed_words = Vec::new();
    let mut array_parameters = Vec::new();

    for run in all.windows(4) {
        if let [word, open, parameter, close] = run
            && (word.is("ANY") || word.is("ALL"))
            && open.is("(")
            && parameter.kind == ScriptTokenKind::Parameter
            && close.is(")")
        {
            removed_words.push(word);
            array_parameters.push(parameter.text);
        }
    }
    for pair in all.windows(2) {
        if pair[0].is("EMIT") && (pair[1].is("CHANGES") || pair[1].is("FINAL")) {
            removed_words.extend(pair);
        }
    }

    // Spaces replace the words, so that the positions of the other tokens stay valid.
    let mut text = tokens.text_of(all).to_owned();
    for word in removed_words {
        let start = word.pos - all[0].pos;
        let length = word.text.len();
        text.replace_range(start..start + length, &" ".repeat(length));
    }
    (text, array_parameters)
}

/// Gives each parameter that is a whole value of `INSERT INTO name [(columns)] VALUES (..), ..` the type of its column.
fn insert_parameter_types(
    catalog: &Catalog,
    mut tokens: Tokens<'_>,
    count: usize,
) -> Option<Vec<PgType>> {
    if !tokens.eat("INSERT INTO") {
        return None;
    }
    let mut name = eat_stored_name(&mut tokens)?;
    while tokens.eat(".") {
        name = eat_stored_name(&mut tokens)?.to_uppercase();
    }
    let source = catalog.source(&name)?;

    let columns: Vec<String> = match tokens.eat_parenthesized() {
        Some(list) => parse_column_list(list),
        None => source.fields().map(|(name, ..)| name.to_owned()).collect(),
    };
    if !tokens.eat("VALUES") {
        return None;
    }

    let mut types = vec![PgType::TEXT; count];
    while let Some(row) = tokens.eat_parenthesized().map(Tokens::new) {
        set_parameter_types(&mut types, row.rest(), &columns, source)?;
        tokens.eat(",");
    }
    Some(types)
}

/// Sets the type of each parameter that is a whole value of `row` to that of its column in `source`. Returns `None` if
/// a parameter has no entry in `types`.
fn set_parameter_types(
    types: &mut [PgType],
    row: &[ScriptToken<'_>],
    columns: &[String],
    source: &Source,
) -> Option<()> {
    for (value, column) in split_values(row).zip(columns) {
        if let [parameter] = value
            && parameter.kind == ScriptTokenKind::Parameter
            && let Some((_, ty, _)) = source.fields().find(|(field, ..)| field == column)
        {
            let index = parameter_index(parameter.text)?;
            *types.get_mut(index)? = pg_type_of(&sql_batch::arrow_type(ty));
        }
    }
    Some(())
}

/// Consumes a name and returns it in its stored spelling: in uppercase, unless it is quoted.
fn eat_stored_name(tokens: &mut Tokens<'_>) -> Option<String> {
    match tokens.eat_kind(ScriptTokenKind::Word) {
        Some(word) => Some(word.to_uppercase()),
        None => tokens.eat_kind(ScriptTokenKind::QuotedName),
    }
}

/// Returns the names in a comma-separated list, up to the first item that is not a name.
fn parse_column_list(list: &str) -> Vec<String> {
    let mut tokens = Tokens::new(list);
    let mut names = Vec::new();
    while let Some(name) = eat_stored_name(&mut tokens) {
        if !tokens.eat(",") && !tokens.is_at_end() {
            break;
        }
        names.push(name);
    }
    names
}

/// Splits a row of `VALUES` at the commas that are outside parentheses and brackets.
fn split_values<'t, 'a>(row: &'t [ScriptToken<'a>]) -> impl Iterator<Item = &'t [ScriptToken<'a>]> {
    let mut depth = 0;
    row.split(move |token| {
        if token.is("(") || token.is("[") {
            depth += 1;
        } else if token.is(")") || token.is("]") {
            depth -= 1;
        }
        depth == 0 && token.is(",")
    })
}

#[cfg(test)]
mod tests {
    use super::{Catalog, PgType, Tokens, insert_parameter_types, rewrite_for_inference};

    #[test]
    fn queries_are_rewritten_for_inference() {
        let (text, arrays) =
            rewrite_for_inference(&Tokens::new(" SELECT 1 WHERE a = any($2) AND b = $1;"));
        assert_eq!(
            (text.as_str(), arrays),
            ("SELECT 1 WHERE a =    ($2) AND b = $1", vec!["$2"])
        );
        let (text, _) =
            rewrite_for_inference(&Tokens::new("SELECT a FROM s emit changes LIMIT $1"));
        assert_eq!(text, "SELECT a FROM s              LIMIT $1");
    }

    #[test]
    fn parameters_of_an_insert_have_the_types_of_their_columns() {
        let mut catalog = Catalog::new(|| 0);
        catalog
            .execute("CREATE STREAM s (a STRING, b BIGINT, c DOUBLE) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON')")
            .unwrap();
        let tokens = Tokens::new(
            "INSERT INTO public.s (c, a, b) VALUES ($2, CONCAT('x', $3), 1), (1, 'y', $1)",
        );
        assert_eq!(
            insert_parameter_types(&catalog, tokens, 3),
            Some(vec![PgType::INT8, PgType::FLOAT8, PgType::TEXT])
        );
    }
}
