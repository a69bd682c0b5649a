//! Compiles expressions: resolves names, and infers the types of string literals from their context.

use super::functions::compile_scalar_call;
use super::names::{resolve_type, unqualified_name};
use super::scalar::{
    arithmetic_result_type, eval_arithmetic, eval_predicate, is_test, matches_like,
};
use super::select::{Compiler, Scope, normalize_ident};
use super::{CompiledExpr, EvalContext, Result, query_error, unsupported_error};
use crate::datum::Datum;
use crate::types::PgType;
use sqlparser::ast::{
    AccessExpr, BinaryOperator, CaseWhen, DataType, Expr, FunctionArguments, Subscript,
    TrimWhereField, UnaryOperator, Value,
};
use std::rc::Rc;

/// Applies `NOT` to a condition if `negated` is set.
fn negate_if(condition: CompiledExpr, negated: bool) -> CompiledExpr {
    CompiledExpr::new(PgType::BOOL, move |env| {
        Ok(match condition.evaluate(env)? {
            Datum::Bool(value) => Datum::Bool(value != negated),
            other => other,
        })
    })
}

/// Returns an operator's Postgres spelling.
fn operator_symbol(operator: &BinaryOperator) -> String {
    match operator {
        BinaryOperator::PGCustomBinaryOperator(path) => path.last().cloned().unwrap_or_default(),
        BinaryOperator::Custom(name) => name.clone(),
        other => other.to_string(),
    }
}

impl CompiledExpr {
    /// Casts the expression to another type.
    pub(super) fn cast(self, to: PgType) -> CompiledExpr {
        if let Some(parameter) = &self.inferred_parameter_type
            && parameter.get() == PgType::UNKNOWN
        {
            parameter.set(to);
        }
        if self.ty == to {
            return self;
        }
        let (from, is_set, known) = (self.ty, self.is_set, self.constant.clone());
        if let (Some(value), false) = (&known, to.is_oid_alias())
            && let Some(value) = value.cast(to)
        {
            return CompiledExpr::constant(to, value);
        }
        let inner = self.eval_fn;
        let run = move |env: &EvalContext<'_>| {
            let value = inner(env)?;
            let cast = match (&value, to.is_oid_alias()) {
                (Datum::Null, _) => Some(Datum::Null),
                (value, true) => env.data.catalog.resolve_object(value, to),
                // Postgres prints `int2vector` and `oidvector` values without the braces that arrays have.
                (Datum::Array(items), false)
                    if matches!(from, PgType::INT2VECTOR | PgType::OIDVECTOR) && to.is_text() =>
                {
                    Some(Datum::text(
                        items
                            .iter()
                            .map(Datum::to_text)
                            .collect::<Vec<_>>()
                            .join(" "),
                    ))
                }
                (value, false) => value.cast(to),
            };
            match cast {
                Some(cast) => Ok(cast),
                None if to == PgType::REGCLASS => query_error(
                    "42P01",
                    format!("relation \"{}\" does not exist", value.to_text()),
                ),
                None => query_error(
                    "22P02",
                    format!(
                        "invalid input syntax for type {}: \"{}\"",
                        to.name(),
                        value.to_text()
                    ),
                ),
            }
        };
        CompiledExpr {
            is_set,
            ..CompiledExpr::new(to, run)
        }
    }
}

/// Coerces two operands to comparable types. A string literal takes the type of the other operand.
fn coerce_operands(a: CompiledExpr, b: CompiledExpr) -> (CompiledExpr, CompiledExpr) {
    let target = |ty: PgType| if ty.is_oid_alias() { PgType::OID } else { ty };
    match (a.ty, b.ty) {
        (PgType::UNKNOWN, ty) if ty != PgType::UNKNOWN => {
            let is_name = ty.is_oid_alias()
                && a.constant
                    .as_ref()
                    .is_some_and(|value| value.as_int().is_none());
            (a.cast(if is_name { ty } else { target(ty) }), b)
        }
        (ty, PgType::UNKNOWN) if ty != PgType::UNKNOWN => {
            let (b, a) = coerce_operands(b, a);
            (a, b)
        }
        (ty, other) if ty.is_text() && other.is_number() => (a.cast(other), b),
        (ty, other) if ty.is_number() && other.is_text() => {
            let b = b.cast(ty);
            (a, b)
        }
        _ => (a, b),
    }
}

