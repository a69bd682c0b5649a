//! A common reader and writer for all codecs, and the contexts that they reuse across batches.

use super::blocks::{CHUNK_BYTES, copy_prefix};
use super::codec::{Codec, CompressError, Compression};
#[cfg(feature = "gzip")]
use super::gzip;
#[cfg(feature = "lz4")]
use super::lz4;
#[cfg(feature = "snappy")]
use super::xerial;
#[cfg(feature = "zstd")]
use super::zstandard;
use std::fmt;
use std::marker::PhantomData;

/// The maximum size of a buffer that is kept for reuse. Larger buffers are freed after the batch, so that one unusually
/// large batch does not hold memory permanently.
const MAX_RETAINED_BYTES: usize = 4 * 1024 * 1024;
/// The maximum size of a zstd context that is kept for reuse. Compression levels up to 19 use windows of up to 8 MiB.
const MAX_RETAINED_ZSTD_BYTES: usize = 10 * 1024 * 1024;

/// Codec contexts and buffers that are reused across batches. Keep one per thread: creating them costs more than
/// processing most batches.
#[derive(Default)]
pub struct CompressionScratch {
    pub(crate) contexts: CodecContexts,
    /// The codec contexts that compress the output when a batch is recompressed. The main contexts cannot be used for
    /// this, because they are decompressing the input at the same time.
    pub(crate) target: CodecContexts,
    pub(crate) window: Vec<u8>,
    pub(crate) records: Vec<u8>,
    /// Bytes decompressed by validation since the last `take_decompressed_byte_count` call.
    pub(crate) decompressed_byte_count: usize,
}

impl fmt::Debug for CompressionScratch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompressionScratch").finish_non_exhaustive()
    }
}

impl CompressionScratch {
    /// Returns the number of bytes that [`validate`](crate::validate()) has decompressed, and resets the count to zero.
    /// The count includes batches that were rejected, and serves as a measure of the cost of validation.
    pub fn take_decompressed_byte_count(&mut self) -> usize {
        std::mem::take(&mut self.decompressed_byte_count)
    }

    /// Compresses `input` and appends the result to `out`.
    ///
    /// # Panics
    ///
    /// Panics if the codec is not [available](Codec::is_available).
    pub fn compress(&mut self, compression: Compression, input: &[u8], out: &mut Vec<u8>) {
        let mut writer = self.contexts.writer(compression, Some(input.len()), out);
        writer.write(input, out);
        writer.finish(out);
        self.trim();
    }

    /// Decompresses `input` and appends at most `bytes_max` bytes to `out`.
    ///
    /// # Errors
    ///
    /// Fails if the input is corrupt or decompresses to more than `bytes_max` bytes.
    pub fn decompress(
        &mut self,
        codec: Codec,
        input: &[u8],
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), CompressError> {
        let result = self
            .contexts
            .reader(codec, input, bytes_max)
            .and_then(|source| read_to_end(source, bytes_max, out));
        self.trim();
        result
    }

    /// Returns the bytes held by the buffers and zstd contexts.
    #[cfg(test)]
    pub(crate) fn retained_bytes(&self) -> usize {
        let contexts = self.contexts.retained_bytes() + self.target.retained_bytes();
        contexts + self.window.capacity() + self.records.capacity()
    }

    /// Frees any buffer or codec context that has grown too large to keep, which happens after an unusually large
    /// batch.
    pub(crate) fn trim(&mut self) {
        self.contexts.trim();
        self.target.trim();
        for buffer in [&mut self.window, &mut self.records] {
            if buffer.capacity() > MAX_RETAINED_BYTES {
                *buffer = Vec::new();
            }
        }
    }
}

/// Appends everything from `source` to `out`. Fails once that exceeds `bytes_max`.
fn read_to_end(
    mut source: Reader<'_>,
    bytes_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), CompressError> {
    let start = out.len();
    let mut chunk_bytes = CHUNK_BYTES;

    loop {
        let read_bytes = read_chunk(&mut source, chunk_bytes, out)?;
        if read_bytes == 0 {
            return Ok(());
        }

        let total_bytes = out.len() - start;
        if total_bytes > bytes_max {
            return Err(CompressError::TooLarge(bytes_max));
        }

        // The chunk size grows with the output, so small batches stay cheap and large ones need few iterations.
        chunk_bytes = total_bytes.clamp(CHUNK_BYTES, 16 * CHUNK_BYTES);
    }
}

