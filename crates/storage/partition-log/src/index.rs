//! A segment's indexes: the sparse offset index and time index, and the aborted transaction index.
//!
//! New entries are buffered in memory and written in order, one page at a time. Older entries are looked up with reads
//! instead of `mmap`, because mapping a sparse file costs milliseconds and megabytes. The last page read stays in
//! memory, so a sequential reader needs no system call. As in Kafka, indexes have no checksum; a suspect index is
//! rebuilt.

use crate::big_endian::{i32_at, i64_at};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::DiskError;
use std::path::{Path, PathBuf};
use types::{Offset, ProducerId, Timestamp};

/// Number of index entries that are written or read together. This many offset index entries fill one 4 KiB page.
const PAGE_ENTRIES: usize = 512;
/// Maximum size in bytes of a page of `PAGE_ENTRIES` entries. Time index entries are the largest, at 12 bytes each.
const PAGE_BYTES_MAX: usize = PAGE_ENTRIES * 12;

/// An entry of a sparse index.
pub(crate) trait IndexEntry: Copy {
    /// Size of an entry in bytes.
    const SIZE: usize;
    /// Returns the value by which entries are ordered and looked up.
    fn key(self) -> i64;
    fn encode(self, out: &mut Vec<u8>);
    fn decode(bytes: &[u8]) -> Self;
}

/// An entry of an `.index` file: 8 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetEntry {
    /// Last offset of a batch, relative to the segment's base offset.
    pub relative_offset: i32,
    /// Position of the batch in the `.log` file.
    pub position: i32,
}

/// An entry of a `.timeindex` file: 12 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeEntry {
    /// Largest timestamp of the segment so far.
    pub timestamp: Timestamp,
    /// Last offset of the batch with that timestamp, relative to the segment's base offset.
    pub relative_offset: i32,
}

/// An entry of a `.txnindex` file: 34 bytes; one aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnEntry {
    /// The transaction's producer.
    pub producer_id: ProducerId,
    /// The transaction's first offset.
    pub first_offset: Offset,
    /// The offset of the transaction's abort marker.
    pub last_offset: Offset,
    /// The last stable offset at the time of the abort.
    pub last_stable_offset: Offset,
}

impl IndexEntry for OffsetEntry {
    const SIZE: usize = 8;

    fn key(self) -> i64 {
        i64::from(self.relative_offset)
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.relative_offset.to_be_bytes());
        out.extend_from_slice(&self.position.to_be_bytes());
    }

    fn decode(bytes: &[u8]) -> Self {
        OffsetEntry {
            relative_offset: i32_at(bytes, 0),
            position: i32_at(bytes, 4),
        }
    }
}

impl IndexEntry for TimeEntry {
    const SIZE: usize = 12;

    fn key(self) -> i64 {
        self.timestamp.0
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.timestamp.0.to_be_bytes());
        out.extend_from_slice(&self.relative_offset.to_be_bytes());
    }

    fn decode(bytes: &[u8]) -> Self {
        TimeEntry {
            timestamp: Timestamp(i64_at(bytes, 0)),
            relative_offset: i32_at(bytes, 8),
        }
    }
}

impl TxnEntry {
    /// Size of an entry in bytes.
    pub const SIZE: usize = 34;

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let version: i16 = 0;
        out.extend_from_slice(&version.to_be_bytes());

        for number in [
            self.producer_id.0,
            self.first_offset.0,
            self.last_offset.0,
            self.last_stable_offset.0,
        ] {
            out.extend_from_slice(&number.to_be_bytes());
        }
    }

    /// Parses the entries of a file, ignoring an incomplete last entry.
    pub fn parse_all(bytes: &[u8]) -> impl Iterator<Item = TxnEntry> {
        let (entries, _) = bytes.as_chunks::<{ Self::SIZE }>();
        entries.iter().map(|entry| TxnEntry {
            producer_id: ProducerId(i64_at(entry, 2)),
            first_offset: Offset(i64_at(entry, 10)),
            last_offset: Offset(i64_at(entry, 18)),
            last_stable_offset: Offset(i64_at(entry, 26)),
        })
    }
}

