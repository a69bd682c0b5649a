//! Analyzes the `ON` conditions of a join.

use super::{LEFT, RIGHT, Relation, SourceResolver};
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
    /// Splits `on` into equalities between the sides and other conditions. Fails if it has no such equality.
    pub(super) fn analyze(
        sources: &'a dyn SourceResolver,
        left: &'a Relation,
        right: &'a Relation,
        on: &Expression,
    ) -> Result<JoinConditions<'a>> {
        let mut conditions = JoinConditions {
            sources,
            left_columns: &left.columns,
            right_columns: &right.columns,
            all_columns: [&left.columns[..], &right.columns[..]].concat(),
            equi_pairs: Vec::new(),
            residual_conditions: Vec::new(),
            non_equi_reason: None,
        };
        conditions.add_condition(on)?;

        let non_equi_reason = conditions.non_equi_reason.take();
        match non_equi_reason {
            Some(reason) if conditions.equi_pairs.is_empty() => Err(reason),
            _ => Ok(conditions),
        }
    }

    /// Returns the expressions of `equi_pairs` as one list for the left side and one for the right.
    pub(super) fn key_exprs(&self) -> [Vec<Expr>; 2] {
        [LEFT, RIGHT].map(|side| {
            self.equi_pairs
                .iter()
                .map(|pair| pair[side].clone())
                .collect()
        })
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

        let (written_left, written_right) = match (self.side_of(a)?, self.side_of(b)?) {
            (LEFT, RIGHT) => (a, b),
            (RIGHT, LEFT) => (b, a),
            (side, _) => {
                let name = if side == LEFT {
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
        let left = self.compiler(self.left_columns).compile(written_left)?;
        let right = self.compiler(self.right_columns).compile(written_right)?;

        match left.ty.common_supertype(&right.ty) {
            Some(common) if common != Type::Null => Ok([
                cast_if_different(left, &common),
                cast_if_different(right, &common),
            ]),
            _ => {
                let message = format!(
                    "cannot compare {} with {}; CAST one of them",
                    left.ty, right.ty
                );
                error_at(on.pos, message)
            }
        }
    }

    /// Returns the side, [`LEFT`] or [`RIGHT`], whose columns an expression uses.
    fn side_of(&self, written: &Expression) -> Result<usize> {
        let expr = self.compiler(&self.all_columns).compile(written)?;

        match used_sides(&expr, self.left_columns.len()) {
            UsedSides::Left => Ok(LEFT),
            UsedSides::Right => Ok(RIGHT),
            UsedSides::Neither => error_at(
                written.pos,
                "this side of the join condition is constant; it must refer to a column",
            ),
            UsedSides::Both => error_at(
                written.pos,
                "each side of = must refer to only one source, but this expression uses columns from both sides of the join",
            ),
        }
    }

    /// Sorts `equi_pairs` to match the order of the left side's key columns. The order in which they were written in
    /// `ON` does not matter, but their order in this list determines the column order of the join key.
    pub(super) fn sort_by_left_key(&mut self, keys: &[Vec<Expr>]) {
        self.equi_pairs.sort_by_key(|[left, _]| {
            let key_index = keys.iter().position(|exprs| exprs.contains(left));
            key_index.unwrap_or(usize::MAX)
        });
    }

    /// Keeps exactly one entry in `equi_pairs` for each key column of the right-hand table, so that the entries form
    /// the key to look up in that table. All other entries move to `residual_conditions`. Does nothing if some key
    /// column has no entry.
    pub(super) fn match_key_columns(&mut self, keys: &[Vec<Expr>]) {
        let mut pair_by_key_column = vec![None; keys.len()];
        let mut other_pairs = Vec::new();
        for pair in &self.equi_pairs {
            let key_index = keys.iter().position(|exprs| exprs.contains(&pair[RIGHT]));
            match key_index {
                Some(index) if pair_by_key_column[index].is_none() => {
                    pair_by_key_column[index] = Some(pair.clone());
                }
                _ => other_pairs.push(pair.clone()),
            }
        }

        let covers_key = !keys.is_empty() && pair_by_key_column.iter().all(Option::is_some);
        if !covers_key {
            return;
        }
        self.equi_pairs = pair_by_key_column.into_iter().flatten().collect();

        for [left, right] in other_pairs {
            // In the joined row, the right side's columns follow those of the left side.
            let right = right.with_shifted_columns(self.left_columns.len());
            self.residual_conditions.push(Expr {
                kind: ExprKind::Compare(ComparisonOp::Equal, Box::new(left), Box::new(right)),
                ty: Type::Boolean,
            });
        }
    }
}

/// The sides of a join whose columns an expression uses.
pub(super) enum UsedSides {
    Neither,
    Left,
    Right,
    Both,
}

/// Returns the sides that `expr` uses. It is evaluated against a joined row with `left_width` columns from the left.
pub(super) fn used_sides(expr: &Expr, left_width: usize) -> UsedSides {
    let mut uses_left = false;
    let mut uses_right = false;
    expr.for_each_column(&mut |index| {
        uses_left |= index < left_width;
        uses_right |= index >= left_width;
    });

    match (uses_left, uses_right) {
        (false, false) => UsedSides::Neither,
        (true, false) => UsedSides::Left,
        (false, true) => UsedSides::Right,
        (true, true) => UsedSides::Both,
    }
}

/// Wraps `expr` in a cast, unless it already has the type `ty`.
pub(super) fn cast_if_different(expr: Expr, ty: &Type) -> Expr {
    if expr.ty == *ty {
        return expr;
    }

    Expr {
        kind: ExprKind::Cast(Box::new(expr)),
        ty: ty.clone(),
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
