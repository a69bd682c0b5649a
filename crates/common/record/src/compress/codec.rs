//! The compression codecs, their levels, and the errors of decompression.

use std::ops::RangeInclusive;

/// Compression codec, stored in the low three bits of a batch's attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(i16)]
pub enum Codec {
    /// No compression.
    None = 0,
    /// gzip (RFC 1952).
    Gzip = 1,
    /// Snappy blocks with xerial framing. Raw Snappy is also accepted, because librdkafka sends it.
    Snappy = 2,
    /// An lz4 frame of independent blocks.
    Lz4 = 3,
    /// zstd (KIP-110).
    Zstd = 4,
}

impl Codec {
    /// All codecs.
    pub const ALL: &'static [Codec] = &[
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ];

    pub(crate) const fn from_id(id: i16) -> Option<Codec> {
        match id {
            0 => Some(Codec::None),
            1 => Some(Codec::Gzip),
            2 => Some(Codec::Snappy),
            3 => Some(Codec::Lz4),
            4 => Some(Codec::Zstd),
            _ => None,
        }
    }

    /// Returns whether this build includes the codec. Each codec is a Cargo feature of the same name.
    #[must_use]
    pub const fn is_available(self) -> bool {
        match self {
            Codec::None => true,
            Codec::Gzip => cfg!(feature = "gzip"),
            Codec::Snappy => cfg!(feature = "snappy"),
            Codec::Lz4 => cfg!(feature = "lz4"),
            Codec::Zstd => cfg!(feature = "zstd"),
        }
    }

    /// Returns the codec's name as used in `compression.type`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Codec::None => "none",
            Codec::Gzip => "gzip",
            Codec::Snappy => "snappy",
            Codec::Lz4 => "lz4",
            Codec::Zstd => "zstd",
        }
    }

    /// Returns the codec with the given name. Also accepts `uncompressed`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Codec> {
        if name == "uncompressed" {
            return Some(Codec::None);
        }
        Codec::ALL
            .iter()
            .copied()
            .find(|codec| codec.name() == name)
    }

    /// Returns the valid range of `compression.<codec>.level` (KIP-780), or `None` if the codec has no levels. For
    /// gzip, the range does not include the special value -1, which selects the default level.
    #[must_use]
    pub const fn level_range(self) -> Option<RangeInclusive<i32>> {
        match self {
            Codec::None | Codec::Snappy => None,
            Codec::Gzip => Some(1..=9),
            Codec::Lz4 => Some(1..=17),
            Codec::Zstd => Some(-131_072..=22),
        }
    }
}

/// A codec and its compression level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// The codec.
    pub codec: Codec,
    /// Compression level; see [`Codec::level_range`]. `None` (or -1 for gzip) selects the codec's default. Out-of-range
    /// levels are clamped. As in Kafka, LZ4's default of 9 selects the fast compressor and any other level selects the
    /// high-compression one.
    pub level: Option<i32>,
}

impl Compression {
    /// No compression.
    pub const NONE: Compression = Compression {
        codec: Codec::None,
        level: None,
    };

    /// Returns `codec` at its default level.
    #[must_use]
    pub const fn new(codec: Codec) -> Compression {
        Compression { codec, level: None }
    }

    /// Returns the level clamped to the codec's range, or `default` if it is unset (or -1 for gzip).
    pub(super) fn level_or(self, default: i32) -> i32 {
        match (self.level, self.codec.level_range()) {
            (Some(-1), _) if self.codec == Codec::Gzip => default,
            (Some(level), Some(range)) => level.clamp(*range.start(), *range.end()),
            _ => default,
        }
    }
}

/// An error decompressing records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompressError {
    /// The batch attributes specify an unknown codec.
    #[error("the compression codec is unknown")]
    UnknownCodec,
    /// This build does not include the codec.
    #[error("{0} compression needs the Cargo feature `{0}`, which this program was built without")]
    Unavailable(&'static str),
    /// The compressed data is corrupt.
    #[error("failed to decompress the {0} data")]
    Corrupt(&'static str),
    /// The decompressed size would exceed the limit that protects against decompression bombs (S16 in
    /// docs/internals/attacks.md).
    #[error("the records decompress to more than {0} bytes")]
    TooLarge(usize),
}
