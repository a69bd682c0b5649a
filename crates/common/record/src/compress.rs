//! Record batch compression: gzip, Snappy with xerial framing, LZ4 frames and zstd.
//!
//! Decompression is always streamed and bounded. Sizes declared in a batch are never trusted: memory use grows only
//! with the bytes actually received. Each codec's format is implemented in its own module.
#![cfg_attr(
    not(all(
        feature = "gzip",
        feature = "lz4",
        feature = "snappy",
        feature = "zstd"
    )),
    allow(
        dead_code,
        unused_variables,
        reason = "the codecs share helpers and parameters"
    )
)]

mod blocks;
mod codec;
#[cfg(feature = "gzip")]
mod gzip;
#[cfg(feature = "lz4")]
mod lz4;
mod stream;
#[cfg(feature = "snappy")]
mod xerial;
#[cfg(feature = "zstd")]
mod zstandard;

pub use codec::{Codec, CompressError, Compression};
#[cfg(feature = "lz4")]
pub(crate) use lz4::fix_legacy_lz4_header;
pub use stream::CompressionScratch;
pub(crate) use stream::Reader;

/// The maximum total decompressed size of a batch's records, in bytes. It equals the largest buffer that a Java
/// consumer can address. The limit bounds CPU time rather than memory, because validation does not keep the
/// decompressed records.
pub const MAX_DECOMPRESSED_BATCH_BYTES: usize = i32::MAX as usize;

/// Compresses `input` and appends the result to `out`. For repeated calls, keep a [`CompressionScratch`] and use
/// [`CompressionScratch::compress`].
pub fn compress(compression: Compression, input: &[u8], out: &mut Vec<u8>) {
    CompressionScratch::default().compress(compression, input, out);
}

/// Decompresses `input` and appends at most `bytes_max` bytes to `out`. For repeated calls, keep a
/// [`CompressionScratch`] and use [`CompressionScratch::decompress`].
///
/// # Errors
///
/// Fails if the input is corrupt or decompresses to more than `bytes_max` bytes.
pub fn decompress(
    codec: Codec,
    input: &[u8],
    bytes_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), CompressError> {
    CompressionScratch::default().decompress(codec, input, bytes_max, out)
}

#[cfg(test)]
mod tests;
