//! The server's side of Postgres' wire protocol, version 3, for clients that read.
//!
//! A [`Handshake`] authenticates a client and creates its [`Connection`]. That turns the client's bytes into a
//! [`Demand`]. The caller runs the query, passes columns and rows back, and sends [`Connection::output`].

mod catalog;
mod datum;
mod dialect;
mod handshake;
mod messages;
mod portals;
mod rows;
mod types;

pub use catalog::Scan;
pub use catalog::{Catalog, Relation, setting};
pub use datum::Datum;
pub use dialect::{Query, Refusal};
pub use handshake::{Handshake, Progress};
use messages::{Reader, Writer, take_message, write_error};
use std::collections::{BTreeMap, VecDeque};
pub use types::Kind;

/// The size limit for a message, and for a statement with its parameters filled in, in bytes.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The limit on the text of a connection's prepared statements and portals, in bytes.
const KEPT_TEXT_BYTES_MAX: usize = 16 << 20;

/// A connection whose portals and cursors hold more bytes of unfetched rows cannot open another one.
const KEPT_ROWS_BYTES_MAX: usize = 256 << 20;

/// So many prepared statements, and so many portals, may a client keep.
const KEPT_MAX: usize = 1000;

/// Why a connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Broken(&'static str);

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Its name.
    pub name: String,
    /// Its type.
    pub kind: Kind,
}

/// The next thing that a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Demand {
    /// These statements, one after the other. [`Connection::columns`], [`Connection::row`] and [`Connection::complete`]
    /// answer each, or [`Connection::refuse`] all that are left. [`Connection::ready`] ends it.
    Script(String),
    /// The types of a statement's parameters, by [`Connection::parameters`]. Those that are not 0 are known.
    Parameters(String, Vec<Kind>),
    /// The columns of a statement, by [`Connection::columns`], or [`Connection::no_columns`] where it gives no rows.
    Describe(String),
    /// The rows of a statement, and [`Connection::complete`], without its columns.
    Run(String),
}

enum Phase {
    Talk,
    /// After an error nothing counts until the client says that it begins again.
    Skip,
    Ended,
}

struct Statement {
    text: String,
    /// The types of its parameters, as far as they are known.
    parameters: Vec<u32>,
}

struct Portal {
    text: String,
    /// How the client wants each column; one for all, or none for text.
    formats: Vec<i16>,
    /// Rows that wait for the next `Execute`, as whole messages.
    rows: VecDeque<Vec<u8>>,
    /// The size of `rows`.
    bytes: usize,
    tag: Option<String>,
}

/// Rows that a client fetches by the name that it has given them.
struct Cursor {
    columns: Vec<Column>,
    rows: VecDeque<Vec<Datum>>,
    /// The size of `rows` when the cursor was declared.
    bytes: usize,
}

/// How `COPY` gives rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFormat {
    /// Values with tabs between them.
    Text,
    /// Values with commas between them.
    Csv,
    /// Postgres' binary forms.
    Binary,
}

/// A number and a secret, by which a client cancels on a connection of its own what it waits for.
pub type Key = (i32, i32);

/// A client that has completed its [`Handshake`].
pub struct Connection {
    user: Option<String>,
    cursors: BTreeMap<String, Cursor>,
    phase: Phase,
    input: Vec<u8>,
    output: Vec<u8>,
    statements: BTreeMap<String, Statement>,
    portals: BTreeMap<String, Portal>,
    /// The portal whose rows are coming, and how many it may give; none for a script.
    running: Option<(String, usize)>,
    /// The statement whose parameters are asked for.
    described: Option<String>,
    in_transaction: bool,
}

/// Clients read the version to know what they may ask; a number below 12 means an old catalogue.
pub const VERSION: &str = "15.0";

impl Connection {
    fn new(user: Option<String>, input: Vec<u8>) -> Connection {
        Connection {
            user,
            cursors: BTreeMap::new(),
            phase: Phase::Talk,
            input,
            output: Vec::new(),
            statements: BTreeMap::new(),
            portals: BTreeMap::new(),
            running: None,
            described: None,
            in_transaction: false,
        }
    }

    /// Returns the authenticated user, or `None` if the server has no accounts.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Takes bytes of the client.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Bytes to send; their sender clears them.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// If the client has said farewell.
    #[must_use]
    pub fn is_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    /// Notes that the client has begun a transaction, or ended it: the next [`Connection::ready`] says so.
    pub fn set_transaction(&mut self, is_open: bool) {
        self.in_transaction = is_open;
    }

    /// The next demand; `None` when more bytes are needed.
    ///
    /// # Errors
    /// When the client does not speak this protocol.
    pub fn next_demand(&mut self) -> Result<Option<Demand>, Broken> {
        loop {
            if let Phase::Ended = self.phase {
                return Ok(None);
            }
            let Some((kind, body)) = take_message(&mut self.input, true, MESSAGE_BYTES_MAX)? else { return Ok(None) };
            let demand = self.take(kind, &mut Reader(&body))?;
            if demand.is_some() {
                return Ok(demand);
            }
        }
    }

