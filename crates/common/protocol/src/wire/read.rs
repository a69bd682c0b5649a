//! Reading primitives from borrowed bytes.

use super::UnknownTags;
use std::borrow::Cow;
use std::fmt;
use types::Uuid;

/// The maximum number of elements in an array, as in Kafka 4.4 (CVE-2026-111108).
pub const MAX_ARRAY_ELEMENTS: usize = 1_000_000;
/// The maximum number of tagged fields in a structure, as in Kafka 4.4 (CVE-2026-111115).
pub const MAX_TAGGED_FIELDS: u32 = 10_000;
/// The maximum string length in bytes, compact or not, as in Kafka.
const STRING_BYTES_MAX: usize = 0x7fff;
/// The number of bytes that the decoder may allocate for each byte in the first MiB of a frame. Decoded values can be
/// much larger than their encoding, and this factor is high enough even for an array of three-character names.
const ALLOC_BUDGET_PER_BYTE: usize = 16;
/// The number of bytes at the start of a frame (1 MiB) to which `ALLOC_BUDGET_PER_BYTE` applies. Later bytes get a
/// lower allocation budget.
const HIGH_ALLOC_BUDGET_PREFIX_LEN: usize = 1 << 20;
/// The number of bytes that the decoder may allocate for each byte after the first MiB of a frame. It is lower than
/// `ALLOC_BUDGET_PER_BYTE` because only very short names need the higher factor, and no legitimate frame this large
/// consists only of such names (S07 in docs/internals/attacks.md).
const ALLOC_BUDGET_PER_TAIL_BYTE: usize = 4;
/// The number of bytes that the decoder may always allocate, in addition to the budget that depends on the frame's
/// size. It ensures that small messages never reach the allocation limit.
const BASE_ALLOC_BUDGET: usize = 64 * 1024;

/// The reason why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// More bytes are needed than are left.
    Truncated {
        /// Bytes that the next field needs.
        needed_bytes: usize,
        /// Bytes that are left.
        remaining_bytes: usize,
    },
    /// A length is below -1, or is -1 (null) for a field that is not nullable in this version.
    InvalidLength(i64),
    /// More elements than [`MAX_ARRAY_ELEMENTS`].
    TooManyElements(usize),
    /// More tagged fields than [`MAX_TAGGED_FIELDS`].
    TooManyTags(u32),
    /// A tag is not in ascending order.
    UnorderedTag(u32),
    /// A tagged field has extra bytes after its value.
    TrailingBytes(usize),
    /// A varint is too long for its type.
    InvalidVarint,
    /// A string that is not UTF-8.
    InvalidUtf8,
    /// Decoding would allocate far more memory than the frame's size.
    AllocationLimit,
    /// The message has no such version.
    UnsupportedVersion(i16),
    /// The record type or frame version is unknown.
    UnknownRecord(i64),
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DecodeError::Truncated {
                needed_bytes,
                remaining_bytes,
            } => {
                write!(
                    f,
                    "truncated input: need {needed_bytes} bytes, but only {remaining_bytes} remain"
                )
            }
            DecodeError::InvalidLength(length) => {
                write!(f, "invalid length {length} for this field")
            }
            DecodeError::TooManyElements(n) => {
                write!(
                    f,
                    "an array of {n} elements exceeds the limit of {MAX_ARRAY_ELEMENTS}"
                )
            }
            DecodeError::TooManyTags(n) => write!(
                f,
                "{n} tagged fields exceed the limit of {MAX_TAGGED_FIELDS}"
            ),
            DecodeError::UnorderedTag(tag) => write!(f, "tag {tag} is not in ascending order"),
            DecodeError::TrailingBytes(n) => write!(f, "{n} bytes follow the end of the value"),
            DecodeError::InvalidVarint => f.write_str("a variable-length integer is too long"),
            DecodeError::InvalidUtf8 => f.write_str("a string is not valid UTF-8"),
            DecodeError::AllocationLimit => {
                f.write_str("decoding the message would use far more memory than its encoded size")
            }
            DecodeError::UnsupportedVersion(version) => {
                write!(f, "unsupported message version {version}")
            }
            DecodeError::UnknownRecord(id) => {
                write!(f, "unknown record type or frame version {id}")
            }
        }
    }
}

impl std::error::Error for DecodeError {}

/// A cursor over the bytes of one frame.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    alloc_budget: usize,
}

macro_rules! fixed {
    ($($name:ident -> $type:ty;)*) => {$(
        #[doc = concat!("Reads a big-endian `", stringify!($type), "`.")]
        /// Reads a big-endian number.
        ///
        /// # Errors
        /// Returns [`DecodeError::Truncated`] if too few bytes remain.
        #[inline]
        pub fn $name(&mut self) -> Result<$type, DecodeError> {
            Ok(<$type>::from_be_bytes(self.take_array()?))
        }
    )*};
}

