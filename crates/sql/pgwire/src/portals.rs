//! The extended query protocol: prepared statements, parameters and portals.

use crate::connection::{
    Connection, FrontendRequest, MAX_STATEMENT_TEXT_BYTES, MAX_STATEMENTS_OR_PORTALS, Portal,
    PreparedStatement,
};
use crate::datum;
use crate::error::{PgError, ProtocolError, query_error};
use crate::messages::{MESSAGE_BYTES_MAX, Reader, Writer};
use crate::rows::{BINARY_FORMAT_CODE, format_code};
use crate::types::PgType;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};
use std::collections::VecDeque;
use std::ops::Range;

/// Maximum number of parameters that a message can describe.
const MAX_PARAMETERS: usize = i16::MAX as usize;

impl Connection {
    /// Handles Bind, which creates a portal from a prepared statement and the values of its parameters.
    pub(super) fn handle_bind(&mut self, body: &mut Reader<'_>) -> Result<(), ProtocolError> {
        let portal_name = body.read_cstring()?;
        let statement_name = body.read_cstring()?;
        let parameter_formats = body.read_list(Reader::read_i16)?;
        let values = body.read_list(read_parameter_value)?;
        let result_formats = body.read_list(Reader::read_i16)?;

        let bound_text = match self.statements.get(statement_name) {
            Some(statement) => bind_parameters(statement, &values, &parameter_formats),
            None => query_error("26000", "the prepared statement does not exist"),
        };
        let text = match bound_text {
            Ok(text) => text,
            Err(error) => {
                self.send_error(error.code, &error.message, None);
                return Ok(());
            }
        };

        if self.portals.len() >= MAX_STATEMENTS_OR_PORTALS
            || self.statement_text_bytes() > MAX_STATEMENT_TEXT_BYTES
        {
            self.send_error(
                "53400",
                "too many open portals (limit: 1,000 or 16 MiB); close some",
                None,
            );
            return Ok(());
        }

        let portal = Portal {
            text,
            result_formats,
            rows: VecDeque::new(),
            bytes: 0,
            tag: None,
        };
        self.portals.insert(portal_name.to_owned(), portal);
        // BindComplete.
        Writer::write_message(&mut self.output, b'2', |_| {});
        Ok(())
    }

    pub(super) fn handle_describe(
        &mut self,
        body: &mut Reader<'_>,
    ) -> Result<Option<FrontendRequest>, ProtocolError> {
        let kind = body.read_byte()?;
        let name = body.read_cstring()?;

        if kind == b'P' {
            Ok(self.describe_portal(name))
        } else {
            Ok(self.describe_statement(name))
        }
    }

    /// Starts to describe a portal. A cursor of that name is described without the caller's help.
    fn describe_portal(&mut self, name: &str) -> Option<FrontendRequest> {
        let Some(portal) = self.portals.get(name) else {
            match self.cursor_columns(name) {
                Some(columns) => self.send_row_description(&columns),
                None => self.send_error("34000", "the portal does not exist", None),
            }
            return None;
        };

        self.running_portal = Some((name.to_owned(), 0));
        Some(FrontendRequest::Describe(portal.text.clone()))
    }

    /// Handles Describe for a prepared statement. Returns the request to infer its parameter types, or `None` after
    /// sending an error.
    fn describe_statement(&mut self, name: &str) -> Option<FrontendRequest> {
        let Some(statement) = self.statements.get(name) else {
            self.send_error("26000", "the prepared statement does not exist", None);
            return None;
        };

        // A client may declare the types of fewer or more parameters than the text refers to.
        let referenced_count = StatementTemplate::new(&statement.text).parameter_count();
        let count = referenced_count.max(statement.parameter_type_oids.len());
        if count > MAX_PARAMETERS {
            self.send_error(
                "54023",
                &format!("a statement can have at most {MAX_PARAMETERS} parameters"),
                None,
            );
            return None;
        }

        let types = (0..count)
            .map(|index| statement.parameter_type(index))
            .collect();
        let request = FrontendRequest::DescribeParameters(statement.text.clone(), types);
        self.running_portal = None;
        self.described = Some(name.to_owned());

        Some(request)
    }

