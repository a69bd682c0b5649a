//! LZ4 frames as Kafka writes and reads them: version 1, independent blocks, no dictionary, a single frame (KIP-57).
//!
//! The framing is implemented here rather than by a library for two reasons: the broker must reject what consumers
//! cannot read, such as dependent blocks, and the block buffers are reused.

use super::blocks::{BlockSplitter, copy_prefix};
use super::codec::CompressError;
use twox_hash::XxHash32;

/// Kafka's default LZ4 compression level, which selects the fast compressor. All other levels select the
/// high-compression compressor, which searches harder for matches as the level increases, up to level 12.
pub(super) const LEVEL_DEFAULT: i32 = 9;
const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// The LZ4 frame header. It consists of the magic number, the flags (version 1, independent blocks), the block size (64
/// KiB) and a checksum. The checksum is the second byte of the xxHash32 of the flags and block size.
const FRAME_HEADER: [u8; 7] = [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82];
const BLOCK_BYTES: usize = 64 * 1024;
const UNCOMPRESSED_BLOCK_FLAG: u32 = 0x8000_0000;
/// The block size field that ends a frame.
const END_MARK: u32 = 0;
const FIXED_FLAGS_MASK: u8 = 0b1110_0011;
const REQUIRED_FLAGS: u8 = 0b0110_0000;
const FLAG_BLOCK_CHECKSUM: u8 = 0b0001_0000;
const FLAG_CONTENT_SIZE: u8 = 0b0000_1000;
const FLAG_CONTENT_CHECKSUM: u8 = 0b0000_0100;
const CORRUPT_LZ4_ERROR: CompressError = CompressError::Corrupt("lz4");

pub(crate) struct Writer<'a> {
    level: i32,
    blocks: BlockSplitter<'a>,
    compressed: &'a mut Vec<u8>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        level: i32,
        block: &'a mut Vec<u8>,
        compressed: &'a mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Self {
        out.extend_from_slice(&FRAME_HEADER);

        let max_compressed_bytes = lz4_flex::block::get_maximum_output_size(BLOCK_BYTES);
        compressed.resize(compressed.len().max(max_compressed_bytes), 0);

        Self {
            level,
            blocks: BlockSplitter::new(BLOCK_BYTES, block),
            compressed,
        }
    }

    pub(super) fn write(&mut self, input: &[u8], out: &mut Vec<u8>) {
        self.blocks.write(input, |block| {
            put_block(self.level, block, self.compressed, out)
        });
    }

    pub(super) fn finish(self, out: &mut Vec<u8>) {
        self.blocks
            .finish(|block| put_block(self.level, block, self.compressed, out));
        out.extend_from_slice(&END_MARK.to_le_bytes());
    }
}

fn put_block(level: i32, block: &[u8], compressed: &mut [u8], out: &mut Vec<u8>) {
    let compressed_len = if level == LEVEL_DEFAULT {
        lz4_flex::block::compress_into(block, compressed).ok()
    } else {
        let mode = ::lz4::block::CompressionMode::HIGHCOMPRESSION(level);
        ::lz4::block::compress_to_buffer(block, Some(mode), false, compressed).ok()
    };

    // Store the block uncompressed if it does not shrink or the compressor runs out of buffer space.
    let (size_field, bytes) = match compressed_len {
        Some(len) if len < block.len() => (len as u32, &compressed[..len]),
        _ => (block.len() as u32 | UNCOMPRESSED_BLOCK_FLAG, block),
    };

    out.extend_from_slice(&size_field.to_le_bytes());
    out.extend_from_slice(bytes);
}

pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    flags: u8,
    block_max: usize,
    block: &'a mut Vec<u8>,
    /// The unread bytes of the current block, if it is stored uncompressed. A compressed block is read from
    /// `block[start..end]` instead.
    stored: &'a [u8],
    start: usize,
    end: usize,
    finished: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(input: &'a [u8], block: &'a mut Vec<u8>) -> Result<Self, CompressError> {
        let FrameHeader {
            flags,
            block_max,
            rest,
        } = parse_frame_header(input).ok_or(CORRUPT_LZ4_ERROR)?;

        Ok(Self {
            rest,
            flags,
            block_max,
            block,
            stored: &[],
            start: 0,
            end: 0,
            finished: false,
        })
    }

    /// Copies decompressed bytes to `out` and returns their number, which is 0 at the end of the frame. The current
    /// block is either `stored` without compression, or decompressed in `block[start..end]`.
    pub(super) fn read(&mut self, out: &mut [u8]) -> Result<usize, CompressError> {
        loop {
            if !self.stored.is_empty() {
                return Ok(copy_prefix(&mut self.stored, out));
            }

            if self.start < self.end {
                let copied_bytes = copy_prefix(&mut &self.block[self.start..self.end], out);
                self.start += copied_bytes;
                return Ok(copied_bytes);
            }

            if self.finished {
                return if self.rest.is_empty() {
                    Ok(0)
                } else {
                    Err(CORRUPT_LZ4_ERROR)
                };
            }

            self.next_block().ok_or(CORRUPT_LZ4_ERROR)?;
        }
    }

    /// Makes the next block available to [`Reader::read`], or finishes the frame. Returns `None` if it is corrupt.
    fn next_block(&mut self) -> Option<()> {
        let size_field = u32::from_le_bytes(*self.take_chunk()?);
        if size_field == END_MARK {
            if self.flags & FLAG_CONTENT_CHECKSUM != 0 {
                // Skip the frame's content checksum without verifying it, as Kafka does, because the batch has its own
                // CRC.
                let _content_checksum: &[u8; 4] = self.take_chunk()?;
            }
            self.finished = true;
            return Some(());
        }

        let len = (size_field & !UNCOMPRESSED_BLOCK_FLAG) as usize;
        if len > self.block_max {
            return None;
        }
        let (bytes, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;

        if self.flags & FLAG_BLOCK_CHECKSUM != 0 {
            let stored_checksum = u32::from_le_bytes(*self.take_chunk()?);
            if stored_checksum != XxHash32::oneshot(0, bytes) {
                return None;
            }
        }

        if size_field & UNCOMPRESSED_BLOCK_FLAG != 0 {
            self.stored = bytes;
            return Some(());
        }

        self.decompress_block(bytes)
    }

    fn decompress_block(&mut self, bytes: &[u8]) -> Option<()> {
        // Limit the allocation by the bytes actually received instead of trusting the declared block size. One byte of
        // LZ4 data expands to at most 255 bytes.
        let max_expanded_bytes = bytes.len().saturating_mul(255).saturating_add(64);
        let capacity = self.block_max.min(max_expanded_bytes);
        if self.block.len() < capacity {
            self.block.resize(capacity, 0);
        }

        self.end = lz4_flex::block::decompress_into(bytes, &mut self.block[..capacity]).ok()?;
        self.start = 0;
        Some(())
    }

    fn take_chunk<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        let (chunk, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(chunk)
    }
}

/// Recomputes the header checksum of a frame. In message format v0, Kafka computed it over the wrong bytes (KIP-57).
pub(crate) fn fix_legacy_lz4_header(frame: &mut [u8]) {
    let Some(descriptor) = frame.get_mut(MAGIC.len()..) else {
        return;
    };

    let len = descriptor_len(descriptor.first().copied().unwrap_or_default());
    if let Some((described, [checksum, ..])) = descriptor.split_at_mut_checked(len) {
        *checksum = header_checksum(described);
    }
}

/// Returns the number of bytes between the magic number and the header checksum.
fn descriptor_len(flags: u8) -> usize {
    if flags & FLAG_CONTENT_SIZE != 0 {
        10
    } else {
        2
    }
}

fn header_checksum(descriptor: &[u8]) -> u8 {
    (XxHash32::oneshot(0, descriptor) >> 8) as u8
}

struct FrameHeader<'a> {
    flags: u8,
    /// The maximum size of a block in bytes.
    block_max: usize,
    /// The input after the header.
    rest: &'a [u8],
}

/// Parses the magic number and the frame descriptor. Returns `None` if they are invalid or unsupported.
fn parse_frame_header(input: &[u8]) -> Option<FrameHeader<'_>> {
    let descriptor = input.strip_prefix(&MAGIC)?;
    let (&[flags, block], _) = descriptor.split_first_chunk::<2>()?;
    if flags & FIXED_FLAGS_MASK != REQUIRED_FLAGS {
        return None;
    }

    let block_max = match block {
        0x40 => 64 * 1024,
        0x50 => 256 * 1024,
        0x60 => 1024 * 1024,
        0x70 => 4 * 1024 * 1024,
        _ => return None,
    };

    let (described, rest) = descriptor.split_at_checked(descriptor_len(flags))?;
    let (&stored_checksum, rest) = rest.split_first()?;
    if stored_checksum != header_checksum(described) {
        return None;
    }

    Some(FrameHeader {
        flags,
        block_max,
        rest,
    })
}
