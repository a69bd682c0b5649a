//! Decodes the text files that people edit: configs, passwords, certificates, schemas and scripts.
//!
//! A file is UTF-8 unless its byte order mark says UTF-16. No other encoding is guessed, and bytes that cannot be
//! decoded never become part of a value. Line endings and spaces are left to the parser of each format.

use std::io;

/// The character that takes the place of bytes that cannot be decoded.
const REPLACEMENT: char = char::REPLACEMENT_CHARACTER;

/// A file contains bytes that are not text. The message omits them, because they may be part of a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line} is not valid text: save the file as UTF-8, or as UTF-16 with a byte order mark"
)]
pub struct Undecodable {
    /// The number of the line, from 1.
    pub line: usize,
}

impl From<Undecodable> for io::Error {
    fn from(error: Undecodable) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Reads `source` to its end and [decodes](decode) it.
///
/// # Errors
/// Fails if reading fails, or with [`io::ErrorKind::InvalidData`] if decoding fails.
pub fn read_to_string(mut source: impl io::Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    Ok(decode(&bytes)?)
}

/// Returns the text of a file, without its byte order mark.
///
/// # Errors
/// Returns the first line that cannot be decoded or that contains a NUL character.
pub fn decode(bytes: &[u8]) -> Result<String, Undecodable> {
    decode_commented(bytes, str::to_owned)
}

/// Works like [`decode`], but tolerates undecodable bytes in comments, where they become U+FFFD.
///
/// Only the parser of a format knows what a comment is. `without_comments` therefore returns all that the parser keeps
/// of a text, or the whole text if it has a syntax error. It is not called for a file that decodes cleanly.
///
/// # Errors
/// Returns the first line that has undecodable bytes outside a comment, or a NUL character.
pub fn decode_commented(
    bytes: &[u8],
    without_comments: impl Fn(&str) -> String,
) -> Result<String, Undecodable> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    let error_at = |position: usize| Undecodable {
        line: text[..position].matches('\n').count() + 1,
    };

    // No format allows NUL, and in a properties file it would silently turn each key into an unknown one.
    if let Some(position) = text.find('\0') {
        return Err(error_at(position));
    }
    if !has_errors {
        return Ok(text.into_owned());
    }

    let are_comments_through = |position: &usize| {
        let (head, tail) = text.split_at(position + REPLACEMENT.len_utf8());
        let candidate = head.to_owned() + &tail.replace(REPLACEMENT, "x");
        !without_comments(&candidate).contains(REPLACEMENT)
    };
    let positions: Vec<usize> = text.match_indices(REPLACEMENT).map(|(at, _)| at).collect();
    match positions.get(positions.partition_point(are_comments_through)) {
        Some(position) => Err(error_at(*position)),
        None => Ok(text.into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name=Müller 🦀 \r\n\r\n";

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    fn without_comments(text: &str) -> String {
        text.lines().filter(|line| !line.starts_with('#')).collect()
    }

    #[test]
    fn byte_order_mark_selects_the_encoding_and_is_removed() {
        let marked = format!("\u{feff}{TEXT}");

        for bytes in [
            TEXT.into(),
            marked.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(read_to_string(bytes.as_slice()).unwrap(), TEXT);
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_their_line() {
        assert_eq!(decode(b"a\nM\xfcller\n\xfc"), Err(Undecodable { line: 2 }));
        assert_eq!(
            decode(&utf16("a=b", u16::to_le_bytes)),
            Err(Undecodable { line: 1 })
        );
    }

    #[test]
    fn replacement_character_in_a_valid_file_is_data() {
        assert_eq!(decode("\u{fffd}".as_bytes()).as_deref(), Ok("\u{fffd}"));
    }

    #[test]
    fn undecodable_bytes_matter_only_outside_comments() {
        let decode = |bytes| decode_commented(bytes, without_comments);

        assert_eq!(decode(b"# \xfc\na=b").as_deref(), Ok("# \u{fffd}\na=b"));
        assert_eq!(
            decode(b"# \xfc\xfc\na=b\nc=#\xfc\n# \xfc\nd=\xfc"),
            Err(Undecodable { line: 3 })
        );
    }
}
