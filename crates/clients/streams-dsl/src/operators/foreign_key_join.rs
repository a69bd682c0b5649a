//! Foreign-key joins of two tables, where each row of the left table references a row of the right table.
//!
//! The two rows may be in different partitions, so the join uses two internal topics. A left row subscribes to its
//! foreign key through the subscription topic. The right row is sent back through the response topic, immediately and
//! then whenever it changes. Each response carries a hash of the left row, and is ignored if that row has changed since
//! it subscribed.

use crate::datum::{Datum, DeserializationError, Key, SharedKeyCodec, Value};
use crate::error::TaskError;
use crate::murmur3::hash128;
use crate::operators::kstream::sink_operator;
use crate::operators::ktable::{KTable, UpstreamTable};
use crate::operators::table_source::{SourceTable, SourceTableStore};
use crate::output::RecordEnvelope;
use crate::record::{Change, Record};
use crate::runtime::context::{
    ChangeOperator, ProcessResult, RecordForwarder, RecordOperator, TaskContext,
    TypeErasedOperator, record_operator,
};
use crate::runtime::graph::{OperatorGraph, OperatorProperties};
use crate::runtime::source::TypedSource;
use crate::runtime::state::{KeyValueState, TableView};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use types::{PartitionId, Timestamp};

type Joiner<A, B, R> = Arc<dyn Fn(&A, Option<&B>) -> Option<R> + Send + Sync>;
type ForeignKeyExtractor<K, A, F> = Arc<dyn Fn(&K, &A) -> Option<F> + Send + Sync>;

