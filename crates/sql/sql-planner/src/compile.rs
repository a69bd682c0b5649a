//! Compiles syntax tree expressions to executable ones: resolves columns and checks types.

use crate::ast::{BinaryOp, Expression, ExpressionKind as Written};
use crate::cast::{is_castable, is_implicit_cast, parse_value};
use crate::decimal::{Decimal, MAX_PRECISION};
use crate::error::{Result, error_at};
use crate::expr::{ArithmeticOp, Clock, ComparisonOp, Expr, ExprKind};
use crate::functions;
use crate::limits::{EXPRESSION_SIZE_MAX, check_type};
use crate::names::{TypeName, stored_name};
use crate::types::{Type, decimal};
use crate::value::Value;
use std::collections::BTreeMap;

/// Maximum number of distinct types in an `IN` list. The limit is needed because each type adds a level of nesting to
/// the compiled expression.
const MAX_IN_LIST_TYPES: usize = 50;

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
        let test = self.compile(written)?;
        if test.ty != Type::Boolean {
            return error_at(
                written.pos,
                format!("a condition must be BOOLEAN, not {}", test.ty),
            );
        }
        Ok(test)
    }

    /// Compiles an expression of type `to`. A string literal is parsed as that type.
    pub(crate) fn compile_as_type(&mut self, written: &Expression, to: &Type) -> Result<Expr> {
        if let Written::Text(text) = &written.kind
            && *to != Type::String
        {
            return self.parse_string_literal(written.pos, text, to);
        }
        let found = self.compile(written)?;
        self.widen(written.pos, found, to)
    }

    fn parse_string_literal(&self, at: usize, text: &str, to: &Type) -> Result<Expr> {
        match parse_value(text, to) {
            Some(value) => Ok(Expr::literal(value, to.clone())),
            None => error_at(at, format!("'{text}' is not a valid {to}")),
        }
    }

    fn widen(&self, at: usize, found: Expr, to: &Type) -> Result<Expr> {
        match () {
            () if found.ty == *to => Ok(found),
            () if is_implicit_cast(&found.ty, to) => Ok(Expr {
                kind: ExprKind::Cast(Box::new(found)),
                ty: to.clone(),
            }),
            () if is_castable(&found.ty, to) => error_at(
                at,
                format!(
                    "type mismatch: found {}, expected {to}; use CAST(.. AS {to})",
                    found.ty
                ),
            ),
            () => error_at(
                at,
                format!("type mismatch: found {}, expected {to}", found.ty),
            ),
        }
    }

    pub(crate) fn compile(&mut self, written: &Expression) -> Result<Expr> {
        self.add_to_operator_count(written.pos, 1)?;
        // Handle binary operators here instead of in `compile_non_binary_expr`, which has a large stack frame. This
        // saves stack space on long operator chains, which cause the deepest recursion.
        let compiled = match (self.compile_via_call_resolver(written)?, &written.kind) {
            (Some(call), _) => Ok(call),
            (None, Written::Binary(operator, a, b)) => {
                self.compile_binary(written.pos, *operator, a, b)
            }
            (None, _) => self.compile_non_binary_expr(written),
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
            Written::Negate(a) => {
                let a = self.compile(a)?;
                if !a.ty.is_number() {
                    return error_at(at, format!("unary minus requires a number, not {}", a.ty));
                }
                let ty = a.ty.clone();
                (ExprKind::Negate(Box::new(a)), ty)
            }
            Written::Not(a) => (
                ExprKind::Not(Box::new(self.compile_condition(a)?)),
                Type::Boolean,
            ),
            Written::Between { value, low, high } => {
                let low = self.compile_comparison(at, ComparisonOp::GreaterOrEqual, value, low)?;
                let high = self.compile_comparison(at, ComparisonOp::LessOrEqual, value, high)?;
                (ExprKind::And(Box::new(low), Box::new(high)), Type::Boolean)
            }
            Written::In { value, list } => self.compile_in_list(value, list)?,
            Written::Like {
                value,
                pattern,
                escape,
            } => {
                let (value, pattern) = (
                    self.compile_as_type(value, &Type::String)?,
                    self.compile_as_type(pattern, &Type::String)?,
                );
                (
                    ExprKind::Like(Box::new(value), Box::new(pattern), *escape),
                    Type::Boolean,
                )
            }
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

    fn compile_column(&self, at: usize, table: Option<&str>, name: &str) -> Result<Expr> {
        if table.is_none()
            && let Some(local) = self
                .lambda_parameters
                .iter()
                .rposition(|(known, _)| known == name)
        {
            return Ok(Expr {
                kind: ExprKind::Local(local),
                ty: self.lambda_parameters[local].1.clone(),
            });
        }
        let found = self.resolve_column_index(at, table, name)?;
        Ok(Expr::column(found, self.columns[found].sql_type.clone()))
    }

    /// Resolves a column name to its index.
    pub(crate) fn resolve_column_index(
        &self,
        at: usize,
        table: Option<&str>,
        name: &str,
    ) -> Result<usize> {
        let table = table.map(|table| {
            stored_name(table, |table| {
                self.columns.iter().any(|one| one.table == table)
            })
        });
        let table = table.as_deref();
        let is_in_source = |column: &Column| table.is_none_or(|table| column.table == table);
        let name = stored_name(name, |name| {
            self.columns
                .iter()
                .any(|one| one.name == name && is_in_source(one))
        });
        let name = &*name;
        let is_match = |column: &&Column| {
            column.name == name && table.is_none_or(|table| column.table == table)
        };
        let mut found = self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| is_match(column));
        match (found.next(), found.next()) {
            (Some((index, _)), None) => Ok(index),
            (Some((_, one)), Some((_, other))) => {
                let (one, other) = (&one.table, &other.table);
                error_at(
                    at,
                    format!(
                        "column {name} is ambiguous between {one} and {other}; write {one}.{name} or {other}.{name}"
                    ),
                )
            }
            (None, _) => {
                if let Some(table) = table
                    && !self.columns.iter().any(|column| column.table == table)
                {
                    return error_at(at, format!("unknown source {table} in this query"));
                }
                let visible = self.columns.iter().filter(|column| {
                    matches!(
                        column.role,
                        ColumnRole::Key | ColumnRole::Value | ColumnRole::Header
                    )
                });
                let candidates =
                    visible.filter(|column| table.is_none_or(|table| column.table == table));
                let known: Vec<&str> = candidates.map(|column| column.name.as_str()).collect();
                error_at(
                    at,
                    format!("unknown column {name}{}", unknown_name_hint(name, &known)),
                )
            }
        }
    }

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
            BinaryOp::And | BinaryOp::Or => {
                let (a, b) = (
                    Box::new(self.compile_condition(a)?),
                    Box::new(self.compile_condition(b)?),
                );
                let kind = if operator == BinaryOp::And {
                    ExprKind::And(a, b)
                } else {
                    ExprKind::Or(a, b)
                };
                return Ok(Expr {
                    kind,
                    ty: Type::Boolean,
                });
            }
            BinaryOp::IsDistinctFrom | BinaryOp::IsNotDistinctFrom => {
                let (a, b) = self.compile_operands(at, a, b)?;
                let test = Expr {
                    kind: ExprKind::IsDistinctFrom(Box::new(a), Box::new(b)),
                    ty: Type::Boolean,
                };
                let is_not = operator == BinaryOp::IsNotDistinctFrom;
                return Ok(if is_not {
                    Expr {
                        kind: ExprKind::Not(Box::new(test)),
                        ty: Type::Boolean,
                    }
                } else {
                    test
                });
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

    fn compile_comparison(
        &mut self,
        at: usize,
        comparison: ComparisonOp,
        a: &Expression,
        b: &Expression,
    ) -> Result<Expr> {
        if matches!(a.kind, Written::Null) || matches!(b.kind, Written::Null) {
            return error_at(at, "cannot compare with NULL; write IS NULL or IS NOT NULL");
        }
        let (a, b) = self.compile_operands(at, a, b)?;
        let has_order = !matches!(
            a.ty,
            Type::Array(_) | Type::Map(..) | Type::Struct(_) | Type::Boolean
        );
        if !has_order && !matches!(comparison, ComparisonOp::Equal | ComparisonOp::NotEqual) {
            return error_at(
                at,
                format!(
                    "{} values cannot be ordered; compare them only with = or <>",
                    a.ty
                ),
            );
        }
        Ok(Expr {
            kind: ExprKind::Compare(comparison, Box::new(a), Box::new(b)),
            ty: Type::Boolean,
        })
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
                (self.coerce_string_operand(a.pos, &right, text)?, right)
            }
            _ => (self.compile(a)?, self.compile(b)?),
        };
        match cast_to_common_type(left, right) {
            Ok(pair) => Ok(pair),
            Err((left, right)) => error_at(
                at,
                format!("{left} and {right} cannot be compared; CAST one of them"),
            ),
        }
    }

    /// Compiles the string literal `text` as the other operand of a comparison with `value`, converting it to a type
    /// that can be compared with `value`.
    fn coerce_string_operand(&self, at: usize, value: &Expr, text: &str) -> Result<Expr> {
        if let ExprKind::Column(column) = value.kind
            && self
                .columns
                .get(column)
                .is_some_and(|column| column.role == ColumnRole::Time)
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
        let (a, b) = (self.compile(a)?, self.compile(b)?);
        let is_joined = matches!(operator, BinaryOp::Add | BinaryOp::Concat);
        if is_joined && a.ty == b.ty && matches!(a.ty, Type::String | Type::Bytes) {
            let ty = a.ty.clone();
            return Ok(Expr {
                kind: ExprKind::Concat(Box::new(a), Box::new(b)),
                ty,
            });
        }
        let operator = match operator {
            BinaryOp::Add => ArithmeticOp::Add,
            BinaryOp::Subtract => ArithmeticOp::Subtract,
            BinaryOp::Multiply => ArithmeticOp::Multiply,
            BinaryOp::Divide => ArithmeticOp::Divide,
            BinaryOp::Remainder => ArithmeticOp::Remainder,
            _ => {
                return error_at(
                    at,
                    format!(
                        "the || operator requires strings, not {} and {}; use CAST(.. AS STRING)",
                        a.ty, b.ty
                    ),
                );
            }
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
        let to = |value: Expr| match &ty {
            ty if value.ty == *ty || matches!(ty, Type::Decimal(..)) => Box::new(value),
            ty => Box::new(Expr {
                kind: ExprKind::Cast(Box::new(value)),
                ty: ty.clone(),
            }),
        };
        Ok(Expr {
            kind: ExprKind::Arithmetic(operator, to(a), to(b)),
            ty,
        })
    }

    fn compile_in_list(
        &mut self,
        value: &Expression,
        list: &[Expression],
    ) -> Result<(ExprKind, Type)> {
        let found = self.compile(value)?;
        // Group the items of the `IN` list by their comparison type, which is the type that both the item and the
        // tested value are converted to.
        let mut groups = vec![(found.ty.clone(), Vec::new())];
        for item in list
            .iter()
            .filter(|item| !matches!(item.kind, Written::Null))
        {
            let other = match &item.kind {
                Written::Text(text) => self.coerce_string_operand(item.pos, &found, text)?,
                _ => self.compile_with_type_hint(item, &found.ty)?,
            };
            // If the tested value is a string, cast the non-string items of the `IN` list to strings.
            let other = match found.ty == Type::String && other.ty != Type::String {
                true => Expr {
                    kind: ExprKind::Cast(Box::new(other)),
                    ty: Type::String,
                },
                false => other,
            };
            let Some(common) = comparison_type(&found.ty, &other.ty) else {
                return error_at(
                    item.pos,
                    format!("type mismatch: found {}, expected {}", other.ty, found.ty),
                );
            };
            let other = cast_to(other, &common);
            match groups.iter().position(|(ty, _)| *ty == common) {
                Some(known) => groups[known].1.push(other),
                None if groups.len() < MAX_IN_LIST_TYPES => groups.push((common, vec![other])),
                None => {
                    return error_at(
                        item.pos,
                        format!(
                            "this list has more than {MAX_IN_LIST_TYPES} types; CAST its items"
                        ),
                    );
                }
            }
        }
        self.add_to_operator_count(value.pos, found.operator_count() * (groups.len() - 1))?;
        let boolean = |kind| Expr {
            kind,
            ty: Type::Boolean,
        };
        let tests = groups
            .into_iter()
            .map(|(ty, items)| boolean(ExprKind::In(Box::new(cast_to(found.clone(), &ty)), items)));
        let test = tests
            .reduce(|a, b| boolean(ExprKind::Or(Box::new(a), Box::new(b))))
            .expect("there should be at least one group");
        Ok((test.kind, Type::Boolean))
    }

    fn compile_case(
        &mut self,
        at: usize,
        operand: &Option<Box<Expression>>,
        whens: &[(Expression, Expression)],
        otherwise: &Option<Box<Expression>>,
    ) -> Result<(ExprKind, Type)> {
        let mut tests = Vec::new();
        for (when, _) in whens {
            tests.push(match operand {
                Some(operand) => {
                    self.compile_comparison(when.pos, ComparisonOp::Equal, operand, when)?
                }
                None => self.compile_condition(when)?,
            });
        }
        let results: Vec<Expression> = whens
            .iter()
            .map(|(_, then)| then.clone())
            .chain(otherwise.iter().map(|otherwise| (**otherwise).clone()))
            .collect();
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
        Ok((
            ExprKind::Case(tests.into_iter().zip(results).collect(), otherwise),
            ty,
        ))
    }

    fn compile_cast(&mut self, at: usize, value: &Expression, to: &TypeName) -> Result<Expr> {
        let (value, to) = (self.compile(value)?, Type::resolve(to, self.types)?);
        if !is_castable(&value.ty, &to) {
            return error_at(at, format!("{} cannot be cast to {to}", value.ty));
        }
        Ok(Expr {
            kind: ExprKind::Cast(Box::new(value)),
            ty: to,
        })
    }

    fn compile_subscript(
        &mut self,
        at: usize,
        value: &Expression,
        index: &Expression,
    ) -> Result<(ExprKind, Type)> {
        let value = self.compile(value)?;
        match value.ty.clone() {
            Type::Array(ty) => {
                let found = self.compile(index)?;
                if !matches!(found.ty, Type::Int | Type::BigInt) {
                    return error_at(
                        index.pos,
                        format!("an array index must be an integer, not {}", found.ty),
                    );
                }
                Ok((
                    ExprKind::Item(Box::new(value), Box::new(found)),
                    (*ty).clone(),
                ))
            }
            Type::Map(key, ty) => {
                let key = self.compile_as_type(index, &key)?;
                Ok((
                    ExprKind::Entry(Box::new(value), Box::new(key)),
                    (*ty).clone(),
                ))
            }
            ty => error_at(
                at,
                format!("a subscript [..] requires an ARRAY or a MAP, not {ty}"),
            ),
        }
    }

    fn compile_call(
        &mut self,
        at: usize,
        name: &str,
        arguments: &[Expression],
        star: bool,
    ) -> Result<Expr> {
        if let Some(walk) = lambdas::find_higher_order_fn(name) {
            return self.compile_higher_order(at, name, walk, arguments);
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
            _ => self.compile_function_call(at, name, arguments, star),
        }
    }

    fn compile_function_call(
        &mut self,
        at: usize,
        name: &str,
        arguments: &[Expression],
        star: bool,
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
            let known: Vec<&str> = functions::FUNCTIONS_BY_CATEGORY
                .iter()
                .flat_map(|all| all.iter().map(|known| known.name))
                .collect();
            return error_at(
                at,
                format!("unknown function {name}{}", suggest_name(name, &known)),
            );
        };
        if star {
            return error_at(at, format!("{name} takes values, not *"));
        }
        if function.is_table_function && !std::mem::take(&mut self.allows_table_functions) {
            return error_at(
                at,
                format!(
                    "table function {name} is allowed only in SELECT, and not inside another table function"
                ),
            );
        }
        let (written, mut arguments) = (arguments, Vec::new());
        // If the function's arguments must all have the same type, convert string literals to the type of the other
        // arguments.
        if function.overload_signatures.starts_with("T, T") {
            arguments = self.compile_to_common_type(written)?.0;
        }
        for (index, argument) in written.iter().enumerate().skip(arguments.len()) {
            // A time unit argument is written without quotes, so the parser has read it as a column name.
            arguments.push(match &argument.kind {
                Written::Column {
                    table: None,
                    name: unit,
                } if index == 0 && function.overload_signatures.starts_with("UNIT") => {
                    if crate::parser::time_unit_ms(unit).is_none() {
                        return error_at(
                            argument.pos,
                            format!("{unit} is not a time unit; use one such as DAYS or HOURS"),
                        );
                    }
                    Expr::literal(unit.as_str().into(), Type::String)
                }
                _ => self.compile(argument)?,
            });
        }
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
        let arguments = arguments
            .into_iter()
            .zip(signature.arguments)
            .map(|(argument, to)| match argument.ty == to {
                true => argument,
                false if to == Type::Null => argument,
                false => Expr {
                    kind: ExprKind::Cast(Box::new(argument)),
                    ty: to,
                },
            });
        let ty = functions::result_type(function.name, signature.result, written.len());
        Ok(Expr {
            kind: ExprKind::Call(function, arguments.collect()),
            ty,
        })
    }
}

