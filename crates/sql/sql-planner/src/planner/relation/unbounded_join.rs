//! Joins without a time bound, which store both sides and always equal the join of all rows read so far.

use super::conditions::{JoinConditions, UsedSides, combine_with_and, used_sides};
use super::{LEFT, RIGHT, Relation, RelationNode, SourceResolver};
use crate::ast::{Join, JoinKind};
use crate::compile::Column;
use crate::error::Result;
use crate::expr::{Expr, ExprKind};
use crate::formats::{Format, SerdeLayout};

/// A join of two streams on equal values. Each array has the left side first.
#[derive(Debug)]
pub(crate) struct UnboundedJoin {
    pub(crate) sides: [Relation; 2],
    pub(crate) kind: JoinKind,
    /// The expressions that must be equal, each evaluated against its own side's row.
    pub(crate) key_exprs: [Vec<Expr>; 2],
    /// Conditions on a single side. A row that fails one cannot be part of a result, so it is not stored.
    pub(crate) filters: [Vec<Expr>; 2],
    /// The rest of the `ON` clause, over the combined row.
    pub(crate) condition: Option<Expr>,
}

impl Relation {
    /// Plans a join without `WITHIN` of this stream, as the left side, with the stream `right`.
    pub(super) fn join_unbounded(
        self,
        sources: &dyn SourceResolver,
        join: &Join,
        right: Relation,
    ) -> Result<Relation> {
        let conditions = JoinConditions::analyze(sources, &self, &right, &join.on)?;
        let key_exprs = conditions.key_exprs();
        let condition = combine_with_and(conditions.residual_conditions);

        let columns = self
            .columns
            .iter()
            .chain(&right.columns)
            .map(Column::without_key_role)
            .collect();

        // An outer join withdraws an unmatched row when a match arrives, which only a table can express.
        let is_table = join.kind != JoinKind::Inner;
        // The key of such a table identifies a pair of rows. No column holds it.
        let keys = if is_table {
            vec![Vec::new()]
        } else {
            Vec::new()
        };

        let first_source = self.first_source.clone();
        let mut joined = UnboundedJoin {
            sides: [self, right],
            kind: join.kind,
            key_exprs,
            filters: [Vec::new(), Vec::new()],
            condition: condition.clone(),
        };
        if let Some(condition) = &condition {
            joined.push_down(condition);
        }

        Ok(Relation {
            node: RelationNode::UnboundedJoin(Box::new(joined)),
            columns,
            is_table,
            key: SerdeLayout::for_keys(Format::None, Vec::new()),
            window: None,
            keys,
            first_source,
        })
    }
}

impl UnboundedJoin {
    /// Copies the conjuncts of `test` that use only one side to that side's filters. The caller must still apply `test`
    /// to the combined row. Does nothing for an outer join.
    pub(crate) fn push_down(&mut self, test: &Expr) {
        if self.kind != JoinKind::Inner {
            return;
        }

        if let ExprKind::And(a, b) = &test.kind {
            self.push_down(a);
            self.push_down(b);
            return;
        }

        let left_width = self.sides[LEFT].columns.len();
        match used_sides(test, left_width) {
            UsedSides::Left => self.filters[LEFT].push(test.clone()),
            UsedSides::Right => {
                let mut test = test.clone();
                test.remove_leading_columns(left_width);
                self.filters[RIGHT].push(test);
            }
            UsedSides::Neither | UsedSides::Both => {}
        }
    }

    /// Marks the columns that must be decoded. `needed` has one flag for each column of the combined row.
    pub(super) fn mark_used_columns(&mut self, needed: &[bool]) {
        let mut needed = needed.to_vec();
        if let Some(condition) = &self.condition {
            condition.for_each_column(&mut |index| needed[index] = true);
        }

        let (left, right) = needed.split_at_mut(self.sides[LEFT].columns.len());
        for (side, needed) in [(LEFT, left), (RIGHT, right)] {
            for expr in &self.key_exprs[side] {
                expr.for_each_column(&mut |index| needed[index] = true);
            }
            self.sides[side].mark_used_columns(needed);
        }
    }
}
