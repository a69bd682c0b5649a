//! The records that every client produces and consumes, and what is measured meanwhile.

use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant};

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The number of records that a producer keeps unacknowledged at most, which is librdkafka's default.
pub const PENDING_MAX: usize = 100_000;
/// The pause of a producer that is ahead of its rate.
pub const TICK: Duration = Duration::from_millis(1);

const VALUE_BYTES: usize = 100;
const KEY_COUNT: u64 = 1_000_000;

/// The work of one process.
pub struct Load {
    pub bootstrap: String,
    pub topic: String,
    pub record_count: u64,
    /// Records per second, or `None` for as many as possible.
    pub rate: Option<u64>,
}

impl Load {
    /// Returns the properties of a producer. All others keep each library's default.
    pub fn producer_properties(&self) -> [(&str, &str); 4] {
        [
            ("bootstrap.servers", &self.bootstrap),
            ("acks", "all"),
            ("enable.idempotence", "true"),
            ("linger.ms", "5"),
        ]
    }

    /// Returns the properties of a consumer, which is the only member of its group and commits automatically.
    pub fn consumer_properties(&self) -> [(&str, &str); 4] {
        [
            ("bootstrap.servers", &self.bootstrap),
            ("group.id", &self.topic),
            ("group.protocol", "consumer"),
            ("auto.offset.reset", "earliest"),
        ]
    }
}

/// Generates the records of a load.
pub struct Source {
    record_count: u64,
    rate: Option<u64>,
    started_at: Instant,
    sent_count: u64,
    key: [u8; 8],
    value: [u8; VALUE_BYTES],
}

pub enum Next<'a> {
    Record {
        key: &'a [u8],
        value: &'a [u8],
    },
    /// No record is due yet.
    Wait,
    End,
}

impl Source {
    pub fn new(load: &Load) -> Source {
        Source {
            record_count: load.record_count,
            rate: load.rate,
            started_at: Instant::now(),
            sent_count: 0,
            key: [0; 8],
            value: [b'x'; VALUE_BYTES],
        }
    }

    /// Returns the next record. With a rate, its value starts with the current time.
    pub fn next(&mut self) -> Next<'_> {
        if self.sent_count == self.record_count {
            return Next::End;
        }

        if let Some(rate) = self.rate {
            let due_after = Duration::from_micros(self.sent_count * 1_000_000 / rate);
            if self.started_at.elapsed() < due_after {
                return Next::Wait;
            }
            self.value[..8].copy_from_slice(&micros(ClockId::Monotonic).to_be_bytes());
        }

        self.key = (self.sent_count % KEY_COUNT).to_be_bytes();
        self.sent_count += 1;

        Next::Record {
            key: &self.key,
            value: &self.value,
        }
    }
}

/// Checks and counts consumed records.
pub struct Sink {
    record_count: u64,
    is_paced: bool,
    received_count: u64,
    latencies_us: Vec<i64>,
}

impl Sink {
    pub fn new(load: &Load) -> Sink {
        Sink {
            record_count: load.record_count,
            is_paced: load.rate.is_some(),
            received_count: 0,
            latencies_us: Vec::new(),
        }
    }

    pub fn is_complete(&self) -> bool {
        self.received_count >= self.record_count
    }

    pub fn receive(&mut self, value: Option<&[u8]>) {
        let value = value.unwrap_or_default();
        assert_eq!(value.len(), VALUE_BYTES);
        self.received_count += 1;

        // The first tenth includes the producer's start.
        if self.is_paced && self.received_count > self.record_count / 10 {
            let sent_at = value.first_chunk().expect("the length was checked");
            self.latencies_us
                .push(micros(ClockId::Monotonic) - i64::from_be_bytes(*sent_at));
        }
    }

    /// Returns the 99th percentile of the end-to-end latency in microseconds, or `None` if the load has no rate.
    pub fn p99_us(mut self) -> Option<i64> {
        if self.latencies_us.is_empty() {
            return None;
        }

        let index = self.latencies_us.len() * 99 / 100;
        Some(*self.latencies_us.select_nth_unstable(index).1)
    }
}

pub fn micros(clock: ClockId) -> i64 {
    let time = clock_gettime(clock);

    time.tv_sec * 1_000_000 + time.tv_nsec / 1_000
}