/// Appends up to `chunk_bytes` bytes from `source` to `out`, and returns their number. An error appends nothing.
fn read_chunk(
    source: &mut Reader<'_>,
    chunk_bytes: usize,
    out: &mut Vec<u8>,
) -> Result<usize, CompressError> {
    let end = out.len();
    out.resize(end + chunk_bytes, 0);
    let result = source.read(&mut out[end..]);
    out.truncate(end + result.unwrap_or(0));
    result
}

/// Contexts for all codecs, created on first use.
#[derive(Default)]
pub(crate) struct CodecContexts {
    /// A block before compression or after decompression.
    block: Vec<u8>,
    /// A block after compression.
    compressed_block: Vec<u8>,
    #[cfg(feature = "gzip")]
    gzip: gzip::GzipContexts,
    #[cfg(feature = "snappy")]
    snappy: Option<Box<snap::raw::Encoder>>,
    #[cfg(feature = "zstd")]
    zstd: zstandard::ZstdContexts,
}

impl CodecContexts {
    /// Returns a reader that decompresses `input`. If a single compressed block declares a decompressed size above
    /// `bytes_max`, it is rejected before memory is allocated for it. The reader does not limit the total decompressed
    /// size, so the caller must.
    pub(crate) fn reader<'a>(
        &'a mut self,
        codec: Codec,
        input: &'a [u8],
        bytes_max: usize,
    ) -> Result<Reader<'a>, CompressError> {
        Ok(match codec {
            Codec::None => Reader::None(input),
            #[cfg(feature = "gzip")]
            Codec::Gzip => Reader::Gzip(self.gzip.reader(input)),
            #[cfg(feature = "snappy")]
            Codec::Snappy => {
                Reader::Snappy(xerial::Reader::new(input, bytes_max, &mut self.block)?)
            }
            #[cfg(feature = "lz4")]
            Codec::Lz4 => Reader::Lz4(lz4::Reader::new(input, &mut self.block)?),
            #[cfg(feature = "zstd")]
            Codec::Zstd => Reader::Zstd(self.zstd.reader(input)?),
            #[allow(unreachable_patterns, reason = "reachable without some Cargo features")]
            _ => return Err(CompressError::Unavailable(codec.name())),
        })
    }

    /// Returns a compressing writer and immediately writes the stream header to `out`. If `size` is given, it must be
    /// the exact number of uncompressed bytes that will be written. The codec must be [available](Codec::is_available).
    #[cfg_attr(
        not(any(feature = "gzip", feature = "lz4", feature = "snappy")),
        expect(clippy::ptr_arg, reason = "only these codecs append a header")
    )]
    pub(crate) fn writer(
        &mut self,
        compression: Compression,
        size: Option<usize>,
        out: &mut Vec<u8>,
    ) -> Writer<'_> {
        match compression.codec {
            Codec::None => Writer::None(PhantomData),
            #[cfg(feature = "gzip")]
            Codec::Gzip => {
                let level = compression.level_or(gzip::LEVEL_DEFAULT);
                Writer::Gzip(self.gzip.writer(level, out))
            }
            #[cfg(feature = "snappy")]
            Codec::Snappy => {
                let encoder = self
                    .snappy
                    .get_or_insert_with(|| Box::new(snap::raw::Encoder::new()));
                Writer::Snappy(xerial::Writer::new(
                    encoder,
                    &mut self.block,
                    &mut self.compressed_block,
                    out,
                ))
            }
            #[cfg(feature = "lz4")]
            Codec::Lz4 => {
                let level = compression.level_or(lz4::LEVEL_DEFAULT);
                Writer::Lz4(lz4::Writer::new(
                    level,
                    &mut self.block,
                    &mut self.compressed_block,
                    out,
                ))
            }
            #[cfg(feature = "zstd")]
            Codec::Zstd => {
                let level = compression.level_or(zstandard::LEVEL_DEFAULT);
                Writer::Zstd(self.zstd.writer(level, size))
            }
            #[allow(unreachable_patterns, reason = "reachable without some Cargo features")]
            codec => panic!("{}", CompressError::Unavailable(codec.name())),
        }
    }

    #[cfg(test)]
    fn retained_bytes(&self) -> usize {
        self.block.capacity() + self.compressed_block.capacity() + self.zstd.allocated_bytes()
    }

    fn trim(&mut self) {
        for buffer in [&mut self.block, &mut self.compressed_block] {
            if buffer.capacity() > MAX_RETAINED_BYTES {
                *buffer = Vec::new();
            }
        }
        #[cfg(feature = "zstd")]
        self.zstd.trim(MAX_RETAINED_ZSTD_BYTES);
    }
}

