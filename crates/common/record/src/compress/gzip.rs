//! gzip (RFC 1952) header and trailer handling around raw deflate data. This is implemented here rather than by a
//! library so that the decompression context (40 KiB) and the compression context (260 KiB) can be reused across
//! batches.

use super::blocks::CHUNK_BYTES;
use super::codec::CompressError;
use crc_fast::{CrcAlgorithm, Digest};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

pub(super) const LEVEL_DEFAULT: i32 = 6;
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
const FLAG_HEADER_CRC: u8 = 0x02;
const FLAG_EXTRA: u8 = 0x04;
const FLAG_NAME: u8 = 0x08;
const FLAG_COMMENT: u8 = 0x10;
const FLAGS_RESERVED: u8 = 0xe0;

#[derive(Default)]
pub(super) struct GzipContexts {
    decompressor: Option<Decompress>,
    compressor: Option<(i32, Compress)>,
    checksum: MemberChecksum,
}

impl GzipContexts {
    pub(super) fn reader<'a>(&'a mut self, input: &'a [u8]) -> Reader<'a> {
        let decompressor = self
            .decompressor
            .get_or_insert_with(|| Decompress::new(false));
        Reader {
            rest: input,
            decompressor,
            checksum: &mut self.checksum,
            in_member: false,
            members: 0,
        }
    }

    /// Writes the gzip header to `out`, and returns a writer for the rest. The compressor is reused if its level is the
    /// same.
    pub(super) fn writer(&mut self, level: i32, out: &mut Vec<u8>) -> Writer<'_> {
        out.extend_from_slice(&GZIP_HEADER);

        if let Some((cached_level, _)) = &self.compressor
            && *cached_level != level
        {
            self.compressor = None;
        }
        let (_, compressor) = self.compressor.get_or_insert_with(|| {
            let level = Compression::new(u32::try_from(level).unwrap_or(LEVEL_DEFAULT as u32));
            (level.level() as i32, Compress::new(level, false))
        });

        compressor.reset();
        self.checksum = MemberChecksum::default();
        Writer {
            compressor,
            checksum: &mut self.checksum,
        }
    }
}

/// The checksum and size in a gzip member's trailer.
struct MemberChecksum {
    crc: Digest,
    size: u32,
}

impl Default for MemberChecksum {
    fn default() -> Self {
        Self {
            crc: Digest::new(CrcAlgorithm::Crc32IsoHdlc),
            size: 0,
        }
    }
}

impl MemberChecksum {
    fn add(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.size = self.size.wrapping_add(bytes.len() as u32);
    }

    fn trailer(&self) -> [u8; 8] {
        let crc = (self.crc.finalize() as u32).to_le_bytes();
        let size = self.size.to_le_bytes();
        [
            crc[0], crc[1], crc[2], crc[3], size[0], size[1], size[2], size[3],
        ]
    }
}

/// Reads concatenated gzip members and verifies each against its trailer.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    decompressor: &'a mut Decompress,
    checksum: &'a mut MemberChecksum,
    in_member: bool,
    members: u32,
}

const CORRUPT_GZIP_ERROR: CompressError = CompressError::Corrupt("gzip");

