//! Records buffered by an operator, in the format that Kafka Streams uses in its buffer changelogs.
//!
//! Each entry stores the record's source topic, offset and headers, so that the record can later be forwarded with its
//! original context.

use crate::datum::DeserializationError;
use crate::record::Headers;
use types::{Offset, PartitionId, Timestamp};

/// A change to a table row that an operator is holding back, together with the context of the record that caused it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BufferedChange {
    pub(crate) timestamp: Timestamp,
    /// The topic and offset of the source record.
    pub(crate) topic: String,
    pub(crate) offset: Offset,
    pub(crate) headers: Headers,
    /// The last value that downstream operators have seen.
    pub(crate) last_emitted_value: Option<Vec<u8>>,
    pub(crate) old_value: Option<Vec<u8>>,
    pub(crate) new: Option<Vec<u8>>,
}

/// The length that encodes null.
const NULL_LENGTH: i32 = -1;
/// A special length value which means that this field equals the previously encoded value, so its bytes are not
/// repeated.
const REPEATED_VALUE_LENGTH_MARKER: i32 = -2;

impl BufferedChange {
    /// Encodes the changelog value. It ends with `order`, the timestamp by which the buffer is sorted.
    pub(crate) fn encode(&self, partition: PartitionId, order: Timestamp) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(96);
        bytes.extend_from_slice(&self.timestamp.0.to_be_bytes());
        bytes.extend_from_slice(&self.offset.0.to_be_bytes());
        write_nullable_bytes(&mut bytes, Some(self.topic.as_bytes()));
        bytes.extend_from_slice(&partition.0.to_be_bytes());

        bytes.extend_from_slice(&encode_length(self.headers.0.len()));
        for (name, value) in &self.headers.0 {
            write_nullable_bytes(&mut bytes, Some(name.as_bytes()));
            write_nullable_bytes(&mut bytes, value.as_deref());
        }

        write_nullable_bytes(&mut bytes, self.last_emitted_value.as_deref());
        let repeats_last_emitted =
            self.old_value.is_some() && self.old_value == self.last_emitted_value;
        if repeats_last_emitted {
            bytes.extend_from_slice(&REPEATED_VALUE_LENGTH_MARKER.to_be_bytes());
        } else {
            write_nullable_bytes(&mut bytes, self.old_value.as_deref());
        }
        write_nullable_bytes(&mut bytes, self.new.as_deref());

        bytes.extend_from_slice(&order.0.to_be_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<BufferedChange, DeserializationError> {
        let mut reader = BufferedChangeReader(bytes);
        let timestamp = Timestamp(i64::from_be_bytes(reader.read_array()?));
        let offset = Offset(i64::from_be_bytes(reader.read_array()?));
        let topic = reader.read_string()?;
        let _partition: [u8; 4] = reader.read_array()?;

        let mut headers = Headers::default();
        let header_count = i32::from_be_bytes(reader.read_array()?);
        for _ in 0..header_count {
            let name = reader.read_string()?;
            let value = reader.read_nullable_bytes(None)?;
            headers.0.push((name, value));
        }

        let last_emitted_value = reader.read_nullable_bytes(None)?;
        let old_value = reader.read_nullable_bytes(last_emitted_value.as_ref())?;
        let new = reader.read_nullable_bytes(None)?;

        Ok(BufferedChange {
            timestamp,
            topic,
            offset,
            headers,
            last_emitted_value,
            old_value,
            new,
        })
    }
}

fn truncated_error() -> DeserializationError {
    DeserializationError("a buffered record is truncated".to_owned())
}

fn encode_length(length: usize) -> [u8; 4] {
    i32::try_from(length)
        .expect("a value should be smaller than 2 GiB")
        .to_be_bytes()
}

fn write_nullable_bytes(bytes: &mut Vec<u8>, value: Option<&[u8]>) {
    match value {
        Some(value) => {
            bytes.extend_from_slice(&encode_length(value.len()));
            bytes.extend_from_slice(value);
        }
        None => bytes.extend_from_slice(&NULL_LENGTH.to_be_bytes()),
    }
}

struct BufferedChangeReader<'a>(&'a [u8]);

impl BufferedChangeReader<'_> {
    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DeserializationError> {
        let (array, rest) = self.0.split_first_chunk().ok_or_else(truncated_error)?;
        self.0 = rest;
        Ok(*array)
    }

    fn read_string(&mut self) -> Result<String, DeserializationError> {
        let bytes = self
            .read_nullable_bytes(None)?
            .ok_or_else(truncated_error)?;
        String::from_utf8(bytes).map_err(|_| truncated_error())
    }

    /// Reads a length-prefixed value. `before` is the value that [`REPEATED_VALUE_LENGTH_MARKER`] refers to.
    fn read_nullable_bytes(
        &mut self,
        before: Option<&Vec<u8>>,
    ) -> Result<Option<Vec<u8>>, DeserializationError> {
        match i32::from_be_bytes(self.read_array()?) {
            NULL_LENGTH => Ok(None),
            REPEATED_VALUE_LENGTH_MARKER => Ok(before.cloned()),
            length => {
                let length = usize::try_from(length).map_err(|_| truncated_error())?;
                let (value, rest) = self
                    .0
                    .split_at_checked(length)
                    .ok_or_else(truncated_error)?;
                self.0 = rest;
                Ok(Some(value.to_vec()))
            }
        }
    }
}
