//! Parses `COPY .. TO`.

use crate::error::Error;
use crate::routing::Tokens;
use sql_batch::FileFormat;
use sql_planner::ScriptTokenKind;

/// The value of the `FORMAT` option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    Parquet,
    Csv,
    Json,
    /// PostgreSQL's text format.
    Text,
    /// PostgreSQL's binary format.
    Binary,
}

impl OutputFormat {
    fn from_name(name: &str) -> Option<OutputFormat> {
        Some(match name.to_lowercase().as_str() {
            "parquet" => OutputFormat::Parquet,
            "csv" => OutputFormat::Csv,
            "json" => OutputFormat::Json,
            "text" => OutputFormat::Text,
            "binary" => OutputFormat::Binary,
            _ => return None,
        })
    }
}

/// A `COPY .. TO` statement.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyStatement {
    pub(crate) query: String,
    /// The name of the object in the export store, or `None` for `STDOUT`.
    pub(crate) object: Option<String>,
    pub(crate) format: Option<OutputFormat>,
    pub(crate) has_header: bool,
    pub(crate) delimiter: Option<u8>,
    pub(crate) overwrites: bool,
}

fn syntax_error(problem: &str) -> Error {
    let form = "COPY (query) TO STDOUT | 'name' (FORMAT parquet | csv | json, HEADER, DELIMITER ',', OVERWRITE)";
    Error::query(
        "42601",
        format!("invalid COPY statement: {problem}. The supported form is {form}"),
    )
}

impl CopyStatement {
    /// Parses a statement that starts with `COPY`.
    pub(crate) fn parse(tokens: &Tokens<'_>) -> Result<CopyStatement, Error> {
        let mut tokens = tokens.clone();
        tokens.eat("COPY");
        let query = parse_source(&mut tokens)
            .ok_or_else(|| syntax_error("expected a query in parentheses, or a name"))?;
        if !tokens.eat("TO") {
            return Err(syntax_error("expected TO; use INSERT to write rows"));
        }

        let mut copy = CopyStatement {
            query,
            object: parse_destination(&mut tokens)?,
            ..CopyStatement::default()
        };
        copy.parse_options(&mut tokens)?;
        if !tokens.is_at_end() {
            return Err(syntax_error("unexpected text after the options"));
        }

        if copy.format.is_none()
            && let Some(object) = &copy.object
            && let Some((_, extension)) = object.rsplit_once('.')
        {
            copy.format = OutputFormat::from_name(extension);
        }

        copy.validate()?;
        Ok(copy)
    }

    fn validate(&self) -> Result<(), Error> {
        let query = Tokens::new(&self.query);
        if !query.is_query() || !query.is_bounded_query() {
            return Err(syntax_error("the query must be a SELECT that ends"));
        }

        if self.object.is_some() && self.format.is_none() {
            return Err(syntax_error(
                "the name has no known extension, so add FORMAT",
            ));
        }
        if self.overwrites && self.object.is_none() {
            return Err(syntax_error("OVERWRITE does not apply to STDOUT"));
        }

        let has_csv_options = self.has_header || self.delimiter.is_some();
        if has_csv_options && self.format != Some(OutputFormat::Csv) {
            return Err(syntax_error("HEADER and DELIMITER require FORMAT csv"));
        }
        Ok(())
    }

    fn parse_options(&mut self, tokens: &mut Tokens<'_>) -> Result<(), Error> {
        tokens.eat("WITH");
        let mut options = match tokens.eat_parenthesized() {
            Some(list) => Tokens::new(list),
            // PostgreSQL's older syntax has no parentheses.
            None => std::mem::replace(tokens, Tokens::new("")),
        };

        while let Some(option) = options.advance() {
            self.parse_option(option.text, &mut options)?;
            options.eat(",");
        }
        Ok(())
    }

    fn parse_option(&mut self, name: &str, tokens: &mut Tokens<'_>) -> Result<(), Error> {
        match name.to_uppercase().as_str() {
            "FORMAT" => {
                let format = tokens
                    .advance()
                    .and_then(|token| OutputFormat::from_name(&token.unquoted()));
                self.format = Some(format.ok_or_else(|| syntax_error("unknown FORMAT"))?);
            }
            "CSV" | "BINARY" => self.format = OutputFormat::from_name(name),
            "HEADER" => self.has_header = parse_flag(tokens),
            "OVERWRITE" => self.overwrites = parse_flag(tokens),
            "DELIMITER" => self.delimiter = Some(parse_delimiter(tokens)?),
            _ => return Err(syntax_error(&format!("the option {name} is not supported"))),
        }
        Ok(())
    }

