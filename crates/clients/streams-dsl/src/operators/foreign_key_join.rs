//! Foreign-key joins of two tables, where each row of the left table references a row of the right table.
//!
//! The two rows may be in different partitions, so the join uses two internal topics. A left row subscribes to its
//! foreign key through the subscription topic. The right row is sent back through the response topic, immediately and
//! then whenever it changes. Each response carries a hash of the left row, and is ignored if that row has changed since
//! it subscribed.

use crate::datum::{Datum, DeserializationError, Key, SharedKeyCodec, Value, encode_datum};
use crate::error::TaskError;
use crate::murmur3::hash128;
use crate::operators::kstream::sink_operator;
use crate::operators::ktable::{KTable, UpstreamTable};
use crate::operators::table_source::{SourceTable, SourceTableStore};
use crate::output::RecordEnvelope;
use crate::record::{Change, Record};
use crate::runtime::context::{
    ChangeOperator, ProcessResult, RecordForwarder, RecordOperator, TaskContext,
    TypeErasedOperator, change_operator, record_operator,
};
use crate::runtime::graph::{OperatorGraph, OperatorProperties};
use crate::runtime::state::{KeyValueState, TableView, decode_error, without_timestamp};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use types::PartitionId;

type Joiner<A, B, R> = Arc<dyn Fn(&A, Option<&B>) -> Option<R> + Send + Sync>;
type ForeignKeyExtractor<K, A, F> = Arc<dyn Fn(&K, &A) -> Option<F> + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum JoinKind {
    Inner,
    Left,
}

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
            JoinKind::Inner,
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
            JoinKind::Left,
            Arc::new(join),
        )
    }

    /// Adds the operators of a foreign-key join in the order in which records pass through them.
    fn build_foreign_key_join<F: Datum, B: Datum, R: Datum>(
        &self,
        other: &KTable<F, B>,
        foreign_key: ForeignKeyExtractor<K, A, F>,
        kind: JoinKind,
        join: Joiner<A, B, R>,
    ) -> KTable<K, R> {
        other.table.require_old_values();
        // A left row needs its old value to unsubscribe from its previous foreign key.
        self.table.require_old_values();

        let mut graph = self.graph.borrow_mut();
        let names = ForeignKeyJoinNames::new(&mut graph, self.explicit_name.as_deref());
        let subscription_topic = graph.register_topic(&names.registration, true);
        let response_topic = graph.register_topic(&names.response, true);

        // Left rows subscribe to their foreign keys, so that topic must be partitioned like the right table.
        let subscription_source = self.add_subscription_sender(
            &mut graph,
            subscription_topic,
            &names,
            other.keys.clone(),
            foreign_key,
            kind,
        );
        let mut right_sources = other.source_node_names.clone();
        right_sources.insert(names.subscription_source.clone());
        graph.copartition_groups.push(right_sources);

        let subscriptions = SubscriptionStore::new(
            &mut graph,
            &names.store,
            self.keys.clone(),
            other.keys.clone(),
        );
        let responders = [
            add_subscription_responder(
                &mut graph,
                subscription_source,
                &names,
                &subscriptions,
                other,
            ),
            add_change_notifier(&mut graph, &names, &subscriptions, other),
        ];

        // Responses are joined with the left rows, so their topic must be partitioned like the left table.
        let response_source =
            add_response_topic(&mut graph, &responders, response_topic, &names, &self.keys);
        let mut left_sources = self.source_node_names.clone();
        left_sources.insert(names.response_source.clone());
        graph.copartition_groups.push(left_sources.clone());

        let resolver = add_response_resolver(
            &mut graph,
            response_source,
            &names.response_resolver,
            &*self.table,
            kind,
            join,
        );
        self.add_result_table(&mut graph, resolver, names, left_sources)
    }

    /// Adds the table that holds the results of a foreign-key join.
    fn add_result_table<R: Datum>(
        &self,
        graph: &mut OperatorGraph,
        resolver: usize,
        names: ForeignKeyJoinNames,
        sources: BTreeSet<String>,
    ) -> KTable<K, R> {
        let rows = KeyValueState::new(graph, &names.result_store, self.keys.clone());
        // The results are never queried, so they are stored only if a downstream operator needs that.
        let table = Rc::new(SourceTable::new(SourceTableStore::Rows(rows), false));

        let properties = OperatorProperties::unversioned();
        let operator = graph.add_operator(&[resolver], &names.result, properties, {
            let name = names.result.clone();
            let table = table.clone();
            move |writer| table.write_node::<Option<R>>(writer, &name, &writer.parent_names())
        });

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
        kind: JoinKind,
    ) -> usize {
        let sender = graph.add_table_processor(self.operator_index, &names.send, &[], {
            let left_key_codec = self.keys.clone();
            let keys = keys.clone();
            move |next, is_versioned| {
                TypeErasedOperator::from_change_operator(SubscriptionSender {
                    left_key_codec: left_key_codec.clone(),
                    keys: keys.clone(),
                    extract_foreign_key: extract_foreign_key.clone(),
                    kind,
                    skip_out_of_order: is_versioned,
                    next: RecordForwarder::new(next),
                })
            }
        });

        let sink_keys = keys.clone();
        let sink = graph.add_sink(&[sender], &names.subscription_sink, topic, move |_| {
            sink_operator::<F, Vec<u8>>(topic, sink_keys.clone())
        });

        let properties = OperatorProperties::default();
        graph.add_typed_source::<F, Vec<u8>>(
            sink,
            &names.subscription_source,
            properties,
            topic,
            keys,
        )
    }
}

