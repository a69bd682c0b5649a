//! An authenticated connection: its state, and the dispatch of the client's messages.

use crate::datum::Datum;
use crate::error::{PgError, ProtocolError, query_error};
use crate::messages::{
    MESSAGE_BYTES_MAX, OversizedMessage, Reader, Writer, take_message, write_error, write_notice,
};
use crate::types::PgType;
use std::collections::{BTreeMap, VecDeque};

/// The limit on the text of a connection's prepared statements and portals, in bytes.
pub(crate) const MAX_STATEMENT_TEXT_BYTES: usize = 16 << 20;

/// Maximum total size in bytes of the unfetched rows in a connection's portals and cursors. While the limit is
/// exceeded, the client cannot open another portal or cursor.
const MAX_BUFFERED_ROW_BYTES: usize = 256 << 20;

/// Maximum number of prepared statements, and of portals, per connection.
pub(crate) const MAX_STATEMENTS_OR_PORTALS: usize = 1000;

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The column name.
    pub name: String,
    /// The column type.
    pub ty: PgType,
}

/// A client request that the caller must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrontendRequest {
    /// Run these statements in order. Respond to each with [`Connection::send_row_description`],
    /// [`Connection::buffer_row`] and [`Connection::send_command_complete`]. If a statement fails, call
    /// [`Connection::send_error`] and skip the rest. Finish with [`Connection::send_ready_for_query`].
    SimpleQuery(String),
    /// The caller must report the statement's parameter types with [`Connection::describe_parameters`]. The list holds
    /// the types known so far, with OID 0 for each unknown type.
    DescribeParameters(String, Vec<PgType>),
    /// Report a statement's columns with [`Connection::send_row_description`], or call [`Connection::send_no_data`] if
    /// it returns no rows.
    Describe(String),
    /// Run a statement and send its rows, without the column description, then call
    /// [`Connection::send_command_complete`].
    Execute(String),
}

enum ConnectionPhase {
    Ready,
    /// After an error, all messages are discarded until the next Sync.
    Skip,
    Terminated,
}

pub(crate) struct PreparedStatement {
    pub(crate) text: String,
    /// The type OID of each parameter, or 0 if the type is not known yet.
    pub(crate) parameter_type_oids: Vec<u32>,
}

impl PreparedStatement {
    /// Returns the type of the parameter at `index`, or OID 0 if it is not known yet.
    pub(crate) fn parameter_type(&self, index: usize) -> PgType {
        PgType(self.parameter_type_oids.get(index).copied().unwrap_or(0))
    }
}

pub(crate) struct Portal {
    pub(crate) text: String,
    /// The result format code of each column. A single code applies to all columns; none means text.
    pub(crate) result_formats: Vec<i16>,
    /// Encoded row messages waiting for the next `Execute`.
    pub(crate) rows: VecDeque<Vec<u8>>,
    /// The size of `rows`, in bytes.
    pub(crate) bytes: usize,
    pub(crate) tag: Option<String>,
}

/// A named cursor with its remaining rows.
struct Cursor {
    columns: Vec<Column>,
    rows: VecDeque<Vec<Datum>>,
    /// The size of `rows` when the cursor was declared.
    bytes: usize,
    /// Whether the cursor was declared `WITH HOLD`, so that it stays open after its transaction commits.
    is_held: bool,
}

/// The output format of `COPY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFormat {
    /// Tab-separated values.
    Text,
    /// CSV with this delimiter.
    Csv(char),
    /// The Postgres binary format.
    Binary,
}

/// A client that has completed its [`crate::Handshake`].
pub struct Connection {
    user: Option<String>,
    startup_parameters: Vec<(String, String)>,
    cursors: BTreeMap<String, Cursor>,
    phase: ConnectionPhase,
    input: Vec<u8>,
    /// The message that `input` continues, if it is being discarded.
    oversized: Option<OversizedMessage>,
    pub(crate) output: Vec<u8>,
    pub(crate) statements: BTreeMap<String, PreparedStatement>,
    pub(crate) portals: BTreeMap<String, Portal>,
    /// The name of the portal being executed and the maximum number of rows to return. `None` for a simple query.
    pub(crate) running_portal: Option<(String, usize)>,
    /// The statement whose parameters are being described.
    pub(crate) described: Option<String>,
    in_transaction: bool,
}

impl Connection {
    pub(crate) fn new(
        user: Option<String>,
        startup_parameters: Vec<(String, String)>,
        input: Vec<u8>,
    ) -> Connection {
        Connection {
            user,
            startup_parameters,
            cursors: BTreeMap::new(),
            phase: ConnectionPhase::Ready,
            input,
            oversized: None,
            output: Vec::new(),
            statements: BTreeMap::new(),
            portals: BTreeMap::new(),
            running_portal: None,
            described: None,
            in_transaction: false,
        }
    }

    /// Returns the name of the authenticated user, or `None` if the server does not require authentication.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Returns the names and values in the client's startup message.
    #[must_use]
    pub fn startup_parameters(&self) -> &[(String, String)] {
        &self.startup_parameters
    }

