//! Tokenizes a statement, and replaces Thalweg's own syntax with tokens that PostgreSQL's grammar accepts.
//!
//! | written | parsed as |
//! |---|---|
//! | `s->f` | `s["f"]` |
//! | `s->*` | `s[[*]]` |
//! | `TRANSFORM(a, x => x + n)` | `TRANSFORM(a, 'x => x + n', "N")` |
//! | `TABLE t` | `SELECT * FROM t` |
//! | `f(a := 1)` | `f(a => 1)` |
//! | `ROLLUP ((a + 1) * 2)` | `ROLLUP (((a + 1) * 2))` |
//! | `FROM s WINDOW TUMBLING (..)` | `FROM s, [tumbling](size_ms)` |
//! | `JOIN s WITHIN .. ON c` | `JOIN s ON [within](before_ms, after_ms) OR c` |
//! | `JOIN t FOR SYSTEM_TIME AS OF s.c` | `JOIN t([as of], s.c)` |
//!
//! A name in square brackets is a marker. No statement text produces one, and `resolve` removes all of them.

use crate::columns::batch_name;
use crate::error::{BatchError, Result};
use datafusion::sql::sqlparser::dialect::{Dialect, PostgreSqlDialect};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Tokenizer};
use std::any::TypeId;
use std::collections::HashMap;

/// The quote style of a marker.
pub(crate) const MARKER_QUOTE: char = '[';

/// The marker of `FOR SYSTEM_TIME AS OF`.
pub(crate) const AS_OF_MARKER: &str = "as of";

/// Maximum number of tokens in a statement. The parser builds a chain of operators without recursion, but the chain is
/// dropped recursively, so this limit and the stack size of the engine's threads depend on each other.
const MAX_TOKENS: usize = 250_000;

/// Maximum number of consecutive subscripts and nested array types in a statement.
const MAX_DIMENSIONS: usize = 500;

/// Maximum number of tokens in the lambdas of one call.
const MAX_LAMBDA_TOKENS: usize = 10_000;

/// PostgreSQL's lexical rules, with backticks as additional identifier quotes.
#[derive(Debug)]
struct Lexicon;

impl Dialect for Lexicon {
    fn dialect(&self) -> TypeId {
        TypeId::of::<PostgreSqlDialect>()
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        PostgreSqlDialect {}.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        PostgreSqlDialect {}.is_identifier_part(ch)
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        matches!(ch, '"' | '`')
    }

    /// Excludes signs, so that `a>=-1` is a comparison with a negative number.
    fn is_custom_operator_part(&self, ch: char) -> bool {
        !matches!(ch, '`' | '-' | '+') && PostgreSqlDialect {}.is_custom_operator_part(ch)
    }

    fn supports_unicode_string_literal(&self) -> bool {
        true
    }

    fn supports_nested_comments(&self) -> bool {
        true
    }

    fn supports_string_escape_constant(&self) -> bool {
        true
    }

    fn supports_numeric_literal_underscores(&self) -> bool {
        true
    }

    fn supports_geometric_types(&self) -> bool {
        true
    }
}

/// Returns the tokens of `text`, without whitespace and comments, and with a final `EOF` that has a position.
pub(super) fn tokenize(text: &str) -> Result<Vec<TokenWithSpan>> {
    let mut tokens = Tokenizer::new(&Lexicon, text)
        .tokenize_with_location()
        .map_err(ParserError::from)?;
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    if tokens.len() > MAX_TOKENS {
        return Err(BatchError::too_complex("tokens", MAX_TOKENS));
    }

    let end = tokens
        .last()
        .map_or(Location::new(1, 1), |token| token.span.end);
    tokens.push(TokenWithSpan::new(Token::EOF, Span::new(end, end)));

    let tokens = replace_own_syntax(tokens)?;
    check_dimensions(&tokens)?;
    Ok(enclose_grouping_items(tokens))
}

