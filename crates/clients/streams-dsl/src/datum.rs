//! How a type stands in topics and stores.
//!
//! A [`Datum`] has one form in bytes, so the compiler finds the serializer and a wrong one does not compile. Kafka's
//! null is a type, too: the value of a `KStream<K, Option<V>>` may be null, that of a `KStream<K, V>` may not.

use std::sync::Arc;

/// Bytes that are not what a type says.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Undecodable(pub String);

/// A type with a form in bytes. The form is part of an application's state: changing it makes old rows unreadable.
pub trait Datum: Sized + Clone + Send + Sync + 'static {
    /// Appends the bytes of `self`.
    fn encode(&self, bytes: &mut Vec<u8>);

    /// Reads what [`Datum::encode`] wrote.
    ///
    /// # Errors
    /// When `bytes` are something else.
    fn decode(bytes: &[u8]) -> Result<Self, Undecodable>;
}

impl Datum for String {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self.as_bytes());
    }

    fn decode(bytes: &[u8]) -> Result<Self, Undecodable> {
        match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.to_owned()),
            Err(error) => Err(Undecodable(format!("text is not valid UTF-8: {error}"))),
        }
    }
}

impl Datum for Vec<u8> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }

    fn decode(bytes: &[u8]) -> Result<Self, Undecodable> {
        Ok(bytes.to_vec())
    }
}

macro_rules! number {
    ($($number:ty)*) => {$(
        /// Big-endian, as Kafka's serializers write it.
        impl Datum for $number {
            fn encode(&self, bytes: &mut Vec<u8>) {
                bytes.extend_from_slice(&self.to_be_bytes());
            }

            fn decode(bytes: &[u8]) -> Result<Self, Undecodable> {
                let want = size_of::<$number>();
                let wrong = |_| Undecodable(format!("{} has {want} bytes, not {}", stringify!($number), bytes.len()));
                Ok(<$number>::from_be_bytes(bytes.try_into().map_err(wrong)?))
            }
        }
    )*};
}

number!(i16 i32 i64 f32 f64);

/// A [`Datum`] that may be Kafka's null: `T` never is, `Option<T>` is when it is `None`.
pub trait Value: Send + Sync + 'static {
    /// The type without null.
    type Some: Datum;

    /// The value unless it is null.
    fn some(&self) -> Option<&Self::Some>;

    /// The value unless it is null.
    fn into_some(self) -> Option<Self::Some>;

    /// The value read from a topic, `None` for a null where the type has none.
    fn from_topic(value: Option<Self::Some>) -> Option<Self>
    where
        Self: Sized;
}

impl<T: Datum> Value for T {
    type Some = T;

    fn some(&self) -> Option<&T> {
        Some(self)
    }

    fn into_some(self) -> Option<T> {
        Some(self)
    }

    fn from_topic(value: Option<T>) -> Option<T> {
        value
    }
}

impl<T: Datum> Value for Option<T> {
    type Some = T;

    fn some(&self) -> Option<&T> {
        self.as_ref()
    }

    fn into_some(self) -> Option<T> {
        self
    }

    fn from_topic(value: Option<T>) -> Option<Option<T>> {
        Some(value)
    }
}

/// A type that can be the key of a table or group.
pub trait Key: Clone + Send + Sync + 'static {}

impl<K: Clone + Send + Sync + 'static> Key for K {}

/// The form of a key where its type alone does not say it: that of a window needs the window's size.
pub(crate) trait Coding<K>: Send + Sync {
    fn encode(&self, key: &K, bytes: &mut Vec<u8>);
    fn decode(&self, bytes: &[u8]) -> Result<K, Undecodable>;
}

/// The form of keys that a stream or table hands down.
pub(crate) type Codec<K> = Arc<dyn Coding<K>>;

struct ByType;

impl<K: Datum> Coding<K> for ByType {
    fn encode(&self, key: &K, bytes: &mut Vec<u8>) {
        key.encode(bytes);
    }

    fn decode(&self, bytes: &[u8]) -> Result<K, Undecodable> {
        K::decode(bytes)
    }
}

/// The codec of a type that has one form.
pub(crate) fn by_type<K: Datum>() -> Codec<K> {
    Arc::new(ByType)
}
