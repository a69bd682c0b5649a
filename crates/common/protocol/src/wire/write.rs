//! Writes the protocol's primitive types and computes their encoded sizes.

use super::{Records, UnknownTags};
use std::fmt;
use std::ops::RangeBounds;
use types::Uuid;

/// The reason why a message cannot be encoded in a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodeError {
    /// A field has a non-default value, but it does not exist in this version and the schema does not mark it as
    /// ignorable.
    UnsupportedField {
        /// The name of the field, in the form `Message.field`.
        field: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A field is null in a version in which it is not nullable.
    NotNullable {
        /// The name of the field, in the form `Message.field`.
        field: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A string, byte sequence or array is too long for its length prefix.
    TooLong(usize),
    /// The message has no such version.
    UnsupportedVersion(i16),
}

impl fmt::Display for EncodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EncodeError::UnsupportedField { field, version } => {
                write!(f, "field {field} is not supported in version {version}")
            }
            EncodeError::NotNullable { field, version } => {
                write!(f, "{field} may not be null in version {version}")
            }
            EncodeError::TooLong(len) => write!(f, "length {len} exceeds the field's maximum"),
            EncodeError::UnsupportedVersion(version) => {
                write!(f, "unsupported message version {version}")
            }
        }
    }
}

impl std::error::Error for EncodeError {}

/// A destination for encoded bytes: a buffer or a length counter.
pub trait Sink {
    /// Appends `bytes`.
    fn put(&mut self, bytes: &[u8]);
    /// Records that `len` bytes must be inserted at the current position when the message is sent. Those bytes come
    /// from another source, such as a file, and are not written to this sink.
    fn mark_splice(&mut self, len: usize);

    /// Writes a boolean.
    #[inline]
    fn bool(&mut self, value: bool) {
        self.put(&[u8::from(value)]);
    }
    /// Writes an int8.
    #[inline]
    fn i8(&mut self, value: i8) {
        self.put(&value.to_be_bytes());
    }
    /// Writes an int16.
    #[inline]
    fn i16(&mut self, value: i16) {
        self.put(&value.to_be_bytes());
    }
    /// Writes an int32.
    #[inline]
    fn i32(&mut self, value: i32) {
        self.put(&value.to_be_bytes());
    }
    /// Writes the quota throttle time in milliseconds (KIP-219). This is a separate method so that a sink can remember
    /// the field's position, because the final value is known only after the response has been encoded.
    #[inline]
    fn throttle_time_ms(&mut self, ms: i32) {
        self.i32(ms);
    }
    /// Writes an int64.
    #[inline]
    fn i64(&mut self, value: i64) {
        self.put(&value.to_be_bytes());
    }
    /// Writes a uint16.
    #[inline]
    fn u16(&mut self, value: u16) {
        self.put(&value.to_be_bytes());
    }
    /// Writes a uint32.
    #[inline]
    fn u32(&mut self, value: u32) {
        self.put(&value.to_be_bytes());
    }
    /// Writes a float64.
    #[inline]
    fn f64(&mut self, value: f64) {
        self.put(&value.to_be_bytes());
    }
    /// Writes a 16-byte UUID.
    #[inline]
    fn uuid(&mut self, value: Uuid) {
        self.put(&value.to_bytes());
    }
    /// Writes an unsigned varint.
    #[inline]
    fn uvarint(&mut self, mut value: u32) {
        let mut bytes = [0_u8; 5];
        let mut len = 0;
        while value >= 0x80 {
            bytes[len] = (value & 0x7f) as u8 | 0x80;
            value >>= 7;
            len += 1;
        }
        bytes[len] = value as u8;
        self.put(&bytes[..=len]);
    }
    /// Writes the length of bytes or of an array, `None` for null.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`].
    #[inline]
    fn length(&mut self, compact: bool, len: Option<usize>) -> Result<(), EncodeError> {
        let signed = match len {
            None => -1,
            Some(len) => i32::try_from(len).map_err(|_| EncodeError::TooLong(len))?,
        };

        if compact {
            self.uvarint(signed.wrapping_add(1) as u32);
        } else {
            self.i32(signed);
        }
        Ok(())
    }
    /// Writes a string, `None` for null.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`].
    #[inline]
    fn string(&mut self, compact: bool, text: Option<&str>) -> Result<(), EncodeError> {
        let len = text.map(str::len);
        if let Some(len) = len
            && len > i16::MAX as usize
        {
            return Err(EncodeError::TooLong(len));
        }

        if compact {
            self.length(true, len)?;
        } else {
            self.i16(len.map_or(-1, |len| len as i16));
        }

        self.put(text.unwrap_or_default().as_bytes());
        Ok(())
    }
    /// Writes bytes, `None` for null.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`].
    #[inline]
    fn bytes(&mut self, compact: bool, bytes: Option<&[u8]>) -> Result<(), EncodeError> {
        self.length(compact, bytes.map(<[u8]>::len))?;
        self.put(bytes.unwrap_or_default());
        Ok(())
    }
    /// Writes a `records` field. For batches that are sent directly from a file, writes only their length and marks the
    /// position where their bytes belong.
    ///
    /// # Errors
    ///
    /// [`EncodeError::TooLong`].
    #[inline]
    fn records(&mut self, compact: bool, records: &Records<'_>) -> Result<(), EncodeError> {
        match records {
            Records::Null => self.length(compact, None),
            Records::Bytes(bytes) => self.bytes(compact, Some(bytes)),
            Records::FileRegionLen(len) => {
                self.length(compact, Some(*len))?;
                self.mark_splice(*len);
                Ok(())
            }
        }
    }
    /// Writes the tag and size of a tagged field. The caller then writes the value.
    ///
    /// # Errors
    ///
    /// Fails if `size` does not fit in 32 bits.
    fn tag(&mut self, tag: u32, size: usize) -> Result<(), EncodeError> {
        self.uvarint(tag);
        self.uvarint(u32::try_from(size).map_err(|_| EncodeError::TooLong(size))?);
        Ok(())
    }

