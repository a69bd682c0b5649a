//! The SASL exchange of a new connection.

use super::error::ChannelError;
use super::handle::Channel;
use crate::client_security::{SaslLogin, random_hex};
use auth::{Mechanism, SaslClient};
use protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use std::borrow::Cow;
use std::sync::Arc;
use tokio::time::Duration;
use types::ErrorCode;

/// The fraction of a SASL session's lifetime after which the connection is replaced, so that the session does not
/// expire during a request.
const SESSION_SHARE: f64 = 0.85;

/// Authenticates to the broker on `host`, and returns how long the session may be used.
#[cfg_attr(
    not(feature = "kerberos"),
    expect(unused_variables, reason = "only Kerberos needs the host")
)]
pub(super) async fn authenticate(
    channel: &Channel,
    login: &SaslLogin,
    host: &str,
) -> Result<Option<Duration>, ChannelError> {
    #[cfg(feature = "kerberos")]
    if let crate::client_security::CredentialSource::Kerberos(initiator) = &login.credentials {
        send_handshake(channel, login.mechanism).await?;
        return authenticate_with_kerberos(channel, initiator, host).await;
    }

    let failed = |reason: &str| authentication_failed(channel, reason);
    let credentials = login
        .current_credentials()
        .await
        .map_err(|error| failed(&error.to_string()))?;
    let credentials = credentials.expect("every login except Kerberos has a password or token");
    let mut client = SaslClient::new(login.mechanism, &credentials, &random_hex())
        .map_err(|error| failed(&error))?;

    send_handshake(channel, login.mechanism).await?;

    let mut message = client.first_message();
    loop {
        let (challenge, lifetime) = exchange_message(channel, &message).await?;

        match client.respond(&challenge).map_err(|error| failed(&error))? {
            Some(next) => message = next,
            None => return Ok(lifetime),
        }
    }
}

/// Runs the GSSAPI exchange (RFC 4752), and returns how long the session may be used.
#[cfg(feature = "kerberos")]
async fn authenticate_with_kerberos(
    channel: &Channel,
    initiator: &Arc<kerberos::Initiator>,
    host: &str,
) -> Result<Option<Duration>, ChannelError> {
    let failed = |error: kerberos::KerberosError| {
        if error.is_retriable {
            ChannelError::Connect {
                address: channel.address().to_string(),
                reason: error.message,
                is_connection_refused: false,
            }
        } else {
            authentication_failed(channel, &error.message)
        }
    };

    let (mut exchange, mut message) = initiator.start(host).await.map_err(failed)?;
    loop {
        let response = exchange_message(channel, &message).await;
        // The broker may have rejected the ticket because its key has changed.
        if let Err(ChannelError::AuthenticationFailed { .. }) = response {
            initiator.renew_early();
        }

        let (challenge, lifetime) = response?;
        match exchange.respond(&challenge).await.map_err(failed)? {
            Some(next) => (exchange, message) = next,
            None => return Ok(lifetime),
        }
    }
}

/// Tells the broker which mechanism follows. Fails if the broker has not enabled it.
async fn send_handshake(channel: &Channel, mechanism: Mechanism) -> Result<(), ChannelError> {
    // After version 0, the SASL messages are not wrapped in Kafka requests. Every broker since Kafka 1.0 has version 1.
    let version = channel.negotiate_version::<SaslHandshakeRequest<'_>>(1..=i16::MAX)?;
    let request = SaslHandshakeRequest {
        mechanism: Cow::Borrowed(mechanism.name()),
    };

    let frame = channel.send(&request, version).await?;
    let response = frame.decode()?;
    if response.error_code == ErrorCode::None.code() {
        return Ok(());
    }

    let reason = if response.mechanisms.is_empty() {
        format!(
            "SaslHandshake failed with {}",
            error_name(response.error_code)
        )
    } else {
        let enabled = response.mechanisms.join(", ");
        format!(
            "the broker does not support SASL mechanism {mechanism}; enabled mechanisms: {enabled}"
        )
    };
    Err(authentication_failed(channel, &reason))
}

/// Sends a SASL message. Returns the broker's message, and how long the session may be used if the exchange ends here.
async fn exchange_message(
    channel: &Channel,
    message: &[u8],
) -> Result<(Vec<u8>, Option<Duration>), ChannelError> {
    let version = channel.negotiate_version::<SaslAuthenticateRequest<'_>>(0..=i16::MAX)?;
    let request = SaslAuthenticateRequest {
        auth_bytes: Cow::Borrowed(message),
        ..SaslAuthenticateRequest::default()
    };

    let frame = channel.send(&request, version).await?;
    let response = frame.decode()?;
    if response.error_code != ErrorCode::None.code() {
        let message = response.error_message.as_deref();
        let reason = message.unwrap_or_else(|| error_name(response.error_code));
        return Err(authentication_failed(channel, reason));
    }

    // A lifetime of 0 means that the session never expires (KIP-368). Otherwise only part of it is used, so
    // that the session does not expire during a request.
    let lifetime = match u64::try_from(response.session_lifetime_ms) {
        Ok(0) | Err(_) => None,
        Ok(millis) => Some(Duration::from_millis(millis).mul_f64(SESSION_SHARE)),
    };
    Ok((response.auth_bytes.to_vec(), lifetime))
}

fn authentication_failed(channel: &Channel, reason: &str) -> ChannelError {
    ChannelError::AuthenticationFailed {
        address: channel.address(),
        reason: Arc::from(reason),
    }
}

fn error_name(code: i16) -> &'static str {
    ErrorCode::from_code(code).map_or("an unknown error", ErrorCode::name)
}
