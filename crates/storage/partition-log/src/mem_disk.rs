//! An in-memory disk with fault injection, for tests and simulation. It is deterministic for a given seed.
//!
//! Each file and directory has a durable state and an ordered list of changes made since its last sync. A simulated
//! power loss keeps the durable state and an arbitrary subset of the unsynced changes. This can produce partial writes,
//! reordered writes, files extended with zeros, and lost directory entries.
//!
//! Faults can be injected at a chosen operation: read, write and sync errors, a full disk, bit flips and power loss.

mod capacity;
mod file;
mod names;

use crate::disk::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode};
use file::File;
use names::{DirEntryTarget, DirectoryTree, not_found_error};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use types::{SeededRng, Timestamp};

/// The free space in bytes that the disk reports when no limit has been set.
const DEFAULT_FREE_BYTES: u64 = 1 << 39;

/// An in-memory file system with fault injection.
#[derive(Clone, Debug)]
pub struct FaultyMemDisk {
    shared: Arc<Mutex<DiskState>>,
}

/// A fault that affects one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// A sync fails in the way that it does on ext4: the dirty pages are marked clean without being written, so the
    /// next sync succeeds (the "fsyncgate" problem).
    Sync,
    /// A write fails with nothing written.
    Write,
    /// A write fails after writing part of its data.
    ShortWrite,
    /// A read fails.
    Read,
}

/// The size of a disk and its emergency space. Both survive a power loss.
#[derive(Clone, Debug, Default)]
struct Capacity {
    total_bytes: Option<u64>,
    /// The emergency space of each directory, which counts as used.
    emergency_bytes: BTreeMap<PathBuf, u64>,
}

#[derive(Debug)]
struct DiskState {
    rng: SeededRng,
    files: Vec<File>,
    names: DirectoryTree,
    locked_paths: BTreeSet<PathBuf>,
    /// Number of operations left before every write and sync fails. `None` means never.
    ops_until_failure: Option<u64>,
    /// Whether writes are discarded; see [`FaultyMemDisk::kill_process`].
    is_process_dead: bool,
    /// Faults that have not triggered yet. Each is paired with the number of operations of its kind that must still
    /// succeed before it triggers.
    faults: Vec<(DiskFault, u64)>,
    /// Number of faults triggered so far.
    faults_triggered: u64,
    /// Number of writes, syncs and directory changes so far.
    operations: u64,
    /// Number of reads so far.
    read_count: u64,
    /// Value of `operations` at which a power loss is simulated.
    power_loss_at_operation: Option<u64>,
    /// The state of the disk after the power loss scheduled by `power_loss_at_operation`, once it has occurred.
    crashed_disk: Option<FaultyMemDisk>,
    /// The number of bytes by which files may still grow; see [`FaultyMemDisk::limit_free_space`].
    free_bytes: u64,
    capacity: Capacity,
    /// The modification time assigned to written files.
    now: Timestamp,
}

#[derive(Debug)]
struct MemFile {
    inode: usize,
    shared: Arc<Mutex<DiskState>>,
}

#[derive(Debug)]
struct MemLock {
    path: PathBuf,
    shared: Arc<Mutex<DiskState>>,
}

impl DiskLock for MemLock {}

impl Drop for MemLock {
    fn drop(&mut self) {
        lock_unpoisoned(&self.shared)
            .locked_paths
            .remove(&self.path);
    }
}

/// Locks a mutex, ignoring poisoning, which only means that a test has already failed.
fn lock_unpoisoned<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn io_error(operation: &str) -> io::Error {
    io::Error::other(format!("{operation}: input/output error"))
}

fn is_a_directory_error(path: &Path) -> io::Error {
    io::Error::other(format!("{} is a directory", path.display()))
}

impl DiskState {
    fn new(seed: u64) -> DiskState {
        DiskState {
            rng: SeededRng::new(seed),
            files: Vec::new(),
            names: DirectoryTree::new(),
            locked_paths: BTreeSet::new(),
            ops_until_failure: None,
            is_process_dead: false,
            faults: Vec::new(),
            faults_triggered: 0,
            operations: 0,
            read_count: 0,
            power_loss_at_operation: None,
            crashed_disk: None,
            free_bytes: DEFAULT_FREE_BYTES,
            capacity: Capacity::default(),
            now: Timestamp::default(),
        }
    }

