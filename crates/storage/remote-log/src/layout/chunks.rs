//! The chunks of a `.log` object: each is packed by itself, so that a reader fetches no more than it needs.

use super::BadObject;
use std::ops::Range;

/// Where the chunks of a segment lie, before and after they were packed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunks {
    /// Bytes of the segment file in each chunk but the last.
    pub chunk_bytes: u64,
    /// Bytes of the segment file.
    pub file_bytes: u64,
    pub(super) stored: Stored,
}

/// The sizes of the chunks in the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    /// All of one size, but the last.
    Even {
        /// Of each chunk but the last.
        full: u64,
        /// Of the last.
        last: u64,
    },
    /// Each of its own, as compression leaves them: where each ends in the object.
    Ends(Vec<u64>),
}

impl Chunks {
    /// Chunks that are stored as they are, or with `added` bytes each, as encryption leaves them.
    #[must_use]
    pub fn even(chunk_bytes: u64, file_bytes: u64, added: u64) -> Chunks {
        let last = last_of(chunk_bytes, file_bytes) + added;
        Chunks { chunk_bytes, file_bytes, stored: Stored::Even { full: chunk_bytes + added, last } }
    }

    /// Chunks that were compressed to these sizes.
    #[must_use]
    pub fn packed(chunk_bytes: u64, file_bytes: u64, sizes: &[u32]) -> Chunks {
        let ends = sizes.iter().scan(0, |end, size| {
            *end += u64::from(*size);
            Some(*end)
        });
        Chunks { chunk_bytes, file_bytes, stored: Stored::Ends(ends.collect()) }
    }

    /// How many there are.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.file_bytes.div_ceil(self.chunk_bytes)
    }

    /// The chunk that holds a position of the segment file.
    #[must_use]
    pub fn at(&self, position: u64) -> u64 {
        position / self.chunk_bytes
    }

    /// The part of the segment file that a chunk holds.
    #[must_use]
    pub fn part(&self, chunk: u64) -> Range<u64> {
        let start = chunk.saturating_mul(self.chunk_bytes).min(self.file_bytes);
        start..start.saturating_add(self.chunk_bytes).min(self.file_bytes)
    }

    /// Where a chunk lies in the object.
    #[must_use]
    pub fn stored(&self, chunk: u64) -> Range<u64> {
        match &self.stored {
            Stored::Even { full, last } => {
                let start = chunk.saturating_mul(*full);
                start..start + if chunk + 1 == self.count() { *last } else { *full }
            }
            Stored::Ends(ends) => {
                let at = usize::try_from(chunk).unwrap_or(usize::MAX);
                let end = ends.get(at).copied().unwrap_or(0);
                at.checked_sub(1).map_or(0, |before| ends[before])..end
            }
        }
    }
}

/// Bytes of a file that its last chunk holds.
pub(super) fn last_of(chunk_bytes: u64, file_bytes: u64) -> u64 {
    match file_bytes % chunk_bytes {
        0 if file_bytes > 0 => chunk_bytes,
        rest => rest,
    }
}

/// Compresses a chunk. The plug-in needs the length that it unpacks to, which the frame's header holds.
///
/// # Errors
/// When the codec has no memory.
pub fn seal_chunk(plain: &[u8]) -> Result<Vec<u8>, BadObject> {
    zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL).map_err(|error| BadObject::Chunk(error.to_string()))
}

/// Unpacks a chunk to `len` bytes.
///
/// # Errors
/// When it is damaged, or holds another number of bytes.
pub fn open_chunk(stored: &[u8], len: usize) -> Result<Vec<u8>, BadObject> {
    let plain = zstd::bulk::decompress(stored, len).map_err(|error| BadObject::Chunk(error.to_string()))?;
    if plain.len() != len {
        return Err(BadObject::Chunk(format!("decompressed to {} bytes, expected {len}", plain.len())));
    }
    Ok(plain)
}
