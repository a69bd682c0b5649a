//! Terminal output: messages, tables, JSON lines and progress.
//!
//! Any text may be passed to these functions. They escape it on standard error, and on standard output if that is a
//! terminal. A pipe or a file gets the exact text, except in tables, which have one line per row.

use crate::progress::bar_style;
use crate::style::{Style, stdout_has_color};
use indicatif::ProgressBar;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::LazyLock;
use telemetry::is_terminal_control;
pub use telemetry::sanitize_for_terminal;
use tokio::time::Instant;

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text
    Text,
    /// JSON, for scripts
    Json,
}

/// The reason a command failed.
#[derive(Debug)]
pub enum Failure {
    /// A one-sentence message for the user.
    Message(String),
    /// The reader of standard output has closed it.
    BrokenPipe,
}

impl Failure {
    /// Creates a failure with a message for the user.
    pub fn msg(sentence: impl Display) -> Failure {
        Failure::Message(sentence.to_string())
    }

    /// Returns the message for the user.
    #[must_use]
    pub fn into_message(self) -> String {
        match self {
            Failure::Message(message) => message,
            Failure::BrokenPipe => "the output was closed".to_owned(),
        }
    }
}

/// Converts any error to a `Failure`. An `io::Error` is reported as a failure to write the output, so wrap I/O errors
/// from other sources with [`Failure::msg`] instead.
impl<E: std::error::Error + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        let io_error = (&error as &dyn std::error::Error).downcast_ref::<io::Error>();

        match io_error.map(io::Error::kind) {
            Some(io::ErrorKind::BrokenPipe) => Failure::BrokenPipe,
            Some(_) => Failure::msg(format!("cannot write the output: {error}")),
            None => Failure::msg(error),
        }
    }
}

/// Prints one line of text.
pub fn print_line(text: impl Display) -> Result<(), Failure> {
    write_line(escape_for_stdout(text))
}

/// Prints one line: `label` in the color of `style`, followed by `text`.
pub fn print_styled(style: Style, label: impl Display, text: impl Display) -> Result<(), Failure> {
    let label = style.paint(escape_for_stdout(label), stdout_has_color());
    write_line(label + &escape_for_stdout(text))
}

fn write_line(line: String) -> Result<(), Failure> {
    writeln!(io::stdout().lock(), "{line}").map_err(Failure::from)
}

fn escape_for_stdout(text: impl Display) -> String {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

    if *IS_TERMINAL {
        escape_text(text)
    } else {
        text.to_string()
    }
}

fn escape_text(text: impl Display) -> String {
    escape_for_terminal(text.to_string().as_bytes()).into_owned()
}

/// Prints a message to stderr, after the program's name.
pub fn print_notice(message: impl Display) {
    eprintln!("thalweg: {}", escape_text(message));
}

/// Prints a message to stderr that explains why a result is empty. Prints nothing if the output format is JSON.
pub fn print_empty_notice(format: OutputFormat, sentence: &str) {
    if format == OutputFormat::Text {
        print_notice(sentence);
    }
}

/// Prints a failure to stderr: after `error:` on a terminal, and otherwise after the program's name, which identifies
/// the source in the log of a script.
pub fn print_error(message: impl Display) {
    let prefix = if io::stderr().is_terminal() {
        "error:"
    } else {
        "thalweg:"
    };
    eprintln!("{} {}", Style::Bad.stderr(prefix), escape_text(message));
}

/// Prints a warning to stderr, with a prefix chosen as in [`print_error`].
pub fn print_warning(message: impl Display) {
    let prefix = if io::stderr().is_terminal() {
        "warning:"
    } else {
        "thalweg:"
    };
    eprintln!("{} {}", Style::Warning.stderr(prefix), escape_text(message));
}

/// Prints the result of a command as `value` or as `sentence`, depending on the output format.
pub fn print_result(
    format: OutputFormat,
    value: Value,
    sentence: impl Display,
) -> Result<(), Failure> {
    match format {
        OutputFormat::Json => print_line(value),
        OutputFormat::Text => print_line(sentence),
    }
}

/// Prints a JSON value on one line.
pub fn print_json_line(value: &Value) -> Result<(), Failure> {
    print_line(value)
}

/// Converts record bytes to JSON losslessly: UTF-8 as a string, and anything else as `{"hex": ".."}`.
pub fn bytes_to_json(bytes: Option<&[u8]>) -> Value {
    let Some(bytes) = bytes else {
        return Value::Null;
    };
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::String(text.to_owned()),
        Err(_) => bytes_to_hex_json(bytes),
    }
}

/// Converts binary data to `{"hex": ".."}`.
pub fn bytes_to_hex_json(bytes: &[u8]) -> Value {
    json!({"hex": bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>()})
}

/// Escapes everything in `bytes` that a terminal would act on, except line feeds and tabs. Characters are escaped as in
/// JSON, so JSON text keeps its meaning. A byte that is not part of valid UTF-8 becomes `\xNN`.
pub fn escape_for_terminal(bytes: &[u8]) -> Cow<'_, str> {
    let needs_escape = |c: char| is_terminal_control(c) && !matches!(c, '\n' | '\t');
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.contains(needs_escape)
    {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\r' => escaped.push_str(r"\r"),
                c if needs_escape(c) => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
                c => escaped.push(c),
            }
        }
        escaped.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    Cow::Owned(escaped)
}

