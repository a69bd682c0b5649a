//! Splits the bytes that a channel receives into response frames.
//!
//! A large frame is the only content of its buffer, which then becomes the response without a copy. An idle channel
//! holds no buffer.

use crate::socket::Socket;
use bytes::BufMut;
use std::io;
use std::task::{Context, Poll, ready};

/// The length of the size prefix before every frame.
pub(super) const SIZE_BYTES: usize = 4;
/// The size of a read that reveals a frame's size. It is small, so that growing the buffer copies little.
const FIRST_READ_BYTES: usize = 16 * 1024;
/// The most that is allocated for a frame before its bytes have arrived (S01 in docs/internals/attacks.md).
const PREALLOCATED_BYTES_MAX: usize = 2 * 1024 * 1024;

pub(super) struct ResponseBuffer {
    bytes: Vec<u8>,
    /// The position of the first byte that [`ResponseBuffer::take_frame`] has not returned.
    start: usize,
    body_bytes_max: usize,
}

impl ResponseBuffer {
    pub(super) fn new(body_bytes_max: usize) -> ResponseBuffer {
        ResponseBuffer {
            bytes: Vec::new(),
            start: 0,
            body_bytes_max,
        }
    }

    /// Returns whether every received byte was part of a frame that has been taken.
    pub(super) fn is_drained(&self) -> bool {
        self.start == self.bytes.len()
    }

    /// Reads from the socket once. Returns the number of bytes, which is 0 at the end of the stream.
    pub(super) fn poll_receive(
        &mut self,
        socket: &mut Socket,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let received = self.poll_read(socket, cx);

        if received.is_pending() && self.is_drained() {
            self.bytes = Vec::new();
            self.start = 0;
        }
        received
    }

    fn poll_read(&mut self, socket: &mut Socket, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        ready!(socket.poll_may_read(cx))?;

        let space = self.reserve()?;
        socket.poll_read(cx, &mut (&mut self.bytes).limit(space))
    }

    /// Makes room for more of the first frame, and returns the number of bytes to read.
    fn reserve(&mut self) -> io::Result<usize> {
        self.bytes.drain(..self.start);
        self.start = 0;

        let buffered = self.bytes.len();
        let frame_bytes = self.first_frame_bytes()?.unwrap_or(0);
        // The frame's size prefix is not trusted with more than twice the bytes that have arrived.
        let trusted_bytes = PREALLOCATED_BYTES_MAX.max(2 * buffered);
        let desired = frame_bytes.clamp(FIRST_READ_BYTES, trusted_bytes);
        assert!(desired > buffered, "complete frames must be taken first");

        // With one spare byte, the frame's last read is short. Tokio then skips a read that would find nothing.
        let capacity = desired + 1;
        let is_too_small = self.bytes.capacity() < desired.min(PREALLOCATED_BYTES_MAX);
        let is_full = self.bytes.capacity() == buffered;
        if is_too_small || is_full {
            self.bytes.reserve_exact(capacity - buffered);
        }

        Ok(capacity.min(self.bytes.capacity()) - buffered)
    }

    /// Returns the next complete frame, including its size prefix.
    ///
    /// # Errors
    ///
    /// Fails if the frame is empty or too large.
    pub(super) fn take_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(frame_bytes) = self.first_frame_bytes()? else {
            return Ok(None);
        };
        let end = self.start + frame_bytes;
        if end > self.bytes.len() {
            return Ok(None);
        }

        let fills_half = frame_bytes >= self.bytes.capacity() / 2;
        if self.start == 0 && fills_half {
            let following = self.bytes.split_off(end);
            return Ok(Some(std::mem::replace(&mut self.bytes, following)));
        }

        let frame = self.bytes[self.start..end].to_vec();
        self.start = end;
        Ok(Some(frame))
    }

    /// Returns the length of the first frame with its size prefix, once that prefix has arrived.
    fn first_frame_bytes(&self) -> io::Result<Option<usize>> {
        let Some(prefix) = self.bytes[self.start..].first_chunk::<SIZE_BYTES>() else {
            return Ok(None);
        };

        let size = i32::from_be_bytes(*prefix);
        let limit = self.body_bytes_max;
        match usize::try_from(size) {
            Ok(body_bytes) if (1..=limit).contains(&body_bytes) => {
                Ok(Some(SIZE_BYTES + body_bytes))
            }
            _ => Err(io::Error::other(format!(
                "invalid frame size {size}: must be between 1 and {limit} bytes"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FIRST_READ_BYTES, PREALLOCATED_BYTES_MAX, ResponseBuffer};

    fn frame(body_bytes: usize) -> Vec<u8> {
        let prefix = i32::try_from(body_bytes).expect("the size should fit");
        [&prefix.to_be_bytes()[..], &vec![7; body_bytes]].concat()
    }

    /// Receives `stream` in reads of at most `read_bytes`. Returns its frames, and the capacities of the buffer.
    fn receive(mut stream: &[u8], read_bytes: usize) -> (Vec<Vec<u8>>, Vec<usize>) {
        let mut buffer = ResponseBuffer::new(100 << 20);
        let mut frames = Vec::new();
        let mut capacities = Vec::new();

        while !stream.is_empty() {
            let space = buffer.reserve().expect("the size should be valid");
            capacities.push(buffer.bytes.capacity());

            let (read, rest) = stream.split_at(space.min(read_bytes).min(stream.len()));
            buffer.bytes.extend_from_slice(read);
            stream = rest;

            while let Some(frame) = buffer.take_frame().expect("the size should be valid") {
                frames.push(frame);
            }
        }

        assert!(buffer.is_drained());
        capacities.dedup();
        (frames, capacities)
    }

    /// Covers attack S01 of `docs/internals/attacks.md`.
    #[test]
    fn buffer_is_preallocated_up_to_a_limit_and_becomes_the_frame() {
        let first = FIRST_READ_BYTES + 1;
        let trusted = PREALLOCATED_BYTES_MAX + 1;

        let (frames, capacities) = receive(&frame(300_000), 10_000);
        assert_eq!(capacities, [first, 300_005]);
        assert_eq!(frames[0].capacity(), 300_005);

        let (_, capacities) = receive(&frame(5_000_000), 10_000);
        assert_eq!(capacities, [first, trusted, 2 * trusted + 1, 5_000_005]);
    }

    #[test]
    fn consecutive_frames_are_separated_however_they_arrive() {
        let sizes = [1, 16_380, 16_381, 9_000, 300_000, 5, 8_192, 70_000, 1];
        let sent = sizes.map(frame);

        for read_bytes in [3, 1_000, usize::MAX] {
            assert!(receive(&sent.concat(), read_bytes).0 == sent);
        }
    }
}
