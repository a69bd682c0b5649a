//! The error types of this crate.

use partition_log::DiskError;
use remote_storage::RemoteStorageError;

types::message_error! {
    /// The error for a failed upload, deletion or metadata write in tiered storage. The failure is logged and the
    /// operation is retried.
    pub(crate) struct TieringError
}

impl From<RemoteStorageError> for TieringError {
    fn from(error: RemoteStorageError) -> Self {
        error.to_string().into()
    }
}

impl From<DiskError> for TieringError {
    fn from(error: DiskError) -> Self {
        error.to_string().into()
    }
}
