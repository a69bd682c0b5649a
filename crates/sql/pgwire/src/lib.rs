//! The server side of the Postgres wire protocol, version 3, for read-only clients.
//!
//! A [`Handshake`] authenticates a client and creates its [`Connection`], which decodes the client's bytes into a
//! [`FrontendRequest`]. The caller runs the query, passes columns and rows back, and sends [`Connection::output`].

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

/// The limit on unfetched rows in a connection's portals and cursors, in bytes. Above it, no new ones can be opened.
const KEPT_ROWS_BYTES_MAX: usize = 256 << 20;

/// Maximum number of prepared statements, and of portals, per connection.
const KEPT_MAX: usize = 1000;

/// A protocol violation that closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Broken(&'static str);

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The column name.
    pub name: String,
    /// The column type.
    pub kind: Kind,
}

/// A client request that the caller must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrontendRequest {
    /// Run these statements in order. Respond to each with [`Connection::columns`], [`Connection::row`] and
    /// [`Connection::complete`], or fail the rest with [`Connection::refuse`]. Finish with [`Connection::ready`].
    Script(String),
    /// Report a statement's parameter types with [`Connection::parameters`]. Nonzero types are already known.
    Parameters(String, Vec<Kind>),
    /// Report a statement's columns with [`Connection::columns`], or call [`Connection::no_columns`] if it returns no
    /// rows.
    Describe(String),
    /// Run a statement and send its rows, without the column description, then call [`Connection::complete`].
    Run(String),
}

enum Phase {
    Talk,
    /// After an error, all messages are discarded until the next Sync.
    Skip,
    Ended,
}

struct Statement {
    text: String,
    /// The parameter type OIDs, as far as they are known.
    parameters: Vec<u32>,
}

struct Portal {
    text: String,
    /// The result format code of each column. A single code applies to all columns; none means text.
    formats: Vec<i16>,
    /// Encoded row messages waiting for the next `Execute`.
    rows: VecDeque<Vec<u8>>,
    /// The size of `rows`, in bytes.
    bytes: usize,
    tag: Option<String>,
}

/// A named cursor with its remaining rows.
struct Cursor {
    columns: Vec<Column>,
    rows: VecDeque<Vec<Datum>>,
    /// The size of `rows` when the cursor was declared.
    bytes: usize,
}

/// The output format of `COPY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFormat {
    /// Tab-separated values.
    Text,
    /// Comma-separated values.
    Csv,
    /// The Postgres binary format.
    Binary,
}

/// The process ID and secret key with which a client cancels its statement from another connection.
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
    /// The running portal and its row limit; `None` for a simple query.
    running: Option<(String, usize)>,
    /// The statement whose parameters are being described.
    described: Option<String>,
    in_transaction: bool,
}

/// The reported server version. Clients use it to choose their queries; below 12, they assume an old catalog.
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

    /// Buffers bytes received from the client.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the bytes to send. The caller clears them after sending.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Returns whether the client has sent Terminate.
    #[must_use]
    pub fn is_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    /// Sets whether a transaction is open, as reported by the next [`Connection::ready`].
    pub fn set_transaction(&mut self, is_open: bool) {
        self.in_transaction = is_open;
    }

    /// Returns the next request, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Returns an error if the client violates the protocol.
    pub fn next_demand(&mut self) -> Result<Option<FrontendRequest>, Broken> {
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

    fn take(&mut self, kind: u8, body: &mut Reader<'_>) -> Result<Option<FrontendRequest>, Broken> {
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
                return Ok(Some(FrontendRequest::Script(body.text()?.to_owned())));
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

    /// Completes a statement with a command tag such as `SELECT 3`.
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

    /// Returns a cursor's columns, or `None` if there is no such cursor.
    #[must_use]
    pub fn cursor_columns(&self, name: &str) -> Option<Vec<Column>> {
        self.cursors.get(name).map(|cursor| cursor.columns.clone())
    }

    /// Removes and returns up to `count` rows from a cursor.
    pub fn fetch(&mut self, name: &str, count: usize) -> Vec<Vec<Datum>> {
        let Some(cursor) = self.cursors.get_mut(name) else { return Vec::new() };
        cursor.rows.drain(..count.min(cursor.rows.len())).collect()
    }

    /// Closes the named cursor, or all cursors if `name` is `None`.
    pub fn close(&mut self, name: Option<&str>) {
        self.cursors.retain(|known, _| name.is_some_and(|name| name != known));
    }

    /// Sends the response to an empty query.
    pub fn complete_nothing(&mut self) {
        Writer::message(&mut self.output, b'I', |_| {});
    }

    /// Fails a statement with an error. `place` is the position of the offending character, counted from 1.
    pub fn refuse(&mut self, code: &str, message: &str, place: Option<usize>) {
        write_error(&mut self.output, code, message, place);
        // An error aborts the transaction, which closes its portals.
        self.portals.clear();
        self.cursors.clear();
        self.phase = Phase::Skip;
    }

    /// Sends ReadyForQuery, which ends a simple query and clears any error state.
    pub fn ready(&mut self) {
        self.phase = Phase::Talk;
        let state = if self.in_transaction { b'T' } else { b'I' };
        Writer::message(&mut self.output, b'Z', |to| to.byte(state));
    }
}

#[cfg(test)]
mod tests;
