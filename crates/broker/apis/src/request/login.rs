//! The SASL state of a connection.

use auth::ServerLogin;
use network::ProtocolError;
use protocol::ApiKey;
use types::Monotonic;

/// The login of a connection whose listener asks for one.
#[derive(Debug, Default)]
pub(crate) struct Login {
    /// The exchange under way.
    pub(crate) exchange: Option<ServerLogin>,
    /// Its messages come without a request around them, as after SaslHandshake 0.
    pub(crate) is_bare: bool,
    /// The user that it has logged in as.
    pub(crate) user: Option<String>,
    /// When it has to have logged in again.
    pub(crate) ends: Option<Monotonic>,
}

impl Login {
    pub(crate) fn is_done(&self) -> bool {
        self.user.is_some()
    }

    /// Whether a request may be answered now.
    ///
    /// # Errors
    /// Why the connection ends instead.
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

    /// Whether the next frame is a message of the mechanism, and no request.
    pub(crate) fn takes_bare_messages(&self) -> bool {
        self.is_bare && self.exchange.is_some()
    }
}
