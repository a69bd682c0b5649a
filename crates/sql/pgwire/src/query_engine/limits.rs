//! Limits on what one query can use: stack depth, compiled size, and memory and time at run time.

use crate::datum::Datum;
use crate::error::{PgError, Result, query_error};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::cell::Cell;
use std::sync::Arc;

/// Maximum number of tokens in a query.
const TOKENS_MAX: usize = 100_000;
/// Maximum depth of a query's syntax tree, as estimated by [`syntax_depth`].
const MAX_SYNTAX_DEPTH: usize = 400;
/// Maximum nesting depth of expressions, queries and joins, measured after `WITH` queries are expanded.
pub(super) const MAX_COMPILED_DEPTH: usize = 200;
/// Maximum total number of expressions, queries and catalog rows in a compiled query. Expanding `WITH` queries can make
/// this number grow exponentially with the length of the SQL text.
pub(super) const MAX_COMPILED_NODES: usize = 500_000;
/// The limit on one computed value, in bytes. An array of a million numbers fits.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// Maximum nesting depth of arrays and records, as in Postgres.
const MAX_VALUE_DEPTH: usize = 6;
/// Maximum units of work per query. Each evaluated expression and each allocated byte costs one unit.
const MAX_WORK_UNITS: usize = 2 << 30;

/// Maximum length of an identifier, in bytes. Each column of each join has a copy of its name and its table's name.
const MAX_IDENTIFIER_BYTES: usize = 1024;
/// The estimated size of a token and its node in the syntax tree, in bytes.
const TOKEN_BYTES: usize = 512;
/// The estimated size of a compiled expression or query, in bytes.
pub(super) const COMPILED_NODE_BYTES: usize = 256;
/// The factor by which the memory of a row exceeds the size of its values. Operators copy rows, and vectors grow.
const ROW_OVERHEAD_FACTOR: usize = 2;
/// A query reserves memory in steps of this many bytes.
const RESERVATION_STEP_BYTES: usize = 256 << 10;

/// The limits that the caller sets for one query.
pub trait QueryLimits {
    /// Grows the query's memory to at least `bytes` in total. The memory is needed until the query is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the memory is not available, which ends the query.
    fn reserve_memory(&self, bytes: usize) -> std::result::Result<(), PgError>;

    /// Returns whether the query must stop, because it was canceled or has timed out.
    fn is_canceled(&self) -> bool;
}

/// Limits a query to a fixed amount of memory, in bytes, and never cancels it.
#[derive(Clone, Copy, Debug)]
pub struct FixedMemoryLimit(pub usize);

impl QueryLimits for FixedMemoryLimit {
    fn reserve_memory(&self, bytes: usize) -> Result<()> {
        if bytes <= self.0 {
            return Ok(());
        }

        let limit = format!("its memory limit of {} bytes", self.0);
        query_error(
            "53200",
            format!("the query on the system catalogs exceeds {limit}; add a condition"),
        )
    }

    fn is_canceled(&self) -> bool {
        false
    }
}

pub(super) fn too_deep_error<T>() -> Result<T> {
    query_error(
        "54001",
        "the query is nested too deeply; split it, or use IN (..) instead of many OR conditions",
    )
}

/// Rejects a query whose syntax tree would be too large or too deep. The parser's recursion limit is not enough,
/// because the parser builds chains such as `a OR b OR c` in a loop, and such a chain still produces a deep tree.
pub(super) fn check_tokens(tokens: &[TokenWithSpan], budget: &WorkBudget<'_>) -> Result<()> {
    let significant = || {
        tokens
            .iter()
            .map(|token| &token.token)
            .filter(|token| !matches!(token, Token::Whitespace(_)))
    };

    if significant().count() > TOKENS_MAX {
        return query_error(
            "54000",
            format!("the query has more than {TOKENS_MAX} tokens"),
        );
    }
    if syntax_depth(significant()) > MAX_SYNTAX_DEPTH {
        return too_deep_error();
    }

    let is_long_identifier = |token: &Token| matches!(token, Token::Word(word) if word.value.len() > MAX_IDENTIFIER_BYTES);
    if significant().any(is_long_identifier) {
        return query_error(
            "42622",
            format!("an identifier is longer than {MAX_IDENTIFIER_BYTES} bytes"),
        );
    }

    budget.charge_memory(syntax_tree_bytes(significant()))
}

