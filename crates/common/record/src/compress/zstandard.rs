//! Reads and writes zstd frames, including concatenated ones.

use super::blocks::CHUNK_BYTES;
use super::codec::CompressError;
use zstd::zstd_safe::{
    CCtx, CParameter, DCtx, DParameter, InBuffer, OutBuffer, ResetDirective, get_error_name,
};

pub(super) const LEVEL_DEFAULT: i32 = zstd::DEFAULT_COMPRESSION_LEVEL;
/// The base-2 logarithm of the maximum zstd window size. It equals the limit of Kafka's decoder, and is also the window
/// size that compression level 22 uses.
const WINDOW_LOG_MAX: u32 = 27;
const CORRUPT_ZSTD_ERROR: CompressError = CompressError::Corrupt("zstd");

#[derive(Default)]
pub(super) struct ZstdContexts {
    decompressor: Option<DCtx<'static>>,
    compressor: Option<CCtx<'static>>,
}

impl ZstdContexts {
    pub(super) fn reader<'a>(&'a mut self, input: &'a [u8]) -> Result<Reader<'a>, CompressError> {
        let context = self.decompressor.get_or_insert_with(DCtx::create);
        context
            .reset(ResetDirective::SessionAndParameters)
            .map_err(|_| CORRUPT_ZSTD_ERROR)?;
        context
            .set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX))
            .map_err(|_| CORRUPT_ZSTD_ERROR)?;

        Ok(Reader {
            context,
            input: InBuffer::around(input),
            in_frame: true,
        })
    }

    pub(super) fn writer(&mut self, level: i32, size: Option<usize>) -> Writer<'_> {
        let context = self.compressor.get_or_insert_with(CCtx::create);
        expect_ok(context.reset(ResetDirective::SessionAndParameters));
        expect_ok(context.set_parameter(CParameter::CompressionLevel(level)));
        // Tell zstd the input size in advance. Otherwise level 22 would allocate 700 MiB, however small the batch is.
        expect_ok(context.set_pledged_src_size(size.map(|size| size as u64)));
        Writer { context }
    }

    #[cfg(test)]
    pub(super) fn allocated_bytes(&self) -> usize {
        self.decompressor.as_ref().map_or(0, DCtx::sizeof)
            + self.compressor.as_ref().map_or(0, CCtx::sizeof)
    }

    /// Frees any zstd context that uses more than `bytes_max` bytes, which happens only at high compression levels.
    pub(super) fn trim(&mut self, bytes_max: usize) {
        self.decompressor
            .take_if(|context| context.sizeof() > bytes_max);
        self.compressor
            .take_if(|context| context.sizeof() > bytes_max);
    }
}

pub(crate) struct Reader<'a> {
    context: &'a mut DCtx<'static>,
    input: InBuffer<'a>,
    in_frame: bool,
}

impl Reader<'_> {
    /// Decompresses into `out` and returns the number of bytes written, which is 0 only after the last frame.
    pub(super) fn read(&mut self, out: &mut [u8]) -> Result<usize, CompressError> {
        loop {
            let is_input_exhausted = self.input.pos == self.input.src.len();
            if is_input_exhausted && !self.in_frame {
                return Ok(0);
            }

            let position_before = self.input.pos;
            let mut output = OutBuffer::around(&mut *out);
            let hint = self
                .context
                .decompress_stream(&mut output, &mut self.input)
                .map_err(|_| CORRUPT_ZSTD_ERROR)?;
            // zstd returns 0 exactly when a frame is complete.
            self.in_frame = hint != 0;

            let written = output.pos();
            if written > 0 {
                return Ok(written);
            }

            // No progress inside a frame means that the frame is truncated.
            if self.in_frame && self.input.pos == position_before {
                return Err(CORRUPT_ZSTD_ERROR);
            }
        }
    }
}

pub(crate) struct Writer<'a> {
    context: &'a mut CCtx<'static>,
}

impl Writer<'_> {
    pub(super) fn write(&mut self, input: &[u8], out: &mut Vec<u8>) {
        let mut input = InBuffer::around(input);
        while input.pos < input.src.len() {
            let remaining_bytes = input.src.len() - input.pos;
            out.reserve(CHUNK_BYTES.min(remaining_bytes / 2 + 64));

            let end = out.len();
            let mut output = OutBuffer::around_pos(out, end);
            expect_ok(self.context.compress_stream(&mut output, &mut input));
        }
    }

    pub(super) fn finish(self, out: &mut Vec<u8>) {
        let mut unflushed_bytes = 1;
        while unflushed_bytes > 0 {
            out.reserve(unflushed_bytes);
            let end = out.len();
            let mut output = OutBuffer::around_pos(out, end);
            unflushed_bytes = expect_ok(self.context.end_stream(&mut output));
        }
    }
}

/// Unwraps the result of a zstd call that can fail only if memory runs out, or if the input size differs from the size
/// declared in advance.
fn expect_ok(result: Result<usize, usize>) -> usize {
    result.unwrap_or_else(|code| panic!("zstd compression failed: {}", get_error_name(code)))
}
