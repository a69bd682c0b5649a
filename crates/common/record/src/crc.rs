//! CRC-32C (Castagnoli), the checksum of record batches and several file formats.

use crc_fast::{CrcAlgorithm, Digest, checksum};

/// Returns the CRC-32C of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    to_u32(checksum(CrcAlgorithm::Crc32Iscsi, bytes))
}

/// Returns the CRC-32C of `first` followed by `second`.
pub(crate) fn crc32c_concat(first: &[u8], second: &[u8]) -> u32 {
    let mut crc = RunningCrc32c::default();
    crc.update(first);
    crc.update(second);
    crc.value()
}

/// The CRC-32C of data that arrives in pieces. The result does not depend on where the data is split.
#[derive(Clone, Copy, Debug)]
pub struct RunningCrc32c(Digest);

impl Default for RunningCrc32c {
    fn default() -> Self {
        Self(Digest::new(CrcAlgorithm::Crc32Iscsi))
    }
}

impl RunningCrc32c {
    /// Adds the next piece of the data.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the CRC-32C of the pieces so far.
    #[must_use]
    pub fn value(&self) -> u32 {
        to_u32(self.0.finalize())
    }
}

fn to_u32(sum: u64) -> u32 {
    u32::try_from(sum).expect("a CRC-32C should fit in 32 bits")
}

#[cfg(test)]
mod tests;