impl OffsetEntry {
    /// Size of an entry in bytes.
    pub const SIZE_BYTES: usize = <Self as IndexEntry>::SIZE;

    /// Parses the entries of a file, ignoring the trailing zeros of a preallocated file.
    #[must_use]
    pub fn parse_all(bytes: &[u8]) -> Vec<OffsetEntry> {
        let (entries, _) = bytes.as_chunks::<{ Self::SIZE }>();
        take_while_ascending(entries.iter().map(|entry| Self::decode(entry)))
    }

    /// Returns the batch's position in the `.log` file, or 0 if the entry is corrupt and has a negative position.
    pub(crate) fn file_position(self) -> u64 {
        u64::try_from(self.position).unwrap_or(0)
    }
}

impl TimeEntry {
    /// Size of an entry in bytes.
    pub const SIZE_BYTES: usize = <Self as IndexEntry>::SIZE;

    /// Parses the entries of a file, ignoring the trailing zeros of a preallocated file.
    #[must_use]
    pub fn parse_all(bytes: &[u8]) -> Vec<TimeEntry> {
        let (entries, _) = bytes.as_chunks::<{ Self::SIZE }>();
        take_while_ascending(entries.iter().map(|entry| Self::decode(entry)))
    }
}

fn take_while_ascending<E: IndexEntry>(entries: impl Iterator<Item = E>) -> Vec<E> {
    let mut retained: Vec<E> = Vec::new();
    for entry in entries {
        if let Some(last) = retained.last()
            && entry.key() <= last.key()
        {
            break;
        }
        retained.push(entry);
    }
    retained
}

fn truncated_index_error() -> std::io::Error {
    std::io::Error::new(
        std::io::ErrorKind::UnexpectedEof,
        "the index file is shorter than expected",
    )
}

/// A sparse index, consisting of the entries on disk and those still buffered.
#[derive(Clone, Debug)]
pub(crate) struct SparseIndex<E> {
    entries_on_disk: usize,
    buffered_entries: Vec<E>,
    last: Option<E>,
    /// The last index page read from disk. Boxed because most idle logs have none.
    page: Option<Box<IndexPage<E>>>,
}

/// Consecutive entries read from disk, starting at index `from`.
#[derive(Clone, Debug)]
struct IndexPage<E> {
    first_index: usize,
    entries: Vec<E>,
}

/// Result of searching one page for the last entry that satisfies a condition.
enum PageSearchResult<E> {
    /// The entry is in the page.
    Found(E),
    /// The entry being searched for comes before this page, if it exists at all.
    BeforePage,
    /// The entry being searched for is either the last entry of this page or on a later page.
    AtEndOrAfterPage,
}

impl<E: IndexEntry> SparseIndex<E> {
    /// Creates an empty index.
    pub(crate) fn empty() -> Self {
        Self {
            entries_on_disk: 0,
            buffered_entries: Vec::new(),
            last: None,
            page: None,
        }
    }

    /// Opens an index file of `len` bytes and reads its last entry. Returns `None` if the file cannot be trusted.
    pub(crate) fn load(disk: &dyn Disk, path: &Path, len: u64) -> Result<Option<Self>, DiskError> {
        if !len.is_multiple_of(E::SIZE as u64) {
            return Ok(None);
        }

        let entries_on_disk = usize::try_from(len).unwrap_or(usize::MAX) / E::SIZE;
        let mut index = Self {
            entries_on_disk,
            ..Self::empty()
        };
        if entries_on_disk > 0 {
            index.last = Some(index.read_entry(disk, path, entries_on_disk - 1)?);
        }

        // Do not trust a file whose last entry is zero, unless that is its only entry. Trailing zeros mean that the
        // file was preallocated and never trimmed.
        if let Some(last) = index.last
            && last.key() <= 0
            && entries_on_disk > 1
        {
            return Ok(None);
        }
        Ok(Some(index))
    }

