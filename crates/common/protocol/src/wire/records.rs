//! A field of type `records`: one or more record batches, opaque to this crate.

use std::borrow::Cow;

/// Record batches inside a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Records<'a> {
    /// A null value.
    #[default]
    Null,
    /// The batches' bytes.
    Bytes(Cow<'a, [u8]>),
    /// The length of record batches that will be sent directly from a file. The encoder writes only the length, and
    /// adds a [`Splice`](crate::wire::Splice) that marks where the file's bytes belong. Decoding never produces this
    /// variant.
    FileRegionLen(usize),
}

impl Records<'_> {
    /// Returns the size of the batches in bytes, or 0 for null.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Records::Null => 0,
            Records::Bytes(bytes) => bytes.len(),
            Records::FileRegionLen(len) => *len,
        }
    }

    /// Returns whether there are no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Converts to a value that owns its bytes.
    #[must_use]
    pub fn into_owned(self) -> Records<'static> {
        match self {
            Records::Null => Records::Null,
            Records::Bytes(bytes) => Records::Bytes(Cow::Owned(bytes.into_owned())),
            Records::FileRegionLen(len) => Records::FileRegionLen(len),
        }
    }
}
