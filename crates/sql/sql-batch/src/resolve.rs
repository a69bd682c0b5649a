//! Resolves the names in `FROM`, and rewrites everything that depends on the columns of a relation.
//!
//! DataFusion has no hidden columns, and it does not merge the columns of `USING` as PostgreSQL does. This pass
//! therefore replaces `*` with a list of columns, and `USING` and `NATURAL` with `ON`. Inner queries are resolved
//! first, so the columns of a subquery are known when the query around it is resolved.

mod calls;
mod qualifiers;
mod scope;
mod template;
mod temporal;
mod views;
mod windows;

use crate::columns::{batch_name, original_name, quoted};
use crate::error::{BatchError, Result};
use crate::scan::TableRows;
use crate::syntax::{self, MAX_RELATIONS, flow, item_name, simple_name};
use datafusion::catalog::TableProvider;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, OrderBy, OrderByKind, Query, Select,
    SelectItem, SetExpr, Statement, TableAlias, TableAliasColumnDef, TableFactor,
    TableFunctionArgs, TableWithJoins, VisitorMut, With,
};
pub use qualifiers::DATABASE;
pub(crate) use qualifiers::SCHEMA;
use qualifiers::{check_qualifiers, last_part};
use scope::{Relation, Scope};
use sql_planner::{PlainView, Source, ViewInput};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The value of `version()`.
pub const VERSION: &str = concat!("PostgreSQL 15.0 (Thalweg ", env!("CARGO_PKG_VERSION"), ")");

/// A stream or table that a statement reads.
#[derive(Clone)]
pub(crate) struct Table {
    pub(crate) source: Arc<Source>,
    pub(crate) provider: Arc<dyn TableProvider>,
    pub(crate) rows: TableRows,
}

impl Table {
    /// Returns the columns that `*` selects.
    fn visible_columns(&self) -> Result<Vec<String>> {
        let fields = crate::scan::visible_fields(&self.source)?;

        Ok(fields.iter().map(|field| field.name().clone()).collect())
    }
}

/// Creates the provider of a stream or table.
pub(crate) type OpenTable<'a> =
    &'a dyn Fn(Arc<Source>, TableRows) -> Result<Arc<dyn TableProvider>>;

/// The names that a statement uses.
#[derive(Default)]
pub(crate) struct Names {
    /// The streams and tables that the statement reads, by the name that DataFusion sees.
    pub(crate) tables: BTreeMap<String, Table>,
    /// The streams, tables and views that the statement's own text names.
    pub(crate) inputs: Vec<ViewInput>,
    /// The plain views that the statement reads, directly or through other views, by name.
    pub(crate) views: BTreeMap<String, Arc<PlainView>>,
    /// PostgreSQL's and the catalog's spelling of columns and aliases, by the name that DataFusion sees.
    spellings: BTreeMap<String, (String, String)>,
}

impl Names {
    /// Returns PostgreSQL's and the catalog's spelling of a result column.
    pub(crate) fn spell(&self, column: &str) -> (String, String) {
        let name = original_name(column);
        self.spellings.get(name).cloned().unwrap_or_else(|| {
            let stored = if name.contains(char::is_uppercase) {
                name.to_owned()
            } else {
                name.to_uppercase()
            };
            (name.to_owned(), stored)
        })
    }

    fn record_alias(&mut self, alias: &Ident) {
        self.spellings.insert(
            alias.value.clone(),
            (
                syntax::postgres_spelling(alias),
                syntax::stored_spelling(alias),
            ),
        );
    }

    fn record_columns(&mut self, source: &Source) {
        for (column, ..) in source.fields() {
            self.spellings
                .insert(batch_name(column), (batch_name(column), column.to_owned()));
        }

        for column in source.view_columns().unwrap_or_default() {
            let name = batch_name(&column.name);
            let (_, stored) = self.spell(&name);
            self.spellings.insert(name, (column.name.clone(), stored));
        }
    }
}