mod collections;
mod lambdas;
mod standard;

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

/// Wraps an expression in a cast, unless it already has the type.
pub(crate) fn cast_to(value: Expr, to: &Type) -> Expr {
    if value.ty == *to {
        value
    } else {
        Expr {
            kind: ExprKind::Cast(Box::new(value)),
            ty: to.clone(),
        }
    }
}

/// Returns the type to which values of types `a` and `b` are converted in order to compare them.
fn comparison_type(a: &Type, b: &Type) -> Option<Type> {
    match (a, b) {
        (Type::Date, Type::Timestamp) | (Type::Timestamp, Type::Date) => Some(Type::Timestamp),
        (a, b) => a.common_supertype(b),
    }
}

/// Casts both expressions to a common type. If there is no common type, returns their two types as the error.
fn cast_to_common_type(a: Expr, b: Expr) -> std::result::Result<(Expr, Expr), (Type, Type)> {
    match comparison_type(&a.ty, &b.ty) {
        Some(common) => Ok((cast_to(a, &common), cast_to(b, &common))),
        None => Err((a.ty, b.ty)),
    }
}

/// Parses text as a number of the smallest type that holds it.
fn parse_number(text: &str) -> Option<Expr> {
    let number = Decimal::parse(text.trim())?;
    Some(match text.trim().parse::<i64>() {
        Ok(integer) => match i32::try_from(integer) {
            Ok(integer) => Expr::literal(integer.into(), Type::Int),
            Err(_) => Expr::literal(integer.into(), Type::BigInt),
        },
        Err(_) => Expr::literal(
            Value::decimal(number),
            Type::Decimal(number.precision(), number.scale),
        ),
    })
}