impl<K: Key, A: Datum> KTable<K, A> {
    /// Joins each row with a row of `other`. `foreign_key` returns the key to look up in `other`. Rows without a match
    /// are omitted.
    #[must_use]
    pub fn join_foreign_key<F: Datum, S: Value<NonNull = F>, B: Datum, R: Value>(
        &self,
        other: &KTable<F, B>,
        foreign_key: impl Fn(&K, &A) -> S + Send + Sync + 'static,
        join: impl Fn(&A, &B) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::NonNull> {
        let join = move |a: &A, b: Option<&B>| join(a, b?).into_non_null();
        self.build_foreign_key_join(
            other,
            Arc::new(move |key, row| foreign_key(key, row).into_non_null()),
            false,
            Arc::new(join),
        )
    }

    /// Joins each row with a row of `other`, or with `None` if there is no match. `foreign_key` returns the key to look
    /// up in `other`.
    #[must_use]
    pub fn left_join_foreign_key<F: Datum, S: Value<NonNull = F>, B: Datum, R: Value>(
        &self,
        other: &KTable<F, B>,
        foreign_key: impl Fn(&K, &A) -> S + Send + Sync + 'static,
        join: impl Fn(&A, Option<&B>) -> R + Send + Sync + 'static,
    ) -> KTable<K, R::NonNull> {
        let join = move |a: &A, b: Option<&B>| join(a, b).into_non_null();
        self.build_foreign_key_join(
            other,
            Arc::new(move |key, row| foreign_key(key, row).into_non_null()),
            true,
            Arc::new(join),
        )
    }

    fn build_foreign_key_join<F: Datum, B: Datum, R: Datum>(
        &self,
        other: &KTable<F, B>,
        foreign_key: ForeignKeyExtractor<K, A, F>,
        is_left: bool,
        join: Joiner<A, B, R>,
    ) -> KTable<K, R> {
        other.table.enable_old_values(true);
        self.table.enable_old_values(true);
        let mut graph = self.graph.borrow_mut();
        let names = ForeignKeyJoinNames::new(&mut graph, self.explicit_name.as_deref());
        let subscription_topic = graph.register_topic(&names.registration, true);
        let back = graph.register_topic(&names.response, true);
        let subscription = self.add_subscription_sender(
            &mut graph,
            subscription_topic,
            &names,
            other.keys.clone(),
            foreign_key,
            is_left,
        );
        graph
            .copartition_groups
            .push(&other.source_node_names | &BTreeSet::from([names.subscription_nodes.1.clone()]));
        let subscriptions = SubscriptionStore::new(
            &mut graph,
            &names.store,
            self.keys.clone(),
            other.keys.clone(),
        );
        let responses = [
            add_subscription_responder(&mut graph, subscription, &names, &subscriptions, other),
            add_change_notifier(&mut graph, &names, &subscriptions, other),
        ];
        let keys = self.keys.clone();
        let sink_name = names.response_nodes.0.clone();
        let sent = graph.add_operator(
            &responses,
            &sink_name.clone(),
            OperatorProperties::default(),
            move |writer| {
                writer.add_sink(&sink_name, &writer.parent_names(), back, move |_| {
                    response_sink(back, keys.clone())
                });
            },
        );
        let (keys, source) = (self.keys.clone(), names.response_nodes.1.clone());
        let received = graph.add_operator(
            &[sent],
            &source.clone(),
            OperatorProperties::default(),
            move |writer| {
                let factory = move |next: &[usize]| {
                    Box::new(TypedSource::<K, Vec<u8>>::new(keys.clone(), next)) as Box<_>
                };
                writer.add_source(&source, back, Box::new(factory));
            },
        );
        let sources = &self.source_node_names | &BTreeSet::from([names.response_nodes.1]);
        graph.copartition_groups.push(sources.clone());
        let resolved = add_response_resolver(
            &mut graph,
            received,
            names.response_resolver,
            &*self.table,
            is_left,
            join,
        );
        let rows = KeyValueState::new(&mut graph, &names.result_store, self.keys.clone());
        let table = Rc::new(SourceTable::new(SourceTableStore::Rows(rows), false));
        let traits = OperatorProperties {
            is_versioned: Some(false),
            ..OperatorProperties::default()
        };
        let operator = graph.add_operator(&[resolved], &names.result, traits, {
            let (name, table) = (names.result.clone(), table.clone());
            move |writer| table.write_node::<Option<R>>(writer, &name, &writer.parent_names())
        });
        drop(graph);
        KTable::new(
            &self.graph,
            operator,
            names.result,
            sources,
            self.keys.clone(),
            table,
        )
    }

    /// Adds the first half of a foreign-key join. For each row of the left table, these operators write a record to the
    /// subscription topic that asks for the matching row of the right table. Also adds the source node that reads that
    /// topic.
    fn add_subscription_sender<F: Datum>(
        &self,
        graph: &mut OperatorGraph,
        topic: usize,
        names: &ForeignKeyJoinNames,
        keys: SharedKeyCodec<F>,
        extract_foreign_key: ForeignKeyExtractor<K, A, F>,
        is_left_join: bool,
    ) -> usize {
        let (name, left_key_codec, send_keys) =
            (names.send.clone(), self.keys.clone(), keys.clone());
        let sent = graph.add_operator(
            &[self.operator_index],
            &name.clone(),
            OperatorProperties::default(),
            move |writer| {
                let parents = writer.parent_names();
                let skip_out_of_order = writer.is_versioned(&parents[0]);
                writer.add_processor(&name, &parents, &[], move |next| {
                    let (left_key_codec, keys, extract_foreign_key) = (
                        left_key_codec.clone(),
                        send_keys.clone(),
                        extract_foreign_key.clone(),
                    );
                    TypeErasedOperator::from_change_operator(SubscriptionSender {
                        left_key_codec,
                        keys,
                        extract_foreign_key,
                        is_left_join,
                        skip_out_of_order,
                        next: RecordForwarder::new(next),
                    })
                });
            },
        );
        let (sink_name, source) = names.subscription_nodes.clone();
        let sink_keys = keys.clone();
        let written = graph.add_operator(
            &[sent],
            &sink_name.clone(),
            OperatorProperties::default(),
            move |writer| {
                writer.add_sink(&sink_name, &writer.parent_names(), topic, move |_| {
                    sink_operator::<F, Vec<u8>>(topic, sink_keys.clone())
                });
            },
        );
        graph.add_operator(
            &[written],
            &source.clone(),
            OperatorProperties::default(),
            move |writer| {
                let factory = move |next: &[usize]| {
                    Box::new(TypedSource::<F, Vec<u8>>::new(keys.clone(), next)) as Box<_>
                };
                writer.add_source(&source, topic, Box::new(factory));
            },
        )
    }
}

/// The names of a foreign-key join's nodes and topics. They are listed in the order in which Kafka Streams generates
/// them, because each generated name contains a sequence number.
struct ForeignKeyJoinNames {
    registration: String,
    send: String,
    /// Sink and source nodes of the subscription topic.
    subscription_nodes: (String, String),
    store: String,
    subscription_receiver: String,
    join: String,
    change_notifier: String,
    response: String,
    /// Sink and source nodes of the response topic.
    response_nodes: (String, String),
    response_resolver: String,
    result: String,
    result_store: String,
}

impl ForeignKeyJoinNames {
    fn new(graph: &mut OperatorGraph, explicit_name: Option<&str>) -> ForeignKeyJoinNames {
        let mut name = |suffix: &str, prefix: &str| {
            graph.name_with_suffix(explicit_name, suffix, &format!("KTABLE-{prefix}-"))
        };
        ForeignKeyJoinNames {
            registration: name(
                "-subscription-registration",
                "FK-JOIN-SUBSCRIPTION-REGISTRATION",
            ) + "-topic",
            send: name(
                "-subscription-registration-processor",
                "FK-JOIN-SUBSCRIPTION-REGISTRATION",
            ),
            subscription_nodes: (
                name("-subscription-registration-sink", "SINK"),
                name("-subscription-registration-source", "SOURCE"),
            ),
            store: name("-subscription-store", "FK-JOIN-SUBSCRIPTION-STATE-STORE"),
            subscription_receiver: name("-subscription-receive", "FK-JOIN-SUBSCRIPTION-PROCESSOR"),
            join: name(
                "-subscription-join-foreign",
                "FK-JOIN-SUBSCRIPTION-PROCESSOR",
            ),
            change_notifier: name(
                "-foreign-join-subscription",
                "FK-JOIN-SUBSCRIPTION-PROCESSOR",
            ),
            response: name("-subscription-response", "FK-JOIN-SUBSCRIPTION-RESPONSE") + "-topic",
            response_nodes: (
                name("-subscription-response-sink", "SINK"),
                name("-subscription-response-source", "SOURCE"),
            ),
            response_resolver: name(
                "-subscription-response-resolver",
                "FK-JOIN-SUBSCRIPTION-RESPONSE-RESOLVER-PROCESSOR",
            ),
            result: name("-result", "FK-JOIN-OUTPUT"),
            result_store: graph.generate_name("KTABLE-FK-JOIN-OUTPUT-STATE-STORE-"),
        }
    }
}

/// The action that a subscription requests. The codes match Kafka Streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubscriptionInstruction {
    Leave = 0,
    UnsubscribeAndRespond = 1,
    Join = 2,
    SubscribeAndRespondIfPresent = 3,
}