/// Prints a table. On a terminal, it is colored and fitted to the width; otherwise each row is one plain line. Cells
/// are never truncated. They are sanitized, so they may contain untrusted text.
pub fn print_table(headings: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
    let rows: Vec<Vec<String>> = rows.iter().map(|row| sanitize_row(row)).collect();
    let width =
        terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| usize::from(width.0));

    let headings: Vec<_> = headings
        .iter()
        .copied()
        .map(sanitize_for_terminal)
        .collect();
    let headings: Vec<&str> = headings.iter().map(AsRef::as_ref).collect();

    for line in crate::table::render(&headings, &rows, width, stdout_has_color()) {
        write_line(line)?;
    }
    Ok(())
}

fn sanitize_row(row: &[String]) -> Vec<String> {
    row.iter()
        .map(|cell| sanitize_for_terminal(cell).into_owned())
        .collect()
}

/// Shows the progress of a command that processes many records. It is shown only if standard error is a terminal.
pub struct ProgressReporter {
    label: &'static str,
    bar: ProgressBar,
    started_at: Instant,
    /// The number of records so far.
    pub records: u64,
    /// The total size of the records counted so far, in bytes.
    pub bytes: u64,
}

impl ProgressReporter {
    /// Creates a reporter with all counts at zero. `label` is the verb used in the progress message, such as `sent`.
    #[must_use]
    pub fn new(label: &'static str, is_visible: bool) -> ProgressReporter {
        let bar = if is_visible {
            ProgressBar::new_spinner()
        } else {
            ProgressBar::hidden()
        };
        ProgressReporter {
            label,
            bar,
            started_at: Instant::now(),
            records: 0,
            bytes: 0,
        }
    }

    /// Shows a bar that is full after `records` records.
    #[must_use]
    pub fn with_total(self, records: u64) -> ProgressReporter {
        self.bar.set_style(bar_style("[{bar:12.cyan}] {wide_msg}"));
        self.bar.set_length(records);
        self
    }

    /// Counts a batch of records.
    pub fn add(&mut self, records: u64, bytes: u64) {
        self.records += records;
        self.bytes += bytes;
        if !self.bar.is_hidden() {
            self.bar.set_position(self.records);
            self.bar.set_message(self.summary());
        }
    }

    /// Replaces the progress line with a summary.
    pub fn finish(&self) {
        if !self.bar.is_hidden() {
            self.bar.finish_and_clear();
            eprintln!("{}", self.summary());
        }
    }

    /// Returns the totals and rates so far.
    pub fn summary(&self) -> String {
        let seconds = self.started_at.elapsed().as_secs_f64().max(1e-9);
        let per_second = |n: u64| (n as f64 / seconds) as u64;
        format!(
            "{} {} records, {} ({} records/s, {}/s)",
            self.label,
            format_thousands(self.records),
            format_bytes(self.bytes),
            format_thousands(per_second(self.records)),
            format_bytes(per_second(self.bytes))
        )
    }
}

/// Formats partitions as ranges, such as `0-7,9`.
pub fn format_ranges(partitions: &[i32]) -> String {
    let mut sorted = partitions.to_vec();
    sorted.sort_unstable();

    let mut ranges = Vec::new();
    for run in sorted.chunk_by(|previous, next| *previous + 1 == *next) {
        match run {
            [first, .., last] => ranges.push(format!("{first}-{last}")),
            single => ranges.extend(single.iter().map(i32::to_string)),
        }
    }
    ranges.join(",")
}

/// Formats a count followed by a noun, adding `s` for the plural: `1 broker`, `3 brokers`.
#[must_use]
pub fn format_count(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Formats a number with thousands separators: `1234567` becomes `1,234,567`.
pub fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a byte count in binary units.
pub fn format_bytes(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes} B");
    }

    let mut value = bytes as f64 / 1024.0;
    for unit in ["KiB", "MiB", "GiB"] {
        if value < 1024.0 {
            return format!("{value:.1} {unit}");
        }
        value /= 1024.0;
    }
    format!("{value:.1} TiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_gets_no_control_characters_except_line_feeds_and_tabs() {
        assert_eq!(escape_for_terminal("é\tb\n".as_bytes()), "é\tb\n");
        assert_eq!(
            escape_for_terminal(b"\x1b[31m\r\x9b\xc2\x9b\xe2\x80\xae"),
            r"\u001b[31m\r\x9b\u009b\u202e"
        );
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = json!({"name": "\u{1b}\u{7f}\u{9b}\u{202e}\\"});
        let escaped = escape_text(&value);

        assert!(!escaped.contains(is_terminal_control), "{escaped}");
        assert_eq!(serde_json::from_str::<Value>(&escaped).ok(), Some(value));
    }

    #[test]
    fn consecutive_partitions_are_formatted_as_ranges() {
        assert_eq!(format_ranges(&[9, 0, 1, 2]), "0-2,9");
        assert_eq!(format_ranges(&[1, 0, 5, 4]), "0-1,4-5");
        assert_eq!(
            (format_ranges(&[]), format_ranges(&[7])),
            (String::new(), "7".to_owned())
        );
    }

    #[test]
    fn formats_numbers_and_sizes() {
        assert_eq!(format_thousands(0), "0");
        assert_eq!(format_thousands(999), "999");
        assert_eq!(format_thousands(1_234_567), "1,234,567");
        assert_eq!(format_bytes(1023), "1023 B");
        assert_eq!(format_bytes(1536), "1.5 KiB");
        assert_eq!(format_bytes(3 << 40), "3.0 TiB");
    }
}