    /// Counts a write or sync, and returns an error if the disk has failed.
    fn count_operation(&mut self) -> io::Result<()> {
        if self.power_loss_at_operation == Some(self.operations) {
            self.crashed_disk = Some(self.after_power_loss());
        }
        self.operations += 1;

        match &mut self.ops_until_failure {
            Some(0) => Err(io::Error::other("the disk has failed")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Counts the current operation against each pending fault of one of the `kinds`. Removes and returns the first
    /// of them that had no operations left to wait for.
    fn take_triggered_fault(&mut self, kinds: &[DiskFault]) -> Option<DiskFault> {
        let due = self
            .faults
            .iter()
            .position(|(kind, remaining)| kinds.contains(kind) && *remaining == 0);
        let triggered = due.map(|index| self.faults.remove(index));

        for (kind, remaining) in &mut self.faults {
            if kinds.contains(kind) {
                *remaining = remaining.saturating_sub(1);
            }
        }

        let (fault, _) = triggered?;
        self.faults_triggered += 1;
        Some(fault)
    }

    /// Returns a new disk with the files and directories that would survive a power loss now.
    fn after_power_loss(&mut self) -> FaultyMemDisk {
        let mut after = DiskState::new(self.rng.next_u64());
        after.capacity = self.capacity.clone();
        let sector_bytes = if self.rng.below(2) == 0 { 512 } else { 4_096 };

        let mut copy_file = |rng: &mut SeededRng, inode: usize| {
            let file = &self.files[inode];
            let contents = file.after_power_loss(rng, sector_bytes);
            after.files.push(File::new_synced(contents, file.modified));
            after.files.len() - 1
        };
        after.names = self.names.after_power_loss(&mut self.rng, &mut copy_file);

        FaultyMemDisk {
            shared: Arc::new(Mutex::new(after)),
        }
    }

    /// Writes to a file. An injected fault or a full disk fails the write, possibly after a part of it.
    fn write(&mut self, inode: usize, bufs: &[&[u8]], position: u64) -> io::Result<()> {
        if self.is_process_dead {
            return Ok(());
        }

        self.count_operation()?;
        let position = usize::try_from(position).map_err(io::Error::other)?;
        let bytes = bufs.concat();
        let fault = self.take_triggered_fault(&[DiskFault::Write, DiskFault::ShortWrite]);

        let growth_bytes =
            (position + bytes.len()).saturating_sub(self.files[inode].cached.len()) as u64;
        // The write must fit both in the free space and in what the capacity leaves unused.
        let unused_bytes = self.make_space_for(growth_bytes);
        let lacking_bytes = growth_bytes.saturating_sub(self.free_bytes.min(unused_bytes));

        let written_len = match fault {
            Some(DiskFault::Write) => 0,
            // A short write stores a random prefix.
            Some(_) => self.rng.below(bytes.len() as u64 + 1) as usize,
            None => bytes.len().saturating_sub(lacking_bytes as usize),
        };
        if written_len > 0 {
            self.files[inode].write(position, &bytes[..written_len]);
            self.files[inode].modified = self.now;
        }
        self.free_bytes = self.free_bytes.saturating_sub(growth_bytes);

        if fault.is_some() {
            return Err(io_error("write"));
        }
        if lacking_bytes > 0 {
            self.faults_triggered += 1;
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "no space left on device",
            ));
        }
        Ok(())
    }

    fn sync(&mut self, inode: usize) -> io::Result<()> {
        self.count_operation()?;

        let fault = self.take_triggered_fault(&[DiskFault::Sync]);
        if fault.is_some() {
            self.files[inode].fail_sync(&mut self.rng);
            return Err(io_error("sync"));
        }

        self.files[inode].sync();
        Ok(())
    }

    /// Creates an empty file and returns its inode.
    fn create_file(&mut self, path: &Path) -> io::Result<usize> {
        self.names.check_parent_exists(path)?;
        self.count_operation()?;

        let inode = self.files.len();
        self.files.push(File::default());
        self.names.put(path, DirEntryTarget::File(inode))?;
        Ok(inode)
    }
}

impl FaultyMemDisk {
    /// Returns the number of references to the disk, from clones and open files.
    #[cfg(test)]
    pub(crate) fn ref_count(&self) -> usize {
        Arc::strong_count(&self.shared)
    }