/// A message in which a row of the left table subscribes to the row of the right table that it references. The encoding
/// matches Kafka Streams: a version, an instruction, and the left row's hash, key and partition.
struct ForeignKeySubscription<'a> {
    instruction: SubscriptionInstruction,
    /// Hash of the left row, or `None` if it was deleted.
    hash: Option<[u8; 16]>,
    left_key: &'a [u8],
    partition: PartitionId,
}

const SUBSCRIPTION_FORMAT_VERSION: u8 = 1;
/// Flag in the version byte, set when there is no hash.
const NO_HASH_FLAG: u8 = 0x80;

impl ForeignKeySubscription<'_> {
    fn encode(&self) -> Vec<u8> {
        let version = if self.hash.is_some() {
            SUBSCRIPTION_FORMAT_VERSION
        } else {
            SUBSCRIPTION_FORMAT_VERSION | NO_HASH_FLAG
        };
        let hash = self.hash.as_ref().map_or(&[][..], |hash| hash);
        [
            &[version, self.instruction as u8],
            hash,
            self.left_key,
            &self.partition.0.to_be_bytes(),
        ]
        .concat()
    }

    fn decode(bytes: &[u8]) -> Result<ForeignKeySubscription<'_>, DeserializationError> {
        let damaged = || {
            DeserializationError(
                "a foreign-key subscription is corrupt or has an unsupported version".to_owned(),
            )
        };
        let ([version, instruction], rest) = bytes.split_first_chunk().ok_or_else(damaged)?;
        let instruction = match (version & !NO_HASH_FLAG, instruction) {
            (SUBSCRIPTION_FORMAT_VERSION, 0) => SubscriptionInstruction::Leave,
            (SUBSCRIPTION_FORMAT_VERSION, 1) => SubscriptionInstruction::UnsubscribeAndRespond,
            (SUBSCRIPTION_FORMAT_VERSION, 2) => SubscriptionInstruction::Join,
            (SUBSCRIPTION_FORMAT_VERSION, 3) => {
                SubscriptionInstruction::SubscribeAndRespondIfPresent
            }
            _ => return Err(damaged()),
        };
        let (hash, rest) = match version & NO_HASH_FLAG {
            0 => rest
                .split_first_chunk()
                .map(|(hash, rest)| (Some(*hash), rest))
                .ok_or_else(damaged)?,
            _ => (None, rest),
        };
        let (left_key, partition) = rest.split_last_chunk().ok_or_else(damaged)?;
        let partition = PartitionId(i32::from_be_bytes(*partition));
        Ok(ForeignKeySubscription {
            instruction,
            hash,
            left_key,
            partition,
        })
    }
}

