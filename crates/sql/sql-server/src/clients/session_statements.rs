//! Recognizes session-level Postgres statements, such as transactions, cursors and settings, by their keywords.

use pgwire::CopyFormat;
use std::time::Duration;

/// A statement split into words. The original text is kept for extracting names and queries.
pub(super) struct StatementWords<'a> {
    text: &'a str,
    /// The words in uppercase, split at whitespace and punctuation.
    words: Vec<String>,
}

/// Normalizes an identifier: removes its quotes, or lowercases it if it is unquoted.
fn normalize_identifier(text: &str) -> String {
    let text = text.trim();
    match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None => text.to_lowercase(),
    }
}

/// Parses a timeout in PostgreSQL's units; the default unit is milliseconds. Zero disables the timeout. Returns `None`
/// for an invalid value.
pub(super) fn parse_timeout(value: &str) -> Option<Duration> {
    if value == "default" {
        return Some(Duration::ZERO);
    }
    let number = value.trim_end_matches(char::is_alphabetic);
    let unit_seconds = match &value[number.len()..] {
        "us" => 1e-6,
        "" | "ms" => 1e-3,
        "s" => 1.0,
        "min" => 60.0,
        "h" => 3_600.0,
        "d" => 86_400.0,
        _ => return None,
    };
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? * unit_seconds).ok()
}

impl<'a> StatementWords<'a> {
    pub(super) fn new(text: &'a str) -> StatementWords<'a> {
        let text = text.trim().trim_end_matches(';').trim_end();
        let words = text.split(|ch: char| ch.is_whitespace() || "(),;=".contains(ch));
        let words = words.filter(|word| !word.is_empty()).map(str::to_uppercase).collect();
        StatementWords { text, words }
    }

    fn word_at(&self, index: usize) -> &str {
        self.words.get(index).map_or("", String::as_str)
    }

    /// Returns the command tag if this is a transaction or session control statement.
    pub(super) fn session_command_tag(&self) -> Option<&'static str> {
        Some(match (self.word_at(0), self.word_at(1)) {
            ("BEGIN", _) => "BEGIN",
            ("START", "TRANSACTION") => "START TRANSACTION",
            ("COMMIT" | "END", _) => "COMMIT",
            ("ROLLBACK" | "ABORT", _) => "ROLLBACK",
            ("SAVEPOINT", _) => "SAVEPOINT",
            ("RELEASE", _) => "RELEASE",
            ("DISCARD", _) => "DISCARD ALL",
            ("DEALLOCATE", "ALL") => "DEALLOCATE ALL",
            ("DEALLOCATE", _) => "DEALLOCATE",
            ("RESET", _) => "RESET",
            ("UNLISTEN", _) => "UNLISTEN",
            ("LISTEN", _) => "LISTEN",
            // Treat `SET` as a Postgres session statement only if the name is unquoted. A `SET` with a quoted name sets
            // a property of Thalweg's SQL engine.
            ("SET", name) if !name.starts_with('\'') => "SET",
            _ => return None,
        })
    }

    /// Returns the value of `SET statement_timeout`, or `None` for another statement.
    pub(super) fn parse_set_timeout(&self) -> Option<String> {
        let at = self.words.iter().position(|word| word == "STATEMENT_TIMEOUT")?;
        let value: String = self.words[at + 1..].iter().map(String::as_str).filter(|word| *word != "TO").collect();
        Some(value.trim_matches('\'').to_lowercase())
    }

    /// Parses `DECLARE c CURSOR FOR ..` into the cursor name and the query.
    pub(super) fn parse_declare(&self) -> Option<(String, &'a str)> {
        let at = self.words.iter().position(|word| word == "FOR").filter(|_| self.word_at(0) == "DECLARE")?;
        let name = self.text.split_whitespace().nth(1)?;
        let mut rest = self.text;
        for _ in 0..=at {
            rest = rest.trim_start().split_once(char::is_whitespace)?.1;
        }
        Some((normalize_identifier(name), rest.trim()))
    }

    /// Parses `FETCH FORWARD 10 FROM c` into the cursor name and the row count.
    pub(super) fn parse_fetch(&self) -> Option<(String, usize)> {
        if self.word_at(0) != "FETCH" {
            return None;
        }
        let name = self.text.split_whitespace().last()?;
        let is_all = self.words.iter().any(|word| word == "ALL");
        let count = self.words.iter().find_map(|word| word.parse().ok()).unwrap_or(1);
        Some((normalize_identifier(name), if is_all { usize::MAX } else { count }))
    }

    /// Parses a `CLOSE` statement and returns the cursor name. Returns `Some(None)` for `CLOSE ALL`.
    #[expect(clippy::option_option, reason = "the outer None is another statement; the inner None is all cursors")]
    pub(super) fn parse_close(&self) -> Option<Option<String>> {
        let name = self.text.split_whitespace().nth(1).filter(|_| self.word_at(0) == "CLOSE")?;
        Some(if self.word_at(1) == "ALL" { None } else { Some(normalize_identifier(name)) })
    }

