//! Writes and reads snapshot files in chunks, so that a snapshot is never in memory as a whole.

use metadata::{MetadataChanges, MetadataImage, MetadataProvenance};
use partition_log::{Disk, DiskError, DiskFile, LogError, OpenMode};
use protocol::metadata_record::MetadataRecord;
use raft::{SnapshotId, SnapshotReader, SnapshotWriter, VoterSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::Offset;

/// The suffix of a snapshot file that is still being written. Kafka uses the same.
const PARTIAL_SUFFIX: &str = ".part";
/// The number of bytes that are read at a time.
const READ_BYTES: u64 = 1 << 20;
/// The maximum number of unsynced bytes, so that no sync takes long or delays the commits of other logs.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;

/// A snapshot file that is being written. The file is removed if this value is dropped before
/// [`PartialSnapshotFile::commit`].
pub(crate) struct PartialSnapshotFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    id: SnapshotId,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    written_bytes: u64,
    synced_bytes: u64,
    is_renamed: bool,
}

impl PartialSnapshotFile {
    pub(crate) fn create(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        id: SnapshotId,
    ) -> Result<Self, DiskError> {
        let path = dir.join(id.file_name() + PARTIAL_SUFFIX);
        let file = disk
            .open(&path, OpenMode::Truncate)
            .map_err(DiskError::context("create", &path))?;

        Ok(Self {
            disk: Arc::clone(disk),
            dir: dir.to_owned(),
            id,
            path,
            file,
            written_bytes: 0,
            synced_bytes: 0,
            is_renamed: false,
        })
    }

    pub(crate) fn id(&self) -> SnapshotId {
        self.id
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.file
            .write_all_at(&[bytes], self.written_bytes)
            .map_err(DiskError::context("write", &self.path))?;
        self.written_bytes += bytes.len() as u64;

        if self.written_bytes - self.synced_bytes >= SYNC_INTERVAL_BYTES {
            self.sync()
        } else {
            Ok(())
        }
    }

    pub(crate) fn sync(&mut self) -> Result<(), DiskError> {
        if self.synced_bytes < self.written_bytes {
            self.file
                .sync_data()
                .map_err(DiskError::context("sync", &self.path))?;
            self.synced_bytes = self.written_bytes;
        }
        Ok(())
    }

    /// Makes the snapshot durable under its final name.
    pub(crate) fn commit(mut self) -> Result<(), DiskError> {
        self.sync()?;

        let path = self.dir.join(self.id.file_name());
        self.disk
            .rename(&self.path, &path)
            .map_err(DiskError::context("rename", &self.path))?;
        self.is_renamed = true;

        self.disk
            .sync_dir(&self.dir)
            .map_err(DiskError::context("sync", &self.dir))
    }
}

impl Drop for PartialSnapshotFile {
    fn drop(&mut self) {
        if !self.is_renamed
            && let Err(error) = self.disk.remove_file(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove an incomplete metadata snapshot");
        }
    }
}

/// Removes the incomplete snapshots that a crash has left in `dir`.
pub(crate) fn remove_partial_snapshots(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let names = disk
        .list_names(dir)
        .map_err(DiskError::context("list", dir))?;

    for (name, _) in names {
        let partial_snapshot = name
            .strip_suffix(PARTIAL_SUFFIX)
            .and_then(SnapshotId::parse);
        if partial_snapshot.is_some() {
            let path = dir.join(name);
            disk.remove_file(&path)
                .map_err(DiskError::context("remove", &path))?;
        }
    }
    Ok(())
}

/// Returns the bytes of a snapshot of `image`, one batch at a time.
pub(crate) fn snapshot_chunks(
    image: &MetadataImage,
    writer: SnapshotWriter,
) -> impl Iterator<Item = Vec<u8>> {
    let mut records = image.to_records().fuse();
    // `None` once the footer has been returned.
    let mut unfinished = Some(writer);

    std::iter::from_fn(move || {
        let writer = unfinished.as_mut()?;
        for (record, version) in records.by_ref() {
            let frame = record
                .encode_frame(version)
                .expect("an image's records should encode in their versions");
            writer.append(&frame);

            let bytes = writer.take_bytes();
            if !bytes.is_empty() {
                return Some(bytes);
            }
        }

        unfinished.take().map(SnapshotWriter::finish)
    })
}

/// The contents of a snapshot.
#[derive(Default)]
pub(crate) struct LoadedSnapshot {
    pub(crate) image: MetadataImage,
    /// The voters, or `None` for a static quorum.
    pub(crate) voters: Option<VoterSet>,
}

