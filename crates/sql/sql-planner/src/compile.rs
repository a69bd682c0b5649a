//! Compiles syntax tree expressions to executable ones: resolves columns and checks types.

use crate::ast::{BinaryOp, Expression, ExpressionKind as Written};
use crate::cast::{is_castable, is_implicit_cast, parse_value};
use crate::decimal::{Decimal, MAX_PRECISION};
use crate::error::{Result, error_at};
pub(crate) use crate::expr::cast_to;
use crate::expr::{ArithmeticOp, Clock, ComparisonOp, Expr, ExprKind};
use crate::functions::{self, Function};
use crate::limits::{EXPRESSION_SIZE_MAX, check_type};
use crate::names::{TypeName, stored_name};
use crate::types::{Type, decimal};
use crate::value::Value;
use std::collections::BTreeMap;

/// Maximum number of distinct types in an `IN` list. The limit is needed because each type adds a level of nesting to
/// the compiled expression.
const MAX_IN_LIST_TYPES: usize = 50;

/// Minimum number of decimal places in the result of a decimal division.
const MIN_QUOTIENT_SCALE: u32 = 6;

/// The role of a column in its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnRole {
    Key,
    Value,
    Header,
    /// A pseudocolumn provided by the engine. `SELECT *` does not include it.
    Pseudo,
    /// A pseudocolumn that holds a timestamp in milliseconds. It can be compared with a string literal, which is parsed
    /// as a timestamp.
    Time,
}

/// A column that expressions can refer to.
#[derive(Clone, Debug)]
pub(crate) struct Column {
    /// The alias of the column's source.
    pub(crate) table: String,
    pub(crate) name: String,
    pub(crate) sql_type: Type,
    pub(crate) role: ColumnRole,
}

impl Column {
    /// Returns this column as it appears in a result that no longer has the key of the column's source.
    pub(crate) fn without_key_role(&self) -> Column {
        Column {
            role: if self.role == ColumnRole::Key {
                ColumnRole::Value
            } else {
                self.role
            },
            ..self.clone()
        }
    }

    /// Returns whether the column belongs to the source `table`. `None` matches every source.
    fn is_in_source(&self, table: Option<&str>) -> bool {
        table.is_none_or(|table| self.table == table)
    }

    fn is_named(&self, table: Option<&str>, name: &str) -> bool {
        self.name == name && self.is_in_source(table)
    }
}

/// User-defined types, by name.
pub(crate) type UserDefinedTypes = BTreeMap<String, Type>;

/// A hook that compiles calls to aggregate functions and table functions, whose meaning depends on where they appear in
/// the query.
pub(crate) trait CallResolver {
    /// Compiles an expression, or returns `None` to leave it to the compiler.
    fn resolve_call(
        &mut self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
    ) -> Result<Option<Expr>>;
}

/// The context in which expressions are compiled.
pub(crate) struct Compiler<'a> {
    pub(crate) columns: &'a [Column],
    pub(crate) types: &'a UserDefinedTypes,
    pub(crate) call_resolver: Option<&'a mut dyn CallResolver>,
    pub(crate) clock: Clock,
    /// Whether table functions are allowed here.
    pub(crate) allows_table_functions: bool,
    lambda_parameters: Vec<(String, Type)>,
    /// The number of operators compiled so far.
    size: usize,
}