    /// Parses `COPY (..) TO STDOUT` into the query and the output format.
    pub(super) fn parse_copy(&self) -> Option<(&'a str, CopyFormat)> {
        let rest = self.text.get(4..)?.trim_start();
        if self.word_at(0) != "COPY" || !rest.starts_with('(') {
            return None;
        }
        let (mut depth, mut quote, mut end) = (0, None, None);
        for (at, ch) in rest.char_indices() {
            match (quote, ch) {
                (Some(open), ch) if open == ch => quote = None,
                (Some(_), _) => {}
                (None, '\'' | '"') => quote = Some(ch),
                (None, '(') => depth += 1,
                (None, ')') => {
                    depth -= 1;
                    if depth == 0 {
                        end = Some(at);
                        break;
                    }
                }
                _ => {}
            }
        }
        let end = end?;
        let options = rest[end..].to_uppercase();
        let format = match () {
            () if options.contains("BINARY") => CopyFormat::Binary,
            () if options.contains("CSV") => CopyFormat::Csv,
            () => CopyFormat::Text,
        };
        Some((rest[1..end].trim(), format))
    }

    /// Parses the duration of `SELECT pg_sleep(5)`.
    pub(super) fn parse_sleep(&self) -> Option<Duration> {
        let is_sleep = self.word_at(0) == "SELECT" && self.word_at(1).ends_with("PG_SLEEP");
        let seconds: f64 = self.word_at(2).parse().ok().filter(|_| is_sleep)?;
        Duration::try_from_secs_f64(seconds).ok()
    }

    /// If the statement shows a Postgres setting, as in `SHOW timezone`, returns the setting's name and value. Returns
    /// `None` for other statements, such as `SHOW STREAMS`.
    pub(super) fn parse_show(&self) -> Option<(String, &'static str)> {
        if self.word_at(0) != "SHOW" {
            return None;
        }
        let name = self.words[1..].join(" ").to_lowercase();
        let name = match name.as_str() {
            "transaction isolation level" => "transaction_isolation",
            "time zone" => "timezone",
            other => other,
        };
        let value = pgwire::setting_value(name)?;
        let setting = match name {
            "timezone" => "TimeZone",
            "datestyle" => "DateStyle",
            "intervalstyle" => "IntervalStyle",
            other => other,
        };
        Some((setting.to_owned(), value))
    }

    pub(super) fn is_query(&self) -> bool {
        matches!(self.word_at(0), "SELECT" | "WITH" | "VALUES" | "TABLE") || self.text.starts_with('(')
    }
}

#[cfg(test)]
mod tests {
    use super::StatementWords;
    use pgwire::CopyFormat;
    use std::time::Duration;

    #[test]
    fn parses_cursor_copy_and_setting_statements() {
        let declared =
            StatementWords::new("DECLARE \"Big\" NO SCROLL CURSOR WITH HOLD FOR SELECT * FROM rides;").parse_declare();
        assert_eq!(declared, Some(("Big".to_owned(), "SELECT * FROM rides")));
        assert_eq!(StatementWords::new("FETCH FORWARD 100 FROM C").parse_fetch(), Some(("c".to_owned(), 100)));
        assert_eq!(StatementWords::new("fetch 5 in \"C\"").parse_fetch(), Some(("C".to_owned(), 5)));
        assert_eq!(StatementWords::new("CLOSE c").parse_close(), Some(Some("c".to_owned())));
        let copied = StatementWords::new("COPY (SELECT ')' FROM (SELECT 1) a) TO STDOUT (FORMAT binary)").parse_copy();
        assert_eq!(copied, Some(("SELECT ')' FROM (SELECT 1) a", CopyFormat::Binary)));
        assert_eq!(StatementWords::new("SELECT pg_sleep(0.5)").parse_sleep(), Some(Duration::from_millis(500)));
        assert_eq!(StatementWords::new("SHOW STREAMS").parse_show(), None);
        assert_eq!(StatementWords::new("show time zone").parse_show(), Some(("TimeZone".to_owned(), "UTC")));
    }

    #[test]
    fn statement_timeout_is_parsed_with_postgres_units() {
        let millis = |text| {
            super::parse_timeout(&StatementWords::new(text).parse_set_timeout()?).map(|timeout| timeout.as_millis())
        };
        assert_eq!(millis("SET statement_timeout = '5s'"), Some(5_000));
        assert_eq!(millis("SET statement_timeout = 250"), Some(250));
        assert_eq!(millis("SET statement_timeout = '5min'"), Some(300_000));
        assert_eq!(millis("SET statement_timeout = '1.5 h'"), Some(5_400_000));
        assert_eq!(millis("SET LOCAL statement_timeout TO 0"), Some(0));
        assert_eq!(millis("SET statement_timeout TO DEFAULT"), Some(0));
        assert_eq!(millis("SET statement_timeout = '5 weeks'"), None);
        assert_eq!(millis("SET statement_timeout = -1"), None);
    }
}
