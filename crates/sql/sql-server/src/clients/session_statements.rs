//! The statements that exist only on the Postgres port: transactions, cursors and PostgreSQL's settings.
//!
//! A transaction block holds only settings and cursors. See `changes` for the statements that change anything else.

use super::PostgresClient;
use super::changes::cannot_roll_back;
use super::output::RowTarget;
use super::query_execution::Rows;
use crate::error::Error;
use crate::routing::Tokens;
use crate::settings::{Assignment, LIMIT_SETTINGS};
use pgwire::{Column, Datum, PgType, Settings};
use sql_planner::ScriptTokenKind;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of savepoints in a transaction.
const MAX_SAVEPOINTS: usize = 10_000;
/// PostgreSQL truncates longer names, in bytes.
const MAX_NAME_BYTES: usize = 63;
/// The first words of the PostgreSQL statements that are not supported in any form.
const UNSUPPORTED_STATEMENTS: [&str; 10] = [
    "LISTEN", "NOTIFY", "MOVE", "PREPARE", "EXECUTE", "UPDATE", "DELETE", "TRUNCATE", "GRANT",
    "REVOKE",
];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SessionStatement<'a> {
    Begin {
        tag: &'static str,
        modes: TransactionModes,
    },
    SetTransaction {
        is_session_default: bool,
        modes: TransactionModes,
    },
    End {
        commits: bool,
    },
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    Set(Assignment),
    ResetAll,
    DiscardAll,
    Show(String),
    /// `None` stands for all prepared statements.
    Deallocate(Option<String>),
    /// Succeeds because no session can listen.
    Unlisten,
    Declare {
        cursor: String,
        is_held: bool,
        query: &'a str,
    },
    Fetch {
        cursor: String,
        count: usize,
    },
    /// `None` stands for all cursors.
    Close(Option<String>),
    /// `SELECT pg_sleep(seconds)`.
    Sleep(Duration),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TransactionModes {
    is_read_only: Option<bool>,
    /// Whether the isolation level is stricter than `READ COMMITTED`.
    wants_snapshot: bool,
}

impl<'a> SessionStatement<'a> {
    /// Parses a statement of the Postgres port. Returns `None` for any other, which the session executes. Fails for a
    /// PostgreSQL statement, or a form of one, that is not supported.
    pub(super) fn parse(tokens: &Tokens<'a>) -> Result<Option<SessionStatement<'a>>, Error> {
        if let Some(sleep) = parse_sleep(tokens.clone()) {
            return Ok(Some(sleep));
        }
        if let Some(show) = parse_show(tokens.clone()) {
            return Ok(Some(show));
        }

        let mut rest = tokens.clone();
        let Some(first) = rest.advance().map(|token| token.text.to_uppercase()) else {
            return Ok(None);
        };
        if UNSUPPORTED_STATEMENTS.contains(&first.as_str()) {
            return Err(Error::query("0A000", format!("{first} is not supported")));
        }

        // Only `SET TRANSACTION`, `SET SESSION CHARACTERISTICS` and `RESET ALL` are not assignments.
        let is_assignment = matches!(first.as_str(), "SET" | "RESET")
            && !tokens.clone().eat_any(&[
                "RESET ALL",
                "SET TRANSACTION",
                "SET SESSION CHARACTERISTICS AS TRANSACTION",
            ]);
        if is_assignment {
            return Self::parse_assignment(tokens, &first);
        }

        // `None` means that the statement is known, but that this form of it is not.
        let statement = match first.as_str() {
            "BEGIN" | "START" | "COMMIT" | "END" | "ROLLBACK" | "ABORT" => {
                parse_transaction(&first, &mut rest)
            }
            "SAVEPOINT" => rest
                .eat_name()
                .filter(|name| name.len() <= MAX_NAME_BYTES)
                .map(SessionStatement::Savepoint),
            "RELEASE" => parse_savepoint_name(&mut rest).map(SessionStatement::Release),
            "RESET" => rest.eat("ALL").then_some(SessionStatement::ResetAll),
            "SET" => Some(parse_set_transaction(&mut rest)),
            "DISCARD" => rest.eat("ALL").then_some(SessionStatement::DiscardAll),
            "DEALLOCATE" => {
                rest.eat("PREPARE");
                parse_name_or_all(&mut rest, SessionStatement::Deallocate)
            }
            "UNLISTEN" => rest.advance().map(|_| SessionStatement::Unlisten),
            "DECLARE" => parse_declare(&mut rest),
            "FETCH" => parse_fetch(&mut rest),
            "CLOSE" => parse_name_or_all(&mut rest, SessionStatement::Close),
            _ => return Ok(None),
        };

        match statement {
            Some(statement) if rest.is_at_end() => Ok(Some(statement)),
            _ => Err(unsupported_form(&first)),
        }
    }

    /// Parses the `SET` or `RESET` of a setting. `verb` is the statement's first word.
    fn parse_assignment(
        tokens: &Tokens<'a>,
        verb: &str,
    ) -> Result<Option<SessionStatement<'a>>, Error> {
        if let Some(assignment) = Assignment::parse(tokens) {
            return Ok(Some(SessionStatement::Set(assignment)));
        }

        // The session handles the properties of continuous queries, whose names are quoted.
        match tokens.rest() {
            [_, name, ..] if name.kind == ScriptTokenKind::Text => Ok(None),
            _ => Err(unsupported_form(verb)),
        }
    }

