//! A task at work: what operators reach while a record goes through them, and how they hand it on.
//!
//! An operator is taken out of its place while it works, so it can hand records on to those below while it changes
//! itself. A topology has no cycles, so none is reached twice at once.

use crate::fault::Fault;
use crate::held::Held;
use crate::output::{Envelope, Output};
use crate::record::{Change, Headers, Record};
use crate::runtime::cache::Cache;
use crate::runtime::graph::StoreSpec;
use crate::store::Rows;
use crate::window::millis;
use std::any::Any;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use types::{Offset, PartitionId, Timestamp};

pub(crate) type Outcome = Result<(), Fault>;

/// The state of a task, lent out while it works.
pub(crate) struct Context<'t> {
    pub(crate) slots: &'t mut [Option<Slot>],
    /// By the number of the store; only those of this sub-topology are there.
    pub(crate) stores: &'t mut [Option<Rows>],
    /// The stores of global tables, which all tasks share.
    pub(crate) globals: &'t [Option<Rows>],
    /// Times that operators remember. They stand here and not in the operators, so that an abort brings them back.
    pub(crate) clocks: &'t mut [i64],
    pub(crate) output: &'t mut Output,
    /// Where changes of rows wait, if they do.
    pub(crate) cache: Option<&'t mut Cache>,
    pub(crate) specs: &'t [StoreSpec],
    pub(crate) dropped: &'t mut u64,
    pub(crate) partition: PartitionId,
    pub(crate) wall: Timestamp,
    /// Where the record came from that is being worked on.
    pub(crate) origin: Origin,
    pub(crate) topics: &'t [Arc<str>],
}

/// The place of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    /// `None` in a scheduled call.
    pub(crate) topic: Option<usize>,
    pub(crate) offset: Offset,
}

impl Context<'_> {
    pub(crate) fn rows(&self, store: usize) -> &Rows {
        self.stores[store].as_ref().expect("a task has the stores that its operators are connected to")
    }

    pub(crate) fn rows_mut(&mut self, store: usize) -> &mut Rows {
        self.stores[store].as_mut().expect("a task has the stores that its operators are connected to")
    }

    /// Sets or deletes a row of which [`NextChange::tell`] tells.
    pub(crate) fn set(&mut self, store: usize, row: &[u8], parts: Option<&[&[u8]]>) {
        let rows = self.stores[store].as_mut().expect("a task has the stores that its operators are connected to");
        if let Some(cache) = &mut self.cache {
            cache.note(store, row, || rows.get(row).is_some());
        }
        rows.put(row, parts);
    }

    /// The topic of the record that is being worked on.
    pub(crate) fn topic(&self) -> &str {
        self.origin.topic.map_or("", |topic| &self.topics[topic])
    }

    /// Works on a record that was held back, at the place where it came from.
    pub(crate) fn resume(&mut self, held: &Held, work: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let topic = self.topics.iter().position(|topic| **topic == *held.topic);
        let origin = std::mem::replace(&mut self.origin, Origin { topic, offset: held.offset });
        let outcome = work(self);
        self.origin = origin;
        outcome
    }

    /// Moves a clock on; it never goes back.
    pub(crate) fn advance(&mut self, clock: usize, to: Timestamp) -> i64 {
        self.clocks[clock] = self.clocks[clock].max(to.0);
        self.clocks[clock]
    }

    /// Counts a record that goes no further: without a key where one is needed, or too late.
    pub(crate) fn drop_record(&mut self) {
        *self.dropped += 1;
    }

    /// A change of a store goes to the partition of its changelog that has the number of this task.
    pub(crate) fn change<'a>(&self, topic: usize, timestamp: Timestamp, headers: &'a Headers) -> Envelope<'a> {
        Envelope { topic, partition: Some(self.partition), timestamp, headers }
    }

    /// Writes a change of a store to its changelog.
    pub(crate) fn log(
        &mut self,
        topic: usize,
        key: &[u8],
        value: Option<&[u8]>,
        timestamp: Timestamp,
        headers: &Headers,
    ) {
        let envelope = self.change(topic, timestamp, headers);
        let key = |bytes: &mut Vec<u8>| bytes.extend_from_slice(key);
        self.output.push(envelope, Some(key), value.map(|value| |bytes: &mut Vec<u8>| bytes.extend_from_slice(value)));
    }
}

/// An operator that takes events.
pub(crate) trait OnRecord<K, V>: Send {
    fn take(&mut self, context: &mut Context<'_>, record: Record<'_, K, V>) -> Outcome;

    /// Called when a time has come that it scheduled.
    fn punctuate(&mut self, _context: &mut Context<'_>, _punctuation: Punctuation) -> Outcome {
        Ok(())
    }
}

/// An operator that takes changes of a table.
pub(crate) trait OnChange<K, V>: Send {
    fn take(&mut self, context: &mut Context<'_>, change: Change<'_, K, V>) -> Outcome;
}

