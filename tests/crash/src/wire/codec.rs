//! Encodes and decodes Kafka's big-endian primitive types. Lengths are validated before use.

use conformance::error::{TestError, fail};

/// Writes a request's body.
#[derive(Debug, Default)]
pub struct Encoder {
    /// The bytes that were written so far.
    pub bytes: Vec<u8>,
}

impl Encoder {
    /// Writes an int8 or a boolean.
    pub fn i8(&mut self, value: i8) -> &mut Encoder {
        self.raw_bytes(&value.to_be_bytes())
    }

    /// Writes an int16.
    pub fn i16(&mut self, value: i16) -> &mut Encoder {
        self.raw_bytes(&value.to_be_bytes())
    }

    /// Writes an int32.
    pub fn i32(&mut self, value: i32) -> &mut Encoder {
        self.raw_bytes(&value.to_be_bytes())
    }

    /// Writes an int64.
    pub fn i64(&mut self, value: i64) -> &mut Encoder {
        self.raw_bytes(&value.to_be_bytes())
    }

    /// Writes a string.
    pub fn string(&mut self, value: &str) -> &mut Encoder {
        self.i16(i16::try_from(value.len()).unwrap_or(i16::MAX))
            .raw_bytes(value.as_bytes())
    }

    /// Writes a null string.
    pub fn null_string(&mut self) -> &mut Encoder {
        self.i16(-1)
    }

    /// Writes the length of an array or byte string.
    pub fn length_prefix(&mut self, len: usize) -> &mut Encoder {
        self.i32(i32::try_from(len).unwrap_or(i32::MAX))
    }

    /// Writes raw bytes.
    pub fn raw_bytes(&mut self, bytes: &[u8]) -> &mut Encoder {
        self.bytes.extend_from_slice(bytes);
        self
    }
}

/// Reads a response's body.
pub struct Decoder<'a> {
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    /// Creates a decoder at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Decoder<'a> {
        Decoder { rest: bytes }
    }

    /// Reads the next `len` bytes.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], TestError> {
        match self.rest.split_at_checked(len) {
            Some((head, rest)) => {
                self.rest = rest;
                Ok(head)
            }
            None => fail(format!(
                "a response ends {} bytes early",
                len - self.rest.len()
            )),
        }
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], TestError> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.take(N)?);
        Ok(bytes)
    }

    /// Reads an int8.
    pub fn i8(&mut self) -> Result<i8, TestError> {
        self.take_array().map(i8::from_be_bytes)
    }

    /// Reads an int16.
    pub fn i16(&mut self) -> Result<i16, TestError> {
        self.take_array().map(i16::from_be_bytes)
    }

    /// Reads an int32.
    pub fn i32(&mut self) -> Result<i32, TestError> {
        self.take_array().map(i32::from_be_bytes)
    }

    /// Reads an int64.
    pub fn i64(&mut self) -> Result<i64, TestError> {
        self.take_array().map(i64::from_be_bytes)
    }

    /// Reads a string. Null is returned as empty.
    pub fn string(&mut self) -> Result<String, TestError> {
        let len = usize::try_from(self.i16()?).unwrap_or(0);
        Ok(String::from_utf8_lossy(self.take(len)?).into_owned())
    }

    /// Reads a byte string. Null is returned as empty.
    pub fn bytes(&mut self) -> Result<&'a [u8], TestError> {
        let len = usize::try_from(self.i32()?).unwrap_or(0);
        self.take(len)
    }

    /// Reads every element of an array. Null is returned as empty.
    pub fn read_array<T>(
        &mut self,
        mut read: impl FnMut(&mut Decoder<'a>) -> Result<T, TestError>,
    ) -> Result<Vec<T>, TestError> {
        let len = self.i32()?.max(0);
        (0..len).map(|_| read(self)).collect()
    }
}
