//! The session settings that limit a statement, and the `SET` and `RESET` statements.

use crate::error::Error;
use crate::interrupt::interruptible;
use crate::routing::Tokens;
use sql_planner::{Interrupt, ScriptToken, ScriptTokenKind};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub(crate) const STATEMENT_TIMEOUT: &str = "statement_timeout";
pub(crate) const STATEMENT_MEMORY_LIMIT: &str = "statement_memory_limit";
/// The settings that every front end has. They are stored as properties of the session's catalog.
pub(crate) const LIMIT_SETTINGS: [&str; 2] = [STATEMENT_TIMEOUT, STATEMENT_MEMORY_LIMIT];

const MIN_MEMORY_BYTES: usize = 1 << 20;
/// The largest `statement_timeout`, as in PostgreSQL.
const MAX_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

/// A `SET` or `RESET` statement.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) name: String,
    /// The new value, or `None` for the default.
    pub(crate) value: Option<String>,
    /// Whether the statement is `SET LOCAL`.
    pub(crate) is_local: bool,
}

impl Assignment {
    /// Parses `SET [SESSION | LOCAL] name {= | TO} value`, `SET TIME ZONE value` or `RESET name`. The value is `None`
    /// for `RESET` and `DEFAULT`.
    ///
    /// Returns `None` for any other statement, including the `SET` of a property of continuous queries.
    pub(crate) fn parse(tokens: &Tokens<'_>) -> Option<Assignment> {
        let mut tokens = tokens.clone();
        let is_reset = tokens.eat("RESET");
        if !is_reset && !tokens.eat("SET") {
            return None;
        }

        let is_local = !tokens.eat("SESSION") && tokens.eat("LOCAL");
        let is_time_zone = tokens.eat("TIME ZONE");
        let name = if is_time_zone {
            "timezone".to_owned()
        } else {
            parse_setting_name(&mut tokens)?
        };

        let value = if is_reset {
            if !tokens.is_at_end() {
                return None;
            }
            None
        } else {
            // `SET TIME ZONE` has no `=` or `TO` before its value.
            if !is_time_zone && !tokens.eat_any(&["=", "TO"]) {
                return None;
            }
            match tokens.rest() {
                [] => return None,
                [only] if only.is("DEFAULT") => None,
                parts => Some(join_value(parts)),
            }
        };

        Some(Assignment {
            name,
            value,
            is_local,
        })
    }
}

/// Consumes the name of a setting. Only the name of a limit may be in single quotes.
fn parse_setting_name(tokens: &mut Tokens<'_>) -> Option<String> {
    match tokens.eat_kind(ScriptTokenKind::Text) {
        Some(name) if LIMIT_SETTINGS.contains(&name.as_str()) => Some(name),
        Some(_) => None,
        None => Some(tokens.eat_name()?.to_lowercase()),
    }
}