/// Rewrites a parsed statement to standard SQL. `user` is the value of `current_user`.
pub(crate) fn resolve(
    statement: &mut Statement,
    sources: &[Arc<Source>],
    views: &[Arc<PlainView>],
    open_table: OpenTable<'_>,
    user: &str,
) -> Result<Names> {
    let mut resolver = Resolver {
        sources,
        expansion: views::Expansion::new(statement, views),
        open_table,
        user,
        names: Names::default(),
        ctes: Vec::new(),
        open: Vec::new(),
        relations: 0,
    };

    syntax::visit(statement, &mut resolver)?;
    resolver.expansion.unqualify_columns(statement);
    syntax::standardize_quotes(statement)?;
    Ok(resolver.names)
}

/// A common table expression that is in scope.
struct CommonTable {
    name: String,
    columns: Option<Vec<String>>,
    /// The number of relations that each reference adds to the plan.
    relations: usize,
}

struct Resolver<'a> {
    sources: &'a [Arc<Source>],
    expansion: views::Expansion<'a>,
    open_table: OpenTable<'a>,
    user: &'a str,
    names: Names,
    ctes: Vec<CommonTable>,
    /// For each query that is being visited: its resolved `WITH` clause, and the length of `ctes` outside the query.
    open: Vec<(Option<With>, usize)>,
    /// The number of relations in the plan, with each common table expression expanded.
    relations: usize,
}

impl VisitorMut for Resolver<'_> {
    type Break = BatchError;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<BatchError> {
        let mut with = query.with.take();
        let outer_ctes = self.ctes.len();

        let result = match &mut with {
            Some(with) => self.resolve_with(with),
            None => Ok(()),
        };
        self.open.push((with, outer_ctes));
        flow(result)
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<BatchError> {
        let result = self.resolve_body(&mut query.body, query.order_by.as_mut());
        let (with, outer_ctes) = self
            .open
            .pop()
            .expect("each query should be entered before it is left");
        query.with = with;
        self.ctes.truncate(outer_ctes);
        flow(result)
    }
}

