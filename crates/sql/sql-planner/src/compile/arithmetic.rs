//! Arithmetic operators and concatenation, and the types of their results.

use super::{Compiler, cast_to};
use crate::ast::{BinaryOp, Expression, ExpressionKind as Written};
use crate::decimal::MAX_PRECISION;
use crate::error::{Result, error_at};
use crate::expr::{ArithmeticOp, Expr, ExprKind};
use crate::types::{Type, decimal};

/// Minimum number of decimal places in the result of a decimal division.
const MIN_QUOTIENT_SCALE: u32 = 6;

impl Compiler<'_> {
    pub(super) fn compile_negation(
        &mut self,
        at: usize,
        operand: &Expression,
    ) -> Result<(ExprKind, Type)> {
        let operand = self.compile(operand)?;
        let ty = operand.ty.clone();
        if !ty.is_number() {
            return error_at(at, format!("unary minus requires a number, not {ty}"));
        }

        Ok((ExprKind::Negate(Box::new(operand)), ty))
    }

    /// Compiles `a operator b` for numbers, a time and an interval, or two strings, which `+` also concatenates.
    pub(super) fn compile_arithmetic(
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
