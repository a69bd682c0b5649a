//! Analyzes the `ON` conditions of a join.

use super::{Relation, SourceResolver};
use crate::ast::{BinaryOp, Expression, ExpressionKind as Written};
use crate::compile::{Column, Compiler};
use crate::error::{Result, SqlError, error_at};
use crate::expr::{ComparisonOp, Expr, ExprKind};
use crate::types::Type;

/// The conjuncts of an `ON` clause.
pub(super) struct JoinConditions<'a> {
    sources: &'a dyn SourceResolver,
    left_columns: &'a [Column],
    right_columns: &'a [Column],
    all_columns: Vec<Column>,
    /// The pairs of expressions that the `ON` clause compares with `=`. Each pair has one expression over the left row
    /// and one over the right row.
    pub(super) equi_pairs: Vec<[Expr; 2]>,
    /// The `ON` conditions that are not in `equi_pairs`. They are evaluated against the joined row.
    pub(super) residual_conditions: Vec<Expr>,
    /// The error that explains why the first entry of `residual_conditions` cannot be used as part of the join key.
    non_equi_reason: Option<SqlError>,
}

impl<'a> JoinConditions<'a> {
    pub(super) fn analyze(
        sources: &'a dyn SourceResolver,
        left_columns: &'a Relation,
        right_columns: &'a Relation,
        on: &Expression,
    ) -> Result<JoinConditions<'a>> {
        let all_columns = [&left_columns.columns[..], &right_columns.columns[..]].concat();
        let (left_columns, right_columns) = (&left_columns.columns[..], &right_columns.columns[..]);
        let mut found = JoinConditions {
            sources,
            left_columns,
            right_columns,
            all_columns,
            equi_pairs: Vec::new(),
            residual_conditions: Vec::new(),
            non_equi_reason: None,
        };
        found.add_condition(on)?;
        match found
            .non_equi_reason
            .take()
            .filter(|_| found.equi_pairs.is_empty())
        {
            Some(reason) => Err(reason),
            None => Ok(found),
        }
    }

    fn compiler<'c>(&'c self, columns: &'c [Column]) -> Compiler<'c> {
        Compiler::new(columns, self.sources.types(), self.sources.clock())
    }

    fn add_condition(&mut self, on: &Expression) -> Result<()> {
        if let Written::Binary(BinaryOp::And, a, b) = &on.kind {
            self.add_condition(a)?;
            return self.add_condition(b);
        }
        match self.compile_equi_pair(on) {
            Ok(pair) => self.equi_pairs.push(pair),
            Err(reason) => {
                let other = self.compiler(&self.all_columns).compile_condition(on)?;
                self.residual_conditions.push(other);
                self.non_equi_reason.get_or_insert(reason);
            }
        }
        Ok(())
    }

    /// Compiles an equality condition into a pair of expressions: one evaluated on the row from the left side of the
    /// join, and one on the row from the right side.
    fn compile_equi_pair(&self, on: &Expression) -> Result<[Expr; 2]> {
        let Written::Binary(BinaryOp::Equal, a, b) = &on.kind else {
            return error_at(
                on.pos,
                "a join requires an equality condition, such as ON a.x = b.y",
            );
        };
        let (a, b) = match (self.side_of(a)?, self.side_of(b)?) {
            (0, 1) => (a, b),
            (1, 0) => (b, a),
            (side, _) => {
                let name = if side == 0 {
                    &self.right_columns[0].table
                } else {
                    &self.left_columns[0].table
                };
                return error_at(
                    on.pos,
                    format!("both sides of = refer to the same source; one must refer to {name}"),
                );
            }
        };
        let (left, right) = (
            self.compiler(self.left_columns).compile(a)?,
            self.compiler(self.right_columns).compile(b)?,
        );
        let Some(common) = left
            .ty
            .common_supertype(&right.ty)
            .filter(|common| *common != Type::Null)
        else {
            return error_at(
                on.pos,
                format!(
                    "cannot compare {} with {}; CAST one of them",
                    left.ty, right.ty
                ),
            );
        };
        let to = |side: Expr| match side.ty == common {
            true => side,
            false => Expr {
                kind: ExprKind::Cast(Box::new(side)),
                ty: common.clone(),
            },
        };
        Ok([to(left), to(right)])
    }

    /// Returns the side (0 for left, 1 for right) whose columns an expression uses.
    fn side_of(&self, written: &Expression) -> Result<usize> {
        let (mut is_left, mut is_right) = (false, false);
        self.compiler(&self.all_columns)
            .compile(written)?
            .for_each_column(&mut |at| {
                is_left |= at < self.left_columns.len();
                is_right |= at >= self.left_columns.len();
            });
        match (is_left, is_right) {
            (true, false) => Ok(0),
            (false, true) => Ok(1),
            (false, false) => error_at(
                written.pos,
                "this side of the join condition is constant; it must refer to a column",
            ),
            _ => error_at(
                written.pos,
                "each side of = must refer to only one source, but this expression uses columns from both sides of the join",
            ),
        }
    }

    /// Keeps exactly one entry in `equi_pairs` for each key column of the right-hand table, so that the entries form
    /// the key to look up in that table. All other entries move to `residual_conditions`. Does nothing if some key
    /// column has no entry.
    pub(super) fn match_key_columns(&mut self, keys: &[Vec<Expr>]) {
        let key_index =
            |[_, right]: &[Expr; 2]| keys.iter().position(|equal| equal.contains(right));
        let (mut found, mut more) = (vec![None; keys.len()], Vec::new());
        for pair in &self.equi_pairs {
            match key_index(pair) {
                Some(at) if found[at].is_none() => found[at] = Some(pair.clone()),
                _ => more.push(pair.clone()),
            }
        }
        let found: Option<Vec<[Expr; 2]>> = found.into_iter().collect();
        let Some(found) = found.filter(|found| !found.is_empty()) else {
            return;
        };
        let width = self.left_columns.len();
        let equal = |[left, right]: [Expr; 2]| Expr {
            kind: ExprKind::Compare(
                ComparisonOp::Equal,
                Box::new(left),
                Box::new(right.with_shifted_columns(width)),
            ),
            ty: Type::Boolean,
        };
        self.residual_conditions.extend(more.into_iter().map(equal));
        self.equi_pairs = found;
    }
}

/// Combines conditions with `AND`. Returns `None` if there are none.
pub(super) fn combine_with_and(conditions: Vec<Expr>) -> Option<Expr> {
    let both = |a: Expr, b: Expr| Expr {
        kind: ExprKind::And(Box::new(a), Box::new(b)),
        ty: Type::Boolean,
    };
    conditions.into_iter().reduce(both)
}