/// Replaces Thalweg's own syntax in `tokens`, which end with `EOF`. A replacement has the position of its first token.
fn replace_own_syntax(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    const LAMBDA_FUNCTIONS: [&str; 3] = ["TRANSFORM", "FILTER", "REDUCE"];

    let mut input = Parser::new(&PostgreSqlDialect {}).with_tokens_with_locations(tokens);
    let mut output: Vec<TokenWithSpan> = Vec::new();
    // For each open parenthesis, whether it belongs to a function that takes lambdas.
    let mut takes_lambdas = Vec::new();

    loop {
        let TokenWithSpan { token, span } = input.next_token();
        let is_end = token == Token::EOF;
        let previous = output.last().map(|previous| &previous.token);

        if token == Token::LParen {
            takes_lambdas.push(previous.is_some_and(|name| is_word(name, &LAMBDA_FUNCTIONS)));
        } else if token == Token::RParen {
            takes_lambdas.pop();
        }

        let is_in_lambda_call = takes_lambdas.last() == Some(&true);
        let replacement = if token == Token::Comma && is_in_lambda_call && is_lambda(&input) {
            lambdas(&mut input)?
        } else {
            replace(token, previous, &mut input)?
        };
        for token in replacement {
            output.push(TokenWithSpan::new(token, span));
        }

        if is_end {
            return Ok(output);
        }
    }
}

/// Fails if `tokens` have more than [`MAX_DIMENSIONS`] consecutive subscripts and nested types.
fn check_dimensions(tokens: &[TokenWithSpan]) -> Result<()> {
    let is_dimension = |pair: &&[TokenWithSpan]| match (&pair[0].token, &pair[1].token) {
        (Token::RBracket, Token::LBracket | Token::Period) => true,
        (first, Token::Lt) => is_word(first, &["ARRAY", "STRUCT", "MAP"]),
        _ => false,
    };

    if tokens.windows(2).filter(is_dimension).count() > MAX_DIMENSIONS {
        return Err(BatchError::too_complex(
            "nested subscripts and types",
            MAX_DIMENSIONS,
        ));
    }
    Ok(())
}

/// Adds parentheses around each item of `ROLLUP` or `CUBE` that continues after a leading pair of them. The parser
/// would read that pair as a list of columns.
fn enclose_grouping_items(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut inserted = missing_parentheses(&tokens);

    let mut output = Vec::with_capacity(tokens.len() + inserted.len());
    for (position, token) in tokens.into_iter().enumerate() {
        if let Some(parenthesis) = inserted.remove(&position) {
            output.push(TokenWithSpan::new(parenthesis, token.span));
        }
        output.push(token);
    }
    output
}

/// A parenthesis or bracket that has not been closed yet.
struct OpenList {
    position: usize,
    /// Whether the current item of the list has received an opening parenthesis, and still needs the closing one.
    is_enclosing_item: bool,
}

/// Returns the parentheses that [`enclose_grouping_items`] adds, by the position of the token that each precedes.
fn missing_parentheses(tokens: &[TokenWithSpan]) -> HashMap<usize, Token> {
    let ends_item = |token: &Token| matches!(token, Token::Comma | Token::RParen);
    let mut open: Vec<OpenList> = Vec::new();
    let mut inserted = HashMap::new();

    for (position, pair) in tokens.windows(2).enumerate() {
        let token = &pair[0].token;
        let next = &pair[1].token;

        // A comma or a closing parenthesis ends the item that was given an opening parenthesis.
        if ends_item(token)
            && let Some(list) = open.last_mut()
            && list.is_enclosing_item
        {
            inserted.insert(position, Token::RParen);
            list.is_enclosing_item = false;
        }

        match token {
            Token::LParen | Token::LBracket => open.push(OpenList {
                position,
                is_enclosing_item: false,
            }),
            Token::RParen | Token::RBracket => {
                let Some(closed) = open.pop() else { continue };
                // An item such as `(a + b) * 2` starts with a parenthesis but continues after it, so it is enclosed.
                if let Some(list) = open.last_mut()
                    && starts_grouping_item(tokens, list.position, closed.position)
                    && !ends_item(next)
                {
                    inserted.insert(closed.position, Token::LParen);
                    list.is_enclosing_item = true;
                }
            }
            _ => {}
        }
    }

    inserted
}

