//! Authentication and authorization for HTTP services. Users log in with their Kafka password or token, and have the
//! same permissions as in the cluster. The cluster is queried for both, so nothing has to be configured twice.

use crate::Cluster;
use auth::{Credentials, claimed_user};
use authorizer::{Operation, Resource};
use client::{Admin, Client, ClientOptions, Rights};
use http_server::Request;
use network::{Channel, ChannelError, ChannelOptions, ClientSecurity, OnBehalfOf, UserLogin};
use schema_formats::registry::Refusal;
use schema_formats::rest::{Needed, Of};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long verified credentials are cached. After that they are revalidated, in case the password has changed.
const PASSWORD_HOLDS: Duration = Duration::from_secs(60);
/// How long a user's permissions are cached.
const RIGHTS_HOLD: Duration = Duration::from_secs(5);
/// Maximum number of cached users.
const USERS_MAX: usize = 1_000;
const RIGHTS_MAX: usize = 10_000;
/// The number of trailing token characters used to distinguish tokens.
const TAIL: usize = 16;

/// How a service authenticates its users, and how it connects to the cluster for them.
#[derive(Clone)]
pub struct AuthConfig {
    /// The permissions of requests without credentials.
    pub anonymous: Anonymous,
    /// How credentials are verified. If `None`, they are ignored.
    pub logins: Option<Logins>,
    /// The node's own connection, for a service that a node has started. With it, requests are authorized for the
    /// user's real address. Without it, the brokers see the address of the service.
    pub node: Option<Cluster>,
    /// Callback for each authorization decision.
    pub audit: Option<Audit>,
}

impl AuthConfig {
    /// Creates a configuration without logins.
    #[must_use]
    pub fn open(anonymous: Anonymous) -> AuthConfig {
        AuthConfig { anonymous, logins: None, node: None, audit: None }
    }
}

/// How requests without credentials are treated.
#[derive(Clone)]
pub enum Anonymous {
    /// Reject them.
    Refused,
    /// Give them the permissions of an unauthenticated client.
    Client(Cluster),
    /// Give them the service's own permissions.
    Trusted,
}

/// The SASL listener that verifies users' credentials.
#[derive(Clone)]
pub struct Logins {
    /// The listener's addresses.
    pub bootstrap: String,
    /// The listener's mechanisms. A login tries each one that matches its credentials.
    pub ways: Vec<UserLogin>,
    /// The token claim that holds the username.
    pub subject_claim: String,
}

impl Logins {
    /// Returns whether any mechanism accepts a password, which is what human users have.
    #[must_use]
    pub fn take_passwords(&self) -> bool {
        self.ways.iter().any(UserLogin::is_by_password)
    }

    /// Returns the claimed, unverified username.
    fn name(&self, credentials: &Credentials) -> String {
        match credentials {
            Credentials::Password { user, .. } => user.clone(),
            // The cluster rejects a malformed token.
            Credentials::Bearer(token) => claimed_user(token.reveal(), &self.subject_claim).unwrap_or_default(),
        }
    }

    /// Returns a key that identifies a login. Two tokens that claim the same name may belong to different users.
    fn key(&self, credentials: &Credentials) -> String {
        match credentials {
            Credentials::Password { user, .. } => user.clone(),
            Credentials::Bearer(token) => {
                // Use only the end of the signature, which is useless to an attacker.
                let token = token.reveal();
                format!(
                    "{} {}",
                    self.name(credentials),
                    token.get(token.len().saturating_sub(TAIL)..).unwrap_or_default()
                )
            }
        }
    }
}

/// A callback that receives authorization decisions.
pub type Audit = Arc<dyn Fn(&Decided<'_>) + Send + Sync>;

/// An authorization decision.
#[derive(Clone, Copy, Debug)]
pub struct Decided<'a> {
    /// The service's name in the audit log.
    pub api: &'static str,
    /// The user's principal, such as `User:alice`.
    pub principal: &'a str,
    /// The client's address.
    pub from: IpAddr,
    /// The requested operation.
    pub operation: Operation,
    /// The target resource.
    pub resource: Resource<'a>,
    /// Whether the operation was allowed.
    pub is_allowed: bool,
}

/// The authenticated users of a service.
pub struct Users {
    service: &'static str,
    api: &'static str,
    auth_config: AuthConfig,
    /// Cached users, keyed by [`User::key`].
    known: RefCell<BTreeMap<String, Known>>,
}

struct Known {
    credentials: Option<Credentials>,
    shown: Instant,
    user: Rc<User>,
}

impl Users {
    /// Creates the users of a service. `service` is its client ID, and `api` its name in the audit log. If the
    /// service `is_public` and the cluster has logins, anonymous requests are rejected.
    #[must_use]
    pub fn new(service: &'static str, api: &'static str, auth_config: AuthConfig, is_public: bool) -> Users {
        let is_open = !is_public || auth_config.logins.is_none();
        let anonymous = if is_open { auth_config.anonymous } else { Anonymous::Refused };
        Users { service, api, auth_config: AuthConfig { anonymous, ..auth_config }, known: RefCell::default() }
    }