    /// Sends the parameter types of a prepared statement. Returns the statement's SQL text, which the caller uses to
    /// describe the result columns next. In that text, the parameters are replaced by placeholder values, because the
    /// result columns do not depend on the actual values.
    pub fn describe_parameters(&mut self, kinds: &[PgType]) -> String {
        Writer::write_message(&mut self.output, b't', |to| {
            to.write_i16(kinds.len() as i16);
            for kind in kinds {
                to.write_i32(kind.0 as i32);
            }
        });

        let described = self
            .described
            .take()
            .and_then(|name| self.statements.get_mut(&name));
        let Some(statement) = described else {
            return String::new();
        };
        statement.parameter_type_oids = kinds.iter().map(|kind| kind.0).collect();

        let template = StatementTemplate::new(&statement.text);
        let filled = template
            .fill(|index| datum::placeholder_literal(*kinds.get(index)?, template.is_typed));
        filled.unwrap_or_else(|| statement.text.clone())
    }

    /// Handles Execute. Returns the request to run the portal's statement, unless it has already run or cannot.
    pub(super) fn handle_execute(
        &mut self,
        body: &mut Reader<'_>,
    ) -> Result<Option<FrontendRequest>, ProtocolError> {
        let name = body.read_cstring()?.to_owned();
        // In the protocol, a count of zero or less means no limit.
        let rows_max = match usize::try_from(body.read_i32()?) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(rows_max) => rows_max,
        };

        let Some(portal) = self.portals.get(&name) else {
            self.send_error("34000", "the portal does not exist", None);
            return Ok(None);
        };

        // A portal with a command tag has already run, and only has buffered rows left to send.
        if portal.tag.is_some() {
            self.send_portal_rows(&name, rows_max);
            return Ok(None);
        }

        let text = portal.text.clone();
        if let Err(error) = self.check_buffer_limits() {
            self.send_error(error.code, &error.message, None);
            return Ok(None);
        }

        self.running_portal = Some((name, rows_max));
        Ok(Some(FrontendRequest::Execute(text)))
    }

    /// Sends a portal's next rows, followed by CommandComplete or PortalSuspended.
    pub(super) fn send_portal_rows(&mut self, name: &str, rows_max: usize) {
        let Some(portal) = self.portals.get_mut(name) else {
            return;
        };

        // If the portal has at least as many rows as the client requested, report it as suspended, even if no rows
        // remain. The client then executes the portal again.
        let is_full = portal.rows.len() >= rows_max;

        for row in portal.rows.drain(..rows_max.min(portal.rows.len())) {
            portal.bytes -= size_of::<Vec<u8>>() + row.capacity();
            self.output.extend_from_slice(&row);
        }
        if portal.rows.len() < portal.rows.capacity() / 4 {
            portal.rows.shrink_to_fit();
        }

        match &portal.tag {
            Some(tag) if !is_full => {
                Writer::write_message(&mut self.output, b'C', |to| to.write_cstring(tag))
            }
            _ => Writer::write_message(&mut self.output, b's', |_| {}),
        }
    }
}

/// Reads the value of a parameter in a Bind message. Returns `None` for `NULL`.
fn read_parameter_value<'a>(body: &mut Reader<'a>) -> Result<Option<&'a [u8]>, ProtocolError> {
    let length = body.read_i32()?;
    if length == -1 {
        return Ok(None);
    }

    let length = usize::try_from(length).map_err(|_| ProtocolError("invalid parameter length"))?;
    body.read_bytes(length).map(Some)
}