/// Returns whether the list that opens at `list` belongs to `ROLLUP` or `CUBE`, and has an item that starts at `start`.
fn starts_grouping_item(tokens: &[TokenWithSpan], list: usize, start: usize) -> bool {
    let is_grouping = list > 0 && is_word(&tokens[list - 1].token, &["ROLLUP", "CUBE"]);
    is_grouping && (start == list + 1 || tokens[start - 1].token == Token::Comma)
}

/// Returns the tokens that replace `token` and whatever this function consumes from `input`.
fn replace(token: Token, previous: Option<&Token>, input: &mut Parser<'_>) -> Result<Vec<Token>> {
    let [next, second] = input.peek_tokens::<2>();

    if is_word(&token, &["FOR"]) && is_word(&next, &["SYSTEM_TIME"]) && is_word(&second, &["AS"]) {
        return as_of(input);
    }
    if token == Token::Assignment {
        return Ok(vec![Token::RArrow]);
    }
    if let Some(field) = take_arrow_operand(&token, &next, input) {
        return Ok(subscript(field));
    }

    if can_start_query(previous) && is_word(&token, &["TABLE"]) && matches!(next, Token::Word(_)) {
        return Ok(vec![
            Token::make_keyword("SELECT"),
            Token::Mul,
            Token::make_keyword("FROM"),
        ]);
    }

    if is_word(&token, &["WINDOW"])
        && let Some(name_tokens) = window_name_length(input)
    {
        for _ in 0..name_tokens {
            input.advance_token();
        }
        return window(input);
    }

    if is_word(&token, &["WITHIN"])
        && matches!(
            (&next, &second),
            (Token::Number(..), _) | (Token::LParen, Token::Number(..))
        )
    {
        return within(input);
    }

    Ok(vec![token])
}

/// If `token` starts `->field` or `->*`, consumes the rest of that, and returns the subscript that stands for it.
fn take_arrow_operand(token: &Token, next: &Token, input: &mut Parser<'_>) -> Option<Token> {
    match (token, next) {
        (Token::Arrow, Token::Word(field)) => {
            input.advance_token();
            let stored = if field.quote_style.is_some() {
                field.value.clone()
            } else {
                field.value.to_uppercase()
            };
            Some(Token::DoubleQuotedString(batch_name(&stored)))
        }
        // `->*` can be two tokens or one.
        (Token::Arrow, Token::Mul) => {
            input.advance_token();
            Some(Token::make_word("*", Some(MARKER_QUOTE)))
        }
        (Token::CustomBinaryOperator(operator), _) if operator == "->*" => {
            Some(Token::make_word("*", Some(MARKER_QUOTE)))
        }
        _ => None,
    }
}

/// Returns the number of tokens, 0 or 1, before a window's kind and its parenthesis. Returns `None` if those do not
/// follow, as in the standard `WINDOW` clause.
fn window_name_length(input: &Parser<'_>) -> Option<usize> {
    const WINDOW_KINDS: [&str; 3] = ["TUMBLING", "HOPPING", "SESSION"];

    match input.peek_tokens::<3>() {
        [Token::Word(_), kind, Token::LParen] if is_word(&kind, &WINDOW_KINDS) => Some(1),
        [kind, Token::LParen, _] if is_word(&kind, &WINDOW_KINDS) => Some(0),
        _ => None,
    }
}

fn subscript(index: Token) -> Vec<Token> {
    vec![Token::LBracket, index, Token::RBracket]
}

