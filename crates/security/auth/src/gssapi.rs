//! The parts of SASL/GSSAPI (RFC 4752) that need no Kerberos library: configuration, principal mapping and the
//! negotiation of the security layer.
//!
//! An exchange has two phases. First, a Kerberos library establishes a [`SecurityContext`]. Then the server offers
//! security layers and the client selects one, in messages that the context protects. As in Kafka, the only layer is
//! "none": Kerberos authenticates the connection, and TLS encrypts it.

mod login;
mod name_rules;

pub use login::{KerberosLogin, TicketCache};
pub use name_rules::KerberosNameRules;

use crate::error::AuthError;
use std::fmt;

/// The bit for "no security layer" in the first byte of an offer or a selection.
const NO_SECURITY_LAYER: u8 = 1;
/// The message that offers or selects no security layer. The last three bytes are the layer's maximum message size.
const AUTHENTICATION_ONLY: [u8; 4] = [NO_SECURITY_LAYER, 0, 0, 0];

/// An established GSS-API security context (RFC 2743). Its methods do no I/O.
pub trait SecurityContext: fmt::Debug + Send + Sync {
    /// Returns `message` with integrity protection, as `GSS_Wrap` does.
    ///
    /// # Errors
    /// Returns the Kerberos library's error.
    fn wrap_message(&mut self, message: &[u8]) -> Result<Vec<u8>, AuthError>;

    /// Verifies a token from the peer and returns its message, as `GSS_Unwrap` does.
    ///
    /// # Errors
    /// Fails if the token is malformed, forged or replayed.
    fn unwrap_message(&mut self, token: &[u8]) -> Result<Vec<u8>, AuthError>;
}

/// The result of validating a client's Kerberos ticket.
#[derive(Debug)]
pub struct AcceptedTicket {
    /// The context that the client and the server now share.
    pub context: Box<dyn SecurityContext>,
    /// The client's principal, such as `alice@EXAMPLE.COM`.
    pub client_principal: String,
    /// The token that proves the server's identity. It is empty unless the client requested mutual authentication.
    pub reply_token: Vec<u8>,
}

/// Returns the server's offer of security layers.
pub(crate) fn offer_security_layer(
    context: &mut dyn SecurityContext,
) -> Result<Vec<u8>, AuthError> {
    context.wrap_message(&AUTHENTICATION_ONLY)
}

/// Checks the client's response to the offer.
///
/// The response may end with an authorization ID, which asks to act as another user. As in Kafka, the ID is not used,
/// and the client always acts as the principal of its ticket. It cannot be rejected either, because librdkafka sends
/// its `sasl.kerberos.principal`, which need not match the ticket.
pub(crate) fn check_selected_layer(
    context: &mut dyn SecurityContext,
    token: &[u8],
) -> Result<(), AuthError> {
    match context.unwrap_message(token)?[..] {
        [NO_SECURITY_LAYER, _, _, _, ..] => Ok(()),
        _ => Err("the client selected a GSSAPI security layer that was not offered; use SASL_SSL to encrypt".into()),
    }
}

/// Returns the client's response to the server's offer of security layers.
///
/// # Errors
/// Fails if the offer is not authentic or requires a security layer.
pub fn select_security_layer(
    context: &mut dyn SecurityContext,
    offer: &[u8],
) -> Result<Vec<u8>, AuthError> {
    match context.unwrap_message(offer)?[..] {
        [layers, _, _, _] if layers & NO_SECURITY_LAYER != 0 => {
            context.wrap_message(&AUTHENTICATION_ONLY)
        }
        _ => Err(
            "the broker requires a GSSAPI security layer, which the Kafka protocol does not use"
                .into(),
        ),
    }
}

#[cfg(test)]
mod tests;
