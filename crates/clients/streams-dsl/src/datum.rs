//! Serialization of keys and values for topics and stores.
//!
//! Each type that implements [`Datum`] has exactly one encoding. The serializer is therefore chosen by type, and using
//! the wrong one is a compile error. The type also says whether null is allowed: the value of a `KStream<K, Option<V>>`
//! may be null, while that of a `KStream<K, V>` may not.

use std::sync::Arc;

/// A deserialization error: the bytes are not a valid encoding of the type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DeserializationError(pub String);

/// A type with a binary encoding. The encoding is part of an application's state: changing it makes existing rows
/// unreadable.
pub trait Datum: Sized + Clone + Send + Sync + 'static {
    /// Appends the encoding of `self` to `bytes`.
    fn encode(&self, bytes: &mut Vec<u8>);

    /// Decodes bytes written by [`Datum::encode`].
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is not a valid encoding.
    fn decode(bytes: &[u8]) -> Result<Self, DeserializationError>;
}

/// Returns the encoding of `datum` in a new buffer.
pub(crate) fn encode_datum(datum: &impl Datum) -> Vec<u8> {
    let mut bytes = Vec::new();
    datum.encode(&mut bytes);
    bytes
}

impl Datum for String {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self.as_bytes());
    }

    fn decode(bytes: &[u8]) -> Result<Self, DeserializationError> {
        match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.to_owned()),
            Err(error) => Err(DeserializationError(format!(
                "text is not valid UTF-8: {error}"
            ))),
        }
    }
}

impl Datum for Vec<u8> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }

    fn decode(bytes: &[u8]) -> Result<Self, DeserializationError> {
        Ok(bytes.to_vec())
    }
}

macro_rules! number {
    ($($number:ty)*) => {$(
        /// Encodes numbers in big-endian byte order, as Kafka's serializers do.
        impl Datum for $number {
            fn encode(&self, bytes: &mut Vec<u8>) {
                bytes.extend_from_slice(&self.to_be_bytes());
            }

            fn decode(bytes: &[u8]) -> Result<Self, DeserializationError> {
                let want = size_of::<$number>();
                let wrong = |_| DeserializationError(format!("{} requires {want} bytes, got {}", stringify!($number), bytes.len()));
                Ok(<$number>::from_be_bytes(bytes.try_into().map_err(wrong)?))
            }
        }
    )*};
}

number!(i16 i32 i64 f32 f64);

/// A type that can be used as a record value. For any [`Datum`] `T`, this is either `T`, which is never null, or
/// `Option<T>`, where `None` represents a null value in Kafka.
pub trait Value: Send + Sync + 'static {
    /// The non-null type.
    type NonNull: Datum;

    /// Returns a reference to the value, or `None` if it is null.
    fn as_non_null(&self) -> Option<&Self::NonNull>;

    /// Returns the value, or `None` if it is null.
    fn into_non_null(self) -> Option<Self::NonNull>;

    /// Converts a value read from a topic. Returns `None` if it is null and the type is not nullable.
    fn from_nullable(value: Option<Self::NonNull>) -> Option<Self>
    where
        Self: Sized;
}

impl<T: Datum> Value for T {
    type NonNull = T;

    fn as_non_null(&self) -> Option<&T> {
        Some(self)
    }

    fn into_non_null(self) -> Option<T> {
        Some(self)
    }

    fn from_nullable(value: Option<T>) -> Option<T> {
        value
    }
}

impl<T: Datum> Value for Option<T> {
    type NonNull = T;

    fn as_non_null(&self) -> Option<&T> {
        self.as_ref()
    }

    fn into_non_null(self) -> Option<T> {
        self
    }

    fn from_nullable(value: Option<T>) -> Option<Option<T>> {
        Some(value)
    }
}

/// A type that can be the key of a table or group.
pub trait Key: Clone + Send + Sync + 'static {}

impl<K: Clone + Send + Sync + 'static> Key for K {}

/// Encodes and decodes keys whose format depends on more than their Rust type. For example, a windowed key also needs
/// the window size.
pub(crate) trait KeyCodec<K>: Send + Sync {
    fn encode(&self, key: &K, bytes: &mut Vec<u8>);
    fn decode(&self, bytes: &[u8]) -> Result<K, DeserializationError>;

    /// Returns the encoding of `key` in a new buffer.
    fn encode_to_vec(&self, key: &K) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(key, &mut bytes);
        bytes
    }
}

/// A shared reference to a key codec. Each stream or table passes its codec on to the operators downstream of it.
pub(crate) type SharedKeyCodec<K> = Arc<dyn KeyCodec<K>>;

struct DefaultKeyCodec;

impl<K: Datum> KeyCodec<K> for DefaultKeyCodec {
    fn encode(&self, key: &K, bytes: &mut Vec<u8>) {
        key.encode(bytes);
    }

    fn decode(&self, bytes: &[u8]) -> Result<K, DeserializationError> {
        K::decode(bytes)
    }
}

/// Returns the codec of a type that has a single encoding.
pub(crate) fn default_key_codec<K: Datum>() -> SharedKeyCodec<K> {
    Arc::new(DefaultKeyCodec)
}
