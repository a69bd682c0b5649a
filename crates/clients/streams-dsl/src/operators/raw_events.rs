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
                let decode = decode.clone();
                let next = RecordForwarder::<K, V>::new(next);

                record_operator(move |context, record| {
                    decode_and_forward(context, record, &*decode, &next)
                })
            },
        )
    }
}

/// The key, value and event time of a decoded record, or `None` if it is skipped.
type Decoded<K, V> = Result<Option<(Option<K>, V, Timestamp)>, TaskError>;

/// Decodes one event and forwards the result. Reports the event as unreadable if `decode` rejects it.
fn decode_and_forward<K: 'static, V: 'static>(
    context: &mut TaskContext<'_>,
    record: Record<'_, Vec<u8>, Option<Vec<u8>>>,
    decode: &impl Fn(&RawEvent<'_>) -> Decoded<K, V>,
    next: &RecordForwarder<K, V>,
) -> ProcessResult {
    let raw = RawEvent {
        key: record.key.map(Vec::as_slice),
        value: record.value.as_deref(),
        timestamp: record.timestamp,
        headers: record.headers,
        partition: context.partition,
        offset: context.origin.offset,
    };

    match report_event_time(context, &raw, decode(&raw)) {
        Ok(Some((key, value, timestamp))) => {
            let decoded = Record {
                key: key.as_ref(),
                value: &value,
                timestamp,
                headers: record.headers,
            };
            next.forward(context, decoded)
        }
        Ok(None) => Ok(()),
        Err(TaskError::Record(DeserializationError(reason))) => {
            context.output.report_unreadable(reason);
            Ok(())
        }
        Err(error) => Err(error),
    }
}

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

    let event_time = match &decoded {
        Ok(Some((_, _, time))) => *time,
        Ok(None) | Err(_) => Timestamp::NONE,
    };
    let is_too_large = event_time > TIMESTAMP_MAX;

    // A record without a value has no event time, and its timestamp may come from a different clock.
    let reported = if is_too_large || raw.value.is_none() {
        Timestamp::NONE
    } else {
        event_time
    };
    let earliest = context.decoded_time.get_or_insert(reported);
    *earliest = reported.min(*earliest);

    if is_too_large {
        let reason = format!(
            "invalid event time {}: expected milliseconds since the Unix epoch",
            event_time.0
        );
        return Err(TaskError::Record(DeserializationError(reason)));
    }
    decoded
}
