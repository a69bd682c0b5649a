//! Log output, log levels and sanitizing of untrusted text in log lines.
//!
//! Each process has one log. Its levels can be changed at runtime through Kafka's `BROKER_LOGGER` configs (KIP-412). A
//! logger is a crate of this workspace or one of its modules, such as `thalweg_server::api`.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::str::FromStr;
use std::sync::{Mutex, OnceLock, PoisonError};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};
use types::ConfigError;

/// The crates that write log lines. A test below checks that the list is complete.
const LOGGERS: &[&str] = &[
    "thalweg",
    "thalweg_apis",
    "thalweg_channel",
    "thalweg_cli_common",
    "thalweg_client",
    "thalweg_console",
    "thalweg_coordinator_runtime",
    "thalweg_fair_share",
    "thalweg_http_server",
    "thalweg_kerberos",
    "thalweg_log_dirs",
    "thalweg_mirror_runtime",
    "thalweg_network",
    "thalweg_partition",
    "thalweg_partition_log",
    "thalweg_raft_runtime",
    "thalweg_remote_log_runtime",
    "thalweg_remote_storage",
    "thalweg_replica_fetcher",
    "thalweg_rest_proxy",
    "thalweg_schema_registry",
    "thalweg_server",
    "thalweg_sql",
    "thalweg_sql_batch",
    "thalweg_sql_server",
    "thalweg_streams",
    "thalweg_supervisor",
    "thalweg_telemetry",
    "thalweg_tls",
];
/// Kafka's name for the root logger. Its level applies to every logger that has no level of its own.
pub const ROOT_LOGGER: &str = "root";
/// Log target for explicitly requested output, such as the state dump after SIGQUIT. It is written regardless of the
/// log levels.
pub const STATE_DUMP_LOG_TARGET: &str = "state";
/// Maximum number of loggers that can have their own level.
const MAX_LEVEL_OVERRIDES: usize = 1000;

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The root log level and per-logger overrides. Text form: `info,thalweg_server=debug,thalweg_network=warn`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevels {
    root: LevelFilter,
    overrides: BTreeMap<String, LevelFilter>,
}

impl Default for LogLevels {
    fn default() -> Self {
        LogLevels {
            root: LevelFilter::INFO,
            overrides: BTreeMap::new(),
        }
    }
}

impl FromStr for LogLevels {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<LogLevels, ConfigError> {
        let mut levels = LogLevels::default();
        for word in text
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty())
        {
            let (logger, level) = word.split_once('=').unwrap_or((ROOT_LOGGER, word));
            levels.set(logger.trim(), level)?;
        }
        Ok(levels)
    }
}

impl LogLevels {
    /// Sets a logger's level. Accepts Kafka and Rust level names: off, fatal, error, warn, info, debug, trace.
    ///
    /// # Errors
    ///
    /// Fails if the logger or level is unknown, or if too many loggers have their own level.
    pub fn set(&mut self, logger: &str, level: &str) -> Result<(), ConfigError> {
        check_logger(logger)?;
        let level = parse_level(level)?;

        if logger == ROOT_LOGGER {
            self.root = level;
            return Ok(());
        }

        if self.overrides.len() >= MAX_LEVEL_OVERRIDES && !self.overrides.contains_key(logger) {
            return Err(format!(
                "at most {MAX_LEVEL_OVERRIDES} loggers can have a level override: remove some first"
            )
            .into());
        }

        self.overrides.insert(logger.to_owned(), level);
        Ok(())
    }

    /// Removes a logger's own level, so that it inherits from its parent module or `root`.
    ///
    /// # Errors
    ///
    /// Fails if the logger is unknown or is `root`, which always has a level.
    pub fn unset(&mut self, logger: &str) -> Result<(), ConfigError> {
        if logger == ROOT_LOGGER {
            return Err(
                "the root logger must have a level: set a different level instead of removing it"
                    .into(),
            );
        }
        check_logger(logger)?;
        self.overrides.remove(logger);
        Ok(())
    }

    /// Returns every logger with its effective level, using Kafka's level names.
    #[must_use]
    pub fn effective_levels(&self) -> BTreeMap<String, &'static str> {
        let mut levels = BTreeMap::new();
        for logger in self.loggers() {
            levels.insert(
                logger.to_owned(),
                kafka_level_name(self.effective_level(logger)),
            );
        }
        levels.insert(ROOT_LOGGER.to_owned(), kafka_level_name(self.root));

