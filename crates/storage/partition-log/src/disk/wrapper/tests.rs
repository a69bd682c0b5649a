//! Tests that wrappers forward every call to the disk or file that they wrap. A call that is not forwarded would
//! silently use the trait's default implementation, so the wrapped object records the calls that it receives.

use super::{DiskFileWrapper, DiskWrapper};
use crate::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, FaultyMemDisk, OpenMode};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::{Arc, Mutex};
use types::Timestamp;

type RecordedCalls = Arc<Mutex<Vec<&'static str>>>;

/// A disk or file that only records each call.
#[derive(Debug, Default)]
struct CallRecorder(RecordedCalls);

impl CallRecorder {
    fn record_call<T>(&self, call: &'static str, result: T) -> io::Result<T> {
        self.0.lock().unwrap().push(call);
        Ok(result)
    }
}

impl Disk for CallRecorder {
    fn open(&self, _path: &Path, _mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.record_call("open", Arc::new(CallRecorder(Arc::clone(&self.0))))
    }
    fn create_dir(&self, _path: &Path) -> io::Result<()> {
        self.record_call("create_dir", ())
    }
    fn list_entries(&self, _path: &Path) -> io::Result<Vec<DirEntry>> {
        self.record_call("list", Vec::new())
    }
    fn list_names(&self, _path: &Path) -> io::Result<Vec<(String, bool)>> {
        self.record_call("names", Vec::new())
    }
    fn file_len(&self, _path: &Path) -> io::Result<u64> {
        self.record_call("file_len", 0)
    }
    fn modified_time(&self, _path: &Path) -> io::Result<Timestamp> {
        self.record_call("modified", Timestamp::NONE)
    }
    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        self.record_call("rename", ())
    }
    fn remove_file(&self, _path: &Path) -> io::Result<()> {
        self.record_call("remove_file", ())
    }
    fn remove_dir_all(&self, _path: &Path) -> io::Result<()> {
        self.record_call("remove_dir_all", ())
    }
    fn detach_sent_pages(&self, _path: &Path, _position: u64) -> io::Result<()> {
        self.record_call("detach_sent_pages", ())
    }
    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        self.record_call("sync_dir", ())
    }
    fn sync_filesystem(&self, _path: &Path) -> io::Result<()> {
        self.record_call("sync_filesystem", ())
    }
    fn disk_space(&self, _path: &Path) -> io::Result<DiskSpace> {
        self.record_call(
            "space",
            DiskSpace {
                total_bytes: 0,
                usable_bytes: 0,
                inodes: None,
            },
        )
    }
    fn set_aside_space(&self, _dir: &Path, _bytes: u64) -> io::Result<()> {
        self.record_call("set_aside_space", ())
    }
    fn lock(&self, _path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        self.record_call("lock", None)
    }
    fn take_segment_evictions(&self) -> u64 {
        self.record_call("take_segment_evictions", 7).unwrap()
    }
}

impl DiskFile for CallRecorder {
    fn read_at(&self, _buf: &mut [u8], _position: u64) -> io::Result<usize> {
        self.record_call("read_at", 0)
    }
    fn write_all_at(&self, _bufs: &[&[u8]], _position: u64) -> io::Result<()> {
        self.record_call("write_all_at", ())
    }
    fn sync_data(&self) -> io::Result<()> {
        self.record_call("sync_data", ())
    }
    fn set_len(&self, _len: u64) -> io::Result<()> {
        self.record_call("set_len", ())
    }
    fn len(&self) -> io::Result<u64> {
        self.record_call("len", 0)
    }
    fn is_in_page_cache(&self, _position: u64, _len: usize) -> bool {
        self.record_call("is_in_memory", true).unwrap()
    }
    fn read_ahead(&self, _position: u64, _len: usize) -> io::Result<()> {
        self.record_call("read_ahead", ())
    }
    fn write_back(&self, _position: u64, _len: u64) -> io::Result<()> {
        self.record_call("write_back", ())
    }
    fn start_write_back(&self, _position: u64, _len: u64) -> io::Result<()> {
        self.record_call("start_write_back", ())
    }
    fn evict_from_cache(&self, _position: u64, _len: usize) {
        self.record_call("drop_behind", ()).unwrap();
    }
    fn drop_cache(&self) -> io::Result<()> {
        self.record_call("drop_cache", ())
    }
    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.record_call("fd", None).unwrap()
    }
}

