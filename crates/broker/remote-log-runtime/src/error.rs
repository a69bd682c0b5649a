//! The error types of this crate.

types::message_error! {
    /// The error for a failed upload, deletion or metadata write in tiered storage. The failure is logged and the
    /// operation is retried.
    pub(crate) struct TieringError
}
