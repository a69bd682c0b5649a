//! Traversal of the syntax tree.

use super::{Expression, ExpressionKind, Select};

/// Calls `$look` on each child expression of `$kind`. The children are borrowed mutably if `$kind` is a mutable
/// reference.
macro_rules! visit_parts {
    ($kind:expr, $look:ident) => {
        match $kind {
            ExpressionKind::Null
            | ExpressionKind::Boolean(_)
            | ExpressionKind::Int(_)
            | ExpressionKind::BigInt(_)
            | ExpressionKind::Decimal(_)
            | ExpressionKind::Double(_)
            | ExpressionKind::Text(_)
            | ExpressionKind::TypedLiteral(..)
            | ExpressionKind::Interval { .. }
            | ExpressionKind::RowNumber(_)
            | ExpressionKind::OverAggregate(_)
            | ExpressionKind::Column { .. }
            | ExpressionKind::Query(_) => {}
            ExpressionKind::Negate(a)
            | ExpressionKind::Not(a)
            | ExpressionKind::IsNull(a)
            | ExpressionKind::Cast(a, _)
            | ExpressionKind::Field(a, _) => $look(a),
            ExpressionKind::Lambda { body, .. } => $look(body),
            ExpressionKind::Binary(_, a, b) | ExpressionKind::Index(a, b) => {
                $look(a);
                $look(b);
            }
            ExpressionKind::Like { value, pattern, .. } => {
                $look(value);
                $look(pattern);
            }
            ExpressionKind::Between { value, low, high } => {
                $look(value);
                $look(low);
                $look(high);
            }
            ExpressionKind::In { value, list } => {
                $look(value);
                for item in list {
                    $look(item);
                }
            }
            ExpressionKind::Case {
                operand,
                when_clauses,
                else_result,
            } => {
                if let Some(operand) = operand {
                    $look(operand);
                }
                for (when, then) in when_clauses {
                    $look(when);
                    $look(then);
                }
                if let Some(else_result) = else_result {
                    $look(else_result);
                }
            }
            ExpressionKind::Call {
                arguments: items, ..
            }
            | ExpressionKind::Array(items) => {
                for item in items {
                    $look(item);
                }
            }
            ExpressionKind::Map(pairs) => {
                for (key, value) in pairs {
                    $look(key);
                    $look(value);
                }
            }
            ExpressionKind::Struct(fields) => {
                for (_, value) in fields {
                    $look(value);
                }
            }
        }
    };
}

impl Expression {
    pub(crate) fn for_each_child(&self, visit: &mut dyn FnMut(&Expression)) {
        visit_parts!(&self.kind, visit);
    }

    pub(crate) fn for_each_child_mut<'a>(&'a mut self, visit: &mut dyn FnMut(&'a mut Expression)) {
        visit_parts!(&mut self.kind, visit);
    }

    /// If this expression is `value IN (SELECT ..)`, returns `value` and the subquery. If it is a bare `(SELECT ..)`,
    /// returns only the subquery.
    pub(crate) fn as_subquery(&self) -> Option<(Option<&Expression>, &Select)> {
        match &self.kind {
            ExpressionKind::Query(select) => Some((None, select)),
            ExpressionKind::In { value, list } => match &list[..] {
                [
                    Expression {
                        kind: ExpressionKind::Query(select),
                        ..
                    },
                ] => Some((Some(value), select)),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns the first subquery expression within this expression. For `x IN (SELECT ..)`, a subquery inside `x`
    /// comes before the `IN` expression itself.
    pub(crate) fn first_subquery(&mut self) -> Option<&mut Expression> {
        if let Some((value, _)) = self.as_subquery()
            && !value.is_some_and(Expression::has_subquery)
        {
            return Some(self);
        }

        let mut first = None;
        self.for_each_child_mut(&mut |child| {
            if first.is_none() {
                first = child.first_subquery();
            }
        });
        first
    }

    fn has_subquery(&self) -> bool {
        let mut has_subquery = matches!(self.kind, ExpressionKind::Query(_));
        self.for_each_child(&mut |child| has_subquery |= child.has_subquery());
        has_subquery
    }
}
