//! Escapes untrusted text, such as the name of a group, for the places where people read it.
//!
//! Escaping leaves backslashes alone, so text that is escaped twice looks the same as text that is escaped once.

use std::borrow::Cow;
use std::fmt::{self, Write};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Returns whether a terminal acts on `c` instead of showing it: a control character or a bidirectional override.
#[must_use]
pub fn is_terminal_control(c: char) -> bool {
    let is_bidirectional_override =
        matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || is_bidirectional_override
}

/// Escapes line breaks, other control characters and bidirectional overrides, so that `text` stays within its line or
/// table cell.
#[must_use]
pub fn sanitize_for_terminal(text: &str) -> Cow<'_, str> {
    if !text.contains(is_terminal_control) {
        return Cow::Borrowed(text);
    }

    let mut sanitized = String::new();
    for c in text.chars() {
        if is_terminal_control(c) {
            sanitized.extend(c.escape_default());
        } else {
            sanitized.push(c);
        }
    }
    Cow::Owned(sanitized)
}

/// Quotes a word for the shell, if necessary. Use it for every name or path in a command that a message suggests.
#[must_use]
pub fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,@%+=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Formats the message and the fields of a log event or span so that they cannot start another line.
pub(crate) struct SanitizedFields;

impl<'w> FormatFields<'w> for SanitizedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut SanitizingWriter(writer)), fields)
    }
}

struct SanitizingWriter<'w>(Writer<'w>);

impl Write for SanitizingWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write_str(&sanitize_for_terminal(text))
    }
}

#[cfg(test)]
mod tests {
    use super::SanitizedFields;
    use std::io::Read;
    use std::sync::Arc;

    #[test]
    fn name_cannot_forge_a_log_line() {
        let (mut log, writer) = std::io::pipe().expect("the pipe should open");
        let subscriber = tracing_subscriber::fmt()
            .fmt_fields(SanitizedFields)
            .with_writer(Arc::new(writer))
            .with_ansi(false)
            .without_time()
            .with_target(false)
            .finish();

        let name = "a\nERROR\r\u{202e}é";
        tracing::subscriber::with_default(subscriber, || {
            let _entered = tracing::error_span!("group", %name).entered();
            tracing::error!(id = %name, "{name} has joined");
        });

        let mut lines = String::new();
        log.read_to_string(&mut lines).expect("the log is text");
        let name = r"a\nERROR\r\u{202e}é";
        let expected = format!("ERROR group{{name={name}}}: {name} has joined id={name}\n");
        assert_eq!(lines, expected);
    }
}