/// A subscription response in the Kafka Streams format, and its destination partition.
struct SubscriptionResponse {
    bytes: Vec<u8>,
    partition: PartitionId,
}

impl SubscriptionResponse {
    fn new<B: Datum>(
        hash: Option<[u8; 16]>,
        row: Option<&B>,
        partition: PartitionId,
    ) -> SubscriptionResponse {
        let mut bytes = match hash {
            Some(hash) => [&[0][..], &hash].concat(),
            None => vec![NO_HASH_FLAG],
        };
        if let Some(row) = row {
            row.encode(&mut bytes);
        }
        SubscriptionResponse { bytes, partition }
    }
}

fn encode_key<T>(keys: &SharedKeyCodec<T>, key: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    keys.encode(key, &mut bytes);
    bytes
}

fn hash_row(row: &impl Datum) -> [u8; 16] {
    let mut bytes = Vec::new();
    row.encode(&mut bytes);
    hash128(&bytes)
}

/// The operator that sends subscription messages when a row of the left table changes. It subscribes the row to its new
/// foreign key and unsubscribes it from the old one.
struct SubscriptionSender<K, A, F> {
    left_key_codec: SharedKeyCodec<K>,
    keys: SharedKeyCodec<F>,
    extract_foreign_key: ForeignKeyExtractor<K, A, F>,
    is_left_join: bool,
    skip_out_of_order: bool,
    next: RecordForwarder<F, Vec<u8>>,
}

