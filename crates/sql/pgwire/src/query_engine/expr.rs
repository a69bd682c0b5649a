//! Compiles expressions: resolves names, and infers the types of string literals from their context.

use super::compiler::{Compiler, Scope};
use super::functions::{compile_scalar_call, is_called_without_parens, record_field_type};
use super::names::{normalize_ident, resolve_type, unqualified_name};
use super::plan::{CompiledExpr, EvalContext, ScopeColumn, evaluate_all};
use super::scalar::{
    arithmetic_result_type, escape_character, eval_arithmetic, eval_predicate, is_test,
    matches_like, with_backslash_escapes,
};
use crate::catalog::PG_CLASS_OID;
use crate::datum::{Datum, format_vector};
use crate::error::{Result, query_error, unsupported_error};
use crate::types::PgType;
use sqlparser::ast::{
    AccessExpr, BinaryOperator, CaseWhen, DataType, Expr, FunctionArguments, Query, Subscript,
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
        // A parameter of unknown type takes the first type to which it is cast.
        if let Some(parameter) = &self.inferred_parameter_type
            && parameter.get() == PgType::UNKNOWN
        {
            parameter.set(to);
        }

        if self.ty == to {
            return self;
        }

        // A cast to an OID alias needs the catalog, so it must wait until the query runs.
        if !to.is_oid_alias()
            && let Some(constant) = &self.constant
            && let Some(value) = constant.cast(to)
        {
            return CompiledExpr::constant(to, value);
        }

        let CompiledExpr {
            ty: from,
            is_set,
            eval_fn,
            ..
        } = self;
        CompiledExpr {
            is_set,
            ..CompiledExpr::new(to, move |env| cast_value(&eval_fn(env)?, from, to, env))
        }
    }
}

/// Casts a value while the query runs. Fails if the type `to` cannot represent it.
fn cast_value(value: &Datum, from: PgType, to: PgType, env: &EvalContext<'_>) -> Result<Datum> {
    let cast = match value {
        Datum::Null => Some(Datum::Null),
        _ if to.is_oid_alias() => env.data.catalog.resolve_object(value, to),
        Datum::Array(items) if from.is_vector() && to.is_text() => {
            Some(Datum::text(format_vector(items)))
        }
        _ => value.cast(to),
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
}

/// Coerces two operands to comparable types. A string literal takes the type of the other operand.
fn coerce_operands(left: CompiledExpr, right: CompiledExpr) -> (CompiledExpr, CompiledExpr) {
    match (left.ty, right.ty) {
        (PgType::UNKNOWN, PgType::UNKNOWN) => (left, right),
        (PgType::UNKNOWN, ty) => (coerce_literal(left, ty), right),
        (ty, PgType::UNKNOWN) => (left, coerce_literal(right, ty)),
        (text, number) if text.is_text() && number.is_number() => (left.cast(number), right),
        (number, text) if number.is_number() && text.is_text() => (left, right.cast(number)),
        _ => (left, right),
    }
}

/// Casts a literal to `ty`. For an OID alias, only an object's name is looked up; anything else becomes a plain OID.
fn coerce_literal(literal: CompiledExpr, ty: PgType) -> CompiledExpr {
    let is_object_name = matches!(&literal.constant, Some(value) if value.as_int().is_none());

    if ty.is_oid_alias() && !is_object_name {
        literal.cast(PgType::OID)
    } else {
        literal.cast(ty)
    }
}

/// Selects whether a comparison must hold for any element or for all of them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quantifier {
    Any,
    All,
}

#[derive(Clone, Copy)]
enum CaseSensitivity {
    Sensitive,
    Insensitive,
}

impl CaseSensitivity {
    /// Returns `text` in the form in which it is compared.
    fn fold(self, text: String) -> String {
        match self {
            CaseSensitivity::Sensitive => text,
            CaseSensitivity::Insensitive => text.to_lowercase(),
        }
    }
}

