//! The encoded bodies of requests and responses.

use protocol::wire::{Encode, EncodeError, Sink};
use std::ops::Deref;

/// A body that is already encoded.
pub(crate) struct EncodedBody<'b>(pub(crate) &'b [u8]);

impl Encode for EncodedBody<'_> {
    fn encode_to<S: Sink>(&self, sink: &mut S, _version: i16) -> Result<(), EncodeError> {
        sink.put(self.0);
        Ok(())
    }
}

/// The bytes of a response after its header.
#[derive(Debug)]
pub struct ResponseBody {
    pub(crate) bytes: Vec<u8>,
    pub(crate) body_offset: usize,
}

impl From<Vec<u8>> for ResponseBody {
    fn from(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            body_offset: 0,
        }
    }
}

impl Deref for ResponseBody {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.body_offset..]
    }
}