impl Reader<'_> {
    /// Decompresses into `out` and returns the number of bytes written, which is 0 only after the last member.
    pub(super) fn read(&mut self, out: &mut [u8]) -> Result<usize, CompressError> {
        loop {
            if !self.in_member {
                if self.rest.is_empty() && self.members > 0 {
                    return Ok(0);
                }
                self.start_member()?;
            }

            let (status, read, written) = self.inflate(out)?;

            if status == Status::StreamEnd {
                self.finish_member()?;
            } else if read == 0 && written == 0 {
                // The input ends inside a member.
                return Err(CORRUPT_GZIP_ERROR);
            }

            if written > 0 {
                return Ok(written);
            }
        }
    }

    /// Decompresses once into `out`, and adds the output to the member's checksum. Returns the status, and the numbers
    /// of bytes that were read and written.
    fn inflate(&mut self, out: &mut [u8]) -> Result<(Status, usize, usize), CompressError> {
        let read_before = self.decompressor.total_in();
        let written_before = self.decompressor.total_out();
        let status = self
            .decompressor
            .decompress(self.rest, out, FlushDecompress::None)
            .map_err(|_| CORRUPT_GZIP_ERROR)?;
        let read = (self.decompressor.total_in() - read_before) as usize;
        let written = (self.decompressor.total_out() - written_before) as usize;

        self.rest = &self.rest[read..];
        self.checksum.add(&out[..written]);
        Ok((status, read, written))
    }

    fn start_member(&mut self) -> Result<(), CompressError> {
        self.rest = skip_header(self.rest).ok_or(CORRUPT_GZIP_ERROR)?;
        self.decompressor.reset(false);
        *self.checksum = MemberChecksum::default();
        self.in_member = true;
        Ok(())
    }

    /// Verifies and consumes the member's trailer.
    fn finish_member(&mut self) -> Result<(), CompressError> {
        let (trailer, rest) = self
            .rest
            .split_first_chunk::<8>()
            .ok_or(CORRUPT_GZIP_ERROR)?;
        if *trailer != self.checksum.trailer() {
            return Err(CORRUPT_GZIP_ERROR);
        }

        self.rest = rest;
        self.in_member = false;
        self.members += 1;
        Ok(())
    }
}

/// Returns the bytes after a member's header, or `None` if the header is invalid or truncated.
fn skip_header(bytes: &[u8]) -> Option<&[u8]> {
    let (fixed, mut rest) = bytes.split_first_chunk::<10>()?;
    let flags = fixed[3];
    if fixed[..3] != GZIP_HEADER[..3] || flags & FLAGS_RESERVED != 0 {
        return None;
    }

    if flags & FLAG_EXTRA != 0 {
        let (len, after) = rest.split_first_chunk::<2>()?;
        rest = after.get(usize::from(u16::from_le_bytes(*len))..)?;
    }

    // The name and the comment are zero-terminated strings.
    for flag in [FLAG_NAME, FLAG_COMMENT] {
        if flags & flag != 0 {
            let end = rest.iter().position(|&byte| byte == 0)?;
            rest = &rest[end + 1..];
        }
    }

    if flags & FLAG_HEADER_CRC != 0 {
        rest.get(2..)
    } else {
        Some(rest)
    }
}

pub(crate) struct Writer<'a> {
    compressor: &'a mut Compress,
    checksum: &'a mut MemberChecksum,
}

impl Writer<'_> {
    pub(super) fn write(&mut self, input: &[u8], out: &mut Vec<u8>) {
        self.checksum.add(input);
        self.deflate_into(input, FlushCompress::None, out);
    }

    pub(super) fn finish(mut self, out: &mut Vec<u8>) {
        self.deflate_into(&[], FlushCompress::Finish, out);
        out.extend_from_slice(&self.checksum.trailer());
    }

    /// Compresses all of `input`, and grows `out` as needed. With `Finish`, also ends the stream.
    fn deflate_into(&mut self, mut input: &[u8], flush: FlushCompress, out: &mut Vec<u8>) {
        loop {
            out.reserve(CHUNK_BYTES.min(input.len() / 2 + 64));

            let before = self.compressor.total_in();
            let status = self
                .compressor
                .compress_vec(input, out, flush)
                .expect("deflate should accept any input");
            input = &input[(self.compressor.total_in() - before) as usize..];

            // A full output may mean that the compressor has more to write.
            let is_output_full = out.len() == out.capacity();
            let is_done = match flush {
                FlushCompress::Finish => status == Status::StreamEnd,
                _ => input.is_empty() && !is_output_full,
            };
            if is_done {
                return;
            }
        }
    }
}
