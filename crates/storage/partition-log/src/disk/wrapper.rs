//! Decorator traits for disks and files. A wrapper overrides some methods and delegates all other methods to the disk
//! or file that it wraps.
//!
//! Some [`Disk`] methods are built from other methods, and those inner calls also go through the wrapper so that they
//! cannot bypass its overrides. For example, opening a segment, reading a whole file and replacing a file all use the
//! wrapper's `open`.

use super::{
    DirEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, SegmentReader, new_segment_reader,
};
use std::fmt::Debug;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use types::Timestamp;

/// A [`Disk`] that wraps another. See that trait for each method's behavior and errors.
pub trait DiskWrapper: Send + Sync + Debug {
    /// Returns the wrapped disk.
    fn inner_disk(&self) -> &dyn Disk;
    /// Delegates to the wrapped disk by default.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.inner_disk().open(path, mode)
    }
    /// Opens a segment. The default calls this wrapper's `open`; the file stays open until its log closes it.
    fn open_segment(&self, path: &Path, mode: OpenMode) -> io::Result<SegmentReader> {
        DiskWrapper::open(self, path, mode).map(new_segment_reader)
    }
    /// Delegates to the wrapped disk by default.
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner_disk().create_dir(path)
    }
    /// Delegates to the wrapped disk by default.
    fn list_entries(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner_disk().list_entries(path)
    }
    /// Delegates to the wrapped disk by default. Overriding `list_entries` does not affect this method.
    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        self.inner_disk().list_names(path)
    }
    /// Delegates to the wrapped disk by default. Overriding this wrapper's `open` does not affect this method.
    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.inner_disk().file_len(path)
    }
    /// Delegates to the wrapped disk by default.
    fn modified_time(&self, path: &Path) -> io::Result<Timestamp> {
        self.inner_disk().modified_time(path)
    }
    /// Delegates to the wrapped disk by default.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner_disk().rename(from, to)
    }
    /// Delegates to the wrapped disk by default.
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner_disk().remove_file(path)
    }
    /// Delegates to the wrapped disk by default.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner_disk().remove_dir_all(path)
    }
    /// Delegates to the wrapped disk by default.
    fn detach_sent_pages(&self, path: &Path, position: u64) -> io::Result<()> {
        self.inner_disk().detach_sent_pages(path, position)
    }
    /// Delegates to the wrapped disk by default.
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner_disk().sync_dir(path)
    }
    /// Delegates to the wrapped disk by default.
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        self.inner_disk().sync_filesystem(path)
    }
    /// Delegates to the wrapped disk by default.
    fn track_write_errors(&self, path: &Path) -> io::Result<()> {
        self.inner_disk().track_write_errors(path)
    }
    /// Delegates to the wrapped disk by default.
    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.inner_disk().disk_space(path)
    }
    /// Delegates to the wrapped disk by default.
    fn set_aside_space(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        self.inner_disk().set_aside_space(dir, bytes)
    }
    /// Delegates to the wrapped disk by default.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        self.inner_disk().lock(path)
    }
    /// Delegates to the wrapped disk by default.
    fn take_segment_evictions(&self) -> u64 {
        self.inner_disk().take_segment_evictions()
    }
    /// Delegates to the wrapped disk by default.
    fn reader_descriptors_left(&self) -> usize {
        self.inner_disk().reader_descriptors_left()
    }
}

