//! Primary-key joins of two tables. The result is a table whose rows change when either input row does.

use crate::datum::{Datum, Key, SharedKeyCodec, Value};
use crate::error::TaskError;
use crate::operators::ktable::{KTable, OptionalTableStore, UpstreamTable};
use crate::record::Change;
use crate::runtime::context::{
    ChangeForwarder, ChangeOperator, ProcessResult, TaskContext, TypeErasedOperator,
    change_operator,
};
use crate::runtime::graph::{OperatorGraph, OperatorProperties};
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
        if kind != JoinKind::Inner {
            self.table.enable_old_values(true);
        }
        if kind == JoinKind::Outer {
            other.table.enable_old_values(true);
        }
        let names = [
            ("-join-this", "KTABLE-JOINTHIS-"),
            ("-join-other", "KTABLE-JOINOTHER-"),
        ]
        .map(|(suffix, prefix)| graph.name_with_suffix(explicit_name, suffix, prefix));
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
        let traits = OperatorProperties {
            is_versioned: Some(false),
            ..OperatorProperties::default()
        };
        let operator = graph.add_operator(
            &[self.operator_index, other.operator_index],
            &name,
            traits,
            {
                let (name, joined) = (name.clone(), joined.clone());
                let parents = [self.name.clone(), other.name.clone()];
                move |writer| joined.write_nodes(writer, &name, names, parents)
            },
        );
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
    fn write_nodes(
        &self,
        writer: &mut crate::runtime::graph::NodeWriter<'_>,
        name: &str,
        names: [String; 2],
        parents: [String; 2],
    ) {
        let [this, other] = &names;
        let JoinedView {
            left: left_view,
            right: right_view,
            kind,
            join: join_rows,
        } = self.view.clone();
        let sends_old_values = self.sends_old_values.get();
        let is_versioned = parents.each_ref().map(|parent| writer.is_versioned(parent));
        let [left, right] = parents;
        let join = join_rows.clone();
        writer.add_processor(this, &[left], &self.right.store_indexes(), move |next| {
            TypeErasedOperator::from_change_operator(JoinSide {
                other_table_view: right_view.clone(),
                join: join.clone(),
                requires_other_row: kind == JoinKind::Inner,
                emits_unmatched_other: kind == JoinKind::Outer,
                skip_out_of_order: is_versioned[0],
                sends_old_values,
                next: ChangeForwarder::new(next),
            })
        });
        let join: Joiner<B, A, R> = Arc::new(move |b, a| join_rows(a, b));
        writer.add_processor(other, &[right], &self.left.store_indexes(), move |next| {
            TypeErasedOperator::from_change_operator(JoinSide {
                other_table_view: left_view.clone(),
                join: join.clone(),
                requires_other_row: kind != JoinKind::Outer,
                emits_unmatched_other: kind != JoinKind::Inner,
                skip_out_of_order: is_versioned[1],
                sends_old_values,
                next: ChangeForwarder::new(next),
            })
        });
        let keeper = OptionalTableStore {
            rows: self.rows.borrow().clone(),
            sends_old_values,
        };
        let stores: Vec<usize> = keeper.rows.iter().map(|rows| rows.store).collect();
        writer.add_processor(name, &names, &stores, move |next| {
            let (keeper, next) = (keeper.clone(), Arc::new(ChangeForwarder::new(next)));
            change_operator(move |context, change: Change<'_, K, R>| {
                keeper.store_and_forward(context, change, &next)
            })
        });
    }
}

impl<K: Key, A: Datum, B: Datum, R: Datum> UpstreamTable<K, R> for JoinedTable<K, A, B, R> {
    fn enable_old_values(&self, _force: bool) -> bool {
        self.left.enable_old_values(true);
        self.right.enable_old_values(true);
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
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, M>,
    ) -> ProcessResult {
        if self.skip_out_of_order && !change.is_latest {
            context.drop_record();
            return Ok(());
        }
        let row = self.other_table_view.get(context, change.key)?;
        let other = row.as_ref().map(|(value, _)| value);
        // If the other table has no row with this key, skip the change in two cases: the join needs such a row, or the
        // change has neither an old nor a new value. Forward all other changes, even redundant tombstones, as Kafka
        // Streams does.
        if other.is_none()
            && (self.requires_other_row || change.new.is_none() && change.old.is_none())
        {
            return Ok(());
        }
        let stays = self.emits_unmatched_other && other.is_some();
        let join = |mine: Option<&M>| {
            if mine.is_some() || stays {
                (self.join)(mine, other)
            } else {
                None
            }
        };
        let (new, old) = (
            join(change.new),
            if self.sends_old_values {
                join(change.old)
            } else {
                None
            },
        );
        let at = row
            .as_ref()
            .map_or(change.timestamp, |(_, at)| change.timestamp.max(*at));
        self.next.forward(
            context,
            change
                .with_values(new.as_ref(), old.as_ref())
                .with_timestamp(at),
        )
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
        let (left, right) = (self.left.clone(), self.right.clone());
        JoinedView {
            left,
            right,
            kind: self.kind,
            join: self.join.clone(),
        }
    }
}

impl<K, A, B, R> TableView<K, R> for JoinedView<K, A, B, R> {
    fn get(&self, context: &TaskContext<'_>, key: &K) -> Result<Option<(R, Timestamp)>, TaskError> {
        let (left, right) = (self.left.get(context, key)?, self.right.get(context, key)?);
        let has_result = match self.kind {
            JoinKind::Inner => left.is_some() && right.is_some(),
            JoinKind::Left => left.is_some(),
            JoinKind::Outer => left.is_some() || right.is_some(),
        };
        if !has_result {
            return Ok(None);
        }
        let at = left
            .as_ref()
            .map(|(_, at)| *at)
            .max(right.as_ref().map(|(_, at)| *at));
        let joined = (self.join)(
            left.as_ref().map(|(a, _)| a),
            right.as_ref().map(|(b, _)| b),
        );
        Ok(joined.zip(at))
    }
}