    /// Creates an empty disk.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            shared: Arc::new(Mutex::new(DiskState::new(seed))),
        }
    }

    /// Lets `operations` more writes and syncs succeed and fails all later ones. `None` clears the failure.
    pub fn fail_after_operations(&self, operations: Option<u64>) {
        lock_unpoisoned(&self.shared).ops_until_failure = operations;
    }

    /// Drops `process`, the owner of the open files, as `kill -9` would: what its destructors write is lost.
    pub fn kill_process<T>(&self, process: T) {
        lock_unpoisoned(&self.shared).is_process_dead = true;
        drop(process);
        lock_unpoisoned(&self.shared).is_process_dead = false;
    }

    /// Makes one operation fail with `fault`, after letting `operations` more operations of that kind succeed.
    pub fn inject_fault(&self, fault: DiskFault, operations: u64) {
        lock_unpoisoned(&self.shared)
            .faults
            .push((fault, operations));
    }

    /// Removes the faults that have not triggered yet.
    pub fn clear_faults(&self) {
        lock_unpoisoned(&self.shared).faults.clear();
    }

    /// Returns the number of faults triggered so far.
    #[must_use]
    pub fn faults_triggered(&self) -> u64 {
        lock_unpoisoned(&self.shared).faults_triggered
    }

    /// Makes writes fail once files have grown by `bytes`, even if files are removed in the meantime. `None` removes
    /// the limit. To model a disk on which deletions free space, use [`FaultyMemDisk::set_capacity`].
    pub fn limit_free_space(&self, bytes: Option<u64>) {
        lock_unpoisoned(&self.shared).free_bytes = bytes.unwrap_or(DEFAULT_FREE_BYTES);
    }

    /// Sets the modification time for subsequent writes.
    pub fn set_time(&self, now: Timestamp) {
        lock_unpoisoned(&self.shared).now = now;
    }

    /// Schedules a simulated power loss after `operations` more operations. This disk keeps working normally. The state
    /// that the power loss would leave is saved as a separate disk, which [`FaultyMemDisk::take_crashed_disk`] returns.
    pub fn schedule_power_loss(&self, operations: u64) {
        let mut shared = lock_unpoisoned(&self.shared);
        shared.power_loss_at_operation = Some(shared.operations + operations);
    }

    /// Returns the disk state left by the scheduled power loss, if it has occurred.
    #[must_use]
    pub fn take_crashed_disk(&self) -> Option<FaultyMemDisk> {
        lock_unpoisoned(&self.shared).crashed_disk.take()
    }

    /// Returns the number of writes, syncs and directory changes so far.
    #[must_use]
    pub fn operation_count(&self) -> u64 {
        lock_unpoisoned(&self.shared).operations
    }

    /// Returns the number of reads so far.
    #[must_use]
    pub fn read_count(&self) -> u64 {
        lock_unpoisoned(&self.shared).read_count
    }

    /// Returns the disk as it would be after a power loss now: everything synced, plus an arbitrary part of the rest.
    #[must_use]
    pub fn crash(&self) -> FaultyMemDisk {
        lock_unpoisoned(&self.shared).after_power_loss()
    }

    /// Silently replaces a file's contents, as a failing disk would.
    ///
    /// # Panics
    ///
    /// Panics if the file does not exist.
    pub fn overwrite(&self, path: &Path, bytes: &[u8]) {
        let mut shared = lock_unpoisoned(&self.shared);
        let Some(DirEntryTarget::File(inode)) = shared.names.get(path) else {
            panic!("{} does not exist", path.display())
        };
        shared.files[inode] = File::new_synced(bytes.to_vec(), shared.now);
    }

    /// Flips one bit of a file, in both its cached and its durable contents.
    ///
    /// # Panics
    ///
    /// Panics if the file does not exist.
    pub fn flip_bit(&self, path: &Path, position: usize, bit: u32) {
        let mut shared = lock_unpoisoned(&self.shared);
        let Some(DirEntryTarget::File(inode)) = shared.names.get(path) else {
            panic!("{} does not exist", path.display())
        };
        shared.files[inode].flip_bit(position, bit);
    }
}

