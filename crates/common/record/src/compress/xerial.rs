//! The framing that snappy-java adds to raw Snappy blocks: a 16-byte header, then blocks prefixed with an int32 length.
//! Frames may be concatenated.

use super::blocks::{BlockSplitter, copy_prefix};
use super::codec::CompressError;
use snap::raw::{Decoder, Encoder, decompress_len, max_compress_len};

const MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const HEADER: &[u8; 16] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// Uncompressed block size in bytes, matching the default of snappy-java and Kafka.
const BLOCK_BYTES: usize = 32 * 1024;
/// The maximum accepted ratio of a block's declared uncompressed size to its compressed size. Snappy cannot compress
/// better than about 21:1, so a block that exceeds this ratio is invalid. The limit keeps memory use proportional to
/// the bytes received.
const MAX_COMPRESSION_RATIO: usize = 32;
const CORRUPT_SNAPPY_ERROR: CompressError = CompressError::Corrupt("snappy");

pub(crate) struct Writer<'a> {
    encoder: &'a mut Encoder,
    blocks: BlockSplitter<'a>,
    compressed_block: &'a mut Vec<u8>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        encoder: &'a mut Encoder,
        block: &'a mut Vec<u8>,
        compressed_block: &'a mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Self {
        out.extend_from_slice(HEADER);
        compressed_block.resize(compressed_block.len().max(max_compress_len(BLOCK_BYTES)), 0);
        Self {
            encoder,
            blocks: BlockSplitter::new(BLOCK_BYTES, block),
            compressed_block,
        }
    }

    pub(super) fn write(&mut self, input: &[u8], out: &mut Vec<u8>) {
        self.blocks.write(input, |block| {
            put_block(self.encoder, block, self.compressed_block, out)
        });
    }

    pub(super) fn finish(self, out: &mut Vec<u8>) {
        self.blocks
            .finish(|block| put_block(self.encoder, block, self.compressed_block, out));
    }
}

fn put_block(encoder: &mut Encoder, block: &[u8], compressed: &mut [u8], out: &mut Vec<u8>) {
    let len = encoder
        .compress(block, compressed)
        .expect("the buffer should be large enough for any block");
    out.extend_from_slice(&(len as u32).to_be_bytes());
    out.extend_from_slice(&compressed[..len]);
}

/// A reader for framed or raw Snappy.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    bytes_max: usize,
    block: &'a mut Vec<u8>,
    block_start: usize,
    block_end: usize,
    decoder: Decoder,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        input: &'a [u8],
        bytes_max: usize,
        block: &'a mut Vec<u8>,
    ) -> Result<Self, CompressError> {
        let mut reader = Self {
            rest: &[],
            bytes_max,
            block,
            block_start: 0,
            block_end: 0,
            decoder: Decoder::new(),
        };

        if input.starts_with(MAGIC) {
            reader.rest = input.get(HEADER.len()..).ok_or(CORRUPT_SNAPPY_ERROR)?;
        } else {
            // Raw Snappy is a single block without framing.
            reader.decode(input)?;
        }

        Ok(reader)
    }

    /// Copies decompressed bytes to `out` and returns their number, which is 0 at the end of the input.
    pub(super) fn read(&mut self, out: &mut [u8]) -> Result<usize, CompressError> {
        while self.block_start == self.block_end {
            if self.rest.is_empty() {
                return Ok(0);
            }

            // Check for the start of a concatenated frame. This cannot be confused with a block, because the first four
            // bytes of the magic are not a valid block length.
            if self.rest.starts_with(MAGIC) {
                self.rest = self.rest.get(HEADER.len()..).ok_or(CORRUPT_SNAPPY_ERROR)?;
                continue;
            }

            let (len, rest) = self
                .rest
                .split_first_chunk::<4>()
                .ok_or(CORRUPT_SNAPPY_ERROR)?;
            let (compressed, rest) = rest
                .split_at_checked(u32::from_be_bytes(*len) as usize)
                .ok_or(CORRUPT_SNAPPY_ERROR)?;
            self.rest = rest;
            self.decode(compressed)?;
        }

        let copied_bytes = copy_prefix(&mut &self.block[self.block_start..self.block_end], out);
        self.block_start += copied_bytes;
        Ok(copied_bytes)
    }

    /// Decompresses one raw Snappy block into `self.block`.
    fn decode(&mut self, compressed: &[u8]) -> Result<(), CompressError> {
        let len = decompress_len(compressed).map_err(|_| CORRUPT_SNAPPY_ERROR)?;
        let max_plausible_len = compressed
            .len()
            .saturating_mul(MAX_COMPRESSION_RATIO)
            .saturating_add(64);
        if len > max_plausible_len {
            return Err(CORRUPT_SNAPPY_ERROR);
        }
        if len > self.bytes_max {
            return Err(CompressError::TooLarge(self.bytes_max));
        }

        if self.block.len() < len {
            self.block.resize(len, 0);
        }
        self.block_end = self
            .decoder
            .decompress(compressed, &mut self.block[..len])
            .map_err(|_| CORRUPT_SNAPPY_ERROR)?;
        self.block_start = 0;
        Ok(())
    }
}
