//! Lists of files that are to be synced, on their way from a log to the commit or the flush of its log dir.

use crate::disk::{Disk, DiskFile, OpenFile, OpenMode};
use crate::error::DiskError;
use crate::file_names::path;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{Offset, Uuid};

/// Names the log that bytes in the write-ahead file belong to: its folder in the log dir, and the id of its topic,
/// since another topic may get a folder of the same name (R30).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteAheadKey {
    /// The partition's folder.
    pub folder: Arc<str>,
    /// The topic, as `partition.metadata` in the folder says.
    pub topic_id: Uuid,
}

/// Bytes of a segment that were written and are not durable.
#[derive(Clone, Debug)]
pub struct UnsyncedWrite {
    /// The segment's `.log` file, which may be closed meanwhile unless the ticket has no key.
    pub file: Arc<OpenFile>,
    /// The segment's base offset.
    pub base: Offset,
    /// Where they begin.
    pub from: u64,
    /// Where they end.
    pub to: u64,
}

impl UnsyncedWrite {
    /// The file, opened again when it was closed meanwhile; `None` when it is gone, with its topic: nobody misses its
    /// bytes. `root` is the log dir.
    pub(crate) fn file(
        &self,
        disk: &dyn Disk,
        root: &Path,
        key: Option<&WriteAheadKey>,
    ) -> Result<Option<Arc<dyn DiskFile>>, DiskError> {
        if let Some(file) = self.file.get() {
            return Ok(Some(file));
        }
        let key = key.expect("the file of a log that has no key is kept open");
        let path = path(&root.join(&*key.folder), self.base, "log");
        match disk.open(&path, OpenMode::Read) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::on("open", &path)(error)),
        }
    }
}

/// The writes and names that must be synced so that the records of a log are durable up to an offset.
#[derive(Clone, Debug)]
pub struct SyncTicket {
    /// Unsynced bytes, a segment each.
    pub writes: Vec<UnsyncedWrite>,
    /// Folders with unsynced names.
    pub dirs: Vec<PathBuf>,
    /// The log's end when the ticket was made.
    pub up_to: Offset,
    /// How often the log had been cut by then.
    pub cuts: u64,
    /// The number of cuts of all logs in its log dir by then. The write-ahead file refuses a ticket with an older one.
    pub dir_cuts: u64,
    /// Under which key the bytes may stand in the write-ahead file; `None` for a log that is always synced itself.
    pub key: Option<WriteAheadKey>,
    /// No request waits for these bytes, and there may be many: the syncs of other logs on the device go first.
    pub gives_way: bool,
}

impl SyncTicket {
    /// Tells the system that the ticket's bytes, which are on disk by now, will not be read soon. Only a ticket that
    /// gives way does: gigabytes of old records would push the new ones of other partitions out of memory.
    pub fn drop_behind(&self) {
        for write in self.writes.iter().filter(|_| self.gives_way) {
            if let Some(file) = write.file.get() {
                file.drop_behind(write.from, usize::try_from(write.to - write.from).unwrap_or(usize::MAX));
            }
        }
    }
}

/// The files that must be synced so that recovery need not look at a log below an offset: its segments, indexes,
/// producers and epochs.
#[derive(Clone, Debug)]
pub struct FlushTicket {
    /// Files with unsynced bytes: by name, since ten thousand logs are flushed at once and descriptors are few.
    pub files: Vec<PathBuf>,
    /// Folders with unsynced names, once [`crate::Log::name_flushed`] was called.
    pub dirs: Vec<PathBuf>,
    /// The log's end when the ticket was made.
    pub up_to: Offset,
    /// How often the log had been cut by then.
    pub cuts: u64,
    /// A new epochs' file waits for its name.
    pub renames: bool,
}