impl Compiler<'_> {
    pub(crate) fn compile_expr(&mut self, expr: &Expr, scope: &Scope<'_>) -> Result<CompiledExpr> {
        self.compile_nested(1, |this| this.compile_common_expr(expr, scope))
    }

    /// Compiles names, literals, casts and operators, and passes other expressions on.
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
            Expr::Value(value) => self.compile_value(&value.value),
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
            _ => self.compile_predicate_expr(expr, scope),
        }
    }

    /// Compiles `IS` predicates, and passes other expressions on.
    fn compile_predicate_expr(&mut self, expr: &Expr, scope: &Scope<'_>) -> Result<CompiledExpr> {
        match expr {
            Expr::IsNull(operand) => {
                self.compile_is_predicate(operand, scope, |value| value.is_null())
            }
            Expr::IsNotNull(operand) => {
                self.compile_is_predicate(operand, scope, |value| !value.is_null())
            }
            Expr::IsTrue(operand) => {
                self.compile_is_predicate(operand, scope, |value| *value == Datum::Bool(true))
            }
            Expr::IsNotTrue(operand) => {
                self.compile_is_predicate(operand, scope, |value| *value != Datum::Bool(true))
            }
            Expr::IsFalse(operand) => {
                self.compile_is_predicate(operand, scope, |value| *value == Datum::Bool(false))
            }
            Expr::IsNotFalse(operand) => {
                self.compile_is_predicate(operand, scope, |value| *value != Datum::Bool(false))
            }
            Expr::IsDistinctFrom(left, right) => {
                self.compile_distinct_from(left, right, scope, true)
            }
            Expr::IsNotDistinctFrom(left, right) => {
                self.compile_distinct_from(left, right, scope, false)
            }
            _ => self.compile_matching_expr(expr, scope),
        }
    }

    /// Compiles `BETWEEN`, `LIKE`, `IN`, `ANY`, `ALL` and `CASE`, and passes other expressions on.
    fn compile_matching_expr(&mut self, expr: &Expr, scope: &Scope<'_>) -> Result<CompiledExpr> {
        match expr {
            Expr::Between {
                expr,
                negated,
                low,
                high,
            } => self.compile_between(expr, low, high, *negated, scope),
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
                CaseSensitivity::Sensitive,
                scope,
            ),
            Expr::ILike {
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
                CaseSensitivity::Insensitive,
                scope,
            ),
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
                let is_in = self.compile_any_all(
                    expr,
                    &BinaryOperator::Eq,
                    &values,
                    Quantifier::Any,
                    scope,
                )?;
                Ok(negate_if(is_in, *negated))
            }
            Expr::AnyOp {
                left,
                compare_op,
                right,
                ..
            } => self.compile_any_all(left, compare_op, right, Quantifier::Any, scope),
            Expr::AllOp {
                left,
                compare_op,
                right,
            } => self.compile_any_all(left, compare_op, right, Quantifier::All, scope),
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

    /// Compiles calls, subqueries and composite values, and passes other expressions on.
    fn compile_other_expr(&mut self, expr: &Expr, scope: &Scope<'_>) -> Result<CompiledExpr> {
        match expr {
            Expr::Function(function) => self.compile_call(function, scope),
            Expr::Exists { subquery, negated } => self.compile_exists(subquery, *negated, scope),
            Expr::Subquery(query) => Ok(self.compile_query(query, Some(scope))?.into_scalar()),
            Expr::Tuple(fields) => self.compile_tuple(fields, scope),
            Expr::Array(array) => self.compile_array(&array.elem, scope),
            Expr::CompoundFieldAccess { root, access_chain } => {
                self.compile_access_chain(root, access_chain, scope)
            }
            other => self.compile_keyword_function(other, scope),
        }
    }

    /// Compiles the expressions in order.
    pub(super) fn compile_exprs<'e>(
        &mut self,
        exprs: impl IntoIterator<Item = &'e Expr>,
        scope: &Scope<'_>,
    ) -> Result<Vec<CompiledExpr>> {
        let mut compiled = Vec::new();
        for expr in exprs {
            compiled.push(self.compile_expr(expr, scope)?);
        }

        Ok(compiled)
    }

    /// Compiles the expression of an optional clause.
    pub(super) fn compile_optional(
        &mut self,
        expr: Option<&Expr>,
        scope: &Scope<'_>,
    ) -> Result<Option<CompiledExpr>> {
        match expr {
            Some(expr) => self.compile_expr(expr, scope).map(Some),
            None => Ok(None),
        }
    }

    /// Compiles a parameter or a literal.
    fn compile_value(&mut self, value: &Value) -> Result<CompiledExpr> {
        if let Value::Placeholder(name) = value {
            return self.compile_parameter(name);
        }

        let literal = compile_literal(value)?;
        let bytes = literal.constant.as_ref().map_or(0, Datum::byte_len);
        self.add_compiled_size(bytes / 64)?;
        // A cast to an array can make a value of each character.
        self.budget.charge_memory(bytes * size_of::<Datum>())?;

        Ok(literal)
    }

    fn compile_between(
        &mut self,
        expr: &Expr,
        low: &Expr,
        high: &Expr,
        negated: bool,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let low = self.compile_comparison(expr, ">=", low, scope)?;
        let high = self.compile_comparison(expr, "<=", high, scope)?;

        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            Ok(match (low.evaluate(env)?, high.evaluate(env)?) {
                (Datum::Bool(false), _) | (_, Datum::Bool(false)) => Datum::Bool(negated),
                (Datum::Bool(true), Datum::Bool(true)) => Datum::Bool(!negated),
                _ => Datum::Null,
            })
        }))
    }

    fn compile_exists(
        &mut self,
        subquery: &Query,
        negated: bool,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let node = self.compile_query(subquery, Some(scope))?;

        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let exists = !(node.rows_fn)(&env.subquery_context())?.is_empty();
            Ok(Datum::Bool(exists != negated))
        }))
    }

    fn compile_tuple(&mut self, fields: &[Expr], scope: &Scope<'_>) -> Result<CompiledExpr> {
        let fields = self.compile_exprs(fields, scope)?;

        Ok(CompiledExpr::new(PgType::RECORD, move |env| {
            let values = evaluate_all(&fields, env)?;
            Ok(Datum::Record(
                values.into_iter().map(|value| ("", value)).collect(),
            ))
        }))
    }

    fn compile_array(&mut self, items: &[Expr], scope: &Scope<'_>) -> Result<CompiledExpr> {
        let items = self.compile_exprs(items, scope)?;

        let element_type = PgType::first_known(items.iter().map(|item| item.ty));
        let items: Vec<CompiledExpr> = items
            .into_iter()
            .map(|item| item.cast(element_type))
            .collect();

        Ok(CompiledExpr::new(element_type.array_type(), move |env| {
            Ok(Datum::Array(evaluate_all(&items, env)?.into()))
        }))
    }

    /// Compiles an expression that is followed by subscripts and field names.
    fn compile_access_chain(
        &mut self,
        root: &Expr,
        chain: &[AccessExpr],
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        // In an expression such as `i.indkey[0]`, the first two identifiers form a qualified column name, so
        // resolve them together.
        let (mut value, accesses) = match (root, chain) {
            (Expr::Identifier(table), [AccessExpr::Dot(Expr::Identifier(name)), rest @ ..]) => {
                let table = normalize_ident(table);
                let column = self.resolve_column(Some(&table), &normalize_ident(name), scope)?;
                (column, rest)
            }
            _ => (self.compile_expr(root, scope)?, chain),
        };

        self.compile_nested(accesses.len(), |this| {
            for access in accesses {
                value = this.compile_subscript_or_field(value, access, scope)?;
            }
            Ok(value)
        })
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
                let parts = [
                    Some(&**expr),
                    substring_from.as_deref(),
                    substring_for.as_deref(),
                ];
                let mut arguments = self.compile_exprs(parts.into_iter().flatten(), scope)?;
                if substring_from.is_none() && substring_for.is_some() {
                    let start = CompiledExpr::constant(PgType::INT4, Datum::Int(1));
                    arguments.insert(1, start);
                }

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
                let characters = match trim_what {
                    Some(characters) => Some(&**characters),
                    None => trim_characters.as_ref().and_then(|list| list.first()),
                };

                let arguments =
                    self.compile_exprs(std::iter::once(&**expr).chain(characters), scope)?;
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
        let index = match name.trim_start_matches('$').parse::<usize>() {
            Ok(number) => number.checked_sub(1),
            Err(_) => None,
        };
        let Some(ty) = index.and_then(|index| self.parameter_types.get(index)) else {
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
        let is_match = |column: &ScopeColumn| {
            column.name == name && table.is_none_or(|table| column.table == table)
        };

        let innermost_first = std::iter::successors(Some(scope), |scope| scope.outer);
        for (depth, scope) in innermost_first.enumerate() {
            if let Some(index) = scope.columns.iter().position(is_match) {
                // A join uses this flag to detect a lateral reference to its left side.
                scope.is_referenced.set(true);
                return Ok(column_reference(scope.columns[index].ty, depth, index));
            }
        }

        if name == "tableoid" {
            return Ok(CompiledExpr::constant(
                PgType::OID,
                Datum::Int(PG_CLASS_OID),
            ));
        }
        if table.is_none() && is_called_without_parens(name) {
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
                    Some(constant) => {
                        let negated = eval_arithmetic("-", &zero, constant, ty)?;
                        Ok(CompiledExpr::constant(ty, negated))
                    }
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
        let operator = operator_symbol(op);
        if is_test(&operator) {
            return self.compile_comparison(left, &operator, right, scope);
        }

        let left = self.compile_expr(left, scope)?;
        let right = self.compile_expr(right, scope)?;

        Ok(match op {
            BinaryOperator::And => logical_operator(left, right, Datum::Bool(false)),
            BinaryOperator::Or => logical_operator(left, right, Datum::Bool(true)),
            _ if operator == "||" => concatenation(left, right),
            _ => arithmetic_operator(left, operator, right),
        })
    }

    fn compile_comparison(
        &mut self,
        left: &Expr,
        operator: &str,
        right: &Expr,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let left = self.compile_expr(left, scope)?;
        let right = self.compile_expr(right, scope)?;
        let (left, right) = coerce_operands(left, right);
        let operator = operator.to_owned();

        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let left = left.evaluate(env)?;
            let right = right.evaluate(env)?;

            // The array operators compare each element of one operand with each element of the other.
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

    /// Compiles `IS DISTINCT FROM` if `is_distinct` is true, or else `IS NOT DISTINCT FROM`. Both treat `NULL` as a
    /// value.
    fn compile_distinct_from(
        &mut self,
        left: &Expr,
        right: &Expr,
        scope: &Scope<'_>,
        is_distinct: bool,
    ) -> Result<CompiledExpr> {
        let left = self.compile_expr(left, scope)?;
        let right = self.compile_expr(right, scope)?;
        let (left, right) = coerce_operands(left, right);

        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let left = left.evaluate(env)?;
            let right = right.evaluate(env)?;

            let differs = if left.is_null() || right.is_null() {
                left.is_null() != right.is_null()
            } else {
                eval_predicate("<>", &left, &right)? == Datum::Bool(true)
            };
            Ok(Datum::Bool(differs == is_distinct))
        }))
    }

    /// Compiles `LIKE` or `ILIKE`. The default escape character is a backslash.
    fn compile_like(
        &mut self,
        expr: &Expr,
        pattern: &Expr,
        escape: Option<&Expr>,
        negated: bool,
        case: CaseSensitivity,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let value = self.compile_expr(expr, scope)?;
        let pattern = self.compile_expr(pattern, scope)?;
        let escape = match escape {
            Some(escape) => self.compile_expr(escape, scope)?,
            None => CompiledExpr::constant(PgType::TEXT, Datum::text("\\")),
        };

        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let value = value.evaluate(env)?;
            let pattern = pattern.evaluate(env)?;
            let escape = escape.evaluate(env)?;
            if value.is_null() || pattern.is_null() || escape.is_null() {
                return Ok(Datum::Null);
            }

            let escape = escape_character(&escape.to_text())?;
            // As in Postgres, the escape character is case-sensitive even for `ILIKE`, so resolve it before folding.
            let pattern = with_backslash_escapes(&pattern.to_text(), escape);

            let is_match = matches_like(&case.fold(value.to_text()), &case.fold(pattern));
            Ok(Datum::Bool(is_match != negated))
        }))
    }

    fn compile_in_list(
        &mut self,
        expr: &Expr,
        list: &[Expr],
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let mut tests = Vec::new();
        for item in list {
            tests.push(self.compile_comparison(expr, "=", item, scope)?);
        }

        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            // Without a match, the result is `NULL` if any comparison was `NULL`, and otherwise false.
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
        quantifier: Quantifier,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let value = self.compile_expr(left, scope)?;
        let operator = operator_symbol(operator);
        let items = self.compile_quantified_operand(right, value.ty, scope)?;

        let value = match items.ty.element_type() {
            Some(element_type) if value.ty == PgType::UNKNOWN => value.cast(element_type),
            _ => value,
        };

        Ok(CompiledExpr::new(PgType::BOOL, move |env| {
            let value = value.evaluate(env)?;
            match items.evaluate(env)? {
                Datum::Array(items) => eval_quantified(&operator, &value, &items, quantifier),
                _ => Ok(Datum::Null),
            }
        }))
    }

    /// Compiles the operand of `ANY` or `ALL` to an array, whose elements are compared with a value of `value_type`.
    fn compile_quantified_operand(
        &mut self,
        mut operand: &Expr,
        value_type: PgType,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        while let Expr::Nested(inner) = operand {
            operand = inner;
        }
        if let Expr::Subquery(query) = operand {
            return Ok(self.compile_query(query, Some(scope))?.into_array());
        }

        let items = self.compile_expr(operand, scope)?;
        if items.ty != PgType::UNKNOWN {
            return Ok(items);
        }

        let element_type = if value_type.is_oid_alias() {
            PgType::TEXT
        } else {
            value_type.or_text()
        };
        Ok(items.cast(element_type.array_type()))
    }

    /// Compiles `CASE`. With an `operand`, each condition is a value that is compared with it. All results are cast to
    /// the first known type among them.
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
        let otherwise = self.compile_optional(otherwise, scope)?;

        let results = whens.iter().map(|(_, result)| result).chain(&otherwise);
        let ty = PgType::first_known(results.map(|result| result.ty));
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

            match &otherwise {
                Some(otherwise) => otherwise.evaluate(env),
                None => Ok(Datum::Null),
            }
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
                Ok(subscript(value, index))
            }
            AccessExpr::Dot(Expr::Identifier(field)) => {
                Ok(field_access(value, normalize_ident(field)))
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
        match arguments {
            FunctionArguments::None => Ok(Some(Vec::new())),
            FunctionArguments::List(list) => self.compile_arguments(&list.args, scope),
            // The argument is a subquery, as in `ARRAY(SELECT ..)`.
            FunctionArguments::Subquery(query) => {
                let argument = self.compile_expr(&Expr::Subquery(query.clone()), scope)?;
                Ok(Some(vec![argument]))
            }
        }
    }
}

