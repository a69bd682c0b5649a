//! Ensures that a client's request is executed at most once, although its broker may send it to the controller several
//! times.
//!
//! The broker gives the request an ID. The controller writes that ID and its response to the metadata log, in a
//! `NoOpRecord` that follows the request's records. Every node remembers the latest of these, so a controller answers a
//! repeated request with the first response, even if another controller has executed it.

use crate::publisher::MetadataLogEntry;
use controller::VersionedRecord;
use protocol::ApiKey;
use protocol::custom_tagged_fields::REQUEST_ID_TAG;
use protocol::messages::no_op_record::NoOpRecord;
use protocol::metadata_record::MetadataRecord;
use protocol::wire::{Decode, Encode, Reader, Request, UnknownTags, Writer};
use std::collections::VecDeque;
use types::{ApiError, BrokerEpoch, ErrorCode, Offset};

/// The size in bytes of the largest response that is written to the log.
const RESPONSE_BYTES_MAX: usize = 16 << 10;
/// The maximum memory in bytes for the remembered requests.
const RETAINED_BYTES_MAX: usize = 1 << 20;
/// The memory in bytes that a remembered request needs in addition to its ID and response.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// One attempt of a broker to have the controller execute a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestAttempt {
    /// The broker's epoch and a sequence number.
    id: [u8; 16],
    /// The broker's metadata high watermark before the first attempt. The request's records cannot precede it.
    first_offset: Offset,
    is_retry: bool,
}

impl RequestAttempt {
    pub(crate) fn first(broker_epoch: BrokerEpoch, sequence: u64, first_offset: Offset) -> Self {
        let id = (u128::from(broker_epoch.0.cast_unsigned()) << 64) | u128::from(sequence);
        Self {
            id: id.to_be_bytes(),
            first_offset,
            is_retry: false,
        }
    }

    /// Returns the attempt that follows this one.
    #[must_use]
    pub fn retry(self) -> Self {
        Self {
            is_retry: true,
            ..self
        }
    }

    /// Returns whether an earlier attempt may have executed the request.
    #[must_use]
    pub fn is_retry(self) -> bool {
        self.is_retry
    }

    /// Returns the tagged fields of the Envelope request for this attempt.
    #[must_use]
    pub fn to_tags(self) -> UnknownTags {
        let mut value = self.id.to_vec();
        value.extend(self.first_offset.0.to_be_bytes());
        value.push(u8::from(self.is_retry));
        UnknownTags::single(REQUEST_ID_TAG, value)
    }

    /// Parses the tagged fields of an Envelope request. Returns `None` if they have no valid attempt, as is the case
    /// for requests from an Apache Kafka broker.
    #[must_use]
    pub fn from_tags(tags: &UnknownTags) -> Option<Self> {
        let (id, rest) = tags.get(REQUEST_ID_TAG)?.split_first_chunk::<16>()?;
        let (offset, rest) = rest.split_first_chunk::<8>()?;
        Some(Self {
            id: *id,
            first_offset: Offset(i64::from_be_bytes(*offset)),
            is_retry: *rest.first()? != 0,
        })
    }

    /// Returns the record that marks the request as executed. A large response is left out, and so is one that contains
    /// the secret of a delegation token.
    pub(crate) fn executed_record(
        self,
        key: ApiKey,
        version: i16,
        response: &impl Encode,
    ) -> VersionedRecord {
        let value = match self.encode_id_and_response(key, version, response) {
            Some(id_and_response) => id_and_response,
            None => self.id.to_vec(),
        };

        let record = NoOpRecord {
            unknown_tags: UnknownTags::single(REQUEST_ID_TAG, value),
        };
        (record.into(), 0)
    }

    /// Returns the request's ID followed by its response, or `None` if the response must not be written to the log.
    fn encode_id_and_response(
        self,
        key: ApiKey,
        version: i16,
        response: &impl Encode,
    ) -> Option<Vec<u8>> {
        let has_secret = key == ApiKey::CreateDelegationToken;
        if has_secret || response.encoded_len(version).ok()? > RESPONSE_BYTES_MAX {
            return None;
        }

        let mut writer = Writer {
            buf: self.id.to_vec(),
            ..Writer::default()
        };
        response.encode(&mut writer, version).ok()?;
        Some(writer.buf)
    }
}

/// Returns a request's ID followed by its response, if `entry` marks a request as executed.
fn id_and_response(entry: &MetadataLogEntry) -> Option<&[u8]> {
    let MetadataRecord::NoOp(record) = &entry.record else {
        return None;
    };
    record.unknown_tags.get(REQUEST_ID_TAG)
}

/// The latest requests that the committed part of the log marks as executed.
pub(crate) struct ExecutedRequests {
    /// The offset of each request's marker, with its ID and response. Oldest first.
    requests: VecDeque<(Offset, Vec<u8>)>,
    retained_bytes: usize,
    /// The offset from which no request is missing. Snapshots do not store requests.
    complete_from: Offset,
}

impl ExecutedRequests {
    pub(crate) fn starting_at(complete_from: Offset) -> Self {
        Self {
            requests: VecDeque::new(),
            retained_bytes: 0,
            complete_from,
        }
    }

