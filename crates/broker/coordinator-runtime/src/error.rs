//! The error types of this crate.

types::message_error! {
    /// A record of an internal topic could not be read, decoded or written.
    pub struct InternalTopicError
}
