//! The trace of a run: a hash of all events, plus the most recent events for debugging a failure.

use std::collections::VecDeque;
use std::fmt::Write;

/// The number of recent events to keep.
const MAX_RECENT_EVENTS: usize = 200;

/// An event: its step, name and arguments.
type TraceEvent = (u64, &'static str, [i64; 4]);

/// The trace of a run.
#[derive(Debug)]
pub(crate) struct Trace {
    hash: u64,
    step: u64,
    recent_events: VecDeque<TraceEvent>,
}

impl Trace {
    pub(crate) fn new() -> Trace {
        Trace {
            hash: 0xcbf2_9ce4_8422_2325,
            step: 0,
            recent_events: VecDeque::with_capacity(MAX_RECENT_EVENTS),
        }
    }

    /// Starts a new step.
    pub(crate) fn start_step(&mut self) {
        self.step += 1;
    }

    pub(crate) fn step_count(&self) -> u64 {
        self.step
    }

    /// Records an event.
    pub(crate) fn record(&mut self, name: &'static str, numbers: [i64; 4]) {
        for byte in name.bytes() {
            self.hash_word(u64::from(byte));
        }
        for number in numbers {
            self.hash_word(number.cast_unsigned());
        }
        if self.recent_events.len() == MAX_RECENT_EVENTS {
            self.recent_events.pop_front();
        }
        self.recent_events.push_back((self.step, name, numbers));
    }

    /// Adds bytes to the hash without recording an event.
    pub(crate) fn hash_bytes(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.hash_word(u64::from_le_bytes(word));
        }
    }

    /// Mixes a word into the hash (FNV-1a, one word at a time).
    fn hash_word(&mut self, word: u64) {
        self.hash = (self.hash ^ word).wrapping_mul(0x0000_0100_0000_01b3);
        self.hash ^= self.hash >> 29;
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Formats the most recent events, one per line.
    pub(crate) fn format_recent(&self) -> String {
        let mut text = String::new();
        for (step, name, numbers) in &self.recent_events {
            let last = numbers
                .iter()
                .rposition(|number| *number != 0)
                .map_or(0, |at| at + 1);
            let written = writeln!(text, "{step:>7}  {name} {:?}", &numbers[..last]);
            written.expect("writing to a string cannot fail");
        }
        text
    }
}
