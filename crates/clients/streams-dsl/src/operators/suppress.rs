//! Suppression: buffers a table's changes so that downstream operators receive fewer.
//!
//! | row | value |
//! |---|---|
//! | 0, key | the timestamp by which the change is ordered |
//! | 1, time, key | the change, in changelog format |
//! | 2 | the number of buffered changes and bytes |
//!
//! The changelog is written when the task commits, so a change that was buffered and emitted between two commits never
//! appears in it.

use crate::datum::{Codec, Datum, DeserializationError, Key};
use crate::fault::Fault;
use crate::held::BufferedChange;
use crate::operators::ktable::{KTable, Upstream};
use crate::output::{Envelope, Output};
use crate::record::{Change, Headers};
use crate::runtime::changelog_form::ChangelogFormat;
use crate::runtime::context::{AnyOperator, ChangeForwarder, Context, OnChange, ProcessResult};
use crate::runtime::graph::{OperatorProperties, StoreKind, StoreSpec};
use crate::runtime::state::{View, unreadable};
use crate::store::Rows;
use crate::window::{Windowed, millis};
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use types::{PartitionId, Timestamp};

/// Time and size limits of a suppression buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suppressed {
    wait_ms: i64,
    records_max: i64,
    bytes_max: i64,
}

impl Suppressed {
    /// Buffers a row's changes until stream time is `limit` past the first one, and then emits only the latest.
    #[must_use]
    pub fn until_time_limit(limit: Duration) -> Suppressed {
        Suppressed { wait_ms: millis(limit), records_max: i64::MAX, bytes_max: i64::MAX }
    }

    /// Emits the oldest changes early when more than `records` rows are buffered.
    #[must_use]
    pub fn max_records(self, records: u32) -> Suppressed {
        Suppressed { records_max: i64::from(records), ..self }
    }

    /// Emits the oldest changes early when more than `bytes` bytes are buffered.
    #[must_use]
    pub fn max_bytes(self, bytes: u32) -> Suppressed {
        Suppressed { bytes_max: i64::from(bytes), ..self }
    }
}

/// Returns the time by which a key's changes are ordered, in place of their own timestamps.
type BufferTimeFn<K> = fn(&K) -> Timestamp;

impl<K: Key, V: Datum> KTable<K, V> {
    /// Suppresses intermediate updates according to `suppressed`.
    #[must_use]
    pub fn suppress(&self, suppressed: Suppressed) -> KTable<K, V> {
        self.hold(suppressed, None)
    }

    fn hold(&self, limits: Suppressed, order: Option<BufferTimeFn<K>>) -> KTable<K, V> {
        self.table.want_old(true);
        let mut graph = self.graph.borrow_mut();
        let name = self.given.clone().unwrap_or_else(|| graph.number("KTABLE-SUPPRESS-"));
        let store = match &self.given {
            Some(name) => format!("{name}-store"),
            None => graph.number("KTABLE-SUPPRESS-STATE-STORE-"),
        };
        let store = graph.store(&store, StoreKind::Suppressed);
        graph.stores[store].form = ChangelogFormat::HeldBack;
        let buffer = Buffer { store, now: graph.clock() };
        let traits = OperatorProperties { versioned: Some(false), ..OperatorProperties::default() };
        let operator = graph.add(&[self.operator], &name, traits, {
            let (name, keys) = (name.clone(), self.keys.clone());
            move |writer| {
                let parents = writer.parents();
                if writer.is_versioned(&parents[0]) {
                    writer.fail(format!("{name}: updates of a versioned table cannot be suppressed"));
                }
                writer.processor(&name, &parents, &[store], move |next| {
                    let (keys, next) = (keys.clone(), ChangeForwarder::<K, V>::new(next));
                    AnyOperator::on_change(Suppressor { buffer, limits, order, keys, next })
                });
            }
        });
        drop(graph);
        let held = Rc::new(HeldBack { above: self.table.clone(), buffer, keys: self.keys.clone() });
        KTable::new(&self.graph, operator, name, self.sources.clone(), self.keys.clone(), held)
    }
}

impl<K: Key, V: Datum> KTable<Windowed<K>, V> {
    /// Emits each window's result once, after the window has closed and no longer accepts late records.
    ///
    /// Stream time advances only with records, so the last window of an idle topic stays open.
    #[must_use]
    pub fn suppress_until_window_closes(&self) -> KTable<Windowed<K>, V> {
        let mut graph = self.graph.borrow_mut();
        let grace_ms = graph.grace_ms(self.operator);
        if grace_ms.is_none() {
            graph.fail(format!("{}: cannot suppress until the window closes: there is no upstream window", self.name));
        }
        drop(graph);
        let limits = Suppressed { wait_ms: grace_ms.unwrap_or(0), records_max: i64::MAX, bytes_max: i64::MAX };
        self.hold(limits, Some(|window| window.end))
    }
}

