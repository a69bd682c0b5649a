//! The errors of connecting to a broker and of sending requests to it.

use protocol::wire::{DecodeError, EncodeError};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// An error on a channel.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChannelError {
    /// The connection could not be established.
    #[error("cannot connect to {address}: {reason}")]
    Connect {
        /// The target address.
        address: String,
        /// The underlying error message.
        reason: String,
        /// Whether the connection was refused, which means that nothing listens on the port.
        is_connection_refused: bool,
    },
    /// The request timed out, and the channel is closed.
    #[error("{address} did not respond to {api} within {millis} ms")]
    Timeout {
        /// The broker.
        address: SocketAddr,
        /// The API of the request.
        api: &'static str,
        /// The timeout in milliseconds.
        millis: u128,
    },
    /// The connection closed. Whether the request was executed is unknown.
    #[error("the connection to {address} was closed: {reason}")]
    Closed {
        /// The broker.
        address: SocketAddr,
        /// The reason for the close.
        reason: Arc<str>,
    },
    /// Authentication failed: the broker rejected this client or could not prove its own identity. Retrying does not
    /// help.
    #[error("authentication with {address} failed: {reason}")]
    AuthenticationFailed {
        /// The broker.
        address: SocketAddr,
        /// The broker's error message, or a description of the failure.
        reason: Arc<str>,
    },
    /// The request cannot be encoded in this version.
    #[error("failed to encode the {api} request: {error}")]
    Encode {
        /// The API of the request.
        api: &'static str,
        /// The encoding error.
        error: EncodeError,
    },
    /// The response is malformed.
    #[error("failed to decode the {api} response: {error}")]
    Decode {
        /// The API of the response.
        api: &'static str,
        /// The decoding error.
        error: DecodeError,
    },
    /// The broker and this client support no common version of the API.
    #[error(
        "{address} supports {api} {broker_versions}, but this client supports {client_versions}"
    )]
    UnsupportedVersion {
        /// The broker.
        address: SocketAddr,
        /// The API.
        api: &'static str,
        /// The versions that the broker supports, as text.
        broker_versions: String,
        /// The versions that this client supports, as text.
        client_versions: String,
    },
}

impl ChannelError {
    /// Creates the error for a failed connection attempt that was not refused.
    pub(super) fn connect_failed(address: &str, reason: impl fmt::Display) -> ChannelError {
        ChannelError::Connect {
            address: address.to_owned(),
            reason: reason.to_string(),
            is_connection_refused: false,
        }
    }

    pub(crate) fn is_connection_refused(&self) -> bool {
        matches!(
            self,
            ChannelError::Connect {
                is_connection_refused: true,
                ..
            }
        )
    }
}