    /// Returns the column of a statement that returns one value.
    pub(super) fn result_column(&self) -> Option<Column> {
        let (name, ty) = match self {
            SessionStatement::Sleep(_) => ("pg_sleep", PgType::VOID),
            SessionStatement::Show(name) => {
                let spelling = ["TimeZone", "DateStyle", "IntervalStyle"]
                    .into_iter()
                    .find(|known| known.eq_ignore_ascii_case(name));
                (spelling.unwrap_or(name.as_str()), PgType::TEXT)
            }
            _ => return None,
        };
        Some(Column {
            name: name.to_owned(),
            ty,
        })
    }
}

fn parse_sleep<'a>(mut tokens: Tokens<'_>) -> Option<SessionStatement<'a>> {
    if !tokens.eat_any(&["SELECT pg_sleep (", "SELECT pg_catalog . pg_sleep ("]) {
        return None;
    }

    let seconds = tokens.eat_kind(ScriptTokenKind::Number)?.parse().ok()?;
    let time = Duration::try_from_secs_f64(seconds).ok()?;
    if !tokens.eat(")") || !tokens.is_at_end() {
        return None;
    }
    Some(SessionStatement::Sleep(time))
}

/// Parses the `SHOW` of one of PostgreSQL's settings. The session shows the others, and listings such as `SHOW
/// STREAMS`.
fn parse_show<'a>(mut tokens: Tokens<'_>) -> Option<SessionStatement<'a>> {
    if !tokens.eat("SHOW") {
        return None;
    }

    let name = if tokens.eat("TRANSACTION ISOLATION LEVEL") {
        "transaction_isolation".to_owned()
    } else if tokens.eat("TIME ZONE") {
        "timezone".to_owned()
    } else {
        tokens.eat_name()?.to_lowercase()
    };

    let is_known =
        Settings::default().get(&name).is_some() && !LIMIT_SETTINGS.contains(&name.as_str());
    (is_known && tokens.is_at_end()).then_some(SessionStatement::Show(name))
}

fn parse_transaction<'a>(first: &str, tokens: &mut Tokens<'_>) -> Option<SessionStatement<'a>> {
    tokens.eat_any(&["WORK", "TRANSACTION"]);
    Some(match first {
        "BEGIN" => SessionStatement::Begin {
            tag: "BEGIN",
            modes: parse_modes(tokens),
        },
        "START" => SessionStatement::Begin {
            tag: "START TRANSACTION",
            modes: parse_modes(tokens),
        },
        "ROLLBACK" if tokens.eat("TO") => {
            SessionStatement::RollbackTo(parse_savepoint_name(tokens)?)
        }
        _ => SessionStatement::End {
            commits: matches!(first, "COMMIT" | "END"),
        },
    })
}

