//! Lowers joins, including those that the optimizer makes of `IN`, `EXISTS` and set operations.

use super::expressions::{Scope, contains, is_clock};
use super::relation::{Columns, Relation};
use super::{Lowering, types_of};
use crate::error::{PlanResult, unsupported};
use crate::plan::{Join, JoinKind, Literal, Operator, Scalar, Term, Unary};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{JoinType, NullEquality, ScalarValue};
use datafusion::logical_expr::Operator::{And, Eq, Or};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{self, Expr, LogicalPlan};
use std::sync::Arc;

impl Join {
    pub(super) fn without_keys(kind: JoinKind, condition: Option<Scalar>) -> Join {
        Join {
            kind,
            left_keys: Vec::new(),
            right_keys: Vec::new(),
            null_keys_match: false,
            condition,
        }
    }
}

/// One input of a logical join.
struct Side<'a> {
    plan: &'a LogicalPlan,
    keys: Vec<&'a Expr>,
}

/// An input of a join that has been lowered, with a column for each key.
struct KeyedSide {
    rows: Relation,
    keys: Vec<usize>,
}

impl Lowering<'_> {
    /// Lowers a join. A right join of any kind becomes the left join of that kind, with its sides swapped.
    pub(super) fn join(&mut self, join: &logical_expr::Join) -> PlanResult<Relation> {
        let left = Side {
            plan: &join.left,
            keys: join.on.iter().map(|(left, _)| left).collect(),
        };
        let right = Side {
            plan: &join.right,
            keys: join.on.iter().map(|(_, right)| right).collect(),
        };
        let conditions = join
            .filter
            .as_ref()
            .map(split_conjunction)
            .unwrap_or_default();

        if join.null_aware {
            return self.not_in(join, &left, &right, &conditions);
        }

        match join.join_type {
            JoinType::Inner => self.inner_join(join, &left, &right, &conditions),
            JoinType::Left => self.join_sides(join, JoinKind::Left, &left, &right, &conditions),
            JoinType::Full => self.join_sides(join, JoinKind::Full, &left, &right, &conditions),
            JoinType::LeftSemi => self.join_sides(join, JoinKind::Semi, &left, &right, &conditions),
            JoinType::LeftAnti => self.join_sides(join, JoinKind::Anti, &left, &right, &conditions),
            JoinType::LeftMark => self.join_sides(join, JoinKind::Mark, &left, &right, &conditions),
            JoinType::RightSemi => {
                self.join_sides(join, JoinKind::Semi, &right, &left, &conditions)
            }
            JoinType::RightAnti => {
                self.join_sides(join, JoinKind::Anti, &right, &left, &conditions)
            }
            JoinType::RightMark => {
                self.join_sides(join, JoinKind::Mark, &right, &left, &conditions)
            }
            JoinType::Right => {
                let swapped = self.join_sides(join, JoinKind::Left, &right, &left, &conditions)?;
                Ok(self.swap_columns(swapped, right.width()))
            }
        }
    }

    /// Lowers an inner join. Its `conditions` may become filters above it.
    fn inner_join(
        &mut self,
        join: &logical_expr::Join,
        left: &Side<'_>,
        right: &Side<'_>,
        conditions: &[&Expr],
    ) -> PlanResult<Relation> {
        // A cross join with constant rows, as a hopping window is, needs no state.
        if join.on.is_empty() {
            if let Some(pairs) = self.repeat_for_constant(left, right)? {
                return self.apply_conditions(pairs, conditions, &join.schema);
            }
            if let Some(swapped) = self.repeat_for_constant(right, left)? {
                let pairs = self.swap_columns(swapped, right.width());
                return self.apply_conditions(pairs, conditions, &join.schema);
            }
        }

        // A join reacts only to changed rows, so conditions on the current time become filters above it.
        let (on_time, others): (Vec<&Expr>, Vec<&Expr>) = conditions
            .iter()
            .partition(|condition| contains(condition, is_clock));

        let pairs = self.join_sides(join, JoinKind::Inner, left, right, &others)?;
        self.apply_conditions(pairs, &on_time, &join.schema)
    }

    /// Pairs each row of `changing` with each row of `constant`. Returns `None` if that is not constant.
    fn repeat_for_constant(
        &mut self,
        changing: &Side<'_>,
        constant: &Side<'_>,
    ) -> PlanResult<Option<Relation>> {
        if !self.is_constant(constant.plan)? {
            return Ok(None);
        }

        let rows = self.constant_rows(constant.plan)?;
        let input = self.lower(changing.plan)?;
        Ok(Some(self.repeat(
            input,
            rows,
            &types_of(constant.plan.schema()),
        )))
    }

    /// Moves the first `count` columns to the end.
    fn swap_columns(&mut self, input: Relation, count: usize) -> Relation {
        let width = input.width();

        self.select(input, (count..width).chain(0..count))
    }

    /// Joins `left` with `right`, which can be the sides of `join` in either order.
    fn join_sides(
        &mut self,
        join: &logical_expr::Join,
        kind: JoinKind,
        left: &Side<'_>,
        right: &Side<'_>,
        conditions: &[&Expr],
    ) -> PlanResult<Relation> {
        let mut scope = Scope::of(&Arc::new(left.plan.schema().join(right.plan.schema())?));

        let mut left_rows = self.keyed_side(left)?;
        left_rows.rows =
            self.attach_subqueries(left_rows.rows, conditions.iter().copied(), &mut scope)?;
        let right_rows = self.keyed_side(right)?;

        // Computed keys and subqueries can add columns to the left side, which shift those of the right.
        let right_start = left_rows.rows.width();
        let left_columns = 0..left.width();
        let right_columns = right_start..right_start + right.width();
        scope.positions = left_columns.clone().chain(right_columns.clone()).collect();

        let operator = Join {
            kind,
            left_keys: left_rows.keys,
            right_keys: right_rows.keys,
            null_keys_match: join.null_equality == NullEquality::NullEqualsNull,
            condition: self.conjunction(conditions, &scope)?,
        };
        let joined = self.add_join(left_rows.rows, right_rows.rows, operator);

        Ok(match kind {
            JoinKind::Inner | JoinKind::Left | JoinKind::Full => {
                self.select(joined, left_columns.chain(right_columns))
            }
            JoinKind::Semi | JoinKind::Anti => self.select(joined, left_columns),
            JoinKind::Mark => self.select(joined, left_columns.chain([right_start])),
        })
    }

    fn keyed_side(&mut self, side: &Side<'_>) -> PlanResult<KeyedSide> {
        let mut scope = Scope::of(side.plan.schema());
        let rows = self.lower(side.plan)?;
        let rows = self.attach_subqueries(rows, side.keys.iter().copied(), &mut scope)?;

        let mut columns = Columns::of(&rows);
        let mut keys = Vec::new();
        for key in &side.keys {
            keys.push(self.add_column(key, &scope, &mut columns)?);
        }

        Ok(KeyedSide {
            rows: self.project(rows, columns.0),
            keys,
        })
    }

    /// Lowers a join whose comparison can be unknown, as that of `NOT IN` is if either value is `NULL`.
    ///
    /// One join finds the rows for which the comparison is true with some right row, and a second one those for which
    /// it is unknown. Only the first can look up its partners by value.
    fn not_in(
        &mut self,
        join: &logical_expr::Join,
        left: &Side<'_>,
        right: &Side<'_>,
        conditions: &[&Expr],
    ) -> PlanResult<Relation> {
        let value_count = join.null_aware_value_keys.max(1);
        let kind = match join.join_type {
            JoinType::LeftAnti if join.on.len() >= value_count => JoinKind::Anti,
            JoinType::LeftMark if join.on.len() >= value_count => JoinKind::Mark,
            _ => return unsupported("this form of NOT IN", "use NOT EXISTS"),
        };

        let mut scope = Scope::of(&Arc::new(left.plan.schema().join(right.plan.schema())?));
        let mut left_rows = self.keyed_side(left)?;
        left_rows.rows =
            self.attach_subqueries(left_rows.rows, conditions.iter().copied(), &mut scope)?;

        // A mark join appends its mark to the left columns, where its condition sees the first right column.
        let equal_mark = left_rows.rows.width();
        scope.positions = pair_positions(left, right, equal_mark);
        let candidates = self.keyed_side(right)?;
        let equal = Join {
            kind,
            left_keys: left_rows.keys.clone(),
            right_keys: candidates.keys,
            null_keys_match: false,
            condition: self.conjunction(conditions, &scope)?,
        };
        left_rows.rows = self.add_join(left_rows.rows, candidates.rows, equal);

        let unknown_mark = left_rows.rows.width();
        scope.positions = pair_positions(left, right, unknown_mark);
        let condition = self.conjunction(conditions, &scope)?;
        let candidates = self.keyed_side(right)?;
        let marked = self.join_on_unknown(kind, left_rows, candidates, value_count, condition);

        let mut columns = Columns::of(&marked).0;
        columns.truncate(left.width());
        if kind == JoinKind::Mark {
            columns.push((in_result(equal_mark, unknown_mark)?, DataType::Boolean));
        }
        Ok(self.project(marked, columns))
    }

    /// Joins the rows whose first `value_count` keys are neither equal nor unequal, and whose other keys are equal.
    fn join_on_unknown(
        &mut self,
        kind: JoinKind,
        left: KeyedSide,
        right: KeyedSide,
        value_count: usize,
        condition: Option<Scalar>,
    ) -> Relation {
        let (left_values, left_keys) = left.keys.split_at(value_count);
        let (right_values, right_keys) = right.keys.split_at(value_count);
        if let ([_], None) = (left_values, &condition) {
            return self.join_on_null(kind, left, right);
        }

        let right_start = left.rows.width();

        let equalities = left_values.iter().zip(right_values).map(|(left, right)| {
            Scalar::column(*left).binary(Eq, Scalar::column(right_start + right))
        });
        let all_equal = equalities.reduce(|all, next| all.binary(And, next));
        let is_unknown = Scalar::apply(Term::Unary(Unary::IsNull), all_equal);

        let condition = match condition {
            Some(condition) => is_unknown.binary(And, condition),
            None => is_unknown,
        };
        let join = Join {
            left_keys: left_keys.to_vec(),
            right_keys: right_keys.to_vec(),
            ..Join::without_keys(kind, Some(condition))
        };
        self.add_join(left.rows, right.rows, join)
    }

    /// Implements [`Lowering::join_on_unknown`] for one value, which is the first key of each side, and no condition.
    fn join_on_null(&mut self, kind: JoinKind, left: KeyedSide, right: KeyedSide) -> Relation {
        let left_value = Scalar::column(left.keys[0]);
        let right_value = Scalar::column(right.keys[0]);
        let right_keys = &right.keys[1..];

        // All that matters of a single value is whether it is `NULL`, so each key has at most two right rows.
        let mut columns = vec![(right_value.unary(Unary::IsNull), DataType::Boolean)];
        for key in right_keys {
            columns.push((Scalar::column(*key), right.rows.types[*key].clone()));
        }
        let right_rows = self.project(right.rows, columns);

        let right_is_null = Scalar::column(left.rows.width());
        let is_unknown = left_value.unary(Unary::IsNull).binary(Or, right_is_null);
        let join = Join {
            left_keys: left.keys[1..].to_vec(),
            right_keys: (1..=right_keys.len()).collect(),
            ..Join::without_keys(kind, Some(is_unknown))
        };
        self.add_join(left.rows, right_rows, join)
    }

    pub(super) fn add_join(&mut self, left: Relation, right: Relation, join: Join) -> Relation {
        let types = match join.kind {
            JoinKind::Inner | JoinKind::Left | JoinKind::Full => {
                [&left.types[..], &right.types].concat()
            }
            JoinKind::Semi | JoinKind::Anti => left.types.clone(),
            JoinKind::Mark => [&left.types[..], &[DataType::Boolean]].concat(),
        };

        // In any other kind, a new right row can remove or change the result of a left row.
        let only_adds_rows = matches!(join.kind, JoinKind::Inner | JoinKind::Semi);
        let is_append_only = only_adds_rows && left.is_append_only && right.is_append_only;
        let key = key_of_join(&join, &left, &right);

        self.add_node(Operator::Join(join), vec![left, right], types)
            .append_only_if(is_append_only)
            .with_key(key)
    }
}

