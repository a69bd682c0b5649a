//! The error types of this crate.

types::message_error! {
    /// A client failed to authenticate. The message is for the log, and contains no secret.
    pub struct AuthError
}