#[derive(Clone, Copy)]
struct Buffer {
    store: usize,
    /// Clock that tracks the highest timestamp of a change.
    now: usize,
}

fn index(key: &[u8]) -> Vec<u8> {
    [&[0], key].concat()
}

fn ordered(time: &[u8], key: &[u8]) -> Vec<u8> {
    [&[1], time, key].concat()
}

impl Buffer {
    fn get(self, context: &Context<'_>, key: &[u8]) -> Result<Option<(Vec<u8>, BufferedChange)>, Fault> {
        let rows = context.rows(self.store);
        let Some(time) = rows.get(&index(key)) else { return Ok(None) };
        let held = rows.get(&ordered(&time, key)).expect("every indexed change exists");
        Ok(Some((time.to_vec(), BufferedChange::decode(&held).map_err(unreadable)?)))
    }

    fn put(self, context: &mut Context<'_>, key: &[u8], order: Timestamp, held: &BufferedChange) {
        let row = held.encode(context.partition, order);
        put(context.rows_mut(self.store), key, &row);
    }
}

fn put(rows: &mut Rows, key: &[u8], change: &[u8]) {
    let order = change.last_chunk::<8>().expect("a change ends with its ordering timestamp");
    rows.put(&index(key), Some(&[order]));
    rows.put(&ordered(order, key), Some(&[change]));
}

const COUNTS: &[u8] = &[2];

/// Returns the number of buffered changes and bytes.
fn counts(rows: &Rows) -> (i64, i64) {
    let counts = rows.get(COUNTS).map(|counts| u128::from_be_bytes(counts[..].try_into().expect("two numbers")));
    counts.map_or((0, 0), |counts| ((counts >> 64) as i64, counts as i64))
}

fn count(rows: &mut Rows, changes: i64, bytes: i64) {
    let (old_changes, old_bytes) = counts(rows);
    rows.put(COUNTS, Some(&[&(old_changes + changes).to_be_bytes(), &(old_bytes + bytes).to_be_bytes()]));
}

/// Restores a change from the changelog.
pub(crate) fn restore(rows: &mut Rows, key: &[u8], change: Option<&[u8]>) -> Result<(), DeserializationError> {
    if let Some(time) = rows.get(&index(key)).map(std::borrow::Cow::into_owned) {
        let row = ordered(&time, key);
        let held = BufferedChange::decode(&rows.get(&row).expect("every indexed change exists"))?;
        count(rows, -1, -size(key, &held));
        rows.put(&row, None);
        rows.put(&index(key), None);
    }
    if let Some(change) = change {
        count(rows, 1, size(key, &BufferedChange::decode(change)?));
        put(rows, key, change);
    }
    Ok(())
}

struct Suppressor<K, V> {
    buffer: Buffer,
    limits: Suppressed,
    order: Option<BufferTimeFn<K>>,
    keys: Codec<K>,
    next: ChangeForwarder<K, V>,
}

impl<K: 'static, V: Datum> OnChange<K, V> for Suppressor<K, V> {
    fn take(&mut self, context: &mut Context<'_>, change: Change<'_, K, V>) -> ProcessResult {
        let now = context.advance(self.buffer.now, change.timestamp);
        let mut key = Vec::new();
        self.keys.encode(change.key, &mut key);
        let encoded = |row: Option<&V>| {
            row.map(|row| {
                let mut bytes = Vec::new();
                row.encode(&mut bytes);
                bytes
            })
        };
        let (new, old) = (encoded(change.new), encoded(change.old));
        // A newer change replaces the buffered one without extending its deadline.
        let waiting = self.buffer.get(context, &key)?;
        let (order, prior) = match &waiting {
            Some((time, held)) => (i64::decode(time).map_err(unreadable)?, held.prior.clone()),
            None => (self.order.map_or(change.timestamp, |order| order(change.key)).0, old.clone()),
        };
        let (timestamp, headers) = (change.timestamp, change.headers.clone());
        let (topic, offset) = (context.topic().to_owned(), context.origin.offset);
        let held = BufferedChange { timestamp, topic, offset, headers, prior, old, new };
        let before = waiting.map_or(0, |(_, held)| size(&key, &held));
        let is_new = i64::from(before == 0);
        count(context.rows_mut(self.buffer.store), is_new, size(&key, &held) - before);
        self.buffer.put(context, &key, Timestamp(order), &held);
        self.tell(context, now - self.limits.wait_ms)
    }
}