        levels
    }

    /// Returns the crates' loggers, and then those with a level of their own.
    fn loggers(&self) -> impl Iterator<Item = &str> {
        LOGGERS
            .iter()
            .copied()
            .chain(self.overrides.keys().map(String::as_str))
    }

    /// Returns a logger's effective level: its own, or that of its nearest ancestor.
    fn effective_level(&self, logger: &str) -> LevelFilter {
        let contains_logger = |module: &str| {
            logger
                .strip_prefix(module)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
        };
        let nearest = self
            .overrides
            .iter()
            .filter(|(module, _)| contains_logger(module))
            .max_by_key(|(module, _)| module.len());
        nearest.map_or(self.root, |(_, level)| *level)
    }

    fn to_target_filter(&self) -> Targets {
        // Give every known logger an explicit level. `tracing` matches targets by string prefix, so a level set for
        // `thalweg` would otherwise apply to `thalweg_client` too.
        let levels = self
            .loggers()
            .map(|logger| (logger, self.effective_level(logger)));

        Targets::new()
            .with_default(self.root)
            .with_targets(levels)
            .with_target(STATE_DUMP_LOG_TARGET, LevelFilter::INFO)
    }
}

/// Formats the levels in the text form that `LogLevels` can be parsed from.
impl std::fmt::Display for LogLevels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.root)?;
        self.overrides
            .iter()
            .try_for_each(|(logger, level)| write!(f, ",{logger}={level}"))
    }
}

fn parse_level(level: &str) -> Result<LevelFilter, ConfigError> {
    match level.trim().to_ascii_lowercase().as_str() {
        // `tracing` has no level more severe than error, so "fatal" disables logging.
        "off" | "fatal" => Ok(LevelFilter::OFF),
        "error" => Ok(LevelFilter::ERROR),
        "warn" => Ok(LevelFilter::WARN),
        "info" => Ok(LevelFilter::INFO),
        "debug" => Ok(LevelFilter::DEBUG),
        "trace" => Ok(LevelFilter::TRACE),
        _ => Err(format!(
            "`{}` is not a valid log level: use off, error, warn, info, debug or trace",
            truncate_and_escape(level)
        )
        .into()),
    }
}

fn check_logger(logger: &str) -> Result<(), ConfigError> {
    let first = logger.split("::").next().unwrap_or_default();
    if logger == ROOT_LOGGER || LOGGERS.contains(&first) {
        return Ok(());
    }
    Err(format!(
        "unknown logger `{}`: use root, {}, or a module in one of them",
        truncate_and_escape(logger),
        LOGGERS.join(", ")
    )
    .into())
}

/// Returns Kafka's name for `level`.
fn kafka_level_name(level: LevelFilter) -> &'static str {
    match level {
        LevelFilter::OFF => "FATAL",
        LevelFilter::ERROR => "ERROR",
        LevelFilter::WARN => "WARN",
        LevelFilter::INFO => "INFO",
        LevelFilter::DEBUG => "DEBUG",
        _ => "TRACE",
    }
}

/// The current log levels. `None` until logging is initialized or the levels are changed.
static CURRENT_LOG_LEVELS: Mutex<Option<LogLevels>> = Mutex::new(None);
/// Handle for reloading this process's log filter.
static FILTER_RELOAD_HANDLE: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// Starts logging to standard error at the given levels, with a limit on repeated warnings and errors. Later calls only
/// change the levels.
pub fn init_logs(format: LogFormat, levels: &LogLevels) {
    let (filter, handle) = reload::Layer::new(levels.to_target_filter());
    let lines = fmt::layer().with_writer(|| crate::stderr::LogWriter);
    let lines = match format {
        LogFormat::Text => lines
            .with_ansi(std::io::stderr().is_terminal())
            .fmt_fields(crate::escape::SanitizedFields)
            .boxed(),
        LogFormat::Json => lines.json().boxed(),
    };

    let installed = tracing_subscriber::registry()
        .with(filter)
        .with(crate::rate_limit::RateLimitLayer)
        .with(lines)
        .try_init();
    if installed.is_ok() {
        // Setting the handle cannot fail, because only the call that installed the subscriber reaches this line.
        drop(FILTER_RELOAD_HANDLE.set(handle));
    }

    change_log_levels(|current| current.clone_from(levels));
}