impl<'a> Compiler<'a> {
    pub(crate) fn new(
        columns: &'a [Column],
        types: &'a UserDefinedTypes,
        clock: Clock,
    ) -> Compiler<'a> {
        Compiler {
            columns,
            types,
            call_resolver: None,
            clock,
            allows_table_functions: false,
            lambda_parameters: Vec::new(),
            size: 0,
        }
    }

    /// Compiles a boolean condition.
    pub(crate) fn compile_condition(&mut self, written: &Expression) -> Result<Expr> {
        let condition = self.compile(written)?;
        if condition.ty != Type::Boolean {
            let message = format!("a condition must be BOOLEAN, not {}", condition.ty);
            return error_at(written.pos, message);
        }

        Ok(condition)
    }

    /// Compiles an expression of type `to`. A string literal is parsed as that type.
    pub(crate) fn compile_as_type(&mut self, written: &Expression, to: &Type) -> Result<Expr> {
        if let Written::Text(text) = &written.kind
            && *to != Type::String
        {
            return self.parse_string_literal(written.pos, text, to);
        }

        let value = self.compile(written)?;
        self.widen(written.pos, value, to)
    }

    fn parse_string_literal(&self, at: usize, text: &str, to: &Type) -> Result<Expr> {
        match parse_value(text, to) {
            Some(value) => Ok(Expr::literal(value, to.clone())),
            None => error_at(at, format!("'{text}' is not a valid {to}")),
        }
    }

    /// Converts `value` to the type `to`. Fails unless the cast is implicit.
    fn widen(&self, at: usize, value: Expr, to: &Type) -> Result<Expr> {
        let from = &value.ty;
        if is_implicit_cast(from, to) {
            return Ok(cast_to(value, to));
        }

        let message = if is_castable(from, to) {
            format!("type mismatch: found {from}, expected {to}; use CAST(.. AS {to})")
        } else {
            format!("type mismatch: found {from}, expected {to}")
        };
        error_at(at, message)
    }

    pub(crate) fn compile(&mut self, written: &Expression) -> Result<Expr> {
        self.add_to_operator_count(written.pos, 1)?;

        // Handle binary operators here instead of in `compile_non_binary_expr`, which has a large stack frame. This
        // saves stack space on long operator chains, which cause the deepest recursion.
        let compiled = if let Some(call) = self.compile_via_call_resolver(written)? {
            Ok(call)
        } else if let Written::Binary(operator, a, b) = &written.kind {
            self.compile_binary(written.pos, *operator, a, b)
        } else {
            self.compile_non_binary_expr(written)
        }?;

        if compiled.as_column().is_none() {
            check_type(written.pos, &compiled.ty)?;
        }
        Ok(compiled)
    }

    /// Adds `operators` to the size of the compiled expression, and fails if the size limit is exceeded. Limiting the
    /// SQL text is not enough, because `BETWEEN`, `IN` and `CASE` duplicate their operand when compiled.
    fn add_to_operator_count(&mut self, at: usize, operators: usize) -> Result<()> {
        self.size += operators;
        if self.size > EXPRESSION_SIZE_MAX {
            return error_at(
                at,
                format!(
                    "this expression is too large; the limit is {EXPRESSION_SIZE_MAX} operators"
                ),
            );
        }
        Ok(())
    }

    /// Compiles an aggregate or table function call through the [`CallResolver`]. Returns `None` if the resolver does
    /// not handle the expression.
    fn compile_via_call_resolver(&mut self, written: &Expression) -> Result<Option<Expr>> {
        let Some(calls) = self.call_resolver.take() else {
            return Ok(None);
        };
        let resolved = calls.resolve_call(self, written);
        self.call_resolver = Some(calls);
        resolved
    }

    /// Compiles any expression but a binary operator, by passing it to the method for its kind.
    fn compile_non_binary_expr(&mut self, written: &Expression) -> Result<Expr> {
        if let Some(literal) = compile_literal(written) {
            return Ok(literal);
        }

        let at = written.pos;
        let (kind, ty) = match &written.kind {
            Written::Column {
                table: Some(parent),
                name,
            } if self.names_struct(parent) => self.compile_dotted_field(at, parent, name)?,
            Written::Interval { .. } => return error_at(at, standard::MISPLACED_INTERVAL),
            Written::RowNumber(_) => return error_at(at, standard::MISPLACED_ROW_NUMBER),
            Written::OverAggregate(_) => return error_at(at, standard::MISPLACED_OVER_AGGREGATE),
            Written::Column { table, name } => {
                return self.compile_column(at, table.as_deref(), name);
            }
            Written::Call {
                name,
                arguments,
                has_star_argument,
            } => {
                return self.compile_call(at, name, arguments, *has_star_argument);
            }
            Written::Lambda { .. } => {
                return error_at(
                    at,
                    "a lambda is allowed only in TRANSFORM, FILTER and REDUCE: TRANSFORM(numbers, x => x + 1)",
                );
            }
            Written::Negate(operand) => self.compile_negation(at, operand)?,
            Written::Not(a) => (
                ExprKind::Not(Box::new(self.compile_condition(a)?)),
                Type::Boolean,
            ),
            Written::Between { value, low, high } => self.compile_between(at, value, low, high)?,
            Written::In { value, list } => self.compile_in_list(value, list)?,
            Written::Like {
                value,
                pattern,
                escape,
            } => self.compile_like(value, pattern, *escape)?,
            Written::IsNull(a) => (ExprKind::IsNull(Box::new(self.compile(a)?)), Type::Boolean),
            Written::Case {
                operand,
                when_clauses,
                else_result,
            } => self.compile_case(at, operand, when_clauses, else_result)?,
            Written::TypedLiteral(text, ty) => {
                return self.parse_string_literal(at, text, &Type::resolve(ty, self.types)?);
            }
            Written::Cast(a, to) => return self.compile_cast(at, a, to),
            Written::Index(a, index) => self.compile_subscript(at, a, index)?,
            Written::Field(a, name) => self.compile_field_access(at, a, name)?,
            Written::Query(_) => {
                let fix =
                    "move the subquery to WHERE, or select it as a column in FROM (SELECT ..)";
                return error_at(
                    at,
                    format!("a continuous query cannot have a subquery here; {fix}"),
                );
            }
            _ => return self.compile_collection(written),
        };

        Ok(Expr { kind, ty })
    }

    fn compile_negation(&mut self, at: usize, operand: &Expression) -> Result<(ExprKind, Type)> {
        let operand = self.compile(operand)?;
        let ty = operand.ty.clone();
        if !ty.is_number() {
            return error_at(at, format!("unary minus requires a number, not {ty}"));
        }

        Ok((ExprKind::Negate(Box::new(operand)), ty))
    }

    fn compile_between(
        &mut self,
        at: usize,
        value: &Expression,
        low: &Expression,
        high: &Expression,
    ) -> Result<(ExprKind, Type)> {
        let low = self.compile_comparison(at, ComparisonOp::GreaterOrEqual, value, low)?;
        let high = self.compile_comparison(at, ComparisonOp::LessOrEqual, value, high)?;

        Ok((ExprKind::And(Box::new(low), Box::new(high)), Type::Boolean))
    }

    fn compile_like(
        &mut self,
        value: &Expression,
        pattern: &Expression,
        escape: Option<char>,
    ) -> Result<(ExprKind, Type)> {
        let value = Box::new(self.compile_as_type(value, &Type::String)?);
        let pattern = Box::new(self.compile_as_type(pattern, &Type::String)?);

        Ok((ExprKind::Like(value, pattern, escape), Type::Boolean))
    }

    /// Compiles a name. An unqualified name refers to the innermost lambda parameter that has it, if there is one.
    fn compile_column(&self, at: usize, table: Option<&str>, name: &str) -> Result<Expr> {
        let parameters = &self.lambda_parameters;
        if table.is_none()
            && let Some(index) = parameters
                .iter()
                .rposition(|(parameter, _)| parameter == name)
        {
            let (_, ty) = &parameters[index];
            return Ok(Expr {
                kind: ExprKind::Local(index),
                ty: ty.clone(),
            });
        }

        let index = self.resolve_column_index(at, table, name)?;
        Ok(Expr::column(index, self.columns[index].sql_type.clone()))
    }

    /// Resolves a column name to its index.
    pub(crate) fn resolve_column_index(
        &self,
        at: usize,
        table: Option<&str>,
        name: &str,
    ) -> Result<usize> {
        let table = table.map(|table| stored_name(table, |table| self.has_source(table)));
        let table = table.as_deref();
        let name = stored_name(name, |name| {
            self.columns
                .iter()
                .any(|column| column.is_named(table, name))
        });

        let mut matches = self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| column.is_named(table, &name));
        let Some((index, column)) = matches.next() else {
            return error_at(at, self.unknown_column_message(table, &name));
        };

        if let Some((_, other_column)) = matches.next() {
            let first = &column.table;
            let second = &other_column.table;
            let fix = format!("write {first}.{name} or {second}.{name}");
            return error_at(
                at,
                format!("column {name} is ambiguous between {first} and {second}; {fix}"),
            );
        }

        Ok(index)
    }

    fn has_source(&self, alias: &str) -> bool {
        self.columns.iter().any(|column| column.table == alias)
    }

    /// Explains why no column has the given name.
    fn unknown_column_message(&self, table: Option<&str>, name: &str) -> String {
        if let Some(table) = table
            && !self.has_source(table)
        {
            return format!("unknown source {table} in this query");
        }

        let mut candidates = Vec::new();
        for column in self.columns {
            let is_declared = matches!(
                column.role,
                ColumnRole::Key | ColumnRole::Value | ColumnRole::Header
            );
            if is_declared && column.is_in_source(table) {
                candidates.push(column.name.as_str());
            }
        }

        format!(
            "unknown column {name}{}",
            unknown_name_hint(name, &candidates)
        )
    }

    /// Compiles `a operator b`, as a logical operator, an arithmetic operator or a comparison.
    fn compile_binary(
        &mut self,
        at: usize,
        operator: BinaryOp,
        a: &Expression,
        b: &Expression,
    ) -> Result<Expr> {
        let comparison = match operator {
            BinaryOp::Equal => ComparisonOp::Equal,
            BinaryOp::NotEqual => ComparisonOp::NotEqual,
            BinaryOp::Less => ComparisonOp::Less,
            BinaryOp::LessOrEqual => ComparisonOp::LessOrEqual,
            BinaryOp::Greater => ComparisonOp::Greater,
            BinaryOp::GreaterOrEqual => ComparisonOp::GreaterOrEqual,
            BinaryOp::And => return self.compile_logical(ExprKind::And, a, b),
            BinaryOp::Or => return self.compile_logical(ExprKind::Or, a, b),
            BinaryOp::IsDistinctFrom => return self.compile_is_distinct(at, a, b),
            BinaryOp::IsNotDistinctFrom => {
                let is_distinct = self.compile_is_distinct(at, a, b)?;
                return Ok(boolean(ExprKind::Not(Box::new(is_distinct))));
            }
            BinaryOp::Concat
            | BinaryOp::Add
            | BinaryOp::Subtract
            | BinaryOp::Multiply
            | BinaryOp::Divide
            | BinaryOp::Remainder => {
                return self.compile_arithmetic(at, operator, a, b);
            }
        };

        self.compile_comparison(at, comparison, a, b)
    }

    /// Compiles `AND` or `OR`. `combine` builds the operator from its two conditions.
    fn compile_logical(
        &mut self,
        combine: fn(Box<Expr>, Box<Expr>) -> ExprKind,
        a: &Expression,
        b: &Expression,
    ) -> Result<Expr> {
        let a = Box::new(self.compile_condition(a)?);
        let b = Box::new(self.compile_condition(b)?);

        Ok(boolean(combine(a, b)))
    }

    fn compile_is_distinct(&mut self, at: usize, a: &Expression, b: &Expression) -> Result<Expr> {
        let (a, b) = self.compile_operands(at, a, b)?;
        Ok(boolean(ExprKind::IsDistinctFrom(Box::new(a), Box::new(b))))
    }

    /// Compiles a comparison. Rejects a literal `NULL`, and `<` and the like for types without an order.
    fn compile_comparison(
        &mut self,
        at: usize,
        comparison: ComparisonOp,
        a: &Expression,
        b: &Expression,
    ) -> Result<Expr> {
        // Such a comparison would be false for every row.
        if matches!(a.kind, Written::Null) || matches!(b.kind, Written::Null) {
            return error_at(at, "cannot compare with NULL; write IS NULL or IS NOT NULL");
        }

        let (a, b) = self.compile_operands(at, a, b)?;

        let ty = &a.ty;
        let has_order = !matches!(
            ty,
            Type::Array(_) | Type::Map(..) | Type::Struct(_) | Type::Boolean
        );
        let needs_order = !matches!(comparison, ComparisonOp::Equal | ComparisonOp::NotEqual);
        if needs_order && !has_order {
            let message = format!("{ty} values cannot be ordered; compare them only with = or <>");
            return error_at(at, message);
        }

        Ok(boolean(ExprKind::Compare(
            comparison,
            Box::new(a),
            Box::new(b),
        )))
    }

    /// Compiles two comparison operands and coerces them to a common type.
    fn compile_operands(
        &mut self,
        at: usize,
        a: &Expression,
        b: &Expression,
    ) -> Result<(Expr, Expr)> {
        let (left, right) = match (&a.kind, &b.kind) {
            (Written::Text(_), Written::Text(_)) => (self.compile(a)?, self.compile(b)?),
            (_, Written::Text(text)) => {
                let left = self.compile(a)?;
                let right = self.coerce_string_operand(b.pos, &left, text)?;
                (left, right)
            }
            (Written::Text(text), _) => {
                let right = self.compile(b)?;
                let left = self.coerce_string_operand(a.pos, &right, text)?;
                (left, right)
            }
            _ => (self.compile(a)?, self.compile(b)?),
        };

        let Some(common_type) = comparison_type(&left.ty, &right.ty) else {
            return error_at(
                at,
                format!(
                    "{} and {} cannot be compared; CAST one of them",
                    left.ty, right.ty
                ),
            );
        };

        Ok((cast_to(left, &common_type), cast_to(right, &common_type)))
    }

    /// Compiles the string literal `text` as the other operand of a comparison with `value`, converting it to a type
    /// that can be compared with `value`.
    fn coerce_string_operand(&self, at: usize, value: &Expr, text: &str) -> Result<Expr> {
        if self.is_time_pseudocolumn(value)
            && let Some(millis) = crate::time::read_timestamp(text)
        {
            return Ok(Expr::literal(millis.into(), Type::BigInt));
        }

        match &value.ty {
            Type::Int | Type::BigInt | Type::Decimal(..) => match parse_number(text) {
                Some(number) => Ok(number),
                None => error_at(at, format!("'{text}' is not a valid {}", value.ty)),
            },
            ty => self.parse_string_literal(at, text, ty),
        }
    }

    fn is_time_pseudocolumn(&self, value: &Expr) -> bool {
        let Some(index) = value.as_column() else {
            return false;
        };
        self.columns
            .get(index)
            .is_some_and(|column| column.role == ColumnRole::Time)
    }

    /// Compiles `a operator b` for numbers, a time and an interval, or two strings, which `+` also concatenates.
    fn compile_arithmetic(
        &mut self,
        at: usize,
        operator: BinaryOp,
        a: &Expression,
        b: &Expression,
    ) -> Result<Expr> {
        if matches!(a.kind, Written::Interval { .. }) || matches!(b.kind, Written::Interval { .. })
        {
            return self.compile_interval_arithmetic(at, operator, a, b);
        }

        let a = self.compile(a)?;
        let b = self.compile(b)?;

        let can_concatenate = a.ty == b.ty && matches!(a.ty, Type::String | Type::Bytes);
        if can_concatenate && matches!(operator, BinaryOp::Add | BinaryOp::Concat) {
            let ty = a.ty.clone();
            return Ok(Expr {
                kind: ExprKind::Concat(Box::new(a), Box::new(b)),
                ty,
            });
        }

        let Some(operator) = arithmetic_operator(operator) else {
            return error_at(
                at,
                format!(
                    "the || operator requires strings, not {} and {}; use CAST(.. AS STRING)",
                    a.ty, b.ty
                ),
            );
        };
        let Some(ty) = arithmetic_result_type(operator, &a.ty, &b.ty) else {
            return error_at(
                at,
                format!(
                    "cannot apply this operator to {} and {}; CAST one of them",
                    a.ty, b.ty
                ),
            );
        };

        let a = Box::new(to_arithmetic_operand(a, &ty));
        let b = Box::new(to_arithmetic_operand(b, &ty));
        Ok(Expr {
            kind: ExprKind::Arithmetic(operator, a, b),
            ty,
        })
    }

    /// Compiles `value IN (list)` to one `IN` test per comparison type, joined by `OR`.
    fn compile_in_list(
        &mut self,
        value: &Expression,
        list: &[Expression],
    ) -> Result<(ExprKind, Type)> {
        let tested = self.compile(value)?;
        let groups = self.group_in_list_by_type(&tested, list)?;

        // Each additional group has its own copy of the tested value.
        self.add_to_operator_count(value.pos, tested.operator_count() * (groups.len() - 1))?;

        let tests = groups.into_iter().map(|(ty, items)| {
            let operand = Box::new(cast_to(tested.clone(), &ty));
            boolean(ExprKind::In(operand, items))
        });
        let test = tests
            .reduce(|a, b| boolean(ExprKind::Or(Box::new(a), Box::new(b))))
            .expect("there should be at least one group");
        Ok((test.kind, Type::Boolean))
    }

    /// Compiles the items of an `IN` list and groups them by their comparison type, which is the type that both the
    /// item and the tested value are converted to. There is always a group for the tested value's own type.
    fn group_in_list_by_type(
        &mut self,
        tested: &Expr,
        list: &[Expression],
    ) -> Result<Vec<(Type, Vec<Expr>)>> {
        let mut groups = vec![(tested.ty.clone(), Vec::new())];

        for written in list {
            // A comparison with NULL is false, as in ksqlDB, so this item can never affect the result.
            if matches!(written.kind, Written::Null) {
                continue;
            }

            let item = self.compile_in_list_item(tested, written)?;
            if let Some((_, items)) = groups.iter_mut().find(|(ty, _)| *ty == item.ty) {
                items.push(item);
                continue;
            }

            if groups.len() >= MAX_IN_LIST_TYPES {
                let message =
                    format!("this list has more than {MAX_IN_LIST_TYPES} types; CAST its items");
                return error_at(written.pos, message);
            }
            groups.push((item.ty.clone(), vec![item]));
        }

        Ok(groups)
    }

    /// Compiles an item of an `IN` list, and casts it to the type in which it is compared with `tested`.
    fn compile_in_list_item(&mut self, tested: &Expr, written: &Expression) -> Result<Expr> {
        let item = match &written.kind {
            Written::Text(text) => self.coerce_string_operand(written.pos, tested, text)?,
            _ => self.compile_with_type_hint(written, &tested.ty)?,
        };

        // Items of any type can be compared with a string.
        if tested.ty == Type::String {
            return Ok(cast_to(item, &Type::String));
        }

        let Some(common_type) = comparison_type(&tested.ty, &item.ty) else {
            let message = format!("type mismatch: found {}, expected {}", item.ty, tested.ty);
            return error_at(written.pos, message);
        };
        Ok(cast_to(item, &common_type))
    }

    /// Compiles `CASE`. With an `operand`, each `WHEN` value is compared with it. All results get one type.
    fn compile_case(
        &mut self,
        at: usize,
        operand: &Option<Box<Expression>>,
        whens: &[(Expression, Expression)],
        otherwise: &Option<Box<Expression>>,
    ) -> Result<(ExprKind, Type)> {
        let mut tests = Vec::new();
        for (when, _) in whens {
            let test = match operand {
                Some(operand) => {
                    self.compile_comparison(when.pos, ComparisonOp::Equal, operand, when)?
                }
                None => self.compile_condition(when)?,
            };
            tests.push(test);
        }

        // The `ELSE` result goes last, so that it gets the same type as the others.
        let mut results: Vec<Expression> = whens.iter().map(|(_, then)| then.clone()).collect();
        results.extend(otherwise.as_deref().cloned());
        let (mut results, ty) = self.compile_to_common_type(&results)?;
        if ty == Type::Null {
            return error_at(
                at,
                "cannot infer the type because all results are NULL; CAST one of them",
            );
        }

        let otherwise = if otherwise.is_some() {
            results.pop().map(Box::new)
        } else {
            None
        };
        let branches = tests.into_iter().zip(results).collect();
        Ok((ExprKind::Case(branches, otherwise), ty))
    }

    fn compile_cast(&mut self, at: usize, value: &Expression, to: &TypeName) -> Result<Expr> {
        let value = self.compile(value)?;
        let to = Type::resolve(to, self.types)?;
        if !is_castable(&value.ty, &to) {
            return error_at(at, format!("{} cannot be cast to {to}", value.ty));
        }

        Ok(Expr {
            kind: ExprKind::Cast(Box::new(value)),
            ty: to,
        })
    }

    /// Compiles `value[index]`, which selects an item of an array or the value of a key in a map.
    fn compile_subscript(
        &mut self,
        at: usize,
        value: &Expression,
        index: &Expression,
    ) -> Result<(ExprKind, Type)> {
        let value = self.compile(value)?;

        match value.ty.clone() {
            Type::Array(item_type) => {
                let position = self.compile(index)?;
                if !matches!(position.ty, Type::Int | Type::BigInt) {
                    let message = format!("an array index must be an integer, not {}", position.ty);
                    return error_at(index.pos, message);
                }

                let kind = ExprKind::Item(Box::new(value), Box::new(position));
                Ok((kind, (*item_type).clone()))
            }
            Type::Map(key_type, value_type) => {
                let key = self.compile_as_type(index, &key_type)?;

                let kind = ExprKind::Entry(Box::new(value), Box::new(key));
                Ok((kind, (*value_type).clone()))
            }
            ty => error_at(
                at,
                format!("a subscript [..] requires an ARRAY or a MAP, not {ty}"),
            ),
        }
    }

    /// Compiles a call. The functions with their own argument syntax are handled before the ordinary ones.
    fn compile_call(
        &mut self,
        at: usize,
        name: &str,
        arguments: &[Expression],
        has_star_argument: bool,
    ) -> Result<Expr> {
        if let Some(function) = lambdas::find_higher_order_fn(name) {
            return self.compile_higher_order(at, name, function, arguments);
        }

        if crate::aggregates::find_aggregate(name).is_some() {
            return error_at(
                at,
                format!("aggregate function {name} is allowed only in SELECT or HAVING"),
            );
        }

        match (name, arguments, functions::find(name)) {
            ("MOD", [a, b], _) => self.compile_arithmetic(at, BinaryOp::Remainder, a, b),
            ("MOD", ..) => error_at(at, "MOD requires two numbers, as in MOD(a, 10)"),
            ("ROW_NUMBER", ..) => error_at(at, standard::MISPLACED_ROW_NUMBER),
            ("DATE_TRUNC" | "EXTRACT" | "DATE_PART", _, Some(function)) => {
                self.compile_calendar_call(at, function, arguments)
            }
            _ => self.compile_function_call(at, name, arguments, has_star_argument),
        }
    }

    /// Compiles a call of a scalar function or a table function.
    fn compile_function_call(
        &mut self,
        at: usize,
        name: &str,
        arguments: &[Expression],
        has_star_argument: bool,
    ) -> Result<Expr> {
        if let Some(ty) = functions::current_time_type(name, arguments.len()) {
            return Ok(Expr {
                kind: ExprKind::Now(self.clock),
                ty,
            });
        }
        if let ("TO_JSON_STRING", [value]) = (name, arguments) {
            return Ok(Expr {
                kind: ExprKind::Json(Box::new(self.compile(value)?)),
                ty: Type::String,
            });
        }

        let Some(function) = functions::find(name) else {
            return error_at(at, unknown_function_message(name));
        };
        if has_star_argument {
            return error_at(at, format!("{name} takes values, not *"));
        }

        if function.is_table_function {
            if !self.allows_table_functions {
                return error_at(
                    at,
                    format!(
                        "table function {name} is allowed only in SELECT, and not inside another table function"
                    ),
                );
            }
            // The arguments cannot contain another table function.
            self.allows_table_functions = false;
        }

        let arguments = self.compile_arguments(function, arguments)?;
        bind_to_overload(at, name, function, arguments)
    }

    /// Compiles the arguments of a call of `function`, before an overload is chosen.
    fn compile_arguments(
        &mut self,
        function: &Function,
        written: &[Expression],
    ) -> Result<Vec<Expr>> {
        // If the function's arguments must all have the same type, convert string literals to the type of the other
        // arguments.
        if function.overload_signatures.starts_with("T, T") {
            let (arguments, _) = self.compile_to_common_type(written)?;
            return Ok(arguments);
        }

        let starts_with_time_unit = function.overload_signatures.starts_with("UNIT");
        let mut arguments = Vec::new();
        for (index, argument) in written.iter().enumerate() {
            let is_time_unit = starts_with_time_unit && index == 0;
            let compiled = match &argument.kind {
                // A time unit argument is written without quotes, so the parser has read it as a column name.
                Written::Column { table: None, name } if is_time_unit => {
                    compile_time_unit(argument.pos, name)?
                }
                _ => self.compile(argument)?,
            };
            arguments.push(compiled);
        }

        Ok(arguments)
    }
}

