//! The errors of requests to a schema registry.

use channel::HttpError;
use hyper::StatusCode;
use schema_formats::ValidationError;

/// The reason why a call to a schema registry failed.
#[derive(Debug, thiserror::Error)]
pub enum RegistryClientError {
    /// The registry has rejected the request, and explained why.
    #[error("the schema registry responded with {status}: {message}")]
    Rejected {
        /// The status of the response.
        status: StatusCode,
        /// The start of the registry's explanation.
        message: String,
    },
    /// The request has no usable response.
    #[error("request to the schema registry at {urls} failed for {path}: {failure}")]
    Request {
        /// The URLs of the registry's instances, separated by commas.
        urls: String,
        /// The path of the request.
        path: String,
        /// What went wrong.
        failure: RequestFailure,
    },
}

/// The reason why a request has no usable response.
#[derive(Debug, thiserror::Error)]
pub enum RequestFailure {
    /// The URL or a header is invalid.
    #[error("{0}; check the registry URL")]
    InvalidRequest(hyper::http::Error),
    /// No complete response arrived.
    #[error("{0}; check the registry URL")]
    NoResponse(HttpError),
    /// The registry requires other credentials.
    #[error("set basic.auth.user.info to USER:PASSWORD")]
    Unauthorized,
    /// The response has an error status, and is not in a registry's format.
    #[error("{status}: {body}")]
    UnexpectedStatus {
        /// The status of the response.
        status: StatusCode,
        /// The start of the response's body.
        body: String,
    },
    /// The response is not the expected JSON.
    #[error("{0}")]
    MalformedResponse(serde_json::Error),
    /// The server does not register schemas at this path.
    #[error("endpoint not found")]
    EndpointNotFound,
    /// The response lacks the schema's ID.
    #[error("the response contains no ID")]
    MissingId,
    /// The response lacks the schema's text.
    #[error("the response contains no schema")]
    MissingSchema,
    /// A referenced schema does not exist.
    #[error("a schema references this subject version, which does not exist")]
    MissingReference,
    /// The schema has too many direct and transitive references.
    #[error("a schema has more than {limit} references")]
    TooManyReferences {
        /// The maximum number of references.
        limit: usize,
    },
    /// The schema is not Avro, Protobuf or JSON Schema.
    #[error("the schema has an unknown type")]
    UnknownSchemaType,
    /// The schema cannot be parsed.
    #[error("{0}")]
    InvalidSchema(ValidationError),
}

impl RegistryClientError {
    /// Returns whether Thalweg's registry has rejected the request because the user may not describe a topic.
    #[must_use]
    pub fn is_describe_denied(&self) -> bool {
        let RegistryClientError::Rejected { status, message } = self else {
            return false;
        };

        // The REST API has one error code for all denials, so only the message names the missing permission.
        *status == StatusCode::FORBIDDEN && message.contains("is not authorized to DESCRIBE TOPIC")
    }

    /// Returns whether the registry has returned a schema that this client cannot use.
    pub(crate) fn is_invalid_schema(&self) -> bool {
        matches!(
            self,
            RegistryClientError::Request {
                failure: RequestFailure::TooManyReferences { .. }
                    | RequestFailure::UnknownSchemaType
                    | RequestFailure::InvalidSchema(_),
                ..
            }
        )
    }
}