/// Returns whether a query can start after `previous`, which is `None` at the start of the statement.
fn can_start_query(previous: Option<&Token>) -> bool {
    const BEFORE_QUERY: [&str; 7] = [
        "UNION",
        "INTERSECT",
        "EXCEPT",
        "ALL",
        "EXPLAIN",
        "ANALYZE",
        "VERBOSE",
    ];

    match previous {
        None | Some(Token::LParen | Token::RParen) => true,
        Some(token) => is_word(token, &BEFORE_QUERY),
    }
}

/// Returns whether the next tokens are `x =>` or `(x, y) =>`. A lambda has at most three parameters.
fn is_lambda(input: &Parser<'_>) -> bool {
    use Token::{Comma, LParen, RArrow, RParen, Word};
    matches!(
        input.peek_tokens::<8>(),
        [Word(_), RArrow, ..]
            | [LParen, Word(_), RParen, RArrow, ..]
            | [LParen, Word(_), Comma, Word(_), RParen, RArrow, ..]
            | [
                LParen,
                Word(_),
                Comma,
                Word(_),
                Comma,
                Word(_),
                RParen,
                RArrow
            ]
    )
}

/// Consumes the remaining arguments of a call, which are lambdas. Returns their text and the columns that they capture
/// as arguments, each preceded by a comma.
fn lambdas(input: &mut Parser<'_>) -> Result<Vec<Token>> {
    let text = take_remaining_arguments(input)?;
    let parsed = sql_planner::Lambdas::parse(&text)
        .map_err(|error| BatchError::new("42601", error.message))?;

    let mut tokens = vec![Token::Comma, Token::SingleQuotedString(text)];
    for column in parsed.captured_columns() {
        let mut separator = Token::Comma;
        for part in column {
            tokens.extend([separator, Token::make_word(part, Some('"'))]);
            separator = Token::Period;
        }
    }
    Ok(tokens)
}

/// Consumes the tokens before the parenthesis that closes the current call, and returns their text.
fn take_remaining_arguments(input: &mut Parser<'_>) -> Result<String> {
    let mut words = Vec::new();
    let mut depth = 0_usize;

    loop {
        match &input.peek_token_ref().token {
            Token::EOF => break,
            Token::RParen if depth == 0 => break,
            Token::RParen => depth -= 1,
            Token::LParen => depth += 1,
            _ => {}
        }

        words.push(token_text(input.next_token().token));
        if words.len() > MAX_LAMBDA_TOKENS {
            return Err(BatchError::too_complex(
                "tokens in the lambdas of a call",
                MAX_LAMBDA_TOKENS,
            ));
        }
    }

    Ok(words.join(" "))
}

/// Returns the text of a token, with standard quoting for strings and quoted names.
fn token_text(token: Token) -> String {
    match token {
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => quote(&text, '\''),
        Token::Word(word) if word.quote_style.is_some() => quote(&word.value, '"'),
        other => other.to_string(),
    }
}

/// Encloses `text` in `mark`, and doubles each `mark` in it.
fn quote(text: &str, mark: char) -> String {
    let escaped = text.replace(mark, &format!("{mark}{mark}"));
    format!("{mark}{escaped}{mark}")
}

/// Parses a `WINDOW` clause from its kind on. Grace period and retention have no effect, because a bounded query
/// treats no record as late.
fn window(input: &mut Parser<'_>) -> Result<Vec<Token>> {
    let kind = input.next_token().token.to_string().to_lowercase();
    input.expect_token(&Token::LParen)?;

    if kind != "session" {
        expect_words(input, &["SIZE"])?;
    }
    let mut arguments = vec![duration_ms(input)?];
    if kind == "hopping" {
        input.expect_token(&Token::Comma)?;
        expect_words(input, &["ADVANCE", "BY"])?;
        arguments.push(duration_ms(input)?);
    }

    while input.consume_token(&Token::Comma) {
        let is_retention = is_word(&input.peek_token().token, &["RETENTION"]);
        let words: &[&str] = if is_retention {
            &["RETENTION"]
        } else {
            &["GRACE", "PERIOD"]
        };
        expect_words(input, words)?;
        duration_ms(input)?;
    }

    input.expect_token(&Token::RParen)?;
    Ok([vec![Token::Comma], marker(&kind, &arguments)].concat())
}

