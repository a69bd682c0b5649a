//! Top-N and deduplication: `ROW_NUMBER() OVER (..)` in a subquery, whose outer query bounds the number.

use super::{Relation, RelationNode, SourceResolver};
use crate::ast::{
    BinaryOp, Expression, ExpressionKind as Written, RowNumber, Select, SelectItem, SortKey,
};
use crate::compile::{Column, ColumnRole};
use crate::error::{Result, error_at};
use crate::expr::Expr;
use crate::formats::{Format, KeyOrValue, SerdeLayout};
use crate::names::Identifier;
use crate::planner::plan::ResultColumn;
use crate::types::Type;

/// Maximum bound on a row number. One record can change the rank of that many rows.
const MAX_RANK: usize = 1000;

/// The first rows of each partition of the input, numbered from 1.
#[derive(Debug)]
pub(crate) struct Ranking {
    /// Each input row holds the result's columns, then the `PARTITION BY` values, and then the `ORDER BY` values.
    pub(crate) input: Relation,
    pub(crate) result_width: usize,
    pub(crate) partition_width: usize,
    pub(crate) sort_keys: Vec<SortKey>,
    /// The index of the result column that receives the row number.
    pub(crate) rank_column: usize,
    pub(crate) max_rank: usize,
    /// The result's key: the `PARTITION BY` values, followed by the row number unless they identify a row without it.
    pub(crate) key: SerdeLayout,
}

impl Select {
    /// Returns the index, name and definition of the first selected `ROW_NUMBER` that has a name.
    fn row_number(&self) -> Option<(usize, &Identifier, &RowNumber)> {
        for (index, (_, item)) in self.items.iter().enumerate() {
            if let SelectItem::Value(value, Some(name)) = item
                && let Written::RowNumber(over) = &value.kind
            {
                return Some((index, name, &**over));
            }
        }

        None
    }

    /// If `WHERE` bounds a `ROW_NUMBER` of the subquery after `FROM`, returns a copy of this query in which the
    /// subquery knows the bound.
    pub(crate) fn with_rank_bound(&self) -> Option<Box<Select>> {
        let [inner] = &self.from.queries[..] else {
            return None;
        };
        let (index, name, over) = inner.row_number()?;
        if over.max_rank.is_some() {
            return None;
        }

        let bound = upper_bound(self.filter.as_ref()?, &self.from.name.text, &name.text)?;

        let mut bounded = Box::new(self.clone());
        let (_, item) = &mut bounded.from.queries[0].items[index];
        if let SelectItem::Value(value, _) = item
            && let Written::RowNumber(over) = &mut value.kind
        {
            over.max_rank = Some(bound);
        }

        Some(bounded)
    }

    /// Returns whether this query selects a `ROW_NUMBER` that its outer query bounds.
    pub(crate) fn is_ranking(&self) -> bool {
        self.row_number()
            .is_some_and(|(_, _, over)| over.max_rank.is_some())
    }
}

/// Returns the highest value of the column `source.column` that can satisfy `test`.
fn upper_bound(test: &Expression, source: &str, column: &str) -> Option<i64> {
    let bound = |value: &Expression, limit: &Expression| {
        if !is_column(value, source, column) {
            return None;
        }
        match limit.kind {
            Written::Int(limit) => Some(i64::from(limit)),
            _ => None,
        }
    };

    match &test.kind {
        Written::Binary(BinaryOp::And, a, b) => [a, b]
            .into_iter()
            .filter_map(|part| upper_bound(part, source, column))
            .min(),
        Written::Binary(BinaryOp::Equal, a, b) => bound(a, b).or_else(|| bound(b, a)),
        Written::Binary(BinaryOp::LessOrEqual, value, limit)
        | Written::Binary(BinaryOp::GreaterOrEqual, limit, value)
        | Written::Between {
            value, high: limit, ..
        } => bound(value, limit),
        Written::Binary(BinaryOp::Less, value, limit)
        | Written::Binary(BinaryOp::Greater, limit, value) => {
            bound(value, limit).map(|limit| limit - 1)
        }
        _ => None,
    }
}

/// Returns whether `value` is written as `column` or as `source.column`.
fn is_column(value: &Expression, source: &str, column: &str) -> bool {
    let Written::Column { table, name } = &value.kind else {
        return false;
    };
    name == column && table.as_deref().is_none_or(|table| table == source)
}

impl Relation {
    /// Plans a query for which [`Select::is_ranking`] is true.
    pub(crate) fn plan_ranking(sources: &dyn SourceResolver, select: &Select) -> Result<Relation> {
        let (item_index, name, over) = select
            .row_number()
            .expect("the query should select ROW_NUMBER");
        let pos = name.position;

        let max_rank = checked_max_rank(name, over)?;
        if select.distinct {
            return error_at(
                pos,
                "ROW_NUMBER cannot be combined with DISTINCT; move DISTINCT to a subquery",
            );
        }

        let unranked = unranked_query(select, item_index, name, over);
        let input = Relation::from_unnamed_query(sources, pos, unranked)?;
        let ranking_input = RankingInput {
            relation: input,
            name,
            over,
        };
        ranking_input.rank(max_rank)
    }

