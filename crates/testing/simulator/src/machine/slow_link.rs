//! A network link with high latency and low bandwidth, over which a frame arrives gradually.

use std::ops::Range;
use types::MonotonicTime;

/// The number of bytes that each byte of a replica fetch response stands for. Simulated segments are so small that no
/// response would otherwise take long.
const RECORD_SIZE_FACTOR: u64 = 64;
/// The longest transfer in milliseconds. It exceeds every request timeout between simulated nodes. A longer transfer
/// would only make the run longer.
const MAX_TRANSFER_MS: u64 = 4_000;
/// The interval in milliseconds at which the arrival of a partial response is reported, as in the real transport.
const PROGRESS_INTERVAL_MS: i64 = 100;

/// The slow link between some machines and all others. Each connection gets the whole bandwidth in each direction.
#[derive(Clone, Debug)]
pub(crate) struct SlowLink {
    pub(crate) machines: Range<usize>,
    pub(crate) latency_ms: i64,
    pub(crate) bytes_per_sec: u64,
}

impl SlowLink {
    /// Starts to transfer a frame of `bytes` bytes.
    pub(super) fn start_transfer(
        &self,
        now: MonotonicTime,
        bytes: usize,
        has_records: bool,
    ) -> Transfer {
        let bytes = bytes as u64 * if has_records { RECORD_SIZE_FACTOR } else { 1 };
        let duration_ms = (bytes * 1_000 / self.bytes_per_sec)
            .min(MAX_TRANSFER_MS)
            .cast_signed();
        let first_byte_at = now.plus_millis(self.latency_ms);
        Transfer {
            first_byte_at,
            last_byte_at: first_byte_at.plus_millis(duration_ms),
            next_report_at: first_byte_at,
        }
    }
}

/// A frame on its way over a slow link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    first_byte_at: MonotonicTime,
    pub(super) last_byte_at: MonotonicTime,
    next_report_at: MonotonicTime,
}

impl Transfer {
    /// Returns when a byte last arrived, if any has.
    pub(super) fn last_progress(&self, now: MonotonicTime) -> Option<MonotonicTime> {
        (now >= self.first_byte_at).then(|| now.min(self.last_byte_at))
    }

    /// Returns whether the frame has arrived in part and its progress must be reported now.
    pub(super) fn take_due_report(&mut self, now: MonotonicTime) -> bool {
        let is_due = self.next_report_at <= now && now < self.last_byte_at;
        if is_due {
            self.next_report_at = now.plus_millis(PROGRESS_INTERVAL_MS);
        }
        is_due
    }
}
