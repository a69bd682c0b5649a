//! Kafka's 128-bit ids (topics, directories, clusters, incarnations) and their URL-safe base64 text form.

use crate::SeededRng;
use std::fmt;
use std::str::FromStr;

/// A 128-bit id, written as 22 characters of unpadded URL-safe base64, as `org.apache.kafka.common.Uuid` does.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Uuid(pub u128);

const BASE64_URL_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// The number of base64 characters in an ID. They hold 132 bits, so the last one has only the ID's final 2 bits,
/// followed by 4 zero bits.
const TEXT_LEN: usize = 22;
/// The fields that mark a UUID as random (RFC 9562, section 5.4).
const VERSION_AND_VARIANT_MASK: u128 = (0xf << 76) | (0b11 << 62);
const VERSION_4_AND_VARIANT: u128 = (0x4 << 76) | (0b10 << 62);

impl Uuid {
    /// "No id".
    pub const ZERO: Uuid = Uuid(0);
    /// The first id after [`Uuid::ZERO`].
    pub const ONE: Uuid = Uuid(1);
    /// The topic id of `__cluster_metadata`.
    pub const METADATA_TOPIC: Uuid = Uuid(1);
    /// Directory ID of a replica created before directory assignments were tracked (KIP-858, `DirectoryId.MIGRATING`).
    pub const MIGRATING_DIR: Uuid = Uuid(0);
    /// Directory ID of a replica that its broker has not yet assigned to a log directory (`DirectoryId.UNASSIGNED`).
    pub const UNASSIGNED_DIR: Uuid = Uuid(1);
    /// The directory ID of a replica whose log directory is offline and whose actual directory ID is unknown
    /// (`DirectoryId.LOST`).
    pub const LOST_DIR: Uuid = Uuid(2);

    /// Returns whether this is one of the 100 reserved directory IDs, which never identify a real directory (KIP-858).
    #[must_use]
    pub const fn is_reserved_dir(self) -> bool {
        self.0 < 100
    }

    /// Returns whether this directory ID means that no log directory has been assigned to the replica yet, so that its
    /// broker may choose one.
    #[must_use]
    pub const fn is_open_dir(self) -> bool {
        self.0 == Self::MIGRATING_DIR.0 || self.0 == Self::UNASSIGNED_DIR.0
    }

    /// Returns a random (version 4) ID. It is never one of Kafka's 100 reserved IDs, and its text never starts with
    /// `-`, which a command line would treat as an option.
    #[must_use]
    pub fn random(rng: &mut SeededRng) -> Uuid {
        loop {
            let raw = (u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64());
            let id = Uuid((raw & !VERSION_AND_VARIANT_MASK) | VERSION_4_AND_VARIANT);
            if !id.is_reserved_dir() && !id.to_string().starts_with('-') {
                return id;
            }
        }
    }

    /// Returns the big-endian bytes, as on the wire.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Creates an ID from big-endian bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Uuid {
        Uuid(u128::from_be_bytes(bytes))
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = [0_u8; TEXT_LEN];
        for (index, slot) in text.iter_mut().enumerate() {
            let group = if index < TEXT_LEN - 1 {
                self.0 >> (122 - 6 * index)
            } else {
                self.0 << 4
            };
            *slot = BASE64_URL_ALPHABET[(group & 0x3f) as usize];
        }

        f.pad(std::str::from_utf8(&text).expect("the alphabet is ASCII"))
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Uuid({self})")
    }
}

/// The text is not a valid ID. An ID is 22 characters of URL-safe base64 (24 with padding).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseUuidError(String);

impl fmt::Display for ParseUuidError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "`{}` is not a valid ID: expected 22 characters of URL-safe base64",
            self.0.escape_debug()
        )
    }
}

impl std::error::Error for ParseUuidError {}

impl FromStr for Uuid {
    type Err = ParseUuidError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse_error = || ParseUuidError(text.chars().take(64).collect());
        let digits = text.strip_suffix("==").unwrap_or(text).as_bytes();
        if digits.len() != TEXT_LEN {
            return Err(parse_error());
        }

        let mut value = 0_u128;
        for (index, digit) in digits.iter().enumerate() {
            let group = BASE64_URL_ALPHABET
                .iter()
                .position(|c| c == digit)
                .ok_or_else(parse_error)? as u128;

            // Each digit adds 6 bits, except the last, which adds only its upper 2.
            value = if index < TEXT_LEN - 1 {
                (value << 6) | group
            } else {
                (value << 2) | (group >> 4)
            };
        }

        Ok(Uuid(value))
    }
}

#[cfg(test)]
mod tests;