impl Resolver<'_> {
    /// Resolves each common table expression, and brings it into scope for the following ones and for the query.
    fn resolve_with(&mut self, with: &mut With) -> Result<()> {
        for cte in &mut with.cte_tables {
            let name = cte.alias.name.value.clone();
            let outer_relations = self.relations;

            // A recursive query can refer to itself.
            if with.recursive {
                let columns = self.apply_alias(&mut cte.alias, None);
                self.ctes.push(CommonTable {
                    name: name.clone(),
                    columns,
                    relations: 0,
                });
            }

            syntax::visit(&mut *cte.query, self)?;
            let columns = self.apply_alias(&mut cte.alias, output_columns(&cte.query.body));
            self.ctes.push(CommonTable {
                name,
                columns,
                relations: self.relations - outer_relations,
            });

            // The relations count at each reference, not at the definition.
            self.relations = outer_relations;
        }

        Ok(())
    }

    fn resolve_body(&mut self, body: &mut SetExpr, order_by: Option<&mut OrderBy>) -> Result<()> {
        match body {
            SetExpr::Select(select) => self.resolve_select(select, order_by),
            SetExpr::SetOperation { left, right, .. } => {
                // The left side names the result columns, so its spellings are recorded last.
                self.resolve_body(right, None)?;
                self.resolve_body(left, None)
            }
            SetExpr::Values(values) => calls::rewrite(values, &Scope::default(), self.user),
            SetExpr::Query(_) => Ok(()),
            _ => Err(BatchError::unsupported("this kind of subquery")),
        }
    }

    /// Resolves the `FROM` clause of one `SELECT`, and then its expressions and its `ORDER BY` in the scope of that
    /// clause.
    fn resolve_select(
        &mut self,
        select: &mut Select,
        order_by: Option<&mut OrderBy>,
    ) -> Result<()> {
        // The conditions in FROM have their own scopes, so FROM is kept out of the rewrite below.
        let mut from = std::mem::take(&mut select.from);
        let window = windows::take_window(&mut from)?;
        let mut scope = Scope::default();
        for tables in &mut from {
            scope.append(self.resolve_joins(tables)?);
        }

        self.resolve_expressions(select, &scope)?;

        if let Some(order_by) = order_by {
            self.resolve_order_by(order_by, &select.projection, &scope)?;
        }

        select.from = from;
        if let Some(window) = window {
            windows::apply_window(window, select, &scope)?;
        }
        Ok(())
    }

    /// Expands the wildcards of `select` and rewrites its calls. Each result column keeps the name of what was written.
    fn resolve_expressions(&mut self, select: &mut Select, scope: &Scope) -> Result<()> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { alias, .. } = item {
                self.names.record_alias(alias);
            }
        }

        select.projection =
            scope.expand_struct_wildcards(std::mem::take(&mut select.projection))?;

        let written = select.projection.clone();
        calls::rewrite(select, scope, self.user)?;
        for (item, written) in select.projection.iter_mut().zip(&written) {
            keep_name(item, written);
        }

        select.projection = scope.expand_wildcards(std::mem::take(&mut select.projection))?;
        Ok(())
    }

    /// Rewrites the keys of `ORDER BY`, except those that name one of the result columns `items`.
    fn resolve_order_by(
        &self,
        order_by: &mut OrderBy,
        items: &[SelectItem],
        scope: &Scope,
    ) -> Result<()> {
        let OrderByKind::Expressions(keys) = &mut order_by.kind else {
            return Ok(());
        };

        for key in keys {
            if !names_result_column(&key.expr, items)? {
                calls::rewrite(&mut key.expr, scope, self.user)?;
            }
        }
        Ok(())
    }

    fn resolve_joins(&mut self, tables: &mut TableWithJoins) -> Result<Scope> {
        let mut scope = self.resolve_factor(&mut tables.relation)?;
        for join in &mut tables.joins {
            if let Some(time) = temporal::take_time(&mut join.relation) {
                self.resolve_temporal_join(join, &time, &mut scope)?;
                continue;
            }

            let right = self.resolve_factor(&mut join.relation)?;
            if let Some(condition) = scope.join(right, &mut join.join_operator)? {
                windows::apply_within(condition, &mut scope)?;
                calls::rewrite(condition, &scope, self.user)?;
            }
        }
        Ok(scope)
    }

    /// Resolves one item of `FROM`, and returns the relations that it provides.
    fn resolve_factor(&mut self, factor: &mut TableFactor) -> Result<Scope> {
        self.count_relations(1)?;
        if temporal::take_time(factor).is_some() {
            return Err(temporal::misplaced_clause());
        }

        if let Some(relation) = self.resolve_latest(factor)? {
            return Ok(Scope::of(relation));
        }
        if let Some(relation) = self.expand_view(factor)? {
            return Ok(Scope::of(relation));
        }

        match factor {
            TableFactor::NestedJoin {
                table_with_joins, ..
            } => self.resolve_joins(table_with_joins),
            TableFactor::Table {
                name,
                alias,
                args: None,
                ..
            } => self.resolve_table(name, alias).map(Scope::of),
            _ => self.resolve_computed(factor).map(Scope::of),
        }
    }

    /// Resolves a table function or a subquery in `FROM`, and gives it an alias if it has none.
    fn resolve_computed(&mut self, factor: &mut TableFactor) -> Result<Relation> {
        let has_one_column = match &*factor {
            TableFactor::Table { name, .. } | TableFactor::Function { name, .. } => {
                last_part(name)?.value == "generate_series"
            }
            TableFactor::UNNEST { array_exprs, .. } => array_exprs.len() == 1,
            _ => false,
        };

        let (default_name, alias, columns) = match factor {
            TableFactor::Table { name, alias, .. } | TableFactor::Function { name, alias, .. } => {
                (last_part(name)?.value.clone(), alias, None)
            }
            TableFactor::UNNEST { alias, .. } => ("unnest".to_owned(), alias, None),
            TableFactor::Derived {
                subquery, alias, ..
            } => (
                format!("subquery {}", self.relations),
                alias,
                output_columns(&subquery.body),
            ),
            _ => return Err(BatchError::unsupported("this kind of FROM item")),
        };

        let alias = alias.get_or_insert_with(|| template::alias(&default_name));
        if has_one_column && alias.columns.is_empty() {
            // PostgreSQL names the only column of a table function after the function's alias.
            alias.columns.push(TableAliasColumnDef {
                name: alias.name.clone(),
                data_type: None,
            });
        }

        let columns = self.apply_alias(alias, columns);
        Ok(Relation {
            name: alias.name.value.clone(),
            columns,
            table_schema: None,
        })
    }

    /// Resolves a name in `FROM` to a common table expression, or else to a stream or table.
    fn resolve_table(
        &mut self,
        name: &mut ObjectName,
        alias: &mut Option<TableAlias>,
    ) -> Result<Relation> {
        let (columns, table_schema) = match self.find_common_table(name) {
            Some(cte) => {
                let columns = cte.columns.clone();
                self.count_relations(cte.relations)?;
                (columns, None)
            }
            None => {
                let (table, columns) = self.resolve_source(name, alias)?;
                (Some(columns), Some(table.provider.schema()))
            }
        };

        let Some(alias) = alias else {
            return Ok(Relation {
                name: last_part(name)?.value.clone(),
                columns,
                table_schema,
            });
        };

        if table_schema.is_some() && !alias.columns.is_empty() {
            return Err(BatchError::unsupported(
                "a list of column aliases for a stream or table",
            ));
        }
        let columns = self.apply_alias(alias, columns);
        Ok(Relation {
            name: alias.name.value.clone(),
            columns,
            table_schema,
        })
    }

    fn find_common_table(&self, name: &ObjectName) -> Option<&CommonTable> {
        let name = simple_name(name)?;
        // Search from the end, because an inner definition hides an outer one with the same name.
        self.ctes.iter().rfind(|cte| cte.name == name.value)
    }

    /// Finds the stream or table `name`, and records it as an input. Returns it with the columns that `*` selects.
    fn resolve_source(
        &mut self,
        name: &mut ObjectName,
        alias: &mut Option<TableAlias>,
    ) -> Result<(Table, Vec<String>)> {
        let bound_column_count = self.apply_binding(name, alias)?;
        let table = self.find_table(name)?;

        let mut columns = table.visible_columns()?;
        self.record_input(last_part(name)?, &table.source.name, columns.len());
        // In a view, `*` must not include the columns that were added after the view was created.
        columns.truncate(bound_column_count.unwrap_or(usize::MAX));
        Ok((table, columns))
    }

    /// Rewrites `factor` if it is `LATEST(table)`.
    fn resolve_latest(&mut self, factor: &mut TableFactor) -> Result<Option<Relation>> {
        let TableFactor::Table {
            name, alias, args, ..
        } = factor
        else {
            return Ok(None);
        };
        let Some(table) = latest_argument(name, args.as_ref()) else {
            return Ok(None);
        };

        *name = ObjectName::from(vec![table]);
        *args = None;
        let relation = self.resolve_table(name, alias)?;

        let source = self.find_table(name)?.source;
        windows::keep_latest_window(factor, &relation.name, &source)?;
        Ok(Some(relation))
    }

    /// Finds the stream or table `name`, opens it at its first use, and records the spellings of its columns.
    fn find_table(&mut self, name: &ObjectName) -> Result<Table> {
        let table = last_part(name)?;
        check_qualifiers(name)?;

        let source = find_source(self.sources, table)?;

        if !self.names.tables.contains_key(&table.value) {
            let opened = Table {
                source: Arc::clone(source),
                provider: (self.open_table)(Arc::clone(source), TableRows::Current)?,
                rows: TableRows::Current,
            };
            self.names.tables.insert(table.value.clone(), opened);
        }

        let opened = self.names.tables[&table.value].clone();
        // The tables are registered by their names in DataFusion, which two sources can share.
        if opened.source.name != source.name {
            let feature = format!(
                "reading both {} and {}, whose names differ only in case,",
                opened.source.name, source.name
            );
            return Err(BatchError::unsupported(&feature));
        }

        self.names.record_columns(source);
        Ok(opened)
    }

    /// Returns the columns of a relation after its alias has renamed them. Completes a list of column aliases that is
    /// shorter than the relation, which PostgreSQL allows and DataFusion does not.
    fn apply_alias(
        &mut self,
        alias: &mut TableAlias,
        columns: Option<Vec<String>>,
    ) -> Option<Vec<String>> {
        if alias.columns.is_empty() {
            return columns;
        }

        for column in &alias.columns {
            self.names.record_alias(&column.name);
        }

        let remaining = columns
            .unwrap_or_default()
            .into_iter()
            .skip(alias.columns.len());
        for name in remaining {
            alias.columns.push(TableAliasColumnDef {
                name: quoted(&name),
                data_type: None,
            });
        }

        let names = alias.columns.iter().map(|column| column.name.value.clone());
        Some(names.collect())
    }

    fn count_relations(&mut self, count: usize) -> Result<()> {
        self.relations += count;
        if self.relations > MAX_RELATIONS {
            return Err(BatchError::too_complex(
                "tables and subqueries",
                MAX_RELATIONS,
            ));
        }
        Ok(())
    }
}

