//! Primary-key joins of two tables. The result is a table whose rows change when either input row does.

use crate::datum::{Datum, Key, SharedKeyCodec, Value};
use crate::error::TaskError;
use crate::operators::ktable::{KTable, OptionalTableStore, UpstreamTable};
use crate::record::Change;
use crate::runtime::context::{
    ChangeForwarder, ChangeOperator, ProcessResult, TaskContext, TypeErasedOperator,
    change_operator,
};
use crate::runtime::graph::{NodeWriter, OperatorGraph, OperatorProperties};
use crate::runtime::state::{KeyValueState, TableView};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use types::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinKind {
    Inner,
    Left,
    Outer,
}

type Joiner<A, B, R> = Arc<dyn Fn(Option<&A>, Option<&B>) -> Option<R> + Send + Sync>;

const BOTH_ROWS_EXPECT_MESSAGE: &str = "both rows should be present in an inner join";
const LEFT_ROW_EXPECT_MESSAGE: &str = "the left row should be present in a left join";

impl<K: Key, A: Datum> KTable<K, A> {
    /// Joins the rows whose keys are in both tables.
    #[must_use]
    pub fn join<B: Datum, R: Value>(
        &self,
        other: &KTable<K, B>,
        join: impl Fn(&A, &B) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::NonNull> {
        let join = move |a: Option<&A>, b: Option<&B>| {
            join(
                a.expect(BOTH_ROWS_EXPECT_MESSAGE),
                b.expect(BOTH_ROWS_EXPECT_MESSAGE),
            )
            .into_non_null()
        };
        self.join_by_key(other, JoinKind::Inner, Arc::new(join))
    }

    /// Joins each row of this table with the matching row of `other`, if any.
    #[must_use]
    pub fn left_join<B: Datum, R: Value>(
        &self,
        other: &KTable<K, B>,
        join: impl Fn(&A, Option<&B>) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::NonNull> {
        let join = move |a: Option<&A>, b: Option<&B>| {
            join(a.expect(LEFT_ROW_EXPECT_MESSAGE), b).into_non_null()
        };
        self.join_by_key(other, JoinKind::Left, Arc::new(join))
    }

    /// Joins each row of either table with the matching row of the other, if any.
    #[must_use]
    pub fn outer_join<B: Datum, R: Value>(
        &self,
        other: &KTable<K, B>,
        join: impl Fn(Option<&A>, Option<&B>) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::NonNull> {
        self.join_by_key(
            other,
            JoinKind::Outer,
            Arc::new(move |a: Option<&A>, b: Option<&B>| join(a, b).into_non_null()),
        )
    }

    /// Adds the operator that joins the rows of both tables that have equal keys, whenever either changes.
    fn join_by_key<B: Datum, R: Datum>(
        &self,
        other: &KTable<K, B>,
        kind: JoinKind,
        join: Joiner<A, B, R>,
    ) -> KTable<K, R> {
        let mut graph = self.graph.borrow_mut();
        let explicit_name = self.explicit_name.as_deref();
        let name = graph.name_or_generate(explicit_name, "KTABLE-MERGE-");
        let sources = &self.source_node_names | &other.source_node_names;
        graph.copartition_groups.push(sources.clone());

        // A side whose rows have a result without a match needs old values. Otherwise deleting such a row would
        // look like an empty change, and its result would not be deleted.
        if kind != JoinKind::Inner {
            self.table.require_old_values();
        }
        if kind == JoinKind::Outer {
            other.table.require_old_values();
        }

        let side_names = [
            graph.name_with_suffix(explicit_name, "-join-this", "KTABLE-JOINTHIS-"),
            graph.name_with_suffix(explicit_name, "-join-other", "KTABLE-JOINOTHER-"),
        ];
        let joined = Rc::new(JoinedTable {
            left: self.table.clone(),
            right: other.table.clone(),
            view: JoinedView {
                left: self.table.view(),
                right: other.table.view(),
                kind,
                join,
            },
            rows: RefCell::default(),
            sends_old_values: Cell::default(),
        });

        let parents = [self.operator_index, other.operator_index];
        let operator = graph.add_operator(&parents, &name, OperatorProperties::unversioned(), {
            let name = name.clone();
            let joined = joined.clone();
            let parent_names = [self.name.clone(), other.name.clone()];
            move |writer| joined.write_nodes(writer, &name, side_names, parent_names)
        });

        KTable::new(
            &self.graph,
            operator,
            name,
            sources,
            self.keys.clone(),
            joined,
        )
    }
}

struct JoinedTable<K, A, B, R> {
    left: Rc<dyn UpstreamTable<K, A>>,
    right: Rc<dyn UpstreamTable<K, B>>,
    view: JoinedView<K, A, B, R>,
    rows: RefCell<Option<KeyValueState<K, R>>>,
    sends_old_values: Cell<bool>,
}

impl<K: Key, A: Datum, B: Datum, R: Datum> JoinedTable<K, A, B, R> {
    /// Adds the nodes of the left and right side, and the node `name` that merges their results.
    fn write_nodes(
        &self,
        writer: &mut NodeWriter<'_>,
        name: &str,
        side_names: [String; 2],
        parent_names: [String; 2],
    ) {
        let [left_name, right_name] = &side_names;
        let [left_parent, right_parent] = parent_names;
        self.write_left_node(writer, left_name, left_parent);
        self.write_right_node(writer, right_name, right_parent);

        let store = OptionalTableStore {
            rows: self.rows.borrow().clone(),
            sends_old_values: self.sends_old_values.get(),
        };
        writer.add_processor(name, &side_names, &store.store_indexes(), move |next| {
            let store = store.clone();
            let next = Arc::new(ChangeForwarder::new(next));
            change_operator(move |context, change: Change<'_, K, R>| {
                store.store_and_forward(context, change, &next)
            })
        });
    }

    fn write_left_node(&self, writer: &mut NodeWriter<'_>, name: &str, parent: String) {
        let view = self.view.clone();
        let sends_old_values = self.sends_old_values.get();
        let skip_out_of_order = writer.is_versioned(&parent);

        writer.add_processor(name, &[parent], &self.right.store_indexes(), move |next| {
            TypeErasedOperator::from_change_operator(JoinSide {
                other_table_view: view.right.clone(),
                join: view.join.clone(),
                requires_other_row: view.kind == JoinKind::Inner,
                emits_unmatched_other: view.kind == JoinKind::Outer,
                skip_out_of_order,
                sends_old_values,
                next: ChangeForwarder::new(next),
            })
        });
    }

    fn write_right_node(&self, writer: &mut NodeWriter<'_>, name: &str, parent: String) {
        let JoinedView {
            left, kind, join, ..
        } = self.view.clone();
        let reversed: Joiner<B, A, R> = Arc::new(move |b, a| join(a, b));
        let sends_old_values = self.sends_old_values.get();
        let skip_out_of_order = writer.is_versioned(&parent);

        writer.add_processor(name, &[parent], &self.left.store_indexes(), move |next| {
            TypeErasedOperator::from_change_operator(JoinSide {
                other_table_view: left.clone(),
                join: reversed.clone(),
                requires_other_row: kind != JoinKind::Outer,
                emits_unmatched_other: kind != JoinKind::Inner,
                skip_out_of_order,
                sends_old_values,
                next: ChangeForwarder::new(next),
            })
        });
    }
}

impl<K: Key, A: Datum, B: Datum, R: Datum> UpstreamTable<K, R> for JoinedTable<K, A, B, R> {
    fn enable_old_values(&self, _force: bool) -> bool {
        self.left.require_old_values();
        self.right.require_old_values();
        self.sends_old_values.set(true);
        true
    }

    fn view(&self) -> Arc<dyn TableView<K, R>> {
        match &*self.rows.borrow() {
            Some(rows) => Arc::new(rows.clone()),
            None => Arc::new(self.view.clone()),
        }
    }

    fn store_indexes(&self) -> Vec<usize> {
        match &*self.rows.borrow() {
            Some(rows) => vec![rows.store],
            None => [self.left.store_indexes(), self.right.store_indexes()].concat(),
        }
    }

    fn materialize_as(
        &self,
        graph: &mut OperatorGraph,
        name: &str,
        keys: &SharedKeyCodec<K>,
    ) -> bool {
        self.rows
            .replace(Some(KeyValueState::new(graph, name, keys.clone())));
        true
    }
}

/// Processes the changes of one of the two joined tables.
struct JoinSide<K, M, O, R> {
    other_table_view: Arc<dyn TableView<K, O>>,
    join: Joiner<M, O, R>,
    /// Whether a result requires a row in the other table.
    requires_other_row: bool,
    /// Whether a row in the other table produces a join result even if this side has no row with that key.
    emits_unmatched_other: bool,
    /// Whether to ignore out-of-order updates of a versioned table.
    skip_out_of_order: bool,
    sends_old_values: bool,
    next: ChangeForwarder<K, R>,
}

impl<K: 'static, M, O, R: 'static> ChangeOperator<K, M> for JoinSide<K, M, O, R> {
    /// Joins a change of this side's table with the other table's current row, and forwards the change of the result.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, M>,
    ) -> ProcessResult {
        // An out-of-order update of a versioned table does not change its latest row (KIP-914).
        if self.skip_out_of_order && !change.is_latest {
            context.drop_record();
            return Ok(());
        }

        let other_row = self.other_table_view.get(context, change.key)?;
        let (other, timestamp) = match &other_row {
            Some((value, stored_at)) => (Some(value), change.timestamp.max(*stored_at)),
            None => (None, change.timestamp),
        };

        // If the other table has no row with this key, skip the change in two cases: the join needs such a row, or the
        // change has neither an old nor a new value. Forward all other changes, even redundant tombstones, as Kafka
        // Streams does.
        let is_empty_change = change.new.is_none() && change.old.is_none();
        if other.is_none() && (self.requires_other_row || is_empty_change) {
            return Ok(());
        }

        let new = self.join_rows(change.new, other);
        let old = if self.sends_old_values {
            self.join_rows(change.old, other)
        } else {
            None
        };

        let joined = change
            .with_values(new.as_ref(), old.as_ref())
            .with_timestamp(timestamp);
        self.next.forward(context, joined)
    }
}

impl<K, M, O, R> JoinSide<K, M, O, R> {
    /// Returns the join result for a row of this side and a row of the other table, or `None` if there is none.
    fn join_rows(&self, row: Option<&M>, other: Option<&O>) -> Option<R> {
        let has_result_without_row = self.emits_unmatched_other && other.is_some();
        if row.is_none() && !has_result_without_row {
            return None;
        }

        (self.join)(row, other)
    }
}

/// A view that computes joined rows on lookup.
struct JoinedView<K, A, B, R> {
    left: Arc<dyn TableView<K, A>>,
    right: Arc<dyn TableView<K, B>>,
    kind: JoinKind,
    join: Joiner<A, B, R>,
}

impl<K, A, B, R> Clone for JoinedView<K, A, B, R> {
    fn clone(&self) -> Self {
        JoinedView {
            left: self.left.clone(),
            right: self.right.clone(),
            kind: self.kind,
            join: self.join.clone(),
        }
    }
}

impl<K, A, B, R> TableView<K, R> for JoinedView<K, A, B, R> {
    fn get(&self, context: &TaskContext<'_>, key: &K) -> Result<Option<(R, Timestamp)>, TaskError> {
        let (left, left_timestamp) = self.left.get(context, key)?.unzip();
        let (right, right_timestamp) = self.right.get(context, key)?.unzip();

        let has_result = match self.kind {
            JoinKind::Inner => left.is_some() && right.is_some(),
            JoinKind::Left => left.is_some(),
            JoinKind::Outer => left.is_some() || right.is_some(),
        };
        if !has_result {
            return Ok(None);
        }

        // At least one row exists, and `None` is less than any timestamp.
        let timestamp = left_timestamp.max(right_timestamp);
        let joined = (self.join)(left.as_ref(), right.as_ref());
        Ok(joined.zip(timestamp))
    }
}