    /// Authenticates a request that came from `host`, and returns its user.
    ///
    /// # Errors
    /// Returns 401 for invalid credentials, and 503 if the cluster cannot verify them.
    pub async fn find(&self, credentials: Option<Credentials>, host: IpAddr) -> Result<Rc<User>, Refusal> {
        let credentials = credentials.filter(|_| self.auth_config.logins.is_some());
        let login = self.auth_config.logins.as_ref().zip(credentials.as_ref());
        let mut key = login.map(|(logins, credentials)| logins.key(credentials)).unwrap_or_default();
        if self.auth_config.node.is_some() {
            key = format!("{host} {key}");
        }
        let remembered = |fresh: bool| {
            let known = self.known.borrow();
            let found = known.get(&key).filter(|known| known.credentials == credentials);
            let holds = |known: &&Known| !fresh || credentials.is_none() || known.shown.elapsed() < PASSWORD_HOLDS;
            found.filter(holds).map(|known| Rc::clone(&known.user))
        };
        if let Some(user) = remembered(true) {
            return Ok(user);
        }
        let cluster = match (login, &self.auth_config.anonymous) {
            (Some((logins, credentials)), _) => self.show(logins, credentials).await.map(Some),
            (None, Anonymous::Refused) => Err(Refusal::new(401, "log in with a name and a password of the cluster")),
            (None, Anonymous::Client(cluster)) => Ok(Some(cluster.clone())),
            (None, Anonymous::Trusted) => Ok(None),
        };
        if cluster.as_ref().is_err_and(|refusal| refusal.code == 401) && remembered(false).is_some() {
            self.known.borrow_mut().remove(&key);
        }
        let user = match (cluster?, remembered(false)) {
            (_, Some(user)) => user,
            (cluster, None) => {
                let name = login.map_or_else(|| "ANONYMOUS".to_owned(), |(logins, given)| logins.name(given));
                let user = self.connect(cluster, &name, host, key.clone()).await?;
                // Concurrent requests share the user that the first of them created.
                remembered(false).unwrap_or_else(|| Rc::new(user))
            }
        };
        let mut known = self.known.borrow_mut();
        if known.len() >= USERS_MAX {
            known.retain(|_, known| known.shown.elapsed() < PASSWORD_HOLDS);
        }
        if known.len() < USERS_MAX {
            known.insert(key, Known { credentials, shown: Instant::now(), user: Rc::clone(&user) });
        }
        Ok(user)
    }

    fn channel(&self, security: Option<Arc<ClientSecurity>>) -> ChannelOptions {
        ChannelOptions { client_id: self.service.to_owned(), security, ..ChannelOptions::default() }
    }

    /// Creates a user whose requests are authorized by `login`, or by the service's own login if there is none.
    async fn connect(&self, login: Option<Cluster>, name: &str, host: IpAddr, key: String) -> Result<User, Refusal> {
        let unreachable = |error| Refusal::new(50302, format!("the cluster cannot be reached: {error}"));
        let connect = async |bootstrap: &str, channel| {
            Client::connect(bootstrap, ClientOptions { channel, api_timeout: crate::topic::writer::PATIENCE }).await
        };
        let mut principal = format!("User:{name}");
        let client = match (login, &self.auth_config.node) {
            (None, _) => None,
            (Some(login), None) => {
                Some(connect(&login.bootstrap, self.channel(login.security)).await.map_err(unreachable)?)
            }
            (Some(Cluster { bootstrap: login_address, security: login }), Some(node)) => {
                let on_behalf_of = Some(Arc::new(OnBehalfOf { login_address, login, host }));
                let channel = ChannelOptions { on_behalf_of, ..self.channel(node.security.clone()) };
                let client = connect(&node.bootstrap, channel).await.map_err(unreachable)?;
                let channel = client.any_channel().await.map_err(unreachable)?;
                principal = channel.principal().await.map_err(|error| unreachable(error.into()))?;
                Some(client)
            }
        };
        let audit = self.auth_config.audit.clone();
        let account = (name != "ANONYMOUS").then(|| Arc::from(&*principal));
        Ok(User { principal, account, key, client, rights: RefCell::default(), api: self.api, audit })
    }

    /// Verifies credentials by logging in to the cluster. Returns the connection settings that worked.
    async fn show(&self, logins: &Logins, credentials: &Credentials) -> Result<Cluster, Refusal> {
        let unavailable = |why: String| Refusal::new(50302, format!("authentication is currently unavailable: {why}"));
        let is_password = matches!(credentials, Credentials::Password { .. });
        let what = if is_password { "a name and a password" } else { "a token" };
        let mut last = Refusal::new(401, format!("the cluster does not support authentication with {what}"));
        for way in logins.ways.iter().filter(|way| way.is_by_password() == is_password) {
            let channel = self.channel(way.of(credentials).map_err(|error| unavailable(error.into()))?);
            for address in logins.bootstrap.split(',') {
                match Channel::connect(address.trim(), channel.clone()).await {
                    Ok(_) => return Ok(Cluster { bootstrap: logins.bootstrap.clone(), security: channel.security }),
                    Err(ChannelError::Refused { reason, .. }) => {
                        tracing::debug!(%reason, "HTTP login rejected");
                        last = Refusal::new(
                            401,
                            format!("authentication failed: the cluster knows no user with such {what}"),
                        );
                        break;
                    }
                    Err(error) => last = unavailable(error.to_string()),
                }
            }
        }
        Err(last)
    }
}