impl<K: 'static, A: Datum, F: Datum> ChangeOperator<K, A> for SubscriptionSender<K, A, F> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, A>,
    ) -> ProcessResult {
        if self.skip_out_of_order && !change.is_latest {
            context.drop_record();
            return Ok(());
        }
        let key_of =
            |row: Option<&A>| row.and_then(|row| (self.extract_foreign_key)(change.key, row));
        let (old, new) = (key_of(change.old), key_of(change.new));
        let has_moved = || {
            old.as_ref().map(|old| encode_key(&self.keys, old))
                != new.as_ref().map(|new| encode_key(&self.keys, new))
        };
        let (leave, join) = match (&old, &new) {
            _ if self.is_left_join && change.new.is_none() && change.old.is_none() => (None, None),
            (Some(_), _) if self.is_left_join && has_moved() => (
                Some(SubscriptionInstruction::Leave),
                Some(SubscriptionInstruction::Join),
            ),
            _ if self.is_left_join => (None, Some(SubscriptionInstruction::Join)),
            (Some(_), None) => (Some(SubscriptionInstruction::UnsubscribeAndRespond), None),
            (None, None) => (None, None),
            (Some(_), Some(_)) if has_moved() => (
                Some(SubscriptionInstruction::Leave),
                Some(SubscriptionInstruction::Join),
            ),
            (_, Some(_)) => (
                None,
                Some(SubscriptionInstruction::SubscribeAndRespondIfPresent),
            ),
        };
        if !self.is_left_join && change.new.is_some() && new.is_none() {
            context.drop_record();
            context.report_skip(crate::SkipReason::NullKey);
        }
        let (hash, left_key) = (
            change.new.map(hash_row),
            encode_key(&self.left_key_codec, change.key),
        );
        for (key, instruction) in [(old, leave), (new, join)] {
            let Some(instruction) = instruction else {
                continue;
            };
            let subscription = ForeignKeySubscription {
                instruction,
                hash,
                left_key: &left_key,
                partition: context.partition,
            };
            let (timestamp, headers) = (change.timestamp, change.headers);
            let record = Record {
                key: key.as_ref(),
                value: &subscription.encode(),
                timestamp,
                headers,
            };
            self.next.forward(context, record)?;
        }
        Ok(())
    }
}

/// The store that records which rows of the left table reference each foreign key. A store key consists of the foreign
/// key's length, the foreign key and the left row's key.
struct SubscriptionStore<K, F> {
    rows: KeyValueState<Vec<u8>, Vec<u8>>,
    left_key_codec: SharedKeyCodec<K>,
    keys: SharedKeyCodec<F>,
}

impl<K, F> Clone for SubscriptionStore<K, F> {
    fn clone(&self) -> Self {
        SubscriptionStore {
            rows: self.rows.clone(),
            left_key_codec: self.left_key_codec.clone(),
            keys: self.keys.clone(),
        }
    }
}

impl<K, F> SubscriptionStore<K, F> {
    fn new(
        graph: &mut OperatorGraph,
        name: &str,
        left_key_codec: SharedKeyCodec<K>,
        keys: SharedKeyCodec<F>,
    ) -> SubscriptionStore<K, F> {
        SubscriptionStore {
            rows: KeyValueState::new(graph, name, crate::datum::default_key_codec::<Vec<u8>>()),
            left_key_codec,
            keys,
        }
    }

    fn foreign_key_prefix(&self, key: &F) -> Vec<u8> {
        let key = encode_key(&self.keys, key);
        [
            &u32::try_from(key.len())
                .expect("a key should be smaller than 4 GiB")
                .to_be_bytes()[..],
            &key,
        ]
        .concat()
    }
}