/// Estimates the memory of a syntax tree, including the copies that the compiler holds of each enclosing query.
fn syntax_tree_bytes<'t>(tokens: impl Iterator<Item = &'t Token>) -> usize {
    let mut bytes = 0;
    let mut depth: usize = 0;

    for token in tokens {
        match token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ => {}
        }
        bytes += (depth + 1) * (TOKEN_BYTES + token.to_string().len());
    }

    bytes
}

/// Counters used to estimate the syntax tree depth of the tokens between one pair of brackets.
#[derive(Default)]
struct NestingLevel {
    /// The number of set operators, such as `UNION`, between this pair of brackets. They are counted separately from
    /// other operators, because a comma ends a chain of other operators but not a chain of set operators.
    set_operator_count: usize,
    /// Operators in the current comma-separated item.
    operator_count: usize,
    /// The maximum depth of the bracketed subexpressions within the current item of a comma-separated list.
    inner: usize,
    /// The greatest depth among the previous comma-separated items.
    max_item_depth: usize,
}

impl NestingLevel {
    /// Counts a bracketed subexpression of depth `inner_depth` as part of the current item.
    fn add_brackets(&mut self, inner_depth: usize) {
        self.operator_count += 1;
        self.inner = self.inner.max(inner_depth);
    }

    /// Starts the next item of a comma-separated list.
    fn start_item(&mut self) {
        self.max_item_depth = self.item_depth();
        self.operator_count = 0;
        self.inner = 0;
    }

    fn item_depth(&self) -> usize {
        self.max_item_depth.max(self.operator_count + self.inner)
    }

    fn depth(&self) -> usize {
        1 + self.set_operator_count + self.item_depth()
    }
}

/// Returns an upper bound on the depth of the syntax tree that the tokens would parse to. Each token that could be an
/// operator is assumed to add one level.
fn syntax_depth<'t>(tokens: impl Iterator<Item = &'t Token>) -> usize {
    use Keyword as K;

    let mut level = NestingLevel::default();
    let mut outer = Vec::<NestingLevel>::new();
    for token in tokens {
        match token {
            Token::LParen | Token::LBracket | Token::LBrace => {
                outer.push(std::mem::take(&mut level))
            }
            Token::RParen | Token::RBracket | Token::RBrace => {
                let depth = level.depth();
                level = outer.pop().unwrap_or_default();
                level.add_brackets(depth);
            }
            Token::Comma => level.start_item(),
            Token::Number(..)
            | Token::SingleQuotedString(_)
            | Token::Placeholder(_)
            | Token::Period => {}
            Token::Word(word) => match word.keyword {
                K::UNION | K::EXCEPT | K::INTERSECT | K::MINUS => level.set_operator_count += 1,
                K::NoKeyword
                | K::CASE
                | K::WHEN
                | K::THEN
                | K::ELSE
                | K::END
                | K::AS
                | K::NULL
                | K::TRUE
                | K::FALSE => {}
                _ => level.operator_count += 1,
            },
            _ => level.operator_count += 1,
        }
    }

    // Brackets that were never closed count too.
    outer.iter().chain([&level]).map(NestingLevel::depth).sum()
}

/// Counts the work that a query has done, and estimates the memory that it holds.
pub(crate) struct WorkBudget<'a> {
    limits: &'a dyn QueryLimits,
    /// The units of work so far.
    used: Cell<usize>,
    /// Rows count until the expression that contains their query has been evaluated, or else until the end.
    memory_bytes: Cell<usize>,
    reserved_bytes: Cell<usize>,
}