/// An authenticated or anonymous user.
pub struct User {
    principal: String,
    /// The name that the memory of requests is charged to. `None` for an anonymous user.
    account: Option<Arc<str>>,
    key: String,
    /// The user's client; `None` if the user has the service's permissions.
    client: Option<Client>,
    rights: RefCell<BTreeMap<Of, (Rights, Instant)>>,
    api: &'static str,
    audit: Option<Audit>,
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.principal)
    }
}

impl User {
    /// Lets `request` use this user's limits on body size and memory.
    ///
    /// # Errors
    /// See [`Request::set_authenticated`].
    pub fn admit(&self, request: &mut Request) -> Result<(), http_server::Rejected> {
        request.set_authenticated(self.account.clone())
    }

    /// Returns the key that uniquely identifies this login.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the user's own cluster connection, on which the user's ACLs and quotas apply. `None` if the user has the
    /// service's permissions.
    #[must_use]
    pub fn client(&self) -> Option<&Client> {
        self.client.as_ref()
    }

    /// Checks that the user has all of the `needed` permissions, and records each decision in the audit log.
    ///
    /// # Errors
    /// Returns 403 for the first permission that is missing, and 503 if the cluster is unreachable.
    pub async fn check(&self, from: IpAddr, needed: &[Needed]) -> Result<(), Refusal> {
        for one in needed {
            self.check_one(from, one).await?;
        }
        Ok(())
    }

    async fn check_one(&self, from: IpAddr, needed: &Needed) -> Result<(), Refusal> {
        let Some(client) = &self.client else { return Ok(()) };
        self.learn(client, &needed.any_of).await?;
        let is_allowed = {
            let rights = self.rights.borrow();
            let allows = |of: &Of| rights.get(of).is_some_and(|(rights, _)| rights.allow(needed.operation));
            needed.any_of.iter().any(allows)
        };
        let resource = match needed.any_of.first() {
            Some(Of::Topic(name)) => Resource::topic(name),
            Some(Of::Cluster) | None => Resource::CLUSTER,
        };
        let (api, principal, operation) = (self.api, &*self.principal, needed.operation);
        let decided = Decided { api, principal, from, operation, resource, is_allowed };
        self.audit.iter().for_each(|audit| audit(&decided));
        match is_allowed {
            true => Ok(()),
            false => Err(Refusal::new(40301, format!("{self} is not authorized to {} {resource}", needed.operation))),
        }
    }

    async fn learn(&self, client: &Client, of: &[Of]) -> Result<(), Refusal> {
        let is_open = |of: &&Of| self.rights.borrow().get(of).is_none_or(|(_, asked)| asked.elapsed() >= RIGHTS_HOLD);
        let open: Vec<&Of> = of.iter().filter(is_open).collect();
        let topics: Vec<&str> = open
            .iter()
            .filter_map(|of| match of {
                Of::Topic(name) => Some(name.as_str()),
                Of::Cluster => None,
            })
            .collect();
        let (admin, now) = (Admin::new(client.clone()), Instant::now());
        let failed =
            |error: client::Error| Refusal::new(50302, format!("failed to look up the user's permissions: {error}"));
        let mut learned = Vec::new();
        if !topics.is_empty() {
            let rights = admin.rights_on_topics(&topics).await.map_err(failed)?;
            learned.extend(topics.iter().map(|name| Of::Topic((*name).to_owned())).zip(rights));
        }
        if open.contains(&&Of::Cluster) {
            learned.push((Of::Cluster, admin.rights_on_cluster().await.map_err(failed)?));
        }
        let mut rights = self.rights.borrow_mut();
        if rights.len() + learned.len() > RIGHTS_MAX {
            rights.clear();
        }
        rights.extend(learned.into_iter().map(|(of, right)| (of, (right, now))));
        Ok(())
    }
}

/// Authenticates a request and returns its user.
///
/// # Errors
/// Returns the response for invalid credentials, or for a user over the memory budget.
pub async fn user_of(users: &Users, request: &mut Request) -> Result<Rc<User>, http_server::Response> {
    let user = users.find(request.credentials()?, request.from).await.map_err(|refusal| {
        let refused = schema_formats::rest::Response::refusal("application/json", &refusal);
        let (status, content_type) = (refused.status, refused.content_type.map(str::to_owned));
        http_server::Response { status, content_type, body: http_server::Body::from(refused.body) }
    })?;
    user.admit(request)?;
    Ok(user)
}
