//! Browser sessions.
//!
//! A session stores the user's credentials, not permissions. The credentials are revalidated against the cluster every
//! ten seconds (`schema_registry::LoginGate`), so a password change ends the session. This module does no I/O, except
//! that session IDs come from the system's random source.

use crate::oidc::{OidcTokens, TokenRefresh};
use auth::Credentials;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// The session cookie. Scripts cannot read it, and it is not sent on cross-site requests.
pub(crate) const SESSION_COOKIE: &str = "thalweg-console";
/// Idle time after which a session expires.
const IDLE_MAX: Duration = Duration::from_secs(12 * 60 * 60);
const SESSIONS_MAX: usize = 10_000;

/// All sessions, keyed by session ID.
#[derive(Default)]
pub(crate) struct Sessions(HashMap<String, Session>);

struct Session {
    credentials: Credentials,
    last_used: Instant,
    /// The refresh token, for sessions from an identity provider.
    refresh: Option<TokenRefresh>,
}

impl Sessions {
    /// Creates a session and returns its ID. Evicts the least recently used session if the limit is reached.
    pub(crate) fn create(
        &mut self,
        now: Instant,
        credentials: Credentials,
        refresh: Option<TokenRefresh>,
    ) -> String {
        self.0
            .retain(|_, session| now.duration_since(session.last_used) < IDLE_MAX);
        if self.0.len() >= SESSIONS_MAX {
            self.evict_least_recently_used();
        }

        let name = network::random_hex();
        let session = Session {
            credentials,
            last_used: now,
            refresh,
        };
        self.0.insert(name.clone(), session);
        name
    }

    fn evict_least_recently_used(&mut self) {
        let oldest = self.0.iter().min_by_key(|(_, session)| session.last_used);
        if let Some((name, _)) = oldest {
            let name = name.clone();
            self.0.remove(&name);
        }
    }

    /// Returns the session's credentials and marks it as used.
    pub(crate) fn credentials(&mut self, now: Instant, name: &str) -> Option<Credentials> {
        let session = self.0.get_mut(name)?;
        if now.duration_since(session.last_used) >= IDLE_MAX {
            return None;
        }

        session.last_used = now;
        Some(session.credentials.clone())
    }

    /// Removes and returns the session's refresh token if a refresh is due. When several requests run concurrently,
    /// only one gets the refresh token, and the others keep using the current access token.
    pub(crate) fn take_due_refresh(&mut self, now: Instant, name: &str) -> Option<TokenRefresh> {
        self.0
            .get_mut(name)?
            .refresh
            .take_if(|renewal| renewal.is_due(now))
    }

    /// Replaces the session's token after a refresh.
    pub(crate) fn replace_token(&mut self, name: &str, next: OidcTokens) {
        if let Some(session) = self.0.get_mut(name) {
            session.credentials = Credentials::Bearer(next.token);
            session.refresh = next.refresh;
        }
    }

    pub(crate) fn end(&mut self, name: &str) {
        self.0.remove(name);
    }
}

/// Returns the header that sets the session cookie, or clears it if `name` is `None`. The browser sends the
/// cookie only to paths below `prefix`, so each cluster has its own.
pub(crate) fn set_cookie_header(
    prefix: &str,
    name: Option<&str>,
    is_secure: bool,
) -> (&'static str, String) {
    let age = if name.is_some() {
        IDLE_MAX.as_secs()
    } else {
        0
    };
    // With `Secure`, the browser never sends the cookie in cleartext, even if it is directed to a plaintext port.
    let secure = if is_secure { "; Secure" } else { "" };

    let name = name.unwrap_or_default();
    let value = format!(
        "{SESSION_COOKIE}={name}; Path={prefix}/; Max-Age={age}; HttpOnly; SameSite=Strict{secure}"
    );
    ("set-cookie", value)
}

#[cfg(test)]
mod tests {
    use super::{IDLE_MAX, Sessions, set_cookie_header};
    use auth::{Credentials, Secret};
    use std::time::Duration;
    use tokio::time::Instant;

    fn alice() -> Credentials {
        Credentials::Password {
            user: "alice".to_owned(),
            password: Secret::new("secret"),
            is_token: false,
        }
    }

    #[test]
    fn idle_session_expires() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let name = sessions.create(now, alice(), None);
        let later = now + IDLE_MAX - Duration::from_secs(1);
        assert_eq!(sessions.credentials(later, &name), Some(alice()));
        let used = later + IDLE_MAX - Duration::from_secs(1);
        assert!(
            sessions.credentials(used, &name).is_some(),
            "using a session should extend it"
        );
        assert!(sessions.credentials(used + IDLE_MAX, &name).is_none());
        sessions.end(&name);
        assert!(
            sessions.credentials(now, &name).is_none() && sessions.credentials(now, "").is_none()
        );
    }

    #[test]
    fn session_cookie_has_a_random_id_and_is_http_only() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let mut create = || sessions.create(now, alice(), None);
        let (one, other) = (create(), create());
        assert!(one != other && one.len() >= 32, "{one}");
        let (_, header) = set_cookie_header("", Some(&one), true);
        assert!(
            header.contains("HttpOnly") && header.contains("SameSite=Strict; Secure"),
            "{header}"
        );
        let (_, header) = set_cookie_header("", None, false);
        assert!(
            header.contains("Max-Age=0") && !header.contains("Secure"),
            "{header}"
        );
    }
}
