//! Foreign-key joins of two tables: each left row references a row of the right table.
//!
//! The two rows may be in different partitions. A left row therefore subscribes to its foreign key through one topic
//! and receives the right row through a response topic, both initially and whenever it changes. A response applies only
//! if the left row is unchanged since it subscribed, which is checked with a hash.

use crate::datum::{Codec, Datum, DeserializationError, Key, Value};
use crate::fault::Fault;
use crate::murmur3::hash128;
use crate::operators::kstream::sink;
use crate::operators::ktable::{KTable, Upstream};
use crate::operators::table_source::{SourceTable, SourceTableStore};
use crate::output::Envelope;
use crate::record::{Change, Record};
use crate::runtime::context::{AnyOperator, Context, OnChange, OnRecord, ProcessResult, RecordForwarder, each_record};
use crate::runtime::graph::{Graph, OperatorProperties};
use crate::runtime::source::TypedSource;
use crate::runtime::state::{KeyValueState, View};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use types::{PartitionId, Timestamp};

type Joiner<A, B, R> = Arc<dyn Fn(&A, Option<&B>) -> Option<R> + Send + Sync>;
type ForeignKeyExtractor<K, A, F> = Arc<dyn Fn(&K, &A) -> Option<F> + Send + Sync>;

impl<K: Key, A: Datum> KTable<K, A> {
    /// Joins each row with the row of `other` whose key `foreign_key` returns. Rows without a match are omitted.
    #[must_use]
    pub fn join_foreign_key<F: Datum, S: Value<Some = F>, B: Datum, R: Value>(
        &self,
        other: &KTable<F, B>,
        foreign_key: impl Fn(&K, &A) -> S + Send + Sync + 'static,
        join: impl Fn(&A, &B) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::Some> {
        let join = move |a: &A, b: Option<&B>| join(a, b?).into_some();
        self.subscribe(other, Arc::new(move |key, row| foreign_key(key, row).into_some()), false, Arc::new(join))
    }

    /// Joins each row with the row of `other` whose key `foreign_key` returns, or with `None` if there is no match.
    #[must_use]
    pub fn left_join_foreign_key<F: Datum, S: Value<Some = F>, B: Datum, R: Value>(
        &self,
        other: &KTable<F, B>,
        foreign_key: impl Fn(&K, &A) -> S + Send + Sync + 'static,
        join: impl Fn(&A, Option<&B>) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::Some> {
        let join = move |a: &A, b: Option<&B>| join(a, b).into_some();
        self.subscribe(other, Arc::new(move |key, row| foreign_key(key, row).into_some()), true, Arc::new(join))
    }

    fn subscribe<F: Datum, B: Datum, R: Datum>(
        &self,
        other: &KTable<F, B>,
        foreign_key: ForeignKeyExtractor<K, A, F>,
        is_left: bool,
        join: Joiner<A, B, R>,
    ) -> KTable<K, R> {
        other.table.want_old(true);
        self.table.want_old(true);
        let mut graph = self.graph.borrow_mut();
        let names = Names::new(&mut graph, self.given.as_deref());
        let there = graph.topic(&names.registration, true);
        let back = graph.topic(&names.response, true);
        let asked = self.send(&mut graph, there, &names, other.keys.clone(), foreign_key, is_left);
        graph.copartitioned.push(&other.sources | &BTreeSet::from([names.there.1.clone()]));
        let subscriptions = SubscriptionStore::new(&mut graph, &names.store, self.keys.clone(), other.keys.clone());
        let answers = [
            answer_subscriptions(&mut graph, asked, &names, &subscriptions, other),
            answer_changes(&mut graph, &names, &subscriptions, other),
        ];
        let keys = self.keys.clone();
        let sink_name = names.back.0.clone();
        let sent = graph.add(&answers, &sink_name.clone(), OperatorProperties::default(), move |writer| {
            writer.sink(&sink_name, &writer.parents(), back, move |_| answer_sink(back, keys.clone()));
        });
        let (keys, source) = (self.keys.clone(), names.back.1.clone());
        let received = graph.add(&[sent], &source.clone(), OperatorProperties::default(), move |writer| {
            let make = move |next: &[usize]| Box::new(TypedSource::<K, Vec<u8>>::new(keys.clone(), next)) as Box<_>;
            writer.source(&source, back, Box::new(make));
        });
        let sources = &self.sources | &BTreeSet::from([names.back.1]);
        graph.copartitioned.push(sources.clone());
        let resolved = resolve(&mut graph, received, names.resolver, &*self.table, is_left, join);
        let rows = KeyValueState::new(&mut graph, &names.result_store, self.keys.clone());
        let table = Rc::new(SourceTable::new(SourceTableStore::Rows(rows), false));
        let traits = OperatorProperties { versioned: Some(false), ..OperatorProperties::default() };
        let operator = graph.add(&[resolved], &names.result, traits, {
            let (name, table) = (names.result.clone(), table.clone());
            move |writer| table.write::<Option<R>>(writer, &name, &writer.parents())
        });
        drop(graph);
        KTable::new(&self.graph, operator, names.result, sources, self.keys.clone(), table)
    }

    /// Adds the operators that subscribe left rows to their foreign keys, up to the source node of the subscription
    /// topic.
    fn send<F: Datum>(
        &self,
        graph: &mut Graph,
        topic: usize,
        names: &Names,
        keys: Codec<F>,
        foreign_key: ForeignKeyExtractor<K, A, F>,
        is_left: bool,
    ) -> usize {
        let (name, left_keys, send_keys) = (names.send.clone(), self.keys.clone(), keys.clone());
        let sent = graph.add(&[self.operator], &name.clone(), OperatorProperties::default(), move |writer| {
            let parents = writer.parents();
            let only_latest = writer.is_versioned(&parents[0]);
            writer.processor(&name, &parents, &[], move |next| {
                let (left_keys, keys, foreign_key) = (left_keys.clone(), send_keys.clone(), foreign_key.clone());
                AnyOperator::on_change(SubscriptionSender {
                    left_keys,
                    keys,
                    foreign_key,
                    is_left,
                    only_latest,
                    next: RecordForwarder::new(next),
                })
            });
        });
        let (sink_name, source) = names.there.clone();
        let sink_keys = keys.clone();
        let written = graph.add(&[sent], &sink_name.clone(), OperatorProperties::default(), move |writer| {
            writer.sink(&sink_name, &writer.parents(), topic, move |_| sink::<F, Vec<u8>>(topic, sink_keys.clone()));
        });
        graph.add(&[written], &source.clone(), OperatorProperties::default(), move |writer| {
            let make = move |next: &[usize]| Box::new(TypedSource::<F, Vec<u8>>::new(keys.clone(), next)) as Box<_>;
            writer.source(&source, topic, Box::new(make));
        })
    }
}

/// The names of a join's nodes and topics, in the order in which Kafka Streams numbers them.
struct Names {
    registration: String,
    send: String,
    /// Sink and source nodes of the subscription topic.
    there: (String, String),
    store: String,
    receive: String,
    join: String,
    changes: String,
    response: String,
    /// Sink and source nodes of the response topic.
    back: (String, String),
    resolver: String,
    result: String,
    result_store: String,
}

impl Names {
    fn new(graph: &mut Graph, given: Option<&str>) -> Names {
        let mut name = |suffix: &str, prefix: &str| graph.suffixed(given, suffix, &format!("KTABLE-{prefix}-"));
        Names {
            registration: name("-subscription-registration", "FK-JOIN-SUBSCRIPTION-REGISTRATION") + "-topic",
            send: name("-subscription-registration-processor", "FK-JOIN-SUBSCRIPTION-REGISTRATION"),
            there: (
                name("-subscription-registration-sink", "SINK"),
                name("-subscription-registration-source", "SOURCE"),
            ),
            store: name("-subscription-store", "FK-JOIN-SUBSCRIPTION-STATE-STORE"),
            receive: name("-subscription-receive", "FK-JOIN-SUBSCRIPTION-PROCESSOR"),
            join: name("-subscription-join-foreign", "FK-JOIN-SUBSCRIPTION-PROCESSOR"),
            changes: name("-foreign-join-subscription", "FK-JOIN-SUBSCRIPTION-PROCESSOR"),
            response: name("-subscription-response", "FK-JOIN-SUBSCRIPTION-RESPONSE") + "-topic",
            back: (name("-subscription-response-sink", "SINK"), name("-subscription-response-source", "SOURCE")),
            resolver: name("-subscription-response-resolver", "FK-JOIN-SUBSCRIPTION-RESPONSE-RESOLVER-PROCESSOR"),
            result: name("-result", "FK-JOIN-OUTPUT"),
            result_store: graph.number("KTABLE-FK-JOIN-OUTPUT-STATE-STORE-"),
        }
    }
}

/// The action that a subscription requests. The codes match Kafka Streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Instruction {
    Leave = 0,
    LeaveAndAnswer = 1,
    Join = 2,
    JoinAndAnswerIfThere = 3,
}

/// A subscription in the Kafka Streams format: version, instruction, and the left row's hash, key and partition.
struct Subscription<'a> {
    instruction: Instruction,
    /// Hash of the left row, or `None` if it was deleted.
    hash: Option<[u8; 16]>,
    left_key: &'a [u8],
    partition: PartitionId,
}

