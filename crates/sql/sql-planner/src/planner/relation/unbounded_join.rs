//! Joins without a time bound, which store both sides and always equal the join of all rows read so far.

use super::conditions::{JoinConditions, combine_with_and};
use super::{Relation, RelationNode, SourceResolver};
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
    pub(super) fn join_unbounded(
        self,
        sources: &dyn SourceResolver,
        join: &Join,
        right: Relation,
    ) -> Result<Relation> {
        let conditions = JoinConditions::analyze(sources, &self, &right, &join.on)?;
        let key_exprs = [0, 1].map(|side| {
            conditions
                .equi_pairs
                .iter()
                .map(|pair| pair[side].clone())
                .collect::<Vec<Expr>>()
        });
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
        let (key, first_source) = (
            SerdeLayout::for_keys(Format::None, Vec::new()),
            self.first_source.clone(),
        );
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
        let node = RelationNode::UnboundedJoin(Box::new(joined));
        Ok(Relation {
            node,
            columns,
            is_table,
            key,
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
        let (width, mut uses) = (self.sides[0].columns.len(), [false; 2]);
        test.for_each_column(&mut |at| uses[usize::from(at >= width)] = true);
        match uses {
            [true, false] => self.filters[0].push(test.clone()),
            [false, true] => {
                let mut test = test.clone();
                test.remove_leading_columns(width);
                self.filters[1].push(test);
            }
            _ => {}
        }
    }

    /// Marks the columns that must be decoded. `needed` has one flag for each column of the combined row.
    pub(super) fn mark_used_columns(&mut self, needed: &[bool]) {
        let mut needed = needed.to_vec();
        if let Some(condition) = &self.condition {
            condition.for_each_column(&mut |at| needed[at] = true);
        }
        let (left, right) = needed.split_at_mut(self.sides[0].columns.len());
        for (side, needed) in [left, right].into_iter().enumerate() {
            self.key_exprs[side]
                .iter()
                .for_each(|one| one.for_each_column(&mut |at| needed[at] = true));
            self.sides[side].mark_used_columns(needed);
        }
    }
}