/// Parses the operand of `DEALLOCATE` or `CLOSE`, and passes it to `statement`. `None` stands for `ALL`.
fn parse_name_or_all<'a>(
    tokens: &mut Tokens<'_>,
    statement: fn(Option<String>) -> SessionStatement<'a>,
) -> Option<SessionStatement<'a>> {
    if tokens.eat("ALL") {
        return Some(statement(None));
    }
    let name = tokens.eat_name()?;
    Some(statement(Some(name)))
}

fn parse_savepoint_name(tokens: &mut Tokens<'_>) -> Option<String> {
    tokens.eat("SAVEPOINT");
    tokens.eat_name()
}

fn unsupported_form(verb: &str) -> Error {
    Error::query("0A000", format!("this form of {verb} is not supported"))
}

/// Parses what follows `SET` in `SET [SESSION CHARACTERISTICS AS] TRANSACTION modes`.
fn parse_set_transaction<'a>(tokens: &mut Tokens<'_>) -> SessionStatement<'a> {
    let is_session_default = tokens.eat("SESSION CHARACTERISTICS AS");
    tokens.eat("TRANSACTION");

    SessionStatement::SetTransaction {
        is_session_default,
        modes: parse_modes(tokens),
    }
}

/// Consumes transaction modes, up to the first token that is not part of one.
fn parse_modes(tokens: &mut Tokens<'_>) -> TransactionModes {
    let snapshot_levels = [
        "ISOLATION LEVEL REPEATABLE READ",
        "ISOLATION LEVEL SERIALIZABLE",
    ];
    let ignored = [
        "ISOLATION LEVEL READ COMMITTED",
        "ISOLATION LEVEL READ UNCOMMITTED",
        "NOT DEFERRABLE",
        "DEFERRABLE",
        ",",
    ];

    let mut modes = TransactionModes::default();
    loop {
        if tokens.eat_any(&snapshot_levels) {
            modes.wants_snapshot = true;
        } else if tokens.eat("READ ONLY") {
            modes.is_read_only = Some(true);
        } else if tokens.eat("READ WRITE") {
            modes.is_read_only = Some(false);
        } else if !tokens.eat_any(&ignored) {
            return modes;
        }
    }
}

/// Parses what follows `DECLARE`: `name [options] CURSOR [WITH | WITHOUT HOLD] FOR query`. Consumes all tokens.
fn parse_declare<'a>(tokens: &mut Tokens<'a>) -> Option<SessionStatement<'a>> {
    let cursor = tokens.eat_name()?;
    while tokens.eat_any(&["NO SCROLL", "INSENSITIVE", "ASENSITIVE"]) {}

    let is_held = tokens.eat("CURSOR WITH HOLD FOR");
    if !is_held && !tokens.eat_any(&["CURSOR FOR", "CURSOR WITHOUT HOLD FOR"]) {
        return None;
    }
    if !tokens.is_query() {
        return None;
    }

    let query = tokens.text_of(tokens.rest());
    while tokens.advance().is_some() {}

    Some(SessionStatement::Declare {
        cursor,
        is_held,
        query,
    })
}

/// Parses a `FETCH` that moves forward.
fn parse_fetch<'a>(tokens: &mut Tokens<'_>) -> Option<SessionStatement<'a>> {
    tokens.eat_any(&["FORWARD", "NEXT"]);
    let count = match tokens.eat_kind(ScriptTokenKind::Number) {
        Some(digits) => digits.parse::<usize>().ok().filter(|count| *count > 0)?,
        None if tokens.eat("ALL") => usize::MAX,
        None => 1,
    };
    tokens.eat_any(&["FROM", "IN"]);
    Some(SessionStatement::Fetch {
        cursor: tokens.eat_name()?,
        count,
    })
}