    /// Remembers the requests in newly committed entries.
    pub(crate) fn on_committed(&mut self, entries: &[MetadataLogEntry]) {
        for entry in entries {
            let Some(value) = id_and_response(entry) else {
                continue;
            };

            self.retained_bytes += value.len() + ENTRY_OVERHEAD_BYTES;
            self.requests
                .push_back((entry.provenance.offset, value.to_vec()));

            while self.retained_bytes > RETAINED_BYTES_MAX
                && let Some((offset, oldest)) = self.requests.pop_front()
            {
                self.retained_bytes -= oldest.len() + ENTRY_OVERHEAD_BYTES;
                self.complete_from = offset.plus(1);
            }
        }
    }

    /// Returns the response that the request already got, or `None` if the request has changed nothing yet.
    /// `uncommitted` is the rest of the log.
    ///
    /// # Errors
    /// Returns REQUEST_TIMED_OUT if the request may have been executed, but its response is not known.
    pub(crate) fn find_response<R: Request>(
        &self,
        attempt: RequestAttempt,
        version: i16,
        uncommitted: &VecDeque<MetadataLogEntry>,
    ) -> Result<Option<R::Response<'static>>, ApiError> {
        let committed = self.requests.iter().map(|(_, value)| value.as_slice());
        let mut markers = committed.chain(uncommitted.iter().filter_map(id_and_response));
        let stored_response = markers.find_map(|value| value.strip_prefix(attempt.id.as_slice()));

        let Some(bytes) = stored_response else {
            let may_be_forgotten = attempt.is_retry && attempt.first_offset < self.complete_from;
            if may_be_forgotten {
                return Err(unknown_outcome_error());
            }
            return Ok(None);
        };

        // Decoding fails if the marker has only the request's ID.
        let response = R::Response::decode(&mut Reader::new(bytes), version)
            .map_err(|_| unknown_outcome_error())?;
        Ok(Some(R::owned(response)))
    }
}

/// Returns the error for a request that may have been executed, and must therefore not be repeated automatically.
#[must_use]
pub fn unknown_outcome_error() -> ApiError {
    ApiError::new(
        ErrorCode::RequestTimedOut,
        "the controller's response was lost, so the change may have taken effect; check before you repeat it",
    )
}

#[cfg(test)]
mod tests {
    use super::{ExecutedRequests, MetadataLogEntry, RequestAttempt};
    use metadata::MetadataProvenance;
    use protocol::ApiKey;
    use protocol::messages::create_topics_request::CreateTopicsRequest;
    use protocol::messages::create_topics_response::{CreatableTopicResult, CreateTopicsResponse};
    use std::collections::VecDeque;
    use types::{BrokerEpoch, ErrorCode, LeaderEpoch, Offset, Timestamp};

    fn attempt(sequence: u64) -> RequestAttempt {
        RequestAttempt::first(BrokerEpoch(3), sequence, Offset(10))
    }

    /// Returns the marker of request `sequence`, which has created a topic with a name of `name_bytes`.
    fn marker(sequence: u64, key: ApiKey, name_bytes: usize) -> MetadataLogEntry {
        let topic = CreatableTopicResult {
            name: "t".repeat(name_bytes).into(),
            ..Default::default()
        };
        let response = CreateTopicsResponse {
            topics: vec![topic],
            ..Default::default()
        };
        let offset = Offset(10 + sequence.cast_signed());
        let provenance = MetadataProvenance {
            offset,
            epoch: LeaderEpoch(1),
            timestamp: Timestamp(0),
        };
        MetadataLogEntry {
            provenance,
            record: attempt(sequence).executed_record(key, 7, &response).0,
        }
    }

    /// Returns the length of the topic name in the stored response.
    fn find(
        executed: &ExecutedRequests,
        attempt: RequestAttempt,
        uncommitted: &VecDeque<MetadataLogEntry>,
    ) -> Result<Option<usize>, ErrorCode> {
        let received = RequestAttempt::from_tags(&attempt.to_tags()).unwrap();
        let found =
            executed.find_response::<CreateTopicsRequest<'static>>(received, 7, uncommitted);
        found
            .map(|response| response.map(|response| response.topics[0].name.len()))
            .map_err(|error| error.code)
    }

    #[test]
    fn repeated_request_gets_the_first_response() {
        let mut executed = ExecutedRequests::starting_at(Offset(10));
        executed.on_committed(&[marker(0, ApiKey::CreateTopics, 1)]);
        let uncommitted = VecDeque::from([marker(1, ApiKey::CreateTopics, 2)]);
        let found = [attempt(0).retry(), attempt(1), attempt(2).retry()]
            .map(|one| find(&executed, one, &uncommitted));
        assert_eq!(found, [Ok(Some(1)), Ok(Some(2)), Ok(None)]);
    }

    #[test]
    fn request_whose_response_is_unknown_is_not_executed_again() {
        let (mut executed, none) = (ExecutedRequests::starting_at(Offset(10)), VecDeque::new());
        executed.on_committed(&[
            marker(0, ApiKey::CreateTopics, 20_000),
            marker(1, ApiKey::CreateDelegationToken, 1),
        ]);
        let unknown = Err(ErrorCode::RequestTimedOut);
        assert_eq!(
            [0, 1].map(|sequence| find(&executed, attempt(sequence).retry(), &none)),
            [unknown; 2]
        );
        (2..100).for_each(|sequence| {
            executed.on_committed(&[marker(sequence, ApiKey::CreateTopics, 16_000)])
        });
        assert_eq!(
            find(&executed, attempt(2).retry(), &none),
            unknown,
            "the request should have been evicted"
        );
        assert_eq!(
            find(&executed, attempt(100), &none),
            Ok(None),
            "a first attempt should be executed"
        );
    }
}