const VERSION: u8 = 1;
/// Flag in the version byte, set when there is no hash.
const NO_HASH: u8 = 0x80;

impl Subscription<'_> {
    fn encode(&self) -> Vec<u8> {
        let version = if self.hash.is_some() { VERSION } else { VERSION | NO_HASH };
        let hash = self.hash.as_ref().map_or(&[][..], |hash| hash);
        [&[version, self.instruction as u8], hash, self.left_key, &self.partition.0.to_be_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Subscription<'_>, DeserializationError> {
        let damaged =
            || DeserializationError("a foreign-key subscription is corrupt or has an unsupported version".to_owned());
        let ([version, instruction], rest) = bytes.split_first_chunk().ok_or_else(damaged)?;
        let instruction = match (version & !NO_HASH, instruction) {
            (VERSION, 0) => Instruction::Leave,
            (VERSION, 1) => Instruction::LeaveAndAnswer,
            (VERSION, 2) => Instruction::Join,
            (VERSION, 3) => Instruction::JoinAndAnswerIfThere,
            _ => return Err(damaged()),
        };
        let (hash, rest) = match version & NO_HASH {
            0 => rest.split_first_chunk().map(|(hash, rest)| (Some(*hash), rest)).ok_or_else(damaged)?,
            _ => (None, rest),
        };
        let (left_key, partition) = rest.split_last_chunk().ok_or_else(damaged)?;
        let partition = PartitionId(i32::from_be_bytes(*partition));
        Ok(Subscription { instruction, hash, left_key, partition })
    }
}

