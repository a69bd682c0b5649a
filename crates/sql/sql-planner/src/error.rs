//! Why a statement is refused: what is wrong, where, and what to write.

use std::fmt;

/// A refusal. It points at a place of the statement's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refused {
    /// The fault, and what to write instead.
    pub message: String,
    /// The place in the text, in bytes.
    pub at: usize,
    /// The statement means something, but it is not built yet.
    pub unsupported: bool,
    /// A stream or table that is not known: a topic may have this name.
    pub missing: Option<String>,
}

/// The result of a thing that may be refused.
pub type Result<T> = std::result::Result<T, Refused>;

/// A refusal at a place of the text.
pub(crate) fn refuse<T>(at: usize, message: impl Into<String>) -> Result<T> {
    Err(Refused::new(at, message))
}

impl Refused {
    pub(crate) fn new(at: usize, message: impl Into<String>) -> Refused {
        Refused { message: message.into(), at, unsupported: false, missing: None }
    }

    /// For what is understood, but not built.
    pub(crate) fn unsupported(at: usize, message: impl Into<String>) -> Refused {
        Refused { message: message.into(), at, unsupported: true, missing: None }
    }

    /// The refusal with the line that it points at: `text` is what was refused.
    #[must_use]
    pub fn in_text<'a>(&'a self, text: &'a str) -> InText<'a> {
        InText { refused: self, text }
    }
}

/// A refusal and the text it is about; shown with line, column and a mark.
pub struct InText<'a> {
    refused: &'a Refused,
    text: &'a str,
}

impl fmt::Display for InText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut at = self.refused.at.min(self.text.len());
        while !self.text.is_char_boundary(at) {
            at -= 1;
        }
        let start = self.text[..at].rfind('\n').map_or(0, |newline| newline + 1);
        let end = self.text[at..].find('\n').map_or(self.text.len(), |newline| at + newline);
        let (number, column) = (self.text[..at].matches('\n').count() + 1, self.text[start..at].chars().count());
        let (line, message) = (&self.text[start..end], &self.refused.message);
        write!(f, "line {number}:{}: {message}\n  {line}\n  {:column$}^", column + 1, "")
    }
}

::types::message_error! {
    /// A schema could not be found, or a value does not fit its format.
    pub struct FormatError
}

#[cfg(test)]
mod tests {
    use super::Refused;

    #[test]
    fn it_shows_the_line_and_the_place() {
        let refused = Refused::new(10, "there is no column b");
        let shown = refused.in_text("SELECT a,\n b\nFROM t").to_string();
        assert_eq!(shown, "line 2:1: there is no column b\n   b\n  ^");
    }
}
