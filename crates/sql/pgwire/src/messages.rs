//! Encoding and decoding of protocol messages.

use crate::error::ProtocolError;

/// The size limit for a message, and for a statement with its parameters filled in, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Removes the next message from `input`, if it is complete, and returns its type and body. Startup messages have no
/// type byte; 0 is returned for them.
pub(crate) fn take_message(
    input: &mut Vec<u8>,
    has_type: bool,
    bytes_max: usize,
) -> Result<Option<(u8, Vec<u8>)>, ProtocolError> {
    const LENGTH_BYTES: usize = size_of::<u32>();

    let type_bytes = if has_type { size_of::<u8>() } else { 0 };
    let Some(length) = input.get(type_bytes..).and_then(<[u8]>::first_chunk) else {
        return Ok(None);
    };

    // The length counts its own four bytes, but not the type.
    let length = u32::from_be_bytes(*length) as usize;
    if !(LENGTH_BYTES..=bytes_max).contains(&length) {
        return Err(ProtocolError(
            "invalid message length, or the client is using a different protocol",
        ));
    }

    let body_start = type_bytes + LENGTH_BYTES;
    let message_end = type_bytes + length;
    let Some(body) = input.get(body_start..message_end) else {
        return Ok(None);
    };
    let body = body.to_vec();
    let kind = if has_type { input[0] } else { 0 };

    input.drain(..message_end);
    Ok(Some((kind, body)))
}

/// A message above [`MESSAGE_BYTES_MAX`], which is discarded as it arrives.
pub(crate) struct OversizedMessage {
    pub(crate) kind: u8,
    pub(crate) length: usize,
    bytes_left: usize,
}

impl OversizedMessage {
    /// Returns the message at the start of `input` if it is too large. A negative length is left to [`take_message`].
    pub(crate) fn detect(input: &[u8]) -> Option<OversizedMessage> {
        let (&kind, rest) = input.split_first()?;
        let length = usize::try_from(i32::from_be_bytes(*rest.first_chunk()?)).ok()?;

        (length > MESSAGE_BYTES_MAX).then(|| OversizedMessage {
            kind,
            length,
            bytes_left: size_of_val(&kind) + length,
        })
    }

    /// Removes the bytes of this message from `input`. Returns whether its end has arrived.
    pub(crate) fn discard_from(&mut self, input: &mut Vec<u8>) -> bool {
        let count = self.bytes_left.min(input.len());
        input.drain(..count);
        self.bytes_left -= count;

        self.bytes_left == 0
    }
}

/// Appends an ErrorResponse. `position` is the index of the offending character, counted from 1.
pub(crate) fn write_error(
    output: &mut Vec<u8>,
    code: &str,
    message: &str,
    position: Option<usize>,
) {
    let position = position.map(|position| position.to_string());
    let fields = [
        (b'S', "ERROR"),
        (b'V', "ERROR"),
        (b'C', code),
        (b'M', message),
    ];
    let position_field = position.as_deref().map(|position| (b'P', position));

    write_fields(output, b'E', fields.into_iter().chain(position_field));
}

/// Appends a NoticeResponse.
pub(crate) fn write_notice(output: &mut Vec<u8>, severity: &str, message: &str) {
    let code = if severity == "WARNING" {
        "01000"
    } else {
        "00000"
    };
    let fields = [
        (b'S', severity),
        (b'V', severity),
        (b'C', code),
        (b'M', message),
    ];

    write_fields(output, b'N', fields.into_iter());
}

fn write_fields<'a>(
    output: &mut Vec<u8>,
    message_type: u8,
    fields: impl Iterator<Item = (u8, &'a str)>,
) {
    Writer::write_message(output, message_type, |to| {
        for (kind, text) in fields {
            to.write_byte(kind);
            to.write_cstring(text);
        }
        to.write_byte(0);
    });
}

/// A reader over an incoming message body.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn read_bytes(&mut self, length: usize) -> Result<&'a [u8], ProtocolError> {
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(ProtocolError(
            "the message is truncated: a field extends past its end",
        ))?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(crate) fn read_byte(&mut self) -> Result<u8, ProtocolError> {
        Ok(self.read_bytes(1)?[0])
    }

    pub(crate) fn read_i16(&mut self) -> Result<i16, ProtocolError> {
        Ok(i16::from_be_bytes([self.read_byte()?, self.read_byte()?]))
    }

    pub(crate) fn read_i32(&mut self) -> Result<i32, ProtocolError> {
        let bytes = self.read_bytes(4)?;
        Ok(i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }

    /// Reads a null-terminated string.
    pub(crate) fn read_cstring(&mut self) -> Result<&'a str, ProtocolError> {
        let end = self
            .0
            .iter()
            .position(|byte| *byte == 0)
            .ok_or(ProtocolError("a string is not null-terminated"))?;
        let text = std::str::from_utf8(self.read_bytes(end)?)
            .map_err(|_| ProtocolError("a string is not valid UTF-8"))?;
        self.read_byte()?;
        Ok(text)
    }

    /// Reads a count-prefixed list.
    pub(crate) fn read_list<T>(
        &mut self,
        mut item: impl FnMut(&mut Reader<'a>) -> Result<T, ProtocolError>,
    ) -> Result<Vec<T>, ProtocolError> {
        (0..self.read_i16()?).map(|_| item(self)).collect()
    }
}

/// A writer for an outgoing message body.
pub(crate) struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    /// Appends a message, filling in its length after the body is written.
    pub(crate) fn write_message(to: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Writer<'_>)) {
        to.push(kind);
        let start = to.len();
        to.extend_from_slice(&[0; 4]);
        body(&mut Writer(to));
        let length = (to.len() - start) as u32;
        to[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }

    pub(crate) fn write_byte(&mut self, byte: u8) {
        self.0.push(byte);
    }

    pub(crate) fn write_i16(&mut self, number: i16) {
        self.0.extend_from_slice(&number.to_be_bytes());
    }

    pub(crate) fn write_i32(&mut self, number: i32) {
        self.0.extend_from_slice(&number.to_be_bytes());
    }

    pub(crate) fn write_cstring(&mut self, text: &str) {
        self.0.extend(text.bytes().filter(|byte| *byte != 0));
        self.0.push(0);
    }

    /// Writes raw bytes.
    pub(crate) fn write_raw(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Writes a length-prefixed value.
    pub(crate) fn write_length_prefixed(&mut self, value: &[u8]) {
        self.write_i32(value.len() as i32);
        self.0.extend_from_slice(value);
    }
}