/// Adds the two operators that handle incoming subscriptions, as in Kafka Streams. The first stores each subscription,
/// and the second responds with the right table's current row.
fn add_subscription_responder<K: Key, F: Datum, B: Datum>(
    graph: &mut OperatorGraph,
    above: usize,
    names: &ForeignKeyJoinNames,
    subscriptions: &SubscriptionStore<K, F>,
    other: &KTable<F, B>,
) -> usize {
    let (name, store) = (names.subscription_receiver.clone(), subscriptions.clone());
    let received = graph.add_operator(
        &[above],
        &name.clone(),
        OperatorProperties::default(),
        move |writer| {
            writer.add_processor(
                &name,
                &writer.parent_names(),
                &[store.rows.store],
                move |next| {
                    let (store, next) = (store.clone(), RecordForwarder::<F, Vec<u8>>::new(next));
                    record_operator(
                        move |context: &mut TaskContext<'_>,
                              record: Record<'_, F, Vec<u8>>|
                              -> ProcessResult {
                            let subscription = ForeignKeySubscription::decode(record.value)
                                .map_err(TaskError::Record)?;
                            match record.key {
                                Some(key) => {
                                    let row =
                                        [&store.foreign_key_prefix(key)[..], subscription.left_key]
                                            .concat();
                                    let leaves = matches!(
                                        subscription.instruction,
                                        SubscriptionInstruction::Leave
                                            | SubscriptionInstruction::UnsubscribeAndRespond
                                    );
                                    let value = Some(record.value).filter(|_| !leaves);
                                    store.rows.put_with_headers(
                                        context,
                                        &row,
                                        value,
                                        record.timestamp,
                                        record.headers,
                                    );
                                }
                                None if subscription.instruction
                                    != SubscriptionInstruction::Join =>
                                {
                                    context.drop_record();
                                    return Ok(());
                                }
                                None => {}
                            }
                            next.forward(context, record)
                        },
                    )
                },
            );
        },
    );
    let (name, left_keys) = (names.join.clone(), subscriptions.left_key_codec.clone());
    let (view, stores) = (other.table.view(), other.table.store_indexes());
    graph.add_operator(
        &[received],
        &name.clone(),
        OperatorProperties::default(),
        move |writer| {
            writer.add_processor(&name, &writer.parent_names(), &stores, move |next| {
                let (view, left_keys, next) = (
                    view.clone(),
                    left_keys.clone(),
                    RecordForwarder::<K, SubscriptionResponse>::new(next),
                );
                record_operator(
                    move |context: &mut TaskContext<'_>,
                          record: Record<'_, F, Vec<u8>>|
                          -> ProcessResult {
                        let subscription = ForeignKeySubscription::decode(record.value)
                            .map_err(TaskError::Record)?;
                        let row = record
                            .key
                            .map(|key| view.get(context, key))
                            .transpose()?
                            .flatten();
                        let at = row
                            .as_ref()
                            .map_or(record.timestamp, |(_, at)| record.timestamp.max(*at));
                        let row = match subscription.instruction {
                            SubscriptionInstruction::Leave => return Ok(()),
                            SubscriptionInstruction::SubscribeAndRespondIfPresent
                                if row.is_none() =>
                            {
                                return Ok(());
                            }
                            SubscriptionInstruction::UnsubscribeAndRespond => None,
                            SubscriptionInstruction::Join
                            | SubscriptionInstruction::SubscribeAndRespondIfPresent => {
                                row.as_ref().map(|(row, _)| row)
                            }
                        };
                        let left_key = left_keys
                            .decode(subscription.left_key)
                            .map_err(TaskError::Record)?;
                        let response = SubscriptionResponse::new(
                            subscription.hash,
                            row,
                            subscription.partition,
                        );
                        next.forward(
                            context,
                            record
                                .with_key(Some(&left_key))
                                .with_value(&response)
                                .with_timestamp(at),
                        )
                    },
                )
            });
        },
    )
}

/// Adds the operator that, when a row of the right table changes, sends the new value to every row of the left table
/// that references it.
fn add_change_notifier<K: Key, F: Datum, B: Datum>(
    graph: &mut OperatorGraph,
    names: &ForeignKeyJoinNames,
    subscriptions: &SubscriptionStore<K, F>,
    other: &KTable<F, B>,
) -> usize {
    let (name, store) = (names.change_notifier.clone(), subscriptions.clone());
    graph.add_operator(
        &[other.operator_index],
        &name.clone(),
        OperatorProperties::default(),
        move |writer| {
            let parents = writer.parent_names();
            let only_latest = writer.is_versioned(&parents[0]);
            writer.add_processor(&name, &parents, &[store.rows.store], move |next| {
                let (store, next) = (
                    store.clone(),
                    RecordForwarder::<K, SubscriptionResponse>::new(next),
                );
                crate::runtime::context::change_operator(
                    move |context: &mut TaskContext<'_>,
                          change: Change<'_, F, B>|
                          -> ProcessResult {
                        if only_latest && !change.is_latest {
                            context.drop_record();
                            return Ok(());
                        }
                        let Change {
                            timestamp,
                            headers,
                            new,
                            ..
                        } = change;
                        for (_, row) in context
                            .store_at(store.rows.store)
                            .prefix_scan(&store.foreign_key_prefix(change.key))
                        {
                            // A stored row starts with its 8-byte timestamp.
                            let subscription = ForeignKeySubscription::decode(&row[8..])
                                .map_err(crate::runtime::state::decode_error)?;
                            let left_key = store
                                .left_key_codec
                                .decode(subscription.left_key)
                                .map_err(crate::runtime::state::decode_error)?;
                            let response = SubscriptionResponse::new(
                                subscription.hash,
                                new,
                                subscription.partition,
                            );
                            next.forward(
                                context,
                                Record {
                                    key: Some(&left_key),
                                    value: &response,
                                    timestamp,
                                    headers,
                                },
                            )?;
                        }
                        Ok(())
                    },
                )
            });
        },
    )
}

