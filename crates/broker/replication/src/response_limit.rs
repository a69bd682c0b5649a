//! Adapts the size of fetch responses to the speed of the link to the leader.
//!
//! A leader learns of a follower's progress only from its next fetch. If one response for lagging partitions took
//! longer than `replica.lag.time.max.ms`, every other partition of the fetcher would drop out of the ISR. The fetcher
//! therefore requests only as much as arrives in about [`TARGET_TRANSFER_TIME`]. The limit exceeds its initial value
//! only after large responses have arrived quickly, because small responses say nothing about the speed of the link.

use std::time::Duration;

const TARGET_TRANSFER_TIME: Duration = Duration::from_secs(1);
/// The lowest limit. A leader always returns at least one batch, however large.
const MIN_BYTES: usize = 64 * 1024;
/// The highest initial limit. A batch of the default maximum size fits behind the records of other partitions.
const INITIAL_BYTES_MAX: usize = 2 << 20;

/// The maximum size of the next fetch response.
#[derive(Debug)]
pub struct ResponseLimit {
    bytes: usize,
    bytes_min: usize,
    bytes_initial: usize,
    bytes_max: usize,
}

impl ResponseLimit {
    /// Creates a limit between `replica.fetch.min.bytes` and `replica.fetch.response.max.bytes`. It starts at twice
    /// `replica.fetch.max.bytes` or at `INITIAL_BYTES_MAX`, whichever is less.
    pub fn new(bytes_min: usize, partition_bytes_max: usize, bytes_max: usize) -> Self {
        let bytes_min = bytes_min.max(MIN_BYTES).min(bytes_max);
        let bytes_initial = partition_bytes_max
            .saturating_mul(2)
            .min(INITIAL_BYTES_MAX)
            .clamp(bytes_min, bytes_max);
        Self {
            bytes: bytes_initial,
            bytes_min,
            bytes_initial,
            bytes_max,
        }
    }

    /// Returns the limit for the next request, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adjusts the limit after a response with `bytes` of records. The response took `elapsed`, of which the leader may
    /// have spent up to `max_wait` waiting for records. A slow response lowers the limit to what the link carries in
    /// `TARGET_TRANSFER_TIME`, and a fast one doubles it.
    pub fn on_response(&mut self, bytes: usize, elapsed: Duration, max_wait: Duration) {
        let is_slow = elapsed > max_wait + TARGET_TRANSFER_TIME;
        let is_fast = elapsed <= TARGET_TRANSFER_TIME / 2;
        let is_small = bytes <= self.bytes / 2;
        let doubled = self.bytes.saturating_mul(2);

        let next = if is_slow {
            let bytes_in_target_time =
                bytes as u128 * TARGET_TRANSFER_TIME.as_millis() / elapsed.as_millis();
            usize::try_from(bytes_in_target_time).unwrap_or(bytes)
        } else if is_small {
            // A small response says nothing about the link, so the limit only recovers to its initial value.
            doubled.min(self.bytes_initial).max(self.bytes)
        } else if is_fast {
            doubled
        } else {
            self.bytes
        };
        self.bytes = next.clamp(self.bytes_min, self.bytes_max);
    }

    /// Lowers the limit after a timeout, because the leader may need too long to read that much from its disk.
    pub fn on_timeout(&mut self) {
        self.bytes = (self.bytes / 4).max(self.bytes_min);
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, MIN_BYTES, ResponseLimit};

    const MAX_WAIT: Duration = Duration::from_millis(500);
    const BYTES_MAX: usize = 10_000_000;

    /// Returns the limit after ten full responses over a link that carries `bytes_per_ms`.
    fn limit_after_catching_up(limit: &mut ResponseLimit, bytes_per_ms: usize) -> usize {
        for _ in 0..10 {
            limit.on_response(
                limit.bytes(),
                Duration::from_millis((limit.bytes() / bytes_per_ms) as u64),
                MAX_WAIT,
            );
        }
        limit.bytes()
    }

    #[test]
    fn limit_follows_the_speed_of_the_link() {
        let mut limit = ResponseLimit::new(1, 1_000_000, BYTES_MAX);
        assert_eq!(limit_after_catching_up(&mut limit, 250), 250_000);
        assert_eq!(limit_after_catching_up(&mut limit, 10), MIN_BYTES);
        assert_eq!(limit_after_catching_up(&mut limit, 100_000), BYTES_MAX);
    }

    #[test]
    fn idle_fetcher_recovers_from_a_timeout_only_up_to_the_initial_limit() {
        let mut limit = ResponseLimit::new(1, 1_000_000, BYTES_MAX);
        limit.on_timeout();
        assert_eq!(limit.bytes(), 500_000);
        (0..10).for_each(|_| limit.on_response(0, MAX_WAIT + Duration::from_millis(1), MAX_WAIT));
        assert_eq!(limit.bytes(), 2_000_000);
    }
}