/// A stream of decompressed bytes.
pub(crate) enum Reader<'a> {
    None(&'a [u8]),
    #[cfg(feature = "gzip")]
    Gzip(gzip::Reader<'a>),
    #[cfg(feature = "snappy")]
    Snappy(xerial::Reader<'a>),
    #[cfg(feature = "lz4")]
    Lz4(lz4::Reader<'a>),
    #[cfg(feature = "zstd")]
    Zstd(zstandard::Reader<'a>),
}

impl Reader<'_> {
    /// Reads into `out`, which must not be empty. Returns 0 at the end of a well-formed stream.
    pub(crate) fn read(&mut self, out: &mut [u8]) -> Result<usize, CompressError> {
        match self {
            Reader::None(input) => Ok(copy_prefix(input, out)),
            #[cfg(feature = "gzip")]
            Reader::Gzip(reader) => reader.read(out),
            #[cfg(feature = "snappy")]
            Reader::Snappy(reader) => reader.read(out),
            #[cfg(feature = "lz4")]
            Reader::Lz4(reader) => reader.read(out),
            #[cfg(feature = "zstd")]
            Reader::Zstd(reader) => reader.read(out),
        }
    }
}

/// A compressing writer. Every call must be given the same output buffer.
pub(crate) enum Writer<'a> {
    None(PhantomData<&'a ()>),
    #[cfg(feature = "gzip")]
    Gzip(gzip::Writer<'a>),
    #[cfg(feature = "snappy")]
    Snappy(xerial::Writer<'a>),
    #[cfg(feature = "lz4")]
    Lz4(lz4::Writer<'a>),
    #[cfg(feature = "zstd")]
    Zstd(zstandard::Writer<'a>),
}

impl Writer<'_> {
    pub(crate) fn write(&mut self, input: &[u8], out: &mut Vec<u8>) {
        match self {
            Writer::None(_) => out.extend_from_slice(input),
            #[cfg(feature = "gzip")]
            Writer::Gzip(writer) => writer.write(input, out),
            #[cfg(feature = "snappy")]
            Writer::Snappy(writer) => writer.write(input, out),
            #[cfg(feature = "lz4")]
            Writer::Lz4(writer) => writer.write(input, out),
            #[cfg(feature = "zstd")]
            Writer::Zstd(writer) => writer.write(input, out),
        }
    }

    #[cfg_attr(
        not(any(
            feature = "gzip",
            feature = "lz4",
            feature = "snappy",
            feature = "zstd"
        )),
        expect(clippy::ptr_arg, reason = "only the codecs append to the output")
    )]
    pub(crate) fn finish(self, out: &mut Vec<u8>) {
        match self {
            Writer::None(_) => {}
            #[cfg(feature = "gzip")]
            Writer::Gzip(writer) => writer.finish(out),
            #[cfg(feature = "snappy")]
            Writer::Snappy(writer) => writer.finish(out),
            #[cfg(feature = "lz4")]
            Writer::Lz4(writer) => writer.finish(out),
            #[cfg(feature = "zstd")]
            Writer::Zstd(writer) => writer.finish(out),
        }
    }
}
