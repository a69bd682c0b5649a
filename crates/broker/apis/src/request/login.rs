//! The SASL state of a connection.

use auth::ServerLogin;
use network::ProtocolError;
use protocol::ApiKey;
use types::Monotonic;

/// The SASL authentication state of a connection whose listener requires it.
#[derive(Debug, Default)]
pub(crate) struct SaslSessionState {
    /// The SASL exchange in progress.
    pub(crate) exchange: Option<ServerLogin>,
    /// Whether SASL tokens are sent raw, without Kafka request framing, as after SaslHandshake v0.
    pub(crate) is_bare: bool,
    /// The authenticated user.
    pub(crate) user: Option<String>,
    /// The re-authentication deadline.
    pub(crate) ends: Option<Monotonic>,
}

impl SaslSessionState {
    pub(crate) fn is_done(&self) -> bool {
        self.user.is_some()
    }

    /// Checks whether a request may be served now.
    ///
    /// # Errors
    /// Returns the reason to close the connection if the client has not authenticated or its session has expired.
    pub(crate) fn admit(&self, key: ApiKey, now: Monotonic) -> Result<(), ProtocolError> {
        if matches!(key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) {
            return Ok(());
        }
        if !self.is_done() && key != ApiKey::ApiVersions {
            return Err(format!("received a {} request before the client authenticated", key.name()).into());
        }
        match self.ends {
            Some(ends) if ends <= now => Err("the SASL session expired and the client did not re-authenticate".into()),
            _ => Ok(()),
        }
    }

    /// Returns whether the next frame is a raw SASL token rather than a request.
    pub(crate) fn takes_bare_messages(&self) -> bool {
        self.is_bare && self.exchange.is_some()
    }
}