impl<'a> Reader<'a> {
    /// Creates a reader over `bytes`. The amount of memory that decoding may allocate is limited based on the length of
    /// `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        let prefix_len = bytes.len().min(HIGH_ALLOC_BUDGET_PREFIX_LEN);
        let prefix_budget = prefix_len * ALLOC_BUDGET_PER_BYTE;
        let tail_budget = (bytes.len() - prefix_len).saturating_mul(ALLOC_BUDGET_PER_TAIL_BYTE);

        Self {
            rest: bytes,
            alloc_budget: prefix_budget + tail_budget + BASE_ALLOC_BUDGET,
        }
    }

    /// Returns the unread bytes.
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns the number of unread bytes.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Takes the next `len` bytes without copying them.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        match self.rest.split_at_checked(len) {
            Some((head, rest)) => {
                self.rest = rest;
                Ok(head)
            }
            None => Err(DecodeError::Truncated {
                needed_bytes: len,
                remaining_bytes: self.rest.len(),
            }),
        }
    }

    #[inline]
    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.rest.split_first_chunk::<N>() {
            Some((chunk, rest)) => {
                self.rest = rest;
                Ok(*chunk)
            }
            None => Err(DecodeError::Truncated {
                needed_bytes: N,
                remaining_bytes: self.rest.len(),
            }),
        }
    }

    fixed! {
        i8 -> i8;
        i16 -> i16;
        i32 -> i32;
        i64 -> i64;
        u16 -> u16;
        u32 -> u32;
        f64 -> f64;
    }

    /// Reads a boolean: 0 is false, anything else true, as Kafka reads it.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.i8()? != 0)
    }

    /// Reads a 16-byte UUID.
    ///
    /// # Errors
    ///
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn uuid(&mut self) -> Result<Uuid, DecodeError> {
        Ok(Uuid::from_bytes(self.take_array()?))
    }

    /// Reads an unsigned varint of at most 5 bytes (KIP-482).
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::InvalidVarint`].
    #[inline]
    pub fn uvarint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0_u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.take_array()?;
            // The first four bytes hold 28 bits, which leaves four bits for the fifth.
            if shift == 28 && byte > 0x0f {
                return Err(DecodeError::InvalidVarint);
            }

            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }

        Err(DecodeError::InvalidVarint)
    }

    /// Reads the length prefix of bytes or an array. Returns `None` for null.
    #[inline]
    fn read_length_prefix(&mut self, compact: bool) -> Result<Option<usize>, DecodeError> {
        if compact {
            let plus_one = self.uvarint()?;
            return Ok(plus_one.checked_sub(1).map(|len| len as usize));
        }

        let len = self.i32()?;
        match len {
            -1 => Ok(None),
            _ => usize::try_from(len)
                .map(Some)
                .map_err(|_| DecodeError::InvalidLength(i64::from(len))),
        }
    }

    /// Reads a nullable string.
    ///
    /// # Errors
    ///
    /// Fails if the length is invalid, the input is truncated, or the string is not UTF-8.
    #[inline]
    pub fn nullable_string(&mut self, compact: bool) -> Result<Option<Cow<'a, str>>, DecodeError> {
        let len = if compact {
            self.read_length_prefix(true)?
        } else {
            match self.i16()? {
                -1 => None,
                len @ 0.. => Some(len as usize),
                len => return Err(DecodeError::InvalidLength(i64::from(len))),
            }
        };
        let Some(len) = len else { return Ok(None) };
        if len > STRING_BYTES_MAX {
            return Err(DecodeError::InvalidLength(len as i64));
        }

        let text = std::str::from_utf8(self.take(len)?).map_err(|_| DecodeError::InvalidUtf8)?;
        Ok(Some(Cow::Borrowed(text)))
    }

    /// Reads a non-null string.
    ///
    /// # Errors
    ///
    /// See [`Reader::nullable_string`]. A null yields [`DecodeError::InvalidLength`].
    #[inline]
    pub fn string(&mut self, compact: bool) -> Result<Cow<'a, str>, DecodeError> {
        self.nullable_string(compact)?
            .ok_or(DecodeError::InvalidLength(-1))
    }

    /// Reads nullable bytes.
    ///
    /// # Errors
    ///
    /// Fails if the length is invalid or the input is truncated.
    #[inline]
    pub fn nullable_bytes(&mut self, compact: bool) -> Result<Option<Cow<'a, [u8]>>, DecodeError> {
        match self.read_length_prefix(compact)? {
            None => Ok(None),
            Some(len) => Ok(Some(Cow::Borrowed(self.take(len)?))),
        }
    }

    /// Reads non-null bytes.
    ///
    /// # Errors
    ///
    /// See [`Reader::nullable_bytes`]. A null yields [`DecodeError::InvalidLength`].
    #[inline]
    pub fn bytes(&mut self, compact: bool) -> Result<Cow<'a, [u8]>, DecodeError> {
        self.nullable_bytes(compact)?
            .ok_or(DecodeError::InvalidLength(-1))
    }

    /// Reads a nullable array, calling `element` for each element.
    ///
    /// # Errors
    ///
    /// Returns length errors, errors from `element`, [`DecodeError::TooManyElements`] and
    /// [`DecodeError::AllocationLimit`].
    #[inline]
    pub fn nullable_array<T>(
        &mut self,
        compact: bool,
        mut element: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let Some(count) = self.read_length_prefix(compact)? else {
            return Ok(None);
        };
        self.charge_allocation(count, size_of::<T>())?;

        // Every element takes at least one byte, so a count greater than the number of remaining bytes is invalid.
        // Kafka makes the same check.
        if count > self.remaining() {
            return Err(DecodeError::Truncated {
                needed_bytes: count,
                remaining_bytes: self.remaining(),
            });
        }

        // Allocate the full capacity up front. It has already been charged to the allocation budget, and growing the
        // vector instead would briefly use up to three times as much memory.
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(element(self)?);
        }

        Ok(Some(elements))
    }

    /// Reads a non-null array.
    ///
    /// # Errors
    ///
    /// See [`Reader::nullable_array`]. A null yields [`DecodeError::InvalidLength`].
    #[inline]
    pub fn array<T>(
        &mut self,
        compact: bool,
        element: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        self.nullable_array(compact, element)?
            .ok_or(DecodeError::InvalidLength(-1))
    }

    /// Deducts the memory for `count` elements of `size` bytes each from the amount that decoding may still allocate.
    fn charge_allocation(&mut self, count: usize, size: usize) -> Result<(), DecodeError> {
        if count > MAX_ARRAY_ELEMENTS {
            return Err(DecodeError::TooManyElements(count));
        }

        let bytes = count.saturating_mul(size.max(1));
        self.alloc_budget = self
            .alloc_budget
            .checked_sub(bytes)
            .ok_or(DecodeError::AllocationLimit)?;
        Ok(())
    }

    /// Reads a tagged field section (KIP-482). For each tag, the `known` callback decodes the value and returns `true`
    /// if it recognizes the tag. The bytes of other tags are stored in `unknown`.
    ///
    /// # Errors
    ///
    /// Fails if `known` fails, if there are too many tags, if they are out of order, or if a value does not match its
    /// declared size.
    pub fn tagged(
        &mut self,
        unknown: &mut UnknownTags,
        mut known: impl FnMut(&mut Self, u32) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        match self.uvarint()? {
            0 => Ok(()),
            count => self.read_nonempty_tags(count, unknown, &mut known),
        }
    }

    /// Reads a tagged field section that has at least one field. Tagged fields are rare, so this is kept in a separate,
    /// non-generic function to avoid compiling a copy of it for every message type.
    fn read_nonempty_tags(
        &mut self,
        count: u32,
        unknown: &mut UnknownTags,
        known: &mut dyn FnMut(&mut Self, u32) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        if count > MAX_TAGGED_FIELDS {
            return Err(DecodeError::TooManyTags(count));
        }

        let mut previous = None;
        for _ in 0..count {
            let tag = self.uvarint()?;
            if previous.is_some_and(|previous| tag <= previous) {
                return Err(DecodeError::UnorderedTag(tag));
            }
            previous = Some(tag);

            self.read_tag_value(tag, unknown, known)?;
        }

        Ok(())
    }

    /// Reads the size and value of one tagged field. The value goes to `unknown` unless `known` recognizes the tag, in
    /// which case `known` must consume all of it.
    fn read_tag_value(
        &mut self,
        tag: u32,
        unknown: &mut UnknownTags,
        known: &mut dyn FnMut(&mut Self, u32) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        let size = self.uvarint()? as usize;
        let mut value = Reader {
            rest: self.take(size)?,
            alloc_budget: self.alloc_budget,
        };

        let is_known = known(&mut value, tag)?;
        if !is_known {
            value.charge_allocation(1, value.remaining() + size_of::<(u32, Vec<u8>)>())?;
            unknown.push(tag, value.rest.to_vec());
        } else if value.remaining() > 0 {
            return Err(DecodeError::TrailingBytes(value.remaining()));
        }

        // The value has its own reader, but shares the frame's allocation budget.
        self.alloc_budget = value.alloc_budget;
        Ok(())
    }
}
