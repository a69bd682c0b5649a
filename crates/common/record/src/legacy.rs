//! Message formats v0 and v1, which Kafka wrote before 0.11 (KIP-31, KIP-32).
//!
//! Thalweg does not serve them. This module tells them apart from corrupt data, and converts them to v2.
//!
//! Layout: offset i64, length i32, CRC-32 u32, magic i8, attributes i8, timestamp i64 (only in v1), key, value. A
//! compressed message is a wrapper: its value contains other messages, and its offset is that of the last of them.

use crate::builder::{BatchBuilder, BatchOptions, NewRecord};
use crate::compress::{
    Codec, CompressError, Compression, MAX_DECOMPRESSED_BATCH_BYTES, decompress,
};
use crate::crc::crc32c;
use crate::header::{
    BATCH_OVERHEAD, BatchError, BatchHeader, CRC_COVERAGE_START, LOG_OVERHEAD, MAGIC_POSITION,
    attribute_bits,
};
use crc_fast::{CrcAlgorithm, checksum};
use std::borrow::Cow;
use types::{Offset, Timestamp};

/// The size of a v0 message without a key and a value.
const MIN_MESSAGE_BYTES: usize = 26;

/// A message in format v0 or v1 whose checksum is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LegacyMessage<'a> {
    /// The message format: 0 or 1.
    pub version: u8,
    /// The size of the entire message in bytes.
    pub size: usize,
    offset: i64,
    attributes: i16,
    timestamp: Timestamp,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
}

impl<'a> LegacyMessage<'a> {
    /// Returns the size in bytes of the message that starts with `head`, if its first 17 bytes are those of format v0
    /// or v1. Corrupt data can look the same, so confirm the result with [`LegacyMessage::parse`].
    #[must_use]
    pub fn declared_size(head: &[u8]) -> Option<usize> {
        if *head.get(MAGIC_POSITION)? > 1 {
            return None;
        }

        let length = i32::from_be_bytes(*head[8..].first_chunk()?);
        let size = usize::try_from(length).ok()? + LOG_OVERHEAD;
        (size >= MIN_MESSAGE_BYTES).then_some(size)
    }

    /// Parses the message at the start of `bytes`. Returns `None` unless it is complete and its checksum is valid.
    #[must_use]
    pub fn parse(bytes: &'a [u8]) -> Option<LegacyMessage<'a>> {
        let size = LegacyMessage::declared_size(bytes)?;
        let mut rest = bytes.get(..size)?;

        let offset = i64::from_be_bytes(take(&mut rest)?);
        let _length: [u8; 4] = take(&mut rest)?;
        let stored_crc = u32::from_be_bytes(take(&mut rest)?);
        if u64::from(stored_crc) != checksum(CrcAlgorithm::Crc32IsoHdlc, rest) {
            return None;
        }

        let [version, attributes] = take(&mut rest)?;
        let timestamp = match version {
            0 => Timestamp::NONE,
            _ => Timestamp(i64::from_be_bytes(take(&mut rest)?)),
        };
        let key = take_nullable_bytes(&mut rest)?;
        let value = take_nullable_bytes(&mut rest)?;

        rest.is_empty().then_some(LegacyMessage {
            version,
            size,
            offset,
            attributes: i16::from(attributes),
            timestamp,
            key,
            value,
        })
    }

    /// Converts the message to one v2 batch with the same offsets, timestamps, keys, values and compression codec. The
    /// batch has no leader epoch and no producer. Replicas that convert the same messages get the same batches.
    ///
    /// # Errors
    ///
    /// Fails if the contents of a compressed message are invalid.
    pub fn to_batch(&self) -> Result<Vec<u8>, BatchError> {
        let codec = Codec::from_id(self.attributes & attribute_bits::CODEC_MASK)
            .ok_or(CompressError::UnknownCodec)?;
        if codec == Codec::None {
            return self.build_batch(codec, &[*self]);
        }

        let compressed = Cow::Borrowed(self.value.unwrap_or_default());
        // In format v0, Kafka computed the LZ4 header checksum over the wrong bytes (KIP-57).
        #[cfg(feature = "lz4")]
        let compressed = if codec == Codec::Lz4 && self.version == 0 {
            let mut fixed = compressed.into_owned();
            crate::compress::fix_legacy_lz4_header(&mut fixed);
            Cow::Owned(fixed)
        } else {
            compressed
        };

        let mut contents = Vec::new();
        decompress(
            codec,
            &compressed,
            MAX_DECOMPRESSED_BATCH_BYTES,
            &mut contents,
        )?;

        self.build_batch(codec, &self.parse_wrapped(&contents)?)
    }

    /// Parses the decompressed value of this wrapper into messages with absolute offsets.
    fn parse_wrapped<'c>(
        &self,
        mut contents: &'c [u8],
    ) -> Result<Vec<LegacyMessage<'c>>, BatchError> {
        let mut messages = Vec::new();
        while !contents.is_empty() {
            let message = LegacyMessage::parse(contents)
                .filter(|message| message.attributes & attribute_bits::CODEC_MASK == 0)
                .ok_or(malformed(messages.len(), "it is not a valid message"))?;
            contents = &contents[message.size..];
            messages.push(message);
        }