    /// Writes the unknown tagged fields in `tags`. Call this after writing the known tagged fields.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`].
    fn unknown_tags(&mut self, tags: &UnknownTags) -> Result<(), EncodeError> {
        self.unknown_tags_in(tags, ..)
    }

    /// Writes the unknown tagged fields whose tags are in `range`. This lets the caller interleave unknown and known
    /// fields in ascending tag order.
    ///
    /// # Errors
    ///
    /// [`EncodeError::TooLong`].
    fn unknown_tags_in(
        &mut self,
        tags: &UnknownTags,
        range: impl RangeBounds<u32>,
    ) -> Result<(), EncodeError> {
        for (tag, value) in tags.iter().filter(|(tag, _)| range.contains(tag)) {
            self.tag(tag, value.len())?;
            self.put(value);
        }
        Ok(())
    }
}

/// A sink that counts bytes instead of storing them.
#[derive(Clone, Copy, Debug, Default)]
pub struct LengthSink(usize);

impl LengthSink {
    /// Returns the number of bytes counted, including bytes that will be sent directly from a file.
    #[must_use]
    #[expect(
        clippy::len_without_is_empty,
        reason = "this is a byte count, not a container"
    )]
    pub fn len(self) -> usize {
        self.0
    }
}

impl Sink for LengthSink {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }
    #[inline]
    fn mark_splice(&mut self, len: usize) {
        self.0 += len;
    }
}

/// Marks a position in a [`Writer`]'s buffer at which bytes from another source, such as a file, are inserted when the
/// message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Splice {
    /// The offset in the buffer.
    pub offset: usize,
    /// The number of bytes to insert.
    pub len: usize,
}

/// A buffer for encoded messages, with the positions at which file bytes are inserted.
#[derive(Clone, Debug, Default)]
pub struct Writer {
    /// The bytes written.
    pub buf: Vec<u8>,
    /// The positions at which file bytes are inserted, in ascending order.
    pub splices: Vec<Splice>,
    /// The offset of the throttle time field in the buffer, if the message has one.
    pub throttle_time_offset: Option<usize>,
}

impl Writer {
    /// Returns the size on the wire: the buffer plus the spliced bytes.
    #[must_use]
    pub fn wire_len(&self) -> usize {
        self.buf.len() + self.splices.iter().map(|splice| splice.len).sum::<usize>()
    }
}

impl Sink for Writer {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.buf.extend_from_slice(bytes);
    }
    #[inline]
    fn mark_splice(&mut self, len: usize) {
        self.splices.push(Splice {
            offset: self.buf.len(),
            len,
        });
    }
    #[inline]
    fn throttle_time_ms(&mut self, ms: i32) {
        self.throttle_time_offset = Some(self.buf.len());
        self.i32(ms);
    }
}