    /// Loads entries from the start of a `len`-byte index file for as long as `predicate` is true. Every entry that
    /// satisfies `predicate` must come before every entry that does not. The trailing zeros of a preallocated file are
    /// ignored.
    pub(crate) fn load_while(
        disk: &dyn Disk,
        path: &Path,
        len: u64,
        predicate: impl Fn(E) -> bool,
    ) -> Result<Self, DiskError> {
        if len == 0 {
            return Ok(Self::empty());
        }
        let file = disk
            .open(path, OpenMode::Read)
            .map_err(DiskError::context("open", path))?;

        // Binary search: the entries below `low` are loaded, and those from `high` onward are not.
        let mut index = Self::empty();
        let mut low = 0;
        let mut high = usize::try_from(len).unwrap_or(usize::MAX) / E::SIZE;
        while low < high {
            let middle = usize::midpoint(low, high);
            let entry = Self::read_entry_from(file.as_ref(), path, middle)?;

            // Keys increase, so only the first entry can have a key of zero.
            let is_preallocated = middle > 0 && entry.key() <= 0;
            if predicate(entry) && !is_preallocated {
                low = middle + 1;
                index.last = Some(entry);
            } else {
                high = middle;
            }
        }

        index.entries_on_disk = low;
        Ok(index)
    }

    /// Truncates the file, currently `len` bytes long, to the loaded entries.
    pub(crate) fn truncate_file(
        &self,
        disk: &dyn Disk,
        path: &Path,
        len: u64,
    ) -> Result<(), DiskError> {
        let retained_bytes = (self.entries_on_disk * E::SIZE) as u64;
        if retained_bytes == len {
            return Ok(());
        }

        let file = disk
            .open(path, OpenMode::Write)
            .map_err(DiskError::context("open", path))?;
        file.set_len(retained_bytes)
            .map_err(DiskError::context("cut", path))
    }

    fn read_entry(&self, disk: &dyn Disk, path: &Path, index: usize) -> Result<E, DiskError> {
        let file = disk
            .open(path, OpenMode::Read)
            .map_err(DiskError::context("open", path))?;
        Self::read_entry_from(file.as_ref(), path, index)
    }

    fn read_entry_from(file: &dyn DiskFile, path: &Path, index: usize) -> Result<E, DiskError> {
        let mut bytes = [0_u8; 16];
        let read = file
            .read_at(&mut bytes[..E::SIZE], (index * E::SIZE) as u64)
            .map_err(DiskError::context("read", path))?;
        if read < E::SIZE {
            return Err(DiskError::context("read", path)(truncated_index_error()));
        }
        Ok(E::decode(&bytes))
    }

    pub(crate) fn last(&self) -> Option<E> {
        self.last
    }

    /// Returns the size of the index in bytes, including buffered entries.
    pub(crate) fn size_bytes(&self) -> u64 {
        ((self.entries_on_disk + self.buffered_entries.len()) * E::SIZE) as u64
    }

    /// Appends an entry if its key is greater than the last one's.
    pub(crate) fn append(
        &mut self,
        disk: &dyn Disk,
        path: impl FnOnce() -> PathBuf,
        entry: E,
    ) -> Result<(), DiskError> {
        if self.last.is_some_and(|last| entry.key() <= last.key()) {
            return Ok(());
        }

        self.buffered_entries.push(entry);
        self.last = Some(entry);

        if self.buffered_entries.len() >= PAGE_ENTRIES {
            self.flush(disk, &path())
        } else {
            Ok(())
        }
    }

