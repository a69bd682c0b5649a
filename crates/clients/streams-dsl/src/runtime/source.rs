//! Where records enter a task: bytes become typed.

use crate::datum::{Codec, Datum, Undecodable, Value};
use crate::fault::Fault;
use crate::record::{Headers, Record};
use crate::runtime::context::{Context, Next, Outcome};
use std::marker::PhantomData;
use std::sync::Arc;
use types::{Offset, Timestamp};

/// A record as it was read from a topic.
#[derive(Clone, Copy, Debug)]
pub struct Incoming<'a> {
    /// Its offset.
    pub offset: Offset,
    /// Its time, 0 or more.
    pub timestamp: Timestamp,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value.
    pub value: Option<&'a [u8]>,
    /// Its headers.
    pub headers: &'a Headers,
}

/// Gives the time of a record from its value and its timestamp.
pub(crate) type Extractor = Arc<dyn Fn(&[u8], Timestamp) -> Result<Timestamp, Undecodable> + Send + Sync>;

/// The operator that reads a topic.
pub(crate) trait Source: Send {
    fn take(&mut self, context: &mut Context<'_>, incoming: Incoming<'_>) -> Outcome;
}

/// Decodes keys and values of the types of a stream.
pub(crate) struct TypedSource<K, V> {
    keys: Codec<K>,
    next: Next<K, V>,
    types: PhantomData<fn() -> V>,
}

impl<K: 'static, V: Value> TypedSource<K, V> {
    pub(crate) fn new(keys: Codec<K>, children: &[usize]) -> TypedSource<K, V> {
        TypedSource { keys, next: Next::new(children), types: PhantomData }
    }
}

impl<K: 'static, V: Value> Source for TypedSource<K, V> {
    fn take(&mut self, context: &mut Context<'_>, incoming: Incoming<'_>) -> Outcome {
        let Incoming { timestamp, headers, .. } = incoming;
        let unreadable = |Undecodable(why)| Fault::Record(Undecodable(why));
        let key = incoming.key.map(|key| self.keys.decode(key)).transpose().map_err(unreadable)?;
        let value = incoming.value.map(V::Some::decode).transpose().map_err(unreadable)?;
        let null =
            || Undecodable("the value is null; read the topic with values of type Option to see nulls".to_owned());
        let value = V::from_topic(value).ok_or_else(null).map_err(unreadable)?;
        self.next.forward(context, Record { key: key.as_ref(), value: &value, timestamp, headers })
    }
}
