//! Reads the input of `thalweg produce` in blocks of complete lines.

use clap::ValueEnum;
use cli_common::output::Failure;
use encoding_rs::{Encoding, UTF_8};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use tokio::sync::mpsc;

/// Number of bytes per read of the input.
const BLOCK_BYTES: usize = 256 * 1024;
/// Maximum number of blocks queued for the sender.
const MAX_QUEUED_LINE_BLOCKS: usize = 16;
/// Maximum line length. No broker would accept a larger record.
const MAX_LINE_BYTES: usize = 256 * 1024 * 1024;
/// The length of the longest byte order mark.
const MAX_BOM_BYTES: u64 = 3;

/// The input line format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum InputFormat {
    /// A value, or a key and a value. Lines end with LF or CRLF, and a byte order mark selects UTF-8 or UTF-16
    Text,
    /// Like text, but every byte is sent, including a byte order mark and a CR before the LF
    Binary,
    /// A JSON object with key, value, headers and timestamp, as printed by `thalweg consume --output json`
    Json,
    /// The whole input, byte for byte, is the value of one record
    Whole,
}

type LineBlockResult = io::Result<Vec<u8>>;

/// Starts a thread that reads blocks of complete lines, or the whole input as one block.
pub(super) fn spawn_reader(
    file: &Path,
    format: InputFormat,
) -> Result<mpsc::Receiver<LineBlockResult>, Failure> {
    let input: Box<dyn Read + Send> = if file.as_os_str() == "-" {
        Box::new(io::stdin())
    } else {
        let opened = File::open(file)
            .map_err(|error| Failure::msg(format!("cannot open {}: {error}", file.display())))?;
        Box::new(opened)
    };

    let (sender, receiver) = mpsc::channel(MAX_QUEUED_LINE_BLOCKS);
    // A send fails only if the command has ended already.
    let send = move |block| sender.blocking_send(block).is_ok();
    std::thread::Builder::new()
        .name("input".to_owned())
        .spawn(move || match format {
            InputFormat::Text | InputFormat::Json => match decode_text(input) {
                Ok(text) => read_line_blocks(text, send),
                Err(error) => _ = send(Err(error)),
            },
            InputFormat::Binary => read_line_blocks(input, send),
            InputFormat::Whole => _ = send(read_whole(input)),
        })
        .map_err(|error| Failure::msg(format!("cannot start a thread: {error}")))?;

    Ok(receiver)
}

/// Splits a block into its lines, without their line ends.
pub(super) fn lines(block: &[u8], format: InputFormat) -> impl Iterator<Item = &[u8]> {
    block
        .split_inclusive(|byte| *byte == b'\n')
        .map(move |line| match line {
            [text @ .., b'\r', b'\n'] if format != InputFormat::Binary => text,
            [text @ .., b'\n'] => text,
            text => text,
        })
}

/// Removes the byte order mark from `input`, and converts UTF-16 to UTF-8. Other bytes are not checked or changed,
/// because records need not be UTF-8.
fn decode_text<'a>(input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut input = BufReader::new(input);
    // Stop at a line feed, so that a short line that the user has typed is not held back.
    let mut start = Vec::new();
    input
        .by_ref()
        .take(MAX_BOM_BYTES)
        .read_until(b'\n', &mut start)?;

    let bom = Encoding::for_bom(&start);
    let mut start = Cursor::new(start);
    match bom {
        None => {}
        Some((encoding, length)) if encoding == UTF_8 => start.set_position(length as u64),
        // Decode all of it first, so that nothing is sent if a line is invalid.
        Some(_) => {
            let text = text_file::decode(&read_whole(start.chain(input))?)?;
            return Ok(Box::new(Cursor::new(text)));
        }
    }
    Ok(Box::new(start.chain(input)))
}

