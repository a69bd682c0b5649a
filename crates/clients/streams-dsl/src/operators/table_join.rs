//! Primary-key joins of two tables. The result is a table whose rows change when either input row does.

use crate::datum::{Codec, Datum, Key, Value};
use crate::fault::Fault;
use crate::operators::ktable::{KTable, Keeper, Upstream};
use crate::record::Change;
use crate::runtime::context::{AnyOperator, ChangeForwarder, Context, OnChange, ProcessResult, each_change};
use crate::runtime::graph::{Graph, OperatorProperties};
use crate::runtime::state::{KeyValueState, View};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use types::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Inner,
    Left,
    Outer,
}

type Joiner<A, B, R> = Arc<dyn Fn(Option<&A>, Option<&B>) -> Option<R> + Send + Sync>;

const BOTH: &str = "an inner join has both rows";
const LEFT: &str = "a left join has the left row";

impl<K: Key, A: Datum> KTable<K, A> {
    /// Joins the rows whose keys are in both tables.
    #[must_use]
    pub fn join<B: Datum, R: Value>(
        &self,
        other: &KTable<K, B>,
        join: impl Fn(&A, &B) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::Some> {
        let join = move |a: Option<&A>, b: Option<&B>| join(a.expect(BOTH), b.expect(BOTH)).into_some();
        self.join_by_key(other, Kind::Inner, Arc::new(join))
    }

    /// Joins each row of this table with the matching row of `other`, if any.
    #[must_use]
    pub fn left_join<B: Datum, R: Value>(
        &self,
        other: &KTable<K, B>,
        join: impl Fn(&A, Option<&B>) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::Some> {
        let join = move |a: Option<&A>, b: Option<&B>| join(a.expect(LEFT), b).into_some();
        self.join_by_key(other, Kind::Left, Arc::new(join))
    }

    /// Joins each row of either table with the matching row of the other, if any.
    #[must_use]
    pub fn outer_join<B: Datum, R: Value>(
        &self,
        other: &KTable<K, B>,
        join: impl Fn(Option<&A>, Option<&B>) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::Some> {
        self.join_by_key(other, Kind::Outer, Arc::new(move |a: Option<&A>, b: Option<&B>| join(a, b).into_some()))
    }

    fn join_by_key<B: Datum, R: Datum>(&self, other: &KTable<K, B>, kind: Kind, join: Joiner<A, B, R>) -> KTable<K, R> {
        let mut graph = self.graph.borrow_mut();
        let given = self.given.as_deref();
        let name = graph.name(given, "KTABLE-MERGE-");
        let sources = &self.sources | &other.sources;
        graph.copartitioned.push(sources.clone());
        if kind != Kind::Inner {
            self.table.want_old(true);
        }
        if kind == Kind::Outer {
            other.table.want_old(true);
        }
        let names = [("-join-this", "KTABLE-JOINTHIS-"), ("-join-other", "KTABLE-JOINOTHER-")]
            .map(|(suffix, prefix)| graph.suffixed(given, suffix, prefix));
        let joined = Rc::new(Joined {
            left: self.table.clone(),
            right: other.table.clone(),
            view: JoinedView { left: self.table.view(), right: other.table.view(), kind, join },
            rows: RefCell::default(),
            tells_old: Cell::default(),
        });
        let traits = OperatorProperties { versioned: Some(false), ..OperatorProperties::default() };
        let operator = graph.add(&[self.operator, other.operator], &name, traits, {
            let (name, joined) = (name.clone(), joined.clone());
            let parents = [self.name.clone(), other.name.clone()];
            move |writer| joined.write(writer, &name, names, parents)
        });
        KTable::new(&self.graph, operator, name, sources, self.keys.clone(), joined)
    }
}

struct Joined<K, A, B, R> {
    left: Rc<dyn Upstream<K, A>>,
    right: Rc<dyn Upstream<K, B>>,
    view: JoinedView<K, A, B, R>,
    rows: RefCell<Option<KeyValueState<K, R>>>,
    tells_old: Cell<bool>,
}

impl<K: Key, A: Datum, B: Datum, R: Datum> Joined<K, A, B, R> {
    fn write(
        &self,
        writer: &mut crate::runtime::graph::Writer<'_>,
        name: &str,
        names: [String; 2],
        parents: [String; 2],
    ) {
        let [this, other] = &names;
        let JoinedView { left: left_view, right: right_view, kind, join: join_rows } = self.view.clone();
        let tells_old = self.tells_old.get();
        let is_versioned = parents.each_ref().map(|parent| writer.is_versioned(parent));
        let [left, right] = parents;
        let join = join_rows.clone();
        writer.processor(this, &[left], &self.right.stores(), move |next| {
            AnyOperator::on_change(Side {
                other: right_view.clone(),
                join: join.clone(),
                needs_other: kind == Kind::Inner,
                stays_alone: kind == Kind::Outer,
                only_latest: is_versioned[0],
                tells_old,
                next: ChangeForwarder::new(next),
            })
        });
        let join: Joiner<B, A, R> = Arc::new(move |b, a| join_rows(a, b));
        writer.processor(other, &[right], &self.left.stores(), move |next| {
            AnyOperator::on_change(Side {
                other: left_view.clone(),
                join: join.clone(),
                needs_other: kind != Kind::Outer,
                stays_alone: kind != Kind::Inner,
                only_latest: is_versioned[1],
                tells_old,
                next: ChangeForwarder::new(next),
            })
        });
        let keeper = Keeper { rows: self.rows.borrow().clone(), tells_old };
        let stores: Vec<usize> = keeper.rows.iter().map(|rows| rows.store).collect();
        writer.processor(name, &names, &stores, move |next| {
            let (keeper, next) = (keeper.clone(), Arc::new(ChangeForwarder::new(next)));
            each_change(move |context, change: Change<'_, K, R>| keeper.tell(context, change, &next))
        });
    }
}

impl<K: Key, A: Datum, B: Datum, R: Datum> Upstream<K, R> for Joined<K, A, B, R> {
    fn want_old(&self, _force: bool) -> bool {
        self.left.want_old(true);
        self.right.want_old(true);
        self.tells_old.set(true);
        true
    }

    fn view(&self) -> Arc<dyn View<K, R>> {
        match &*self.rows.borrow() {
            Some(rows) => Arc::new(rows.clone()),
            None => Arc::new(self.view.clone()),
        }
    }

    fn stores(&self) -> Vec<usize> {
        match &*self.rows.borrow() {
            Some(rows) => vec![rows.store],
            None => [self.left.stores(), self.right.stores()].concat(),
        }
    }

    fn keep_in(&self, graph: &mut Graph, name: &str, keys: &Codec<K>) -> bool {
        self.rows.replace(Some(KeyValueState::new(graph, name, keys.clone())));
        true
    }
}

/// One side of the join, which processes the changes of one table.
struct Side<K, M, O, R> {
    other: Arc<dyn View<K, O>>,
    join: Joiner<M, O, R>,
    /// Whether a result requires a row in the other table.
    needs_other: bool,
    /// Whether the other table's row produces a result without a row on this side.
    stays_alone: bool,
    /// Whether to ignore out-of-order updates of a versioned table.
    only_latest: bool,
    tells_old: bool,
    next: ChangeForwarder<K, R>,
}

impl<K: 'static, M, O, R: 'static> OnChange<K, M> for Side<K, M, O, R> {
    fn take(&mut self, context: &mut Context<'_>, change: Change<'_, K, M>) -> ProcessResult {
        if self.only_latest && !change.latest {
            context.drop_record();
            return Ok(());
        }
        let row = self.other.get(context, change.key)?;
        let other = row.as_ref().map(|(value, _)| value);
        // As in Kafka Streams, deleting an already deleted result emits another tombstone.
        if other.is_none() && (self.needs_other || change.new.is_none() && change.old.is_none()) {
            return Ok(());
        }
        let stays = self.stays_alone && other.is_some();
        let join = |mine: Option<&M>| if mine.is_some() || stays { (self.join)(mine, other) } else { None };
        let (new, old) = (join(change.new), if self.tells_old { join(change.old) } else { None });
        let at = row.as_ref().map_or(change.timestamp, |(_, at)| change.timestamp.max(*at));
        self.next.forward(context, change.to(new.as_ref(), old.as_ref()).at(at))
    }
}

/// A view that computes joined rows on lookup.
struct JoinedView<K, A, B, R> {
    left: Arc<dyn View<K, A>>,
    right: Arc<dyn View<K, B>>,
    kind: Kind,
    join: Joiner<A, B, R>,
}

impl<K, A, B, R> Clone for JoinedView<K, A, B, R> {
    fn clone(&self) -> Self {
        let (left, right) = (self.left.clone(), self.right.clone());
        JoinedView { left, right, kind: self.kind, join: self.join.clone() }
    }
}

impl<K, A, B, R> View<K, R> for JoinedView<K, A, B, R> {
    fn get(&self, context: &Context<'_>, key: &K) -> Result<Option<(R, Timestamp)>, Fault> {
        let (left, right) = (self.left.get(context, key)?, self.right.get(context, key)?);
        let has_result = match self.kind {
            Kind::Inner => left.is_some() && right.is_some(),
            Kind::Left => left.is_some(),
            Kind::Outer => left.is_some() || right.is_some(),
        };
        if !has_result {
            return Ok(None);
        }
        let at = left.as_ref().map(|(_, at)| *at).max(right.as_ref().map(|(_, at)| *at));
        let joined = (self.join)(left.as_ref().map(|(a, _)| a), right.as_ref().map(|(b, _)| b));
        Ok(joined.zip(at))
    }
}
