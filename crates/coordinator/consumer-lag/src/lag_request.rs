//! The lag query that a group coordinator sends to a partition leader. It is carried in a tagged field of ListOffsets
//! (`protocol::extension::GROUP_LAG`). Kafka ignores the field and omits it from the response.
//!
//! Request: one byte (1 for exact timestamps), then the committed offsets, 8 bytes each.
//!
//! Response: the log start offset, last stable offset and high watermark. Then, for each committed offset: the number
//! of unread records, one byte (1 if that number is an upper bound) and the timestamp of the first unread record.

use crate::count::LogOffsets;
use crate::scan::ReadableRecords;
use types::Timestamp;

/// Maximum number of offsets in one request.
pub const OFFSETS_MAX: usize = 100;
/// The encoded size of the result for one committed offset.
const ENTRY_BYTES: usize = 17;

/// A request for the number of unread records from each of the given offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LagRequest {
    /// Whether the first record's timestamp must be exact, which may require decompressing its batch.
    pub needs_exact_timestamp: bool,
    /// The offsets from which to count unread records. Each one is a consumer group's next offset to read.
    pub offsets: Vec<i64>,
}

/// The response to a lag request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LagResponse {
    /// The offsets of the partition's log.
    pub log: LogOffsets,
    /// The unread records for each requested offset, in request order.
    pub readable_records: Vec<ReadableRecords>,
}

impl LagRequest {
    /// Encodes the request as the value of a tagged field.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![u8::from(self.needs_exact_timestamp)];
        for offset in &self.offsets {
            bytes.extend(offset.to_be_bytes());
        }
        bytes
    }

    /// Decodes a request. Returns `None` if it is malformed or has more than [`OFFSETS_MAX`] offsets.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<LagRequest> {
        let (exact, offsets) = bytes.split_first()?;
        let (offsets, rest) = offsets.as_chunks();
        if !rest.is_empty() || offsets.len() > OFFSETS_MAX {
            return None;
        }

        Some(LagRequest {
            needs_exact_timestamp: *exact == 1,
            offsets: offsets.iter().copied().map(i64::from_be_bytes).collect(),
        })
    }
}

impl LagResponse {
    /// Encodes the response as the value of a tagged field.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for offset in [self.log.start, self.log.stable_end, self.log.end] {
            bytes.extend(offset.to_be_bytes());
        }

        for readable in &self.readable_records {
            let oldest_timestamp = readable.oldest_timestamp.unwrap_or(Timestamp::NONE);
            bytes.extend(readable.records.to_be_bytes());
            bytes.push(u8::from(readable.is_upper_bound));
            bytes.extend(oldest_timestamp.0.to_be_bytes());
        }
        bytes
    }

    /// Decodes a response. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<LagResponse> {
        let (start, rest) = split_i64(bytes)?;
        let (stable_end, rest) = split_i64(rest)?;
        let (end, rest) = split_i64(rest)?;
        let log = LogOffsets {
            start,
            stable_end,
            end,
        };

        let (entries, rest) = rest.as_chunks::<ENTRY_BYTES>();
        if !rest.is_empty() {
            return None;
        }

        let readable_records = entries.iter().map(decode_entry).collect::<Option<_>>()?;
        Some(LagResponse {
            log,
            readable_records,
        })
    }
}

/// Decodes the result for one committed offset. Returns `None` if the number of records is negative.
fn decode_entry(entry: &[u8; ENTRY_BYTES]) -> Option<ReadableRecords> {
    let (records, rest) = split_i64(entry)?;
    let (is_upper_bound, rest) = rest.split_first()?;
    let (oldest_ms, _) = split_i64(rest)?;

    let oldest = Timestamp(oldest_ms);
    Some(ReadableRecords {
        records: u64::try_from(records).ok()?,
        is_upper_bound: *is_upper_bound == 1,
        oldest_timestamp: (oldest != Timestamp::NONE).then_some(oldest),
    })
}

fn split_i64(bytes: &[u8]) -> Option<(i64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((i64::from_be_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use super::{LagRequest, LagResponse, LogOffsets, OFFSETS_MAX, ReadableRecords, Timestamp};

    #[test]
    fn request_and_response_round_trip() {
        let question = LagRequest {
            needs_exact_timestamp: true,
            offsets: vec![0, 7, i64::MAX],
        };
        assert_eq!(
            LagRequest::decode(&question.encode()),
            Some(question.clone())
        );
        assert_eq!(LagRequest::decode(&question.encode()[..9 + 3]), None);
        assert_eq!(LagRequest::decode(&[]), None);
        let many = LagRequest {
            offsets: vec![0; OFFSETS_MAX + 1],
            ..question
        };
        assert_eq!(LagRequest::decode(&many.encode()), None);
        let readable_records = vec![
            ReadableRecords {
                records: 3,
                is_upper_bound: true,
                oldest_timestamp: Some(Timestamp(5)),
            },
            ReadableRecords {
                records: 0,
                is_upper_bound: false,
                oldest_timestamp: None,
            },
        ];
        let response = LagResponse {
            log: LogOffsets {
                start: 1,
                stable_end: 2,
                end: 3,
            },
            readable_records,
        };
        assert_eq!(
            LagResponse::decode(&response.encode()),
            Some(response.clone())
        );
        assert_eq!(LagResponse::decode(&response.encode()[..30]), None);
    }
}