mod collections;
mod lambdas;
mod standard;

fn unknown_function_message(name: &str) -> String {
    let mut function_names = Vec::new();
    for category in functions::FUNCTIONS_BY_CATEGORY.iter() {
        function_names.extend(category.iter().map(|function| function.name));
    }

    format!(
        "unknown function {name}{}",
        suggest_name(name, &function_names)
    )
}

fn compile_time_unit(at: usize, unit: &str) -> Result<Expr> {
    if crate::parser::time_unit_ms(unit).is_none() {
        let message = format!("{unit} is not a time unit; use one such as DAYS or HOURS");
        return error_at(at, message);
    }

    Ok(Expr::literal(unit.into(), Type::String))
}

/// Builds a call of the overload that accepts `arguments`, casting each argument to its parameter's type.
fn bind_to_overload(
    at: usize,
    name: &str,
    function: &'static Function,
    arguments: Vec<Expr>,
) -> Result<Expr> {
    let types: Vec<Type> = arguments
        .iter()
        .map(|argument| argument.ty.clone())
        .collect();
    let Some(signature) = function.signature(&types) else {
        let types: Vec<String> = types.iter().map(Type::to_string).collect();
        return error_at(
            at,
            format!(
                "{name} does not accept ({}); usage: {}",
                types.join(", "),
                function.usage()
            ),
        );
    };
    let ty = functions::result_type(function.name, signature.result, arguments.len());

    let mut cast_arguments = Vec::with_capacity(arguments.len());
    for (argument, parameter_type) in arguments.into_iter().zip(signature.arguments) {
        // `Type::Null` stands for a type variable that no argument has bound, so there is no type to cast to.
        if parameter_type == Type::Null {
            cast_arguments.push(argument);
        } else {
            cast_arguments.push(cast_to(argument, &parameter_type));
        }
    }

    Ok(Expr {
        kind: ExprKind::Call(function, cast_arguments),
        ty,
    })
}