fn read_whole(input: impl Read) -> LineBlockResult {
    let mut bytes = Vec::new();
    input
        .take(MAX_LINE_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > MAX_LINE_BYTES {
        return Err(io::Error::other(format!(
            "the input is longer than {MAX_LINE_BYTES} bytes"
        )));
    }
    Ok(bytes)
}

/// Splits the input into blocks at line ends. The last block may lack a trailing newline. Stops after an error, or when
/// `send` returns false.
fn read_line_blocks(mut input: impl Read, mut send: impl FnMut(LineBlockResult) -> bool) {
    let mut buffer: Vec<u8> = Vec::with_capacity(BLOCK_BYTES);
    let mut chunk = vec![0; BLOCK_BYTES];

    loop {
        let bytes = match input.read(&mut chunk) {
            Ok(0) => break,
            Ok(length) => &chunk[..length],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => {
                send(Err(error));
                return;
            }
        };

        match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last_newline) => {
                let (lines, partial_line) = bytes.split_at(last_newline + 1);
                buffer.extend_from_slice(lines);
                let block = std::mem::replace(&mut buffer, partial_line.to_vec());
                let is_sent = send(Ok(block));
                if !is_sent {
                    return;
                }
            }
            None if buffer.len() + bytes.len() > MAX_LINE_BYTES => {
                send(Err(io::Error::other(format!(
                    "a line is longer than {MAX_LINE_BYTES} bytes"
                ))));
                return;
            }
            None => buffer.extend_from_slice(bytes),
        }
    }

    if !buffer.is_empty() {
        send(Ok(buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns its bytes in fixed-size chunks.
    struct ChunkedReader<'a>(&'a [u8], usize);

    impl Read for ChunkedReader<'_> {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            let len = self.1.min(self.0.len()).min(buf.len());
            buf[..len].copy_from_slice(&self.0[..len]);
            self.0 = &self.0[len..];
            Ok(len)
        }
    }

    #[test]
    fn blocks_contain_complete_lines_for_any_read_size() {
        let text = b"one\n\ntwo and more\nlast without an end";
        for chunk_size in 1..=text.len() {
            let mut blocks = Vec::new();
            read_line_blocks(ChunkedReader(text, chunk_size), |block| {
                blocks.push(block.expect("reads"));
                true
            });
            assert_eq!(blocks.concat(), text);
            let (last, others) = blocks
                .split_last()
                .expect("there should be at least one block");
            assert!(others.iter().all(|block| block.ends_with(b"\n")));
            assert_eq!(*last, b"last without an end");
        }
    }

    fn read_lines(input: impl Read) -> io::Result<Vec<Vec<u8>>> {
        let text = read_whole(decode_text(input)?)?;
        Ok(lines(&text, InputFormat::Text)
            .map(<[u8]>::to_vec)
            .collect())
    }

    #[test]
    fn file_from_windows_has_the_same_lines() {
        let text = "\u{feff}é: 1 \r\n\r\nb:\r\n";
        let little_endian: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big_endian: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();

        for file in [text.as_bytes(), &little_endian, &big_endian] {
            let lines = read_lines(ChunkedReader(file, 1)).expect("the file is valid");
            assert_eq!(lines, ["é: 1 ".as_bytes(), b"", b"b:"]);
        }
    }

    #[test]
    fn bytes_are_never_replaced() {
        let lines = read_lines(&b"\xef\xbb\xbf\xe9\ra\n\xff\r"[..]).expect("any bytes are valid");
        assert_eq!(lines, [&b"\xe9\ra"[..], b"\xff\r"]);

        let lone_surrogate = b"\xff\xfea\0\n\0\0\xd8\n\0";
        let error = read_lines(&lone_surrogate[..]).expect_err("the UTF-16 is invalid");
        assert!(error.to_string().contains("line 2"), "{error}");
    }

    #[test]
    fn binary_lines_keep_carriage_returns() {
        assert!(lines(b"a\r\n\n", InputFormat::Binary).eq([&b"a\r"[..], b""]));
    }
}
