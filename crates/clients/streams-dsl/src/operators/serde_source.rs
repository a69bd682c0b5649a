//! Sources that read their keys or values with a [`Serde`].

use crate::datum::{Datum, Value, default_key_codec};
use crate::error::TaskError;
use crate::operators::builder::StreamsBuilder;
use crate::operators::kstream::KStream;
use crate::record::Record;
use crate::runtime::context::{ProcessResult, RecordForwarder, TaskContext};
use crate::runtime::graph::{OperatorProperties, ROOT_OPERATOR_INDEX};
use crate::runtime::source::{InputRecord, SourceOperator, TimestampExtractor, check_null};
use crate::serde::{RecordPart, Serde, SerdeContext, SerdeError};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Timestamp;

/// A topic that is about to be read. See [`StreamsBuilder::source`].
#[must_use = "call `stream` to read the topic"]
pub struct Source<'b, K, V: Value> {
    builder: &'b StreamsBuilder,
    topic: String,
    key_serde: Option<Arc<dyn Serde<K>>>,
    value_serde: Option<Arc<dyn Serde<V::NonNull>>>,
    extract_time: Option<Box<ExtractTime<V::NonNull>>>,
}

type ExtractTime<T> = dyn Fn(&T, i64) -> i64 + Send + Sync;

impl StreamsBuilder {
    /// Starts to define a source with serdes, like `Consumed` in Kafka Streams. A key or value without a serde is read
    /// as its [`Datum`] encoding. A topology can have only one such source for a topic.
    pub fn source<K: Datum, V: Value>(&self, topic: &str) -> Source<'_, K, V> {
        Source {
            builder: self,
            topic: topic.to_owned(),
            key_serde: None,
            value_serde: None,
            extract_time: None,
        }
    }
}

impl<K: Datum, V: Value> Source<'_, K, V> {
    /// Reads the keys with `serde`. A downstream stateful operator or join then triggers repartitioning, because state
    /// is partitioned by the [`Datum`] encoding of its keys.
    pub fn key_serde(mut self, serde: impl Serde<K>) -> Self {
        self.key_serde = Some(Arc::new(serde));
        self
    }

    /// Reads the values with `serde`.
    pub fn value_serde(mut self, serde: impl Serde<V::NonNull>) -> Self {
        self.value_serde = Some(Arc::new(serde));
        self
    }

    /// Takes the event time from the value, like [`StreamsBuilder::timestamp_extractor`].
    pub fn timestamp_extractor(
        mut self,
        extract: impl Fn(&V::NonNull, i64) -> i64 + Send + Sync + 'static,
    ) -> Self {
        self.extract_time = Some(Box::new(extract));
        self
    }

    /// Reads the topic as a stream. For a table, use an `Option` as the value type, and call [`KStream::to_table`].
    #[must_use]
    pub fn stream(self) -> KStream<K, V> {
        let Source {
            builder,
            topic,
            key_serde,
            value_serde,
            extract_time,
        } = self;
        // State is partitioned by the `Datum` encoding of its keys, which a key serde need not match.
        let repartition_required = key_serde.is_some();

        let extractor =
            extract_time.map(|extract| with_serde(topic.clone(), value_serde.clone(), extract));
        let mut graph = builder.graph.borrow_mut();
        graph.serde_sources.insert(topic.clone(), extractor);

        let factory = move |children: &[usize]| -> Box<dyn SourceOperator> {
            Box::new(SerdeSource::<K, V> {
                key_serde: key_serde.clone(),
                value_serde: value_serde.clone(),
                next: RecordForwarder::new(children),
            })
        };

        let name = graph.generate_name("KSTREAM-SOURCE-");
        let topic = graph.register_topic(&topic, false);

        // Without `source_topic`, this source is never merged with one that has other serdes.
        let properties = OperatorProperties::default();
        let node_name = name.clone();
        let operator =
            graph.add_operator(&[ROOT_OPERATOR_INDEX], &name, properties, move |writer| {
                writer.add_source(&node_name, topic, Box::new(factory));
            });

        KStream::new(
            &builder.graph,
            operator,
            name.clone(),
            BTreeSet::from([name]),
            default_key_codec::<K>(),
            repartition_required,
        )
    }
}

fn with_serde<T: Datum>(
    topic: String,
    serde: Option<Arc<dyn Serde<T>>>,
    extract: Box<ExtractTime<T>>,
) -> TimestampExtractor {
    Arc::new(move |bytes, headers, Timestamp(record_time)| {
        let context = SerdeContext {
            topic: &topic,
            part: RecordPart::Value,
            headers: &mut headers.clone(),
        };
        let value = deserialize(serde.as_deref(), context, Some(bytes))?;
        let value = value.expect("only null is deserialized to null");

        Ok(Timestamp(extract(&value, record_time)))
    })
}

struct SerdeSource<K, V: Value> {
    key_serde: Option<Arc<dyn Serde<K>>>,
    value_serde: Option<Arc<dyn Serde<V::NonNull>>>,
    next: RecordForwarder<K, V>,
}

impl<K: Datum, V: Value> SourceOperator for SerdeSource<K, V> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        incoming: InputRecord<'_>,
    ) -> ProcessResult {
        let mut headers = incoming.headers.clone();

        let key_context = SerdeContext {
            topic: context.topic(),
            part: RecordPart::Key,
            headers: &mut headers,
        };
        let key = deserialize(self.key_serde.as_deref(), key_context, incoming.key)?;

        let value_context = SerdeContext {
            topic: context.topic(),
            part: RecordPart::Value,
            headers: &mut headers,
        };
        let value = deserialize(self.value_serde.as_deref(), value_context, incoming.value)?;
        let value = check_null::<V>(value)?;

        let record = Record {
            key: key.as_ref(),
            value: &value,
            timestamp: incoming.timestamp,
            headers: &headers,
        };
        self.next.forward(context, record)
    }
}

fn deserialize<T: Datum>(
    serde: Option<&dyn Serde<T>>,
    context: SerdeContext<'_>,
    bytes: Option<&[u8]>,
) -> Result<Option<T>, TaskError> {
    let Some(bytes) = bytes else {
        return Ok(None);
    };

    let data = match serde {
        Some(serde) => serde
            .deserialize(context, bytes)
            .map_err(SerdeError::into_read_error)?,
        None => T::decode(bytes).map_err(TaskError::Record)?,
    };

    Ok(Some(data))
}