pub(super) fn cursor_not_found(name: &str) -> Error {
    Error::query("34000", format!("cursor \"{name}\" does not exist"))
}

/// The values of all settings at one time.
#[derive(Clone, Default)]
pub(super) struct SavedSettings {
    settings: Settings,
    limits: [Option<String>; 2],
}

#[derive(Clone)]
struct Savepoint {
    name: String,
    settings: SavedSettings,
    /// The [`Transaction::change_count`] when the savepoint was created.
    change_count: usize,
}

/// An open transaction block.
pub(super) struct Transaction {
    at_begin: SavedSettings,
    savepoints: Vec<Savepoint>,
    pub(super) is_read_only: bool,
    /// The number of statements in the block that may have changed a view.
    pub(super) change_count: usize,
    /// The value that each setting had before `SET LOCAL` changed it.
    before_local: BTreeMap<String, Option<String>>,
}

impl PostgresClient {
    /// Runs a statement, sends its rows, and returns its command tag.
    pub(super) async fn run_session_statement(
        &mut self,
        statement: SessionStatement<'_>,
        with_columns: bool,
    ) -> Result<String, Error> {
        let column = statement.result_column();
        if with_columns && column.is_some() {
            self.wire.connection.send_row_description(column.as_slice());
        }

        let (tag, value) = match statement {
            SessionStatement::Show(name) => (
                "SHOW",
                self.settings.get(&name).unwrap_or_default().to_owned(),
            ),
            SessionStatement::Sleep(time) => {
                self.sleep(time).await?;
                ("SELECT 1", String::new())
            }
            SessionStatement::Declare {
                cursor,
                is_held,
                query,
            } => {
                self.declare_cursor(&cursor, is_held, query).await?;
                return Ok("DECLARE CURSOR".to_owned());
            }
            SessionStatement::Fetch { cursor, count } => {
                let row_count = self.fetch_from_cursor(&cursor, count, with_columns).await?;
                return Ok(format!("FETCH {row_count}"));
            }
            other => return self.change_session_state(other).map(str::to_owned),
        };

        self.wire
            .connection
            .buffer_row(&[Datum::text(value)], column.as_slice());
        Ok(tag.to_owned())
    }

    /// Sleeps for `time`, or fails if `statement_timeout` passes first.
    async fn sleep(&mut self, time: Duration) -> Result<(), Error> {
        let sleep = async {
            tokio::time::sleep(time).await;
            Ok(())
        };
        self.session.deadline()?.run(sleep).await
    }

    /// Runs `query` to its end, and stores its rows in a cursor.
    async fn declare_cursor(
        &mut self,
        cursor: &str,
        is_held: bool,
        query: &str,
    ) -> Result<(), Error> {
        let (columns, source) = self.open_rows(query).await?;
        let mut rows = Vec::new();
        self.write_rows(&columns, source, RowTarget::Cursor(&mut rows))
            .await?;

        self.wire
            .connection
            .declare_cursor(cursor, columns, rows, is_held)?;
        Ok(())
    }

    /// Sends the next `count` rows of a cursor, and returns how many there were.
    async fn fetch_from_cursor(
        &mut self,
        cursor: &str,
        count: usize,
        with_columns: bool,
    ) -> Result<usize, Error> {
        let Some(columns) = self.wire.connection.cursor_columns(cursor) else {
            return Err(cursor_not_found(cursor));
        };
        if with_columns {
            self.wire.connection.send_row_description(&columns);
        }

        let rows = Rows::Ready(self.wire.connection.fetch_from_cursor(cursor, count));
        self.write_rows(&columns, rows, RowTarget::Client).await
    }

