//! Compiles syntax tree expressions to executable ones: resolves columns and checks types.

mod arithmetic;
mod calls;
mod collections;
mod columns;
mod comparisons;
mod lambdas;
mod standard;
mod suggestions;

use crate::ast::{BinaryOp, Expression, ExpressionKind as Written};
use crate::cast::{is_castable, is_implicit_cast, parse_value};
use crate::decimal::Decimal;
use crate::error::{Result, error_at};
use crate::expr::{Clock, ComparisonOp, Expr, ExprKind};
use crate::limits::{EXPRESSION_SIZE_MAX, check_type};
use crate::names::TypeName;
use crate::types::Type;
use crate::value::Value;
use std::collections::BTreeMap;

pub(crate) use crate::expr::cast_to;
pub(crate) use suggestions::suggest_name;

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
