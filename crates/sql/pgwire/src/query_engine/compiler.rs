//! The state of the compiler: the columns and CTEs in scope, and the size of the query so far.

use super::limits::{
    COMPILED_NODE_BYTES, MAX_COMPILED_DEPTH, MAX_COMPILED_NODES, WorkBudget, too_deep_error,
};
use super::plan::{CompiledExpr, PlanNode, RowsFn, ScopeColumn};
use super::sorting::SortKey;
use crate::catalog::Catalog;
use crate::error::{Result, query_error};
use crate::types::PgType;
use sqlparser::ast::Query;
use std::cell::Cell;
use std::rc::Rc;

/// Maximum number of rows that a query may hold at a time.
pub(super) const ROWS_MAX: usize = 5_000_000;

/// Maximum number of columns in a result or a join, as in Postgres.
pub(super) const COLUMNS_MAX: usize = 1664;

/// The columns in scope, including those of enclosing queries.
pub(crate) struct Scope<'a> {
    pub(crate) columns: &'a [ScopeColumn],
    /// Whether aggregates are allowed here.
    pub(crate) is_grouped: bool,
    /// Set to true when an expression refers to a column of this scope.
    pub(crate) is_referenced: Cell<bool>,
    pub(crate) outer: Option<&'a Scope<'a>>,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(columns: &'a [ScopeColumn], outer: Option<&'a Scope<'a>>) -> Scope<'a> {
        Scope {
            columns,
            is_grouped: false,
            is_referenced: Cell::new(false),
            outer,
        }
    }
}

/// A common table expression (CTE).
#[derive(Clone)]
pub(super) enum CommonTableExpr {
    Query(Rc<Query>),
    /// A recursive CTE, which is compiled only once.
    Rows {
        columns: Vec<ScopeColumn>,
        rows_fn: RowsFn,
        /// The nesting depth of `rows_fn`, which counts again wherever the CTE is read.
        depth: usize,
    },
}

/// A CTE that is in scope.
#[derive(Clone)]
pub(super) struct NamedCte {
    pub(super) name: String,
    /// New names for the leading columns of the definition.
    pub(super) column_names: Vec<String>,
    pub(super) definition: CommonTableExpr,
}

impl NamedCte {
    /// Creates a CTE from a plan node whose nesting depth is `depth`.
    pub(super) fn compiled(name: String, node: PlanNode, depth: usize) -> NamedCte {
        let PlanNode { columns, rows_fn } = node;
        NamedCte {
            name,
            column_names: Vec::new(),
            definition: CommonTableExpr::Rows {
                columns,
                rows_fn,
                depth,
            },
        }
    }
}

pub(crate) struct Compiler<'c> {
    pub(crate) catalog: &'c Catalog,
    pub(super) budget: &'c WorkBudget<'c>,
    pub(super) ctes: Vec<NamedCte>,
    pub(super) recursive_cte_count: usize,
    /// The types of the query's parameters. Used only while the compiler is inferring them.
    pub(super) parameter_types: Vec<Rc<Cell<PgType>>>,
    /// The partition and order keys of the current `SELECT`'s window functions.
    pub(crate) windows: Vec<WindowSpec>,
    /// The current nesting depth of the query being compiled. [`Compiler::compile_nested`] enforces the limit on it.
    pub(super) depth: usize,
    /// The highest value of `depth` since the current recursive CTE began.
    pub(super) max_depth: usize,
    pub(super) size: usize,
}

/// A window function's partition keys and sort keys.
pub(crate) struct WindowSpec {
    pub(super) partition_by: Vec<CompiledExpr>,
    pub(super) order_by: Vec<SortKey>,
}

impl<'c> Compiler<'c> {
    pub(crate) fn new(catalog: &'c Catalog, budget: &'c WorkBudget<'c>) -> Compiler<'c> {
        Compiler {
            catalog,
            budget,
            ctes: Vec::new(),
            recursive_cte_count: 0,
            parameter_types: Vec::new(),
            windows: Vec::new(),
            depth: 0,
            max_depth: 0,
            size: 0,
        }
    }

    /// Compiles a nested part of a query, counting it as `levels` more levels toward the nesting depth limit.
    pub(super) fn compile_nested<T>(
        &mut self,
        levels: usize,
        compile: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        self.add_compiled_size(levels)?;
        if self.depth + levels > MAX_COMPILED_DEPTH {
            return too_deep_error();
        }

        self.depth += levels;
        self.max_depth = self.max_depth.max(self.depth);
        let compiled = compile(self);
        self.depth -= levels;

        compiled
    }

    /// Adds `size` to the size of the compiled query, and fails if the total exceeds `MAX_COMPILED_NODES`.
    pub(super) fn add_compiled_size(&mut self, size: usize) -> Result<()> {
        self.size += size;
        if self.size > MAX_COMPILED_NODES {
            return query_error("54001", "the query is too complex; split it");
        }

        self.budget.charge_memory(size * COMPILED_NODE_BYTES)
    }
}
