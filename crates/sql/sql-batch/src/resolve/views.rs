//! Replaces each plain view in `FROM` with its query.
//!
//! A view's query is resolved among the relations that the statement's user may see, so a view grants no access.

use super::scope::Relation;
use super::{Resolver, template};
use crate::columns::{batch_name, quoted};
use crate::error::{BatchError, Result};
use crate::resolve::qualifiers::{DATABASE, SCHEMA, check_qualifiers, last_part};
use crate::syntax::{self, simple_name};
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectName, Query, SetExpr, Statement, TableAlias, TableAliasColumnDef,
    TableFactor, Visit, Visitor, visit_expressions_mut,
};
use sql_planner::{PlainView, ViewInput};
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Maximum depth of a statement and the views that are nested in it, in levels of operators. It is the limit of a
/// statement without views, for which the stack size of the engine's threads is chosen.
const MAX_EXPANDED_DEPTH: usize = 1000;

/// The levels of operators that one level of subqueries counts as.
const SUBQUERY_DEPTH: usize = 5;

/// Maximum size of the queries of all views in a statement, counting each reference.
const EXPANDED_BYTES_MAX: usize = 1 << 20;

/// The state of the expansion of one statement's views.
pub(super) struct Expansion<'a> {
    views: &'a [Arc<PlainView>],
    /// The view whose query is being resolved, or `None` in the statement's own text.
    current: Option<&'a PlainView>,
    /// The sum of the depths of the statement and of the views that are being resolved.
    depth: usize,
    expanded_bytes: usize,
}

impl<'a> Expansion<'a> {
    pub(super) fn new(statement: &Statement, views: &'a [Arc<PlainView>]) -> Expansion<'a> {
        Expansion {
            views,
            current: None,
            depth: depth_of(statement),
            expanded_bytes: 0,
        }
    }

    /// Removes the schema from column references such as `public.v.a`, because an expanded view has only an alias.
    pub(super) fn unqualify_columns(&self, statement: &mut Statement) {
        if self.expanded_bytes == 0 {
            return;
        }

        let ControlFlow::Continue(()) = visit_expressions_mut(statement, |expr| {
            if let Expr::CompoundIdentifier(parts) = expr {
                let names: Vec<&str> = parts.iter().map(|part| part.value.as_str()).collect();
                let qualifier_count = match names[..] {
                    [DATABASE, SCHEMA, _, _, ..] => 2,
                    [SCHEMA, _, _, ..] => 1,
                    _ => 0,
                };
                parts.drain(..qualifier_count);
            }
            ControlFlow::<Infallible>::Continue(())
        });
    }
}

impl<'a> Resolver<'a> {
    /// In the query of a view, replaces `name` with the current name of the relation that it was bound to. Returns the
    /// number of columns that the relation had then, or `None` outside views.
    pub(super) fn apply_binding(
        &self,
        name: &mut ObjectName,
        alias: &mut Option<TableAlias>,
    ) -> Result<Option<usize>> {
        let Some(input) = self.binding_of(name)? else {
            return Ok(None);
        };

        let written = last_part(name)?;
        alias.get_or_insert_with(|| template::alias(&written.value));

        // The schema keeps a common table expression of the statement from capturing the name.
        *name = ObjectName::from(vec![quoted(SCHEMA), syntax::normalized_name(&input.name)]);
        Ok(Some(input.column_count))
    }

    /// Returns the input of the current view that `name` stands for, or `None` outside views.
    fn binding_of(&self, name: &ObjectName) -> Result<Option<&'a ViewInput>> {
        let Some(view) = self.expansion.current else {
            return Ok(None);
        };

        let written_name = syntax::stored_spelling(last_part(name)?);
        let mut inputs = view.inputs.iter();
        let input = inputs.find(|input| input.written_name == written_name);

        // Without this check, the name could resolve to a topic, or to a name that differs in case.
        let is_visible = |input: &&ViewInput| {
            self.sources.iter().any(|source| source.name == input.name)
                || self.view_named(&input.name).is_some()
        };
        match input.filter(is_visible) {
            Some(input) => Ok(Some(input)),
            None => {
                let message = format!(
                    "view {} reads {written_name}, which does not exist or which you may not use",
                    view.name
                );
                Err(BatchError::new("42P01", message))
            }
        }
    }

    /// Records that the statement's own text refers to the relation `stored_name` as `written`.
    pub(super) fn record_input(&mut self, written: &Ident, stored_name: &str, column_count: usize) {
        if self.expansion.current.is_some() {
            return;
        }

        let input = ViewInput {
            written_name: syntax::stored_spelling(written),
            name: stored_name.to_owned(),
            column_count,
        };
        if !self.names.inputs.contains(&input) {
            self.names.inputs.push(input);
        }
    }

