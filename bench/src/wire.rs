//! Handwritten encoding and decoding of Kafka protocol frames, so that the load generator does not share a codec with
//! the broker that it measures.
//! Only non-flexible API versions are used, so that response fields can be checked at fixed positions. Both Thalweg and
//! Kafka support these versions.

pub mod batch;
pub mod requests;

use conformance::error::{TestError, fail};

/// The position of the correlation ID in a size-prefixed request.
pub const CORRELATION_ID_POSITION: usize = 8;

/// Writes big-endian fields.
#[derive(Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    /// Writes an int8 or bool.
    pub fn i8(&mut self, value: i8) -> &mut Writer {
        self.0.push(value.cast_unsigned());
        self
    }

    /// Writes an int16.
    pub fn i16(&mut self, value: i16) -> &mut Writer {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes an int32.
    pub fn i32(&mut self, value: i32) -> &mut Writer {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes an int64.
    pub fn i64(&mut self, value: i64) -> &mut Writer {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Writes a string.
    pub fn string(&mut self, text: &str) -> &mut Writer {
        self.i16(i16::try_from(text.len()).unwrap_or(i16::MAX));
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    /// Writes a null string.
    pub fn null_string(&mut self) -> &mut Writer {
        self.i16(-1)
    }

    /// Writes a length-prefixed byte array.
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Writer {
        self.array_length(bytes.len());
        self.0.extend_from_slice(bytes);
        self
    }

    /// Writes an array length.
    pub fn array_length(&mut self, count: usize) -> &mut Writer {
        self.i32(i32::try_from(count).unwrap_or(i32::MAX))
    }

    /// Writes the frame's size into its first four bytes, which were reserved for it.
    pub fn finish_frame(mut self) -> Vec<u8> {
        let size = i32::try_from(self.0.len() - 4).unwrap_or(i32::MAX);
        self.0[..4].copy_from_slice(&size.to_be_bytes());
        self.0
    }
}

/// Reads big-endian fields. Reading past the end is an error.
pub struct Reader<'a> {
    bytes: &'a [u8],
    /// The position of the next byte.
    pub position: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { bytes, position: 0 }
    }

    /// Reads the error code at position `position`.
    pub fn error_code_at(bytes: &[u8], position: usize) -> Result<i16, TestError> {
        Reader { bytes, position }.i16()
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], TestError> {
        let found = self.bytes.get(self.position..self.position + N).and_then(|slice| slice.try_into().ok());
        self.position += N;
        match found {
            Some(found) => Ok(found),
            None => fail(format!("input has {} bytes, but {} are needed", self.bytes.len(), self.position)),
        }
    }

    /// Reads an int16.
    pub fn i16(&mut self) -> Result<i16, TestError> {
        self.read_array().map(i16::from_be_bytes)
    }

    /// Reads an int32.
    pub fn i32(&mut self) -> Result<i32, TestError> {
        self.read_array().map(i32::from_be_bytes)
    }

    /// Reads an int64.
    pub fn i64(&mut self) -> Result<i64, TestError> {
        self.read_array().map(i64::from_be_bytes)
    }

    /// Reads the length of an array or byte array. Null is read as 0.
    pub fn array_length(&mut self) -> Result<usize, TestError> {
        let count = usize::try_from(self.i32()?).unwrap_or(0);
        // Every element takes at least one byte, so a count larger than the buffer is invalid.
        if count > self.bytes.len() {
            return fail(format!("{count} elements cannot fit in {} bytes", self.bytes.len()));
        }
        Ok(count)
    }

    /// Reads a string's bytes. Null is read as empty.
    pub fn string(&mut self) -> Result<&'a [u8], TestError> {
        let length = usize::try_from(self.i16()?).unwrap_or(0);
        self.read_slice(length)
    }

    /// Reads a byte array. Null is read as empty.
    pub fn bytes(&mut self) -> Result<&'a [u8], TestError> {
        let length = self.array_length()?;
        self.read_slice(length)
    }

    fn read_slice(&mut self, length: usize) -> Result<&'a [u8], TestError> {
        let found = self.bytes.get(self.position..self.position + length);
        self.position += length;
        found.map_or_else(|| fail(format!("input ends inside a field of {length} bytes")), Ok)
    }
}

/// Reads an int32 at position `at`.
pub fn read_i32_at(bytes: &[u8], at: usize) -> Option<i32> {
    bytes.get(at..at + 4).and_then(|four| four.try_into().ok()).map(i32::from_be_bytes)
}

/// Reads an int64 at position `at`.
pub fn read_i64_at(bytes: &[u8], at: usize) -> Option<i64> {
    bytes.get(at..at + 8).and_then(|eight| eight.try_into().ok()).map(i64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::{Reader, Writer};

    #[test]
    fn reader_returns_written_fields_and_fails_at_end_of_buffer() {
        let mut writer = Writer::default();
        writer.i16(7).string("name").bytes(b"abc").null_string();
        let mut reader = Reader::new(&writer.0);
        assert_eq!(reader.i16().expect("there"), 7);
        assert_eq!(reader.string().expect("there"), b"name");
        assert_eq!(reader.bytes().expect("there"), b"abc");
        assert_eq!(reader.string().expect("there"), b"");
        assert!(reader.i16().is_err());
    }

    #[test]
    fn length_beyond_buffer_is_rejected() {
        assert!(Reader::new(&[0x7f, 0xff, 0xff, 0xff, 1]).array_length().is_err());
        assert!(Reader::new(&[0, 9, 1]).string().is_err());
    }
}
