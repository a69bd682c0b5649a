//! The Protobuf serde.

use crate::framing::{Framing, type_mismatch};
use crate::registry::SchemaRegistry;
use prost::Message;
use schema_formats::{Schema, SchemaType, wire_format};
use std::ops::Deref;
use streams_dsl::{Datum, DeserializationError, Serde, SerdeContext, SerdeError};
use types::ConfigError;

/// A `prost` message as a key or value. Stores and internal topics hold it without a schema ID. Dereferences to the
/// message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protobuf<M>(pub M);

impl<M> Deref for Protobuf<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}

impl<M: Message + Default + Clone + 'static> Datum for Protobuf<M> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.0
            .encode(bytes)
            .expect("a vector grows to fit the message");
    }

    fn decode(bytes: &[u8]) -> Result<Self, DeserializationError> {
        M::decode(bytes)
            .map(Protobuf)
            .map_err(|error| DeserializationError(error.to_string()))
    }
}

/// Reads and writes one Protobuf message type, as a [`Protobuf`].
///
/// It rejects the records of other message types, which Protobuf's encoding alone could not tell apart.
#[derive(Clone)]
pub struct ProtobufSerde {
    framing: Framing,
    /// The message's name, with its package.
    full_name: String,
    /// The encoded path of the message in the schema.
    indexes: Vec<u8>,
}

impl ProtobufSerde {
    /// Creates a serde for the type named `message` in `schema`. That must be the `.proto` file from which the Rust
    /// type was generated, and may import only well-known types.
    ///
    /// # Errors
    ///
    /// Fails if the schema is invalid or has no such message.
    pub fn new(
        registry: &SchemaRegistry,
        schema: &str,
        message: &str,
    ) -> Result<ProtobufSerde, ConfigError> {
        let framing = Framing::new(registry, SchemaType::Protobuf, schema)?;
        let Schema::Protobuf(file) = &*framing.schema else {
            unreachable!("the schema was parsed as Protobuf");
        };

        let missing = || {
            ConfigError::from(format!(
                "the Protobuf schema has no message named {message}"
            ))
        };
        let indexes = file.message_indexes(message).ok_or_else(missing)?;
        let descriptor = file.find_message(&indexes).ok_or_else(missing)?;

        Ok(ProtobufSerde {
            framing,
            full_name: descriptor.full_name().to_owned(),
            indexes: wire_format::encode_message_indexes(&indexes),
        })
    }

    /// Registers the schema under `subject`, instead of `<topic>-key` or `<topic>-value`.
    #[must_use]
    pub fn with_subject(mut self, subject: &str) -> Self {
        self.framing.subject = Some(subject.to_owned());
        self
    }
}

impl<M: Message + Default> Serde<Protobuf<M>> for ProtobufSerde {
    fn serialize(
        &self,
        context: SerdeContext<'_>,
        data: &Protobuf<M>,
    ) -> Result<Vec<u8>, SerdeError> {
        let mut encoded = self.indexes.clone();
        data.0
            .encode(&mut encoded)
            .expect("a vector grows to fit the message");

        self.framing.frame(context, &encoded)
    }

    fn deserialize(
        &self,
        context: SerdeContext<'_>,
        bytes: &[u8],
    ) -> Result<Protobuf<M>, SerdeError> {
        let (writer, data) = self.framing.unframe(context, bytes)?;
        let Schema::Protobuf(file) = &*writer else {
            return Err(self.framing.wrong_format(&writer));
        };

        let no_message =
            || SerdeError::InvalidData("the record names no message type of its schema".to_owned());
        let (indexes, message) = wire_format::read_message_indexes(&data).ok_or_else(no_message)?;
        let descriptor = file.find_message(&indexes).ok_or_else(no_message)?;

        if descriptor.full_name() != self.full_name {
            let reason = format!(
                "the record's message type is {}, not {}",
                descriptor.full_name(),
                self.full_name
            );
            return Err(SerdeError::InvalidData(reason));
        }

        M::decode(message).map(Protobuf).map_err(type_mismatch)
    }
}
