//! The chunks of a `.log` object. Each is compressed and encrypted separately, so that readers fetch only what they
//! need.

use super::ObjectDecodeError;
use std::ops::Range;

/// The chunk index: maps positions in the segment file to positions in the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkIndex {
    /// Original size of each chunk except the last, in bytes.
    pub chunk_bytes: u64,
    /// Size of the segment file in bytes.
    pub file_bytes: u64,
    pub(super) stored: StoredChunkSizes,
}

/// The stored sizes of the chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StoredChunkSizes {
    /// All chunks except the last have the same size.
    Fixed {
        /// Stored size of each chunk except the last.
        chunk_bytes: u64,
        /// Stored size of the last chunk.
        last_chunk_bytes: u64,
    },
    /// Chunk sizes vary because of compression. Holds each chunk's end position in the object.
    Variable(Vec<u64>),
}

impl ChunkIndex {
    /// Creates the chunk index for an uncompressed segment. `added` is the number of bytes that encryption adds to each
    /// chunk.
    #[must_use]
    pub fn fixed_size(chunk_bytes: u64, file_bytes: u64, added: u64) -> ChunkIndex {
        let last_chunk_bytes = last_chunk_size(chunk_bytes, file_bytes) + added;
        ChunkIndex {
            chunk_bytes,
            file_bytes,
            stored: StoredChunkSizes::Fixed {
                chunk_bytes: chunk_bytes + added,
                last_chunk_bytes,
            },
        }
    }

    /// Creates the index of chunks that were compressed to these sizes.
    #[must_use]
    pub fn variable_size(chunk_bytes: u64, file_bytes: u64, sizes: &[u32]) -> ChunkIndex {
        let ends = sizes.iter().scan(0, |end, size| {
            *end += u64::from(*size);
            Some(*end)
        });
        ChunkIndex {
            chunk_bytes,
            file_bytes,
            stored: StoredChunkSizes::Variable(ends.collect()),
        }
    }

    /// Returns the number of chunks.
    #[must_use]
    pub fn chunk_count(&self) -> u64 {
        self.file_bytes.div_ceil(self.chunk_bytes)
    }

    /// Returns the chunk that contains a position in the segment file.
    #[must_use]
    pub fn chunk_at(&self, position: u64) -> u64 {
        position / self.chunk_bytes
    }

    /// Returns a chunk's byte range in the segment file.
    #[must_use]
    pub fn original_range(&self, chunk: u64) -> Range<u64> {
        let start = chunk.saturating_mul(self.chunk_bytes).min(self.file_bytes);
        start..start.saturating_add(self.chunk_bytes).min(self.file_bytes)
    }

    /// Returns a chunk's byte range in the object.
    #[must_use]
    pub fn stored_range(&self, chunk: u64) -> Range<u64> {
        match &self.stored {
            StoredChunkSizes::Fixed {
                chunk_bytes,
                last_chunk_bytes,
            } => {
                let is_last = chunk + 1 == self.chunk_count();
                let len = if is_last {
                    *last_chunk_bytes
                } else {
                    *chunk_bytes
                };

                let start = chunk.saturating_mul(*chunk_bytes);
                start..start + len
            }
            StoredChunkSizes::Variable(ends) => {
                let index = usize::try_from(chunk).unwrap_or(usize::MAX);

                let start = if index == 0 { 0 } else { ends[index - 1] };
                let end = ends.get(index).copied().unwrap_or(0);
                start..end
            }
        }
    }
}

/// Returns the original size of a file's last chunk.
pub(super) fn last_chunk_size(chunk_bytes: u64, file_bytes: u64) -> u64 {
    match file_bytes % chunk_bytes {
        0 if file_bytes > 0 => chunk_bytes,
        rest => rest,
    }
}

/// Compresses a chunk. The frame header includes the uncompressed size, because Aiven's tiered storage plugin requires
/// it.
///
/// # Errors
///
/// Fails if the codec cannot allocate memory.
pub fn compress_chunk(plain: &[u8]) -> Result<Vec<u8>, ObjectDecodeError> {
    zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL)
        .map_err(|error| ObjectDecodeError::Chunk(error.to_string()))
}

/// Decompresses a chunk of `len` original bytes.
///
/// # Errors
///
/// Fails if the chunk is corrupt or decompresses to a different size.
pub fn open_chunk(stored: &[u8], len: usize) -> Result<Vec<u8>, ObjectDecodeError> {
    let plain = zstd::bulk::decompress(stored, len)
        .map_err(|error| ObjectDecodeError::Chunk(error.to_string()))?;

    if plain.len() != len {
        return Err(ObjectDecodeError::Chunk(format!(
            "decompressed to {} bytes, expected {len}",
            plain.len()
        )));
    }
    Ok(plain)
}
