//! Events whose form is only known when the program runs: a schema that a user has typed in, and no type of Rust.

use crate::datum::{Datum, by_type};
use crate::fault::Fault;
use crate::operators::kstream::KStream;
use crate::record::{Headers, Record};
use crate::runtime::context::{Context, Next, Outcome, each_record};
use std::sync::Arc;
use types::{Offset, PartitionId, Timestamp};

/// An event as it stands in its topic.
#[derive(Clone, Copy, Debug)]
pub struct Raw<'a> {
    /// The key.
    pub key: Option<&'a [u8]>,
    /// The value.
    pub value: Option<&'a [u8]>,
    /// The time.
    pub timestamp: Timestamp,
    /// The headers.
    pub headers: &'a Headers,
    /// The partition of its topic.
    pub partition: PartitionId,
    /// The offset in that partition.
    pub offset: Offset,
}

impl KStream<Vec<u8>, Option<Vec<u8>>> {
    /// Reads the events by a form that is given now. `decode` gives key, value and time; `None` leaves the event out.
    ///
    /// Equal keys have to be equal bytes: the events stay in the partitions in which their topic has them.
    ///
    /// ```
    /// # use thalweg_streams_dsl::{Raw, TestDriver, Topology};
    /// let topology = Topology::build("lengths", |builder| {
    ///     let lines = builder.stream::<Vec<u8>, Option<Vec<u8>>>("lines");
    ///     let length = |raw: &Raw<'_>| Some((raw.key.map(<[u8]>::to_vec), raw.value?.len() as i64, raw.timestamp));
    ///     lines.decode(length).to("lengths");
    /// });
    /// let mut driver = TestDriver::new(&topology?);
    /// driver.pipe::<String, String>("lines", "a", "four", 0);
    /// assert_eq!(driver.read::<String, i64>("lengths"), [("a".to_owned(), 4)]);
    /// # Ok::<(), topology::Invalid>(())
    /// ```
    #[must_use]
    pub fn decode<K: Datum, V: Send + Sync + 'static>(
        &self,
        decode: impl Fn(&Raw<'_>) -> Option<(Option<K>, V, Timestamp)> + Send + Sync + 'static,
    ) -> KStream<K, V> {
        self.try_decode(move |raw| Ok(decode(raw)))
    }

    /// The same for a `decode` that may fail, which stops the task at this event.
    #[must_use]
    pub fn try_decode<K: Datum, V: Send + Sync + 'static>(
        &self,
        decode: impl Fn(&Raw<'_>) -> Result<Option<(Option<K>, V, Timestamp)>, Fault> + Send + Sync + 'static,
    ) -> KStream<K, V> {
        let decode = Arc::new(decode);
        self.then("KSTREAM-MAPVALUES-", by_type::<K>(), self.is_rekeyed, move |next| {
            let (decode, next) = (decode.clone(), Next::<K, V>::new(next));
            each_record(move |context: &mut Context<'_>, record: Record<'_, Vec<u8>, Option<Vec<u8>>>| -> Outcome {
                let Record { key, value, timestamp, headers } = record;
                let (key, value) = (key.map(Vec::as_slice), value.as_deref());
                let (partition, offset) = (context.partition, context.origin.offset);
                let raw = Raw { key, value, timestamp, headers, partition, offset };
                match decode(&raw)? {
                    Some((key, value, timestamp)) => {
                        next.forward(context, Record { key: key.as_ref(), value: &value, timestamp, headers })
                    }
                    None => Ok(()),
                }
            })
        })
    }
}