    /// Returns the format of the file. The default is CSV.
    pub(crate) fn file_format(&self) -> Result<FileFormat, Error> {
        match self.format.unwrap_or(OutputFormat::Csv) {
            OutputFormat::Parquet => Ok(FileFormat::Parquet),
            OutputFormat::Json => Ok(FileFormat::Json),
            OutputFormat::Csv => Ok(FileFormat::Csv {
                header: self.has_header,
                delimiter: self.delimiter.unwrap_or(b','),
            }),
            OutputFormat::Text | OutputFormat::Binary => Err(Error::query(
                "0A000",
                "text and binary work only with STDOUT on the Postgres port; use parquet, csv or json",
            )),
        }
    }
}

/// Parses `(query)` or `name [(columns)]`, and returns it as a query.
fn parse_source(tokens: &mut Tokens<'_>) -> Option<String> {
    if let Some(query) = tokens.eat_parenthesized() {
        return Some(query.to_owned());
    }

    let mut parts = Vec::new();
    loop {
        let part = tokens.advance()?;
        if !matches!(
            part.kind,
            ScriptTokenKind::Word | ScriptTokenKind::QuotedName
        ) {
            return None;
        }
        parts.push(part.text);
        if !tokens.eat(".") {
            break;
        }
    }

    let columns = tokens.eat_parenthesized().unwrap_or("*");
    Some(format!("SELECT {columns} FROM {}", parts.join(".")))
}

/// Parses `STDOUT` or `[STORE] 'name'`, and returns the name.
fn parse_destination(tokens: &mut Tokens<'_>) -> Result<Option<String>, Error> {
    if tokens.eat("STDOUT") {
        return Ok(None);
    }

    tokens.eat("STORE");
    match tokens.eat_kind(ScriptTokenKind::Text) {
        Some(name) => Ok(Some(name)),
        None => Err(syntax_error("expected STDOUT or a name in single quotes")),
    }
}

/// Parses the value of a Boolean option, which is true if it is omitted.
fn parse_flag(tokens: &mut Tokens<'_>) -> bool {
    if tokens.eat_any(&["FALSE", "OFF"]) {
        return false;
    }
    tokens.eat_any(&["TRUE", "ON"]);
    true
}

fn parse_delimiter(tokens: &mut Tokens<'_>) -> Result<u8, Error> {
    tokens.eat("AS");
    let text = tokens
        .advance()
        .map(|token| token.unquoted())
        .unwrap_or_default();

    match text.as_bytes() {
        br"E'\t'" | br"e'\t'" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err(syntax_error(
            "DELIMITER must be one ASCII character other than a quote or a line break",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::{CopyStatement, OutputFormat, Tokens};

    fn parse(text: &str) -> Option<CopyStatement> {
        CopyStatement::parse(&Tokens::new(text)).ok()
    }

    #[test]
    fn both_option_syntaxes_are_parsed() {
        let copy =
            parse("COPY (SELECT ')' FROM (SELECT 1) a -- )\n) TO STDOUT (FORMAT \"binary\");")
                .unwrap();
        assert_eq!(
            (copy.query.as_str(), copy.format),
            ("SELECT ')' FROM (SELECT 1) a", Some(OutputFormat::Binary))
        );
        let copy =
            parse("copy public.t (a, b) to stdout with csv header delimiter as ';'").unwrap();
        assert_eq!(
            (copy.query.as_str(), copy.has_header, copy.delimiter),
            ("SELECT a, b FROM public.t", true, Some(b';'))
        );
        let copy = parse("COPY t TO STORE 'a/b.parquet' (OVERWRITE)").unwrap();
        assert_eq!(
            (copy.object.as_deref(), copy.format, copy.overwrites),
            (Some("a/b.parquet"), Some(OutputFormat::Parquet), true)
        );
    }

    #[test]
    fn unsupported_forms_are_rejected() {
        for text in [
            "COPY t FROM STDIN",
            "COPY t TO PROGRAM 'ls'",
            "COPY t TO 'name'",
            "COPY t TO STDOUT (FORMAT csv, NULL 'x')",
            "COPY t TO STDOUT (FORMAT json, HEADER)",
            "COPY t TO STDOUT (FORMAT csv) WHERE a = 1",
            "COPY (SELECT * FROM t EMIT CHANGES) TO STDOUT",
            "COPY (DROP TABLE t) TO STDOUT",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
