//! Charges the spill files of a statement to its user.

use bytes::Bytes;
use datafusion::error::Result;
use datafusion::execution::{DiskManager, SpillFile, SpillWriter, TempFileFactory};
use fair_share::{Account, Budget, Exhausted, Reservation};
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Creates the spill files of one statement.
pub(super) struct ChargedFiles {
    pub(super) disk: Arc<DiskManager>,
    pub(super) budget: Budget,
    pub(super) account: Account,
}

impl TempFileFactory for ChargedFiles {
    fn create_temp_file(&self, description: &str) -> Result<Arc<dyn SpillFile>> {
        Ok(Arc::new(ChargedFile {
            file: self.disk.create_tmp_file(description)?,
            reservation: Arc::new(Mutex::new(self.budget.reservation(&self.account))),
        }))
    }
}

struct ChargedFile {
    file: Arc<dyn SpillFile>,
    reservation: Arc<Mutex<Reservation>>,
}

impl SpillFile for ChargedFile {
    fn path(&self) -> Option<&Path> {
        self.file.path()
    }

    fn size(&self) -> Option<u64> {
        self.file.size()
    }

    fn read_stream(&self) -> Result<BoxStream<'static, Result<Bytes>>> {
        self.file.read_stream()
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(ChargedWriter {
            writer: self.file.open_writer()?,
            reservation: Arc::clone(&self.reservation),
        }))
    }
}

struct ChargedWriter {
    writer: Box<dyn SpillWriter>,
    reservation: Arc<Mutex<Reservation>>,
}

impl io::Write for ChargedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.reservation
            .lock()
            .try_grow(bytes.len())
            .map_err(no_space_error)?;
        self.writer.write_all(bytes)?;

        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

impl SpillWriter for ChargedWriter {
    fn finish(&mut self) -> Result<()> {
        self.writer.finish()
    }
}

fn no_space_error(exhausted: Exhausted) -> io::Error {
    let problem = match exhausted {
        Exhausted::User(bytes) => {
            format!("your spill files exceeded the limit of {bytes} bytes for one user")
        }
        Exhausted::Total(bytes) => {
            format!("the spill files of all statements exceeded the limit of {bytes} bytes")
        }
    };

    io::Error::other(format!(
        "{problem}; select less data, free disk space, or raise thalweg.sql.spill.max.bytes"
    ))
}