fn boolean(kind: ExprKind) -> Expr {
    Expr {
        kind,
        ty: Type::Boolean,
    }
}

fn compile_literal(written: &Expression) -> Option<Expr> {
    Some(match &written.kind {
        Written::Null => Expr::literal(Value::Null, Type::Null),
        Written::Boolean(value) => Expr::literal((*value).into(), Type::Boolean),
        Written::Int(number) => Expr::literal((*number).into(), Type::Int),
        Written::BigInt(number) => Expr::literal((*number).into(), Type::BigInt),
        Written::Double(number) => Expr::literal((*number).into(), Type::Double),
        Written::Decimal(number) => Expr::literal(
            Value::decimal(*number),
            Type::Decimal(number.precision(), number.scale),
        ),
        Written::Text(text) => Expr::literal(text.as_str().into(), Type::String),
        _ => return None,
    })
}

/// Returns the type to which values of types `a` and `b` are converted in order to compare them.
fn comparison_type(a: &Type, b: &Type) -> Option<Type> {
    match (a, b) {
        (Type::Date, Type::Timestamp) | (Type::Timestamp, Type::Date) => Some(Type::Timestamp),
        (a, b) => a.common_supertype(b),
    }
}

/// Parses text as a number of the smallest type that holds it.
fn parse_number(text: &str) -> Option<Expr> {
    let number = Decimal::parse(text.trim())?;
    let Ok(integer) = text.trim().parse::<i64>() else {
        let ty = Type::Decimal(number.precision(), number.scale);
        return Some(Expr::literal(Value::decimal(number), ty));
    };

    match i32::try_from(integer) {
        Ok(integer) => Some(Expr::literal(integer.into(), Type::Int)),
        Err(_) => Some(Expr::literal(integer.into(), Type::BigInt)),
    }
}

