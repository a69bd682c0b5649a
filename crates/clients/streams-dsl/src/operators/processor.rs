//! Operators of the user's own, with stores, and called when a time has come.

use crate::datum::{Datum, Value, by_type};
use crate::fault::Fault;
use crate::operators::kstream::KStream;
use crate::record::{Headers, Record};
use crate::runtime::context::{Context, Next, OnRecord, Outcome, Punctuation, STREAM_TIME, Schedule, Slot};
use crate::runtime::graph::Traits;
use crate::runtime::state::{KeyValueState, timed, unreadable};
use std::ops::Bound;
use types::Timestamp;

/// An operator of one's own. Its memory belongs into stores: a struct's fields are lost with the task.
pub trait Processor<K, V>: Send + 'static {
    /// The keys of what it forwards; `Option` where a key may be null.
    type Key: Value;
    /// The values of what it forwards.
    type Value: Send + Sync + 'static;

    /// Takes an event.
    ///
    /// # Errors
    /// A fault of one of the context's methods, which is to be returned.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, K, V>,
    ) -> Result<(), Fault>;

    /// When it wants to be called without an event. This is asked once, when the topology is built.
    fn schedules(&self) -> Vec<Schedule> {
        Vec::new()
    }

    /// Called when such a time has come.
    ///
    /// # Errors
    /// A fault of one of the context's methods, which is to be returned.
    fn punctuate(
        &mut self,
        _context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        _punctuation: Punctuation,
    ) -> Result<(), Fault> {
        Ok(())
    }
}

/// A store for processors: [`crate::StreamsBuilder::key_value_store`].
pub struct KeyValueStore<K, V>(pub(crate) KeyValueState<K, V>);

impl<K, V> Clone for KeyValueStore<K, V> {
    fn clone(&self) -> Self {
        KeyValueStore(self.0.clone())
    }
}

/// The way of a processor to its stores, and to the operators below.
pub struct ProcessorContext<'c, 't, K: Value, V> {
    context: &'c mut Context<'t>,
    next: &'c Next<K::Some, V>,
    now: Timestamp,
    headers: &'c Headers,
}

impl<K: Value, V: 'static> ProcessorContext<'_, '_, K, V> {
    /// Hands an event on, with the time and headers of the one that is being worked on.
    ///
    /// # Errors
    /// When an operator below cannot go on.
    pub fn forward(&mut self, key: &K, value: &V) -> Result<(), Fault> {
        let (timestamp, headers) = (self.now, self.headers);
        self.next.forward(self.context, Record { key: key.some(), value, timestamp, headers })
    }

    /// Hands an event on, with time and headers of its own.
    ///
    /// # Errors
    /// When an operator below cannot go on.
    pub fn forward_at(&mut self, key: &K, value: &V, timestamp: Timestamp, headers: &Headers) -> Result<(), Fault> {
        self.forward_by(key.some(), value, timestamp, headers)
    }

    /// The same with a key that others have.
    ///
    /// # Errors
    /// When an operator below cannot go on.
    pub fn forward_by(
        &mut self,
        key: Option<&K::Some>,
        value: &V,
        timestamp: Timestamp,
        headers: &Headers,
    ) -> Result<(), Fault> {
        self.next.forward(self.context, Record { key, value, timestamp, headers })
    }

    /// The value of a key.
    ///
    /// # Errors
    /// When it cannot be read.
    ///
    /// # Panics
    /// When the store was not named where the processor was added.
    pub fn get<SK, SV: Datum>(&self, store: &KeyValueStore<SK, SV>, key: &SK) -> Result<Option<SV>, Fault> {
        Ok(store.0.row(self.context, &store.0.key(key))?.map(|(value, _)| value))
    }

    /// Sets the value of a key; `None` deletes it.
    ///
    /// # Panics
    /// When the store was not named where the processor was added.
    pub fn put<SK, SV: Datum>(&mut self, store: &KeyValueStore<SK, SV>, key: &SK, value: Option<&SV>) {
        store.0.put(self.context, &store.0.key(key), value, self.now);
    }

    /// All keys and values, ordered by the keys' bytes.
    ///
    /// # Errors
    /// When one cannot be read.
    ///
    /// # Panics
    /// When the store was not named where the processor was added.
    pub fn all<SK, SV: Datum>(&self, store: &KeyValueStore<SK, SV>) -> Result<Vec<(SK, SV)>, Fault> {
        let rows = self.context.rows(store.0.store).scan(Bound::Unbounded);
        rows.map(|(key, row)| Ok((store.0.keys.decode(&key).map_err(unreadable)?, timed(&row)?.0))).collect()
    }

    /// The time of the event, or in a scheduled call the time that it follows.
    #[must_use]
    pub fn timestamp(&self) -> Timestamp {
        self.now
    }

    /// The greatest timestamp that the task has seen.
    #[must_use]
    pub fn stream_time(&self) -> Timestamp {
        Timestamp(self.context.clocks[STREAM_TIME])
    }

    /// The clock on the wall, as it was when the task was called.
    #[must_use]
    pub fn wall_clock_time(&self) -> Timestamp {
        self.context.wall
    }
}

impl<K: 'static, V: Send + Sync + 'static> KStream<K, V> {
    /// Adds an operator of one's own, made for each task, which may use the stores of these names.
    #[must_use]
    pub fn process<P: Processor<K, V>>(
        &self,
        stores: &[&str],
        make: impl Fn() -> P + Send + Sync + 'static,
    ) -> KStream<<P::Key as Value>::Some, P::Value> {
        let mut graph = self.graph.borrow_mut();
        let name = self.given.clone().unwrap_or_else(|| graph.number("KSTREAM-PROCESSOR-"));
        let mut ids = Vec::new();
        for store in stores {
            match graph.stores.iter().position(|known| known.name == *store) {
                Some(id) => ids.push(id),
                None => graph.fail(format!("{name} wants the store {store}, which was not made; make it first")),
            }
        }
        let schedules = make().schedules().into_iter();
        let schedules: Vec<(Schedule, usize)> = schedules.map(|schedule| (schedule, graph.clock())).collect();
        let operator = graph.add(&[self.operator], &name, Traits::default(), {
            let name = name.clone();
            move |writer| {
                writer.processor(&name, &writer.parents(), &ids, move |next| {
                    Slot::on_record::<K, V>(Own { processor: make(), next: Next::new(next) })
                });
                schedules.into_iter().for_each(|(schedule, next)| writer.schedule(schedule, next));
            }
        });
        drop(graph);
        KStream::new(&self.graph, operator, name, self.sources.clone(), by_type::<<P::Key as Value>::Some>(), true)
    }
}

struct Own<K: Value, V, P> {
    processor: P,
    next: Next<K::Some, V>,
}

impl<K: 'static, V: 'static, P: Processor<K, V>> OnRecord<K, V> for Own<P::Key, P::Value, P> {
    fn take(&mut self, context: &mut Context<'_>, record: Record<'_, K, V>) -> Outcome {
        let (now, headers) = (record.timestamp, record.headers);
        self.processor.process(&mut ProcessorContext { context, next: &self.next, now, headers }, record)
    }

    fn punctuate(&mut self, context: &mut Context<'_>, punctuation: Punctuation) -> Outcome {
        let (now, headers) = (punctuation.time, Headers::NONE);
        self.processor.punctuate(&mut ProcessorContext { context, next: &self.next, now, headers }, punctuation)
    }
}
