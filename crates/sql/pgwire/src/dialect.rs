//! Queries in Postgres' dialect over tables in memory: its catalogue, and rows that the owner has read for a query.
//!
//! A query is compiled once: names are found and types known before there is any row. The result are closures over an
//! [`Env`], the row at hand with those of the queries around it.

mod expr;
mod functions;
mod limits;
mod names;
mod scalar;
mod select;
mod sets;

use crate::catalog::{Catalog, Scan};
use crate::datum::Datum;
use crate::types::Kind;
use limits::Budget;
use select::Compiler;
use sqlparser::ast::{SetExpr, Statement};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Tokenizer;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Why a query is not answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// Postgres' code for it.
    pub code: &'static str,
    /// A sentence.
    pub message: String,
}

pub(crate) type Result<T> = std::result::Result<T, Refusal>;

pub(crate) fn refuse<T>(code: &'static str, message: impl Into<String>) -> Result<T> {
    Err(Refusal { code, message: message.into() })
}

/// Something that Postgres has and this has not.
pub(crate) fn unsupported<T>(what: impl Into<String>) -> Result<T> {
    refuse("0A000", what)
}

/// All rows of the user's relations that a query reads, in the order of its scans.
pub(crate) struct Data<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) scans: Vec<Rows>,
    /// Rows that recursive queries have found in their last round.
    pub(crate) working: RefCell<Vec<Rows>>,
    pub(crate) budget: Budget,
}

pub(crate) type Row = Vec<Datum>;
pub(crate) type Rows = Rc<Vec<Row>>;

/// The row at hand, and those around it.
pub(crate) struct Env<'a> {
    pub(crate) data: &'a Data<'a>,
    pub(crate) row: &'a [Datum],
    /// The rows of its group.
    pub(crate) group: Option<&'a [Row]>,
    /// The numbers that window functions give it.
    pub(crate) numbers: &'a [i64],
    pub(crate) outer: Option<&'a Env<'a>>,
}

impl Env<'_> {
    /// The same place in the query with another row.
    pub(crate) fn with_row<'b>(&'b self, row: &'b [Datum]) -> Env<'b> {
        Env { data: self.data, row, group: None, numbers: &[], outer: self.outer }
    }

    /// For a query within an expression, whose outer row is this one.
    pub(crate) fn within<'b>(&'b self) -> Env<'b> {
        Env { data: self.data, row: &[], group: None, numbers: &[], outer: Some(self) }
    }
}