    fn change_session_state(
        &mut self,
        statement: SessionStatement<'_>,
    ) -> Result<&'static str, Error> {
        match statement {
            SessionStatement::Begin { tag, modes } => self.begin_transaction(&modes).map(|()| tag),
            SessionStatement::SetTransaction {
                is_session_default,
                modes,
            } => self.apply_modes(&modes, is_session_default).map(|()| "SET"),
            SessionStatement::End { commits } => self.end_transaction(commits),
            SessionStatement::Savepoint(name) => self.add_savepoint(name).map(|()| "SAVEPOINT"),
            SessionStatement::Release(name) => self.release_savepoint(&name).map(|_| "RELEASE"),
            SessionStatement::RollbackTo(name) => self.roll_back_to(&name).map(|()| "ROLLBACK"),
            SessionStatement::Set(assignment) => self.assign(assignment),
            SessionStatement::ResetAll => self
                .restore_settings(self.startup_settings.clone())
                .map(|()| "RESET"),
            SessionStatement::DiscardAll => self.discard_all().map(|()| "DISCARD ALL"),
            SessionStatement::Deallocate(name) => self.deallocate(name.as_deref()),
            SessionStatement::Close(name) => self.close_cursors(name.as_deref()),
            SessionStatement::Unlisten => Ok("UNLISTEN"),
            other => Err(Error::other(format!(
                "internal error: {other:?} returns rows"
            ))),
        }
    }

    /// Opens a transaction block, unless one is open, and applies `modes` to it.
    fn begin_transaction(&mut self, modes: &TransactionModes) -> Result<(), Error> {
        if self.transaction.is_none() {
            self.transaction = Some(Transaction {
                at_begin: self.save_settings(),
                savepoints: Vec::new(),
                is_read_only: false,
                change_count: 0,
                before_local: BTreeMap::new(),
            });
        }

        self.wire.connection.begin_transaction();
        self.apply_modes(modes, false)
    }

    fn add_savepoint(&mut self, name: String) -> Result<(), Error> {
        let settings = self.save_settings();
        let transaction = self.open_transaction()?;
        if transaction.savepoints.len() == MAX_SAVEPOINTS {
            return Err(Error::query(
                "53400",
                format!("too many savepoints (limit: {MAX_SAVEPOINTS}); release some"),
            ));
        }

        transaction.savepoints.push(Savepoint {
            name,
            settings,
            change_count: transaction.change_count,
        });
        Ok(())
    }

    /// Removes all prepared statements and cursors, and restores the settings with which the session started.
    fn discard_all(&mut self) -> Result<(), Error> {
        self.wire.connection.deallocate(None);
        self.wire.connection.close_cursors(None);

        self.session.catalog = self
            .session
            .catalog
            .with_session_settings(&self.startup_catalog);
        self.restore_settings(self.startup_settings.clone())
    }

    /// Removes a prepared statement, or all of them if `name` is `None`. Returns the command tag.
    fn deallocate(&mut self, name: Option<&str>) -> Result<&'static str, Error> {
        let existed = self.wire.connection.deallocate(name);

        match name {
            None => Ok("DEALLOCATE ALL"),
            Some(_) if existed => Ok("DEALLOCATE"),
            Some(name) => Err(Error::query(
                "26000",
                format!("prepared statement \"{name}\" does not exist"),
            )),
        }
    }

    /// Closes a cursor, or all of them if `name` is `None`. Returns the command tag.
    fn close_cursors(&mut self, name: Option<&str>) -> Result<&'static str, Error> {
        let Some(name) = name else {
            self.wire.connection.close_cursors(None);
            return Ok("CLOSE CURSOR ALL");
        };
        if self.wire.connection.cursor_columns(name).is_none() {
            return Err(cursor_not_found(name));
        }

        self.wire.connection.close_cursors(Some(name));
        Ok("CLOSE CURSOR")
    }

    /// Applies transaction modes to the open transaction block, or to the session.
    fn apply_modes(
        &mut self,
        modes: &TransactionModes,
        is_session_default: bool,
    ) -> Result<(), Error> {
        if modes.wants_snapshot {
            self.send_warnings(&[
                "the isolation level is READ COMMITTED: each statement reads the latest records"
                    .to_owned(),
            ]);
        }

        let Some(is_read_only) = modes.is_read_only else {
            return Ok(());
        };
        if is_session_default {
            let value = if is_read_only { "on" } else { "off" };
            return self.set("default_transaction_read_only", Some(value));
        }

        if let Some(transaction) = &mut self.transaction {
            transaction.is_read_only = is_read_only;
        }
        Ok(())
    }

    fn open_transaction(&mut self) -> Result<&mut Transaction, Error> {
        self.transaction.as_mut().ok_or_else(|| {
            Error::query(
                "25P01",
                "this statement can only be used in a transaction block",
            )
        })
    }

    /// Runs `COMMIT` or `ROLLBACK`, and returns the command tag. A commit undoes `SET LOCAL`, and a rollback undoes all
    /// settings. A rollback fails if the transaction has made changes, which cannot be undone.
    fn end_transaction(&mut self, commits: bool) -> Result<&'static str, Error> {
        self.wire.connection.end_transaction();
        match self.transaction.take() {
            Some(transaction) if commits => {
                for (name, value) in &transaction.before_local {
                    self.set(name, value.as_deref())?;
                }
            }
            Some(transaction) => {
                self.restore_settings(transaction.at_begin)?;

                if transaction.change_count > 0 {
                    let outcome = "the transaction has ended";
                    return Err(cannot_roll_back(transaction.change_count, outcome));
                }
            }
            None => self.send_warnings(&["there is no transaction in progress".to_owned()]),
        }

        Ok(if commits { "COMMIT" } else { "ROLLBACK" })
    }

    fn roll_back_to(&mut self, name: &str) -> Result<(), Error> {
        let savepoint = self.release_savepoint(name)?;

        let transaction = self.open_transaction()?;
        let later_change_count = transaction.change_count - savepoint.change_count;
        transaction.savepoints.push(savepoint.clone());
        self.restore_settings(savepoint.settings)?;

        if later_change_count > 0 {
            let outcome = "only the settings were restored";
            return Err(cannot_roll_back(later_change_count, outcome));
        }
        Ok(())
    }

    /// Removes a savepoint and all later ones, and returns it.
    fn release_savepoint(&mut self, name: &str) -> Result<Savepoint, Error> {
        let savepoints = &mut self.open_transaction()?.savepoints;
        let Some(index) = savepoints
            .iter()
            .rposition(|savepoint| savepoint.name == name)
        else {
            return Err(Error::query(
                "3B001",
                format!("savepoint \"{name}\" does not exist"),
            ));
        };

        savepoints.truncate(index + 1);
        Ok(savepoints.remove(index))
    }

    /// Runs `SET` or `RESET`, and returns the command tag.
    fn assign(&mut self, assignment: Assignment) -> Result<&'static str, Error> {
        let Assignment {
            name,
            value,
            is_local,
        } = assignment;
        if is_local {
            // `SET LOCAL` fails outside a transaction block.
            self.open_transaction()?;
        }

        let before = if LIMIT_SETTINGS.contains(&name.as_str()) {
            self.session.catalog.setting_value(&name).map(str::to_owned)
        } else {
            self.settings.get(&name).map(str::to_owned)
        };
        self.set(&name, value.as_deref())?;

        if let Some(transaction) = &mut self.transaction {
            // The end of the transaction restores the value from before the first `SET LOCAL`. As in
            // PostgreSQL, a later plain `SET` outlasts the transaction instead.
            if is_local {
                transaction.before_local.entry(name).or_insert(before);
            } else {
                transaction.before_local.remove(&name);
            }
        }

        Ok(if value.is_some() { "SET" } else { "RESET" })
    }

    fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), Error> {
        if LIMIT_SETTINGS.contains(&name) {
            self.session.set_limit(name, value)
        } else {
            Ok(self.settings.set(name, value)?)
        }
    }

    fn save_settings(&self) -> SavedSettings {
        let limits =
            LIMIT_SETTINGS.map(|name| self.session.catalog.setting_value(name).map(str::to_owned));
        SavedSettings {
            settings: self.settings.clone(),
            limits,
        }
    }

    fn restore_settings(
        &mut self,
        SavedSettings { settings, limits }: SavedSettings,
    ) -> Result<(), Error> {
        self.settings = settings;
        for (name, value) in LIMIT_SETTINGS.into_iter().zip(limits) {
            self.session.set_limit(name, value.as_deref())?;
        }
        Ok(())
    }

    /// Applies the settings in the client's startup message, including those in `options`, such as `-c name=value`.
    pub(super) fn apply_startup_parameters(&mut self) -> Result<(), Error> {
        // Drivers send these unasked, and learn the server's values from the ParameterStatus messages.
        const NEGOTIATED: [&str; 4] = [
            "client_encoding",
            "datestyle",
            "extra_float_digits",
            "timezone",
        ];

        for (name, value) in self.wire.connection.startup_parameters().to_vec() {
            match name.to_lowercase().as_str() {
                "options" => self.apply_startup_options(&value)?,
                "user" | "database" => {}
                name if NEGOTIATED.contains(&name) || name.starts_with("_pq_.") => {}
                name => self.set(name, Some(&value))?,
            }
        }

        self.startup_settings = self.save_settings();
        Ok(())
    }

    /// Applies the settings in the `options` parameter, each of which is `-c name=value` or `--name=value`.
    fn apply_startup_options(&mut self, options: &str) -> Result<(), Error> {
        for option in options.split_whitespace().filter(|word| *word != "-c") {
            let option = option
                .strip_prefix("--")
                .or(option.strip_prefix("-c"))
                .unwrap_or(option);
            let Some((name, value)) = option.split_once('=') else {
                return Err(Error::query(
                    "42601",
                    format!("invalid option {option}; use -c name=value"),
                ));
            };

            self.set(&name.to_lowercase().replace('-', "_"), Some(value))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, SessionStatement, Tokens};

    fn parse(text: &str) -> Result<Option<SessionStatement<'_>>, String> {
        SessionStatement::parse(&Tokens::new(text)).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_cursor_transaction_and_setting_statements() {
        let declared = SessionStatement::Declare {
            cursor: "Big".to_owned(),
            is_held: true,
            query: "SELECT * FROM rides",
        };
        for (text, expected) in [
            (
                "DECLARE \"Big\" NO SCROLL CURSOR WITH HOLD FOR SELECT * FROM rides;",
                Some(declared),
            ),
            (
                "FETCH FORWARD 100 FROM C",
                Some(SessionStatement::Fetch {
                    cursor: "c".to_owned(),
                    count: 100,
                }),
            ),
            (
                "fetch 5 in \"C\"",
                Some(SessionStatement::Fetch {
                    cursor: "C".to_owned(),
                    count: 5,
                }),
            ),
            (
                "CLOSE c",
                Some(SessionStatement::Close(Some("c".to_owned()))),
            ),
            (
                "ROLLBACK TO SAVEPOINT a",
                Some(SessionStatement::RollbackTo("a".to_owned())),
            ),
            (
                "SELECT pg_sleep(0.5)",
                Some(SessionStatement::Sleep(Duration::from_millis(500))),
            ),
            (
                "show time zone",
                Some(SessionStatement::Show("timezone".to_owned())),
            ),
            ("SELECT pg_sleep(1), 2", None),
            ("SHOW STREAMS", None),
            ("SET 'auto.offset.reset' = 'latest'", None),
            ("DROP TABLE t", None),
        ] {
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
        assert!(parse("begin isolation level repeatable read read only").is_ok());
    }

    #[test]
    fn statements_that_would_have_no_effect_are_rejected() {
        for text in [
            "LISTEN a",
            "SET ROLE admin",
            "FETCH BACKWARD 1 FROM c",
            "DECLARE c BINARY CURSOR FOR SELECT 1",
            "COMMIT AND CHAIN",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