/// Joins the tokens of a value, without their quotes and with a space after each comma.
fn join_value(parts: &[ScriptToken<'_>]) -> String {
    let mut value = String::new();
    for part in parts {
        if part.is(",") {
            value.push_str(", ");
        } else {
            value.push_str(&part.unquoted());
        }
    }
    value
}

/// Parses a number with one of `units`, and returns it multiplied by the unit's factor.
fn parse_quantity(value: &str, units: &[(&str, f64)]) -> Option<f64> {
    let value = value.trim();
    let number = value.trim_end_matches(char::is_alphabetic);
    let (_, factor) = units
        .iter()
        .find(|(unit, _)| unit.eq_ignore_ascii_case(&value[number.len()..]))?;
    Some(number.trim().parse::<f64>().ok()? * factor)
}

/// Parses `statement_timeout`, whose default unit is milliseconds. Returns `None` for zero, which disables it.
pub(crate) fn parse_timeout(value: &str) -> Result<Option<Duration>, Error> {
    let units = [
        ("us", 1e-6),
        ("", 1e-3),
        ("ms", 1e-3),
        ("s", 1.0),
        ("min", 60.0),
        ("h", 3_600.0),
        ("d", 86_400.0),
    ];

    let timeout =
        parse_quantity(value, &units).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    match timeout {
        Some(Duration::ZERO) => Ok(None),
        Some(timeout) if timeout <= MAX_TIMEOUT => Ok(Some(timeout)),
        _ => Err(Error::query(
            "22023",
            format!("invalid {STATEMENT_TIMEOUT} '{value}'; use a time such as '30s', up to '24d'"),
        )),
    }
}

/// Parses `statement_memory_limit`, whose default unit is bytes, and checks that it is at most `max_bytes`.
pub(crate) fn parse_memory_limit(value: &str, max_bytes: usize) -> Result<usize, Error> {
    let units = [
        ("", 1.0),
        ("B", 1.0),
        ("kB", 1024.0),
        ("MB", 1_048_576.0),
        ("GB", 1_073_741_824.0),
    ];

    let bytes = parse_quantity(value, &units).map(|bytes| bytes as usize);
    if let Some(bytes) = bytes
        && (MIN_MEMORY_BYTES..=max_bytes).contains(&bytes)
    {
        return Ok(bytes);
    }

    let range = format!(
        "between 1MB and the server's limit of {}MB",
        max_bytes >> 20
    );
    Err(Error::query(
        "22023",
        format!("invalid {STATEMENT_MEMORY_LIMIT} '{value}'; use a size {range}"),
    ))
}

/// The time at which a statement exceeds its `statement_timeout`, if it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    pub(crate) fn after(timeout: Option<Duration>) -> Deadline {
        Deadline(timeout.map(|timeout| Instant::now() + timeout))
    }

    /// Returns the earlier of this deadline and the end of `timeout`.
    pub(crate) fn at_most(self, timeout: Duration) -> Deadline {
        let latest = Instant::now() + timeout;

        Deadline(Some(self.0.map_or(latest, |deadline| deadline.min(latest))))
    }

    pub(crate) fn remaining(self) -> Option<Duration> {
        self.0
            .map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Runs `work`, and interrupts and drops it if the deadline passes first.
    pub(crate) async fn run<T>(
        self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let expired = || {
            Err(Error::query(
                "57014",
                "canceling statement due to statement timeout",
            ))
        };

        let Some(deadline) = self.0 else {
            return work.await;
        };
        if Instant::now() >= deadline {
            return expired();
        }

        // The timer is a task of the service's thread, so it fires even while `work` is computing.
        let interrupt = Interrupt::default();
        let on_timeout = interrupt.clone();
        let mut timer = JoinSet::new();
        timer.spawn(async move {
            tokio::time::sleep_until(deadline).await;
            on_timeout.raise();
        });

        tokio::select! {
            biased;
            result = interruptible(interrupt.clone(), work) => match result {
                Err(_) if interrupt.is_raised() => expired(),
                result => result,
            },
            _ = timer.join_next() => expired(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Assignment, Tokens, parse_memory_limit, parse_timeout};

    #[test]
    fn assignments_are_parsed() {
        for (text, expected) in [
            (
                "SET statement_timeout = '5s';",
                Some(("statement_timeout", Some("5s"), false)),
            ),
            (
                "SET 'statement_timeout' = '5s'",
                Some(("statement_timeout", Some("5s"), false)),
            ),
            (
                "set local DateStyle TO ISO, MDY",
                Some(("datestyle", Some("ISO, MDY"), true)),
            ),
            (
                "SET SESSION TIME ZONE DEFAULT",
                Some(("timezone", None, false)),
            ),
            ("RESET search_path", Some(("search_path", None, false))),
            ("SET 'auto.offset.reset' = 'latest'", None),
            ("SET ROLE admin", None),
        ] {
            let parsed = Assignment::parse(&Tokens::new(text));
            assert_eq!(
                parsed
                    .as_ref()
                    .map(|one| (one.name.as_str(), one.value.as_deref(), one.is_local)),
                expected
            );
        }
    }

    #[test]
    fn limits_are_parsed_with_postgres_units() {
        let millis = |text| {
            parse_timeout(text)
                .ok()
                .map(|timeout| timeout.map(|timeout| timeout.as_millis()))
        };
        assert_eq!(
            ["5s", "250", "1.5 h"].map(millis),
            [5_000, 250, 5_400_000].map(|ms| Some(Some(ms)))
        );
        assert_eq!(
            ["0", "5 weeks", "-1", "1e18s"].map(millis),
            [Some(None), None, None, None]
        );
        let bytes = |text| parse_memory_limit(text, 64 << 20).ok();
        assert_eq!(
            ["64MB", "2048 kB", "65MB", "1", "-1GB"].map(bytes),
            [Some(64 << 20), Some(2 << 20), None, None, None]
        );
    }
}