/// Returns the text of a statement in which each parameter is replaced by its value.
fn bind_parameters(
    statement: &PreparedStatement,
    values: &[Option<&[u8]>],
    formats: &[i16],
) -> Result<String, PgError> {
    let template = StatementTemplate::new(&statement.text);
    let literals = parameter_literals(statement, values, formats, template.is_typed)?;

    // OID 0 means that the client did not declare a type. The elements of such an array become untyped
    // literals, which take the type of the value that they are compared with.
    let untyped_list = |index: usize, is_negated: bool| match values.get(index) {
        Some(Some(array)) if statement.parameter_type(index) == PgType(0) => {
            datum::array_to_comparison(std::str::from_utf8(array).ok()?, is_negated)
        }
        _ => None,
    };
    match template.fill_with_lists(|index| literals.get(index).cloned(), untyped_list) {
        Some(text) => Ok(text),
        None => too_large_error(),
    }
}

/// Converts the values of a statement's parameters to SQL literals. See [`datum::parameter_to_literal`].
fn parameter_literals(
    statement: &PreparedStatement,
    values: &[Option<&[u8]>],
    formats: &[i16],
    is_typed: bool,
) -> Result<Vec<String>, PgError> {
    let mut literals = Vec::new();
    let mut literal_bytes = 0;
    for (index, value) in values.iter().enumerate() {
        let ty = statement.parameter_type(index);
        let is_binary = format_code(formats, index) == BINARY_FORMAT_CODE;
        let Some(literal) = datum::parameter_to_literal(*value, ty, is_binary, is_typed) else {
            return query_error(
                "22P03",
                "a parameter value is invalid for its type, or its binary format is not supported",
            );
        };

        literal_bytes += literal.len();
        if literal_bytes > MESSAGE_BYTES_MAX {
            return too_large_error();
        }
        literals.push(literal);
    }

    Ok(literals)
}

fn too_large_error<T>() -> Result<T, PgError> {
    query_error(
        "54000",
        "the statement with its parameters is larger than 1 MiB",
    )
}

/// The text of a prepared statement, with the positions of its parameter references, such as `$1`.
pub(super) struct StatementTemplate<'a> {
    text: &'a str,
    /// The references outside quotes and comments.
    references: Vec<ParameterReference>,
    /// Whether the statement is in PostgreSQL's dialect, in which parameters are cast to their types.
    is_typed: bool,
}

struct ParameterReference {
    /// The zero-based number of the parameter.
    number: usize,
    range: Range<usize>,
    /// The range of `= ANY($1)` or `<> ALL($1)`, if the reference is written in that way, and whether it is the latter.
    comparison: Option<(Range<usize>, bool)>,
}

fn is_word(token: &Token, expected: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected))
}

/// Returns the tokens other than whitespace and comments, each with its byte offset in `text`.
fn locate_tokens<'t>(text: &str, tokens: &'t [TokenWithSpan]) -> Vec<(&'t Token, usize)> {
    let mut significant = tokens
        .iter()
        .filter(|token| !matches!(token.token, Token::Whitespace(_)))
        .peekable();
    let mut located = Vec::new();

    // The tokenizer reports lines and columns, so walk through the text to find the byte offsets.
    let mut line = 1;
    let mut column = 1;
    for (offset, ch) in text.char_indices() {
        let Some(token) = significant.peek() else {
            break;
        };
        if token.span.start.line == line && token.span.start.column == column {
            located.push((&token.token, offset));
            significant.next();
        }

        if ch == '\n' {
            line += 1;
            column = 1;
        } else {
            column += 1;
        }
    }

    located
}

/// Returns whether a statement is an `INSERT`, a `CREATE` or a continuous query. Those are in ksqlDB's dialect, which
/// requires plain literals.
fn needs_plain_literals(located: &[(&Token, usize)]) -> bool {
    let is_change = matches!(
        located.first(),
        Some((Token::Word(word), _)) if matches!(word.keyword, Keyword::INSERT | Keyword::CREATE)
    );
    let is_continuous = located.windows(2).any(|pair| {
matches!(pair, [(first, _), (second, _)]
                if is_word(first, "EMIT") && (is_word(second, "CHANGES") || is_word(second, "FINAL")))
});

    is_change || is_continuous
}

