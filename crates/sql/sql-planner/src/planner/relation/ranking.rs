//! Top-N and deduplication: `ROW_NUMBER() OVER (..)` in a subquery, whose outer query bounds the number.

use super::{Relation, RelationNode, SourceResolver};
use crate::ast::{
    BinaryOp, Expression, ExpressionKind as Written, FromClause, RowNumber, Select, SelectItem,
    SortKey,
};
use crate::compile::{Column, ColumnRole};
use crate::error::{Result, error_at};
use crate::expr::Expr;
use crate::formats::{Format, SerdeLayout};
use crate::names::Identifier;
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
        self.items
            .iter()
            .enumerate()
            .find_map(|(at, (_, item))| match item {
                SelectItem::Value(
                    Expression {
                        kind: Written::RowNumber(over),
                        ..
                    },
                    Some(name),
                ) => Some((at, name, &**over)),
                _ => None,
            })
    }

    /// If `WHERE` bounds a `ROW_NUMBER` of the subquery after `FROM`, returns a copy of this query in which the
    /// subquery knows the bound.
    pub(crate) fn with_rank_bound(&self) -> Option<Box<Select>> {
        let [inner] = &self.from.queries[..] else {
            return None;
        };
        let (at, name, _) = inner
            .row_number()
            .filter(|(_, _, over)| over.max_rank.is_none())?;
        let bound = upper_bound(self.filter.as_ref()?, &self.from.name.text, &name.text)?;
        let mut bounded = Box::new(self.clone());
        if let SelectItem::Value(
            Expression {
                kind: Written::RowNumber(over),
                ..
            },
            _,
        ) = &mut bounded.from.queries[0].items[at].1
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
    let bound = |value: &Expression, limit: &Expression| match (&value.kind, &limit.kind) {
        (Written::Column { table, name }, Written::Int(limit))
            if name == column && table.as_deref().is_none_or(|table| table == source) =>
        {
            Some(i64::from(*limit))
        }
        _ => None,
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

impl Relation {
    /// Plans a query for which [`Select::is_ranking`] is true.
    pub(crate) fn plan_ranking(sources: &dyn SourceResolver, select: &Select) -> Result<Relation> {
        let (at, name, over) = select
            .row_number()
            .expect("the query should select ROW_NUMBER");
        let pos = name.position;
        let max_rank = over.max_rank.and_then(|bound| usize::try_from(bound).ok());
        let Some(max_rank) = max_rank.filter(|bound| (1..=MAX_RANK).contains(bound)) else {
            return error_at(
                pos,
                format!(
                    "the upper bound on {} must be between 1 and {MAX_RANK}",
                    name.text
                ),
            );
        };
        if select.distinct {
            return error_at(
                pos,
                "ROW_NUMBER cannot be combined with DISTINCT; move DISTINCT to a subquery",
            );
        }
        // Plan the query with a placeholder for the row number, and with the values of `OVER` as extra columns.
        let mut unranked = select.clone();
        unranked.items[at].1 = SelectItem::Value(
            Expression {
                pos,
                kind: Written::BigInt(0),
            },
            Some(name.clone()),
        );
        for (number, value) in (1..).zip(
            over.partition_by
                .iter()
                .chain(over.order_by.iter().map(|(by, _)| by)),
        ) {
            let name = Identifier {
                text: format!("over {number}"),
                position: value.pos,
            };
            unranked
                .items
                .push((value.pos, SelectItem::Value(value.clone(), Some(name))));
        }
        let from = FromClause::from_queries(
            Identifier {
                text: "QUERY".to_owned(),
                position: pos,
            },
            vec![unranked],
        );
        let input = Relation::from_queries(sources, &from, false)?;
        let RelationNode::Queries(plans) = &input.node else {
            unreachable!("a subquery should be a Queries node")
        };
        let (partition_width, selected) = (over.partition_by.len(), &plans[0].columns);
        let result_width = selected.len() - partition_width - over.order_by.len();
        let rank_column = selected.iter().position(|column| column.name == name.text);
        let Some(rank_column) = rank_column else {
            unreachable!("the row number should keep its name")
        };
        let (mut keys, mut key_columns) = (Vec::new(), Vec::new());
        for (number, by) in selected[result_width..][..partition_width]
            .iter()
            .enumerate()
        {
            let equal = (0..result_width)
                .filter(|at| *at != rank_column && selected[*at].value == by.value);
            keys.push(
                equal
                    .map(|at| Expr::column(at, by.value.ty.clone()))
                    .collect::<Vec<Expr>>(),
            );
            key_columns.push((format!("K{number}"), by.value.ty.clone()));
        }
        if max_rank > 1 || partition_width == 0 {
            keys.push(vec![Expr::column(rank_column, Type::BigInt)]);
            key_columns.push((format!("K{partition_width}"), Type::BigInt));
        }
        let key = SerdeLayout::for_keys(Format::Json, key_columns);
        key.check_columns_supported(pos, true)?;
        let as_value = |column: &Column| Column {
            role: ColumnRole::Value,
            ..column.clone()
        };
        let columns = input.columns[..result_width].iter().map(as_value).collect();
        let first_source = input.first_source.clone();
        let sort_keys = over
            .order_by
            .iter()
            .map(|(_, sort_key)| *sort_key)
            .collect();
        let ranking = Ranking {
            input,
            result_width,
            partition_width,
            sort_keys,
            rank_column,
            max_rank,
            key: key.clone(),
        };
        let node = RelationNode::Ranking(Box::new(ranking));
        Ok(Relation {
            node,
            columns,
            is_table: true,
            key,
            window: None,
            keys,
            first_source,
        })
    }

    /// Returns whether the relation or one of its inputs is a [`Ranking`].
    pub(crate) fn has_ranking(&self) -> bool {
        matches!(self.node, RelationNode::Ranking(_))
            || self.children().into_iter().any(Relation::has_ranking)
    }
}