/// Returns an expression that reads the column at `index` in the row of the query `depth` levels further out.
fn column_reference(ty: PgType, depth: usize, index: usize) -> CompiledExpr {
    CompiledExpr::new(ty, move |env| {
        let mut env = env;
        for _ in 0..depth {
            env = env.outer.expect("a subquery should have an outer row");
        }
        Ok(env.row[index].clone())
    })
}

/// Returns `AND` or `OR` in three-valued logic. An operand that equals `decisive` decides the result alone.
fn logical_operator(left: CompiledExpr, right: CompiledExpr, decisive: Datum) -> CompiledExpr {
    CompiledExpr::new(PgType::BOOL, move |env| {
        let left = left.evaluate(env)?;
        if left == decisive {
            return Ok(left);
        }

        let right = right.evaluate(env)?;
        if left.is_null() && right != decisive {
            return Ok(Datum::Null);
        }

        Ok(right)
    })
}

/// Returns `left || right`, for arrays or text.
fn concatenation(left: CompiledExpr, right: CompiledExpr) -> CompiledExpr {
    let array_type = [left.ty, right.ty]
        .into_iter()
        .find(|ty| ty.element_type().is_some());

    CompiledExpr::new(array_type.unwrap_or(PgType::TEXT), move |env| {
        Ok(match (left.evaluate(env)?, right.evaluate(env)?) {
            (Datum::Null, _) | (_, Datum::Null) => Datum::Null,
            (Datum::Array(left), Datum::Array(right)) => {
                Datum::Array([&left[..], &right].concat().into())
            }
            (Datum::Array(items), item) => Datum::Array([&items[..], &[item]].concat().into()),
            (left, right) => Datum::text(left.to_text() + &right.to_text()),
        })
    })
}