impl Compiler<'_> {
    pub(crate) fn compile_expr(&mut self, expr: &Expr, scope: &Scope<'_>) -> Result<CompiledExpr> {
        self.compile_nested(1, |this| this.compile_common_expr(expr, scope))
    }

    fn compile_common_expr(&mut self, expr: &Expr, scope: &Scope<'_>) -> Result<CompiledExpr> {
        match expr {
            Expr::Identifier(ident) => self.resolve_column(None, &normalize_ident(ident), scope),
            Expr::CompoundIdentifier(path) => match &path[..] {
                [.., table, name] => self.resolve_column(
                    Some(&normalize_ident(table)),
                    &normalize_ident(name),
                    scope,
                ),
                _ => unsupported_error("incomplete qualified name"),
            },
            Expr::Value(value) => match &value.value {
                Value::Placeholder(name) => self.compile_parameter(name),
                value => {
                    let code = compile_literal(value)?;
                    let bytes = code.constant.as_ref().map_or(0, Datum::byte_len);
                    self.add_compiled_size(bytes / 64)?;
                    // A cast to an array can make a value of each character.
                    self.budget.charge_memory(bytes * size_of::<Datum>())?;
                    Ok(code)
                }
            },
            Expr::Nested(inner) => self.compile_expr(inner, scope),
            Expr::Collate { expr, collation } => match unqualified_name(collation).as_str() {
                "default" | "C" | "POSIX" => self.compile_expr(expr, scope),
                other => {
                    unsupported_error(format!("collation \"{other}\" is not supported; use \"C\""))
                }
            },
            Expr::TypedString(typed) => {
                let Some(to) = resolve_type(&typed.data_type) else {
                    return unknown_type(&typed.data_type);
                };
                Ok(compile_literal(&typed.value.value)?.cast(to))
            }
            Expr::Cast {
                expr, data_type, ..
            } => {
                let Some(to) = resolve_type(data_type) else {
                    return unknown_type(data_type);
                };
                Ok(self.compile_expr(expr, scope)?.cast(to))
            }
            Expr::UnaryOp { op, expr } => self.compile_unary(op, expr, scope),
            Expr::BinaryOp { left, op, right } => self.compile_binary(left, op, right, scope),
            Expr::IsNull(a) => self.compile_is_predicate(a, scope, |value| value.is_null()),
            Expr::IsNotNull(a) => self.compile_is_predicate(a, scope, |value| !value.is_null()),
            Expr::IsTrue(a) => {
                self.compile_is_predicate(a, scope, |value| *value == Datum::Bool(true))
            }
            Expr::IsNotTrue(a) => {
                self.compile_is_predicate(a, scope, |value| *value != Datum::Bool(true))
            }
            Expr::IsFalse(a) => {
                self.compile_is_predicate(a, scope, |value| *value == Datum::Bool(false))
            }
            Expr::IsNotFalse(a) => {
                self.compile_is_predicate(a, scope, |value| *value != Datum::Bool(false))
            }
            Expr::IsDistinctFrom(a, b) => self.compile_distinct_from(a, b, scope, true),
            Expr::IsNotDistinctFrom(a, b) => self.compile_distinct_from(a, b, scope, false),
            Expr::Between {
                expr,
                negated,
                low,
                high,
            } => {
                let low = self.compile_comparison(expr, ">=", low, scope)?;
                let high = self.compile_comparison(expr, "<=", high, scope)?;
                let negated = *negated;
                Ok(CompiledExpr::new(PgType::BOOL, move |env| {
                    Ok(match (low.evaluate(env)?, high.evaluate(env)?) {
                        (Datum::Bool(false), _) | (_, Datum::Bool(false)) => Datum::Bool(negated),
                        (Datum::Bool(true), Datum::Bool(true)) => Datum::Bool(!negated),
                        _ => Datum::Null,
                    })
                }))
            }
            Expr::Like {
                negated,
                expr,
                pattern,
                escape_char,
                ..
            } => self.compile_like(
                expr,
                pattern,
                escape_char.as_deref(),
                *negated,
                false,
                scope,
            ),
            Expr::ILike {
                negated,
                expr,
                pattern,
                escape_char,
                ..
            } => self.compile_like(expr, pattern, escape_char.as_deref(), *negated, true, scope),
            Expr::InList {
                expr,
                list,
                negated,
            } => Ok(negate_if(
                self.compile_in_list(expr, list, scope)?,
                *negated,
            )),
            Expr::InSubquery {
                expr,
                subquery,
                negated,
            } => {
                let values = Expr::Subquery(subquery.clone());
                Ok(negate_if(
                    self.compile_any_all(expr, &BinaryOperator::Eq, &values, false, scope)?,
                    *negated,
                ))
            }
            Expr::AnyOp {
                left,
                compare_op,
                right,
                ..
            } => self.compile_any_all(left, compare_op, right, false, scope),
            Expr::AllOp {
                left,
                compare_op,
                right,
            } => self.compile_any_all(left, compare_op, right, true, scope),
            Expr::Case {
                operand,
                conditions,
                else_result,
                ..
            } => self.compile_case(
                operand.as_deref(),
                conditions,
                else_result.as_deref(),
                scope,
            ),
            _ => self.compile_other_expr(expr, scope),
        }
    }

    fn compile_other_expr(&mut self, expr: &Expr, scope: &Scope<'_>) -> Result<CompiledExpr> {
        match expr {
            Expr::Function(function) => self.compile_call(function, scope),
            Expr::Exists { subquery, negated } => {
                let (node, negated) = (self.compile_query(subquery, Some(scope))?, *negated);
                Ok(CompiledExpr::new(PgType::BOOL, move |env| {
                    Ok(Datum::Bool(
                        (node.rows_fn)(&env.subquery_context())?.is_empty() == negated,
                    ))
                }))
            }
            Expr::Subquery(query) => {
                let node = self.compile_query(query, Some(scope))?;
                let ty = node
                    .columns
                    .first()
                    .map_or(PgType::TEXT, |column| column.ty);
                Ok(CompiledExpr::new(ty, move |env| {
                    match &(node.rows_fn)(&env.subquery_context())?[..] {
                        [] => Ok(Datum::Null),
                        [row] => Ok(row[0].clone()),
                        _ => query_error(
                            "21000",
                            "more than one row returned by a subquery used as an expression",
                        ),
                    }
                }))
            }
            Expr::Tuple(items) => {
                let items = items
                    .iter()
                    .map(|item| self.compile_expr(item, scope))
                    .collect::<Result<Vec<CompiledExpr>>>()?;
                Ok(CompiledExpr::new(PgType::RECORD, move |env| {
                    let fields = items
                        .iter()
                        .map(|item| Ok(("", item.evaluate(env)?)))
                        .collect::<Result<Vec<_>>>()?;
                    Ok(Datum::Record(fields.into()))
                }))
            }
            Expr::Array(array) => {
                let items = array
                    .elem
                    .iter()
                    .map(|item| self.compile_expr(item, scope))
                    .collect::<Result<Vec<CompiledExpr>>>()?;
                let ty = items
                    .iter()
                    .map(|item| item.ty)
                    .find(|ty| *ty != PgType::UNKNOWN)
                    .unwrap_or(PgType::TEXT);
                let items: Vec<CompiledExpr> =
                    items.into_iter().map(|item| item.cast(ty)).collect();
                Ok(CompiledExpr::new(ty.array_type(), move |env| {
                    Ok(Datum::Array(
                        items
                            .iter()
                            .map(|item| item.evaluate(env))
                            .collect::<Result<Vec<_>>>()?
                            .into(),
                    ))
                }))
            }
            Expr::CompoundFieldAccess { root, access_chain } => {
                // In an expression such as `i.indkey[0]`, the first two identifiers form a qualified column name, so
                // resolve them together.
                let (root, rest) = match (&**root, &access_chain[..]) {
                    (
                        Expr::Identifier(table),
                        [AccessExpr::Dot(Expr::Identifier(name)), rest @ ..],
                    ) => (
                        self.resolve_column(
                            Some(&normalize_ident(table)),
                            &normalize_ident(name),
                            scope,
                        )?,
                        rest,
                    ),
                    (root, rest) => (self.compile_expr(root, scope)?, rest),
                };
                self.compile_nested(rest.len(), |this| {
                    rest.iter().try_fold(root, |value, one| {
                        this.compile_subscript_or_field(value, one, scope)
                    })
                })
            }
            other => self.compile_keyword_function(other, scope),
        }
    }

    /// Compiles functions that have keyword syntax, such as `SUBSTRING`.
    fn compile_keyword_function(&mut self, expr: &Expr, scope: &Scope<'_>) -> Result<CompiledExpr> {
        match expr {
            Expr::Substring {
                expr,
                substring_from,
                substring_for,
                ..
            } => {
                let parts = [Some(expr), substring_from.as_ref(), substring_for.as_ref()];
                let arguments = parts
                    .into_iter()
                    .flatten()
                    .map(|part| self.compile_expr(part, scope))
                    .collect::<Result<_>>()?;
                compile_scalar_call("substring", arguments)
            }
            Expr::Trim {
                trim_where,
                trim_what,
                expr,
                trim_characters,
            } => {
                let name = match trim_where {
                    Some(TrimWhereField::Leading) => "ltrim",
                    Some(TrimWhereField::Trailing) => "rtrim",
                    Some(TrimWhereField::Both) | None => "btrim",
                };
                let chars = trim_what
                    .as_deref()
                    .or_else(|| trim_characters.as_ref().and_then(|all| all.first()));
                let parts = [Some(&**expr), chars];
                let arguments = parts
                    .into_iter()
                    .flatten()
                    .map(|part| self.compile_expr(part, scope))
                    .collect::<Result<_>>()?;
                compile_scalar_call(name, arguments)
            }
            other => unsupported_error(format!(
                "{other} is not supported in a query on the system catalogs"
            )),
        }
    }

    /// Compiles a parameter reference such as `$1`. This is used only to infer the parameter's type, so the expression
    /// evaluates to `NULL`.
    fn compile_parameter(&self, name: &str) -> Result<CompiledExpr> {
        let number = name
            .trim_start_matches('$')
            .parse::<usize>()
            .ok()
            .and_then(|number| number.checked_sub(1));
        let Some(ty) = number.and_then(|at| self.parameter_types.get(at)) else {
            return query_error("42P02", format!("there is no parameter {name}"));
        };
        Ok(CompiledExpr {
            inferred_parameter_type: Some(Rc::clone(ty)),
            ..CompiledExpr::constant(ty.get(), Datum::Null)
        })
    }

    /// Resolves a column in this query or an enclosing one.
    fn resolve_column(
        &mut self,
        table: Option<&str>,
        name: &str,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let (mut depth, mut at) = (0, Some(scope));
        while let Some(scope) = at {
            let is_match = |column: &super::ScopeColumn| {
                column.name == name && table.is_none_or(|table| column.table == table)
            };
            if let Some(index) = scope.columns.iter().position(is_match) {
                scope.is_referenced.set(true);
                return Ok(CompiledExpr::new(scope.columns[index].ty, move |env| {
                    let mut env = env;
                    for _ in 0..depth {
                        env = env.outer.expect("a subquery should have an outer row");
                    }
                    Ok(env.row[index].clone())
                }));
            }
            (depth, at) = (depth + 1, scope.outer);
        }
        if name == "tableoid" {
            return Ok(CompiledExpr::constant(
                PgType::OID,
                Datum::Int(crate::catalog::PG_CLASS_OID),
            ));
        }
        if table.is_none() && super::functions::is_called_without_parens(name) {
            return compile_scalar_call(name, Vec::new());
        }
        let name = table.map_or_else(|| name.to_owned(), |table| format!("{table}.{name}"));
        query_error("42703", format!("column \"{name}\" does not exist"))
    }

    fn compile_unary(
        &mut self,
        op: &UnaryOperator,
        expr: &Expr,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let value = self.compile_expr(expr, scope)?;
        match op {
            UnaryOperator::Not => Ok(CompiledExpr::new(PgType::BOOL, move |env| {
                Ok(match value.evaluate(env)? {
                    Datum::Bool(value) => Datum::Bool(!value),
                    _ => Datum::Null,
                })
            })),
            UnaryOperator::Plus => Ok(value),
            UnaryOperator::Minus => {
                let ty = value.ty;
                let zero = Datum::Int(0);
                match &value.constant {
                    Some(known) => Ok(CompiledExpr::constant(
                        ty,
                        eval_arithmetic("-", &zero, known, ty)?,
                    )),
                    None => Ok(CompiledExpr::new(ty, move |env| {
                        eval_arithmetic("-", &zero, &value.evaluate(env)?, ty)
                    })),
                }
            }
            other => unsupported_error(format!("unsupported operator {other}")),
        }
    }

    fn compile_binary(
        &mut self,
        left: &Expr,
        op: &BinaryOperator,
        right: &Expr,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        if let BinaryOperator::And | BinaryOperator::Or = op {
            let (a, b) = (
                self.compile_expr(left, scope)?,
                self.compile_expr(right, scope)?,
            );
            let decisive = Datum::Bool(matches!(op, BinaryOperator::Or));
            return Ok(CompiledExpr::new(PgType::BOOL, move |env| {
                let first = a.evaluate(env)?;
                if first == decisive {
                    return Ok(first);
                }
                let second = b.evaluate(env)?;
                Ok(if second == decisive || !first.is_null() {
                    second
                } else {
                    first
                })
            }));
        }
        let operator = operator_symbol(op);
        if is_test(&operator) {
            return self.compile_comparison(left, &operator, right, scope);
        }
        let (a, b) = (
            self.compile_expr(left, scope)?,
            self.compile_expr(right, scope)?,
        );
        if operator == "||" {
            let ty = if a.ty.element_type().is_some() {
                a.ty
            } else if b.ty.element_type().is_some() {
                b.ty
            } else {
                PgType::TEXT
            };
            return Ok(CompiledExpr::new(ty, move |env| {
                Ok(match (a.evaluate(env)?, b.evaluate(env)?) {
                    (Datum::Null, _) | (_, Datum::Null) => Datum::Null,
                    (Datum::Array(a), Datum::Array(b)) => {
                        Datum::Array([&a[..], &b].concat().into())
                    }
                    (Datum::Array(a), b) => Datum::Array([&a[..], &[b]].concat().into()),
                    (a, b) => Datum::text(a.to_text() + &b.to_text()),
                })
            }));
        }
        let ty = arithmetic_result_type(a.ty, b.ty);
        let (a, b) = coerce_operands(a, b);
        Ok(CompiledExpr::new(ty, move |env| {
            eval_arithmetic(&operator, &a.evaluate(env)?, &b.evaluate(env)?, ty)
        }))
    }

    fn compile_comparison(
        &mut self,
        left: &Expr,
        operator: &str,
        right: &Expr,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let (a, b) = coerce_operands(
            self.compile_expr(left, scope)?,
            self.compile_expr(right, scope)?,
        );
        let operator = operator.to_owned();
        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let left = a.evaluate(env)?;
            let right = b.evaluate(env)?;

            if let ("@>" | "<@" | "&&", Datum::Array(left), Datum::Array(right)) =
                (operator.as_str(), &left, &right)
            {
                env.data.budget.charge(left.len() * right.len())?;
            }
            eval_predicate(&operator, &left, &right)
        }))
    }

    fn compile_is_predicate(
        &mut self,
        expr: &Expr,
        scope: &Scope<'_>,
        predicate: fn(&Datum) -> bool,
    ) -> Result<CompiledExpr> {
        let value = self.compile_expr(expr, scope)?;
        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            Ok(Datum::Bool(predicate(&value.evaluate(env)?)))
        }))
    }

    fn compile_distinct_from(
        &mut self,
        a: &Expr,
        b: &Expr,
        scope: &Scope<'_>,
        is_distinct: bool,
    ) -> Result<CompiledExpr> {
        let (a, b) = coerce_operands(self.compile_expr(a, scope)?, self.compile_expr(b, scope)?);
        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let (a, b) = (a.evaluate(env)?, b.evaluate(env)?);
            let differs = if a.is_null() || b.is_null() {
                a.is_null() != b.is_null()
            } else {
                eval_predicate("<>", &a, &b)? == Datum::Bool(true)
            };
            Ok(Datum::Bool(differs == is_distinct))
        }))
    }

    fn compile_like(
        &mut self,
        expr: &Expr,
        pattern: &Expr,
        escape: Option<&Expr>,
        negated: bool,
        ignores_case: bool,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let (value, pattern) = (
            self.compile_expr(expr, scope)?,
            self.compile_expr(pattern, scope)?,
        );
        let escape = escape
            .map(|escape| self.compile_expr(escape, scope))
            .transpose()?;
        let escape = match escape.and_then(|escape| escape.constant) {
            Some(escape) => escape.to_text().chars().next(),
            None => Some('\\'),
        };
        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let (value, pattern) = (value.evaluate(env)?, pattern.evaluate(env)?);
            if value.is_null() || pattern.is_null() {
                return Ok(Datum::Null);
            }
            let text = |value: &Datum| {
                if ignores_case {
                    value.to_text().to_lowercase()
                } else {
                    value.to_text()
                }
            };
            Ok(Datum::Bool(
                matches_like(&text(&value), &text(&pattern), escape) != negated,
            ))
        }))
    }

    fn compile_in_list(
        &mut self,
        expr: &Expr,
        list: &[Expr],
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let tests = list
            .iter()
            .map(|item| self.compile_comparison(expr, "=", item, scope))
            .collect::<Result<Vec<CompiledExpr>>>()?;
        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let mut result = Datum::Bool(false);
            for test in &tests {
                match test.evaluate(env)? {
                    Datum::Bool(true) => return Ok(Datum::Bool(true)),
                    Datum::Null => result = Datum::Null,
                    _ => {}
                }
            }
            Ok(result)
        }))
    }

    /// Compiles `= ANY (..)` and `<> ALL (..)` over an array or a subquery.
    fn compile_any_all(
        &mut self,
        left: &Expr,
        operator: &BinaryOperator,
        right: &Expr,
        is_all: bool,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let (value, operator) = (self.compile_expr(left, scope)?, operator_symbol(operator));
        let mut right = right;
        while let Expr::Nested(inner) = right {
            right = inner;
        }
        let items = if let Expr::Subquery(query) = right {
            let node = self.compile_query(query, Some(scope))?;
            let ty = node
                .columns
                .first()
                .map_or(PgType::TEXT, |column| column.ty);
            CompiledExpr::new(ty.array_type(), move |env| {
                let rows = (node.rows_fn)(&env.subquery_context())?;
                Ok(Datum::Array(
                    rows.iter().map(|row| row[0].clone()).collect(),
                ))
            })
        } else {
            let items = self.compile_expr(right, scope)?;
            let ty = if value.ty == PgType::UNKNOWN || value.ty.is_oid_alias() {
                PgType::TEXT
            } else {
                value.ty
            };
            if items.ty == PgType::UNKNOWN {
                items.cast(ty.array_type())
            } else {
                items
            }
        };
        let value = match items.ty.element_type() {
            Some(item) if value.ty == PgType::UNKNOWN => value.cast(item),
            _ => value,
        };
        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let (value, items) = (value.evaluate(env)?, items.evaluate(env)?);
            let Datum::Array(items) = items else {
                return Ok(Datum::Null);
            };
            let mut result = Datum::Bool(is_all);
            for item in items.iter() {
                match eval_predicate(&operator, &value, item)? {
                    Datum::Bool(is) if is != is_all => return Ok(Datum::Bool(is)),
                    Datum::Null => result = Datum::Null,
                    _ => {}
                }
            }
            Ok(result)
        }))
    }

    fn compile_case(
        &mut self,
        operand: Option<&Expr>,
        conditions: &[CaseWhen],
        otherwise: Option<&Expr>,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let mut whens = Vec::new();
        for CaseWhen { condition, result } in conditions {
            let condition = match operand {
                Some(operand) => self.compile_comparison(operand, "=", condition, scope)?,
                None => self.compile_expr(condition, scope)?,
            };
            whens.push((condition, self.compile_expr(result, scope)?));
        }
        let otherwise = otherwise
            .map(|otherwise| self.compile_expr(otherwise, scope))
            .transpose()?;
        let results = whens
            .iter()
            .map(|(_, result)| result.ty)
            .chain(otherwise.iter().map(|otherwise| otherwise.ty));
        let ty = results
            .into_iter()
            .find(|ty| *ty != PgType::UNKNOWN)
            .unwrap_or(PgType::TEXT);
        let whens: Vec<(CompiledExpr, CompiledExpr)> = whens
            .into_iter()
            .map(|(when, then)| (when, then.cast(ty)))
            .collect();
        let otherwise = otherwise.map(|otherwise| otherwise.cast(ty));
        Ok(CompiledExpr::new(ty, move |env| {
            for (when, then) in &whens {
                if when.is_true(env)? {
                    return then.evaluate(env);
                }
            }
            otherwise
                .as_ref()
                .map_or(Ok(Datum::Null), |otherwise| otherwise.evaluate(env))
        }))
    }

    /// Compiles `x[1]` and `(x).name`.
    fn compile_subscript_or_field(
        &mut self,
        value: CompiledExpr,
        access: &AccessExpr,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        match access {
            AccessExpr::Subscript(Subscript::Index { index }) => {
                let index = self.compile_expr(index, scope)?;
                let ty = value.ty.element_type().unwrap_or(PgType::TEXT);
                // Postgres indexes `int2vector` and `oidvector` from 0, and arrays from 1.
                let first = if matches!(value.ty, PgType::INT2VECTOR | PgType::OIDVECTOR) {
                    0
                } else {
                    1
                };
                Ok(CompiledExpr::new(ty, move |env| {
                    let at = index
                        .evaluate(env)?
                        .as_int()
                        .and_then(|index| usize::try_from(index.checked_sub(first)?).ok());
                    Ok(match (value.evaluate(env)?, at) {
                        (Datum::Array(items), Some(at)) => {
                            items.get(at).cloned().unwrap_or_default()
                        }
                        _ => Datum::Null,
                    })
                }))
            }
            AccessExpr::Dot(Expr::Identifier(field)) => {
                let field = normalize_ident(field);
                let ty = super::functions::record_field_type(&field);
                let is_set = value.is_set;
                let pick = move |value: &Datum| match value {
                    Datum::Record(fields) => fields
                        .iter()
                        .find(|(name, _)| *name == field)
                        .map(|(_, value)| value.clone())
                        .unwrap_or_default(),
                    _ => Datum::Null,
                };
                let run = move |env: &EvalContext<'_>| {
                    Ok(match value.evaluate(env)? {
                        Datum::Array(items) if is_set => {
                            Datum::Array(items.iter().map(&pick).collect())
                        }
                        other => pick(&other),
                    })
                };
                Ok(CompiledExpr {
                    is_set,
                    ..CompiledExpr::new(ty, run)
                })
            }
            other => unsupported_error(format!("unsupported expression: {other}")),
        }
    }

    /// Compiles a call's arguments. Returns `None` for `*`.
    pub(super) fn compile_arguments_or_wildcard(
        &mut self,
        arguments: &FunctionArguments,
        scope: &Scope<'_>,
    ) -> Result<Option<Vec<CompiledExpr>>> {
        let FunctionArguments::List(list) = arguments else {
            let FunctionArguments::Subquery(query) = arguments else {
                return Ok(Some(Vec::new()));
            };
            // The argument is a subquery, as in `ARRAY(SELECT ..)`.
            return self
                .compile_expr(&Expr::Subquery(query.clone()), scope)
                .map(|code| Some(vec![code]));
        };
        self.compile_arguments(&list.args, scope)
    }
}

