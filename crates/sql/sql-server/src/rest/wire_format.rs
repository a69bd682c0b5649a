//! The content type and the error codes of the ksqlDB API.

pub(super) const JSON_CONTENT_TYPE: &str = "application/json";

/// The ksqlDB error codes.
pub(super) const ERROR_CODE_BAD_STATEMENT: u32 = 40001;

pub(super) const ERROR_CODE_BAD_REQUEST: u32 = 40000;

pub(super) const ERROR_CODE_NOT_FOUND: u32 = 40400;

pub(super) const ERROR_CODE_FORBIDDEN: u32 = 40300;

pub(super) const ERROR_CODE_SERVER_ERROR: u32 = 50000;
