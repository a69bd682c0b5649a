//! Client errors. Each error message is a single sentence that tells the user what went wrong in actionable terms.

use crate::fetch_types::Discontinuity;
use crate::metadata::TopicMetadata;
use channel::ChannelError;
use record::{BatchError, CompressError};
use types::ErrorCode;

const WRONG_ADDRESS_ADVICE: &str =
    "set advertised.listeners on that broker to an address that its clients can reach";
/// A broker that has crashed or is frozen stays in the metadata until its session expires.
const UNKNOWN_CAUSE_ADVICE: &str = "the broker may be down or frozen; if it responds to other clients, check the network and its advertised address";

/// An error of any client operation.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No bootstrap server responded.
    #[error("cannot reach any broker at {bootstrap}: {last_error}")]
    Unreachable {
        /// The addresses tried.
        bootstrap: String,
        /// The error from the last address.
        last_error: String,
        /// Whether the last address accepted the connection and then closed it.
        was_closed: bool,
    },
    /// A broker is unreachable at its advertised address.
    #[error("{0}")]
    AdvertisedUnreachable(AdvertisedUnreachable),
    /// A connection failed.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// A broker returned an error code.
    #[error("{context}: {}{}", .code.name(), .message.as_ref().map(|text| format!(" ({text})")).unwrap_or_default())]
    Broker {
        /// Description of the failed operation, such as `cannot create topic x`.
        context: String,
        /// The error code.
        code: ErrorCode,
        /// The broker's error message, if any.
        message: Option<String>,
    },
    /// The operation timed out. `context` is the start of the message, such as `cannot create topic x`.
    #[error("{context} within {millis} ms; the last error was: {last_error}")]
    Deadline {
        /// Description of the failed operation.
        context: String,
        /// The timeout in milliseconds.
        millis: u128,
        /// The last error.
        last_error: String,
    },
    /// Fetched records are corrupt.
    #[error("{topic}-{partition} has a corrupt batch at offset {offset}: {reason}")]
    Corrupt {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// The batch's base offset, or the fetch position if the batch cannot be parsed.
        offset: i64,
        /// Description of the corruption.
        reason: String,
    },
    /// A consumer's position does not refer to the partition's current log, and its reset policy is to fail. The
    /// error's code is OFFSET_OUT_OF_RANGE.
    #[error("cannot continue to read {topic}-{partition}: {cause}")]
    PositionLost {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// What happened to the log.
        cause: Discontinuity,
    },
    /// Fetched records use a codec that is not among the enabled Cargo features.
    #[error(
        "cannot read {topic}-{partition}: this program was built without the Cargo feature `{codec}`"
    )]
    MissingCodec {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// The name of the codec and of its feature.
        codec: &'static str,
    },
    /// An option or a property is unsupported, or has an invalid value.
    #[error("{name}: {reason}")]
    Config {
        /// The name of the Kafka property, or of the option if there is no such property.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A topic exists, but lacks the partition.
    #[error("topic {topic} has {partition_count} partitions; partition {partition} does not exist")]
    UnknownPartition {
        /// The topic.
        topic: String,
        /// The partition that was asked for.
        partition: i32,
        /// The topic's number of partitions.
        partition_count: usize,
    },
    /// A group consumer was asked about a partition that it does not have, possibly because of a rebalance.
    #[error("{topic}-{partition} is not assigned to this consumer")]
    NotAssigned {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
    },
    /// A record was not sent, because its transaction was aborted first.
    #[error("the transaction was aborted")]
    TransactionAborted,
    /// The method cannot be called in this state, such as a commit without a transaction.
    #[error("{0}")]
    IllegalState(&'static str),
    /// A response lacks what was requested, or another member of the group has sent something unreadable.
    #[error("{context}: {reason}")]
    MalformedResponse {
        /// Description of the failed operation.
        context: String,
        /// What is wrong with the response.
        reason: String,
    },
    /// A background task has panicked, or its runtime has shut down.
    #[error("a background task of the client failed: {0}")]
    TaskFailed(String),
    /// The operation is impossible with these arguments, or in the cluster's current state.
    #[error("{0}")]
    Invalid(String),
}

/// The error returned when this client cannot connect to the address that a broker advertises.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "broker {broker} advertises {address} (according to {metadata_source}), which is unreachable from here \
     ({reason}): {}",
    if self.is_broker_running { WRONG_ADDRESS_ADVICE } else { UNKNOWN_CAUSE_ADVICE }
)]
pub struct AdvertisedUnreachable {
    /// The broker's id.
    pub broker: i32,
    /// The advertised address.
    pub address: String,
    /// The address of the broker that returned the metadata.
    pub metadata_source: String,
    /// The operating system's error message.
    pub reason: String,
    /// Whether the broker is known to be running. If so, the advertised address itself must be wrong.
    pub is_broker_running: bool,
}

impl Error {
    /// Creates an error from a broker's error code. A code unknown to Kafka 4.4 becomes UNKNOWN_SERVER_ERROR, with the
    /// number in the message.
    pub(crate) fn broker(context: impl Into<String>, code: i16, message: Option<&str>) -> Error {
        let (code, message) = match ErrorCode::from_code(code) {
            Some(known_code) => (
                known_code,
                message.filter(|text| !text.is_empty()).map(str::to_owned),
            ),
            None => (
                ErrorCode::UnknownServerError,
                Some(format!("error code {code}")),
            ),
        };

        Error::Broker {
            context: context.into(),
            code,
            message,
        }
    }