/// The names of a foreign-key join's nodes and topics. They are listed in the order in which Kafka Streams generates
/// them, because each generated name contains a sequence number.
struct ForeignKeyJoinNames {
    registration: String,
    send: String,
    subscription_sink: String,
    subscription_source: String,
    store: String,
    subscription_receiver: String,
    join: String,
    change_notifier: String,
    response: String,
    response_sink: String,
    response_source: String,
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
            subscription_sink: name("-subscription-registration-sink", "SINK"),
            subscription_source: name("-subscription-registration-source", "SOURCE"),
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
            response_sink: name("-subscription-response-sink", "SINK"),
            response_source: name("-subscription-response-source", "SOURCE"),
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
const RESPONSE_FORMAT_VERSION: u8 = 0;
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
        let corrupt = || {
            DeserializationError(
                "a foreign-key subscription is corrupt or has an unsupported version".to_owned(),
            )
        };

        let ([version_and_flag, instruction], rest) =
            bytes.split_first_chunk().ok_or_else(corrupt)?;
        if version_and_flag & !NO_HASH_FLAG != SUBSCRIPTION_FORMAT_VERSION {
            return Err(corrupt());
        }

        let instruction = match instruction {
            0 => SubscriptionInstruction::Leave,
            1 => SubscriptionInstruction::UnsubscribeAndRespond,
            2 => SubscriptionInstruction::Join,
            3 => SubscriptionInstruction::SubscribeAndRespondIfPresent,
            _ => return Err(corrupt()),
        };

        let has_hash = version_and_flag & NO_HASH_FLAG == 0;
        let (hash, rest) = if has_hash {
            let (hash, rest) = rest.split_first_chunk().ok_or_else(corrupt)?;
            (Some(*hash), rest)
        } else {
            (None, rest)
        };

        let (left_key, partition) = rest.split_last_chunk().ok_or_else(corrupt)?;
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
            Some(hash) => [&[RESPONSE_FORMAT_VERSION][..], &hash].concat(),
            None => vec![NO_HASH_FLAG],
        };
        if let Some(row) = row {
            row.encode(&mut bytes);
        }
        SubscriptionResponse { bytes, partition }
    }
}

