//! The checksum of a transaction index. Kafka's format has none, and a wrong entry would expose aborted records.

use crate::error::DiskError;
use std::io::ErrorKind;
use std::path::Path;

/// The size and CRC-32C of a `.txnindex` file. The default describes a segment that needs no such file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TxnIndexChecksum {
    /// An index is smaller than its segment, so 32 bits suffice.
    pub(crate) bytes: u32,
    pub(crate) crc: u32,
}

impl TxnIndexChecksum {
    pub(crate) fn of(contents: &[u8]) -> Self {
        Self {
            bytes: u32::try_from(contents.len()).unwrap_or(u32::MAX),
            crc: record::crc32c(contents),
        }
    }

    /// Returns the checksum of the file after `entry` has been appended to it.
    pub(crate) fn with_entry(self, mut entry: Vec<u8>) -> Self {
        // A CRC continues from an earlier value if that is added to the next four bytes, modulo 2.
        for (byte, earlier) in entry[..4].iter_mut().zip(self.crc.to_le_bytes()) {
            *byte ^= earlier;
        }

        let Self { bytes, crc } = Self::of(&entry);
        Self {
            bytes: self.bytes.saturating_add(bytes),
            crc,
        }
    }

    /// Returns whether `contents` starts with the bytes that this checksum describes.
    pub(crate) fn is_prefix_of(self, contents: &[u8]) -> bool {
        contents
            .get(..self.bytes as usize)
            .is_some_and(|prefix| Self::of(prefix) == self)
    }

    /// Checks the `contents` of the file at `path`. Fails with `NotFound` if they differ, because the remedy is that
    /// for a lost file: reopening the log.
    pub(crate) fn verify(self, contents: &[u8], path: &Path) -> Result<(), DiskError> {
        if Self::of(contents) == self {
            return Ok(());
        }

        let error = std::io::Error::new(ErrorKind::NotFound, "entries are missing or corrupt");
        Err(DiskError::context("read", path)(error))
    }
}

#[cfg(test)]
mod tests {
    use super::TxnIndexChecksum;
    use crate::TxnEntry;

    #[test]
    fn appending_entries_gives_the_checksum_of_the_whole_file() {
        let contents = Vec::from_iter((0..=u8::MAX).take(3 * TxnEntry::SIZE));

        let mut checksum = TxnIndexChecksum::default();
        assert_eq!(checksum, TxnIndexChecksum::of(&[]));
        for entry in contents.chunks(TxnEntry::SIZE) {
            checksum = checksum.with_entry(entry.to_vec());
        }

        assert_eq!(checksum, TxnIndexChecksum::of(&contents));
    }
}