impl DiskFile for MemFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let mut shared = lock_unpoisoned(&self.shared);

        let fault = shared.take_triggered_fault(&[DiskFault::Read]);
        if fault.is_some() {
            return Err(io_error("read"));
        }
        shared.read_count += 1;

        let contents = &shared.files[self.inode].cached;
        let position = usize::try_from(position).map_err(io::Error::other)?;
        let rest = contents.get(position..).unwrap_or_default();

        let len = buf.len().min(rest.len());
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write_all_at(&self, bufs: &[&[u8]], position: u64) -> io::Result<()> {
        lock_unpoisoned(&self.shared).write(self.inode, bufs, position)
    }

    fn sync_data(&self) -> io::Result<()> {
        lock_unpoisoned(&self.shared).sync(self.inode)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut shared = lock_unpoisoned(&self.shared);
        shared.count_operation()?;

        let DiskState { files, now, .. } = &mut *shared;
        files[self.inode].set_len(usize::try_from(len).map_err(io::Error::other)?);
        files[self.inode].modified = *now;
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(lock_unpoisoned(&self.shared).files[self.inode].cached.len() as u64)
    }

    fn drop_cache(&self) -> io::Result<()> {
        lock_unpoisoned(&self.shared).files[self.inode].drop_cache();
        Ok(())
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl Disk for FaultyMemDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut shared = lock_unpoisoned(&self.shared);

        let inode = match shared.names.get(path) {
            Some(DirEntryTarget::File(inode)) => inode,
            Some(DirEntryTarget::Dir(_)) => return Err(is_a_directory_error(path)),
            None if matches!(mode, OpenMode::Read | OpenMode::Existing) => {
                return Err(not_found_error(path));
            }
            None => shared.create_file(path)?,
        };

        if mode == OpenMode::Truncate && !shared.files[inode].cached.is_empty() {
            shared.files[inode].set_len(0);
        }

        Ok(Arc::new(MemFile {
            inode,
            shared: Arc::clone(&self.shared),
        }))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut shared = lock_unpoisoned(&self.shared);
        shared.count_operation()?;
        shared.names.create_dir(path)
    }

    fn list_entries(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let shared = lock_unpoisoned(&self.shared);

        let mut entries = Vec::new();
        for (name, target) in shared.names.list(path)? {
            let len = match target {
                DirEntryTarget::Dir(_) => 0,
                DirEntryTarget::File(inode) => shared.files[*inode].cached.len() as u64,
            };
            entries.push(DirEntry {
                name: name.clone(),
                is_dir: matches!(target, DirEntryTarget::Dir(_)),
                len,
            });
        }

        Ok(entries)
    }

    fn modified_time(&self, path: &Path) -> io::Result<Timestamp> {
        let shared = lock_unpoisoned(&self.shared);
        match shared.names.get(path) {
            Some(DirEntryTarget::File(inode)) => Ok(shared.files[inode].modified),
            Some(DirEntryTarget::Dir(_)) => Err(is_a_directory_error(path)),
            None => Err(not_found_error(path)),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut shared = lock_unpoisoned(&self.shared);
        shared.count_operation()?;
        shared.names.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut shared = lock_unpoisoned(&self.shared);
        shared.count_operation()?;
        shared.names.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut shared = lock_unpoisoned(&self.shared);
        shared.count_operation()?;
        shared.names.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut shared = lock_unpoisoned(&self.shared);
        shared.count_operation()?;
        shared.names.sync(path)
    }

    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        let shared = &mut *lock_unpoisoned(&self.shared);
        shared.count_operation()?;

        let fault = shared.take_triggered_fault(&[DiskFault::Sync]);
        if fault.is_some() {
            // Discard unsynced data only in the files under `path`. If a file in another directory lost data, a real
            // kernel would report that on the file's next sync. This simulated disk reports each error only once, so
            // the loss would go unnoticed.
            for inode in shared.names.files_below(path)? {
                shared.files[inode].fail_sync(&mut shared.rng);
            }
            return Err(io_error("syncfs"));
        }

        for file in &mut shared.files {
            file.sync();
        }
        shared.names.sync_all();
        Ok(())
    }

    fn disk_space(&self, _path: &Path) -> io::Result<DiskSpace> {
        Ok(lock_unpoisoned(&self.shared).disk_space())
    }

    fn set_aside_space(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        lock_unpoisoned(&self.shared).set_aside_space(dir, bytes)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        let mut shared = lock_unpoisoned(&self.shared);
        let was_unlocked = shared.locked_paths.insert(path.to_owned());
        if !was_unlocked {
            return Ok(None);
        }

        Ok(Some(Box::new(MemLock {
            path: path.to_owned(),
            shared: Arc::clone(&self.shared),
        })))
    }
}

#[cfg(test)]
mod tests;
