//! Reads, measures and writes Kafka's primitive types, including the compact forms of KIP-482. This module has no
//! knowledge of specific messages.
//!
//! Invariants:
//!
//! - No read goes past the end of the frame.
//! - Every length is validated before use.
//! - The total memory allocated during decoding is limited to a small multiple of the bytes received.
//! - Recursion is no deeper than the nesting of the schemas.

mod read;
mod records;
mod tags;
mod write;

pub use read::{DecodeError, MAX_ARRAY_ELEMENTS, MAX_TAGGED_FIELDS, Reader};
pub use records::Records;
pub use tags::UnknownTags;
pub use write::{EncodeError, LengthSink, Sink, Splice, Writer};

/// A message or nested structure that can be read from a frame without copying its strings and bytes.
pub trait Decode<'a>: Sized {
    /// Decodes a value in the given version.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are malformed. See [`DecodeError`].
    fn decode(reader: &mut Reader<'a>, version: i16) -> Result<Self, DecodeError>;
}

/// A message or nested structure that can be written.
pub trait Encode {
    /// Encodes the value in the given version into any sink.
    ///
    /// # Errors
    ///
    /// Fails if a field has a value that `version` cannot represent. See [`EncodeError`].
    fn encode_to<S: Sink>(&self, sink: &mut S, version: i16) -> Result<(), EncodeError>;

    /// Returns the number of bytes that [`Encode::encode`] will write, including record bytes that are sent directly
    /// from a file.
    ///
    /// # Errors
    ///
    /// See [`Encode::encode_to`].
    fn encoded_len(&self, version: i16) -> Result<usize, EncodeError> {
        let mut sink = LengthSink::default();
        self.encode_to(&mut sink, version)?;
        Ok(sink.len())
    }

    /// Encodes into `writer`, reserving the space once.
    ///
    /// # Errors
    ///
    /// See [`Encode::encode_to`]. `writer` is then unchanged.
    fn encode(&self, writer: &mut Writer, version: i16) -> Result<(), EncodeError> {
        writer.buf.reserve(self.encoded_len(version)?);
        self.encode_to(writer, version)
    }
}

/// The name and version range of a message type.
pub trait Message {
    /// Kafka's name of the message.
    const NAME: &'static str;
    /// Oldest version with a schema.
    const MIN_VERSION: i16;
    /// Newest version with a schema, even if it is not stable yet.
    const MAX_VERSION: i16;
    /// First version with compact forms and tagged fields (KIP-482).
    const FIRST_FLEXIBLE_VERSION: Option<i16>;
}

/// A request type and its response type.
pub trait Request: Message {
    /// The API key.
    const KEY: crate::ApiKey;
    /// The response type, which may borrow from the frame that it is decoded from for the lifetime `'r`.
    type Response<'r>: Decode<'r>;

    /// Builds a response in `version` that rejects the entire request. The error is set in the top-level error field if
    /// that version has one, and otherwise on every item (such as a topic or partition) in the request.
    fn error_response(&self, version: i16, error: &types::ApiError) -> Self::Response<'static>;

    /// Converts a response into one that does not borrow from its frame.
    fn owned(response: Self::Response<'_>) -> Self::Response<'static>;
}

/// A response that has a top-level error field in every version.
pub trait FromApiError {
    /// Creates a response that contains only this error.
    fn from_error(error: &types::ApiError) -> Self;
}

/// A response message.
pub trait Response: Encode {
    /// Returns whether the top-level error code or any nested error code matches the given predicate.
    fn has_error_matching(&self, is: impl Fn(i16) -> bool + Copy) -> bool;

    /// Returns whether the response has a top-level or nested error.
    fn has_error(&self) -> bool {
        self.has_error_matching(|code| code != 0)
    }
}
