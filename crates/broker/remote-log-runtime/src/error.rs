//! The error types of this crate.

types::message_error! {
    /// An upload, a deletion or a metadata write failed. It is logged and retried.
    pub(crate) struct TieringError
}
