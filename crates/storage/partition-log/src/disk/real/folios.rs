//! Keeps a truncation from changing bytes that are on their way to a client.
//!
//! `sendfile` does not copy: a socket refers to the page cache until its peer has the data. Linux caches a file in
//! *folios*, which are aligned groups of pages. A truncation unlinks the folios after the cut from the file, and they
//! keep their contents. It zeroes the rest of a folio that contains the cut, and later appends overwrite that part.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The size of a page table entry in bytes.
const PAGE_TABLE_ENTRY_BYTES: u64 = 8;

/// Returns the size of the largest folio, which is what one page table maps: 2 MiB with pages of 4 KiB. No folio spans
/// a multiple of it.
pub(super) fn max_folio_bytes() -> u64 {
    let page_bytes = rustix::param::page_size() as u64;

    page_bytes * (page_bytes / PAGE_TABLE_ENTRY_BYTES)
}

/// Unlinks the folio at `position` from a file, so that the file continues with a copy of it. May pad the file with
/// zeros to the end of that page. Does nothing if the file system lacks direct I/O.
///
/// The page is overwritten with its own contents, which a crash cannot damage. Only a direct write has this effect:
/// `posix_fadvise` skips the folios that a socket refers to.
pub(super) fn detach(path: &Path, position: u64) -> io::Result<()> {
    let page_bytes = rustix::param::page_size();
    let page_start = position - position % page_bytes as u64;

    // Direct I/O needs an aligned buffer.
    let mut buffer = vec![0; 2 * page_bytes];
    let padding = buffer.as_ptr().addr().wrapping_neg() % page_bytes;
    let page = &mut buffer[padding..][..page_bytes];

    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let len = file.metadata()?.len();
    if position >= len {
        return Ok(());
    }

    let used_bytes = usize::try_from(len - page_start).map_or(page_bytes, |n| n.min(page_bytes));
    file.read_exact_at(&mut page[..used_bytes], page_start)?;

    if !platform::try_enable_direct_io(&file) {
        return Ok(());
    }

    match file.write_all_at(page, page_start) {
        // The file system needs larger blocks, or has no space for a copy. The truncation may be what frees space.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        Err(error) if crate::is_out_of_space(&error) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::max_folio_bytes;
    use crate::segment::Segment;
    use crate::{Disk, PartitionDirPath, RealDisk};
    use std::fs::File;
    use std::io::Read;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;
    use std::path::Path;
    use test_util::TempDir;
    use types::Offset;

    const FILE_BYTES: usize = 4 << 20;
    const SENT_BYTES: usize = 1_000;

    /// Writes a file in one call, which gives it the largest folios, and queues its bytes at `position` in a socket.
    /// Returns the number of them that arrive as zeros after `change`.
    fn zeros_received(path: &Path, position: u64, change: impl FnOnce()) -> usize {
        std::fs::write(path, vec![7; FILE_BYTES]).unwrap();
        let (sender, mut receiver) = UnixStream::pair().unwrap();

        let file = File::open(path).unwrap();
        let sent = platform::send_file(sender.as_fd(), file.as_fd(), position, SENT_BYTES);
        assert_eq!(sent.unwrap(), SENT_BYTES);
        change();

        let mut received = [0; SENT_BYTES];
        receiver.read_exact(&mut received).unwrap();
        received.into_iter().filter(|byte| *byte == 0).count()
    }

    /// Regression test: a slow consumer received a complete response with zeros in it.
    #[test]
    fn removal_leaves_the_bytes_in_a_socket_unchanged() {
        let dir = TempDir::new("removed-folio");
        let path = dir.join("large");
        let late_in_folio = max_folio_bytes().min(FILE_BYTES as u64) - 4_096;

        let remove = || RealDisk::new().remove_file(&path).unwrap();
        assert_eq!(zeros_received(&path, late_in_folio, remove), 0);
    }

    #[test]
    fn truncation_of_a_segment_leaves_the_bytes_in_a_socket_unchanged() {
        let dir = TempDir::new("truncated-folio");
        let path = dir.join("00000000000000000000.log");
        let partition_dir = PartitionDirPath::from(path.parent().unwrap());

        let truncate = || {
            let mut segment = Segment::never_written(Offset::ZERO);
            segment
                .truncate(&RealDisk::new(), &partition_dir, 5_000)
                .unwrap();
        };
        let zeros = zeros_received(&path, 5_000, truncate);

        let has_direct_io = platform::try_enable_direct_io(&File::open(&path).unwrap());
        assert!(zeros == 0 || !has_direct_io, "{zeros} bytes were zeroed");
        assert!(std::fs::read(&path).unwrap() == [7; 5_000]);
    }
}
