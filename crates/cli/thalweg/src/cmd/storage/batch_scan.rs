//! Iterates over the batches of a file, using memory bounded by the largest batch.

use record::{BATCH_OVERHEAD, BatchHeader, BatchView};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// Size of the read buffer in bytes.
const READ_BYTES: usize = 256 * 1024;

/// The reason a scan stopped before the end of the file.
#[derive(Debug)]
pub(super) struct ScanFailure {
    /// Byte position of the invalid batch.
    pub(super) position: u64,
    pub(super) reason: String,
}

/// Calls `visit` with each batch and its position. Returns a `ScanFailure` if the file has trailing bytes that are not
/// a complete batch.
pub(super) fn for_each_batch<E>(
    path: &Path,
    mut visit: impl FnMut(u64, &BatchView<'_>) -> Result<(), E>,
) -> io::Result<Result<Option<ScanFailure>, E>> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut reader = BufReader::with_capacity(READ_BYTES, file);

    let mut position = 0;
    let mut batch = Vec::new();
    while position < len {
        let view = match read_batch(&mut reader, len - position, &mut batch)? {
            NextBatch::Complete(view) => view,
            NextBatch::Invalid { reason } => return Ok(Ok(Some(ScanFailure { position, reason }))),
        };

        if let Err(stop) = visit(position, &view) {
            return Ok(Err(stop));
        }
        position += view.header.size as u64;
    }

    Ok(Ok(None))
}

/// What a scan finds at its current position.
enum NextBatch<'b> {
    Complete(BatchView<'b>),
    Invalid { reason: String },
}

/// Reads the next batch into `buffer`. `left` is the number of bytes that remain in the file.
fn read_batch<'b>(
    reader: &mut impl Read,
    left: u64,
    buffer: &'b mut Vec<u8>,
) -> io::Result<NextBatch<'b>> {
    if left < BATCH_OVERHEAD as u64 {
        let reason = format!("incomplete batch header: only {left} bytes remain");
        return Ok(NextBatch::Invalid { reason });
    }

    buffer.resize(BATCH_OVERHEAD, 0);
    reader.read_exact(buffer)?;
    let header = match BatchHeader::parse(buffer) {
        Ok(header) => header,
        Err(error) => {
            let reason = error.to_string();
            return Ok(NextBatch::Invalid { reason });
        }
    };

    if header.size as u64 > left {
        let reason = format!(
            "incomplete batch: its size is {} bytes, but only {left} bytes remain",
            header.size
        );
        return Ok(NextBatch::Invalid { reason });
    }

    buffer.resize(header.size, 0);
    reader.read_exact(&mut buffer[BATCH_OVERHEAD..])?;
    match BatchView::parse(buffer) {
        Ok((view, _)) => Ok(NextBatch::Complete(view)),
        Err(error) => Ok(NextBatch::Invalid {
            reason: error.to_string(),
        }),
    }
}
