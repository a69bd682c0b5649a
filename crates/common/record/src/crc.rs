//! CRC-32C (Castagnoli), the checksum of record batches and several file formats.

use crc_fast::{CrcAlgorithm, Digest, checksum};

/// Returns the CRC-32C of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    to_u32(checksum(CrcAlgorithm::Crc32Iscsi, bytes))
}

/// Returns the CRC-32C of `first` followed by `second`.
pub(crate) fn crc32c_concat(first: &[u8], second: &[u8]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(first);
    digest.update(second);
    to_u32(digest.finalize())
}

fn to_u32(sum: u64) -> u32 {
    u32::try_from(sum).expect("a CRC-32C should fit in 32 bits")
}

#[cfg(test)]
mod tests;
