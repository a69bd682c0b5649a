//! Decoding of events whose schema is known only at run time, for example because a user entered it.

use crate::datum::{Datum, DeserializationError, default_key_codec};
use crate::error::TaskError;
use crate::operators::kstream::KStream;
use crate::record::{Headers, Record};
use crate::runtime::context::{ProcessResult, RecordForwarder, TaskContext, record_operator};
use crate::window::TIMESTAMP_MAX;
use std::sync::Arc;
use types::{Offset, PartitionId, Timestamp};

/// An undecoded event from a topic.
#[derive(Clone, Copy, Debug)]
pub struct RawEvent<'a> {
    /// The key.
    pub key: Option<&'a [u8]>,
    /// The value.
    pub value: Option<&'a [u8]>,
    /// The timestamp.
    pub timestamp: Timestamp,
    /// The headers.
    pub headers: &'a Headers,
    /// The source partition.
    pub partition: PartitionId,
    /// The offset in that partition.
    pub offset: Offset,
}

impl KStream<Vec<u8>, Option<Vec<u8>>> {
    /// Decodes the events with a schema supplied at run time. `decode` returns the key, value and timestamp, or `None`
    /// to skip the event.
    ///
    /// Equal keys must have equal bytes, because the events are not repartitioned.
    ///
    /// ```
    /// # use thalweg_streams_dsl::{RawEvent, TestDriver, Topology};
    /// let topology = Topology::build("lengths", |builder| {
    ///     let lines = builder.stream::<Vec<u8>, Option<Vec<u8>>>("lines");
    ///     let length =
    ///         |raw: &RawEvent<'_>| Some((raw.key.map(<[u8]>::to_vec), raw.value?.len() as i64, raw.timestamp));
    ///     lines.decode(length).to("lengths");
    /// });
    /// let mut driver = TestDriver::new(&topology?);
    /// driver.pipe_input::<String, String>("lines", "a", "four", 0);
    /// assert_eq!(driver.read::<String, i64>("lengths"), [("a".to_owned(), 4)]);
    /// # Ok::<(), thalweg_streams_dsl::Invalid>(())
    /// ```
    #[must_use]
    pub fn decode<K: Datum, V: Send + Sync + 'static>(
        &self,
        decode: impl Fn(&RawEvent<'_>) -> Option<(Option<K>, V, Timestamp)> + Send + Sync + 'static,
    ) -> KStream<K, V> {
        self.try_decode(move |raw| Ok(decode(raw)))
    }

    /// Decodes the events with a fallible function. [`TaskError::Record`] skips the event and reports it as
    /// [`crate::SkipReason::Unreadable`], while other branches of the topology still receive it. Any other error stops
    /// the task at that event.
    #[must_use]
    pub fn try_decode<K: Datum, V: Send + Sync + 'static>(
        &self,
        decode: impl Fn(&RawEvent<'_>) -> Result<Option<(Option<K>, V, Timestamp)>, TaskError>
        + Send
        + Sync
        + 'static,
    ) -> KStream<K, V> {
        let decode = Arc::new(decode);
        self.add_operator(
            "KSTREAM-MAPVALUES-",
            default_key_codec::<K>(),
            self.repartition_required,
            move |next| {
                let (decode, next) = (decode.clone(), RecordForwarder::<K, V>::new(next));
                record_operator(
                    move |context: &mut TaskContext<'_>,
                          record: Record<'_, Vec<u8>, Option<Vec<u8>>>|
                          -> ProcessResult {
                        let Record {
                            key,
                            value,
                            timestamp,
                            headers,
                        } = record;
                        let (key, value) = (key.map(Vec::as_slice), value.as_deref());
                        let (partition, offset) = (context.partition, context.origin.offset);
                        let mut decode =
                            |raw: &RawEvent<'_>| report_event_time(context, raw, decode(raw));
                        let raw = RawEvent {
                            key,
                            value,
                            timestamp,
                            headers,
                            partition,
                            offset,
                        };
                        match decode(&raw) {
                            Ok(Some((key, value, timestamp))) => next.forward(
                                context,
                                Record {
                                    key: key.as_ref(),
                                    value: &value,
                                    timestamp,
                                    headers,
                                },
                            ),
                            Ok(None) => Ok(()),
                            Err(TaskError::Record(error)) => {
                                context.output.report_unreadable(error.0);
                                Ok(())
                            }
                            Err(error) => Err(error),
                        }
                    },
                )
            },
        )
    }
}

/// The key, value and event time of a decoded record, or `None` if it is skipped.
type Decoded<K, V> = Result<Option<(Option<K>, V, Timestamp)>, TaskError>;

/// Reports the event time of a decoded record to a task that tracks event time, and rejects a time that is too large to
/// compute windows. If several operators decode the record, the earliest time applies.
fn report_event_time<K, V>(
    context: &mut TaskContext<'_>,
    raw: &RawEvent<'_>,
    decoded: Decoded<K, V>,
) -> Decoded<K, V> {
    if context.operator_time.clocks().is_none() {
        return decoded;
    }
    let decoded = match decoded {
        Ok(Some((_, _, time))) if time > TIMESTAMP_MAX => {
            let reason = format!(
                "invalid event time {}: expected milliseconds since the Unix epoch",
                time.0
            );
            Err(TaskError::Record(DeserializationError(reason)))
        }
        decoded => decoded,
    };
    let time = match &decoded {
        // A record without a value has no event time, and its timestamp may come from a different clock.
        Ok(Some((_, _, time))) if raw.value.is_some() => *time,
        _ => Timestamp::NONE,
    };
    context.decoded_time = Some(
        context
            .decoded_time
            .map_or(time, |earlier| earlier.min(time)),
    );
    decoded
}