/// Parses the rest of a `WITHIN` clause and the `ON` that follows it.
fn within(input: &mut Parser<'_>) -> Result<Vec<Token>> {
    let bounds = if input.consume_token(&Token::LParen) {
        let before = duration_ms(input)?;
        input.expect_token(&Token::Comma)?;
        let after = duration_ms(input)?;
        input.expect_token(&Token::RParen)?;
        [before, after]
    } else {
        [duration_ms(input)?; 2]
    };

    // A bounded query treats no record as late, so the grace period has no effect.
    if is_word(&input.peek_token().token, &["GRACE"]) {
        expect_words(input, &["GRACE", "PERIOD"])?;
        duration_ms(input)?;
    }

    expect_words(input, &["ON"])?;
    // `OR` binds least, so the marker leaves the grouping of the condition unchanged. `resolve` removes it.
    Ok([
        vec![Token::make_keyword("ON")],
        marker("within", &bounds),
        vec![Token::make_keyword("OR")],
    ]
    .concat())
}

/// Parses the rest of `FOR SYSTEM_TIME AS OF column`.
fn as_of(input: &mut Parser<'_>) -> Result<Vec<Token>> {
    expect_words(input, &["SYSTEM_TIME", "AS", "OF"])?;

    let mut tokens = vec![
        Token::LParen,
        Token::make_word(AS_OF_MARKER, Some(MARKER_QUOTE)),
        Token::Comma,
    ];
    loop {
        let part = input.next_token();
        if !matches!(part.token, Token::Word(_)) {
            return Ok(input.expected("a column such as o.ROWTIME", part)?);
        }
        tokens.push(part.token);

        if !input.consume_token(&Token::Period) {
            tokens.push(Token::RParen);
            return Ok(tokens);
        }
        tokens.push(Token::Period);
    }
}

fn marker(name: &str, arguments: &[i64]) -> Vec<Token> {
    let mut tokens = vec![Token::make_word(name, Some(MARKER_QUOTE))];
    for (index, argument) in arguments.iter().enumerate() {
        tokens.push(if index == 0 {
            Token::LParen
        } else {
            Token::Comma
        });
        tokens.push(Token::Number(argument.to_string(), false));
    }
    tokens.push(Token::RParen);
    tokens
}

fn duration_ms(input: &mut Parser<'_>) -> std::result::Result<i64, ParserError> {
    /// Leaves room to add a duration to a timestamp.
    const MAX_DURATION_MS: i64 = i64::MAX / 4;

    let count = input.next_token();
    let unit = input.next_token();
    let millis = match (&count.token, &unit.token) {
        (Token::Number(count, _), Token::Word(unit)) => {
            sql_planner::duration_ms(count, &unit.value)
        }
        _ => None,
    };

    match millis {
        Some(millis) if millis <= MAX_DURATION_MS => Ok(millis),
        _ => input.expected("a duration such as 5 MINUTES", count),
    }
}

fn expect_words(input: &mut Parser<'_>, words: &[&str]) -> std::result::Result<(), ParserError> {
    for word in words {
        let found = input.next_token();
        if !is_word(&found.token, &[*word]) {
            return input.expected(word, found);
        }
    }
    Ok(())
}

fn is_word(token: &Token, any_of: &[&str]) -> bool {
    let Token::Word(word) = token else {
        return false;
    };
    word.quote_style.is_none()
        && any_of
            .iter()
            .any(|expected| word.value.eq_ignore_ascii_case(expected))
}
