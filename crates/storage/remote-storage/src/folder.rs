//! Reads of a store that is a folder. Large ones go from the disk straight into their buffer (`O_DIRECT`).
//!
//! A read through the page cache costs a copy, and a new page for each 4 KiB. It also pushes the records of hot
//! consumers out of memory. The reader has a cache of its own.

use crate::buffers::{Buffers, KEPT_FROM_BYTES};
use bytes::Bytes;
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Position, length and address of a direct read are multiples of this. Few disks have larger blocks.
const BLOCK_BYTES: usize = 4096;
/// Bytes of one direct read. A sync of a log on the same disk waits for the reads before it: larger ones
/// would hold up producers, and bring little more.
const SLICE_BYTES: usize = 256 << 10;

/// Reads `len` bytes at `position`. It waits for the disk.
///
/// # Errors
/// The disk cannot be read, or the file ends before the last byte (`UnexpectedEof`).
pub(crate) fn read(file: &File, position: u64, len: usize, buffers: &Arc<Buffers>) -> io::Result<Bytes> {
    // Some file systems refuse the flag, and disks with larger blocks refuse the read: those use the page cache.
    if len >= KEPT_FROM_BYTES && fcntl_setfl(file, OFlags::DIRECT).is_ok() {
        match read_blocks(file, position, len, buffers) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => fcntl_setfl(file, OFlags::empty())?,
            read => return read,
        }
    }
    let mut buffer = buffers.take(len);
    file.read_exact_at(&mut buffer, position)?;
    Ok(buffers.share(buffer))
}

/// Reads the whole blocks that hold the wanted bytes, and returns those bytes.
fn read_blocks(file: &File, position: u64, len: usize, buffers: &Arc<Buffers>) -> io::Result<Bytes> {
    let before = (position % BLOCK_BYTES as u64) as usize;
    // Room for a partial block at either end, and for a buffer that begins within a block.
    let mut buffer = buffers.take(len + 3 * BLOCK_BYTES);
    let start = buffer.as_ptr().addr().next_multiple_of(BLOCK_BYTES) - buffer.as_ptr().addr();
    let blocks = &mut buffer[start..][..(before + len).next_multiple_of(BLOCK_BYTES)];
    let mut filled = 0;
    while filled < before + len {
        let end = blocks.len().min(filled + SLICE_BYTES);
        match file.read_at(&mut blocks[filled..end], position - before as u64 + filled as u64) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(buffers.share(buffer).slice(start + before..start + before + len))
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_util::Scratch;

    #[test]
    fn any_range_is_read_whatever_its_place_among_the_blocks() {
        let folder = Scratch::new("folder-reads");
        let path = folder.join("object");
        let object: Vec<u8> = (0..3 * KEPT_FROM_BYTES + 77).map(|at| (at % 251) as u8).collect();
        std::fs::write(&path, &object).unwrap();
        let buffers = Arc::default();
        let part = |position: usize, len| read(&File::open(&path).unwrap(), position as u64, len, &buffers);
        for position in [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, KEPT_FROM_BYTES + 28] {
            for len in [10, KEPT_FROM_BYTES, KEPT_FROM_BYTES + 1, object.len() - position] {
                assert!(part(position, len).unwrap() == object[position..][..len], "{len} bytes at {position}");
            }
        }
        assert_eq!(part(1, object.len()).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
