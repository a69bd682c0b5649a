//! Source operators, which deserialize the records that enter a task.

use crate::datum::{Datum, DeserializationError, SharedKeyCodec, Value};
use crate::error::TaskError;
use crate::record::{Headers, Record};
use crate::runtime::context::{ProcessResult, RecordForwarder, TaskContext};
use std::marker::PhantomData;
use std::sync::Arc;
use types::{Offset, Timestamp};

/// A record as it was read from a topic.
#[derive(Clone, Copy, Debug)]
pub struct InputRecord<'a> {
    /// The offset.
    pub offset: Offset,
    /// The timestamp, which is never negative.
    pub timestamp: Timestamp,
    /// The key.
    pub key: Option<&'a [u8]>,
    /// The value.
    pub value: Option<&'a [u8]>,
    /// The headers.
    pub headers: &'a Headers,
}

/// Extracts the event time from a record's value, headers and timestamp.
pub(crate) type TimestampExtractor =
    Arc<dyn Fn(&[u8], &Headers, Timestamp) -> Result<Timestamp, TaskError> + Send + Sync>;

/// The operator that reads a topic.
pub(crate) trait SourceOperator: Send {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        incoming: InputRecord<'_>,
    ) -> ProcessResult;
}

/// A source that decodes keys and values into a stream's types.
pub(crate) struct TypedSource<K, V> {
    keys: SharedKeyCodec<K>,
    next: RecordForwarder<K, V>,
    types: PhantomData<fn() -> V>,
}

impl<K: 'static, V: Value> TypedSource<K, V> {
    pub(crate) fn new(keys: SharedKeyCodec<K>, children: &[usize]) -> TypedSource<K, V> {
        TypedSource {
            keys,
            next: RecordForwarder::new(children),
            types: PhantomData,
        }
    }
}

impl<K: 'static, V: Value> SourceOperator for TypedSource<K, V> {
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        incoming: InputRecord<'_>,
    ) -> ProcessResult {
        let key = incoming
            .key
            .map(|key| self.keys.decode(key))
            .transpose()
            .map_err(TaskError::Record)?;

        let value = incoming
            .value
            .map(V::NonNull::decode)
            .transpose()
            .map_err(TaskError::Record)?;
        let value = check_null::<V>(value)?;

        let record = Record {
            key: key.as_ref(),
            value: &value,
            timestamp: incoming.timestamp,
            headers: incoming.headers,
        };
        self.next.forward(context, record)
    }
}

/// Converts a value from a topic to the stream's type. Fails if it is null and that type is not nullable.
pub(crate) fn check_null<V: Value>(value: Option<V::NonNull>) -> Result<V, TaskError> {
    V::from_nullable(value).ok_or_else(|| {
        let reason = "the value is null; use an Option value type to read nulls from the topic";
        TaskError::Record(DeserializationError(reason.to_owned()))
    })
}
