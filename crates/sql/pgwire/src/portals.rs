//! The extended query protocol: prepared statements, parameters and portals.

use crate::messages::{Reader, Writer};
use crate::{
    Connection, FrontendRequest, MAX_STATEMENT_TEXT_BYTES, MAX_STATEMENTS_OR_PORTALS,
    MESSAGE_BYTES_MAX, PgType, Portal, PreparedStatement, ProtocolError, datum,
};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, Tokenizer};
use std::collections::VecDeque;
use std::ops::Range;

/// Maximum number of parameters that a message can describe.
const MAX_PARAMETERS: usize = i16::MAX as usize;

impl Connection {
    pub(super) fn handle_bind(&mut self, body: &mut Reader<'_>) -> Result<(), ProtocolError> {
        let (portal, statement) = (body.read_cstring()?.to_owned(), body.read_cstring()?);
        let formats = body.read_list(Reader::read_i16)?;
        let values = body.read_list(|body| match body.read_i32()? {
            -1 => Ok(None),
            length => body
                .read_bytes(
                    usize::try_from(length)
                        .map_err(|_| ProtocolError("invalid parameter length"))?,
                )
                .map(Some),
        })?;
        let results = body.read_list(Reader::read_i16)?;
        let Some(PreparedStatement {
            text,
            parameter_type_oids,
        }) = self.statements.get(statement)
        else {
            self.send_error("26000", "the prepared statement does not exist", None);
            return Ok(());
        };
        let (template, mut literals, mut bytes) = (StatementTemplate::new(text), Vec::new(), 0);
        for (at, value) in values.iter().enumerate() {
            let is_binary = formats
                .get(at)
                .or(formats.first().filter(|_| formats.len() == 1))
                == Some(&1);
            let kind = parameter_type_oids.get(at).copied().unwrap_or(0);
            let Some(literal) =
                datum::parameter_to_literal(*value, PgType(kind), is_binary, template.is_typed)
            else {
                self.send_error(
                    "22P03",
                    "a parameter value is invalid for its type, or its binary format is not supported",
                    None,
                );
                return Ok(());
            };
            bytes += literal.len();
            literals.push(literal);
            if bytes > MESSAGE_BYTES_MAX {
                break;
            }
        }
        let untyped_list = |number: usize, is_negated: bool| {
            let is_untyped = parameter_type_oids.get(number).is_none_or(|oid| *oid == 0);
            let array = std::str::from_utf8(values.get(number).copied()??)
                .ok()
                .filter(|_| is_untyped)?;
            datum::array_to_comparison(array, is_negated)
        };
        let text = template.fill_with_lists(|number| literals.get(number).cloned(), untyped_list);
        let Some(text) = text.filter(|_| bytes <= MESSAGE_BYTES_MAX) else {
            self.send_error(
                "54000",
                "the statement with its parameters is larger than 1 MiB",
                None,
            );
            return Ok(());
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
        let rows = VecDeque::new();
        self.portals.insert(
            portal,
            Portal {
                text,
                result_formats: results,
                rows,
                bytes: 0,
                tag: None,
            },
        );
        Writer::write_message(&mut self.output, b'2', |_| {});
        Ok(())
    }

    pub(super) fn handle_describe(
        &mut self,
        body: &mut Reader<'_>,
    ) -> Result<Option<FrontendRequest>, ProtocolError> {
        let (kind, name) = (body.read_byte()?, body.read_cstring()?);
        if kind == b'P' {
            let Some(portal) = self.portals.get(name) else {
                match self.cursor_columns(name) {
                    Some(columns) => self.send_row_description(&columns),
                    None => self.send_error("34000", "the portal does not exist", None),
                }
                return Ok(None);
            };
            self.running_portal = Some((name.to_owned(), 0));
            return Ok(Some(FrontendRequest::Describe(portal.text.clone())));
        }
        let Some(PreparedStatement {
            text,
            parameter_type_oids,
        }) = self.statements.get(name)
        else {
            self.send_error("26000", "the prepared statement does not exist", None);
            return Ok(None);
        };
        let count = StatementTemplate::new(text)
            .parameter_count()
            .max(parameter_type_oids.len());
        if count > MAX_PARAMETERS {
            self.send_error(
                "54023",
                &format!("a statement can have at most {MAX_PARAMETERS} parameters"),
                None,
            );
            return Ok(None);
        }
        let kinds = (0..count)
            .map(|at| PgType(parameter_type_oids.get(at).copied().unwrap_or(0)))
            .collect();
        let demand = FrontendRequest::DescribeParameters(text.clone(), kinds);
        self.running_portal = None;
        self.described = Some(name.to_owned());
        Ok(Some(demand))
    }

    /// Sends the parameter types of a prepared statement. Returns the statement's SQL text, which the caller uses to
    /// describe the result columns next. In that text, the parameters are replaced by placeholder values, because the
    /// result columns do not depend on the actual values.
    pub fn describe_parameters(&mut self, kinds: &[PgType]) -> String {
        Writer::write_message(&mut self.output, b't', |to| {
            to.write_i16(kinds.len() as i16);
            kinds.iter().for_each(|kind| to.write_i32(kind.0 as i32));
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
        let filled =
            template.fill(|at| datum::placeholder_literal(*kinds.get(at)?, template.is_typed));
        filled.unwrap_or_else(|| statement.text.clone())
    }

    pub(super) fn handle_execute(
        &mut self,
        body: &mut Reader<'_>,
    ) -> Result<Option<FrontendRequest>, ProtocolError> {
        let (name, most) = (
            body.read_cstring()?.to_owned(),
            usize::try_from(body.read_i32()?).unwrap_or(0),
        );
        let Some(portal) = self.portals.get(&name) else {
            self.send_error("34000", "the portal does not exist", None);
            return Ok(None);
        };
        let most = if most == 0 { usize::MAX } else { most };
        if portal.tag.is_some() {
            self.send_portal_rows(&name, most);
            return Ok(None);
        }
        let text = portal.text.clone();
        if let Err(error) = self.check_buffer_limits() {
            self.send_error(error.code, &error.message, None);
            return Ok(None);
        }
        self.running_portal = Some((name, most));
        Ok(Some(FrontendRequest::Execute(text)))
    }

    /// Sends a portal's next rows, followed by CommandComplete or PortalSuspended.
    pub(super) fn send_portal_rows(&mut self, name: &str, most: usize) {
        let Some(portal) = self.portals.get_mut(name) else {
            return;
        };
        // If the portal has at least as many rows as the client requested, report it as suspended, even if no rows
        // remain. The client then executes the portal again.
        let is_full = portal.rows.len() >= most;
        for row in portal.rows.drain(..most.min(portal.rows.len())) {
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

impl<'a> StatementTemplate<'a> {
    /// Finds the references. A text that cannot be tokenized has none; it fails when it is parsed.
    pub(super) fn new(text: &'a str) -> StatementTemplate<'a> {
        let tokenize = || {
            Tokenizer::new(&PostgreSqlDialect {}, text)
                .tokenize_with_location()
                .unwrap_or_default()
        };
        let tokens = if text.contains('$') {
            tokenize()
        } else {
            Vec::new()
        };
        // The tokenizer reports lines and columns, so walk through the text to find the byte offsets.
        let (mut line, mut column) = (1_u64, 1_u64);
        let mut positions = text.char_indices().map(|(offset, ch)| {
            let position = (offset, line, column);
            (line, column) = if ch == '\n' {
                (line + 1, 1)
            } else {
                (line, column + 1)
            };
            position
        });
        let significant = tokens
            .iter()
            .filter(|token| !matches!(token.token, Token::Whitespace(_)));
        let located: Vec<(&Token, usize)> = significant
            .map_while(|token| {
                let start = (token.span.start.line, token.span.start.column);
                Some((
                    &token.token,
                    positions
                        .find(|(_, line, column)| (*line, *column) == start)?
                        .0,
                ))
            })
            .collect();
        let reference = |(at, (token, offset)): (usize, &(&Token, usize))| {
            let Token::Placeholder(name) = token else {
                return None;
            };
            let number = name
                .strip_prefix('$')?
                .parse::<usize>()
                .ok()?
                .checked_sub(1)?;
            let comparison = match located.get(at.saturating_sub(3)..at + 2) {
                Some(
                    [
                        (operator, start),
                        (Token::Word(word), _),
                        (Token::LParen, _),
                        _,
                        (Token::RParen, end),
                    ],
                ) => matches!(
                    (operator, word.keyword),
                    (Token::Eq, Keyword::ANY) | (Token::Neq, Keyword::ALL)
                )
                .then(|| (*start..*end + 1, word.keyword == Keyword::ALL)),
                _ => None,
            };
            let range = *offset..*offset + name.len();
            (text.get(range.clone()) == Some(name.as_str())).then_some(ParameterReference {
                number,
                range,
                comparison,
            })
        };
        let references = located.iter().enumerate().filter_map(reference).collect();
        let is_change = matches!(
            located.first(),
            Some((Token::Word(word), _)) if matches!(word.keyword, Keyword::INSERT | Keyword::CREATE)
        );
        let is_continuous = located.windows(2).any(|pair| {
            is_word(pair[0].0, "EMIT")
                && (is_word(pair[1].0, "CHANGES") || is_word(pair[1].0, "FINAL"))
        });
        StatementTemplate {
            text,
            references,
            is_typed: !is_change && !is_continuous,
        }
    }

    /// Replaces each reference for which `literal` returns a value. Returns `None` if the result is too large.
    pub(super) fn fill(&self, literal: impl Fn(usize) -> Option<String>) -> Option<String> {
        self.fill_with_lists(literal, |_, _| None)
    }

    /// Works like [`StatementTemplate::fill`], but replaces all of `= ANY($1)` or `<> ALL($1)` if `list` gives a value.
    fn fill_with_lists(
        &self,
        literal: impl Fn(usize) -> Option<String>,
        list: impl Fn(usize, bool) -> Option<String>,
    ) -> Option<String> {
        let (mut output, mut copied) = (String::new(), 0);
        for ParameterReference {
            number,
            range,
            comparison,
        } in &self.references
        {
            let whole = comparison
                .as_ref()
                .and_then(|(range, is_negated)| Some((range, list(*number, *is_negated)?)));
            let Some((range, replacement)) = whole.or_else(|| Some((range, literal(*number)?)))
            else {
                continue;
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