/// An operator in its place, without its types.
pub(crate) struct Slot {
    operator: Box<dyn Any + Send>,
    punctuate: fn(&mut dyn Any, &mut Context<'_>, Punctuation) -> Outcome,
}

type Events<K, V> = Box<dyn OnRecord<K, V>>;
type Changes<K, V> = Box<dyn OnChange<K, V>>;

const TYPED: &str = "the DSL ensures that an operator's output type matches its children's input type";
const ACYCLIC: &str = "a topology has no cycles";

impl Slot {
    pub(crate) fn on_record<K: 'static, V: 'static>(operator: impl OnRecord<K, V> + 'static) -> Slot {
        let typed: Events<K, V> = Box::new(operator);
        let punctuate = |operator: &mut dyn Any, context: &mut Context<'_>, punctuation| {
            operator.downcast_mut::<Events<K, V>>().expect(TYPED).punctuate(context, punctuation)
        };
        Slot { operator: Box::new(typed), punctuate }
    }

    pub(crate) fn on_change<K: 'static, V: 'static>(operator: impl OnChange<K, V> + 'static) -> Slot {
        let typed: Changes<K, V> = Box::new(operator);
        Slot { operator: Box::new(typed), punctuate: |_, _, _| Ok(()) }
    }
}

impl Context<'_> {
    /// Lets an operator work, away from its place.
    fn with(&mut self, slot: usize, work: impl FnOnce(&mut Slot, &mut Self) -> Outcome) -> Outcome {
        let mut taken = self.slots[slot].take().expect(ACYCLIC);
        let outcome = work(&mut taken, self);
        self.slots[slot] = Some(taken);
        outcome
    }

    pub(crate) fn punctuate(&mut self, slot: usize, punctuation: Punctuation) -> Outcome {
        self.with(slot, |taken, context| (taken.punctuate)(taken.operator.as_mut(), context, punctuation))
    }
}

/// The operators below one that gives events.
pub(crate) struct Next<K, V> {
    slots: Box<[usize]>,
    types: PhantomData<fn(K, V)>,
}

impl<K: 'static, V: 'static> Next<K, V> {
    pub(crate) fn new(slots: &[usize]) -> Next<K, V> {
        Next { slots: slots.into(), types: PhantomData }
    }

    pub(crate) fn forward(&self, context: &mut Context<'_>, record: Record<'_, K, V>) -> Outcome {
        (0..self.slots.len()).try_for_each(|child| self.forward_to(child, context, record))
    }

    /// Gives the record to one of the operators below.
    pub(crate) fn forward_to(&self, child: usize, context: &mut Context<'_>, record: Record<'_, K, V>) -> Outcome {
        context.with(self.slots[child], |slot, context| {
            slot.operator.downcast_mut::<Events<K, V>>().expect(TYPED).take(context, record)
        })
    }
}

/// The operators below one that gives changes of a table.
pub(crate) struct NextChange<K, V> {
    slots: Box<[usize]>,
    types: PhantomData<fn(K, V)>,
}

impl<K: 'static, V: 'static> NextChange<K, V> {
    pub(crate) fn new(slots: &[usize]) -> NextChange<K, V> {
        NextChange { slots: slots.into(), types: PhantomData }
    }

    pub(crate) fn forward(&self, context: &mut Context<'_>, change: Change<'_, K, V>) -> Outcome {
        self.slots.iter().try_for_each(|&slot| {
            context.with(slot, |slot, context| {
                slot.operator.downcast_mut::<Changes<K, V>>().expect(TYPED).take(context, change)
            })
        })
    }
}

struct Each<F>(F);

impl<K, V, F: FnMut(&mut Context<'_>, Record<'_, K, V>) -> Outcome + Send> OnRecord<K, V> for Each<F> {
    fn take(&mut self, context: &mut Context<'_>, record: Record<'_, K, V>) -> Outcome {
        (self.0)(context, record)
    }
}

impl<K, V, F: FnMut(&mut Context<'_>, Change<'_, K, V>) -> Outcome + Send> OnChange<K, V> for Each<F> {
    fn take(&mut self, context: &mut Context<'_>, change: Change<'_, K, V>) -> Outcome {
        (self.0)(context, change)
    }
}

/// An operator that is a function of each event.
pub(crate) fn each_record<K: 'static, V: 'static>(
    take: impl FnMut(&mut Context<'_>, Record<'_, K, V>) -> Outcome + Send + 'static,
) -> Slot {
    Slot::on_record(Each(take))
}

/// An operator that is a function of each change.
pub(crate) fn each_change<K: 'static, V: 'static>(
    take: impl FnMut(&mut Context<'_>, Change<'_, K, V>) -> Outcome + Send + 'static,
) -> Slot {
    Slot::on_change(Each(take))
}

/// The clock that has the greatest timestamp that a task has taken in.
pub(crate) const STREAM_TIME: usize = 0;

/// A scheduled call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Punctuation {
    /// The time that the schedule follows.
    pub by: PunctuationType,
    /// That time now.
    pub time: Timestamp,
}

/// An interval at which a processor wants to be called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub(crate) by: PunctuationType,
    pub(crate) every_ms: i64,
}

impl Schedule {
    /// Every so often; intervals that were missed are called for once.
    #[must_use]
    pub fn every(interval: Duration, by: PunctuationType) -> Schedule {
        Schedule { by, every_ms: millis(interval).max(1) }
    }
}

/// Which time a schedule follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PunctuationType {
    /// The greatest timestamp that the task has seen. It stands still when no records come.
    StreamTime,
    /// The clock on the wall.
    WallClockTime,
}
