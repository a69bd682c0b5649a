//! The login rules that all service ports share, whether a node supervises the service or it runs standalone.
//!
//! A port's protocol verifies the credentials: [`crate::AuthenticatedUsers`] for HTTP, and SCRAM for Postgres. The
//! [`LoginGate`] decides whether a client needs TLS and a login, what a failed login leaves behind, and how long a
//! login outlives its password.

use crate::users::config::{AnonymousPolicy, AuthConfig};
use crate::users::ports::{FailedLogin, FailedLoginCallback, ServicePort};
use http_server::Listener;
use std::net::IpAddr;
use std::time::Duration;

/// How long the result of a login is trusted. After that, the credentials are verified again.
pub(crate) const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delays the response to wrong credentials, to slow down guessing.
const FAILED_LOGIN_DELAY: Duration = Duration::from_secs(1);
/// The recorded length of a user name that has not been verified.
const CLAIMED_USER_BYTES_MAX: usize = 256;

/// The login rules of one service port.
#[derive(Clone)]
pub struct LoginGate {
    port: ServicePort,
    requires_login: bool,
    requires_tls: bool,
    failed_login_callback: Option<FailedLoginCallback>,
}

impl LoginGate {
    /// Creates the gate of `port`. `is_public` says whether other machines can reach the port.
    #[must_use]
    pub fn new(port: ServicePort, auth_config: &AuthConfig, is_public: bool) -> LoginGate {
        let admits_anonymous = match auth_config.anonymous_policy {
            AnonymousPolicy::Rejected => false,
            // A Postgres client sends its password only if the server demands one. If that port admitted anonymous
            // clients, no user could log in to get the permissions of their own ACLs.
            AnonymousPolicy::Client(_) => port != ServicePort::Postgres,
            AnonymousPolicy::ServicePermissions => true,
        };

        // A plaintext listener between the brokers is no reason to trust clients on other machines.
        let has_remote_users = is_public && auth_config.login_config.is_some();

        LoginGate {
            port,
            requires_login: !admits_anonymous || has_remote_users,
            requires_tls: false,
            failed_login_callback: auth_config.failed_login_callback.clone(),
        }
    }

    /// Requires TLS if `http` does, which is the case for an `https://` address. That listener enforces TLS for its own
    /// port, so only a protocol that negotiates TLS needs this.
    #[must_use]
    pub fn requiring_tls_like(self, http: &Listener) -> LoginGate {
        LoginGate {
            requires_tls: http.is_secure(),
            ..self
        }
    }

    /// Returns the port that this gate guards.
    #[must_use]
    pub fn port(&self) -> ServicePort {
        self.port
    }

    /// Returns whether the port rejects clients without credentials.
    #[must_use]
    pub fn requires_login(&self) -> bool {
        self.requires_login
    }

    /// Returns whether the port rejects a client that has not negotiated TLS. See [`LoginGate::requiring_tls_like`].
    #[must_use]
    pub fn requires_tls(&self) -> bool {
        self.requires_tls
    }

    /// Records a login with wrong credentials, and returns when the client may be told. The brokers cannot record it,
    /// because they see only the service's address.
    pub async fn reject_login(&self, address: IpAddr, claimed_user: &str) {
        self.record_failure(address, claimed_user);

        tokio::time::sleep(FAILED_LOGIN_DELAY).await;
    }

    /// Runs `verification`, and records a failed login if it is dropped because the client has disconnected. The
    /// brokers delay only a rejection, so a client could otherwise guess passwords unrecorded by not waiting for it.
    pub(super) async fn verify_to_completion<T>(
        &self,
        address: IpAddr,
        claimed_user: &str,
        verification: impl Future<Output = T>,
    ) -> T {
        let mut attempt = LoginAttempt {
            gate: self,
            address,
            claimed_user,
            is_complete: false,
        };

        let result = verification.await;
        attempt.is_complete = true;
        result
    }

    /// Calls `is_revoked` every ten seconds, and returns once the cluster no longer accepts the credentials of `user`.
    /// The caller must then end the sessions and requests of that login.
    pub async fn login_revoked<F: Future<Output = bool>>(
        &self,
        user: &str,
        is_revoked: impl Fn() -> F,
    ) {
        loop {
            tokio::time::sleep(LOGIN_CHECK_INTERVAL).await;

            if is_revoked().await {
                break;
            }
        }

        let service = self.port.name();
        tracing::info!(service, ?user, "login revoked; ending its sessions");
    }

    fn record_failure(&self, address: IpAddr, claimed_user: &str) {
        let user = &claimed_user[..claimed_user.floor_char_boundary(CLAIMED_USER_BYTES_MAX)];
        let service = self.port.name();
        tracing::info!(service, %address, ?user, "authentication failed");

        if let Some(callback) = &self.failed_login_callback {
            callback(FailedLogin {
                port: self.port,
                address,
                claimed_user: user.to_owned(),
            });
        }
    }
}

/// Counts as a failed login if it is dropped before it is complete.
struct LoginAttempt<'a> {
    gate: &'a LoginGate,
    address: IpAddr,
    claimed_user: &'a str,
    is_complete: bool,
}

impl Drop for LoginAttempt<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            self.gate.record_failure(self.address, self.claimed_user);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AnonymousPolicy, AuthConfig, LoginGate, ServicePort};
    use crate::LoginConfig;
    use crate::cluster::ClusterConnectionConfig;
    use futures_util::FutureExt;
    use parking_lot::Mutex;
    use std::future::{pending, ready};
    use std::net::IpAddr;
    use std::sync::Arc;

    fn ports_without_login(auth_config: &AuthConfig, is_public: bool) -> usize {
        let gates = ServicePort::ALL.map(|port| LoginGate::new(port, auth_config, is_public));
        gates.iter().filter(|gate| !gate.requires_login()).count()
    }

    #[test]
    fn client_that_leaves_during_its_verification_has_failed_to_log_in() {
        let failed_users = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&failed_users);
        let auth_config = AuthConfig {
            failed_login_callback: Some(Arc::new(move |login| {
                recorded.lock().push(login.claimed_user)
            })),
            ..AuthConfig::without_login(AnonymousPolicy::Rejected)
        };
        let gate = LoginGate::new(ServicePort::Console, &auth_config, true);
        let address = IpAddr::from([192, 0, 2, 1]);

        let stayed = gate.verify_to_completion(address, "alice", ready(()));
        assert!(stayed.now_or_never().is_some());

        let left = gate.verify_to_completion(address, "mallory", pending::<()>());
        assert!(left.now_or_never().is_none());

        assert_eq!(*failed_users.lock(), ["mallory"]);
    }

    #[test]
    fn cluster_with_logins_admits_anonymous_clients_only_on_loopback() {
        let plaintext_listener = AnonymousPolicy::Client(ClusterConnectionConfig {
            bootstrap: String::new(),
            security: None,
        });

        for (policy, open_on_loopback) in [
            (AnonymousPolicy::Rejected, 0),
            (plaintext_listener, ServicePort::ALL.len() - 1),
            (AnonymousPolicy::ServicePermissions, ServicePort::ALL.len()),
        ] {
            let auth_config = AuthConfig {
                login_config: Some(LoginConfig {
                    bootstrap: String::new(),
                    mechanisms: Vec::new(),
                    subject_claim: String::new(),
                }),
                ..AuthConfig::without_login(policy)
            };

            assert_eq!(ports_without_login(&auth_config, false), open_on_loopback);
            assert_eq!(ports_without_login(&auth_config, true), 0);
        }
    }
}
