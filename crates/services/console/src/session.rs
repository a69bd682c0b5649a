//! Logins of browsers.
//!
//! A session holds what its user has shown to be let in, and no right: that is shown to the cluster again each minute
//! (`schema_registry::Users`), so a password that is changed ends the session. Pure but for the names, which come from
//! the system's randomness.

use crate::oidc::{Renewal, Token};
use auth::Credentials;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// The cookie that names a session. No script reads it, and no other site has it sent.
pub(crate) const COOKIE: &str = "thalweg-console";
/// A session that is not used for so long has ended.
const IDLE_MAX: Duration = Duration::from_secs(12 * 60 * 60);
const SESSIONS_MAX: usize = 10_000;

/// All sessions, by their names.
#[derive(Default)]
pub(crate) struct Sessions(HashMap<String, Session>);

struct Session {
    credentials: Credentials,
    used: Instant,
    /// Of a token from an identity provider.
    renewal: Option<Renewal>,
}

impl Sessions {
    /// Begins a session; returns its name. The one that was not used for the longest time makes room.
    pub(crate) fn begin(&mut self, now: Instant, credentials: Credentials, renewal: Option<Renewal>) -> String {
        self.0.retain(|_, session| now.duration_since(session.used) < IDLE_MAX);
        if self.0.len() >= SESSIONS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, session)| session.used).map(|(name, _)| name.clone());
            oldest.and_then(|name| self.0.remove(&name));
        }
        let name = network::random_text();
        self.0.insert(name.clone(), Session { credentials, used: now, renewal });
        name
    }

    /// The credentials of its user.
    pub(crate) fn credentials(&mut self, now: Instant, name: &str) -> Option<Credentials> {
        let session = self.0.get_mut(name).filter(|session| now.duration_since(session.used) < IDLE_MAX)?;
        session.used = now;
        Some(session.credentials.clone())
    }

    /// The renewal of a session's token when it is due. It is handed out once: other requests go on with the old token.
    pub(crate) fn renewal(&mut self, now: Instant, name: &str) -> Option<Renewal> {
        self.0.get_mut(name)?.renewal.take_if(|renewal| renewal.is_due(now))
    }

    /// Goes on with the next token.
    pub(crate) fn renewed(&mut self, name: &str, next: Token) {
        if let Some(session) = self.0.get_mut(name) {
            session.credentials = Credentials::Bearer(next.token);
            session.renewal = next.renewal;
        }
    }

    pub(crate) fn end(&mut self, name: &str) {
        self.0.remove(name);
    }
}

/// The header that gives a browser its session, or takes it away.
pub(crate) fn cookie(name: Option<&str>, is_secure: bool) -> (&'static str, String) {
    let age = if name.is_some() { IDLE_MAX.as_secs() } else { 0 };
    // Over TLS a browser never sends it in clear text, also when somebody leads it to such a port.
    let secure = if is_secure { "; Secure" } else { "" };
    let name = name.unwrap_or_default();
    let value = format!("{COOKIE}={name}; Path=/; Max-Age={age}; HttpOnly; SameSite=Strict{secure}");
    ("set-cookie", value)
}

#[cfg(test)]
mod tests {
    use super::{IDLE_MAX, Sessions, cookie};
    use auth::{Credentials, Secret};
    use std::time::Duration;
    use tokio::time::Instant;

    fn alice() -> Credentials {
        Credentials::Password { user: "alice".to_owned(), password: Secret::new("secret"), is_token: false }
    }

    #[test]
    fn a_session_ends_when_it_is_not_used() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let name = sessions.begin(now, alice(), None);
        let later = now + IDLE_MAX - Duration::from_secs(1);
        assert_eq!(sessions.credentials(later, &name), Some(alice()));
        let used = later + IDLE_MAX - Duration::from_secs(1);
        assert!(sessions.credentials(used, &name).is_some(), "it was used since");
        assert!(sessions.credentials(used + IDLE_MAX, &name).is_none());
        sessions.end(&name);
        assert!(sessions.credentials(now, &name).is_none() && sessions.credentials(now, "").is_none());
    }

    #[test]
    fn names_cannot_be_guessed_and_scripts_do_not_see_them() {
        let (mut sessions, now) = (Sessions::default(), Instant::now());
        let mut begin = || sessions.begin(now, alice(), None);
        let (one, other) = (begin(), begin());
        assert!(one != other && one.len() >= 32, "{one}");
        let (_, header) = cookie(Some(&one), true);
        assert!(header.contains("HttpOnly") && header.contains("SameSite=Strict; Secure"), "{header}");
        let (_, header) = cookie(None, false);
        assert!(header.contains("Max-Age=0") && !header.contains("Secure"), "{header}");
    }
}