pub(crate) type Run = Rc<dyn Fn(&Env<'_>) -> Result<Datum>>;

/// A compiled expression.
#[derive(Clone)]
pub(crate) struct Code {
    pub(crate) of: Kind,
    /// The value where it is the same for all rows.
    pub(crate) constant: Option<Datum>,
    /// It gives an array whose items are rows.
    pub(crate) is_set: bool,
    /// Where it is a parameter without a type: the type of what it meets.
    pub(crate) parameter: Option<Rc<Cell<Kind>>>,
    pub(crate) run: Run,
}

impl Code {
    pub(crate) fn new(of: Kind, run: impl Fn(&Env<'_>) -> Result<Datum> + 'static) -> Code {
        Code { of, constant: None, is_set: false, parameter: None, run: Rc::new(run) }
    }

    pub(crate) fn constant(of: Kind, value: Datum) -> Code {
        let known = value.clone();
        Code { constant: Some(value), ..Code::new(of, move |_| Ok(known.clone())) }
    }

    pub(crate) fn value(&self, env: &Env<'_>) -> Result<Datum> {
        let value = (self.run)(env)?;
        env.data.budget.charge_value(&value)?;
        Ok(value)
    }

    pub(crate) fn is_true(&self, env: &Env<'_>) -> Result<bool> {
        Ok(self.value(env)? == Datum::Bool(true))
    }
}

/// A column that expressions may name.
#[derive(Clone, Debug)]
pub(crate) struct Named {
    pub(crate) table: String,
    pub(crate) name: String,
    pub(crate) of: Kind,
}

/// A part of a query that gives rows.
pub(crate) struct Node {
    pub(crate) columns: Vec<Named>,
    pub(crate) run: RunRows,
}

pub(crate) type RunRows = Rc<dyn Fn(&Env<'_>) -> Result<Rows>>;

/// A query that is ready to run.
pub struct Query {
    node: Node,
    scans: Vec<Scan>,
}

/// Whether a text is one query in Postgres' dialect; `None` for what its grammar does not have.
fn parse(text: &str) -> Result<Option<sqlparser::ast::Query>> {
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, text).tokenize_with_location();
    let tokens = tokens.or_else(|error| refuse("42601", error.to_string()))?;
    limits::check_tokens(&tokens)?;
    let statements = Parser::new(&PostgreSqlDialect {}).with_tokens_with_locations(tokens).parse_statements();
    let statements = statements.or_else(|error| refuse("42601", error.to_string()))?;
    match <[Statement; 1]>::try_from(statements) {
        Ok([Statement::Query(query)]) if !matches!(*query.body, SetExpr::Insert(_) | SetExpr::Update(_)) => {
            Ok(Some(*query))
        }
        _ => Ok(None),
    }
}

impl Query {
    /// Compiles a query.
    ///
    /// # Errors
    /// When it is none, or names something that is not there.
    pub fn new(text: &str, catalog: &Catalog) -> std::result::Result<Query, Refusal> {
        let Some(query) = parse(text)? else { return refuse("0A000", "only SELECT is supported here") };
        let mut compiler = Compiler::new(catalog);
        let node = compiler.query(&query, None)?;
        Ok(Query { node, scans: compiler.scans })
    }

    /// The types of a query's parameters. Those that are not 0 in `declared` are known.
    ///
    /// # Errors
    /// As with [`Query::new`].
    pub fn parameters(text: &str, declared: &[Kind], catalog: &Catalog) -> std::result::Result<Vec<Kind>, Refusal> {
        let Some(query) = parse(text)? else { return refuse("0A000", "only SELECT is supported here") };
        let mut compiler = Compiler::new(catalog);
        let slot = |of: &Kind| Rc::new(Cell::new(if of.0 == 0 { Kind::UNKNOWN } else { *of }));
        compiler.parameters = declared.iter().map(slot).collect();
        compiler.query(&query, None)?;
        let known = |of: Kind| if of == Kind::UNKNOWN { Kind::TEXT } else { of };
        Ok(compiler.parameters.iter().map(|of| known(of.get())).collect())
    }

    /// The relations of users whose rows it needs.
    #[must_use]
    pub fn scans(&self) -> &[Scan] {
        &self.scans
    }

    /// Its columns.
    #[must_use]
    pub fn columns(&self) -> Vec<(String, Kind)> {
        let known = |of: Kind| if of == Kind::UNKNOWN { Kind::TEXT } else { of };
        self.node.columns.iter().map(|column| (column.name.clone(), known(column.of))).collect()
    }

    /// Its rows. `scans` are those of the user's relations, in the order of [`Query::scans`].
    ///
    /// # Errors
    /// When a value has no place in a type, and the like.
    pub fn run(&self, catalog: &Catalog, scans: Vec<Vec<Vec<Datum>>>) -> std::result::Result<Vec<Vec<Datum>>, Refusal> {
        let scans = scans.into_iter().map(Rc::new).collect();
        let data = Data { catalog, scans, working: RefCell::default(), budget: Budget::default() };
        let env = Env { data: &data, row: &[], group: None, numbers: &[], outer: None };
        let rows = (self.node.run)(&env)?;
        // The caller serializes the rows, which copies every shared value.
        rows.iter().flatten().try_for_each(|value| data.budget.charge(value.memory_bytes()))?;
        drop(data);
        Ok(Rc::try_unwrap(rows).unwrap_or_else(|rows| rows.to_vec()))
    }
}