fn arithmetic_operator(left: CompiledExpr, operator: String, right: CompiledExpr) -> CompiledExpr {
    let ty = arithmetic_result_type(&operator, left.ty, right.ty);
    let (left, right) = coerce_operands(left, right);

    CompiledExpr::new(ty, move |env| {
        eval_arithmetic(&operator, &left.evaluate(env)?, &right.evaluate(env)?, ty)
    })
}

/// Compares `value` with each item until one decides the result. If none does, a `NULL` comparison makes it `NULL`.
fn eval_quantified(
    operator: &str,
    value: &Datum,
    items: &[Datum],
    quantifier: Quantifier,
) -> Result<Datum> {
    let mut result = Datum::Bool(quantifier == Quantifier::All);

    for item in items {
        match eval_predicate(operator, value, item)? {
            Datum::Bool(true) if quantifier == Quantifier::Any => return Ok(Datum::Bool(true)),
            Datum::Bool(false) if quantifier == Quantifier::All => return Ok(Datum::Bool(false)),
            Datum::Null => result = Datum::Null,
            _ => {}
        }
    }

    Ok(result)
}

/// Returns `array[index]`, which is `NULL` if there is no such element.
fn subscript(array: CompiledExpr, index: CompiledExpr) -> CompiledExpr {
    let element_type = array.ty.element_type().unwrap_or(PgType::TEXT);
    let first_subscript = array.ty.first_subscript();

    CompiledExpr::new(element_type, move |env| {
        let index = index.evaluate(env)?.as_int();
        let position =
            index.and_then(|index| usize::try_from(index.checked_sub(first_subscript)?).ok());

        Ok(match (array.evaluate(env)?, position) {
            (Datum::Array(items), Some(position)) => {
                items.get(position).cloned().unwrap_or_default()
            }
            _ => Datum::Null,
        })
    })
}