/// Returns the parameter reference at `index` in `tokens`, if that token is one.
fn parameter_reference(
    text: &str,
    tokens: &[(&Token, usize)],
    index: usize,
) -> Option<ParameterReference> {
    let (Token::Placeholder(name), offset) = tokens[index] else {
        return None;
    };
    let number: usize = name.strip_prefix('$')?.parse().ok()?;

    let range = offset..offset + name.len();
    if text.get(range.clone()) != Some(name.as_str()) {
        return None;
    }

    Some(ParameterReference {
        number: number.checked_sub(1)?,
        range,
        comparison: enclosing_comparison(tokens, index),
    })
}

/// Returns the range of `= ANY(..)` or `<> ALL(..)` around the token at `index`, and whether it is the latter.
fn enclosing_comparison(tokens: &[(&Token, usize)], index: usize) -> Option<(Range<usize>, bool)> {
    let [
        (operator, start),
        (Token::Word(word), _),
        (Token::LParen, _),
        _,
        (Token::RParen, end),
    ] = tokens.get(index.saturating_sub(3)..index + 2)?
    else {
        return None;
    };

    let is_negated = match (operator, word.keyword) {
        (Token::Eq, Keyword::ANY) => false,
        (Token::Neq, Keyword::ALL) => true,
        _ => return None,
    };
    Some((*start..*end + 1, is_negated))
}

impl<'a> StatementTemplate<'a> {
    /// Finds the references. A text that cannot be tokenized has none; it fails when it is parsed.
    pub(super) fn new(text: &'a str) -> StatementTemplate<'a> {
        let tokens = if text.contains('$') {
            Tokenizer::new(&PostgreSqlDialect {}, text)
                .tokenize_with_location()
                .unwrap_or_default()
        } else {
            Vec::new()
        };
        let located = locate_tokens(text, &tokens);
        let references = (0..located.len())
            .filter_map(|index| parameter_reference(text, &located, index))
            .collect();

        StatementTemplate {
            text,
            references,
            is_typed: !needs_plain_literals(&located),
        }
    }

    /// Replaces each reference for which `literal` returns a value. Returns `None` if the result is too large.
    pub(super) fn fill(&self, literal: impl Fn(usize) -> Option<String>) -> Option<String> {
        self.fill_with_lists(literal, |_, _| None)
    }

    /// Returns the text with each reference replaced by the `literal` for its parameter's index. If the reference is
    /// part of `= ANY($1)` or `<> ALL($1)` and `list` gives a value, that replaces the whole comparison instead.
    /// Returns `None` if the result is too large.
    fn fill_with_lists(
        &self,
        literal: impl Fn(usize) -> Option<String>,
        list: impl Fn(usize, bool) -> Option<String>,
    ) -> Option<String> {
        let mut output = String::new();
        let mut copied = 0;

        for reference in &self.references {
            let list_replacement = match &reference.comparison {
                Some((range, is_negated)) => {
                    list(reference.number, *is_negated).map(|text| (range, text))
                }
                None => None,
            };
            let (range, replacement) = match list_replacement {
                Some(replacement) => replacement,
                None => match literal(reference.number) {
                    Some(text) => (&reference.range, text),
                    // A reference without a value stays in the text.
                    None => continue,
                },
            };

            output.push_str(&self.text[copied..range.start]);
            output.push_str(&replacement);
            copied = range.end;
            if output.len() > MESSAGE_BYTES_MAX {
                return None;
            }
        }

        Some(output + &self.text[copied..])
    }

    /// Returns the highest parameter number.
    fn parameter_count(&self) -> usize {
        self.references
            .iter()
            .map(|reference| reference.number + 1)
            .max()
            .unwrap_or(0)
    }
}