    /// Buffers bytes received from the client.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the bytes to send. The caller clears them after sending.
    pub fn output_buffer(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Returns whether the client has sent Terminate.
    #[must_use]
    pub fn is_terminated(&self) -> bool {
        matches!(self.phase, ConnectionPhase::Terminated)
    }

    /// Starts a transaction block, as reported by the next [`Connection::send_ready_for_query`].
    pub fn begin_transaction(&mut self) {
        self.in_transaction = true;
    }

    /// Ends the transaction block and closes the cursors that were not declared `WITH HOLD`.
    pub fn end_transaction(&mut self) {
        self.in_transaction = false;
        self.cursors.retain(|_, cursor| cursor.is_held);
    }

    /// Removes a prepared statement, or all named ones if `name` is `None`. Returns false if `name` does not exist.
    pub fn deallocate(&mut self, name: Option<&str>) -> bool {
        match name {
            Some(name) => self.statements.remove(name).is_some(),
            None => {
                self.statements.retain(|name, _| name.is_empty());
                true
            }
        }
    }

    /// Returns the next request, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Returns an error if the client violates the protocol.
    pub fn next_request(&mut self) -> Result<Option<FrontendRequest>, ProtocolError> {
        loop {
            if let ConnectionPhase::Terminated = self.phase {
                return Ok(None);
            }

            let oversized = self.oversized.take();
            if let Some(mut message) = oversized.or_else(|| OversizedMessage::detect(&self.input)) {
                if !message.discard_from(&mut self.input) {
                    self.oversized = Some(message);
                    return Ok(None);
                }
                self.reject_oversized(&message);
                continue;
            }

            let Some((kind, body)) = take_message(&mut self.input, true, MESSAGE_BYTES_MAX)? else {
                return Ok(None);
            };

            let request = self.handle_message(kind, &mut Reader(&body))?;
            if request.is_some() {
                return Ok(request);
            }
        }
    }

    /// Fails the statement of a message that was too large. The session continues as after any other error.
    fn reject_oversized(&mut self, message: &OversizedMessage) {
        if matches!(self.phase, ConnectionPhase::Skip) {
            return;
        }

        let text = format!(
            "the statement or its parameters have {} bytes, but the limit is {MESSAGE_BYTES_MAX}; split it into smaller \
             statements",
            message.length
        );
        self.send_error("54000", &text, None);

        // In the extended protocol, ReadyForQuery answers the client's Sync instead.
        if message.kind == b'Q' {
            self.send_ready_for_query();
        }
    }

    /// Handles one message of the type `kind`. Returns a request if the caller must act on it.
    fn handle_message(
        &mut self,
        kind: u8,
        body: &mut Reader<'_>,
    ) -> Result<Option<FrontendRequest>, ProtocolError> {
        match kind {
            // Terminate
            b'X' => self.phase = ConnectionPhase::Terminated,
            b'S' => self.handle_sync(),
            // After an error in the extended protocol, all messages up to the next Sync are ignored.
            _ if matches!(self.phase, ConnectionPhase::Skip) => {}
            b'Q' => return self.handle_query(body).map(Some),
            b'P' => self.handle_parse(body)?,
            b'B' => self.handle_bind(body)?,
            b'D' => return self.handle_describe(body),
            b'E' => return self.handle_execute(body),
            b'C' => self.handle_close(body)?,
            // Flush
            b'H' => {}
            _ => self.send_error("0A000", "unsupported message type", None),
        }

        Ok(None)
    }

    fn handle_sync(&mut self) {
        self.phase = ConnectionPhase::Ready;
        if !self.in_transaction {
            self.portals.clear();
        }
        self.send_ready_for_query();
    }

    fn handle_query(&mut self, body: &mut Reader<'_>) -> Result<FrontendRequest, ProtocolError> {
        self.running_portal = None;
        Ok(FrontendRequest::SimpleQuery(
            body.read_cstring()?.to_owned(),
        ))
    }

    /// Handles Parse, which creates a prepared statement.
    fn handle_parse(&mut self, body: &mut Reader<'_>) -> Result<(), ProtocolError> {
        let name = body.read_cstring()?.to_owned();
        let text = body.read_cstring()?.to_owned();
        let parameter_type_oids = body.read_list(|body| Ok(body.read_i32()? as u32))?;

        if self.statements.len() >= MAX_STATEMENTS_OR_PORTALS
            || self.statement_text_bytes() > MAX_STATEMENT_TEXT_BYTES
        {
            self.send_error(
                "53400",
                "too many prepared statements (limit: 1,000 or 16 MiB); close some",
                None,
            );
            return Ok(());
        }

        let statement = PreparedStatement {
            text,
            parameter_type_oids,
        };
        self.statements.insert(name, statement);
        // ParseComplete.
        Writer::write_message(&mut self.output, b'1', |_| {});
        Ok(())
    }

    /// Handles Close, which removes a prepared statement or a portal.
    fn handle_close(&mut self, body: &mut Reader<'_>) -> Result<(), ProtocolError> {
        let kind = body.read_byte()?;
        let name = body.read_cstring()?;

        if kind == b'S' {
            self.statements.remove(name);
        } else {
            self.portals.remove(name);
        }

        Writer::write_message(&mut self.output, b'3', |_| {});
        Ok(())
    }

    /// Completes a statement with a command tag such as `SELECT 3`.
    pub fn send_command_complete(&mut self, tag: &str) {
        let Some((name, rows_max)) = self.running_portal.clone() else {
            return Writer::write_message(&mut self.output, b'C', |to| to.write_cstring(tag));
        };

        if let Some(portal) = self.portals.get_mut(&name) {
            portal.tag = Some(tag.to_owned());
        }
        self.send_portal_rows(&name, rows_max);
    }

    /// Opens a cursor over `rows`. If `is_held` is true, the cursor stays open after its transaction ends.
    ///
    /// # Errors
    /// Fails if the name is in use, or if the connection already has too many open cursors or unfetched rows.
    pub fn declare_cursor(
        &mut self,
        name: &str,
        columns: Vec<Column>,
        rows: Vec<Vec<Datum>>,
        is_held: bool,
    ) -> Result<(), PgError> {
        if self.cursors.contains_key(name) {
            return query_error("42P03", format!("cursor \"{name}\" already exists"));
        }
        self.check_buffer_limits()?;

        let value_bytes: usize = rows.iter().flatten().map(Datum::memory_bytes).sum();
        let bytes = name.len() + size_of_val(rows.as_slice()) + value_bytes;

        let cursor = Cursor {
            columns,
            rows: rows.into(),
            bytes,
            is_held,
        };
        self.cursors.insert(name.to_owned(), cursor);
        Ok(())
    }

    /// Returns the size of the rows in portals and cursors, in bytes. A cursor counts in full until it is closed.
    #[must_use]
    pub fn buffered_row_bytes(&self) -> usize {
        let portal_bytes: usize = self.portals.values().map(|portal| portal.bytes).sum();
        let cursor_bytes: usize = self.cursors.values().map(|cursor| cursor.bytes).sum();

        portal_bytes + cursor_bytes
    }

    pub(crate) fn check_buffer_limits(&self) -> Result<(), PgError> {
        if self.cursors.len() >= MAX_STATEMENTS_OR_PORTALS
            || self.buffered_row_bytes() > MAX_BUFFERED_ROW_BYTES
        {
            return query_error(
                "53400",
                "too many open cursors (limit: 1,000 or 256 MiB of rows); close some",
            );
        }
        Ok(())
    }

    pub(crate) fn statement_text_bytes(&self) -> usize {
        let mut bytes = 0;
        for (name, statement) in &self.statements {
            bytes += name.len() + statement.text.len() + statement.parameter_type_oids.len();
        }
        for (name, portal) in &self.portals {
            bytes += name.len() + portal.text.len();
        }

        bytes
    }

    /// Returns a cursor's columns, or `None` if there is no such cursor.
    #[must_use]
    pub fn cursor_columns(&self, name: &str) -> Option<Vec<Column>> {
        self.cursors.get(name).map(|cursor| cursor.columns.clone())
    }

    /// Removes and returns up to `count` rows from a cursor.
    pub fn fetch_from_cursor(&mut self, name: &str, count: usize) -> Vec<Vec<Datum>> {
        let Some(cursor) = self.cursors.get_mut(name) else {
            return Vec::new();
        };
        cursor.rows.drain(..count.min(cursor.rows.len())).collect()
    }

    /// Closes the named cursor, or all cursors if `name` is `None`.
    pub fn close_cursors(&mut self, name: Option<&str>) {
        match name {
            Some(name) => drop(self.cursors.remove(name)),
            None => self.cursors.clear(),
        }
    }

    /// Sends the response to an empty query.
    pub fn send_empty_query(&mut self) {
        Writer::write_message(&mut self.output, b'I', |_| {});
    }

    /// Sends a NoticeResponse. `severity` is `NOTICE` or `WARNING`.
    pub fn send_notice(&mut self, severity: &str, message: &str) {
        write_notice(&mut self.output, severity, message);
    }

    /// Fails a statement with an error. `position` is the position of the offending character, counted from 1.
    pub fn send_error(&mut self, code: &str, message: &str, position: Option<usize>) {
        write_error(&mut self.output, code, message, position);
        // An error aborts the transaction, which closes its portals.
        self.portals.clear();
        self.cursors.clear();
        self.phase = ConnectionPhase::Skip;
    }

    /// Sends ReadyForQuery, which ends a simple query and clears any error state.
    pub fn send_ready_for_query(&mut self) {
        self.phase = ConnectionPhase::Ready;
        let state = if self.in_transaction { b'T' } else { b'I' };
        Writer::write_message(&mut self.output, b'Z', |to| to.write_byte(state));
    }
}