/// A subscription response in the Kafka Streams format, and its destination partition.
struct SubscriptionResponse {
    bytes: Vec<u8>,
    partition: PartitionId,
}

impl SubscriptionResponse {
    fn new<B: Datum>(hash: Option<[u8; 16]>, row: Option<&B>, partition: PartitionId) -> SubscriptionResponse {
        let mut bytes = match hash {
            Some(hash) => [&[0][..], &hash].concat(),
            None => vec![NO_HASH],
        };
        if let Some(row) = row {
            row.encode(&mut bytes);
        }
        SubscriptionResponse { bytes, partition }
    }
}

fn encoded<T>(keys: &Codec<T>, key: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    keys.encode(key, &mut bytes);
    bytes
}

fn hash_of(row: &impl Datum) -> [u8; 16] {
    let mut bytes = Vec::new();
    row.encode(&mut bytes);
    hash128(&bytes)
}

/// Subscribes a left row to its foreign key and unsubscribes it from the previous one.
struct SubscriptionSender<K, A, F> {
    left_keys: Codec<K>,
    keys: Codec<F>,
    foreign_key: ForeignKeyExtractor<K, A, F>,
    is_left: bool,
    only_latest: bool,
    next: RecordForwarder<F, Vec<u8>>,
}

impl<K: 'static, A: Datum, F: Datum> OnChange<K, A> for SubscriptionSender<K, A, F> {
    fn take(&mut self, context: &mut Context<'_>, change: Change<'_, K, A>) -> ProcessResult {
        if self.only_latest && !change.latest {
            context.drop_record();
            return Ok(());
        }
        let key_of = |row: Option<&A>| row.and_then(|row| (self.foreign_key)(change.key, row));
        let (old, new) = (key_of(change.old), key_of(change.new));
        let has_moved =
            || old.as_ref().map(|old| encoded(&self.keys, old)) != new.as_ref().map(|new| encoded(&self.keys, new));
        let (leave, join) = match (&old, &new) {
            _ if self.is_left && change.new.is_none() && change.old.is_none() => (None, None),
            (Some(_), _) if self.is_left && has_moved() => (Some(Instruction::Leave), Some(Instruction::Join)),
            _ if self.is_left => (None, Some(Instruction::Join)),
            (Some(_), None) => (Some(Instruction::LeaveAndAnswer), None),
            (None, None) => (None, None),
            (Some(_), Some(_)) if has_moved() => (Some(Instruction::Leave), Some(Instruction::Join)),
            (_, Some(_)) => (None, Some(Instruction::JoinAndAnswerIfThere)),
        };
        if !self.is_left && change.new.is_some() && new.is_none() {
            context.drop_record();
        }
        let (hash, left_key) = (change.new.map(hash_of), encoded(&self.left_keys, change.key));
        for (key, instruction) in [(old, leave), (new, join)] {
            let Some(instruction) = instruction else { continue };
            let subscription = Subscription { instruction, hash, left_key: &left_key, partition: context.partition };
            let (timestamp, headers) = (change.timestamp, change.headers);
            let record = Record { key: key.as_ref(), value: &subscription.encode(), timestamp, headers };
            self.next.forward(context, record)?;
        }
        Ok(())
    }
}