/// The two parts of a [`SubscriptionResponse`] that has been read from the response topic.
struct ReceivedResponse<'a> {
    /// Hash of the left row when it subscribed, or `None` if it was deleted.
    left_hash: Option<[u8; 16]>,
    /// The serialized right row. Empty if there is none.
    right_row: &'a [u8],
}

impl ReceivedResponse<'_> {
    fn decode(bytes: &[u8]) -> Result<ReceivedResponse<'_>, DeserializationError> {
        let corrupt = || {
            DeserializationError(
                "a foreign-key subscription response is corrupt or has an unsupported version"
                    .to_owned(),
            )
        };

        let (version, rest) = bytes.split_first().ok_or_else(corrupt)?;
        match *version {
            RESPONSE_FORMAT_VERSION => {
                let (hash, right_row) = rest.split_first_chunk().ok_or_else(corrupt)?;
                Ok(ReceivedResponse {
                    left_hash: Some(*hash),
                    right_row,
                })
            }
            NO_HASH_FLAG => Ok(ReceivedResponse {
                left_hash: None,
                right_row: rest,
            }),
            _ => Err(corrupt()),
        }
    }
}

fn hash_row(row: &impl Datum) -> [u8; 16] {
    hash128(&encode_datum(row))
}

/// The operator that sends subscription messages when a row of the left table changes. It subscribes the row to its new
/// foreign key and unsubscribes it from the old one.
struct SubscriptionSender<K, A, F> {
    left_key_codec: SharedKeyCodec<K>,
    keys: SharedKeyCodec<F>,
    extract_foreign_key: ForeignKeyExtractor<K, A, F>,
    kind: JoinKind,
    skip_out_of_order: bool,
    next: RecordForwarder<F, Vec<u8>>,
}

impl<K: 'static, A: Datum, F: Datum> ChangeOperator<K, A> for SubscriptionSender<K, A, F> {
    /// Turns a change of a left row into up to two subscription records: one for its old foreign key, then one for its
    /// new one.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, A>,
    ) -> ProcessResult {
        // An out-of-order update of a versioned table does not change its latest row (KIP-914).
        if self.skip_out_of_order && !change.is_latest {
            context.drop_record();
            return Ok(());
        }

        let extract_foreign_key = |row: &A| (self.extract_foreign_key)(change.key, row);
        let old_key = change.old.and_then(extract_foreign_key);
        let new_key = change.new.and_then(extract_foreign_key);

        let (for_old_key, for_new_key) = match self.kind {
            JoinKind::Inner => self.inner_join_instructions(old_key.as_ref(), new_key.as_ref()),
            JoinKind::Left => {
                self.left_join_instructions(change, old_key.as_ref(), new_key.as_ref())
            }
        };

        let has_null_foreign_key = change.new.is_some() && new_key.is_none();
        if self.kind == JoinKind::Inner && has_null_foreign_key {
            context.drop_record();
            context.report_skip(crate::SkipReason::NullKey);
        }

        let hash = change.new.map(hash_row);
        let left_key = self.left_key_codec.encode_to_vec(change.key);
        for (foreign_key, instruction) in [(old_key, for_old_key), (new_key, for_new_key)] {
            let Some(instruction) = instruction else {
                continue;
            };

            let subscription = ForeignKeySubscription {
                instruction,
                hash,
                left_key: &left_key,
                partition: context.partition,
            };
            let record = Record {
                key: foreign_key.as_ref(),
                value: &subscription.encode(),
                timestamp: change.timestamp,
                headers: change.headers,
            };
            self.next.forward(context, record)?;
        }

        Ok(())
    }
}

/// The instructions for a left row's old and new foreign key, in that order.
type Instructions = (
    Option<SubscriptionInstruction>,
    Option<SubscriptionInstruction>,
);

