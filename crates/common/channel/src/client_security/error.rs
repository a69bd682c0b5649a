//! The errors of obtaining an OAuth token.

#[cfg(feature = "tls")]
use crate::http_client::HttpError;
use std::io;
use std::path::PathBuf;

/// The reason why a login has no OAuth token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The token file cannot be read.
    #[error("cannot read {}: {error}", path.display())]
    File {
        /// The path of the token file.
        path: PathBuf,
        /// The error of the read.
        error: io::Error,
    },
    /// The request to the identity provider failed.
    #[cfg(feature = "tls")]
    #[error("failed to get a token from {url}: {error}")]
    Request {
        /// The token endpoint.
        url: String,
        /// The error of the request.
        error: HttpError,
    },
    /// The identity provider responded without a token.
    #[error("the response from {url} has no access_token")]
    MissingToken {
        /// The token endpoint.
        url: String,
    },
}
