//! The logins of the node's open connections. A connection is closed when its credential is no longer valid.
//!
//! | event                                              | the connection is closed |
//! |----------------------------------------------------|--------------------------|
//! | its user is deleted, or its user's logins revoked  | at once                  |
//! | its user's password changes                        | after the grace period   |
//! | its delegation token is removed or expires         | at the next review       |
//! | its OAuth token expires                            | after `REAUTH_MARGIN_MS` |
//!
//! Passwords and delegation tokens are judged only by committed metadata, so losing the controllers closes nothing.
//! The connections of other nodes are never closed, because a node that could not log in again would leave the cluster.

use auth::{ScramHash, Secret};
use metadata::MetadataImage;
use network::ConnectionCloser;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use types::{MonotonicTime, Timestamp};

const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a connection that has asked to change credentials stays open in any case. Users who delete themselves
/// would otherwise never learn that they have succeeded.
const OWN_CHANGE_DELAY: Duration = Duration::from_secs(5);
/// How long a connection whose OAuth token has expired can still re-authenticate (KIP-368).
const REAUTH_MARGIN_MS: i64 = 10_000;

/// The PLAIN passwords in the node's config, by listener and user.
pub(crate) type ConfiguredPasswords = BTreeMap<String, BTreeMap<String, Secret>>;

/// What entitles a connection to act as its user.
#[derive(Clone)]
pub(crate) enum Credential {
    /// The user's SCRAM credential with this stored key.
    Scram(ScramHash, Vec<u8>),
    /// A PLAIN password from the config of a listener.
    Configured {
        listener: Arc<str>,
        password: Secret,
    },
    /// The delegation token with this ID.
    DelegationToken(String),
    /// An OAuth token that expires at this time.
    Bearer(Timestamp),
    /// The permission of another principal to impersonate the user.
    Impersonation,
}

/// A connection's login.
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) credential: Credential,
    /// Whether the connection is on the inter-broker listener or a controller listener.
    pub(crate) is_on_node_listener: bool,
    pub(crate) closer: ConnectionCloser,
}

impl Login {
    /// Returns whether a node could have logged in like this.
    fn may_be_node(&self) -> bool {
        let is_own_credential = match self.credential {
            Credential::Scram(..) | Credential::Configured { .. } | Credential::Bearer(_) => true,
            Credential::DelegationToken(_) | Credential::Impersonation => false,
        };

        self.is_on_node_listener && is_own_credential
    }

    /// Returns whether the login ends when the SCRAM user of the same name is deleted.
    fn depends_on_scram_user(&self) -> bool {
        match self.credential {
            Credential::Scram(..) | Credential::DelegationToken(_) | Credential::Impersonation => {
                true
            }
            Credential::Configured { .. } | Credential::Bearer(_) => false,
        }
    }
}

/// Why a credential is no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Invalidity {
    UserRevoked,
    PasswordChanged,
    TokenEnded,
}

impl fmt::Display for Invalidity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Invalidity::UserRevoked => "the user was deleted, or its logins were revoked",
            Invalidity::PasswordChanged => "the password was changed",
            Invalidity::TokenEnded => "the token has expired or was removed",
        })
    }
}

/// The logins of all connections of a node.
pub struct OpenLogins {
    password_grace: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<u64, Entry>,
    next_id: u64,
    valid: ValidCredentials,
    /// The users as whom nodes log in. None is ever removed, because a node keeps its connections when it switches to
    /// another user.
    node_users: BTreeSet<String>,
    next_review_at: Option<MonotonicTime>,
}

struct Entry {
    login: Login,
    /// When the connection is closed, and why. The time only moves closer.
    end: Option<(MonotonicTime, Invalidity)>,
    /// An end that is scheduled from now on is not earlier than this.
    earliest_end: Option<MonotonicTime>,
}

#[derive(Default)]
struct ValidCredentials {
    /// `None` until the node has caught up with the metadata log. Never older than the image that requests see.
    image: Option<MetadataImage>,
    configured: ConfiguredPasswords,
}

impl fmt::Debug for OpenLogins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenLogins").finish_non_exhaustive()
    }
}

impl OpenLogins {
    pub(crate) fn new(password_grace: Duration) -> OpenLogins {
        OpenLogins {
            password_grace,
            state: Mutex::default(),
        }
    }

    /// Sets the passwords from the node's config, and adds the users as whom this node logs in to other nodes.
    pub(crate) fn configure(
        &self,
        passwords: ConfiguredPasswords,
        own_users: impl IntoIterator<Item = String>,
    ) {
        let mut state = self.state.lock();
        state.valid.configured = passwords;
        state.node_users.extend(own_users);
    }

    /// Watches `login` until the returned value is dropped.
    ///
    /// # Errors
    /// Fails if the credential has become invalid since it was read. A client controls how long that is, because it can
    /// pause in the middle of a SCRAM exchange.
    pub(crate) fn register(
        self: &Arc<Self>,
        login: Login,
        wall_time: Timestamp,
    ) -> Result<OpenLogin, Invalidity> {
        let mut state = self.state.lock();
        if let Some(invalidity) = state.valid.check(&login, wall_time) {
            return Err(invalidity);
        }

        let id = state.next_id;
        state.next_id += 1;

        let is_unknown = !state.node_users.contains(&login.user);
        let may_be_unknown_node = login.may_be_node() && is_unknown;
        let entry = Entry {
            login,
            end: None,
            earliest_end: None,
        };
        state.entries.insert(id, entry);

        Ok(OpenLogin {
            logins: Arc::clone(self),
            id,
            may_be_unknown_node,
        })
    }