    /// Writes the buffered entries. Does not sync the file, because the index is rebuilt after a crash.
    pub(crate) fn flush(&mut self, disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
        if self.buffered_entries.is_empty() {
            return Ok(());
        }

        let mut bytes = Vec::with_capacity(self.buffered_entries.len() * E::SIZE);
        for entry in &self.buffered_entries {
            entry.encode(&mut bytes);
        }

        let file = disk
            .open(path, OpenMode::Write)
            .map_err(DiskError::context("open", path))?;
        file.write_all_at(&[&bytes], (self.entries_on_disk * E::SIZE) as u64)
            .map_err(DiskError::context("write", path))?;

        self.entries_on_disk += self.buffered_entries.len();
        self.buffered_entries = Vec::new();
        Ok(())
    }

    /// Returns the last entry whose key is at most `key`.
    pub(crate) fn floor(
        &mut self,
        disk: &dyn Disk,
        path: impl FnOnce() -> PathBuf,
        key: i64,
    ) -> Result<Option<E>, DiskError> {
        self.floor_by(disk, path, |entry| entry.key() <= key)
    }

    /// Returns the last entry for which `predicate` is true. Every entry that satisfies `predicate` must come before
    /// every entry that does not.
    pub(crate) fn floor_by(
        &mut self,
        disk: &dyn Disk,
        path: impl FnOnce() -> PathBuf,
        predicate: impl Fn(E) -> bool,
    ) -> Result<Option<E>, DiskError> {
        if let Some(entry) = last_matching(&self.buffered_entries, &predicate) {
            return Ok(Some(entry));
        }

        // Without buffered entries, `last` is the last entry of the file, so a match needs no read.
        if let Some(last) = self.last
            && self.buffered_entries.is_empty()
            && predicate(last)
        {
            return Ok(Some(last));
        }

        if self.entries_on_disk == 0 {
            return Ok(None);
        }

        // The cached page decides the search if it has the result, or if no entry precedes it.
        let is_first_page_cached = self.page.as_ref().is_some_and(|page| page.first_index == 0);
        match self.search_page(&predicate) {
            PageSearchResult::Found(entry) => Ok(Some(entry)),
            PageSearchResult::BeforePage if is_first_page_cached => Ok(None),
            PageSearchResult::BeforePage | PageSearchResult::AtEndOrAfterPage => {
                self.search_file(disk, &path(), &predicate)
            }
        }
    }

    /// Returns the last entry in the file for which `predicate` is true, and caches the page that holds it.
    fn search_file(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        predicate: &impl Fn(E) -> bool,
    ) -> Result<Option<E>, DiskError> {
        let file = disk
            .open(path, OpenMode::Read)
            .map_err(DiskError::context("open", path))?;

        // If the entry is after the cached page, try the next page first, because most readers move through the log
        // sequentially.
        if let PageSearchResult::AtEndOrAfterPage = self.search_page(predicate)
            && let Some(page) = &self.page
        {
            // Overlap the pages by one entry, because the last cached entry may be the result.
            let last_cached_index = page.first_index + page.entries.len() - 1;
            self.load_page(file.as_ref(), path, last_cached_index)?;
            if let PageSearchResult::Found(entry) = self.search_page(predicate) {
                return Ok(Some(entry));
            }
        }

        let page_number = self.find_page(file.as_ref(), path, predicate)?;
        let entries = self.load_page(file.as_ref(), path, page_number * PAGE_ENTRIES)?;
        Ok(last_matching(entries, predicate))
    }