impl<K, A, F> SubscriptionSender<K, A, F> {
    fn inner_join_instructions(&self, old_key: Option<&F>, new_key: Option<&F>) -> Instructions {
        use SubscriptionInstruction::{
            Join, Leave, SubscribeAndRespondIfPresent, UnsubscribeAndRespond,
        };

        match (old_key, new_key) {
            (None, None) => (None, None),
            (Some(_), None) => (Some(UnsubscribeAndRespond), None),
            (Some(_), Some(_)) if self.keys_differ(old_key, new_key) => (Some(Leave), Some(Join)),
            (_, Some(_)) => (None, Some(SubscribeAndRespondIfPresent)),
        }
    }

    fn left_join_instructions(
        &self,
        change: Change<'_, K, A>,
        old_key: Option<&F>,
        new_key: Option<&F>,
    ) -> Instructions {
        use SubscriptionInstruction::{Join, Leave};

        if change.new.is_none() && change.old.is_none() {
            (None, None)
        } else if old_key.is_some() && self.keys_differ(old_key, new_key) {
            (Some(Leave), Some(Join))
        } else {
            (None, Some(Join))
        }
    }

    /// Compares two foreign keys by their serialized bytes.
    fn keys_differ(&self, old_key: Option<&F>, new_key: Option<&F>) -> bool {
        let encode = |key: &F| self.keys.encode_to_vec(key);
        old_key.map(encode) != new_key.map(encode)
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
        let key = self.keys.encode_to_vec(key);
        let length = u32::try_from(key.len()).expect("a key should be smaller than 4 GiB");

        [&length.to_be_bytes()[..], &key].concat()
    }
}

impl<K: Key, F: Datum> SubscriptionStore<K, F> {
    /// Stores or deletes an incoming subscription, and forwards it to the operator that responds.
    fn receive(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, F, Vec<u8>>,
        next: &RecordForwarder<F, Vec<u8>>,
    ) -> ProcessResult {
        let subscription =
            ForeignKeySubscription::decode(record.value).map_err(TaskError::Record)?;

        let Some(foreign_key) = record.key else {
            // A left join needs a response even if the foreign key is null.
            if subscription.instruction == SubscriptionInstruction::Join {
                return next.forward(context, record);
            }
            context.drop_record();
            return Ok(());
        };

        let row = [
            &self.foreign_key_prefix(foreign_key)[..],
            subscription.left_key,
        ]
        .concat();
        let value = match subscription.instruction {
            SubscriptionInstruction::Leave | SubscriptionInstruction::UnsubscribeAndRespond => None,
            SubscriptionInstruction::Join
            | SubscriptionInstruction::SubscribeAndRespondIfPresent => Some(record.value),
        };
        self.rows
            .put_with_headers(context, &row, value, record.timestamp, record.headers);

        next.forward(context, record)
    }

    /// Sends the new value of a right row to every left row that subscribes to it.
    fn notify_subscribers<B: Datum>(
        &self,
        context: &mut TaskContext<'_>,
        change: Change<'_, F, B>,
        next: &RecordForwarder<K, SubscriptionResponse>,
    ) -> ProcessResult {
        let prefix = self.foreign_key_prefix(change.key);

        for (_, row) in context.store_at(self.rows.store).prefix_scan(&prefix) {
            let subscription =
                ForeignKeySubscription::decode(without_timestamp(&row)).map_err(decode_error)?;
            let left_key = self
                .left_key_codec
                .decode(subscription.left_key)
                .map_err(decode_error)?;

            let response =
                SubscriptionResponse::new(subscription.hash, change.new, subscription.partition);
            let record = Record {
                key: Some(&left_key),
                value: &response,
                timestamp: change.timestamp,
                headers: change.headers,
            };
            next.forward(context, record)?;
        }

        Ok(())
    }
}

