//! SASL/PLAIN (RFC 4616): a single message with the username and password.

use crate::error::AuthError;

/// Builds the client's message.
pub(crate) fn encode_client_message(user: &str, password: &str) -> Vec<u8> {
    format!("\0{user}\0{password}").into_bytes()
}

/// The parts of a client's message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientMessage<'a> {
    /// The user that the client wants to act as; empty to act as itself.
    pub(crate) authorization_id: &'a str,
    pub(crate) user: &'a str,
    pub(crate) password: &'a str,
}

/// Parses a message. The error texts match Kafka's.
pub(crate) fn parse_client_message(message: &[u8]) -> Result<ClientMessage<'_>, AuthError> {
    let text = std::str::from_utf8(message)
        .map_err(|_| "Invalid SASL/PLAIN response: it is not UTF-8".to_owned())?;
    let parts: Vec<&str> = text.splitn(4, '\0').collect();
    let [authorization_id, user, password] = parts[..] else {
        return Err(format!(
            "Invalid SASL/PLAIN response: expected 3 tokens, got {}",
            parts.len()
        )
        .into());
    };

    if user.is_empty() {
        return Err("Authentication failed: username not specified".into());
    }
    if password.is_empty() {
        return Err("Authentication failed: password not specified".into());
    }

    Ok(ClientMessage {
        authorization_id,
        user,
        password,
    })
}

#[cfg(test)]
mod tests {
    use super::{ClientMessage, encode_client_message, parse_client_message};

    #[test]
    fn malformed_or_incomplete_plain_message_is_rejected() {
        let parsed = ClientMessage {
            authorization_id: "",
            user: "alice",
            password: "pass word",
        };
        assert_eq!(
            parse_client_message(&encode_client_message("alice", "pass word")),
            Ok(parsed)
        );
        for invalid in [
            &b""[..],
            b"alice",
            b"\0alice",
            b"\0alice\0",
            b"\0\0secret",
            b"\0a\0b\0c",
            b"\0\xff\0b",
        ] {
            assert!(parse_client_message(invalid).is_err(), "{invalid:?}");
        }
    }
}
