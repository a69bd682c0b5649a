//! Block and chunk helpers shared by the codecs.

/// Number of bytes passed from a decompressor to its caller at a time.
pub(super) const CHUNK_BYTES: usize = 16 * 1024;

/// Copies as many bytes as fit into `out`, advances `from` and returns the count.
pub(super) fn copy_prefix(from: &mut &[u8], out: &mut [u8]) -> usize {
    let len = from.len().min(out.len());
    let (head, rest) = from.split_at(len);
    out[..len].copy_from_slice(head);
    *from = rest;
    len
}

/// Splits written data into fixed-size blocks. Only the last block may be shorter.
pub(super) struct BlockSplitter<'a> {
    size: usize,
    pending: &'a mut Vec<u8>,
}

impl<'a> BlockSplitter<'a> {
    pub(super) fn new(size: usize, pending: &'a mut Vec<u8>) -> Self {
        pending.clear();
        Self { size, pending }
    }

    /// Passes each block that `input` completes to `emit`, and buffers the rest.
    pub(super) fn write(&mut self, mut input: &[u8], mut emit: impl FnMut(&[u8])) {
        while !input.is_empty() {
            // If the input contains a whole block and nothing is buffered, pass the block to `emit` without copying it.
            if self.pending.is_empty() && input.len() >= self.size {
                let (block, rest) = input.split_at(self.size);
                emit(block);
                input = rest;
                continue;
            }

            let missing_bytes = self.size - self.pending.len();
            let (head, rest) = input.split_at(input.len().min(missing_bytes));
            self.pending.extend_from_slice(head);
            input = rest;

            if self.pending.len() == self.size {
                emit(self.pending);
                self.pending.clear();
            }
        }
    }

    pub(super) fn finish(self, emit: impl FnOnce(&[u8])) {
        if !self.pending.is_empty() {
            emit(self.pending);
        }
    }
}
