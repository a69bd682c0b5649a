//! The error types of this crate.

types::message_error! {
    /// A connection cannot continue, because a frame is invalid or cannot be encoded.
    pub struct ProtocolError
}
