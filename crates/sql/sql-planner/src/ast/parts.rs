//! Traversal of the syntax tree.

use super::{Expression, Item, Kind, Select};

/// Calls `$look` on each child expression, borrowed in the same way as `$kind`.
macro_rules! visit_parts {
    ($kind:expr, $look:ident) => {
        match $kind {
            Kind::Null
            | Kind::Boolean(_)
            | Kind::Int(_)
            | Kind::BigInt(_)
            | Kind::Decimal(_)
            | Kind::Double(_)
            | Kind::Text(_)
            | Kind::Column { .. }
            | Kind::Query(_)
            | Kind::Known(..) => {}
            Kind::Negate(a) | Kind::Not(a) | Kind::IsNull(a) | Kind::Cast(a, _) | Kind::Field(a, _) => $look(a),
            Kind::Lambda { body, .. } => $look(body),
            Kind::Binary(_, a, b) | Kind::Index(a, b) => {
                $look(a);
                $look(b);
            }
            Kind::Like { value, pattern, .. } => {
                $look(value);
                $look(pattern);
            }
            Kind::Between { value, low, high } => {
                $look(value);
                $look(low);
                $look(high);
            }
            Kind::In { value, list } => {
                $look(value);
                for item in list {
                    $look(item);
                }
            }
            Kind::Case { operand, whens, otherwise } => {
                if let Some(operand) = operand {
                    $look(operand);
                }
                for (when, then) in whens {
                    $look(when);
                    $look(then);
                }
                if let Some(otherwise) = otherwise {
                    $look(otherwise);
                }
            }
            Kind::Call { arguments: items, .. } | Kind::Array(items) => {
                for item in items {
                    $look(item);
                }
            }
            Kind::Map(pairs) => {
                for (key, value) in pairs {
                    $look(key);
                    $look(value);
                }
            }
            Kind::Struct(fields) => {
                for (_, value) in fields {
                    $look(value);
                }
            }
        }
    };
}

impl Expression {
    pub(crate) fn each_part(&self, look: &mut dyn FnMut(&Expression)) {
        visit_parts!(&self.kind, look);
    }

    fn each_part_mut<'a>(&'a mut self, look: &mut dyn FnMut(&'a mut Expression)) {
        visit_parts!(&mut self.kind, look);
    }

    /// Returns the value and subquery of `value IN (SELECT ..)`, or only the subquery of `(SELECT ..)`.
    pub(crate) fn as_subquery(&self) -> Option<(Option<&Expression>, &Select)> {
        match &self.kind {
            Kind::Query(select) => Some((None, select)),
            Kind::In { value, list } => match &list[..] {
                [Expression { kind: Kind::Query(select), .. }] => Some((Some(value), select)),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns the first subquery expression. A subquery in the left operand of `IN` comes before that `IN`.
    pub(crate) fn first_subquery(&mut self) -> Option<&mut Expression> {
        let is_first = self.as_subquery().is_some_and(|(value, _)| !value.is_some_and(Expression::has_subquery));
        if is_first {
            return Some(self);
        }
        let mut found = None;
        self.each_part_mut(&mut |part| {
            if found.is_none() {
                found = part.first_subquery();
            }
        });
        found
    }

    fn has_subquery(&self) -> bool {
        let mut has = matches!(self.kind, Kind::Query(_));
        self.each_part(&mut |part| has |= part.has_subquery());
        has
    }

    fn each_query(&mut self, see: &mut dyn FnMut(&mut Expression)) {
        match self.kind {
            Kind::Query(_) => see(self),
            _ => self.each_part_mut(&mut |part| part.each_query(see)),
        }
    }
}

impl Select {
    /// Visits the subquery expressions, including those of queries in `FROM`. Does not descend into the visited
    /// subqueries.
    pub(crate) fn each_query(&mut self, see: &mut dyn FnMut(&mut Expression)) {
        let Select { items, from, joins, filter, group_by, partition_by, having, order_by, .. } = self;
        from.queries.iter_mut().for_each(|query| query.each_query(see));
        for join in joins {
            join.with.queries.iter_mut().for_each(|query| query.each_query(see));
            join.on.each_query(see);
        }
        for (_, item) in items {
            if let Item::Value(value, _) | Item::Fields(value) = item {
                value.each_query(see);
            }
        }
        let lists = group_by.iter_mut().chain(partition_by).chain(order_by.iter_mut().map(|(by, _)| by));
        filter.iter_mut().chain(having).chain(lists).for_each(|one| one.each_query(see));
    }
}
