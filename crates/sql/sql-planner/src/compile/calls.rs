//! Calls of scalar functions and table functions.

use super::suggestions::suggest_name;
use super::{Compiler, cast_to, lambdas, standard};
use crate::ast::{BinaryOp, Expression, ExpressionKind as Written};
use crate::error::{Result, error_at};
use crate::expr::{Expr, ExprKind};
use crate::functions::{self, Function};
use crate::types::Type;

impl Compiler<'_> {
    /// Compiles a call. The functions with their own argument syntax are handled before the ordinary ones.
    pub(super) fn compile_call(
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