    /// Returns whether the relation or one of its inputs is a [`Ranking`].
    pub(crate) fn has_ranking(&self) -> bool {
        matches!(self.node, RelationNode::Ranking(_))
            || self.children().into_iter().any(Relation::has_ranking)
    }
}

/// Returns the bound on the row number `name`. Fails unless it is between 1 and [`MAX_RANK`].
fn checked_max_rank(name: &Identifier, over: &RowNumber) -> Result<usize> {
    if let Some(bound) = over.max_rank
        && let Ok(max_rank) = usize::try_from(bound)
        && (1..=MAX_RANK).contains(&max_rank)
    {
        return Ok(max_rank);
    }

    let message = format!(
        "the upper bound on {} must be between 1 and {MAX_RANK}",
        name.text
    );
    error_at(name.position, message)
}

/// The planned [`unranked_query`] of a ranking, and the `ROW_NUMBER` that it was derived from.
struct RankingInput<'a> {
    relation: Relation,
    name: &'a Identifier,
    over: &'a RowNumber,
}

impl RankingInput<'_> {
    /// Returns the table of the first `max_rank` rows of each partition.
    fn rank(self, max_rank: usize) -> Result<Relation> {
        let RankingInput {
            relation: input,
            name,
            over,
        } = self;
        let RelationNode::Queries(plans) = &input.node else {
            unreachable!("a subquery should be a Queries node")
        };

        // The selected columns are those of the result, then those of `PARTITION BY`, then those of `ORDER BY`.
        let selected = &plans[0].columns;
        let partition_width = over.partition_by.len();
        let result_width = selected.len() - partition_width - over.order_by.len();
        let rank_column = selected
            .iter()
            .position(|column| column.name == name.text)
            .expect("the row number should keep its name");

        let (result_columns, over_columns) = selected.split_at(result_width);
        let (keys, key) = ranking_key(
            result_columns,
            &over_columns[..partition_width],
            rank_column,
            max_rank,
        );
        key.check_columns_supported(name.position, KeyOrValue::Key)?;

        let ranking = Ranking {
            input,
            result_width,
            partition_width,
            sort_keys: over
                .order_by
                .iter()
                .map(|(_, sort_key)| *sort_key)
                .collect(),
            rank_column,
            max_rank,
            key,
        };
        Ok(ranking.into_relation(keys))
    }
}

impl Ranking {
    /// Returns the result of the ranking. `keys` has the result columns that equal each of its key columns.
    fn into_relation(self, keys: Vec<Vec<Expr>>) -> Relation {
        let as_value = |column: &Column| Column {
            role: ColumnRole::Value,
            ..column.clone()
        };
        let columns = self.input.columns[..self.result_width]
            .iter()
            .map(as_value)
            .collect();

        Relation {
            columns,
            is_table: true,
            key: self.key.clone(),
            window: None,
            keys,
            first_source: self.input.first_source.clone(),
            node: RelationNode::Ranking(Box::new(self)),
        }
    }
}

/// Returns `select` with a placeholder for the row number at `item_index`, and the values of `OVER` as extra columns.
fn unranked_query(
    select: &Select,
    item_index: usize,
    name: &Identifier,
    over: &RowNumber,
) -> Select {
    let mut unranked = select.clone();

    let placeholder = Expression {
        pos: name.position,
        kind: Written::BigInt(0),
    };
    let (_, row_number) = &mut unranked.items[item_index];
    *row_number = SelectItem::Value(placeholder, Some(name.clone()));

    let order_by = over.order_by.iter().map(|(value, _)| value);
    for (index, value) in over.partition_by.iter().chain(order_by).enumerate() {
        // The space keeps the alias apart from the unquoted names in the select list.
        let alias = Identifier {
            text: format!("over {}", index + 1),
            position: value.pos,
        };
        let item = SelectItem::Value(value.clone(), Some(alias));
        unranked.items.push((value.pos, item));
    }

    unranked
}

/// Returns the result columns that equal each key column of a ranking, and the layout of its key.
fn ranking_key(
    result_columns: &[ResultColumn],
    partition_by: &[ResultColumn],
    rank_column: usize,
    max_rank: usize,
) -> (Vec<Vec<Expr>>, SerdeLayout) {
    let mut keys = Vec::new();
    let mut key_columns = Vec::new();

    for (number, partition) in partition_by.iter().enumerate() {
        let ty = &partition.value.ty;
        let mut equal_columns = Vec::new();
        for (index, column) in result_columns.iter().enumerate() {
            // The rank column still holds the placeholder 0, which could equal a constant in `PARTITION BY`.
            if index != rank_column && column.value == partition.value {
                equal_columns.push(Expr::column(index, ty.clone()));
            }
        }

        keys.push(equal_columns);
        key_columns.push((format!("K{number}"), ty.clone()));
    }

    let partition_identifies_row = max_rank == 1 && !partition_by.is_empty();
    if !partition_identifies_row {
        keys.push(vec![Expr::column(rank_column, Type::BigInt)]);
        key_columns.push((format!("K{}", partition_by.len()), Type::BigInt));
    }

    (keys, SerdeLayout::for_keys(Format::Json, key_columns))
}