fn unknown_type<T>(ty: &DataType) -> Result<T> {
    query_error(
        "42704",
        format!("type \"{}\" does not exist", ty.to_string().to_lowercase()),
    )
}

fn compile_literal(value: &Value) -> Result<CompiledExpr> {
    Ok(match value {
        Value::Number(text, _) => match text.parse::<i64>() {
            Ok(number) if i32::try_from(number).is_ok() => {
                CompiledExpr::constant(PgType::INT4, Datum::Int(number))
            }
            Ok(number) => CompiledExpr::constant(PgType::INT8, Datum::Int(number)),
            Err(_) => match Datum::parse_numeric(text)
                .or_else(|| text.parse().ok().map(Datum::Float))
            {
                Some(number @ Datum::Float(_)) => CompiledExpr::constant(PgType::FLOAT8, number),
                Some(number) => CompiledExpr::constant(PgType::NUMERIC, number),
                None => return query_error("22003", format!("number {text} is out of range")),
            },
        },
        Value::SingleQuotedString(text)
        | Value::EscapedStringLiteral(text)
        | Value::NationalStringLiteral(text) => {
            CompiledExpr::constant(PgType::UNKNOWN, Datum::text(text.as_str()))
        }
        Value::DollarQuotedString(text) => {
            CompiledExpr::constant(PgType::UNKNOWN, Datum::text(text.value.as_str()))
        }
        Value::Boolean(value) => CompiledExpr::constant(PgType::BOOL, Datum::Bool(*value)),
        Value::Null => CompiledExpr::constant(PgType::UNKNOWN, Datum::Null),
        Value::Placeholder(name) => {
            return query_error("42P02", format!("there is no parameter {name}"));
        }
        other => return unsupported_error(format!("unsupported literal: {other}")),
    })
}
