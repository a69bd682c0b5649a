//! The SASL state of a connection.

use crate::request::identity::AuthenticationMethod;
use crate::request::open_logins::OpenLogin;
use auth::SaslServer;
use network::ProtocolError;
use protocol::ApiKey;
use std::cell::RefCell;
use std::rc::Rc;
use types::MonotonicTime;

/// The result of a successful SASL exchange.
#[derive(Debug)]
pub(crate) struct VerifiedLogin {
    pub(crate) user: String,
    pub(crate) method: AuthenticationMethod,
    /// `None` for Kerberos, whose users this cluster does not manage.
    pub(crate) open_login: Option<OpenLogin>,
    pub(crate) reauth_deadline: Option<MonotonicTime>,
}

/// The SASL authentication state of a connection whose listener requires it.
#[derive(Debug, Default)]
pub(crate) struct SaslSessionState {
    /// The SASL exchange in progress. It is shared with the future that waits for a Kerberos ticket to be validated.
    pub(crate) exchange: Rc<RefCell<Option<SaslServer>>>,
    /// A login that a worker thread has verified. The session applies it before it handles the next request.
    pub(crate) verified: Rc<RefCell<Option<VerifiedLogin>>>,
    /// Whether SASL tokens are sent raw, without Kafka request framing, as after SaslHandshake v0.
    pub(crate) uses_raw_tokens: bool,
    /// The authenticated user.
    pub(crate) user: Option<String>,
    /// The re-authentication deadline.
    pub(crate) reauth_deadline: Option<MonotonicTime>,
}

impl SaslSessionState {
    pub(crate) fn is_authenticated(&self) -> bool {
        self.user.is_some() || self.verified.borrow().is_some()
    }

    /// Checks whether a request may be served now.
    ///
    /// # Errors
    /// Returns the reason to close the connection if the client has not authenticated or its session has expired.
    pub(crate) fn check_request_allowed(
        &self,
        key: ApiKey,
        now: MonotonicTime,
    ) -> Result<(), ProtocolError> {
        // These are allowed even after the session has expired, so that the client can re-authenticate (KIP-368).
        if matches!(key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) {
            return Ok(());
        }

        if !self.is_authenticated() && key != ApiKey::ApiVersions {
            return Err(format!(
                "received a {} request before the client authenticated",
                key.name()
            )
            .into());
        }

        let has_expired = self.reauth_deadline.is_some_and(|deadline| deadline <= now);
        if has_expired {
            return Err("the SASL session expired and the client did not re-authenticate".into());
        }

        Ok(())
    }

    /// Returns whether the next frame is a raw SASL token rather than a request.
    pub(crate) fn expects_raw_token(&self) -> bool {
        self.uses_raw_tokens && self.exchange.borrow().is_some()
    }
}