        // KIP-31: the offsets inside a v1 wrapper are relative.
        if let Some(last) = messages.last()
            && self.version == 1
        {
            let shift = self.offset.saturating_sub(last.offset);
            for message in &mut messages {
                message.offset = message.offset.saturating_add(shift);
            }
        }

        Ok(messages)
    }

    /// Builds the batch that holds `messages`, which this message wraps or consists of. Their offsets must ascend.
    fn build_batch(
        &self,
        codec: Codec,
        messages: &[LegacyMessage<'_>],
    ) -> Result<Vec<u8>, BatchError> {
        let first = messages.first().ok_or(malformed(0, "it is missing"))?;
        if first.offset < 0 {
            return Err(malformed(0, "its offset is negative"));
        }

        // KIP-32: the log append time of a wrapper applies to all of its messages.
        let has_append_time =
            self.version == 1 && self.attributes & attribute_bits::LOG_APPEND_TIME != 0;
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: Offset(first.offset),
            compression: Compression::new(codec),
            ..BatchOptions::default()
        });

        // Compaction may have left gaps between the offsets.
        let mut last_offset_delta = -1;
        for (index, message) in messages.iter().enumerate() {
            last_offset_delta = match i32::try_from(message.offset.saturating_sub(first.offset)) {
                Ok(delta) if delta > last_offset_delta => delta,
                _ => return Err(malformed(index, "its offset is out of order")),
            };

            let timestamp_source = if has_append_time { self } else { message };
            let record = NewRecord {
                timestamp: timestamp_source.timestamp,
                key: message.key,
                value: message.value,
                headers: &[],
            };
            builder.append_at(last_offset_delta, &record);
        }

        let mut batch = builder.build();
        correct_header(&mut batch, last_offset_delta, has_append_time)?;
        Ok(batch)
    }
}

fn malformed(index: usize, reason: &'static str) -> BatchError {
    BatchError::Record {
        index: i32::try_from(index).unwrap_or(i32::MAX),
        reason,
    }
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*taken)
}

/// Reads a length and that many bytes. The inner option is `None` for the length -1.
fn take_nullable_bytes<'a>(input: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = i32::from_be_bytes(take(input)?);
    if length == -1 {
        return Some(None);
    }

    input.split_off(..usize::try_from(length).ok()?).map(Some)
}

/// Corrects the header of a built batch, because the builder assumes consecutive offsets and create time.
fn correct_header(
    batch: &mut [u8],
    last_offset_delta: i32,
    has_append_time: bool,
) -> Result<(), BatchError> {
    let mut header = BatchHeader::parse(batch)?;
    header.last_offset_delta = last_offset_delta;
    if has_append_time {
        header.attributes |= attribute_bits::LOG_APPEND_TIME;
    }
    batch[..BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());

    // The checksum covers those fields, and must be computed again.
    header.crc = crc32c(&batch[CRC_COVERAGE_START..]);
    batch[..BATCH_OVERHEAD].copy_from_slice(&header.to_bytes());
    Ok(())
}
