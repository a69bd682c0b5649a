//! Delivers rows to a Postgres client, at the rate at which the client reads them.

use crate::datums::batch_to_rows;
use crate::error::Error;
use crate::query_feed::RowSink;
use crate::session::rows_to_batch;
use fair_share::{Exhausted, Reservation};
use pgwire::{Column, Connection, CopyFormat, Datum};
use sql_planner::{Type, Value};
use tokio::io::{AsyncWriteExt, DuplexStream, WriteHalf};

/// Output is sent as soon as this many bytes are buffered.
const FLUSH_BYTES: usize = 64 << 10;

/// The protocol state of a client, with the socket to which its output goes.
pub(super) struct Wire {
    pub(super) connection: Connection,
    pub(super) socket: WriteHalf<DuplexStream>,
    /// Covers the rows in the connection's cursors and portals, and those of a cursor that is being declared.
    pub(super) reservation: Reservation,
}

impl Wire {
    /// Releases the budget of the rows that have been sent or discarded. Call this only between results.
    pub(super) fn release_rows(&mut self) {
        self.reservation
            .force_resize(self.connection.buffered_row_bytes());
    }

    /// Charges `bytes` of rows to the user until [`Wire::release_rows`], or fails with SQLSTATE 53200.
    pub(super) fn hold_rows(&mut self, bytes: usize) -> Result<(), Error> {
        self.reservation
            .try_grow(bytes)
            .map_err(cursor_memory_error)
    }

    /// Sends the buffered output. If the future is dropped, the unsent bytes stay buffered, so no message is cut short.
    pub(super) async fn flush(&mut self) -> std::io::Result<()> {
        let output = self.connection.output_buffer();
        while !output.is_empty() {
            match self.socket.write(output).await? {
                0 => return Err(std::io::ErrorKind::WriteZero.into()),
                written => drop(output.drain(..written)),
            }
        }
        output.shrink_to(2 * FLUSH_BYTES);
        self.socket.flush().await
    }

    /// Sends the buffered output if there is enough of it.
    pub(super) async fn flush_if_full(&mut self) -> Result<(), Error> {
        if self.connection.output_buffer().len() < FLUSH_BYTES {
            return Ok(());
        }
        self.flush().await.map_err(|_| Error::Disconnected)
    }
}

/// The destination of a result's rows.
pub(super) enum RowTarget<'a> {
    /// DataRow messages.
    Client,
    Copy(CopyFormat),
    /// The rows of a cursor.
    Cursor(&'a mut Vec<Vec<Datum>>),
}

/// Writes the rows of one result.
pub(super) struct RowWriter<'a> {
    pub(super) wire: &'a mut Wire,
    pub(super) columns: &'a [Column],
    pub(super) target: RowTarget<'a>,
    pub(super) is_iso_8601: bool,
    /// The number of bytes that a cursor, or a portal that is read in parts, may still hold.
    pub(super) bytes_left: usize,
    pub(super) row_count: usize,
}

impl RowWriter<'_> {
    pub(super) async fn write(&mut self, rows: Vec<Vec<Datum>>) -> Result<(), Error> {
        for row in rows {
            let held_bytes = self.pass_to_target(row);
            self.charge(held_bytes)?;
            self.row_count += 1;
            self.wire.flush_if_full().await?;
        }
        Ok(())
    }

    /// Passes a row to the target. Returns the bytes that a cursor or portal now holds for it.
    fn pass_to_target(&mut self, row: Vec<Datum>) -> usize {
        match &mut self.target {
            RowTarget::Client => self.wire.connection.buffer_row(&row, self.columns),
            RowTarget::Copy(format) => {
                self.wire
                    .connection
                    .send_copy_row(&row, self.columns, *format);
                0
            }
            RowTarget::Cursor(rows) => {
                let bytes =
                    size_of::<Vec<Datum>>() + row.iter().map(Datum::memory_bytes).sum::<usize>();
                rows.push(row);
                bytes
            }
        }
    }

    /// Counts held rows against the statement's memory limit and the user's budget.
    fn charge(&mut self, held_bytes: usize) -> Result<(), Error> {
        if held_bytes > self.bytes_left {
            let fix = "add LIMIT, or read the result without a cursor or a fetch size";
            return Err(Error::query(
                "53200",
                format!("the rows of the cursor exceed statement_memory_limit; {fix}"),
            ));
        }

        self.bytes_left -= held_bytes;
        self.wire.hold_rows(held_bytes)
    }
}

fn cursor_memory_error(exhausted: Exhausted) -> Error {
    let problem = match exhausted {
        Exhausted::User(bytes) => format!(
            "the rows in your cursors exceed the limit of {}MB for one user",
            bytes >> 20
        ),
        Exhausted::Total(bytes) => {
            format!(
                "the rows in the cursors of all sessions exceed the server's limit of {}MB",
                bytes >> 20
            )
        }
    };
    let fix = "close cursors, add LIMIT, or read the result without a cursor or a fetch size";

    Error::query("53200", format!("{problem}; {fix}"))
}

/// Passes the rows of a continuous query to a [`RowWriter`].
pub(super) struct ContinuousRows<'w, 'a> {
    pub(super) writer: &'w mut RowWriter<'a>,
    pub(super) types: Vec<(String, Type)>,
    pub(super) pending: Vec<Vec<Value>>,
}

impl RowSink for ContinuousRows<'_, '_> {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        self.pending.push(row.to_vec());
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        let batch = rows_to_batch(&self.types, &std::mem::take(&mut self.pending))?;
        let rows = batch_to_rows(&batch, self.writer.is_iso_8601)?;
        self.writer.write(rows).await?;
        self.writer
            .wire
            .flush()
            .await
            .map_err(|_| Error::Disconnected)
    }

    fn row_count(&self) -> usize {
        self.writer.row_count + self.pending.len()
    }
}