/// Applies the `change` closure to this process's log levels at runtime, and returns the closure's result.
pub fn change_log_levels<T>(change: impl FnOnce(&mut LogLevels) -> T) -> T {
    let mut levels = CURRENT_LOG_LEVELS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let levels = levels.get_or_insert_default();
    let before = levels.clone();

    let result = change(levels);
    if *levels != before
        && let Some(log) = FILTER_RELOAD_HANDLE.get()
        && let Err(error) = log.reload(levels.to_target_filter())
    {
        tracing::error!(%error, "failed to change the log levels");
    }

    result
}

/// Sanitizes untrusted text for display: truncates it to 64 characters and escapes it (S15 in
/// `docs/internals/attacks.md`).
#[must_use]
pub fn truncate_and_escape(text: &str) -> String {
    text.chars().take(64).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use super::{LOGGERS, LogLevels, truncate_and_escape};
    use std::path::{Path, PathBuf};

    /// Covers attack S15 of `docs/internals/attacks.md`.
    #[test]
    fn untrusted_text_is_escaped_and_truncated() {
        assert_eq!(
            truncate_and_escape("a\nb\u{1b}[31m\u{202e}"),
            "a\\nb\\u{1b}[31m\\u{202e}"
        );
        assert_eq!(truncate_and_escape(&"x".repeat(40_000)).len(), 64);
    }

    #[test]
    fn logger_inherits_level_of_nearest_configured_ancestor() {
        let levels: LogLevels = "warn, thalweg_server=debug,thalweg_server::api=off"
            .parse()
            .expect("levels");
        let all = levels.effective_levels();
        let level = |logger: &str| all.get(logger).copied();
        assert_eq!(
            (level("root"), level("thalweg_network")),
            (Some("WARN"), Some("WARN"))
        );
        assert_eq!(
            (level("thalweg_server"), level("thalweg_server::api")),
            (Some("DEBUG"), Some("FATAL"))
        );
        assert_eq!(
            super::kafka_level_name(levels.effective_level("thalweg_server::api::fetch")),
            "FATAL"
        );
        assert_eq!(
            super::kafka_level_name(levels.effective_level("thalweg_server::apis")),
            "DEBUG"
        );
        assert_eq!("".parse(), Ok(LogLevels::default()));
    }

    #[test]
    fn unknown_level_or_logger_is_an_error() {
        let reason = |text: &str| {
            text.parse::<LogLevels>()
                .expect_err("the log levels should be rejected")
        };
        assert!(reason("loud").contains("`loud` is not a valid log level"));
        assert!(reason("sevrer=debug").contains("unknown logger `sevrer`: use root, thalweg"));
        assert!(LogLevels::default().unset("root").is_err());
    }

    #[test]
    fn state_dump_is_logged_at_any_level() {
        let filter = "off"
            .parse::<LogLevels>()
            .expect("the level should parse")
            .to_target_filter();
        assert!(filter.would_enable("state", &tracing::Level::INFO));
        assert!(!filter.would_enable("thalweg_server", &tracing::Level::ERROR));
    }

    /// Every crate that logs must be listed in `LOGGERS`, because otherwise its log level cannot be changed.
    #[test]
    fn every_crate_that_logs_is_listed_in_loggers() {
        let children = |dir: &Path| -> Vec<PathBuf> {
            std::fs::read_dir(dir)
                .expect("the directory should be readable")
                .map(|entry| {
                    entry
                        .expect("the directory entry should be readable")
                        .path()
                })
                .collect()
        };
        let groups = children(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
        let mut logging = Vec::new();
        for dir in groups.iter().flat_map(|group| children(group)) {
            let manifest = std::fs::read_to_string(dir.join("Cargo.toml"))
                .expect("the manifest should be readable");
            if manifest.lines().any(|line| line.starts_with("tracing.")) {
                let name = manifest
                    .lines()
                    .find_map(|line| line.strip_prefix("name = "))
                    .expect("the manifest should have a package name");
                logging.push(name.trim_matches('"').replace('-', "_"));
            }
        }
        logging.sort();
        assert_eq!(logging, LOGGERS);
    }
}
