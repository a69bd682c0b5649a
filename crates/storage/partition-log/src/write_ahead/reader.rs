//! Reads the write-ahead file through a buffer, so that replay never holds the whole file in memory.

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::DiskError;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The minimum size in bytes of a read, which saves a system call for each small block.
const MIN_READ_BYTES: u64 = 256 << 10;

/// The write-ahead file of a log directory, opened for replay.
pub(super) struct WalReader {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    file_len: u64,
    buffer: Vec<u8>,
    /// The file position of the first byte in `buffer`.
    buffer_position: u64,
}

impl WalReader {
    /// Opens the file at `path`. Returns `None` if it does not exist.
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> Result<Option<Self>, DiskError> {
        let file = match disk.open(path, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DiskError::context("read", path)(error)),
        };

        // After a failed sync, the page cache can hold data that a power loss would discard.
        file.drop_cache()
            .map_err(DiskError::context("read", path))?;
        let file_len = file.len().map_err(DiskError::context("measure", path))?;

        Ok(Some(Self {
            path: path.to_owned(),
            file,
            file_len,
            buffer: Vec::new(),
            buffer_position: 0,
        }))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn file_len(&self) -> u64 {
        self.file_len
    }

    /// Returns the bytes from position `start` up to `end`, or up to the end of the file if that comes first.
    pub(super) fn read(&mut self, start: u64, end: u64) -> Result<&[u8], DiskError> {
        let end = end.min(self.file_len);
        if start >= end {
            return Ok(&[]);
        }

        let buffer_end = self.buffer_position + self.buffer.len() as u64;
        let is_buffered = self.buffer_position <= start && end <= buffer_end;
        if !is_buffered {
            let read_end = end.max(start + MIN_READ_BYTES).min(self.file_len);
            self.fill_buffer(start, read_end)
                .map_err(DiskError::context("read", &self.path))?;
        }

        let from = (start - self.buffer_position) as usize;
        let to = (end - self.buffer_position) as usize;
        Ok(&self.buffer[from..to])
    }

    fn fill_buffer(&mut self, start: u64, end: u64) -> std::io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.resize((end - start) as usize, 0);

        if self.file.read_at(&mut buffer, start)? < buffer.len() {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }

        self.buffer = buffer;
        self.buffer_position = start;
        Ok(())
    }
}