/// The subscription store. Its keys consist of the foreign key's length, the foreign key and the left key.
struct SubscriptionStore<K, F> {
    rows: KeyValueState<Vec<u8>, Vec<u8>>,
    left_keys: Codec<K>,
    keys: Codec<F>,
}

impl<K, F> Clone for SubscriptionStore<K, F> {
    fn clone(&self) -> Self {
        SubscriptionStore { rows: self.rows.clone(), left_keys: self.left_keys.clone(), keys: self.keys.clone() }
    }
}

impl<K, F> SubscriptionStore<K, F> {
    fn new(graph: &mut Graph, name: &str, left_keys: Codec<K>, keys: Codec<F>) -> SubscriptionStore<K, F> {
        SubscriptionStore { rows: KeyValueState::new(graph, name, crate::datum::by_type::<Vec<u8>>()), left_keys, keys }
    }

    fn prefix(&self, key: &F) -> Vec<u8> {
        let key = encoded(&self.keys, key);
        [&u32::try_from(key.len()).expect("a key is smaller than 4 GiB").to_be_bytes()[..], &key].concat()
    }
}

/// Adds two operators, as in Kafka Streams: one stores subscriptions, and one responds with the current right row.
fn answer_subscriptions<K: Key, F: Datum, B: Datum>(
    graph: &mut Graph,
    above: usize,
    names: &Names,
    subscriptions: &SubscriptionStore<K, F>,
    other: &KTable<F, B>,
) -> usize {
    let (name, kept) = (names.receive.clone(), subscriptions.clone());
    let received = graph.add(&[above], &name.clone(), OperatorProperties::default(), move |writer| {
        writer.processor(&name, &writer.parents(), &[kept.rows.store], move |next| {
            let (kept, next) = (kept.clone(), RecordForwarder::<F, Vec<u8>>::new(next));
            each_record(move |context: &mut Context<'_>, record: Record<'_, F, Vec<u8>>| -> ProcessResult {
                let asked = Subscription::decode(record.value).map_err(Fault::Record)?;
                match record.key {
                    Some(key) => {
                        let row = [&kept.prefix(key)[..], asked.left_key].concat();
                        let leaves = matches!(asked.instruction, Instruction::Leave | Instruction::LeaveAndAnswer);
                        let value = Some(record.value).filter(|_| !leaves);
                        kept.rows.put_with(context, &row, value, record.timestamp, record.headers);
                    }
                    None if asked.instruction != Instruction::Join => {
                        context.drop_record();
                        return Ok(());
                    }
                    None => {}
                }
                next.forward(context, record)
            })
        });
    });
    let (name, left_keys) = (names.join.clone(), subscriptions.left_keys.clone());
    let (view, stores) = (other.table.view(), other.table.stores());
    graph.add(&[received], &name.clone(), OperatorProperties::default(), move |writer| {
        writer.processor(&name, &writer.parents(), &stores, move |next| {
            let (view, left_keys, next) =
                (view.clone(), left_keys.clone(), RecordForwarder::<K, SubscriptionResponse>::new(next));
            each_record(move |context: &mut Context<'_>, record: Record<'_, F, Vec<u8>>| -> ProcessResult {
                let asked = Subscription::decode(record.value).map_err(Fault::Record)?;
                let row = record.key.map(|key| view.get(context, key)).transpose()?.flatten();
                let at = row.as_ref().map_or(record.timestamp, |(_, at)| record.timestamp.max(*at));
                let row = match asked.instruction {
                    Instruction::Leave => return Ok(()),
                    Instruction::JoinAndAnswerIfThere if row.is_none() => return Ok(()),
                    Instruction::LeaveAndAnswer => None,
                    Instruction::Join | Instruction::JoinAndAnswerIfThere => row.as_ref().map(|(row, _)| row),
                };
                let left_key = left_keys.decode(asked.left_key).map_err(Fault::Record)?;
                let answer = SubscriptionResponse::new(asked.hash, row, asked.partition);
                next.forward(context, record.with_key(Some(&left_key)).with_value(&answer).at(at))
            })
        });
    })
}

