//! Reads objects from the file system backend. Large reads bypass the page cache (`O_DIRECT`).
//!
//! A read through the page cache costs a copy and a new page per 4 KiB, and evicts the recent records that caught-up
//! consumers are reading. The page cache is not needed, because `RemoteSegmentReader` has its own cache.

use crate::buffers::{BufferPool, MIN_POOLED_BYTES};
use bytes::Bytes;
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Required alignment of the position, length and buffer address of an `O_DIRECT` read. Few disks have a block size
/// larger than this.
const BLOCK_BYTES: usize = 4096;
/// Maximum size of one direct read. A log sync on the same disk has to wait for reads that were issued before it, so
/// larger reads would delay producers while barely improving throughput.
const MAX_DIRECT_READ_BYTES: usize = 256 << 10;

/// Reads `len` bytes at `position`, blocking on the disk.
///
/// # Errors
///
/// Fails on an I/O error, or with `UnexpectedEof` if the file ends before the last byte.
pub(crate) fn read(
    file: &File,
    position: u64,
    len: usize,
    buffers: &Arc<BufferPool>,
) -> io::Result<Bytes> {
    // Try a direct read for large ranges. Fall back to a normal read if the file system does not support `O_DIRECT`, or
    // if the disk's blocks are larger than `BLOCK_BYTES` and it rejects the read.
    if len >= MIN_POOLED_BYTES {
        let supports_direct_io = platform::try_enable_direct_io(file);
        if supports_direct_io {
            match read_blocks(file, position, len, buffers) {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    fcntl_setfl(file, OFlags::empty())?
                }
                result => return result,
            }
        }
    }

    let mut buffer = buffers.take(len);
    file.read_exact_at(&mut buffer, position)?;
    Ok(buffers.to_pooled_bytes(buffer))
}

/// Reads the whole blocks that contain the requested range, and returns that range. `O_DIRECT` requires the file
/// position, the length and the address of the buffer to be multiples of the block size.
fn read_blocks(
    file: &File,
    position: u64,
    len: usize,
    buffers: &Arc<BufferPool>,
) -> io::Result<Bytes> {
    let leading_bytes = (position % BLOCK_BYTES as u64) as usize;
    let first_block_position = position - leading_bytes as u64;
    let needed_bytes = leading_bytes + len;

    // Leave room for a partial block at each end, and for aligning the start of the buffer.
    let mut buffer = buffers.take(len + 3 * BLOCK_BYTES);
    let address = buffer.as_ptr().addr();
    let padding = address.next_multiple_of(BLOCK_BYTES) - address;
    let blocks = &mut buffer[padding..][..needed_bytes.next_multiple_of(BLOCK_BYTES)];

    read_at_least(file, blocks, first_block_position, needed_bytes)?;

    let start = padding + leading_bytes;
    Ok(buffers.to_pooled_bytes(buffer).slice(start..start + len))
}

/// Reads into `blocks` from `position` until at least `needed_bytes` are filled. The file may end in the last block.
fn read_at_least(
    file: &File,
    blocks: &mut [u8],
    position: u64,
    needed_bytes: usize,
) -> io::Result<()> {
    let mut filled = 0;

    while filled < needed_bytes {
        let end = blocks.len().min(filled + MAX_DIRECT_READ_BYTES);
        match file.read_at(&mut blocks[filled..end], position + filled as u64) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_util::TempDir;

    #[test]
    fn range_is_read_regardless_of_block_alignment() {
        let dir = TempDir::new("folder-reads");
        let path = dir.join("object");
        let object: Vec<u8> = (0..3 * MIN_POOLED_BYTES + 77)
            .map(|at| (at % 251) as u8)
            .collect();
        std::fs::write(&path, &object).unwrap();
        let buffers = Arc::default();
        let part = |position: usize, len| {
            read(&File::open(&path).unwrap(), position as u64, len, &buffers)
        };
        for position in [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, MIN_POOLED_BYTES + 28] {
            for len in [
                10,
                MIN_POOLED_BYTES,
                MIN_POOLED_BYTES + 1,
                object.len() - position,
            ] {
                assert!(
                    part(position, len).unwrap() == object[position..][..len],
                    "{len} bytes at {position}"
                );
            }
        }
        assert_eq!(
            part(1, object.len()).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}
