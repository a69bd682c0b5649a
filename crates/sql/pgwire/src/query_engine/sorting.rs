//! Sort keys and their comparison.

use super::plan::CompiledExpr;
use crate::datum::{Datum, cmp_nulls_last};
use sqlparser::ast::{OrderByExpr, OrderBySort};
use std::cmp::Ordering;

/// One item in the `ORDER BY` of a window or an aggregate.
pub(super) struct SortKey {
    pub(super) expr: CompiledExpr,
    pub(super) order: SortOrder,
}

/// The direction of one sort key. The default is ascending.
#[derive(Clone, Copy, Default)]
pub(super) struct SortOrder {
    pub(super) is_descending: bool,
    /// Whether `NULL` comes first. With `None`, it sorts as the greatest value.
    pub(super) nulls_first: Option<bool>,
}

impl SortOrder {
    pub(super) fn of(key: &OrderByExpr) -> SortOrder {
        SortOrder {
            is_descending: matches!(key.options.sort, Some(OrderBySort::Desc)),
            nulls_first: key.options.nulls_first,
        }
    }

    pub(super) fn compare(self, left: &Datum, right: &Datum) -> Ordering {
        if left.is_null() != right.is_null()
            && let Some(nulls_first) = self.nulls_first
        {
            let is_left_first = left.is_null() == nulls_first;
            return if is_left_first {
                Ordering::Less
            } else {
                Ordering::Greater
            };
        }

        if self.is_descending {
            cmp_nulls_last(right, left)
        } else {
            cmp_nulls_last(left, right)
        }
    }
}

/// Compares two lists of sort keys. The first pair of keys that differs decides.
pub(super) fn compare_sort_keys(left: &[Datum], right: &[Datum], orders: &[SortOrder]) -> Ordering {
    for ((left, right), order) in left.iter().zip(right).zip(orders) {
        let ordering = order.compare(left, right);
        if ordering.is_ne() {
            return ordering;
        }
    }

    Ordering::Equal
}