    /// Returns `Ok` for code 0 and a broker error otherwise.
    ///
    /// # Errors
    /// Returns [`Error::Broker`] with `context`, which describes the operation, and the broker's `message`.
    pub fn check_error_code(
        context: impl Into<String>,
        code: i16,
        message: Option<&str>,
    ) -> Result<(), Error> {
        if code == 0 {
            Ok(())
        } else {
            Err(Error::broker(context, code, message))
        }
    }

    /// Creates the error for a response that has no entry for what was requested. `context` describes the operation.
    #[must_use]
    pub fn empty_response(context: &str) -> Error {
        Error::malformed(context, "empty response")
    }

    pub(crate) fn malformed(context: impl Into<String>, reason: impl Into<String>) -> Error {
        Error::MalformedResponse {
            context: context.into(),
            reason: reason.into(),
        }
    }

    pub(crate) fn config(name: &str, reason: impl Into<String>) -> Error {
        Error::Config {
            name: name.to_owned(),
            reason: reason.into(),
        }
    }

    pub(crate) fn unknown_partition(topic: &TopicMetadata, partition: i32) -> Error {
        Error::UnknownPartition {
            topic: topic.name.clone(),
            partition,
            partition_count: topic.partitions.len(),
        }
    }

    /// Creates the error for a fetched batch at `offset` whose records cannot be read.
    pub(crate) fn unreadable_batch(
        topic: &str,
        partition: i32,
        offset: i64,
        error: &BatchError,
    ) -> Error {
        let topic = topic.to_owned();

        match error {
            BatchError::Compression(CompressError::Unavailable(codec)) => Error::MissingCodec {
                topic,
                partition,
                codec,
            },
            _ => Error::Corrupt {
                topic,
                partition,
                offset,
                reason: error.to_string(),
            },
        }
    }

    /// Returns whether the client itself has rejected the call, because of its arguments or the state that it found.
    #[must_use]
    pub fn is_invalid_call(&self) -> bool {
        matches!(
            self,
            Error::Config { .. }
                | Error::UnknownPartition { .. }
                | Error::NotAssigned { .. }
                | Error::IllegalState(_)
                | Error::Invalid(_)
        )
    }

    /// Returns the error code if this error came from a broker.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Error::Broker { code, .. } => Some(*code),
            Error::PositionLost { .. } => Some(ErrorCode::OffsetOutOfRange),
            _ => None,
        }
    }

    /// Returns whether the request failed because the broker and this client have no version of the API in common. This
    /// happens if the broker is older or is a different Kafka implementation.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        matches!(
            self,
            Error::Channel(ChannelError::UnsupportedVersion { .. })
        )
    }

    /// Returns whether a commit failed because the group is rebalancing, or has removed the member.
    #[must_use]
    pub fn is_assignment_lost(&self) -> bool {
        matches!(
            self.code(),
            Some(
                ErrorCode::RebalanceInProgress
                    | ErrorCode::IllegalGeneration
                    | ErrorCode::UnknownMemberId
                    | ErrorCode::StaleMemberEpoch
            )
        )
    }

    /// Returns whether a retry with fresh metadata may succeed.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            // Kafka does not mark NOT_CONTROLLER as retriable, but it only means that an admin request went to a former
            // controller, so a retry can succeed.
            Error::Broker { code, .. } => code.is_retriable() || *code == ErrorCode::NotController,
            Error::Channel(error) => {
                matches!(
                    error,
                    ChannelError::Connect { .. }
                        | ChannelError::Closed { .. }
                        | ChannelError::Timeout { .. }
                )
            }
            Error::AdvertisedUnreachable(advertised) => !advertised.is_broker_running,
            Error::Unreachable { .. } => true,
            Error::Deadline { .. }
            | Error::Corrupt { .. }
            | Error::PositionLost { .. }
            | Error::MissingCodec { .. }
            | Error::Config { .. }
            | Error::UnknownPartition { .. }
            | Error::NotAssigned { .. }
            | Error::TransactionAborted
            | Error::IllegalState(_)
            | Error::MalformedResponse { .. }
            | Error::TaskFailed(_)
            | Error::Invalid(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ChannelError, Error};
    use std::net::{Ipv4Addr, SocketAddr};

    #[test]
    fn is_unsupported_detects_api_version_mismatch() {
        let (address, api) = (
            SocketAddr::from((Ipv4Addr::LOCALHOST, 9092)),
            "DescribeQuorum",
        );
        let (broker_versions, client_versions) =
            ("no version of it".to_owned(), "0 to 2".to_owned());
        assert!(
            Error::from(ChannelError::UnsupportedVersion {
                address,
                api,
                broker_versions,
                client_versions
            })
            .is_unsupported()
        );
        assert!(
            !Error::from(ChannelError::Timeout {
                address,
                api,
                millis: 5
            })
            .is_unsupported()
        );
        assert!(!Error::broker("cannot describe the metadata quorum", 35, None).is_unsupported());
    }
}
