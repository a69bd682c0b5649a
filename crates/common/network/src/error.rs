//! The error types of this crate.

types::message_error! {
    /// An error that forces a connection to close, because a frame is invalid or cannot be encoded.
    pub struct ProtocolError
}
