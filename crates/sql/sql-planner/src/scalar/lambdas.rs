//! `TRANSFORM`, `FILTER` and `REDUCE`, for use by bounded queries.

use super::ScalarFunction;
use crate::ast::{Expression, ExpressionKind};
use crate::compile::{Column, ColumnRole, Compiler, UserDefinedTypes};
use crate::error::{Result, error_at};
use crate::expr::{Clock, Expr};
use crate::limits::value_size_bytes;
use crate::parser::Parser;
use crate::types::Type;
use crate::value::Value;

/// The lambdas of one call, and the columns that they capture.
#[derive(Debug)]
pub struct Lambdas {
    /// Each captured column has been renamed after its index in `captured`.
    lambdas: Vec<Expression>,
    captured: Vec<Vec<String>>,
}

/// A call with lambdas, compiled for the types of its arguments.
#[derive(Debug)]
pub struct LambdaCall(Expr);

impl Lambdas {
    /// Parses a list of lambdas, such as `(k, v) => k, (k, v) => v + bonus`.
    ///
    /// # Errors
    ///
    /// Fails on a syntax error, and if a lambda calls a function whose result varies, such as `RANDOM()`.
    pub fn parse(text: &str) -> Result<Lambdas> {
        let mut parser = Parser::new(text)?;
        let mut lambdas = vec![parser.parse_expression()?];
        while parser.eat_symbol(",") {
            lambdas.push(parser.parse_expression()?);
        }
        if !parser.is_at_end() {
            return parser.expected_token_error("the end of the lambda");
        }

        let mut captured = Vec::new();
        for lambda in &mut lambdas {
            capture_columns(lambda, &mut Vec::new(), &mut captured)?;
        }
        Ok(Lambdas { lambdas, captured })
    }

    /// Returns each captured column as the parts of its name, in the catalog's spelling.
    #[must_use]
    pub fn captured_columns(&self) -> &[Vec<String>] {
        &self.captured
    }

    /// Compiles a call of `function`. `arguments` holds the types of the arguments that precede the lambdas, followed
    /// by those of the [captured columns](Lambdas::captured_columns).
    ///
    /// # Errors
    ///
    /// Fails if the function does not accept these arguments and lambdas.
    pub fn compile(self, function: &str, arguments: &[Type]) -> Result<LambdaCall> {
        let leading_count = arguments.len().saturating_sub(self.captured.len());

        // Each argument becomes a column of the row that the call is evaluated for.
        let mut columns = Vec::new();
        for (index, ty) in arguments.iter().enumerate() {
            let name = if index < leading_count {
                format!("argument {index}")
            } else {
                captured_name(index - leading_count)
            };
            columns.push(Column {
                table: String::new(),
                name,
                sql_type: ty.clone(),
                role: ColumnRole::Value,
            });
        }

        let leading_arguments = columns[..leading_count].iter().map(column_reference);
        let arguments = leading_arguments.chain(self.lambdas).collect();
        let kind = ExpressionKind::Call {
            name: function.to_uppercase(),
            arguments,
            has_star_argument: false,
        };

        let types = UserDefinedTypes::new();
        // `parse` has rejected the functions that read the clock.
        Compiler::new(&columns, &types, Clock(|| 0))
            .compile(&Expression { pos: 0, kind })
            .map(LambdaCall)
    }
}

impl LambdaCall {
    /// Returns the type of the result.
    #[must_use]
    pub fn result_type(&self) -> &Type {
        &self.0.ty
    }

    /// Evaluates the call in the same way as [`ScalarCall::evaluate`](super::ScalarCall::evaluate).
    #[must_use]
    pub fn evaluate(&self, arguments: &[Value], max_bytes: usize) -> Option<(Value, usize)> {
        let value = self.0.eval_within_budget(arguments)?;
        let bytes = value_size_bytes(&value, &self.0.ty, max_bytes);
        (bytes <= max_bytes).then_some((value, bytes))
    }
}

fn column_reference(column: &Column) -> Expression {
    let kind = ExpressionKind::Column {
        table: None,
        name: column.name.clone(),
    };
    Expression { pos: 0, kind }
}

fn captured_name(index: usize) -> String {
    format!("column {index}")
}

/// Adds the columns in `expr` other than the lambda `parameters` to `captured`, and renames them.
fn capture_columns(
    expr: &mut Expression,
    parameters: &mut Vec<String>,
    captured: &mut Vec<Vec<String>>,
) -> Result<()> {
    let outer_parameter_count = parameters.len();
    let mut skipped_children = 0;

    match &mut expr.kind {
        ExpressionKind::Column { table, name } => {
            // In `x.field`, the qualifier can be a parameter.
            let first_part = table.as_ref().unwrap_or(name);
            if !parameters.contains(first_part) {
                let parts: Vec<String> = table.take().into_iter().chain([name.clone()]).collect();
                *name = captured_name(capture(parts, captured));
            }
        }
        ExpressionKind::Lambda { names, .. } => parameters.extend(names.iter().cloned()),
        // A function without arguments may read the clock, which these lambdas do not have. `PI` is a constant.
        ExpressionKind::Call {
            name, arguments, ..
        } if arguments.is_empty() && name.as_str() != "PI" => {
            return error_at(
                expr.pos,
                format!("a lambda cannot call {name}() here; select the value in a subquery"),
            );
        }
        // The parser reads a time unit as a column.
        ExpressionKind::Call { name, .. }
            if ScalarFunction::find(name).is_some_and(ScalarFunction::takes_time_unit) =>
        {
            skipped_children = 1;
        }
        _ => {}
    }

    let mut children = Vec::new();
    expr.for_each_child_mut(&mut |child| children.push(child));
    for child in children.into_iter().skip(skipped_children) {
        capture_columns(child, parameters, captured)?;
    }

    parameters.truncate(outer_parameter_count);
    Ok(())
}

/// Returns the index of the column named `parts` in `captured`, adding it if necessary.
fn capture(parts: Vec<String>, captured: &mut Vec<Vec<String>>) -> usize {
    if let Some(index) = captured.iter().position(|column| *column == parts) {
        return index;
    }

    captured.push(parts);
    captured.len() - 1
}