    /// Takes note of a committed image before it is published, and closes the connections of `revoked_users`.
    pub fn on_metadata_update(
        &self,
        now: MonotonicTime,
        image: &MetadataImage,
        revoked_users: &BTreeSet<String>,
    ) {
        let mut state = self.state.lock();
        let previous = state.valid.image.replace(image.clone());

        // The first update replays history, in which a user who exists now may once have been deleted.
        if previous.is_none() || revoked_users.is_empty() {
            return;
        }

        for entry in state.entries.values_mut() {
            if entry.login.depends_on_scram_user() && revoked_users.contains(&entry.login.user) {
                entry.schedule_end(now, Invalidity::UserRevoked);
            }
        }
        state.close_ended(now);
    }

    /// Checks all credentials again, and closes the connections whose time is up. Does so at most once a second.
    pub fn review(&self, now: MonotonicTime, wall_time: Timestamp) {
        let mut state = self.state.lock();
        if state.next_review_at.is_some_and(|time| now < time) {
            return;
        }
        state.next_review_at = Some(now.plus(REVIEW_INTERVAL));

        let State { entries, valid, .. } = &mut *state;
        for entry in entries.values_mut() {
            let Some(invalidity) = valid.check(&entry.login, wall_time) else {
                continue;
            };

            let grace = match invalidity {
                Invalidity::PasswordChanged => self.password_grace,
                Invalidity::UserRevoked | Invalidity::TokenEnded => Duration::ZERO,
            };
            entry.schedule_end(now.plus(grace), invalidity);
        }
        state.close_ended(now);
    }
}

impl State {
    fn close_ended(&self, now: MonotonicTime) {
        for Entry { login, end, .. } in self.entries.values() {
            let Some((time, invalidity)) = end else {
                continue;
            };

            let is_node = login.may_be_node() && self.node_users.contains(&login.user);
            if *time <= now && !is_node {
                let reason = format!("the login of {} has ended: {invalidity}", login.user);
                login.closer.close(reason);
            }
        }
    }
}

impl Entry {
    fn schedule_end(&mut self, time: MonotonicTime, invalidity: Invalidity) {
        let time = time.max(self.earliest_end.unwrap_or(time));

        if self.end.is_none_or(|(scheduled, _)| time < scheduled) {
            self.end = Some((time, invalidity));
        }
    }
}

impl ValidCredentials {
    /// Returns why the credential of `login` is invalid, if it is known to be.
    fn check(&self, login: &Login, wall_time: Timestamp) -> Option<Invalidity> {
        match &login.credential {
            Credential::Scram(hash, stored_key) => {
                let image = self.image.as_ref()?;
                match image.scram_credential(hash.code(), &login.user) {
                    Some(current) if *current.stored_key == **stored_key => None,
                    _ if image.has_scram_user(&login.user) => Some(Invalidity::PasswordChanged),
                    _ => Some(Invalidity::UserRevoked),
                }
            }
            Credential::Configured { listener, password } => {
                let users = self.configured.get(&**listener);
                match users.and_then(|users| users.get(&login.user)) {
                    Some(current) if current == password => None,
                    Some(_) => Some(Invalidity::PasswordChanged),
                    None => Some(Invalidity::UserRevoked),
                }
            }
            Credential::DelegationToken(id) => {
                let token = self.image.as_ref()?.delegation_token(id);
                let is_valid = token.is_some_and(|token| {
                    wall_time.0 < token.expiration_timestamp.min(token.max_timestamp)
                });
                (!is_valid).then_some(Invalidity::TokenEnded)
            }
            Credential::Bearer(expiry) => {
                let has_ended = expiry.plus_millis(REAUTH_MARGIN_MS) <= wall_time;
                has_ended.then_some(Invalidity::TokenEnded)
            }
            Credential::Impersonation => None,
        }
    }
}

/// A login that is being watched.
#[derive(Debug)]
pub(crate) struct OpenLogin {
    logins: Arc<OpenLogins>,
    id: u64,
    may_be_unknown_node: bool,
}

impl OpenLogin {
    /// Returns whether this could be the login of a node whose user is not known to be a node's.
    pub(crate) fn may_be_unknown_node(&self) -> bool {
        self.may_be_unknown_node
    }

    /// Records that the login's user is that of a node. Nodes need not all log in as the same user.
    pub(crate) fn mark_as_node(&mut self) {
        assert!(self.may_be_unknown_node, "{self:?} cannot be a new node");
        self.may_be_unknown_node = false;

        let mut state = self.logins.state.lock();
        let user = state.entries[&self.id].login.user.clone();
        state.node_users.insert(user);
    }

    /// Keeps the connection open for the response to a change of credentials that it has requested at `now`.
    pub(crate) fn on_credentials_change(&self, now: MonotonicTime) {
        if let Some(entry) = self.logins.state.lock().entries.get_mut(&self.id) {
            entry.earliest_end = Some(now.plus(OWN_CHANGE_DELAY));
        }
    }
}

impl Drop for OpenLogin {
    fn drop(&mut self) {
        self.logins.state.lock().entries.remove(&self.id);
    }
}

#[cfg(test)]
mod tests;