/// Returns the result type of an arithmetic operator.
fn arithmetic_result_type(operator: ArithmeticOp, a: &Type, b: &Type) -> Option<Type> {
    if !a.is_number() || !b.is_number() {
        return None;
    }
    if !matches!((a, b), (Type::Decimal(..), _) | (_, Type::Decimal(..)))
        || *a == Type::Double
        || *b == Type::Double
    {
        return a.common_supertype(b);
    }
    let ((p1, s1), (p2, s2)) = (a.precision_and_scale()?, b.precision_and_scale()?);
    let (integer, scale) = ((p1 - s1).max(p2 - s2), s1.max(s2));
    let (precision, scale) = match operator {
        ArithmeticOp::Add | ArithmeticOp::Subtract => (integer + scale + 1, scale),
        ArithmeticOp::Multiply => (p1 + p2 + 1, s1 + s2),
        ArithmeticOp::Divide => {
            let scale = 6.max(s1 + p2 + 1);
            (p1 - s1 + s2 + scale, scale)
        }
        ArithmeticOp::Remainder => ((p1 - s1).min(p2 - s2) + scale, scale),
    };
    Some(decimal(precision.min(MAX_PRECISION), scale))
}

/// Returns a hint to append to the error for an unknown name. The hint suggests the closest known name, or lists all
/// known names if none is close.
fn unknown_name_hint(name: &str, known: &[&str]) -> String {
    match suggest_name(name, known) {
        near if !near.is_empty() => near,
        _ if known.is_empty() => String::new(),
        _ => format!("; available: {}", known.join(", ")),
    }
}

/// Suggests the known name that was probably meant.
pub(crate) fn suggest_name(name: &str, known: &[&str]) -> String {
    let upper = name.to_uppercase();
    let near = known
        .iter()
        .map(|known| (edit_distance(&upper, &known.to_uppercase()), known))
        .min();
    match near {
        Some((steps, known)) if steps <= 1 + name.len() / 4 => format!("; is {known} meant?"),
        _ => String::new(),
    }
}

/// Returns the edit distance between two strings.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (at, ch) in a.chars().enumerate() {
        let mut corner = std::mem::replace(&mut row[0], at + 1);
        for (column, other) in b.iter().enumerate() {
            let change = corner + usize::from(ch != *other);
            corner = std::mem::replace(&mut row[column + 1], 0);
            row[column + 1] = change.min(corner + 1).min(row[column] + 1);
        }
    }
    row[b.len()]
}
