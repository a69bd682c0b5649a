//! Comparisons, `BETWEEN`, `LIKE` and `IN`, and the coercion of their operands.

use super::{ColumnRole, Compiler, boolean, cast_to, parse_number};
use crate::ast::{Expression, ExpressionKind as Written};
use crate::error::{Result, error_at};
use crate::expr::{ComparisonOp, Expr, ExprKind};
use crate::types::Type;

/// Maximum number of distinct types in an `IN` list. The limit is needed because each type adds a level of nesting to
/// the compiled expression.
const MAX_IN_LIST_TYPES: usize = 50;

impl Compiler<'_> {
    pub(super) fn compile_between(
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

    pub(super) fn compile_like(
        &mut self,
        value: &Expression,
        pattern: &Expression,
        escape: Option<char>,
    ) -> Result<(ExprKind, Type)> {
        let value = Box::new(self.compile_as_type(value, &Type::String)?);
        let pattern = Box::new(self.compile_as_type(pattern, &Type::String)?);

        Ok((ExprKind::Like(value, pattern, escape), Type::Boolean))
    }

    pub(super) fn compile_is_distinct(
        &mut self,
        at: usize,
        a: &Expression,
        b: &Expression,
    ) -> Result<Expr> {
        let (a, b) = self.compile_operands(at, a, b)?;
        Ok(boolean(ExprKind::IsDistinctFrom(Box::new(a), Box::new(b))))
    }

    /// Compiles a comparison. Rejects a literal `NULL`, and `<` and the like for types without an order.
    pub(super) fn compile_comparison(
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

    /// Compiles `value IN (list)` to one `IN` test per comparison type, joined by `OR`.
    pub(super) fn compile_in_list(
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
}

/// Returns the type to which values of types `a` and `b` are converted in order to compare them.
fn comparison_type(a: &Type, b: &Type) -> Option<Type> {
    match (a, b) {
        (Type::Date, Type::Timestamp) | (Type::Timestamp, Type::Date) => Some(Type::Timestamp),
        (a, b) => a.common_supertype(b),
    }
}