/// Adds the two operators that handle incoming subscriptions, as in Kafka Streams. The first stores each subscription,
/// and the second responds with the right table's current row.
fn add_subscription_responder<K: Key, F: Datum, B: Datum>(
    graph: &mut OperatorGraph,
    parent: usize,
    names: &ForeignKeyJoinNames,
    subscriptions: &SubscriptionStore<K, F>,
    other: &KTable<F, B>,
) -> usize {
    let store = subscriptions.clone();
    let receiver = graph.add_processor(
        &[parent],
        &names.subscription_receiver,
        OperatorProperties::default(),
        &[subscriptions.rows.store],
        move |next| {
            let store = store.clone();
            let next = RecordForwarder::new(next);
            record_operator(move |context, record: Record<'_, F, Vec<u8>>| {
                store.receive(context, record, &next)
            })
        },
    );

    let left_key_codec = subscriptions.left_key_codec.clone();
    let right_view = other.table.view();
    graph.add_processor(
        &[receiver],
        &names.join,
        OperatorProperties::default(),
        &other.table.store_indexes(),
        move |next| {
            TypeErasedOperator::from_record_operator(SubscriptionResponder {
                right_view: right_view.clone(),
                left_key_codec: left_key_codec.clone(),
                next: RecordForwarder::new(next),
            })
        },
    )
}

/// The operator that responds to a subscription with the right table's current row.
struct SubscriptionResponder<K, F, B> {
    right_view: Arc<dyn TableView<F, B>>,
    left_key_codec: SharedKeyCodec<K>,
    next: RecordForwarder<K, SubscriptionResponse>,
}

impl<K: Key, F: Datum, B: Datum> RecordOperator<F, Vec<u8>> for SubscriptionResponder<K, F, B> {
    /// Responds to a subscription with the current right row, if its instruction asks for a response.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, F, Vec<u8>>,
    ) -> ProcessResult {
        let subscription =
            ForeignKeySubscription::decode(record.value).map_err(TaskError::Record)?;

        let stored = match record.key {
            Some(foreign_key) => self.right_view.get(context, foreign_key)?,
            None => None,
        };
        let (right_row, timestamp) = match &stored {
            Some((row, row_timestamp)) => (Some(row), record.timestamp.max(*row_timestamp)),
            None => (None, record.timestamp),
        };

        let response_row = match subscription.instruction {
            SubscriptionInstruction::Leave => return Ok(()),
            SubscriptionInstruction::SubscribeAndRespondIfPresent if right_row.is_none() => {
                return Ok(());
            }
            SubscriptionInstruction::UnsubscribeAndRespond => None,
            SubscriptionInstruction::Join
            | SubscriptionInstruction::SubscribeAndRespondIfPresent => right_row,
        };

        let left_key = self
            .left_key_codec
            .decode(subscription.left_key)
            .map_err(TaskError::Record)?;
        let response =
            SubscriptionResponse::new(subscription.hash, response_row, subscription.partition);
        let response_record = Record {
            key: Some(&left_key),
            value: &response,
            timestamp,
            headers: record.headers,
        };
        self.next.forward(context, response_record)
    }
}

/// Adds the operator that, when a row of the right table changes, sends the new value to every row of the left table
/// that references it.
fn add_change_notifier<K: Key, F: Datum, B: Datum>(
    graph: &mut OperatorGraph,
    names: &ForeignKeyJoinNames,
    subscriptions: &SubscriptionStore<K, F>,
    other: &KTable<F, B>,
) -> usize {
    let store = subscriptions.clone();
    let factory = move |next: &[usize], is_versioned: bool| {
        let store = store.clone();
        let next = RecordForwarder::new(next);
        change_operator(move |context, change: Change<'_, F, B>| {
            // An out-of-order update of a versioned table does not change its latest row (KIP-914).
            if is_versioned && !change.is_latest {
                context.drop_record();
                return Ok(());
            }
            store.notify_subscribers(context, change, &next)
        })
    };

    let stores = [subscriptions.rows.store];
    graph.add_table_processor(
        other.operator_index,
        &names.change_notifier,
        &stores,
        factory,
    )
}