impl<T: DiskWrapper> Disk for T {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        DiskWrapper::open(self, path, mode)
    }
    fn open_segment(&self, path: &Path, mode: OpenMode) -> io::Result<SegmentReader> {
        DiskWrapper::open_segment(self, path, mode)
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        DiskWrapper::create_dir(self, path)
    }
    fn list_entries(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        DiskWrapper::list_entries(self, path)
    }
    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        DiskWrapper::list_names(self, path)
    }
    fn file_len(&self, path: &Path) -> io::Result<u64> {
        DiskWrapper::file_len(self, path)
    }
    fn modified_time(&self, path: &Path) -> io::Result<Timestamp> {
        DiskWrapper::modified_time(self, path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        DiskWrapper::rename(self, from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        DiskWrapper::remove_file(self, path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        DiskWrapper::remove_dir_all(self, path)
    }
    fn detach_sent_pages(&self, path: &Path, position: u64) -> io::Result<()> {
        DiskWrapper::detach_sent_pages(self, path, position)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        DiskWrapper::sync_dir(self, path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        DiskWrapper::sync_filesystem(self, path)
    }
    fn track_write_errors(&self, path: &Path) -> io::Result<()> {
        DiskWrapper::track_write_errors(self, path)
    }
    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        DiskWrapper::disk_space(self, path)
    }
    fn set_aside_space(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        DiskWrapper::set_aside_space(self, dir, bytes)
    }
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        DiskWrapper::lock(self, path)
    }
    fn take_segment_evictions(&self) -> u64 {
        DiskWrapper::take_segment_evictions(self)
    }
    fn reader_descriptors_left(&self) -> usize {
        DiskWrapper::reader_descriptors_left(self)
    }
}

/// A [`DiskFile`] that wraps another. See that trait for each method's behavior and errors.
#[expect(
    clippy::len_without_is_empty,
    reason = "DiskFile derives is_empty from len"
)]
pub trait DiskFileWrapper: Send + Sync + Debug {
    /// Returns the wrapped file.
    fn inner_file(&self) -> &dyn DiskFile;
    /// Delegates to the wrapped file by default.
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.inner_file().read_at(buf, position)
    }
    /// Delegates to the wrapped file by default.
    fn write_all_at(&self, bufs: &[&[u8]], position: u64) -> io::Result<()> {
        self.inner_file().write_all_at(bufs, position)
    }
    /// Delegates to the wrapped file by default.
    fn sync_data(&self) -> io::Result<()> {
        self.inner_file().sync_data()
    }
    /// Delegates to the wrapped file by default.
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner_file().set_len(len)
    }
    /// Delegates to the wrapped file by default.
    fn len(&self) -> io::Result<u64> {
        self.inner_file().len()
    }
    /// Delegates to the wrapped file by default.
    fn is_in_page_cache(&self, position: u64, len: usize) -> bool {
        self.inner_file().is_in_page_cache(position, len)
    }
    /// Delegates to the wrapped file by default.
    fn read_ahead(&self, position: u64, len: usize) -> io::Result<()> {
        self.inner_file().read_ahead(position, len)
    }
    /// Delegates to the wrapped file by default.
    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        self.inner_file().write_back(position, len)
    }
    /// Delegates to the wrapped file by default.
    fn start_write_back(&self, position: u64, len: u64) -> io::Result<()> {
        self.inner_file().start_write_back(position, len)
    }
    /// Delegates to the wrapped file by default.
    fn evict_from_cache(&self, position: u64, len: usize) {
        self.inner_file().evict_from_cache(position, len);
    }
    /// Delegates to the wrapped file by default.
    fn drop_cache(&self) -> io::Result<()> {
        self.inner_file().drop_cache()
    }
    /// Delegates to the wrapped file by default.
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.inner_file().fd()
    }
}

impl<T: DiskFileWrapper> DiskFile for T {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        DiskFileWrapper::read_at(self, buf, position)
    }
    fn write_all_at(&self, bufs: &[&[u8]], position: u64) -> io::Result<()> {
        DiskFileWrapper::write_all_at(self, bufs, position)
    }
    fn sync_data(&self) -> io::Result<()> {
        DiskFileWrapper::sync_data(self)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        DiskFileWrapper::set_len(self, len)
    }
    fn len(&self) -> io::Result<u64> {
        DiskFileWrapper::len(self)
    }
    fn is_in_page_cache(&self, position: u64, len: usize) -> bool {
        DiskFileWrapper::is_in_page_cache(self, position, len)
    }
    fn read_ahead(&self, position: u64, len: usize) -> io::Result<()> {
        DiskFileWrapper::read_ahead(self, position, len)
    }
    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        DiskFileWrapper::write_back(self, position, len)
    }
    fn start_write_back(&self, position: u64, len: u64) -> io::Result<()> {
        DiskFileWrapper::start_write_back(self, position, len)
    }
    fn evict_from_cache(&self, position: u64, len: usize) {
        DiskFileWrapper::evict_from_cache(self, position, len);
    }
    fn drop_cache(&self) -> io::Result<()> {
        DiskFileWrapper::drop_cache(self)
    }
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        DiskFileWrapper::fd(self)
    }
}

#[cfg(test)]
mod tests;
