//! Evaluates queries on the system catalogs and calls of system information functions. It never reads user data.
//!
//! A query is compiled once, resolving names and types before any row is seen. The result is a tree of closures over an
//! [`EvalContext`], which holds the current row and the rows of enclosing queries.

mod expr;
mod functions;
mod limits;
mod names;
mod row_sources;
mod scalar;
mod select;

use crate::catalog::Catalog;
use crate::datum::Datum;
use crate::error::{PgError, Result, query_error, unsupported_error};
use crate::settings::Settings;
use crate::types::PgType;
use limits::WorkBudget;
pub use limits::{FixedMemoryLimit, QueryLimits};
use select::Compiler;
use sqlparser::ast::{SetExpr, Statement};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The data for one execution of a query.
pub(crate) struct ExecutionData<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) settings: RefCell<Settings>,
    /// For each recursive `WITH` query, the rows that it produced in its most recent iteration.
    pub(crate) working_tables: RefCell<Vec<Rows>>,
    pub(crate) budget: WorkBudget<'a>,
}

pub(crate) type Row = Vec<Datum>;
pub(crate) type Rows = Rc<Vec<Row>>;

/// The evaluation context: the current row and the rows of enclosing queries.
pub(crate) struct EvalContext<'a> {
    pub(crate) data: &'a ExecutionData<'a>,
    pub(crate) row: &'a [Datum],
    /// When evaluating an aggregate, the rows of the current `GROUP BY` group.
    pub(crate) group: Option<&'a [Row]>,
    /// The window function values for the current row.
    pub(crate) window_values: &'a [i64],
    pub(crate) outer: Option<&'a EvalContext<'a>>,
}

impl EvalContext<'_> {
    /// Returns a context at the same query level with a different row.
    pub(crate) fn with_row<'b>(&'b self, row: &'b [Datum]) -> EvalContext<'b> {
        EvalContext {
            data: self.data,
            row,
            group: None,
            window_values: &[],
            outer: self.outer,
        }
    }

    /// Returns the context for a subquery, with this row as its outer row.
    pub(crate) fn subquery_context<'b>(&'b self) -> EvalContext<'b> {
        EvalContext {
            data: self.data,
            row: &[],
            group: None,
            window_values: &[],
            outer: Some(self),
        }
    }
}

pub(crate) type EvalFn = Rc<dyn Fn(&EvalContext<'_>) -> Result<Datum>>;

/// A compiled expression.
#[derive(Clone)]
pub(crate) struct CompiledExpr {
    pub(crate) ty: PgType,
    /// The value, if it is constant across rows.
    pub(crate) constant: Option<Datum>,
    /// Whether the expression is set-returning: it yields an array whose elements become rows.
    pub(crate) is_set: bool,
    /// If the expression is a query parameter such as `$1`, the cell in which the parameter's inferred type is stored.
    pub(crate) inferred_parameter_type: Option<Rc<Cell<PgType>>>,
    pub(crate) eval_fn: EvalFn,
}

impl CompiledExpr {
    pub(crate) fn new(
        ty: PgType,
        run: impl Fn(&EvalContext<'_>) -> Result<Datum> + 'static,
    ) -> CompiledExpr {
        CompiledExpr {
            ty,
            constant: None,
            is_set: false,
            inferred_parameter_type: None,
            eval_fn: Rc::new(run),
        }
    }

    pub(crate) fn constant(ty: PgType, value: Datum) -> CompiledExpr {
        let known = value.clone();
        CompiledExpr {
            constant: Some(value),
            ..CompiledExpr::new(ty, move |_| Ok(known.clone()))
        }
    }

    pub(crate) fn evaluate(&self, env: &EvalContext<'_>) -> Result<Datum> {
        env.data.budget.charge_evaluation(|| (self.eval_fn)(env))
    }

    pub(crate) fn is_true(&self, env: &EvalContext<'_>) -> Result<bool> {
        Ok(self.evaluate(env)? == Datum::Bool(true))
    }
}

/// A column that expressions can refer to.
#[derive(Clone, Debug)]
pub(crate) struct ScopeColumn {
    pub(crate) table: String,
    pub(crate) name: String,
    pub(crate) ty: PgType,
}

/// A plan node that produces rows.
pub(crate) struct PlanNode {
    pub(crate) columns: Vec<ScopeColumn>,
    pub(crate) rows_fn: RowsFn,
}

pub(crate) type RowsFn = Rc<dyn Fn(&EvalContext<'_>) -> Result<Rows>>;

/// A query that is ready to run.
pub struct Query {
    node: PlanNode,
    /// The estimated memory of the compiled query, in bytes.
    memory_bytes: usize,
}

/// Replaces `OPERATOR(pg_catalog.=)` with `=`, because the parser rejects the long form before `ANY` and `ALL`.
fn unqualify_equality(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    for token in tokens {
        output.push(token);
        if let Some(last) = output.last_chunk::<6>()
            && let [
                Token::Word(word),
                Token::LParen,
                Token::Word(schema),
                Token::Period,
                Token::Eq,
                Token::RParen,
            ] = last.each_ref().map(|token| &token.token)
            && word.keyword == Keyword::OPERATOR
            && schema.value == "pg_catalog"
        {
            let equals = last[4].clone();
            output.truncate(output.len() - 6);
            output.push(equals);
        }
    }
    output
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
        let mut compiler = Compiler::new(catalog, &budget);
        let slot = |ty: &PgType| Rc::new(Cell::new(if ty.0 == 0 { PgType::UNKNOWN } else { *ty }));
        compiler.parameter_types = declared.iter().map(slot).collect();
        compiler.compile_query(&query, None)?;
        let known = |ty: PgType| {
            if ty == PgType::UNKNOWN {
                PgType::TEXT
            } else {
                ty
            }
        };
        Ok(compiler
            .parameter_types
            .iter()
            .map(|ty| known(ty.get()))
            .collect())
    }

    /// Returns the result columns.
    #[must_use]
    pub fn columns(&self) -> Vec<(String, PgType)> {
        let known = |ty: PgType| {
            if ty == PgType::UNKNOWN {
                PgType::TEXT
            } else {
                ty
            }
        };
        self.node
            .columns
            .iter()
            .map(|column| (column.name.clone(), known(column.ty)))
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
        rows.iter()
            .flatten()
            .try_for_each(|value| data.budget.charge_memory(value.memory_bytes()))?;
        *settings = data.settings.take();
        drop(data);
        Ok(Rc::try_unwrap(rows).unwrap_or_else(|rows| rows.to_vec()))
    }
}