fn arithmetic_operator(operator: BinaryOp) -> Option<ArithmeticOp> {
    match operator {
        BinaryOp::Add => Some(ArithmeticOp::Add),
        BinaryOp::Subtract => Some(ArithmeticOp::Subtract),
        BinaryOp::Multiply => Some(ArithmeticOp::Multiply),
        BinaryOp::Divide => Some(ArithmeticOp::Divide),
        BinaryOp::Remainder => Some(ArithmeticOp::Remainder),
        _ => None,
    }
}

/// Casts an operand to the operator's result type, unless that is a decimal: decimal arithmetic converts its operands
/// itself, and rounds only the result.
fn to_arithmetic_operand(operand: Expr, result_type: &Type) -> Expr {
    if matches!(result_type, Type::Decimal(..)) {
        operand
    } else {
        cast_to(operand, result_type)
    }
}

/// Returns the result type of an arithmetic operator, or `None` unless both operands are numbers. As in ksqlDB, a
/// decimal result has room for the digits that the operator can produce, up to [`MAX_PRECISION`].
fn arithmetic_result_type(operator: ArithmeticOp, a: &Type, b: &Type) -> Option<Type> {
    if !a.is_number() || !b.is_number() {
        return None;
    }

    let has_decimal = matches!(a, Type::Decimal(..)) || matches!(b, Type::Decimal(..));
    let has_double = *a == Type::Double || *b == Type::Double;
    if !has_decimal || has_double {
        return a.common_supertype(b);
    }

    let (a_precision, a_scale) = a.precision_and_scale()?;
    let (b_precision, b_scale) = b.precision_and_scale()?;
    let a_integer_digits = a_precision - a_scale;
    let b_integer_digits = b_precision - b_scale;
    let max_scale = a_scale.max(b_scale);

    let (integer_digits, scale) = match operator {
        ArithmeticOp::Add | ArithmeticOp::Subtract => {
            (a_integer_digits.max(b_integer_digits) + 1, max_scale)
        }
        ArithmeticOp::Multiply => (a_integer_digits + b_integer_digits + 1, a_scale + b_scale),
        ArithmeticOp::Divide => {
            let scale = MIN_QUOTIENT_SCALE.max(a_scale + b_precision + 1);
            (a_integer_digits + b_scale, scale)
        }
        ArithmeticOp::Remainder => (a_integer_digits.min(b_integer_digits), max_scale),
    };

    let precision = integer_digits + scale;
    Some(decimal(precision.min(MAX_PRECISION), scale))
}