/// Returns `table` if the call of `function` with `args` is `LATEST(table)`.
fn latest_argument(function: &ObjectName, args: Option<&TableFunctionArgs>) -> Option<Ident> {
    if simple_name(function)?.value != "latest" {
        return None;
    }

    match args?.args.as_slice() {
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Identifier(table)))] => {
            Some(table.clone())
        }
        _ => None,
    }
}

/// Returns the stream or table that `name` refers to. An exact spelling has priority over one that differs in case.
fn find_source<'a>(sources: &'a [Arc<Source>], name: &Ident) -> Result<&'a Arc<Source>> {
    let stored = syntax::stored_spelling(name);
    if let Some(exact) = sources.iter().find(|source| source.name == stored) {
        return Ok(exact);
    }
    if let Some(folded) = sources
        .iter()
        .find(|source| batch_name(&source.name) == name.value)
    {
        return Ok(folded);
    }

    let message = format!("unknown stream or table {stored}");
    Err(BatchError {
        sqlstate: "42P01",
        message,
        missing_table: Some(stored),
    })
}

/// Returns whether a key of `ORDER BY` is the name of a result column. Fails if it names different expressions.
fn names_result_column(key: &Expr, items: &[SelectItem]) -> Result<bool> {
    let Expr::Identifier(name) = key else {
        return Ok(false);
    };

    let mut named = items
        .iter()
        .filter(|item| item_name(item) == Some(name.value.as_str()))
        .filter_map(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        });
    let Some(first) = named.next() else {
        return Ok(false);
    };

    if named.all(|other| is_same_value(first, other)) {
        Ok(true)
    } else {
        Err(BatchError::ambiguous_column(&name.value))
    }
}