impl Side<'_> {
    fn width(&self) -> usize {
        self.plan.schema().fields().len()
    }
}

/// Returns the positions of the columns of both sides in a pair of rows whose right row starts at `right_start`.
fn pair_positions(left: &Side<'_>, right: &Side<'_>, right_start: usize) -> Vec<usize> {
    (0..left.width())
        .chain(right_start..right_start + right.width())
        .collect()
}

/// Returns the value of `IN`, given the columns that say whether a row has an equal partner and an unknown one.
fn in_result(equal_mark: usize, unknown_mark: usize) -> PlanResult<Scalar> {
    // `true OR NULL` is true, and `false OR NULL` is `NULL`.
    let null = Scalar::literal(Literal::new(&ScalarValue::Boolean(None))?);
    let null_if_unknown = Scalar::column(unknown_mark).binary(And, null);
    Ok(Scalar::column(equal_mark).binary(Or, null_if_unknown))
}

/// Returns whether `join_keys` include the key of `side`, so that a row of the other side has at most one partner.
fn is_joined_on_key(side: &Relation, join_keys: &[usize]) -> bool {
    side.key
        .as_ref()
        .is_some_and(|key| key.iter().all(|column| join_keys.contains(column)))
}

/// Returns the columns that identify a row of the result of `join`, if any are known to.
fn key_of_join(join: &Join, left: &Relation, right: &Relation) -> Option<Vec<usize>> {
    // In the result, the columns of the right side follow those of the left.
    let right_key = || -> Option<Vec<usize>> {
        let key = right.key.as_ref()?;
        Some(key.iter().map(|column| left.width() + column).collect())
    };

    match join.kind {
        JoinKind::Semi | JoinKind::Anti | JoinKind::Mark => left.key.clone(),
        JoinKind::Inner | JoinKind::Left if is_joined_on_key(right, &join.right_keys) => {
            left.key.clone()
        }
        JoinKind::Inner if is_joined_on_key(left, &join.left_keys) => right_key(),
        JoinKind::Inner | JoinKind::Left => Some([left.key.clone()?, right_key()?].concat()),
        // Two padded rows, one from each side, can both be all `NULL`.
        JoinKind::Full => None,
    }
}