/// A wrapper that overrides nothing.
#[derive(Debug, Default)]
struct PassthroughWrapper(CallRecorder);

impl DiskWrapper for PassthroughWrapper {
    fn inner_disk(&self) -> &dyn Disk {
        &self.0
    }
}

impl DiskFileWrapper for PassthroughWrapper {
    fn inner_file(&self) -> &dyn DiskFile {
        &self.0
    }
}

#[test]
fn every_disk_call_is_forwarded() {
    let same = PassthroughWrapper::default();
    let (disk, path): (&dyn Disk, &Path) = (&same, Path::new("/p"));
    disk.open(path, OpenMode::Read).unwrap();
    disk.open_segment(path, OpenMode::Read).unwrap();
    disk.create_dir(path).unwrap();
    disk.list_entries(path).unwrap();
    disk.list_names(path).unwrap();
    disk.file_len(path).unwrap();
    disk.modified_time(path).unwrap();
    disk.rename(path, path).unwrap();
    disk.remove_file(path).unwrap();
    disk.remove_dir_all(path).unwrap();
    disk.detach_sent_pages(path, 1).unwrap();
    disk.sync_dir(path).unwrap();
    disk.sync_filesystem(path).unwrap();
    disk.disk_space(path).unwrap();
    disk.set_aside_space(path, 1).unwrap();
    disk.lock(path).unwrap();
    assert_eq!(disk.take_segment_evictions(), 7);
    let all = [
        "open",
        "open",
        "create_dir",
        "list",
        "names",
        "file_len",
        "modified",
        "rename",
        "remove_file",
        "remove_dir_all",
        "detach_sent_pages",
        "sync_dir",
        "sync_filesystem",
        "space",
        "set_aside_space",
        "lock",
        "take_segment_evictions",
    ];
    assert_eq!(*same.0.0.lock().unwrap(), all);
}

#[test]
fn every_file_call_is_forwarded() {
    let same = PassthroughWrapper::default();
    let file: &dyn DiskFile = &same;
    file.read_at(&mut [], 0).unwrap();
    file.write_all_at(&[], 0).unwrap();
    file.sync_data().unwrap();
    file.set_len(0).unwrap();
    file.len().unwrap();
    assert!(file.is_in_page_cache(0, 0) && file.fd().is_none());
    file.read_ahead(0, 0).unwrap();
    file.write_back(0, 0).unwrap();
    file.start_write_back(0, 0).unwrap();
    file.evict_from_cache(0, 0);
    file.drop_cache().unwrap();
    let all = [
        "read_at",
        "write_all_at",
        "sync_data",
        "set_len",
        "len",
        "is_in_memory",
        "fd",
        "read_ahead",
        "write_back",
        "start_write_back",
        "drop_behind",
        "drop_cache",
    ];
    assert_eq!(*same.0.0.lock().unwrap(), all);
}

/// A disk whose `open` always fails.
#[derive(Debug)]
struct OpenFailingDisk(FaultyMemDisk);

impl DiskWrapper for OpenFailingDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.0
    }
    fn open(&self, _path: &Path, _mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Err(io::Error::other("shut"))
    }
}

#[test]
fn disk_methods_that_open_files_call_the_overridden_open() {
    let (mem, path) = (FaultyMemDisk::new(1), Path::new("/f"));
    mem.replace_atomically(path, b"bytes").unwrap();
    assert_eq!(
        mem.read(path).unwrap().as_deref(),
        Some(&b"bytes"[..]),
        "negative control"
    );
    let disk: &dyn Disk = &OpenFailingDisk(mem);
    assert!(disk.open_segment(path, OpenMode::Read).is_err());
    assert!(disk.read(path).is_err());
    assert!(disk.replace_atomically(path, b"other").is_err());
}
