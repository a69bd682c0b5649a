//! The sources of a new password. The command line is not among them, because every user of a machine can read it.

use clap::Args;
use cli_common::output::Failure;
use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex};
use std::fmt::Display;
use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;

const PASSWORD_BYTES_MAX: usize = 1024;
const CTRL_C: u8 = 3;

/// The reason why text cannot be a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidPassword {
    #[error("it is empty; provide one, or use --generate")]
    Empty,
    #[error("it is longer than {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    #[error("it has several lines or a control character")]
    ControlCharacter,
}

#[derive(Args)]
pub(super) struct PasswordArgs {
    /// Read the password from this file, or from standard input if it is `-` [default: prompt on a terminal, otherwise
    /// read standard input]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Generate a password, and print it once unless --client-files stores it
    #[arg(long, short, conflicts_with = "password_file")]
    pub(super) generate: bool,
}

impl PasswordArgs {
    /// Returns the new password. If it `is_stored` in client files, it is generated unless a file was given.
    pub(super) fn read(&self, user: &str, is_stored: bool) -> Result<String, Failure> {
        let is_generated = self.generate || (is_stored && self.password_file.is_none());
        if is_generated {
            return Ok(network::random_hex());
        }

        let (source, text) = match &self.password_file {
            Some(path) if path.as_os_str() != "-" => {
                let text = std::fs::File::open(path).and_then(read_limited);
                (path.display().to_string(), text)
            }
            _ if io::stdin().is_terminal() => ("the terminal".to_owned(), prompt_twice(user)),
            _ => ("standard input".to_owned(), read_limited(io::stdin())),
        };

        let cannot_read = |reason: &dyn Display| {
            Failure::msg(format!("cannot read a password from {source}: {reason}"))
        };
        let text = text.map_err(|error| cannot_read(&error))?;
        single_line(&text).map_err(|error| cannot_read(&error))
    }
}

/// Reads enough to detect a password that is too long.
pub(crate) fn read_limited(source: impl Read) -> io::Result<String> {
    // UTF-16 needs up to twice as many bytes as UTF-8.
    text_file::read_to_string(source.take(4 * PASSWORD_BYTES_MAX as u64))
}

/// Returns the password in `text`, without its line ending.
pub(crate) fn single_line(text: &str) -> Result<String, InvalidPassword> {
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(InvalidPassword::Empty),
        line if line.len() > PASSWORD_BYTES_MAX => Err(InvalidPassword::TooLong),
        line if line.contains(char::is_control) => Err(InvalidPassword::ControlCharacter),
        line => Ok(line.to_owned()),
    }
}

fn prompt_twice(user: &str) -> io::Result<String> {
    let password = prompt(&format!("Password for {user}: "))?;
    if single_line(&password).is_err() {
        // The caller rejects this password, so there is no need to repeat it.
        return Ok(password);
    }

    let repeated = prompt("Repeat the password: ")?;
    if repeated != password {
        return Err(io::Error::other("the two entries differ"));
    }
    Ok(password)
}

/// Reads a line from the terminal without echoing it.
fn prompt(text: &str) -> io::Result<String> {
    let stdin = io::stdin();
    let original = termios::tcgetattr(&stdin)?;

    let mut hidden = original.clone();
    // Ctrl-C ends the line instead of the process, so that the echo is always restored.
    hidden
        .local_modes
        .remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.local_modes.insert(LocalModes::ICANON);
    hidden.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
    termios::tcsetattr(&stdin, OptionalActions::Flush, &hidden)?;

    eprint!("{text}");
    // In canonical mode, one read returns one line of at most 4,096 bytes.
    let mut line = [0; 4096];
    let length = stdin.lock().read(&mut line);

    termios::tcsetattr(&stdin, OptionalActions::Now, &original)?;
    eprintln!();

    match &line[..length?] {
        [.., CTRL_C] => Err(io::Error::other("canceled")),
        bytes => String::from_utf8(bytes.to_vec()).map_err(|_| io::Error::other("it is not UTF-8")),
    }
}

#[cfg(test)]
mod tests {
    use super::{read_limited, single_line};

    #[test]
    fn password_is_one_line_without_its_line_ending() {
        assert_eq!(single_line(" a b\r\n").as_deref(), Ok(" a b"));
        let endless = read_limited(std::io::repeat(b'x')).unwrap();
        for invalid in ["", "\n", "one\ntwo\n", "a\0b", &endless] {
            assert!(single_line(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn byte_order_mark_is_not_part_of_a_password() {
        for bytes in [&b"\xef\xbb\xbfa \r\n"[..], b"\xff\xfea\0 \0\r\0\n\0"] {
            assert_eq!(
                single_line(&read_limited(bytes).unwrap()).as_deref(),
                Ok("a ")
            );
        }
    }
}
