//! Verifies an upload by reading it the way a consumer's fetch does.
//!
//! The local segment may be deleted only after this read. It covers all three objects, ranged reads, decryption with
//! the private key, decompression and the length of the data, but not the chunks between the first and the last.

use super::{RemoteSegmentStore, RemoteStorageError, UploadSource, read_exact_at};
use remote_log::layout::{self, Manifest, ObjectDecodeError, object_key};
use remote_log::{RemoteSegment, TopicIdPartition};
use std::collections::BTreeSet;

impl RemoteSegmentStore {
    /// Compares a segment's objects with the `file`, `indexes` object and `manifest` that were just uploaded.
    pub(super) async fn read_back_segment(
        &self,
        (tp, segment): (&TopicIdPartition, &RemoteSegment),
        file: &dyn UploadSource,
        indexes: &[u8],
        manifest: &Manifest,
    ) -> Result<(), RemoteStorageError> {
        let key = |suffix| object_key(&self.settings.prefix, tp, segment, suffix);
        let stored = self.fetch_manifest(tp, segment).await?;
        let is_same = (&stored.indexes, &stored.encryption)
            == (&manifest.indexes, &manifest.encryption)
            && stored.chunks.file_bytes == manifest.chunks.file_bytes;
        ensure_same(&key(layout::MANIFEST_SUFFIX), is_same)?;
        let stored_indexes = self
            .fetch_range(&key(layout::INDEXES_SUFFIX), 0..indexes.len() as u64)
            .await?;
        ensure_same(&key(layout::INDEXES_SUFFIX), *stored_indexes == *indexes)?;
        let count = stored.chunks.chunk_count();
        for at in BTreeSet::from([0, count.saturating_sub(1)])
            .into_iter()
            .filter(|at| *at < count)
        {
            let original = stored.chunks.original_range(at);
            let len = usize::try_from(original.end - original.start).unwrap_or(usize::MAX);
            let range = stored.chunks.stored_range(at);
            let mut chunk = self
                .fetch_part((tp, segment), &stored, layout::LOG_SUFFIX, range)
                .await?;
            if stored.is_compressed {
                let corrupt = |source| RemoteStorageError::Corrupt {
                    key: key(layout::LOG_SUFFIX),
                    source,
                };
                chunk = layout::open_chunk(&chunk, len).map_err(corrupt)?.into();
            }
            ensure_same(
                &key(layout::LOG_SUFFIX),
                chunk == read_exact_at(file, original.start, len)?,
            )?;
        }
        Ok(())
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