/// Adds the operator that notifies all subscribers when a right row changes.
fn answer_changes<K: Key, F: Datum, B: Datum>(
    graph: &mut Graph,
    names: &Names,
    subscriptions: &SubscriptionStore<K, F>,
    other: &KTable<F, B>,
) -> usize {
    let (name, kept) = (names.changes.clone(), subscriptions.clone());
    graph.add(&[other.operator], &name.clone(), OperatorProperties::default(), move |writer| {
        let parents = writer.parents();
        let only_latest = writer.is_versioned(&parents[0]);
        writer.processor(&name, &parents, &[kept.rows.store], move |next| {
            let (kept, next) = (kept.clone(), RecordForwarder::<K, SubscriptionResponse>::new(next));
            crate::runtime::context::each_change(
                move |context: &mut Context<'_>, change: Change<'_, F, B>| -> ProcessResult {
                    if only_latest && !change.latest {
                        context.drop_record();
                        return Ok(());
                    }
                    let Change { timestamp, headers, new, .. } = change;
                    for (_, row) in context.rows(kept.rows.store).with_prefix(&kept.prefix(change.key)) {
                        // A stored row starts with its 8-byte timestamp.
                        let asked = Subscription::decode(&row[8..]).map_err(crate::runtime::state::unreadable)?;
                        let left_key =
                            kept.left_keys.decode(asked.left_key).map_err(crate::runtime::state::unreadable)?;
                        let answer = SubscriptionResponse::new(asked.hash, new, asked.partition);
                        next.forward(context, Record { key: Some(&left_key), value: &answer, timestamp, headers })?;
                    }
                    Ok(())
                },
            )
        });
    })
}

/// Creates the sink that sends each response to the subscriber's partition, regardless of the left topic's partitioner.
fn answer_sink<K: 'static>(topic: usize, keys: Codec<K>) -> AnyOperator {
    each_record(move |context: &mut Context<'_>, record: Record<'_, K, SubscriptionResponse>| -> ProcessResult {
        let Record { value, timestamp, headers, .. } = record;
        let envelope = Envelope { topic, partition: Some(value.partition), timestamp, headers };
        let key = record.key.map(|key| |bytes: &mut Vec<u8>| keys.encode(key, bytes));
        context.output.push(envelope, key, Some(|bytes: &mut Vec<u8>| bytes.extend_from_slice(&value.bytes)));
        Ok(())
    })
}

/// Adds the operator that joins a left row with its subscription response.
fn resolve<K: Key, A: Datum, B: Datum, R: Datum>(
    graph: &mut Graph,
    above: usize,
    name: String,
    left: &dyn Upstream<K, A>,
    is_left: bool,
    join: Joiner<A, B, R>,
) -> usize {
    let (view, stores) = (left.view(), left.stores());
    graph.add(&[above], &name.clone(), OperatorProperties::default(), move |writer| {
        writer.processor(&name, &writer.parents(), &stores, move |next| {
            AnyOperator::on_record(Resolver {
                view: view.clone(),
                is_left,
                join: join.clone(),
                next: RecordForwarder::new(next),
            })
        });
    })
}

struct Resolver<K, A, B, R> {
    view: Arc<dyn View<K, A>>,
    is_left: bool,
    join: Joiner<A, B, R>,
    next: RecordForwarder<K, Option<R>>,
}

impl<K: 'static, A: Datum, B: Datum, R: Datum> OnRecord<K, Vec<u8>> for Resolver<K, A, B, R> {
    fn take(&mut self, context: &mut Context<'_>, record: Record<'_, K, Vec<u8>>) -> ProcessResult {
        let damaged = || {
            Fault::Record(DeserializationError(
                "an answer to a subscription is damaged or of another version".to_owned(),
            ))
        };
        let (version, rest) = record.value.split_first().ok_or_else(damaged)?;
        let (asked, right) = match *version {
            0 => rest.split_first_chunk().map(|(hash, right)| (Some(*hash), right)).ok_or_else(damaged)?,
            NO_HASH => (None, rest),
            _ => return Err(damaged()),
        };
        let left: Option<(A, Timestamp)> = record.key.map(|key| self.view.get(context, key)).transpose()?.flatten();
        if left.as_ref().map(|(left, _)| hash_of(left)) != asked {
            // The response is stale: the left row has changed and subscribed again.
            context.drop_record();
            return Ok(());
        }
        let right = (!right.is_empty()).then(|| B::decode(right)).transpose().map_err(Fault::Record)?;
        let joined = left.filter(|_| right.is_some() || self.is_left);
        let joined = joined.and_then(|(left, _)| (self.join)(&left, right.as_ref()));
        self.next.forward(context, record.with_value(&joined))
    }
}