    /// Returns the number of the last page whose first entry satisfies `predicate`, or 0 if there is none.
    fn find_page(
        &self,
        file: &dyn DiskFile,
        path: &Path,
        predicate: &impl Fn(E) -> bool,
    ) -> Result<usize, DiskError> {
        let mut low = 0;
        let mut high = self.entries_on_disk.div_ceil(PAGE_ENTRIES);

        while low < high {
            let middle = usize::midpoint(low, high);
            let first_entry = Self::read_entry_from(file, path, middle * PAGE_ENTRIES)?;
            if predicate(first_entry) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        Ok(low.saturating_sub(1))
    }

    /// Returns the last entry whose key is below `key` and the entry that follows it, if both are in memory.
    pub(crate) fn cached_neighbors(&self, key: i64) -> Option<(E, E)> {
        let cached_entries = match &self.page {
            Some(page) => page.entries.as_slice(),
            None => &[],
        };

        for entries in [self.buffered_entries.as_slice(), cached_entries] {
            let below_key = entries.partition_point(|entry| entry.key() < key);
            if below_key > 0 && below_key < entries.len() {
                return Some((entries[below_key - 1], entries[below_key]));
            }
        }
        None
    }

    /// Searches the cached page for the last entry that satisfies `predicate`.
    fn search_page(&self, predicate: &impl Fn(E) -> bool) -> PageSearchResult<E> {
        let Some(page) = &self.page else {
            return PageSearchResult::BeforePage;
        };

        let matching = page.entries.partition_point(|entry| predicate(*entry));
        if matching == 0 {
            return PageSearchResult::BeforePage;
        }

        let is_last_on_disk = page.first_index + matching == self.entries_on_disk;
        if matching < page.entries.len() || is_last_on_disk {
            PageSearchResult::Found(page.entries[matching - 1])
        } else {
            PageSearchResult::AtEndOrAfterPage
        }
    }

    /// Reads up to one page of entries from `first_index` onward, and makes them the cached page.
    fn load_page(
        &mut self,
        file: &dyn DiskFile,
        path: &Path,
        first_index: usize,
    ) -> Result<&[E], DiskError> {
        let entry_count = (self.entries_on_disk - first_index).min(PAGE_ENTRIES);
        let mut bytes = [0_u8; PAGE_BYTES_MAX];
        let buf = &mut bytes[..entry_count * E::SIZE];

        let read = file
            .read_at(buf, (first_index * E::SIZE) as u64)
            .map_err(DiskError::context("read", path))?;
        if read < buf.len() {
            return Err(DiskError::context("read", path)(truncated_index_error()));
        }

        let page = self.page.get_or_insert_with(|| {
            Box::new(IndexPage {
                first_index,
                entries: Vec::new(),
            })
        });
        page.first_index = first_index;
        page.entries.clear();
        page.entries
            .extend(buf.chunks_exact(E::SIZE).map(E::decode));
        Ok(&page.entries)
    }

    /// Drops the cached page.
    pub(crate) fn drop_cached_page(&mut self) {
        self.page = None;
    }

    /// Removes the trailing entries for which `is_removed` is true.
    pub(crate) fn truncate(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        is_removed: impl Fn(E) -> bool,
    ) -> Result<(), DiskError> {
        self.drop_cached_page();

        while let Some(last) = self.buffered_entries.last()
            && is_removed(*last)
        {
            self.buffered_entries.pop();
        }
        if self.buffered_entries.is_empty() {
            self.truncate_entries_on_disk(disk, path, is_removed)?;
        }

        self.last = match self.buffered_entries.last() {
            Some(entry) => Some(*entry),
            None if self.entries_on_disk > 0 => {
                Some(self.read_entry(disk, path, self.entries_on_disk - 1)?)
            }
            None => None,
        };
        Ok(())
    }

    fn truncate_entries_on_disk(
        &mut self,
        disk: &dyn Disk,
        path: &Path,
        is_removed: impl Fn(E) -> bool,
    ) -> Result<(), DiskError> {
        let old_len = (self.entries_on_disk * E::SIZE) as u64;

        while self.entries_on_disk > 0 {
            let last = self.read_entry(disk, path, self.entries_on_disk - 1)?;
            if !is_removed(last) {
                break;
            }
            self.entries_on_disk -= 1;
        }

        self.truncate_file(disk, path, old_len)
    }
}

/// Returns the last of the leading `entries` that satisfy `predicate`.
fn last_matching<E: Copy>(entries: &[E], predicate: &impl Fn(E) -> bool) -> Option<E> {
    let matching = entries.partition_point(|entry| predicate(*entry));
    entries[..matching].last().copied()
}

#[cfg(test)]
mod tests;