/// Returns a hint to append to the error for an unknown name. The hint suggests the closest known name, or lists all
/// known names if none is close.
fn unknown_name_hint(name: &str, known: &[&str]) -> String {
    let suggestion = suggest_name(name, known);
    if !suggestion.is_empty() || known.is_empty() {
        return suggestion;
    }

    format!("; available: {}", known.join(", "))
}

/// Suggests the known name that was probably meant.
pub(crate) fn suggest_name(name: &str, known: &[&str]) -> String {
    let upper = name.to_uppercase();
    let closest = known
        .iter()
        .map(|candidate| (edit_distance(&upper, &candidate.to_uppercase()), candidate))
        .min();

    let max_distance = 1 + name.len() / 4;
    match closest {
        Some((distance, candidate)) if distance <= max_distance => {
            format!("; is {candidate} meant?")
        }
        _ => String::new(),
    }
}

/// Returns the edit distance between two strings.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();

    // `row[n]` is the distance between the part of `a` that has been read and the first `n` characters of `b`.
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (a_index, a_char) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = a_index + 1;

        for (b_index, b_char) in b.iter().enumerate() {
            let above = row[b_index + 1];
            let left = row[b_index];
            let substitution = if a_char == *b_char {
                diagonal
            } else {
                diagonal + 1
            };
            row[b_index + 1] = substitution.min(above + 1).min(left + 1);
            diagonal = above;
        }
    }

    row[b.len()]
}