/// Returns whether two expressions are equal, or name the same column with more or fewer qualifiers.
fn is_same_value(first: &Expr, other: &Expr) -> bool {
    match (first, other) {
        (Expr::Identifier(bare), column) | (column, Expr::Identifier(bare)) => {
            syntax::column_name(column) == Some(bare.value.as_str())
        }
        (Expr::CompoundIdentifier(first), Expr::CompoundIdentifier(other)) => {
            let mut parts = first.iter().rev().zip(other.iter().rev());
            parts.all(|(left, right)| left.value == right.value)
        }
        _ => first == other,
    }
}

/// Returns the column names of a resolved query, or `None` unless all are known and distinct.
fn output_columns(body: &SetExpr) -> Option<Vec<String>> {
    match body {
        SetExpr::Select(select) => {
            let names: Vec<&str> = select
                .projection
                .iter()
                .map(item_name)
                .collect::<Option<_>>()?;
            let is_distinct = names.iter().collect::<BTreeSet<_>>().len() == names.len();
            is_distinct.then(|| names.into_iter().map(str::to_owned).collect())
        }
        SetExpr::Query(query) => output_columns(&query.body),
        SetExpr::SetOperation { left, .. } => output_columns(left),
        _ => None,
    }
}

/// Gives a result column the name that it was written with, if DataFusion would derive another one from `item`.
fn keep_name(item: &mut SelectItem, written: &SelectItem) {
    let (SelectItem::UnnamedExpr(expr), SelectItem::UnnamedExpr(written)) = (&mut *item, written)
    else {
        return;
    };

    let name = match written {
        Expr::Identifier(_) | Expr::Function(_) if *expr == *written => None,
        Expr::Function(function) => syntax::function_name(function),
        _ => syntax::column_name(written).or_else(|| syntax::field_name(written)),
    };
    if let Some(name) = name {
        *item = SelectItem::ExprWithAlias {
            expr: syntax::take(expr),
            alias: quoted(name),
        };
    }
}