/// Returns the size of a buffered change in bytes, as Kafka Streams counts it.
fn size(key: &[u8], held: &BufferedChange) -> i64 {
    let length = |value: &Option<Vec<u8>>| value.as_ref().map_or(0, Vec::len);
    let headers: usize = held.headers.0.iter().map(|(name, value)| name.len() + length(value)).sum();
    let old = if held.old == held.prior { 0 } else { length(&held.old) };
    let all = 28 + key.len() + length(&held.prior) + old + length(&held.new) + held.topic.len() + headers;
    i64::try_from(all).unwrap_or(i64::MAX)
}

impl<K: 'static, V: Datum> Suppressor<K, V> {
    /// Emits the changes up to `until`, and then the oldest ones while the buffer exceeds its limits.
    fn tell(&self, context: &mut Context<'_>, until: i64) -> ProcessResult {
        let store = self.buffer.store;
        while let Some((row, value)) = context.rows(store).first(Bound::Included(&[1])).filter(|(row, _)| row[0] == 1) {
            let (time, key) = row[1..].split_first_chunk().expect("a row's timestamp precedes its key");
            let (changes, bytes) = counts(context.rows(store));
            let is_over = changes > self.limits.records_max || bytes > self.limits.bytes_max;
            if i64::from_be_bytes(*time) > until && !is_over {
                break;
            }
            let held = BufferedChange::decode(&value).map_err(unreadable)?;
            self.forward(context, key, &held)?;
            let rows = context.rows_mut(store);
            count(rows, -1, -size(key, &held));
            rows.put(&row, None);
            rows.put(&index(key), None);
        }
        Ok(())
    }

    fn forward(&self, context: &mut Context<'_>, key: &[u8], held: &BufferedChange) -> ProcessResult {
        // Downstream operators never saw a window that was deleted before it closed.
        if held.new.is_none() && self.order.is_some() {
            return Ok(());
        }
        let decode = |row: &Option<Vec<u8>>| row.as_deref().map(V::decode).transpose().map_err(unreadable);
        let (key, new, old) = (self.keys.decode(key).map_err(unreadable)?, decode(&held.new)?, decode(&held.old)?);
        let (timestamp, headers) = (held.timestamp, &held.headers);
        let change = Change { key: &key, new: new.as_ref(), old: old.as_ref(), latest: true, timestamp, headers };
        context.resume(held, |context| self.next.forward(context, change))
    }
}

/// Writes the current buffer entry of every key that changed since the last commit to the changelog.
pub(crate) fn flush(spec: &StoreSpec, rows: &Rows, output: &mut Output, partition: PartitionId) {
    if spec.kind != StoreKind::Suppressed {
        return;
    }
    // The format version.
    let version = Headers(vec![("v".to_owned(), Some(vec![3]))]);
    for (row, time) in rows.changed(&[0]).take_while(|(row, _)| row[0] == 0) {
        let key = &row[1..];
        let value = time.and_then(|time| rows.get(&ordered(time, key)));
        let headers = if value.is_some() { &version } else { Headers::NONE };
        let (topic, partition) = (spec.changelog, Some(partition));
        let envelope = Envelope { topic, partition, timestamp: Timestamp::NONE, headers };
        let key = |bytes: &mut Vec<u8>| bytes.extend_from_slice(key);
        output.push(envelope, Some(key), value.map(|value| move |bytes: &mut Vec<u8>| bytes.extend_from_slice(&value)));
    }
}

/// The table as downstream operators see it, without the buffered changes.
struct HeldBack<K, V> {
    above: Rc<dyn Upstream<K, V>>,
    buffer: Buffer,
    keys: Codec<K>,
}

struct SuppressedView<K, V> {
    above: Arc<dyn View<K, V>>,
    buffer: Buffer,
    keys: Codec<K>,
}

impl<K: 'static, V: Datum> Upstream<K, V> for HeldBack<K, V> {
    fn want_old(&self, force: bool) -> bool {
        self.above.want_old(force)
    }

    fn view(&self) -> Arc<dyn View<K, V>> {
        Arc::new(SuppressedView { above: self.above.view(), buffer: self.buffer, keys: self.keys.clone() })
    }

    fn stores(&self) -> Vec<usize> {
        [vec![self.buffer.store], self.above.stores()].concat()
    }
}

impl<K, V: Datum> View<K, V> for SuppressedView<K, V> {
    fn get(&self, context: &Context<'_>, key: &K) -> Result<Option<(V, Timestamp)>, Fault> {
        let mut bytes = Vec::new();
        self.keys.encode(key, &mut bytes);
        match self.buffer.get(context, &bytes)? {
            Some((_, held)) => {
                let prior = held.prior.as_deref().map(V::decode).transpose().map_err(unreadable)?;
                Ok(prior.map(|prior| (prior, Timestamp::NONE)))
            }
            None => self.above.get(context, key),
        }
    }
}
