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
        self.offsets
            .iter()
            .for_each(|offset| bytes.extend(offset.to_be_bytes()));
        bytes
    }

    /// Decodes a request. Returns `None` if it is malformed or has more than [`OFFSETS_MAX`] offsets.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<LagRequest> {
        let (exact, offsets) = bytes.split_first()?;
        let (offsets, rest) = offsets.as_chunks();
        let is_one = rest.is_empty() && offsets.len() <= OFFSETS_MAX;
        is_one.then(|| LagRequest {
            needs_exact_timestamp: *exact == 1,
            offsets: offsets.iter().map(|one| i64::from_be_bytes(*one)).collect(),
        })
    }
}

impl LagResponse {
    /// Encodes the response as the value of a tagged field.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let LogOffsets {
            start,
            stable_end,
            end,
        } = self.log;
        let mut bytes: Vec<u8> = [start, stable_end, end]
            .into_iter()
            .flat_map(i64::to_be_bytes)
            .collect();
        for ReadableRecords {
            records,
            is_upper_bound,
            oldest_timestamp,
        } in &self.readable_records
        {
            bytes.extend(records.to_be_bytes());
            bytes.push(u8::from(*is_upper_bound));
            bytes.extend(oldest_timestamp.unwrap_or(Timestamp::NONE).0.to_be_bytes());
        }
        bytes
    }

    /// Decodes a response. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<LagResponse> {
        let (log, rest) = bytes.split_first_chunk::<24>()?;
        let (log, _) = log.as_chunks::<8>();
        let [start, stable_end, end] = [0, 1, 2].map(|at: usize| i64::from_be_bytes(log[at]));
        let (each, rest) = rest.as_chunks::<17>();
        let readable_records = each.iter().map(|one| {
            let number = |at: usize| {
                one[at..]
                    .first_chunk()
                    .map(|bytes| i64::from_be_bytes(*bytes))
            };
            let oldest_timestamp = number(9)
                .map(Timestamp)
                .filter(|time| *time != Timestamp::NONE);
            Some(ReadableRecords {
                records: u64::try_from(number(0)?).ok()?,
                is_upper_bound: one[8] == 1,
                oldest_timestamp,
            })
        });
        let readable_records = readable_records.collect::<Option<Vec<ReadableRecords>>>()?;
        rest.is_empty().then_some(LagResponse {
            log: LogOffsets {
                start,
                stable_end,
                end,
            },
            readable_records,
        })
    }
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