impl<'a> WorkBudget<'a> {
    pub(crate) fn new(limits: &'a dyn QueryLimits) -> WorkBudget<'a> {
        WorkBudget {
            limits,
            used: Cell::new(0),
            memory_bytes: Cell::new(0),
            reserved_bytes: Cell::new(0),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes.get()
    }

    /// Counts an allocation of `bytes` as memory and as work.
    pub(crate) fn charge_memory(&self, bytes: usize) -> Result<()> {
        let total = self.memory_bytes.get().saturating_add(bytes);
        self.memory_bytes.set(total);

        if total > self.reserved_bytes.get() {
            let reserved = total.saturating_add(RESERVATION_STEP_BYTES);
            self.limits.reserve_memory(reserved)?;
            self.reserved_bytes.set(reserved);
        }

        self.charge(bytes)
    }

    /// Calls `evaluate`, and then counts only its result as memory, because it has dropped everything else.
    pub(super) fn charge_evaluation(
        &self,
        evaluate: impl FnOnce() -> Result<Datum>,
    ) -> Result<Datum> {
        let before = self.memory_bytes.get();
        let value = evaluate()?;

        self.memory_bytes.set(before);
        self.charge_value(&value)?;

        Ok(value)
    }

    /// Counts work that allocates nothing that outlives it.
    pub(crate) fn charge(&self, work: usize) -> Result<()> {
        if self.limits.is_canceled() {
            return query_error("57014", "the statement was canceled");
        }

        self.used.set(self.used.get().saturating_add(work));
        if self.used.get() > MAX_WORK_UNITS {
            return query_error(
                "54000",
                "the query needs too much memory or time; add a condition or LIMIT",
            );
        }

        Ok(())
    }

    /// Counts the cost of creating `count` rows of `width` values each against the query's work budget.
    pub(crate) fn charge_rows(&self, count: usize, width: usize) -> Result<()> {
        self.charge_memory(
            count.saturating_mul((width + 1) * size_of::<Datum>() * ROW_OVERHEAD_FACTOR),
        )
    }

    /// Counts the size of an expression's result against the query's work budget. If the result shares its memory with
    /// a row or a constant, it was counted earlier and is not counted again.
    fn charge_value(&self, value: &Datum) -> Result<()> {
        let is_new = match value {
            Datum::Text(text) => Arc::strong_count(text) == 1,
            Datum::Bytes(bytes) => Arc::strong_count(bytes) == 1,
            Datum::Array(items) => Arc::strong_count(items) == 1,
            Datum::Record(fields) => Arc::strong_count(fields) == 1,
            _ => false,
        };
        let mut bytes = 0;
        if is_new {
            add_value_size(value, 0, &mut bytes)?;
        }

        self.charge(size_of::<Datum>() / 4)?;
        self.charge_memory(bytes)
    }
}

/// Adds the size of `value` to `bytes`. Returns an error as soon as the size or nesting depth limit is exceeded.
fn add_value_size(value: &Datum, depth: usize, bytes: &mut usize) -> Result<()> {
    *bytes += size_of::<Datum>() + value.byte_len();
    check_size(*bytes)?;
    match value {
        Datum::Array(_) | Datum::Record(_) if depth == MAX_VALUE_DEPTH => query_error(
            "54000",
            format!("a value has more than {MAX_VALUE_DEPTH} levels of arrays and records"),
        ),
        Datum::Array(items) => items
            .iter()
            .try_for_each(|item| add_value_size(item, depth + 1, bytes)),
        Datum::Record(fields) => fields
            .iter()
            .try_for_each(|(_, field)| add_value_size(field, depth + 1, bytes)),
        _ => Ok(()),
    }
}

/// Returns an error if a value of `bytes` bytes would exceed the size limit. SQL functions whose result can be much
/// larger than their input call this before allocating the result.
pub(super) fn check_size(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        query_error("54000", "a computed value is larger than 64 MiB")
    } else {
        Ok(())
    }
}

/// Returns an error if the combined size of `values` exceeds the size limit for a single value.
pub(super) fn check_total(values: &[Datum]) -> Result<()> {
    let mut bytes = 0;
    values
        .iter()
        .try_for_each(|value| add_value_size(value, 0, &mut bytes))
}