/// Creates the sink for the response topic. It writes each response to the partition recorded in the subscription, so
/// the response reaches the left row however the left topic is partitioned.
fn response_sink<K: 'static>(topic: usize, keys: SharedKeyCodec<K>) -> TypeErasedOperator {
    record_operator(
        move |context: &mut TaskContext<'_>,
              record: Record<'_, K, SubscriptionResponse>|
              -> ProcessResult {
            let Record {
                value,
                timestamp,
                headers,
                ..
            } = record;
            let envelope = RecordEnvelope {
                topic,
                partition: Some(value.partition),
                timestamp,
                headers,
            };
            let key = record
                .key
                .map(|key| |bytes: &mut Vec<u8>| keys.encode(key, bytes));
            context.output.push(
                envelope,
                key,
                Some(|bytes: &mut Vec<u8>| bytes.extend_from_slice(&value.bytes)),
            );
            Ok(())
        },
    )
}

/// Adds the last operator of a foreign-key join. It combines a row of the left table with the row of the right table
/// that arrived on the response topic.
fn add_response_resolver<K: Key, A: Datum, B: Datum, R: Datum>(
    graph: &mut OperatorGraph,
    above: usize,
    name: String,
    left: &dyn UpstreamTable<K, A>,
    is_left_join: bool,
    join: Joiner<A, B, R>,
) -> usize {
    let (view, stores) = (left.view(), left.store_indexes());
    graph.add_operator(
        &[above],
        &name.clone(),
        OperatorProperties::default(),
        move |writer| {
            writer.add_processor(&name, &writer.parent_names(), &stores, move |next| {
                TypeErasedOperator::from_record_operator(ResponseResolver {
                    view: view.clone(),
                    is_left_join,
                    join: join.clone(),
                    next: RecordForwarder::new(next),
                })
            });
        },
    )
}

struct ResponseResolver<K, A, B, R> {
    view: Arc<dyn TableView<K, A>>,
    is_left_join: bool,
    join: Joiner<A, B, R>,
    next: RecordForwarder<K, Option<R>>,
}

impl<K: 'static, A: Datum, B: Datum, R: Datum> RecordOperator<K, Vec<u8>>
    for ResponseResolver<K, A, B, R>
{
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, Vec<u8>>,
    ) -> ProcessResult {
        let damaged = || {
            TaskError::Record(DeserializationError(
                "a foreign-key subscription response is corrupt or has an unsupported version"
                    .to_owned(),
            ))
        };
        let (version, rest) = record.value.split_first().ok_or_else(damaged)?;
        let (subscription, right) = match *version {
            0 => rest
                .split_first_chunk()
                .map(|(hash, right)| (Some(*hash), right))
                .ok_or_else(damaged)?,
            NO_HASH_FLAG => (None, rest),
            _ => return Err(damaged()),
        };
        let left: Option<(A, Timestamp)> = record
            .key
            .map(|key| self.view.get(context, key))
            .transpose()?
            .flatten();
        if left.as_ref().map(|(left, _)| hash_row(left)) != subscription {
            // The response is stale: the left row has changed and subscribed again.
            context.drop_record();
            return Ok(());
        }
        let right = (!right.is_empty())
            .then(|| B::decode(right))
            .transpose()
            .map_err(TaskError::Record)?;
        let joined = left.filter(|_| right.is_some() || self.is_left_join);
        let joined = joined.and_then(|(left, _)| (self.join)(&left, right.as_ref()));
        self.next.forward(context, record.with_value(&joined))
    }
}
