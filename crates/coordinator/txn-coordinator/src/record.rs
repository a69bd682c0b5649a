//! The records of `__transaction_state`, in Kafka's format.
//!
//! Keys and values start with an int16 version. A null value is a tombstone.

use protocol::messages::transaction_log_key::TransactionLogKey;
use protocol::messages::transaction_log_value::TransactionLogValue;
use protocol::wire::{Decode, DecodeError, Encode, Reader, Writer};
use std::borrow::Cow;
use std::sync::Arc;

/// The only key version.
const KEY_VERSION: i16 = 0;

/// A `transactional.id`, which identifies a producer across process restarts.
pub type TransactionalId = Arc<str>;

/// The persisted state of a transactional ID.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The transactional ID.
    pub id: TransactionalId,
    /// The producer and transaction metadata, or `None` for a tombstone.
    pub value: Option<TransactionLogValue<'static>>,
    /// The version of the record value: 1 if `transaction.version` is at least 1, and normally 0 otherwise.
    pub version: i16,
}

impl Record {
    /// Encodes the key and value in the log format.
    ///
    /// # Panics
    ///
    /// Never in practice: this coordinator's records always fit the versions that it writes.
    #[must_use]
    pub fn encode(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let key = TransactionLogKey {
            transactional_id: Cow::Borrowed(&self.id),
        };
        let value = self
            .value
            .as_ref()
            .map(|value| encode_with_version(value, self.version));
        (encode_with_version(&key, KEY_VERSION), value)
    }

    /// Decodes a key and its value. Returns `None` for a record type added by a later Kafka version.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are invalid for their version.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, DecodeError> {
        let mut reader = Reader::new(key);
        if reader.i16()? != KEY_VERSION {
            return Ok(None);
        }
        let key = TransactionLogKey::decode(&mut reader, KEY_VERSION)?;
        let id = key.transactional_id.as_ref().into();

        let Some(value) = value else {
            return Ok(Some(Record {
                id,
                value: None,
                version: 0,
            }));
        };

        let mut reader = Reader::new(value);
        let version = reader.i16()?;
        let value = TransactionLogValue::decode(&mut reader, version)?.into_owned();
        Ok(Some(Record {
            id,
            value: Some(value),
            version,
        }))
    }

    /// Returns the record's approximate size in a batch, in bytes.
    pub(crate) fn size(&self) -> usize {
        let value = self
            .value
            .as_ref()
            .map_or(0, |value| value.encoded_len(self.version).unwrap_or(0));
        self.id.len() + value + 8
    }
}

fn encode_with_version(body: &impl Encode, version: i16) -> Vec<u8> {
    let mut writer = Writer {
        buf: version.to_be_bytes().to_vec(),
        ..Writer::default()
    };
    body.encode(&mut writer, version)
        .expect("a record should encode in its version");
    writer.buf
}