    fn take(&mut self, kind: u8, body: &mut Reader<'_>) -> Result<Option<Demand>, Broken> {
        match (kind, &mut self.phase) {
            (b'X', _) => self.phase = Phase::Ended,
            (b'S', _) => {
                self.phase = Phase::Talk;
                if !self.in_transaction {
                    self.portals.clear();
                }
                self.ready();
            }
            (_, Phase::Skip) => {}
            (b'Q', _) => {
                self.running = None;
                return Ok(Some(Demand::Script(body.text()?.to_owned())));
            }
            (b'P', _) => {
                let (name, text) = (body.text()?.to_owned(), body.text()?.to_owned());
                let parameters = body.list(|body| Ok(body.int32()? as u32))?;
                if self.statements.len() >= KEPT_MAX || self.kept_text_bytes() > KEPT_TEXT_BYTES_MAX {
                    self.refuse("53400", "too many prepared statements (limit: 1,000 or 16 MiB); close some", None);
                    return Ok(None);
                }
                self.statements.insert(name, Statement { text, parameters });
                Writer::message(&mut self.output, b'1', |_| {});
            }
            (b'B', _) => self.bind(body)?,
            (b'D', _) => return self.describe(body),
            (b'E', _) => return self.execute(body),
            (b'C', _) => {
                let (kind, name) = (body.byte()?, body.text()?);
                if kind == b'S' {
                    drop(self.statements.remove(name))
                } else {
                    drop(self.portals.remove(name))
                }
                Writer::message(&mut self.output, b'3', |_| {});
            }
            (b'H', _) => {}
            _ => self.refuse("0A000", "unsupported message type", None),
        }
        Ok(None)
    }

    /// Ends a statement. `tag` is its kind, such as `SELECT 3`.
    pub fn complete(&mut self, tag: &str) {
        let Some((name, most)) = self.running.clone() else {
            return Writer::message(&mut self.output, b'C', |to| to.text(tag));
        };
        if let Some(portal) = self.portals.get_mut(&name) {
            portal.tag = Some(tag.to_owned());
        }
        self.hand_out(&name, most);
    }

    /// Opens a cursor over `rows`.
    ///
    /// # Errors
    /// Fails if the connection already has too many open cursors or unfetched rows.
    pub fn declare(&mut self, name: &str, columns: Vec<Column>, rows: Vec<Vec<Datum>>) -> Result<(), Refusal> {
        self.check_kept_rows()?;
        let bytes = name.len() + rows.iter().flatten().map(Datum::memory_bytes).sum::<usize>();
        self.cursors.insert(name.to_owned(), Cursor { columns, rows: rows.into(), bytes });
        Ok(())
    }

    fn check_kept_rows(&self) -> Result<(), Refusal> {
        let sizes = self.portals.values().map(|portal| portal.bytes).chain(self.cursors.values().map(|one| one.bytes));
        if self.cursors.len() >= KEPT_MAX || sizes.sum::<usize>() > KEPT_ROWS_BYTES_MAX {
            return dialect::refuse("53400", "too many open cursors (limit: 1,000 or 256 MiB of rows); close some");
        }
        Ok(())
    }

    fn kept_text_bytes(&self) -> usize {
        let statements = self.statements.iter().map(|(name, one)| name.len() + one.text.len() + one.parameters.len());
        statements.chain(self.portals.iter().map(|(name, portal)| name.len() + portal.text.len())).sum()
    }

    /// The columns of rows that were kept; `None` where none have this name.
    #[must_use]
    pub fn cursor_columns(&self, name: &str) -> Option<Vec<Column>> {
        self.cursors.get(name).map(|cursor| cursor.columns.clone())
    }

    /// Takes the next rows.
    pub fn fetch(&mut self, name: &str, count: usize) -> Vec<Vec<Datum>> {
        let Some(cursor) = self.cursors.get_mut(name) else { return Vec::new() };
        cursor.rows.drain(..count.min(cursor.rows.len())).collect()
    }

    /// Forgets the rows of a name, or all with `None`.
    pub fn close(&mut self, name: Option<&str>) {
        self.cursors.retain(|known, _| name.is_some_and(|name| name != known));
    }

    /// Answers a text without a statement.
    pub fn complete_nothing(&mut self) {
        Writer::message(&mut self.output, b'I', |_| {});
    }

    /// Refuses a statement. `place` is the character that is wrong, counted from 1.
    pub fn refuse(&mut self, code: &str, message: &str, place: Option<usize>) {
        write_error(&mut self.output, code, message, place);
        // An error ends the transaction, and its portals with it.
        self.portals.clear();
        self.cursors.clear();
        self.phase = Phase::Skip;
    }

    /// Ends a script, and begins anew after an error in it.
    pub fn ready(&mut self) {
        self.phase = Phase::Talk;
        let state = if self.in_transaction { b'T' } else { b'I' };
        Writer::message(&mut self.output, b'Z', |to| to.byte(state));
    }
}

#[cfg(test)]
mod tests;
