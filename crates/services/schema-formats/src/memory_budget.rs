//! Limits the memory that decoding one key or value uses.
//!
//! The size of the input is no bound: a value of one byte can become a JSON object that repeats the schema's field
//! names and default values.

use crate::parsing::ValidationError;

/// The maximum estimated size of one decoded key or value, in bytes.
const DECODED_BYTES_MAX: usize = 128 << 20;
/// The estimated size of a value in its decoded form and in JSON, without the contents of strings.
pub(crate) const VALUE_BYTES: usize = 112;

/// The estimated memory that a decoder has used.
#[derive(Default)]
pub(crate) struct MemoryBudget {
    used_bytes: usize,
}

impl MemoryBudget {
    /// Counts `bytes`. Call this before allocating them.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), ValidationError> {
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        if self.is_exceeded() {
            let limit = DECODED_BYTES_MAX >> 20;
            return Err(ValidationError(format!(
                "the decoded data would need more than {limit} MiB of memory"
            )));
        }
        Ok(())
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.used_bytes > DECODED_BYTES_MAX
    }
}
