//! Repartitioning that preserves the time order of the upstream partitions.
//!
//! Each record is written with its *order time* as the timestamp: the stream time of the task that wrote it. Order
//! times never decrease within an upstream partition. Sorting by them therefore keeps the order of each partition and
//! merges the partitions by timestamp, as a task does with the topics that it reads directly.

use crate::datum::{Datum, DeserializationError, Key};
use crate::operators::kstream::KStream;
use crate::record::Record;
use crate::runtime::changelog_format::ChangelogFormat;
use crate::runtime::context::{RecordForwarder, STREAM_TIME, TypeErasedOperator, record_operator};
use crate::runtime::event_time::{Precedence, ReorderBuffer, split_timed_value};
use crate::runtime::graph::{OperatorProperties, StoreKind};
use types::Timestamp;

/// The value of a record in an ordered repartition topic. Encoded as the event time, a byte that is 0 for a null value,
/// and the value.
#[derive(Clone)]
struct TimedValue<T> {
    event_time: Timestamp,
    value: Option<T>,
}

impl<T: Datum> Datum for TimedValue<T> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.event_time.0.to_be_bytes());
        bytes.push(u8::from(self.value.is_some()));
        if let Some(value) = &self.value {
            value.encode(bytes);
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, DeserializationError> {
        let (event_time, value) = split_timed_value(bytes)?;
        Ok(TimedValue {
            event_time,
            value: value.map(T::decode).transpose()?,
        })
    }
}

impl<K: Key, T: Datum> KStream<K, Option<T>> {
    /// Repartitions the events by key through the internal topic `{name}-repartition`, and restores their time order.
    ///
    /// Records wait in the store `{name}-buffer` until every upstream partition has passed their time or has been read
    /// to its end. If the inputs of a join are repartitioned this way, the join receives them merged by record
    /// timestamp, with ties decided by `precedence`. The records of one upstream partition keep their order. Null keys
    /// are treated as in [`KStream::repartition`].
    ///
    /// Requires [`StreamsBuilder::track_event_time`](crate::StreamsBuilder::track_event_time).
    #[must_use]
    pub fn repartition_in_order(
        &self,
        name: &str,
        precedence: Precedence,
    ) -> KStream<K, Option<T>> {
        let repartition_required = true;
        let timed: KStream<K, TimedValue<T>> = self.add_operator(
            "KSTREAM-ORDER-",
            self.keys.clone(),
            repartition_required,
            assign_order_time::<K, T>,
        );
        let topic_name = format!("{name}-repartition");
        let repartitioned = timed.named(&topic_name).repartition();

        let mut graph = self.graph.borrow_mut();
        let topic = graph.register_topic(&topic_name, true);
        let node = format!("{name}-buffer");
        let store = graph.register_store(&node, StoreKind::KeyValue);
        graph.stores[store].changelog_format = ChangelogFormat::Plain;
        graph.reorder_buffers.push(ReorderBuffer {
            topic,
            store,
            precedence,
        });

        let operator = graph.add_processor(
            &[repartitioned.operator_index],
            &node,
            OperatorProperties::default(),
            &[store],
            restore_event_time::<K, T>,
        );
        drop(graph);

        let repartition_required = false;
        KStream::new(
            &self.graph,
            operator,
            node,
            repartitioned.source_node_names.clone(),
            self.keys.clone(),
            repartition_required,
        )
    }
}

/// Creates an operator that moves each record's event time into its value, and uses the order time as its timestamp.
fn assign_order_time<K: Key, T: Datum>(next: &[usize]) -> TypeErasedOperator {
    let next = RecordForwarder::<K, TimedValue<T>>::new(next);

    record_operator(move |context, record: Record<'_, K, Option<T>>| {
        let value = TimedValue {
            event_time: record.timestamp,
            value: record.value.clone(),
        };
        let order_time = Timestamp(context.operator_clocks[STREAM_TIME].max(0));
        next.forward(
            context,
            record.with_value(&value).with_timestamp(order_time),
        )
    })
}

/// Creates an operator that reverses [`assign_order_time`].
fn restore_event_time<K: Key, T: Datum>(next: &[usize]) -> TypeErasedOperator {
    let next = RecordForwarder::<K, Option<T>>::new(next);

    record_operator(move |context, record: Record<'_, K, TimedValue<T>>| {
        let TimedValue { event_time, value } = record.value;
        next.forward(
            context,
            record.with_value(value).with_timestamp(*event_time),
        )
    })
}
