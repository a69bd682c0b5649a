//! The kinds of Fetch that followers send to Thalweg leaders, and how a leader announces which it understands.

/// The purpose of a follower's Fetch. In Kafka, one request both acknowledges records and asks for more. A pipelining
/// follower separates the two, so that it receives the next records while it syncs the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchPurpose {
    /// Acknowledges the records below the fetch offset, and requests the records from there on.
    Standard = 0,
    /// Requests records. Those below the fetch offset may not be on the follower's disk yet.
    RecordsOnly = 1,
    /// Acknowledges the records below the fetch offset, and requests none.
    AcknowledgementOnly = 2,
}

/// The place of a fetch in a series that reads ahead. See `docs/rfcs/0009-read-ahead.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAheadStep {
    /// An ordinary fetch, after which the leader remembers where the response ended.
    First = 1,
    /// A fetch from where the previous response ended.
    Continuation = 2,
}

/// What a follower states about its Fetch, in the field `FETCH_PURPOSE_TAG`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchMode {
    /// Whether the fetch acknowledges records, requests them, or both.
    pub purpose: FetchPurpose,
    /// `None` outside a series.
    pub read_ahead: Option<ReadAheadStep>,
}

impl FetchMode {
    /// A fetch as in Kafka.
    pub const STANDARD: Self = Self {
        purpose: FetchPurpose::Standard,
        read_ahead: None,
    };
    /// A fetch that only acknowledges records.
    pub const ACKNOWLEDGEMENT: Self = Self {
        purpose: FetchPurpose::AcknowledgementOnly,
        read_ahead: None,
    };
    /// A continuation. It never acknowledges, because the follower may not even have received the earlier records.
    pub const CONTINUATION: Self = Self {
        purpose: FetchPurpose::RecordsOnly,
        read_ahead: Some(ReadAheadStep::Continuation),
    };

    /// Returns the value of the tagged field.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        match self.read_ahead {
            None => vec![self.purpose as u8],
            Some(step) => vec![self.purpose as u8, step as u8],
        }
    }

    /// Parses the tagged field. An unknown value acknowledges nothing, which is always safe.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let (purpose, read_ahead) = match bytes {
            [0] => return Self::STANDARD,
            [2] => return Self::ACKNOWLEDGEMENT,
            [1, 2] => return Self::CONTINUATION,
            [0, 1] => (FetchPurpose::Standard, Some(ReadAheadStep::First)),
            [1, 1] => (FetchPurpose::RecordsOnly, Some(ReadAheadStep::First)),
            _ => (FetchPurpose::RecordsOnly, None),
        };

        Self {
            purpose,
            read_ahead,
        }
    }
}

/// The extensions of replication that a leader supports. Each includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderSupport {
    /// Only standard fetches, as in Kafka.
    #[default]
    Standard,
    /// Every [`FetchPurpose`].
    Pipelining,
    /// Every [`FetchMode`].
    ReadAhead,
}

impl LeaderSupport {
    /// The value of the tagged field with which this version announces its support.
    pub const ANNOUNCEMENT: [u8; 1] = [1];

    /// Parses the tagged field of the response that creates a session.
    #[must_use]
    pub fn from_tag(tag: Option<&[u8]>) -> Self {
        match tag {
            None => Self::Standard,
            Some([]) => Self::Pipelining,
            Some(_) => Self::ReadAhead,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_reads_the_mode_that_the_follower_wrote() {
        for bytes in [&[0][..], &[1], &[2], &[0, 1], &[1, 1], &[1, 2]] {
            assert_eq!(FetchMode::from_bytes(bytes).to_bytes(), bytes);
        }
    }

    #[test]
    fn no_encoding_makes_a_continuation_acknowledge() {
        for purpose in 0..=3 {
            for step in 0..=3 {
                let mode = FetchMode::from_bytes(&[purpose, step]);
                let acknowledges = mode.purpose != FetchPurpose::RecordsOnly;
                assert_eq!(acknowledges, [purpose, step] == [0, 1]);
            }
        }
    }
}