/// The reason why a snapshot cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidSnapshot {
    #[error(transparent)]
    Structure(#[from] raft::SnapshotError),
    #[error(transparent)]
    Record(#[from] protocol::wire::DecodeError),
}

/// Builds an image from the chunks of a snapshot.
#[derive(Default)]
pub(crate) struct SnapshotLoader {
    reader: SnapshotReader,
    image: MetadataImage,
}

impl SnapshotLoader {
    pub(crate) fn apply_chunk(&mut self, chunk: &[u8]) -> Result<(), InvalidSnapshot> {
        self.reader.read_chunk(chunk)?;
        for frame in std::mem::take(&mut self.reader.frames) {
            let (record, _) = MetadataRecord::decode_frame(&frame)?;
            self.image.apply(&record, &mut MetadataChanges::default());
        }
        Ok(())
    }

    pub(crate) fn finish(self, id: SnapshotId) -> Result<LoadedSnapshot, InvalidSnapshot> {
        let Self { reader, mut image } = self;
        reader.check_complete()?;

        image.set_provenance(MetadataProvenance {
            offset: Offset(id.end_offset.0 - 1),
            epoch: id.epoch,
            timestamp: reader.last_contained_timestamp,
        });

        let voters = match reader.voters {
            Some(record) if reader.kraft_version > 0 => Some(VoterSet {
                kraft_version: reader.kraft_version,
                ..VoterSet::from_voters_record(record)
            }),
            _ => None,
        };
        Ok(LoadedSnapshot { image, voters })
    }
}

/// Reads the next chunk of a file. Returns no bytes at the end of the file.
pub(crate) fn read_chunk(
    file: &dyn DiskFile,
    path: &Path,
    position: u64,
) -> Result<Vec<u8>, DiskError> {
    let file_len = file.len().map_err(DiskError::context("measure", path))?;
    let remaining_bytes = file_len.saturating_sub(position);
    if remaining_bytes == 0 {
        return Ok(Vec::new());
    }

    let mut bytes = vec![0; remaining_bytes.min(READ_BYTES) as usize];
    let read = file
        .read_at(&mut bytes, position)
        .map_err(DiskError::context("read", path))?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Loads the snapshot `id` from the directory `dir`.
pub(crate) fn load_snapshot(
    disk: &dyn Disk,
    dir: &Path,
    id: SnapshotId,
) -> Result<LoadedSnapshot, LogError> {
    let path = dir.join(id.file_name());
    let file = disk
        .open(&path, OpenMode::Read)
        .map_err(DiskError::context("read", &path))?;

    let mut loader = SnapshotLoader::default();
    let mut position = 0;
    loop {
        let chunk = read_chunk(file.as_ref(), &path, position)?;
        if chunk.is_empty() {
            return loader
                .finish(id)
                .map_err(|reason| LogError::malformed(&path, reason));
        }

        loader
            .apply_chunk(&chunk)
            .map_err(|reason| LogError::malformed(&path, reason))?;
        position += chunk.len() as u64;
    }
}

/// Lists the log's snapshots, oldest first, excluding the bootstrap snapshot.
pub(crate) fn list_snapshot_ids(disk: &dyn Disk, dir: &Path) -> Result<Vec<SnapshotId>, DiskError> {
    let names = disk
        .list_names(dir)
        .map_err(DiskError::context("list", dir))?;
    let mut ids: Vec<SnapshotId> = names
        .iter()
        .filter_map(|(name, _)| SnapshotId::parse(name))
        .collect();
    ids.retain(|id| *id != SnapshotId::BOOTSTRAP);
    ids.sort_unstable();
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use super::{PartialSnapshotFile, load_snapshot, remove_partial_snapshots, snapshot_chunks};
    use metadata::{MetadataChanges, MetadataImage};
    use partition_log::{Disk, FaultyMemDisk};
    use protocol::messages::config_record::ConfigRecord;
    use raft::{SnapshotId, SnapshotWriter};
    use std::path::Path;
    use std::sync::Arc;
    use types::{LeaderEpoch, Offset, Timestamp};

    const ID: SnapshotId = SnapshotId {
        end_offset: Offset(12),
        epoch: LeaderEpoch(3),
    };

    fn disk_with_dir() -> (Arc<dyn Disk>, &'static Path) {
        let disk: Arc<dyn Disk> = Arc::new(FaultyMemDisk::new(1));
        disk.create_dir(Path::new("/d")).unwrap();
        (disk, Path::new("/d"))
    }

    #[test]
    fn large_snapshot_is_written_and_loaded_in_chunks() {
        let mut image = MetadataImage::default();
        for topic in 0..100 {
            let (resource_name, value) =
                (topic.to_string().into(), Some("v".repeat(30_000).into()));
            let record = ConfigRecord {
                resource_type: 2,
                resource_name,
                value,
                ..ConfigRecord::default()
            };
            image.apply(&record.into(), &mut MetadataChanges::default());
        }
        let (disk, dir) = disk_with_dir();
        let mut file = PartialSnapshotFile::create(&disk, dir, ID).unwrap();
        for chunk in snapshot_chunks(
            &image,
            SnapshotWriter::new(ID, Timestamp(8), Timestamp(9), None),
        ) {
            assert!(chunk.len() < 1_100_000);
            file.append(&chunk).unwrap();
        }
        file.commit().unwrap();
        let loaded = load_snapshot(disk.as_ref(), dir, ID).unwrap().image;
        assert_eq!(loaded.provenance().offset, Offset(11));
        image.set_provenance(loaded.provenance());
        assert!(loaded == image);
    }

    #[test]
    fn incomplete_snapshots_are_removed() {
        let (disk, dir) = disk_with_dir();
        drop(PartialSnapshotFile::create(&disk, dir, ID).unwrap());
        assert!(disk.list_names(dir).unwrap().is_empty());
        disk.replace_atomically(&dir.join(ID.file_name() + ".part"), b"left by a crash")
            .unwrap();
        disk.replace_atomically(&dir.join(ID.file_name()), b"complete")
            .unwrap();
        remove_partial_snapshots(disk.as_ref(), dir).unwrap();
        assert_eq!(disk.list_names(dir).unwrap(), [(ID.file_name(), false)]);
    }
}