/// Returns `(record).field`. For a set of records, it yields the set of their fields.
fn field_access(record: CompiledExpr, field: String) -> CompiledExpr {
    let ty = record_field_type(&field);
    let is_set = record.is_set;

    let eval_fn = move |env: &EvalContext<'_>| {
        Ok(match record.evaluate(env)? {
            Datum::Array(records) if is_set => Datum::Array(
                records
                    .iter()
                    .map(|record| field_value(record, &field))
                    .collect(),
            ),
            record => field_value(&record, &field),
        })
    };

    CompiledExpr {
        is_set,
        ..CompiledExpr::new(ty, eval_fn)
    }
}

/// Returns a field of a record, or `NULL` if the value has no such field.
fn field_value(record: &Datum, field: &str) -> Datum {
    let Datum::Record(fields) = record else {
        return Datum::Null;
    };

    match fields.iter().find(|(name, _)| *name == field) {
        Some((_, value)) => value.clone(),
        None => Datum::Null,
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
        Value::Number(text, _) => compile_number(text)?,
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

/// Compiles a numeric literal to the first of `int4`, `int8`, `numeric` and `float8` that can represent it.
fn compile_number(text: &str) -> Result<CompiledExpr> {
    if let Ok(number) = text.parse::<i64>() {
        let ty = if i32::try_from(number).is_ok() {
            PgType::INT4
        } else {
            PgType::INT8
        };
        return Ok(CompiledExpr::constant(ty, Datum::Int(number)));
    }

    if let Some(number) = Datum::parse_numeric(text) {
        return Ok(CompiledExpr::constant(PgType::NUMERIC, number));
    }

    match text.parse() {
        Ok(number) => Ok(CompiledExpr::constant(PgType::FLOAT8, Datum::Float(number))),
        Err(_) => query_error("22003", format!("number {text} is out of range")),
    }
}
