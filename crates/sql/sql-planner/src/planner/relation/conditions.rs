//! Analyzes the `ON` conditions of a join.

use super::{Relation, SourceResolver};
use crate::ast::{Binary, Expression, Kind as Written};
use crate::compile::{Column, Compiler};
use crate::error::{Refused, Result, refuse};
use crate::expr::{Comparison, Expr, Kind};
use crate::types::Type;

/// The conjuncts of an `ON` clause.
pub(super) struct JoinConditions<'a> {
    sources: &'a dyn SourceResolver,
    left: &'a [Column],
    right: &'a [Column],
    all: Vec<Column>,
    /// The equi-join pairs, by which rows are matched. Each expression is over its own side's row.
    pub(super) pairs: Vec<[Expr; 2]>,
    /// The remaining conditions, over the combined row.
    pub(super) others: Vec<Expr>,
    /// The reason why the first remaining condition is not an equi-join pair.
    why: Option<Refused>,
}

impl<'a> JoinConditions<'a> {
    pub(super) fn read(
        sources: &'a dyn SourceResolver,
        left: &'a Relation,
        right: &'a Relation,
        on: &Expression,
    ) -> Result<JoinConditions<'a>> {
        let all = [&left.columns[..], &right.columns[..]].concat();
        let (left, right) = (&left.columns[..], &right.columns[..]);
        let mut found = JoinConditions { sources, left, right, all, pairs: Vec::new(), others: Vec::new(), why: None };
        found.add(on)?;
        match found.why.take().filter(|_| found.pairs.is_empty()) {
            Some(why) => Err(why),
            None => Ok(found),
        }
    }

    fn compiler<'c>(&'c self, columns: &'c [Column]) -> Compiler<'c> {
        Compiler::new(columns, self.sources.types(), self.sources.clock())
    }

    fn add(&mut self, on: &Expression) -> Result<()> {
        if let Written::Binary(Binary::And, a, b) = &on.kind {
            self.add(a)?;
            return self.add(b);
        }
        match self.pair(on) {
            Ok(pair) => self.pairs.push(pair),
            Err(why) => {
                let other = self.compiler(&self.all).condition(on)?;
                self.others.push(other);
                self.why.get_or_insert(why);
            }
        }
        Ok(())
    }

    /// Compiles the two operands of `=`, each over its own side's row.
    fn pair(&self, on: &Expression) -> Result<[Expr; 2]> {
        let Written::Binary(Binary::Equal, a, b) = &on.kind else {
            return refuse(on.at, "rows are joined by what is equal; write ON a.x = b.y");
        };
        let (a, b) = match (self.side(a)?, self.side(b)?) {
            (0, 1) => (a, b),
            (1, 0) => (b, a),
            (side, _) => {
                let name = if side == 0 { &self.right[0].table } else { &self.left[0].table };
                return refuse(on.at, format!("both sides of = refer to the same source; one must refer to {name}"));
            }
        };
        let (left, right) = (self.compiler(self.left).compile(a)?, self.compiler(self.right).compile(b)?);
        let Some(common) = left.of.common(&right.of).filter(|common| *common != Type::Null) else {
            return refuse(on.at, format!("{} and {} are never equal; CAST one of them", left.of, right.of));
        };
        let to = |side: Expr| match side.of == common {
            true => side,
            false => Expr { kind: Kind::Cast(Box::new(side)), of: common.clone() },
        };
        Ok([to(left), to(right)])
    }

    /// Returns the side (0 for left, 1 for right) whose columns an expression uses.
    fn side(&self, written: &Expression) -> Result<usize> {
        let (mut is_left, mut is_right) = (false, false);
        self.compiler(&self.all).compile(written)?.each_column(&mut |at| {
            is_left |= at < self.left.len();
            is_right |= at >= self.left.len();
        });
        match (is_left, is_right) {
            (true, false) => Ok(0),
            (false, true) => Ok(1),
            (false, false) => refuse(written.at, "this is the same for all rows; a column has to stand here"),
            _ => refuse(written.at, "each side of = must refer to one source, but this side uses columns of two"),
        }
    }

    /// Keeps one pair for each key column of the right-hand table, for the lookup, and turns the other pairs into
    /// ordinary conditions. Does nothing if the pairs do not cover the whole key.
    pub(super) fn find_by_key(&mut self, keys: &[Vec<Expr>]) {
        let place = |[_, right]: &[Expr; 2]| keys.iter().position(|equal| equal.contains(right));
        let (mut found, mut more) = (vec![None; keys.len()], Vec::new());
        for pair in &self.pairs {
            match place(pair) {
                Some(at) if found[at].is_none() => found[at] = Some(pair.clone()),
                _ => more.push(pair.clone()),
            }
        }
        let found: Option<Vec<[Expr; 2]>> = found.into_iter().collect();
        let Some(found) = found.filter(|found| !found.is_empty()) else { return };
        let width = self.left.len();
        let equal = |[left, right]: [Expr; 2]| Expr {
            kind: Kind::Compare(Comparison::Equal, Box::new(left), Box::new(right.shifted(width))),
            of: Type::Boolean,
        };
        self.others.extend(more.into_iter().map(equal));
        self.pairs = found;
    }
}

/// Combines conditions with `AND`. Returns `None` if there are none.
pub(super) fn all_of(conditions: Vec<Expr>) -> Option<Expr> {
    let both = |a: Expr, b: Expr| Expr { kind: Kind::And(Box::new(a), Box::new(b)), of: Type::Boolean };
    conditions.into_iter().reduce(both)
}