    fn view_named(&self, stored_name: &str) -> Option<&'a Arc<PlainView>> {
        let mut views = self.expansion.views.iter();
        views.find(|view| view.name == stored_name)
    }

    /// Returns the view that `name` refers to. An exact spelling has priority, as it has among streams and tables.
    fn find_view(&self, name: &ObjectName) -> Result<Option<&'a Arc<PlainView>>> {
        let is_cte = simple_name(name)
            .is_some_and(|name| self.ctes.iter().any(|cte| cte.name == name.value));
        if is_cte {
            return Ok(None);
        }

        check_qualifiers(name)?;
        if let Some(input) = self.binding_of(name)? {
            return Ok(self.view_named(&input.name));
        }

        let written = last_part(name)?;
        let stored_name = syntax::stored_spelling(written);
        if self.sources.iter().any(|source| source.name == stored_name) {
            return Ok(None);
        }

        let mut views = self.expansion.views.iter();
        Ok(self
            .view_named(&stored_name)
            .or_else(|| views.find(|view| batch_name(&view.name) == written.value)))
    }

    /// Replaces `factor` with a subquery if it names a view.
    pub(super) fn expand_view(&mut self, factor: &mut TableFactor) -> Result<Option<Relation>> {
        let TableFactor::Table {
            name,
            alias,
            args: None,
            ..
        } = factor
        else {
            return Ok(None);
        };
        let Some(view) = self.find_view(name)? else {
            return Ok(None);
        };

        let written = last_part(name)?.clone();
        let bound_column_count = self.binding_of(name)?.map(|input| input.column_count);
        self.record_input(&written, &view.name, view.columns.len());
        self.names.views.insert(view.name.clone(), Arc::clone(view));

        let subquery = self.resolve_view_query(view)?;

        let mut alias = alias
            .take()
            .unwrap_or_else(|| template::alias(&written.value));
        let mut columns = self.name_view_columns(view, &mut alias);
        // In an outer view, `*` must not include the columns that were added after that view was created.
        columns.truncate(bound_column_count.unwrap_or(usize::MAX));

        let relation = Relation {
            name: alias.name.value.clone(),
            columns: Some(columns),
            table_schema: None,
        };
        *factor = TableFactor::Derived {
            lateral: false,
            subquery,
            alias: Some(alias),
            sample: None,
        };
        Ok(Some(relation))
    }

    /// Parses and resolves the query of `view`. Fails if the views of the statement become too large or too deep.
    fn resolve_view_query(&mut self, view: &'a PlainView) -> Result<Box<Query>> {
        self.expansion.expanded_bytes += view.query.len();
        if self.expansion.expanded_bytes > EXPANDED_BYTES_MAX {
            return Err(BatchError::too_complex(
                "bytes in the queries of its views",
                EXPANDED_BYTES_MAX,
            ));
        }

        let Statement::Query(mut query) = syntax::parse(&view.query)? else {
            let message = format!("the definition of view {} is not a query", view.name);
            return Err(BatchError::new("42P17", message));
        };

        let depth = depth_of(&*query);
        self.expansion.depth += depth;
        if self.expansion.depth > MAX_EXPANDED_DEPTH {
            return Err(BatchError::too_complex(
                "levels of operators and subqueries in its nested views",
                MAX_EXPANDED_DEPTH,
            ));
        }

        // The view's query must not see the statement's common table expressions, and its aliases must not
        // change how the statement's columns are spelled.
        let outer_ctes = std::mem::take(&mut self.ctes);
        let outer_view = self.expansion.current.replace(view);
        let outer_spellings = self.names.spellings.clone();
        syntax::visit(&mut *query, self)?;

        self.names.spellings = outer_spellings;
        self.expansion.current = outer_view;
        self.ctes = outer_ctes;
        self.expansion.depth -= depth;

        Ok(query)
    }

    /// Completes the column list of `alias` with the view's column names, and returns all names.
    fn name_view_columns(&mut self, view: &PlainView, alias: &mut TableAlias) -> Vec<String> {
        for column in &alias.columns {
            self.names.record_alias(&column.name);
        }

        for column in view.columns.iter().skip(alias.columns.len()) {
            let name = batch_name(&column.name);
            alias.columns.push(TableAliasColumnDef {
                name: quoted(&name),
                data_type: None,
            });

            let spellings = (name.clone(), column.name.clone());
            self.names.spellings.insert(name, spellings);
        }

        let names = alias.columns.iter().map(|column| &column.name.value);
        names.cloned().collect()
    }
}

/// Returns the depth of a syntax tree, in levels of operators.
fn depth_of(node: &impl Visit) -> usize {
    let mut gauge = DepthGauge::default();
    let ControlFlow::Continue(()) = node.visit(&mut gauge);

    gauge.max_depth
}

#[derive(Default)]
struct DepthGauge {
    depth: usize,
    max_depth: usize,
}

impl DepthGauge {
    fn enter(&mut self, levels: usize) -> ControlFlow<Infallible> {
        self.depth += levels;
        self.max_depth = self.max_depth.max(self.depth);
        ControlFlow::Continue(())
    }

    fn leave(&mut self, levels: usize) -> ControlFlow<Infallible> {
        self.depth -= levels;
        ControlFlow::Continue(())
    }
}

impl Visitor for DepthGauge {
    type Break = Infallible;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<Infallible> {
        self.enter(SUBQUERY_DEPTH + set_operation_depth(&query.body))
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<Infallible> {
        self.leave(SUBQUERY_DEPTH + set_operation_depth(&query.body))
    }

    fn pre_visit_expr(&mut self, _: &Expr) -> ControlFlow<Infallible> {
        self.enter(1)
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<Infallible> {
        self.leave(1)
    }
}

fn set_operation_depth(body: &SetExpr) -> usize {
    match body {
        SetExpr::SetOperation { left, right, .. } => {
            1 + set_operation_depth(left).max(set_operation_depth(right))
        }
        _ => 0,
    }
}
