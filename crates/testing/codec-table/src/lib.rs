//! A type-erased table of codec functions for every protocol message, for tests and fuzz targets that iterate over all
//! messages.

/// Builds the [`CODECS`] entry for a message type in `protocol::messages`.
macro_rules! codec {
    ($module:ident :: $name:ident $(<$life:lifetime>)?) => {
        $crate::Codec {
            name: <protocol::messages::$module::$name $(<$life>)? as protocol::wire::Message>::NAME,
            min_version: <protocol::messages::$module::$name $(<$life>)? as protocol::wire::Message>::MIN_VERSION,
            max_version: <protocol::messages::$module::$name $(<$life>)? as protocol::wire::Message>::MAX_VERSION,
            round_trip: |bytes, version| {
                $crate::round_trip::<protocol::messages::$module::$name $(<$life>)?>(bytes, version)
            },
            transcode: |bytes, from, to| {
                $crate::transcode::<protocol::messages::$module::$name $(<$life>)?>(bytes, from, to)
            },
            describe: |bytes, version| {
                $crate::decode_to_debug_string::<protocol::messages::$module::$name $(<$life>)?>(bytes, version)
            },
        }
    };
}

#[rustfmt::skip]
mod table;

use protocol::wire::{Decode, DecodeError, Encode, EncodeError, Reader, Writer};
pub use table::CODECS;

/// Function that converts a message from one version to another. The inner error means that the target version cannot
/// represent it.
pub type Transcode = fn(&[u8], i16, i16) -> Result<Result<Vec<u8>, EncodeError>, DecodeError>;

/// The version range and type-erased codec functions of one message.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    /// The message's name in Kafka.
    pub name: &'static str,
    /// Oldest version.
    pub min_version: i16,
    /// Newest version.
    pub max_version: i16,
    /// See [`round_trip`].
    pub round_trip: fn(&[u8], i16) -> Result<Vec<u8>, DecodeError>,
    /// See [`transcode`].
    pub transcode: Transcode,
    /// See [`decode_to_debug_string`].
    pub describe: fn(&[u8], i16) -> Result<String, DecodeError>,
}

/// Decodes a message and encodes it again.
///
/// # Errors
///
/// Fails if the bytes are not a valid message of this type.
///
/// # Panics
///
/// Panics if the decoded message cannot be encoded in the same version, or if its encoded length differs from the
/// computed one. Both indicate a codec bug.
pub fn round_trip<'a, T: Decode<'a> + Encode>(
    bytes: &'a [u8],
    version: i16,
) -> Result<Vec<u8>, DecodeError> {
    Ok(transcode::<T>(bytes, version, version)?.expect("a decoded message should encode"))
}

/// Decodes a message of version `from` and encodes it in version `to`.
///
/// # Errors
///
/// The outer error means that the bytes are not a valid message of this type, and the inner one that version `to`
/// cannot represent it.
///
/// # Panics
///
/// Panics if the encoded length differs from the computed one.
pub fn transcode<'a, T: Decode<'a> + Encode>(
    bytes: &'a [u8],
    from: i16,
    to: i16,
) -> Result<Result<Vec<u8>, EncodeError>, DecodeError> {
    let message = T::decode(&mut Reader::new(bytes), from)?;
    let mut writer = Writer::default();
    Ok(message.encode(&mut writer, to).map(|()| {
        let announced = message
            .encoded_len(to)
            .expect("an encoded message should have a length");
        assert_eq!(
            writer.wire_len(),
            announced,
            "the computed length should equal the written length"
        );
        writer.buf
    }))
}

/// Decodes a message and formats it with `Debug`.
///
/// # Errors
///
/// Fails if the bytes are not a valid message of this type or have trailing data.
pub fn decode_to_debug_string<'a, T: Decode<'a> + std::fmt::Debug>(
    bytes: &'a [u8],
    version: i16,
) -> Result<String, DecodeError> {
    let mut reader = Reader::new(bytes);
    let message = T::decode(&mut reader, version)?;
    match reader.remaining() {
        0 => Ok(format!("{message:?}")),
        left => Err(DecodeError::TrailingBytes(left)),
    }
}
