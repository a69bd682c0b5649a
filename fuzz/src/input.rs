//! Reads structured values from the front of a fuzz input. Reads past the end return zero.

/// The unread part of an input.
#[derive(Clone, Copy, Debug)]
pub struct FuzzInput<'a>(pub &'a [u8]);

impl<'a> FuzzInput<'a> {
    /// Reads one byte.
    pub fn read_u8(&mut self) -> u8 {
        let Some((&first, rest)) = self.0.split_first() else {
            return 0;
        };
        self.0 = rest;
        first
    }

    /// Reads a big-endian 16-bit integer.
    pub fn read_u16(&mut self) -> usize {
        usize::from(self.read_u8()) << 8 | usize::from(self.read_u8())
    }

    /// Reads up to `len` bytes.
    pub fn read_bytes(&mut self, len: usize) -> &'a [u8] {
        let (head, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        head
    }

    /// Reads bytes that are prefixed with a two-byte length.
    pub fn read_prefixed(&mut self) -> &'a [u8] {
        let len = self.read_u16();
        self.read_bytes(len)
    }

    /// Returns whether the input is exhausted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
