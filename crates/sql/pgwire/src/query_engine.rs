//! Evaluates queries on the system catalogs and calls of system information functions. It never reads user data.
//!
//! A query is compiled once, resolving names and types before any row is seen. The result is a tree of closures over an
//! [`EvalContext`], which holds the current row and the rows of enclosing queries.

mod compiler;
mod expr;
mod functions;
mod limits;
mod names;
mod plan;
mod row_sources;
mod scalar;
mod select;
pub(crate) mod sorting;

use crate::catalog::Catalog;
use crate::datum::Datum;
use crate::error::{PgError, Result, query_error};
use crate::settings::Settings;
use crate::types::PgType;
use compiler::Compiler;
use limits::WorkBudget;
pub use limits::{FixedMemoryLimit, QueryLimits};
use plan::{EvalContext, ExecutionData, PlanNode};
use sqlparser::ast::{SetExpr, Statement};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// A query that is ready to run.
pub struct Query {
    node: PlanNode,
    /// The estimated memory of the compiled query, in bytes.
    memory_bytes: usize,
}

/// Replaces `OPERATOR(pg_catalog.=)` with `=`, because the parser rejects the long form before `ANY` and `ALL`.
fn unqualify_equality(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    const LONG_FORM_TOKENS: usize = 6;

    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens {
        output.push(token);

        if let Some(last) = output.last_chunk::<LONG_FORM_TOKENS>()
            && let Some(equals) = qualified_equals_sign(last)
        {
            output.truncate(output.len() - LONG_FORM_TOKENS);
            output.push(equals);
        }
    }

    output
}

/// Returns the token `=` if `tokens` are `OPERATOR(pg_catalog.=)`.
fn qualified_equals_sign(tokens: &[TokenWithSpan; 6]) -> Option<TokenWithSpan> {
    let [
        Token::Word(word),
        Token::LParen,
        Token::Word(schema),
        Token::Period,
        Token::Eq,
        Token::RParen,
    ] = tokens.each_ref().map(|token| &token.token)
    else {
        return None;
    };
    if word.keyword != Keyword::OPERATOR || schema.value != "pg_catalog" {
        return None;
    }

    let [.., equals, _right_parenthesis] = tokens;
    Some(equals.clone())
}

/// Parses Postgres-dialect SQL. Returns `None` if it is valid but not a single query.
fn parse(text: &str, budget: &WorkBudget<'_>) -> Result<Option<sqlparser::ast::Query>> {
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize_with_location();
    let tokens = tokens.or_else(|error| query_error("42601", error.to_string()))?;
    limits::check_tokens(&tokens, budget)?;

    let tokens = unqualify_equality(tokens);
    let statements = Parser::new(&PostgreSqlDialect {})
        .with_tokens_with_locations(tokens)
        .parse_statements();
    let statements = statements.or_else(|error| query_error("42601", error.to_string()))?;

    match <[Statement; 1]>::try_from(statements) {
        Ok([Statement::Query(query)])
            if !matches!(*query.body, SetExpr::Insert(_) | SetExpr::Update(_)) =>
        {
            Ok(Some(*query))
        }
        _ => Ok(None),
    }
}

impl Query {
    /// Compiles a query.
    ///
    /// # Errors
    /// Returns an error if the text is not a valid query, reads a user relation, or refers to something that does not
    /// exist, or if it exceeds a limit.
    pub fn new(
        text: &str,
        catalog: &Catalog,
        limits: &dyn QueryLimits,
    ) -> std::result::Result<Query, PgError> {
        let budget = WorkBudget::new(limits);
        let Some(query) = parse(text, &budget)? else {
            return query_error("0A000", "only SELECT is supported here");
        };

        let node = Compiler::new(catalog, &budget).compile_query(&query, None)?;
        Ok(Query {
            node,
            memory_bytes: budget.memory_bytes(),
        })
    }

    /// Infers the types of a query's parameters. Nonzero entries in `declared` are already known.
    ///
    /// # Errors
    /// See [`Query::new`].
    pub fn infer_parameter_types(
        text: &str,
        declared: &[PgType],
        catalog: &Catalog,
        limits: &dyn QueryLimits,
    ) -> std::result::Result<Vec<PgType>, PgError> {
        let budget = WorkBudget::new(limits);
        let Some(query) = parse(text, &budget)? else {
            return query_error("0A000", "only SELECT is supported here");
        };

        let initial_type = |ty: PgType| if ty == PgType(0) { PgType::UNKNOWN } else { ty };
        let mut compiler = Compiler::new(catalog, &budget);
        compiler.parameter_types = declared
            .iter()
            .map(|ty| Rc::new(Cell::new(initial_type(*ty))))
            .collect();

        // Each parameter takes the first type to which the compiler casts it.
        compiler.compile_query(&query, None)?;

        Ok(compiler
            .parameter_types
            .iter()
            .map(|ty| ty.get().or_text())
            .collect())
    }

    /// Returns the result columns.
    #[must_use]
    pub fn columns(&self) -> Vec<(String, PgType)> {
        self.node
            .columns
            .iter()
            .map(|column| (column.name.clone(), column.ty.or_text()))
            .collect()
    }

    /// Runs the query. `set_config` changes `settings`.
    ///
    /// # Errors
    /// Returns an error if evaluation fails, for example on an invalid cast, or if it exceeds a limit.
    pub fn run(
        &self,
        catalog: &Catalog,
        settings: &mut Settings,
        limits: &dyn QueryLimits,
    ) -> std::result::Result<Vec<Vec<Datum>>, PgError> {
        let data = ExecutionData {
            catalog,
            settings: RefCell::new(settings.clone()),
            working_tables: RefCell::default(),
            budget: WorkBudget::new(limits),
        };
        data.budget.charge_memory(self.memory_bytes)?;

        let env = EvalContext {
            data: &data,
            row: &[],
            group: None,
            window_values: &[],
            outer: None,
        };
        let rows = (self.node.rows_fn)(&env)?;

        // Count the full size of every result value against the query's work budget. Values that share memory here
        // become separate copies when the caller serializes the rows.
        for value in rows.iter().flatten() {
            data.budget.charge_memory(value.memory_bytes())?;
        }

        // The query works on a copy of the settings, so that `set_config` has no effect if it fails.
        *settings = data.settings.take();
        drop(data);
        Ok(Rc::try_unwrap(rows).unwrap_or_else(|rows| rows.to_vec()))
    }
}
