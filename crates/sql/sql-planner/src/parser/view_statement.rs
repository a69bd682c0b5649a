//! `CREATE MATERIALIZED VIEW`. Its query is in PostgreSQL's dialect, so it is only cut out here, not parsed.

use super::Parser;
use crate::ast::{CreateHeader, WithOption};
use crate::error::{Result, SqlError, error_at};
use crate::lexer::TokenType;
use crate::names::Identifier;
use crate::script::{ScriptToken, ScriptTokenKind, scan_tokens};

/// `[EXPLAIN] CREATE MATERIALIZED VIEW [IF NOT EXISTS] name [(column, ..)] [WITH (..)] AS query [WITH DATA]`
pub(crate) struct ViewStatement<'a> {
    pub(crate) is_explain: bool,
    pub(crate) header: CreateHeader,
    /// The names that replace those of the query's first columns, as PostgreSQL spells them.
    pub(crate) column_names: Vec<String>,
    pub(crate) select: &'a str,
    /// The byte offset of `select` in the statement.
    pub(crate) select_position: usize,
}

impl<'a> ViewStatement<'a> {
    /// Returns whether `text` creates a materialized view.
    pub(crate) fn is_create(text: &str) -> bool {
        let tokens: Vec<ScriptToken<'_>> = scan_tokens(text).take(5).collect();

        starts_with_create(&tokens)
    }

    /// Parses `text`, or returns `None` if it is another kind of statement.
    pub(crate) fn parse(text: &'a str) -> Result<Option<ViewStatement<'a>>> {
        let leading: Vec<ScriptToken<'_>> = scan_tokens(text).take(6).collect();
        let is_explain = starts_with(&leading, &["EXPLAIN"]);
        let create_tokens = if is_explain {
            &leading[1..]
        } else {
            &leading[..]
        };
        if !starts_with_create(create_tokens) {
            return Ok(None);
        }

        let tokens: Vec<ScriptToken<'_>> = scan_tokens(text).collect();
        let Some(as_index) = tokens.iter().position(|token| token.is("AS")) else {
            return error_at(text.trim_end().len(), "expected AS and a query");
        };

        let query = trim_query(&tokens[as_index + 1..])?;
        let (Some(first), Some(last)) = (query.first(), query.last()) else {
            return error_at(text.trim_end().len(), "expected a query after AS");
        };
        reject_streaming_clauses(query)?;

        let header = parse_header(&text[..tokens[as_index].pos], &tokens[..as_index])?;
        Ok(Some(ViewStatement {
            is_explain,
            header: header.create,
            column_names: header.column_names,
            select: &text[first.pos..last.pos + last.text.len()],
            select_position: first.pos,
        }))
    }
}

impl Parser {
    /// Parses the statement up to and including the name of the view.
    fn parse_view_name(&mut self) -> Result<Identifier> {
        self.eat_word("EXPLAIN");
        self.expect_word("CREATE")?;

        if self.next_is_word("OR") {
            let message = "a materialized view cannot be replaced, because its rows would mix two queries; create it \
                           under another name, or DROP it first";
            return Err(SqlError::unsupported(self.token_pos(), message));
        }
        self.eat_words(&["MATERIALIZED", "VIEW"]);
        self.eat_words(&["IF", "NOT", "EXISTS"]);

        self.parse_relation_name("a name")
    }

    fn parse_view_column_names(&mut self) -> Result<Vec<String>> {
        if !self.next_is_symbol("(") {
            return Ok(Vec::new());
        }

        self.parse_parenthesized_list(|parser| {
            let is_quoted = matches!(parser.peek(), TokenType::QuotedIdentifier(_));
            let name = parser.parse_name("a column name")?.text;
            Ok(if is_quoted { name } else { name.to_lowercase() })
        })
    }

    fn parse_view_options(&mut self) -> Result<Vec<WithOption>> {
        let options = self.parse_with_clause()?;

        if *self.peek() != TokenType::End {
            return self.expected_token_error("AS");
        }
        Ok(options)
    }
}

fn starts_with(tokens: &[ScriptToken<'_>], words: &[&str]) -> bool {
    tokens.len() >= words.len() && tokens.iter().zip(words).all(|(token, word)| token.is(word))
}

fn ends_with(tokens: &[ScriptToken<'_>], words: &[&str]) -> bool {
    starts_with(&tokens[tokens.len().saturating_sub(words.len())..], words)
}

fn starts_with_create(tokens: &[ScriptToken<'_>]) -> bool {
    starts_with(tokens, &["CREATE", "MATERIALIZED", "VIEW"])
        || starts_with(tokens, &["CREATE", "OR", "REPLACE", "MATERIALIZED", "VIEW"])
}

/// Removes the final semicolons and `WITH DATA`, which is the default.
fn trim_query<'t, 'a>(mut tokens: &'t [ScriptToken<'a>]) -> Result<&'t [ScriptToken<'a>]> {
    while ends_with(tokens, &[";"]) {
        tokens = &tokens[..tokens.len() - 1];
    }

    if ends_with(tokens, &["WITH", "NO", "DATA"]) {
        let message =
            "WITH NO DATA is not supported, because a view is always kept up to date; remove it";
        return Err(SqlError::unsupported(tokens[tokens.len() - 3].pos, message));
    }
    if ends_with(tokens, &["WITH", "DATA"]) {
        tokens = &tokens[..tokens.len() - 2];
    }
    Ok(tokens)
}

/// The part of `CREATE MATERIALIZED VIEW` before `AS`.
struct ViewHeader {
    create: CreateHeader,
    column_names: Vec<String>,
}

/// Parses the part of a statement before `AS`, given as both its `text` and its `tokens`.
fn parse_header(text: &str, tokens: &[ScriptToken<'_>]) -> Result<ViewHeader> {
    let mut parser = Parser::new(text)?;
    let name = parser.parse_view_name()?;
    let if_not_exists = tokens
        .windows(3)
        .any(|run| starts_with(run, &["IF", "NOT", "EXISTS"]));
    let column_names = parser.parse_view_column_names()?;
    let settings = parser.parse_view_options()?;

    let create = CreateHeader {
        name,
        is_table: false,
        or_replace: false,
        if_not_exists,
        read_only: false,
        is_view: true,
        settings,
    };
    Ok(ViewHeader {
        create,
        column_names,
    })
}

/// Rejects the clauses that make a continuous query leave out rows. A bounded query ignores some of them.
fn reject_streaming_clauses(query: &[ScriptToken<'_>]) -> Result<()> {
    for start in 0..query.len() {
        let rest = &query[start..];
        let has_number = rest
            .get(2)
            .is_some_and(|token| token.kind == ScriptTokenKind::Number);

        let clause = if starts_with(rest, &["GRACE", "PERIOD"]) && has_number {
            "GRACE PERIOD"
        } else if starts_with(rest, &[",", "RETENTION"]) && has_number {
            "RETENTION"
        } else if starts_with(rest, &["EMIT", "CHANGES"]) || starts_with(rest, &["EMIT", "FINAL"]) {
            "EMIT"
        } else {
            continue;
        };

        let message = format!(
            "a materialized view always equals its SELECT, so it cannot have {clause}; remove it, or use CREATE TABLE \
             .. AS or CREATE STREAM .. AS"
        );
        return Err(SqlError::unsupported(rest[0].pos, message));
    }
    Ok(())
}
