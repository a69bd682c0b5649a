//! Rewrites compiled expressions, and evaluates the three-valued comparisons that one of the rewrites introduces.

use super::{ComparisonOp, EvalScope, Expr, ExprKind, compare, matches_like};
use crate::types::Type;
use crate::value::Value;

impl Expr {
    /// Makes comparisons, `IN` and `LIKE` yield `NULL` for a `NULL` operand, as in standard SQL. In ksqlDB's dialect
    /// they yield false.
    pub(crate) fn use_three_valued_logic(&mut self) {
        self.for_each_child_mut(&mut |part| part.use_three_valued_logic());
        if matches!(
            self.kind,
            ExprKind::Compare(..) | ExprKind::In(..) | ExprKind::Like(..)
        ) {
            let test = std::mem::replace(&mut self.kind, ExprKind::Literal(Value::Null));
            self.kind = ExprKind::ThreeValued(Box::new(Expr {
                kind: test,
                ty: Type::Boolean,
            }));
        }
    }

    /// Applies [`Expr::use_three_valued_logic`] to a condition. The outermost tests stay unchanged, because a condition
    /// treats `NULL` as false, and key lookups recognize them by their form.
    pub(crate) fn use_three_valued_logic_in_condition(&mut self) {
        if matches!(self.kind, ExprKind::And(..) | ExprKind::Or(..)) {
            self.for_each_child_mut(&mut |part| part.use_three_valued_logic_in_condition());
        } else {
            self.for_each_child_mut(&mut |part| part.use_three_valued_logic());
        }
    }

    /// Subtracts `count` from each column index. The expression must not use the first `count` columns.
    pub(crate) fn remove_leading_columns(&mut self, count: usize) {
        if let ExprKind::Column(at) = &mut self.kind {
            *at -= count;
        }
        self.for_each_child_mut(&mut |part| part.remove_leading_columns(count));
    }
}

/// Evaluates the operand of [`ExprKind::ThreeValued`]. Returns `None` if the result is unknown.
pub(super) fn eval_three_valued(test: &Expr, scope: EvalScope<'_>) -> Option<bool> {
    match &test.kind {
        ExprKind::Compare(comparison, a, b) => {
            let (a, b) = (a.eval(scope), b.eval(scope));
            (!a.is_null() && !b.is_null()).then(|| compare(*comparison, &a, &b))
        }
        ExprKind::Like(value, pattern, escape) => {
            let (value, pattern) = (value.eval(scope), pattern.eval(scope));
            Some(matches_like(value.as_str()?, pattern.as_str()?, *escape))
        }
        ExprKind::In(value, list) => {
            let value = value.eval(scope);
            let mut is_unknown = value.is_null();
            for item in list {
                let item = item.eval(scope);
                if compare(ComparisonOp::Equal, &value, &item) {
                    return Some(true);
                }
                is_unknown |= item.is_null();
            }
            (!is_unknown).then_some(false)
        }
        _ => unreachable!("only comparisons, IN and LIKE should be three-valued"),
    }
}