/// Adds the sink and source nodes of the response topic. Returns the index of the source operator.
fn add_response_topic<K: Key>(
    graph: &mut OperatorGraph,
    parents: &[usize],
    topic: usize,
    names: &ForeignKeyJoinNames,
    keys: &SharedKeyCodec<K>,
) -> usize {
    let sink_keys = keys.clone();
    let sink = graph.add_sink(parents, &names.response_sink, topic, move |_| {
        response_sink(topic, sink_keys.clone())
    });

    let properties = OperatorProperties::default();
    graph.add_typed_source::<K, Vec<u8>>(
        sink,
        &names.response_source,
        properties,
        topic,
        keys.clone(),
    )
}

/// Creates the sink for the response topic. It writes each response to the partition recorded in the subscription, so
/// the response reaches the left row however the left topic is partitioned.
fn response_sink<K: 'static>(topic: usize, keys: SharedKeyCodec<K>) -> TypeErasedOperator {
    record_operator(
        move |context, record: Record<'_, K, SubscriptionResponse>| {
            let response = record.value;
            let envelope = RecordEnvelope {
                topic,
                partition: Some(response.partition),
                timestamp: record.timestamp,
                headers: record.headers,
            };

            let write_key = record
                .key
                .map(|key| |bytes: &mut Vec<u8>| keys.encode(key, bytes));
            let write_value = |bytes: &mut Vec<u8>| bytes.extend_from_slice(&response.bytes);
            context.output.push(envelope, write_key, Some(write_value));

            Ok(())
        },
    )
}

/// Adds the last operator of a foreign-key join. It combines a row of the left table with the row of the right table
/// that arrived on the response topic.
fn add_response_resolver<K: Key, A: Datum, B: Datum, R: Datum>(
    graph: &mut OperatorGraph,
    parent: usize,
    name: &str,
    left: &dyn UpstreamTable<K, A>,
    kind: JoinKind,
    join: Joiner<A, B, R>,
) -> usize {
    let view = left.view();
    let stores = left.store_indexes();
    let properties = OperatorProperties::default();

    graph.add_processor(&[parent], name, properties, &stores, move |next| {
        TypeErasedOperator::from_record_operator(ResponseResolver {
            view: view.clone(),
            kind,
            join: join.clone(),
            next: RecordForwarder::new(next),
        })
    })
}

struct ResponseResolver<K, A, B, R> {
    view: Arc<dyn TableView<K, A>>,
    kind: JoinKind,
    join: Joiner<A, B, R>,
    next: RecordForwarder<K, Option<R>>,
}

impl<K: 'static, A: Datum, B: Datum, R: Datum> RecordOperator<K, Vec<u8>>
    for ResponseResolver<K, A, B, R>
{
    /// Joins a response with the current left row, and forwards the result or a tombstone. Drops a stale response.
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, Vec<u8>>,
    ) -> ProcessResult {
        let response = ReceivedResponse::decode(record.value).map_err(TaskError::Record)?;
        let left_row = match record.key {
            Some(key) => self.view.get(context, key)?.map(|(row, _)| row),
            None => None,
        };

        if left_row.as_ref().map(hash_row) != response.left_hash {
            // The response is stale: the left row has changed and subscribed again.
            context.drop_record();
            return Ok(());
        }

        // The response format has no null marker: a missing right row is encoded as no bytes.
        let right_row = if response.right_row.is_empty() {
            None
        } else {
            Some(B::decode(response.right_row).map_err(TaskError::Record)?)
        };

        let has_result = right_row.is_some() || self.kind == JoinKind::Left;
        let joined = match left_row {
            Some(left_row) if has_result => (self.join)(&left_row, right_row.as_ref()),
            _ => None,
        };
        self.next.forward(context, record.with_value(&joined))
    }
}
