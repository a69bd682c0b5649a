//! Sinks with serdes, a custom partitioner, or a topic that depends on the record.
//!
//! A task cannot look up a topic's partition count. The sink therefore leaves the partitioner's call in the output,
//! with a copy of the record, and [`Task::route_output`](crate::Task::route_output) makes the call later.

use crate::datum::{Datum, Key, SharedKeyCodec, Value};
use crate::error::TaskError;
use crate::operators::kstream::KStream;
use crate::output::{DYNAMIC_TOPIC, DeferredPartitioner, RecordEnvelope};
use crate::record::{Headers, Record};
use crate::runtime::context::{ProcessResult, TaskContext, record_operator};
use crate::serde::{RecordPart, Serde, SerdeContext, SerdeError};
use std::sync::Arc;

/// Kafka's limit on the length of a topic name.
const TOPIC_NAME_BYTES_MAX: usize = 249;

type Partitioner<K, V> = dyn Fn(&str, Option<&K>, &V, i32) -> Option<i32> + Send + Sync;
type TopicExtractor<K, V> = dyn Fn(Record<'_, K, V>) -> String + Send + Sync;

/// A stream that is about to be written. See [`KStream::sink`].
#[must_use = "call `to` or `to_dynamic` to write the stream"]
pub struct Sink<K, V: Value> {
    stream: KStream<K, V>,
    key_serde: Option<Box<dyn Serde<K>>>,
    value_serde: Option<Box<dyn Serde<V::NonNull>>>,
    partitioner: Option<Arc<Partitioner<K, V>>>,
}

impl<K: Key, V: Value> KStream<K, V> {
    /// Starts to define a sink with more options than [`KStream::to`], like `Produced` in Kafka Streams.
    ///
    /// # Examples
    ///
    /// Write each log line to the topic of its service, and keep errors in partition 0:
    ///
    /// ```
    /// use thalweg_streams_dsl::{TestDriver, Topology};
    ///
    /// let topology = Topology::build("router", |builder| {
    ///     builder
    ///         .stream::<String, String>("logs")
    ///         .sink()
    ///         .partitioner(|_topic, _service, line, _partition_count| line.starts_with("error").then_some(0))
    ///         .to_dynamic(|record| format!("logs-{}", record.key.map_or("other", String::as_str)));
    /// })?;
    /// let mut driver = TestDriver::with_partitions(&topology, 4);
    /// driver.pipe_input::<String, String>("logs", "web", "error", 0);
    /// let written = driver.read_partitioned::<String, String>("logs-web");
    /// assert_eq!(written, [(0, "web".to_owned(), "error".to_owned())]);
    /// # Ok::<(), thalweg_streams_dsl::Invalid>(())
    /// ```
    pub fn sink(&self) -> Sink<K, V> {
        Sink {
            stream: self.clone(),
            key_serde: None,
            value_serde: None,
            partitioner: None,
        }
    }
}

impl<K: Key, V: Value> Sink<K, V> {
    /// Writes the keys with `serde`.
    pub fn key_serde(mut self, serde: impl Serde<K>) -> Self {
        self.key_serde = Some(Box::new(serde));
        self
    }

    /// Writes the values with `serde`.
    pub fn value_serde(mut self, serde: impl Serde<V::NonNull>) -> Self {
        self.value_serde = Some(Box::new(serde));
        self
    }

    /// Chooses each record's partition, like `StreamPartitioner` in Kafka Streams.
    ///
    /// `partition` receives the topic, the key, the value and the topic's partition count, which can grow while the
    /// application runs. It returns a partition, or `None` to partition by key. A partition that does not exist fails
    /// the record with [`TaskError::Result`].
    pub fn partitioner(
        mut self,
        partition: impl Fn(&str, Option<&K>, &V, i32) -> Option<i32> + Send + Sync + 'static,
    ) -> Self {
        self.partitioner = Some(Arc::new(partition));
        self
    }

    /// Writes the events to a topic.
    pub fn to(self, topic: &str) {
        self.add_to_graph(topic, None);
    }

    /// Writes each event to the topic that `topic` returns, like `TopicNameExtractor` in Kafka Streams.
    ///
    /// The topics are never created, because the input would then control how many there are. A record fails with
    /// [`TaskError::Result`] if its topic does not exist, has an invalid name, is internal, or matches a source
    /// pattern. The application's other sink topics are not created automatically either.
    pub fn to_dynamic(self, topic: impl Fn(Record<'_, K, V>) -> String + Send + Sync + 'static) {
        self.add_to_graph(DYNAMIC_TOPIC, Some(Box::new(topic)));
    }

    fn add_to_graph(self, topic: &str, topic_extractor: Option<Box<TopicExtractor<K, V>>>) {
        let stream = self.stream;
        let mut graph = stream.graph.borrow_mut();
        let name = graph.name_or_generate(stream.explicit_name.as_deref(), "KSTREAM-SINK-");
        let topic = graph.register_topic(topic, false);

        let sink = Arc::new(SinkOperator {
            topic,
            topic_extractor,
            keys: stream.keys.clone(),
            key_serde: self.key_serde,
            value_serde: self.value_serde,
            partitioner: self.partitioner,
        });
        let factory = move |_: &[usize]| {
            let sink = Arc::clone(&sink);
            record_operator(move |context, record: Record<'_, K, V>| sink.write(context, record))
        };

        graph.add_sink(&[stream.operator_index], &name, topic, factory);
    }
}

struct SinkOperator<K, V: Value> {
    topic: usize,
    topic_extractor: Option<Box<TopicExtractor<K, V>>>,
    keys: SharedKeyCodec<K>,
    key_serde: Option<Box<dyn Serde<K>>>,
    value_serde: Option<Box<dyn Serde<V::NonNull>>>,
    partitioner: Option<Arc<Partitioner<K, V>>>,
}

impl<K: Key, V: Value> SinkOperator<K, V> {
    /// Serializes a record into the task's output. A dynamic topic or a partitioner is routed later, once the topic's
    /// partition count is known.
    fn write(&self, context: &mut TaskContext<'_>, record: Record<'_, K, V>) -> ProcessResult {
        let topic = match &self.topic_extractor {
            Some(extract) => check_topic_name(&extract(record))?,
            None => Arc::clone(&context.topics[self.topic]),
        };

        // The serdes can change the headers.
        let mut headers = record.headers.clone();
        let key = self.serialize_key(&topic, &mut headers, record.key)?;
        let value = self.serialize_value(&topic, &mut headers, record.value)?;

        let envelope = RecordEnvelope {
            topic: self.topic,
            partition: None,
            timestamp: record.timestamp,
            headers: &headers,
        };
        let append = |serialized: Vec<u8>| move |bytes: &mut Vec<u8>| bytes.extend(serialized);
        context
            .output
            .push(envelope, key.map(append), value.map(append));

        let is_dynamic = self.topic_extractor.is_some();
        if is_dynamic || self.partitioner.is_some() {
            let partitioner = self.defer_partitioner(record);
            context
                .output
                .defer_route(is_dynamic.then_some(topic), partitioner);
        }

        context.output.check_size()
    }

    fn serialize_key(
        &self,
        topic: &str,
        headers: &mut Headers,
        key: Option<&K>,
    ) -> Result<Option<Vec<u8>>, TaskError> {
        let context = SerdeContext {
            topic,
            part: RecordPart::Key,
            headers,
        };
        let encode = |key: &K, bytes: &mut Vec<u8>| self.keys.encode(key, bytes);
        serialize(self.key_serde.as_deref(), encode, context, key)
    }

    fn serialize_value(
        &self,
        topic: &str,
        headers: &mut Headers,
        value: &V,
    ) -> Result<Option<Vec<u8>>, TaskError> {
        let context = SerdeContext {
            topic,
            part: RecordPart::Value,
            headers,
        };
        serialize(
            self.value_serde.as_deref(),
            Datum::encode,
            context,
            value.as_non_null(),
        )
    }

    fn defer_partitioner(&self, record: Record<'_, K, V>) -> Option<DeferredPartitioner> {
        let partitioner = self.partitioner.clone()?;

        let key = record.key.cloned();
        let value = V::from_nullable(record.value.as_non_null().cloned());
        let value = value.expect("a value is null only if its type is nullable");

        Some(DeferredPartitioner(Box::new(
            move |topic, partition_count| partitioner(topic, key.as_ref(), &value, partition_count),
        )))
    }
}

/// Serializes `data` with `serde`, or with `encode` if there is none.
fn serialize<T: 'static>(
    serde: Option<&dyn Serde<T>>,
    encode: impl Fn(&T, &mut Vec<u8>),
    context: SerdeContext<'_>,
    data: Option<&T>,
) -> Result<Option<Vec<u8>>, TaskError> {
    let Some(data) = data else {
        return Ok(None);
    };

    let mut bytes = Vec::new();
    match serde {
        Some(serde) => {
            bytes = serde
                .serialize(context, data)
                .map_err(SerdeError::into_write_error)?;
        }
        None => encode(data, &mut bytes),
    }

    Ok(Some(bytes))
}

fn check_topic_name(name: &str) -> Result<Arc<str>, TaskError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_reserved = matches!(name, "" | "." | "..");
    if !is_reserved && name.len() <= TOPIC_NAME_BYTES_MAX && name.bytes().all(is_allowed) {
        return Ok(name.into());
    }

    let shortened: String = name.chars().take(TOPIC_NAME_BYTES_MAX).collect();
    Err(TaskError::Result(format!(
        "{shortened:?} is not a valid topic name; use 1 to {TOPIC_NAME_BYTES_MAX} ASCII letters, digits, `.`, `_` and \
         `-`"
    )))
}
