//! Request and response framing: an int32 size, a header and a body.

use crate::ApiKey;
use crate::wire::{
    DecodeError, Encode, EncodeError, LengthSink, Reader, Sink, UnknownTags, Writer,
};
use std::borrow::Cow;
use std::fmt;

/// The length of the size prefix before every frame.
const SIZE_BYTES: usize = 4;
const CORRELATION_ID_BYTES: usize = 4;

/// The header of a request, version 1 or 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader<'a> {
    /// The API key.
    pub key: i16,
    /// The API version.
    pub version: i16,
    /// The correlation ID, which the response must echo.
    pub correlation_id: i32,
    /// The client ID.
    pub client_id: Option<Cow<'a, str>>,
}

/// The reason why a request header is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// There is no such API.
    UnknownKey {
        /// The requested API key.
        key: i16,
    },
    /// The API version is not supported. For an ApiVersions request, the broker reports this error in a version 0
    /// response (KIP-511).
    UnsupportedVersion {
        /// The requested API key.
        key: i16,
        /// The requested version.
        version: i16,
        /// The correlation ID, which the response must echo.
        correlation_id: i32,
    },
    /// The header is malformed.
    Malformed(DecodeError),
}

impl fmt::Display for HeaderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HeaderError::UnknownKey { key } => write!(f, "API key {key} does not exist"),
            HeaderError::UnsupportedVersion { key, version, .. } => {
                write!(
                    f,
                    "API {} does not support version {version}",
                    ApiKey::from_code(*key).map_or("?", ApiKey::name)
                )
            }
            HeaderError::Malformed(error) => write!(f, "the request header is malformed: {error}"),
        }
    }
}

impl std::error::Error for HeaderError {}

impl From<DecodeError> for HeaderError {
    fn from(error: DecodeError) -> Self {
        HeaderError::Malformed(error)
    }
}

/// Decodes a request header from a frame without its size prefix, leaving `reader` at the body.
///
/// # Errors
///
/// See [`HeaderError`]. The key, version and correlation ID are read first, so that they can be reported.
pub fn decode_request_header<'a>(
    reader: &mut Reader<'a>,
) -> Result<RequestHeader<'a>, HeaderError> {
    let key = reader.i16()?;
    let version = reader.i16()?;
    let correlation_id = reader.i32()?;

    let api = ApiKey::from_code(key).ok_or(HeaderError::UnknownKey { key })?;
    let is_supported = api
        .stable_versions()
        .is_some_and(|versions| versions.contains(&version));
    if !is_supported {
        return Err(HeaderError::UnsupportedVersion {
            key,
            version,
            correlation_id,
        });
    }

    // The client ID is never encoded as a compact string, even in header version 2, so that a broker can read it
    // regardless of the header version (KIP-482).
    let client_id = reader.nullable_string(false)?;
    if api.request_header_version(version) >= 2 {
        reader.tagged(&mut UnknownTags::default(), |_, _| Ok(false))?;
    }

    Ok(RequestHeader {
        key,
        version,
        correlation_id,
        client_id,
    })
}

/// Encodes a complete request frame, including the size prefix.
///
/// # Errors
///
/// Fails if the body cannot be encoded in this version.
pub fn encode_request(
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    body: &impl Encode,
) -> Result<Vec<u8>, EncodeError> {
    let mut header = LengthSink::default();
    write_request_header(&mut header, key, version, correlation_id, client_id)?;
    let size = header.len() + body.encoded_len(version)?;
    let wire_size = i32::try_from(size).map_err(|_| EncodeError::TooLong(size))?;

    let mut writer = Writer {
        buf: Vec::with_capacity(SIZE_BYTES + size),
        ..Writer::default()
    };
    writer.i32(wire_size);
    write_request_header(&mut writer, key, version, correlation_id, client_id)?;
    body.encode_to(&mut writer, version)?;

    Ok(writer.buf)
}

fn write_request_header<S: Sink>(
    sink: &mut S,
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
) -> Result<(), EncodeError> {
    sink.i16(key.code());
    sink.i16(version);
    sink.i32(correlation_id);
    sink.string(false, client_id)?;

    // A flexible header ends with its number of tagged fields.
    if key.request_header_version(version) >= 2 {
        sink.uvarint(0);
    }
    Ok(())
}

/// Appends a complete response frame to `writer`, including the size prefix. The size also counts record bytes that
/// will be sent directly from a file.
///
/// # Errors
///
/// Fails if the body cannot be encoded in this version. `writer` is then unchanged.
pub fn encode_response(
    correlation_id: i32,
    key: ApiKey,
    version: i16,
    body: &impl Encode,
    writer: &mut Writer,
) -> Result<(), EncodeError> {
    // A flexible header ends with its number of tagged fields, which is zero and takes one byte.
    let is_flexible = key.response_header_version(version) >= 1;
    let header_bytes = if is_flexible {
        CORRELATION_ID_BYTES + 1
    } else {
        CORRELATION_ID_BYTES
    };
    let size = header_bytes + body.encoded_len(version)?;
    let wire_size = i32::try_from(size).map_err(|_| EncodeError::TooLong(size))?;

    writer.buf.reserve(SIZE_BYTES + size);
    writer.i32(wire_size);
    writer.i32(correlation_id);
    if is_flexible {
        writer.uvarint(0);
    }

    body.encode_to(writer, version)
}

/// Decodes a response header from a frame without its size prefix and returns the correlation ID, leaving `reader` at
/// the body.
///
/// # Errors
///
/// Fails if the header is malformed.
pub fn decode_response_header(
    reader: &mut Reader<'_>,
    key: ApiKey,
    version: i16,
) -> Result<i32, DecodeError> {
    let correlation_id = reader.i32()?;
    if key.response_header_version(version) >= 1 {
        reader.tagged(&mut UnknownTags::default(), |_, _| Ok(false))?;
    }
    Ok(correlation_id)
}
