//! Verifies an upload by reading it the way a consumer's fetch does.
//!
//! The local segment may be deleted only after this read. It covers all three objects, ranged reads, decryption with
//! the private key, decompression and the length of the data, but not the chunks between the first and the last.

use super::{RemoteSegmentStore, RemoteStorageError, UploadSource, read_exact_at};
use remote_log::layout::{self, Manifest, ObjectDecodeError, object_key};
use remote_log::{RemoteSegment, RemoteTopicPartition};

impl RemoteSegmentStore {
    /// Compares a segment's objects with the `file`, `indexes` object and `manifest` that were just uploaded.
    pub(super) async fn read_back_segment(
        &self,
        (tp, segment): (&RemoteTopicPartition, &RemoteSegment),
        file: &dyn UploadSource,
        indexes: &[u8],
        manifest: &Manifest,
    ) -> Result<(), RemoteStorageError> {
        let key = |suffix| object_key(&self.settings.prefix, tp, segment, suffix);

        let stored = self.fetch_manifest(tp, segment).await?;
        let is_same_manifest = stored.indexes == manifest.indexes
            && stored.encryption == manifest.encryption
            && stored.chunks.file_bytes == manifest.chunks.file_bytes;
        ensure_same(&key(layout::MANIFEST_SUFFIX), is_same_manifest)?;

        let indexes_key = key(layout::INDEXES_SUFFIX);
        let stored_indexes = self
            .fetch_range(&indexes_key, 0..indexes.len() as u64)
            .await?;
        ensure_same(&indexes_key, *stored_indexes == *indexes)?;

        let chunk_count = stored.chunks.chunk_count();
        if chunk_count > 0 {
            self.read_back_chunk((tp, segment), file, &stored, 0)
                .await?;
        }
        if chunk_count > 1 {
            self.read_back_chunk((tp, segment), file, &stored, chunk_count - 1)
                .await?;
        }
        Ok(())
    }

    /// Compares one chunk of a segment's log object with the same range of `file`.
    async fn read_back_chunk(
        &self,
        (tp, segment): (&RemoteTopicPartition, &RemoteSegment),
        file: &dyn UploadSource,
        manifest: &Manifest,
        chunk: u64,
    ) -> Result<(), RemoteStorageError> {
        let key = object_key(&self.settings.prefix, tp, segment, layout::LOG_SUFFIX);
        let original = manifest.chunks.original_range(chunk);
        let len = usize::try_from(original.end - original.start).unwrap_or(usize::MAX);

        let stored_range = manifest.chunks.stored_range(chunk);
        let mut remote_bytes = self
            .fetch_part((tp, segment), manifest, layout::LOG_SUFFIX, stored_range)
            .await?;
        if manifest.is_compressed {
            match layout::open_chunk(&remote_bytes, len) {
                Ok(decompressed) => remote_bytes = decompressed.into(),
                Err(source) => return Err(RemoteStorageError::Corrupt { key, source }),
            }
        }

        let local_bytes = read_exact_at(file, original.start, len)?;
        ensure_same(&key, remote_bytes == local_bytes)
    }
}

/// Fails unless `is_same`, which says whether the object `key` matches what was written to it.
pub(super) fn ensure_same(key: &str, is_same: bool) -> Result<(), RemoteStorageError> {
    if is_same {
        return Ok(());
    }

    let source = ObjectDecodeError::Chunk(
        "the store returned data that differs from what was uploaded".to_owned(),
    );
    Err(RemoteStorageError::Corrupt {
        key: key.to_owned(),
        source,
    })
}
