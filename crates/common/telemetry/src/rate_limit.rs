//! Limits repeated warnings and errors, for every log statement of the process.
//!
//! A statement's window starts with its first line and lasts one minute. In each window, the statement writes at most
//! [`MAX_IDENTICAL_LINES`] identical lines and [`MAX_LINES_PER_STATEMENT`] lines in total. When the window ends, one
//! more line reports how many were suppressed. Code that logs a failure therefore needs no limiter of its own.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

const WINDOW: Duration = Duration::from_secs(60);
const MAX_IDENTICAL_LINES: u32 = 5;
/// This limit is higher because lines that differ, such as one for each partition, each carry information.
const MAX_LINES_PER_STATEMENT: u32 = 100;
/// Lines are compared by this many leading characters, which bounds the limiter's memory.
const MAX_COMPARED_CHARS: usize = 512;
/// The interval at which the reporter thread looks for windows that have ended.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

static LIMITER: Mutex<Limiter> = Mutex::new(Limiter {
    windows: BTreeMap::new(),
    has_reporter: false,
});

struct Limiter {
    /// The current window of each statement, by the statement's file and line.
    windows: BTreeMap<&'static str, Window>,
    /// Whether the thread that reports suppressed lines is running.
    has_reporter: bool,
}

struct Window {
    start: Instant,
    /// The number of times that each line was written.
    written: BTreeMap<String, u32>,
    suppressed: u64,
    last_suppressed: String,
}

impl Limiter {
    /// Returns whether `statement` may write `line`, and counts the line as suppressed if not.
    fn admit(&mut self, now: Instant, statement: &'static str, line: String) -> bool {
        let window = self.windows.entry(statement).or_insert_with(|| Window {
            start: now,
            written: BTreeMap::new(),
            suppressed: 0,
            last_suppressed: String::new(),
        });

        // A window with suppressed lines stays until they are reported, unless no thread could be started to do that.
        let has_ended = now.duration_since(window.start) >= WINDOW;
        let awaits_report = window.suppressed > 0 && self.has_reporter;
        if has_ended && !awaits_report {
            window.start = now;
            window.written.clear();
        }

        let total_lines: u32 = window.written.values().sum();
        let identical_lines = window.written.get(&line).copied().unwrap_or(0);
        let is_admitted =
            total_lines < MAX_LINES_PER_STATEMENT && identical_lines < MAX_IDENTICAL_LINES;
        if is_admitted {
            *window.written.entry(line).or_default() += 1;
        } else {
            window.suppressed += 1;
            window.last_suppressed = line;
        }

        is_admitted
    }

    /// Removes the windows that have ended by `now`. Returns the count and the last line of those that suppressed any.
    fn take_ended(&mut self, now: Instant) -> Vec<(u64, String)> {
        let ended = self
            .windows
            .extract_if(.., |_, window| now.duration_since(window.start) >= WINDOW);
        let counts = ended.map(|(_, window)| (window.suppressed, window.last_suppressed));
        counts.filter(|(suppressed, _)| *suppressed > 0).collect()
    }
}

/// The subscriber layer that applies the limits.
pub(crate) struct RateLimitLayer;

impl<S: Subscriber> Layer<S> for RateLimitLayer {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || metadata.target() == module_path!() {
            return true;
        }

        let line = format_fields(event);
        let mut limiter = lock_limiter();
        let is_admitted = limiter.admit(now(), metadata.name(), line);
        if !is_admitted && !limiter.has_reporter {
            // If the thread cannot be spawned, the next suppressed line tries again.
            limiter.has_reporter = std::thread::Builder::new()
                .name("log-limiter".into())
                .spawn(run_reporter)
                .is_ok();
        }

        is_admitted
    }
}

/// Reports all suppressed lines without waiting for their windows to end.
pub(crate) fn report_all_suppressed() {
    report_suppressed(now() + WINDOW);
}

fn report_suppressed(now: Instant) {
    let ended = lock_limiter().take_ended(now);
    for (count, last) in ended {
        tracing::warn!(
            "suppressed {count} similar log lines in the last minute; the last one was: {last}"
        );
    }
}

/// Reports suppressed lines as their windows end. Returns when there is nothing left to report.
#[expect(
    clippy::disallowed_methods,
    reason = "only log output depends on this thread"
)]
fn run_reporter() {
    loop {
        std::thread::sleep(REPORT_INTERVAL);
        report_suppressed(now());

        let mut limiter = lock_limiter();
        if limiter
            .windows
            .values()
            .all(|window| window.suppressed == 0)
        {
            limiter.has_reporter = false;
            return;
        }
    }
}

fn format_fields(event: &Event<'_>) -> String {
    let mut line = String::new();
    event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
        // Writing fails only if the value's own formatting fails, and the line is then compared without that value.
        let _incomplete = match field.name() {
            "message" => write!(line, "{value:?}"),
            name => write!(line, " {name}={value:?}"),
        };
    });
    line.chars().take(MAX_COMPARED_CHARS).collect()
}

fn lock_limiter() -> MutexGuard<'static, Limiter> {
    LIMITER.lock().unwrap_or_else(PoisonError::into_inner)
}

#[expect(
    clippy::disallowed_methods,
    reason = "only log output depends on this clock"
)]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, Limiter, RateLimitLayer, WINDOW, now, report_all_suppressed};
    use std::io::{Read, pipe};
    use std::sync::Arc;
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn each_statement_is_limited_per_window() {
        let (mut limiter, start) = (
            Limiter {
                windows: BTreeMap::new(),
                has_reporter: true,
            },
            now(),
        );
        assert_eq!(
            (0..1000)
                .filter(|_| limiter.admit(start, "a", "same".to_owned()))
                .count(),
            5
        );
        assert!(
            limiter.admit(start, "a", "other".to_owned()),
            "a repeated line should not hide a different one"
        );
        assert_eq!(
            (0..1000)
                .filter(|number| limiter.admit(start, "b", number.to_string()))
                .count(),
            100
        );
        assert_eq!(limiter.take_ended(start + WINDOW / 2), []);
        assert_eq!(
            limiter.take_ended(start + WINDOW),
            [(995, "same".to_owned()), (900, "999".to_owned())]
        );
        assert!(limiter.admit(start + WINDOW, "a", "same".to_owned()));
    }

    #[test]
    fn repeated_errors_are_suppressed_and_counted() {
        let (mut reader, writer) = pipe().unwrap();
        let lines = tracing_subscriber::fmt::layer()
            .with_ansi(false)
            .with_writer(Arc::new(writer));
        tracing::subscriber::with_default(
            tracing_subscriber::registry()
                .with(RateLimitLayer)
                .with(lines),
            || {
                for _ in 0..20 {
                    tracing::error!(partition = %"t-0", "fetch failed");
                    tracing::info!("not limited");
                }
                report_all_suppressed();
            },
        );
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        assert_eq!(
            (log.matches("ERROR").count(), log.matches("INFO").count()),
            (5, 20),
            "{log}"
        );
        assert!(
            log.contains("suppressed 15 similar log lines")
                && log.ends_with(": fetch failed partition=t-0\n")
        );
    }
}
