//! Authentication and authorization for HTTP services. Users log in with their Kafka password or token, and have the
//! same permissions as in the cluster. The service asks the cluster to verify credentials and to check permissions, so
//! users and ACLs are configured only once.

mod login_gate;
mod revocation;

use crate::{ClusterConnectionConfig, to_http_response};
use auth::{Credentials, unverified_user};
use authorizer::{Operation, Resource};
use axum::Router;
use axum::extract::State;
use axum::middleware::{Next, from_fn_with_state};
use client::{Admin, AuthorizedOperations, Client, ClientOptions};
use http_server::{Request, Response};
use login_gate::LOGIN_CHECK_INTERVAL;
pub use login_gate::{FailedLogin, FailedLoginCallback, LoginGate, ServicePort};
use network::{
    Channel, ChannelError, ChannelOptions, ClientSecurity, ImpersonatedUser, UserLoginConfig,
};
use parking_lot::Mutex;
use revocation::RevocationWatch;
use schema_formats::registry::RegistryError;
use schema_formats::rest::{self, AclResource, RequiredPermission};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a user must have been inactive to be evicted from a full cache.
const EVICTION_AGE: Duration = Duration::from_secs(60);
/// How long a user's permissions are cached.
const PERMISSIONS_TTL: Duration = Duration::from_secs(5);
/// Maximum number of cached users.
const USERS_MAX: usize = 1_000;
const MAX_CACHED_PERMISSIONS: usize = 10_000;
/// The number of characters from the end of a bearer token that are included in the login key, to tell different tokens
/// apart.
const TOKEN_SUFFIX_LEN: usize = 16;
/// The logged length of the name of a resource that was denied. Any user can choose it.
const LOGGED_RESOURCE_BYTES_MAX: usize = 300;

/// How a service authenticates its users, and how it connects to the cluster for them.
#[derive(Clone)]
pub struct AuthConfig {
    /// The permissions of requests without credentials.
    pub anonymous_policy: AnonymousPolicy,
    /// How credentials are verified. If `None`, they are ignored.
    pub login_config: Option<LoginConfig>,
    /// If this service was started by a Kafka node, the settings for connecting to the cluster with that node's
    /// identity. If they are set, host-based ACLs are checked against the user's real IP address. Otherwise, the
    /// brokers see the service's IP address.
    pub node: Option<ClusterConnectionConfig>,
    /// Callback for each authorization decision. Without one, denials are logged.
    pub audit_callback: Option<AuditCallback>,
    /// Callback for each failed login, which is logged in any case.
    pub failed_login_callback: Option<FailedLoginCallback>,
}

impl AuthConfig {
    /// Creates a configuration in which users cannot log in, so every request is anonymous.
    #[must_use]
    pub fn without_login(anonymous_policy: AnonymousPolicy) -> AuthConfig {
        AuthConfig {
            anonymous_policy,
            login_config: None,
            node: None,
            audit_callback: None,
            failed_login_callback: None,
        }
    }
}

/// How requests without credentials are treated.
#[derive(Clone)]
pub enum AnonymousPolicy {
    /// Requests without credentials are rejected.
    Rejected,
    /// Requests without credentials get the permissions of an unauthenticated client of this cluster.
    Client(ClusterConnectionConfig),
    /// Requests without credentials get the service's own permissions.
    ServicePermissions,
}

/// The SASL listener that verifies users' credentials.
#[derive(Clone)]
pub struct LoginConfig {
    /// The listener's addresses.
    pub bootstrap: String,
    /// The listener's mechanisms. A login tries each one that matches its credentials.
    pub mechanisms: Vec<UserLoginConfig>,
    /// The token claim that holds the username.
    pub subject_claim: String,
}

impl LoginConfig {
    /// Returns whether any configured mechanism accepts a username and password, as opposed to only tokens.
    #[must_use]
    pub fn accepts_passwords(&self) -> bool {
        self.mechanisms.iter().any(UserLoginConfig::uses_password)
    }

    /// Returns the claimed, unverified username.
    fn claimed_username(&self, credentials: &Credentials) -> String {
        match credentials {
            Credentials::Password { user, .. } => user.clone(),
            // A malformed token needs no special handling here, because the cluster rejects it during login.
            Credentials::Bearer(token) => {
                unverified_user(token.expose_secret(), &self.subject_claim).unwrap_or_default()
            }
        }
    }

    /// Returns a key that identifies a login. For tokens the username is not enough, because it is unverified and two
    /// tokens that claim the same name may belong to different users.
    fn login_key(&self, credentials: &Credentials) -> String {
        match credentials {
            Credentials::Password { user, .. } => user.clone(),
            Credentials::Bearer(token) => {
                // Include only the last characters of the token's signature in the key. They distinguish tokens, but
                // are not enough for an attacker to log in.
                let token = token.expose_secret();
                format!(
                    "{} {}",
                    self.claimed_username(credentials),
                    token
                        .get(token.len().saturating_sub(TOKEN_SUFFIX_LEN)..)
                        .unwrap_or_default()
                )
            }
        }
    }
}

/// A callback that receives authorization decisions.
pub type AuditCallback = Arc<dyn Fn(&AuthzDecision<'_>) + Send + Sync>;

/// An authorization decision.
#[derive(Clone, Copy, Debug)]
pub struct AuthzDecision<'a> {
    /// The service's name in the audit log.
    pub api: &'static str,
    /// The user's principal, such as `User:alice`.
    pub principal: &'a str,
    /// The client's address.
    pub client_ip: IpAddr,
    /// The requested operation.
    pub operation: Operation,
    /// The target resource.
    pub resource: Resource<'a>,
    /// Whether the operation was allowed.
    pub is_allowed: bool,
}

/// The authenticated users of a service.
pub struct AuthenticatedUsers {
    service: &'static str,
    gate: LoginGate,
    auth_config: AuthConfig,
    /// Cached users, keyed by [`User::login_key`].
    cache: Mutex<BTreeMap<String, CachedUser>>,
}

struct CachedUser {
    credentials: Option<Credentials>,
    verified_at: Instant,
    user: Arc<User>,
}

impl AuthenticatedUsers {
    /// Creates the user cache of a service. `service` is the service's Kafka client ID, and `is_public` says whether
    /// other machines can reach its port.
    #[must_use]
    pub fn new(
        service: &'static str,
        port: ServicePort,
        auth_config: AuthConfig,
        is_public: bool,
    ) -> AuthenticatedUsers {
        let gate = LoginGate::new(port, &auth_config, is_public);
        let anonymous_policy = if gate.requires_login() {
            AnonymousPolicy::Rejected
        } else {
            auth_config.anonymous_policy
        };

        AuthenticatedUsers {
            service,
            gate,
            auth_config: AuthConfig {
                anonymous_policy,
                ..auth_config
            },
            cache: Mutex::default(),
        }
    }

    /// Makes `router` authenticate each request before any of its handlers, fallbacks or middleware run. They find the
    /// user in the extension `Arc<User>`.
    pub fn require_authentication(self, router: Router) -> Router {
        router.layer(from_fn_with_state(Arc::new(self), authenticate_request))
    }

    /// Authenticates a request that came from `host`, and returns its user.
    ///
    /// # Errors
    /// Returns 401 for invalid credentials, and 503 if the cluster cannot verify them.
    pub async fn authenticate(
        &self,
        credentials: Option<Credentials>,
        host: IpAddr,
    ) -> Result<Arc<User>, RegistryError> {
        let credentials = credentials.filter(|_| self.auth_config.login_config.is_some());
        let login = self
            .auth_config
            .login_config
            .as_ref()
            .zip(credentials.as_ref());
        let mut key = login
            .map(|(logins, credentials)| logins.login_key(credentials))
            .unwrap_or_default();
        if self.auth_config.node.is_some() {
            key = format!("{host} {key}");
        }
        let remembered = |fresh: bool| {
            let known = self.cache.lock();
            let found = known
                .get(&key)
                .filter(|known| known.credentials == credentials && !known.user.is_revoked());
            let is_valid = |known: &&CachedUser| {
                !fresh
                    || credentials.is_none()
                    || known.verified_at.elapsed() < LOGIN_CHECK_INTERVAL
            };
            found.filter(is_valid).map(|known| Arc::clone(&known.user))
        };
        if let Some(user) = remembered(true) {
            return Ok(user);
        }
        let cluster = match (login, &self.auth_config.anonymous_policy) {
            (Some((logins, credentials)), _) => {
                let options = self.channel_options(None);
                let verification = Self::verify_credentials(options, logins, credentials);

                // Credentials that were valid before are no guess, even if the client does not wait for the result.
                if remembered(false).is_some() {
                    verification.await.map(Some)
                } else {
                    let claimed_user = logins.claimed_username(credentials);
                    let verified =
                        self.gate
                            .verify_to_completion(host, &claimed_user, verification);
                    verified.await.map(Some)
                }
            }
            (None, AnonymousPolicy::Rejected) => Err(RegistryError::new(
                401,
                "authentication required: log in with your Kafka username and password",
            )),
            (None, AnonymousPolicy::Client(cluster)) => Ok(Some(cluster.clone())),
            (None, AnonymousPolicy::ServicePermissions) => Ok(None),
        };

        let is_rejected = cluster.as_ref().is_err_and(|error| error.code == 401);
        if is_rejected && remembered(false).is_some() {
            self.cache.lock().remove(&key);
        }
        if is_rejected && let Some((logins, credentials)) = login {
            let claimed_user = logins.claimed_username(credentials);
            self.gate.reject_login(host, &claimed_user).await;
        }

        let user = match (cluster?, remembered(false)) {
            (_, Some(user)) => user,
            (cluster, None) => {
                let name = login.map_or_else(
                    || "ANONYMOUS".to_owned(),
                    |(logins, user_credentials)| logins.claimed_username(user_credentials),
                );
                let mut user = self.connect(cluster, &name, host, key.clone()).await?;
                user.revocation =
                    login.map(|(logins, credentials)| self.watch_login(name, logins, credentials));

                // Check the cache again, because a concurrent request with the same credentials may have cached a user
                // while this request was connecting.
                remembered(false).unwrap_or_else(|| Arc::new(user))
            }
        };
        let mut known = self.cache.lock();
        if known.len() >= USERS_MAX {
            known.retain(|_, known| known.verified_at.elapsed() < EVICTION_AGE);
        }
        if known.len() < USERS_MAX {
            known.insert(
                key,
                CachedUser {
                    credentials,
                    verified_at: Instant::now(),
                    user: Arc::clone(&user),
                },
            );
        }
        Ok(user)
    }

    fn watch_login(
        &self,
        user: String,
        logins: &LoginConfig,
        credentials: &Credentials,
    ) -> RevocationWatch {
        let options = self.channel_options(None);
        let logins = logins.clone();
        let credentials = credentials.clone();

        RevocationWatch::start(self.gate.clone(), user, move || {
            let options = options.clone();
            let logins = logins.clone();
            let credentials = credentials.clone();

            async move {
                let verified = Self::verify_credentials(options, &logins, &credentials).await;
                verified.is_err_and(|error| error.code == 401)
            }
        })
    }

    fn channel_options(&self, security: Option<Arc<ClientSecurity>>) -> ChannelOptions {
        ChannelOptions {
            client_id: self.service.to_owned(),
            security,
            ..ChannelOptions::default()
        }
    }

    /// Creates a user whose Kafka client connects with `user_credentials`. If `user_credentials` is `None`, the user
    /// has no Kafka client and gets the same permissions as the service itself.
    async fn connect(
        &self,
        user_credentials: Option<ClusterConnectionConfig>,
        name: &str,
        host: IpAddr,
        key: String,
    ) -> Result<User, RegistryError> {
        let unreachable =
            |error| RegistryError::new(50302, format!("failed to connect to the cluster: {error}"));
        let connect = async |bootstrap: &str, channel| {
            Client::connect(
                bootstrap,
                ClientOptions {
                    channel,
                    api_timeout: crate::topic::writer::REQUEST_TIMEOUT,
                },
            )
            .await
        };
        let mut principal = format!("User:{name}");
        let client = match (user_credentials, &self.auth_config.node) {
            (None, _) => None,
            (Some(user_credentials), None) => Some(
                connect(
                    &user_credentials.bootstrap,
                    self.channel_options(user_credentials.security),
                )
                .await
                .map_err(unreachable)?,
            ),
            (
                Some(ClusterConnectionConfig {
                    bootstrap: login_address,
                    security: user_credentials,
                }),
                Some(node),
            ) => {
                let on_behalf_of = Some(Arc::new(ImpersonatedUser::Login {
                    login_address,
                    user_credentials,
                    host,
                }));
                let channel = ChannelOptions {
                    on_behalf_of,
                    ..self.channel_options(node.security.clone())
                };
                let client = connect(&node.bootstrap, channel)
                    .await
                    .map_err(unreachable)?;
                let channel = client.any_channel().await.map_err(unreachable)?;
                principal = channel
                    .principal()
                    .await
                    .map_err(|error| unreachable(error.into()))?;
                Some(client)
            }
        };
        let audit_callback = self.auth_config.audit_callback.clone();
        let memory_account = (name != "ANONYMOUS").then(|| Arc::from(&*principal));
        Ok(User {
            principal,
            memory_account,
            key,
            client,
            permissions: Mutex::default(),
            api: self.gate.port().name(),
            audit_callback,
            revocation: None,
        })
    }

    /// Verifies credentials by logging in to the cluster. Returns the connection settings that worked.
    async fn verify_credentials(
        options: ChannelOptions,
        logins: &LoginConfig,
        credentials: &Credentials,
    ) -> Result<ClusterConnectionConfig, RegistryError> {
        let unavailable = |message: String| {
            RegistryError::new(
                50302,
                format!("authentication is currently unavailable: {message}"),
            )
        };
        let is_password = matches!(credentials, Credentials::Password { .. });
        let credential_kind = if is_password {
            "a username and password"
        } else {
            "a token"
        };
        let mut last = RegistryError::new(
            401,
            format!("the cluster does not support authentication with {credential_kind}"),
        );
        for mechanism in logins
            .mechanisms
            .iter()
            .filter(|mechanism| mechanism.uses_password() == is_password)
        {
            let channel = ChannelOptions {
                security: mechanism
                    .for_credentials(credentials)
                    .map_err(|error| unavailable(error.into()))?,
                ..options.clone()
            };
            for address in logins.bootstrap.split(',') {
                match Channel::connect(address.trim(), channel.clone()).await {
                    Ok(_) => {
                        return Ok(ClusterConnectionConfig {
                            bootstrap: logins.bootstrap.clone(),
                            security: channel.security,
                        });
                    }
                    Err(ChannelError::AuthenticationFailed { reason, .. }) => {
                        tracing::debug!(%reason, "HTTP login rejected");
                        last = RegistryError::new(
                            401,
                            format!(
                                "authentication failed: the cluster rejected the login with {credential_kind}"
                            ),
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

/// Logs a denial that has no audit log to go to. The brokers do not see it, because the service has decided.
fn log_denial(decision: &AuthzDecision<'_>) {
    let resource = decision.resource.to_string();

    tracing::info!(
        service = decision.api,
        address = %decision.client_ip,
        principal = ?decision.principal,
        operation = decision.operation.name(),
        resource = ?&resource[..resource.floor_char_boundary(LOGGED_RESOURCE_BYTES_MAX)],
        "access denied"
    );
}

/// An authenticated or anonymous user.
pub struct User {
    principal: String,
    /// The account to which the memory used by this user's requests is charged. `None` for an anonymous user.
    memory_account: Option<Arc<str>>,
    key: String,
    /// The user's own Kafka client. `None` if the user has the same permissions as the service itself.
    client: Option<Client>,
    permissions: Mutex<BTreeMap<AclResource, (AuthorizedOperations, Instant)>>,
    api: &'static str,
    audit_callback: Option<AuditCallback>,
    /// `None` for an anonymous user.
    revocation: Option<RevocationWatch>,
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.principal)
    }
}

impl User {
    /// Marks `request` as authenticated, so that it gets this user's limits on body size and memory.
    ///
    /// # Errors
    /// See [`Request::set_authenticated`].
    pub fn apply_request_limits(&self, request: &Request) -> Result<(), http_server::LimitError> {
        request.set_authenticated(self.memory_account.clone())
    }

    /// Returns the account whose threads and budgets this user's requests use.
    #[must_use]
    pub fn account(&self) -> fair_share::Account {
        fair_share::Account::of_principal(&self.principal)
    }

    /// Runs the handler of one of this user's requests. If the cluster stops accepting the user's credentials, the
    /// handler is dropped, or its streamed response is aborted.
    ///
    /// # Errors
    /// Returns 401 if the login is revoked before the handler has responded.
    pub async fn run_while_logged_in(
        &self,
        handler: impl Future<Output = axum::response::Response>,
    ) -> Result<axum::response::Response, RegistryError> {
        match &self.revocation {
            Some(revocation) => revocation.guard(handler).await,
            None => Ok(handler.await),
        }
    }

    fn is_revoked(&self) -> bool {
        self.revocation
            .as_ref()
            .is_some_and(RevocationWatch::is_revoked)
    }

    /// Returns the key that uniquely identifies this login.
    #[must_use]
    pub fn login_key(&self) -> &str {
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
    pub async fn check_permissions(
        &self,
        from: IpAddr,
        needed: &[RequiredPermission],
    ) -> Result<(), RegistryError> {
        for one in needed {
            self.check_permission(from, one).await?;
        }
        Ok(())
    }

    /// Returns whether the user has a permission, without recording a decision in the audit log. Use it to choose what
    /// to offer, and [`User::check_permissions`] to authorize a request.
    ///
    /// # Errors
    /// Returns 503 if the cluster is unreachable.
    pub async fn has_permission(&self, needed: &RequiredPermission) -> Result<bool, RegistryError> {
        let Some(client) = &self.client else {
            return Ok(true);
        };
        self.fetch_permissions(client, &needed.any_of).await?;
        let permissions = self.permissions.lock();
        let allows = |target: &AclResource| {
            permissions
                .get(target)
                .is_some_and(|(permissions, _)| permissions.allow(needed.operation))
        };
        Ok(needed.any_of.iter().any(allows))
    }

    async fn check_permission(
        &self,
        client_ip: IpAddr,
        needed: &RequiredPermission,
    ) -> Result<(), RegistryError> {
        if self.client.is_none() {
            return Ok(());
        }
        let asked_at = Instant::now();
        let is_allowed = self.has_permission(needed).await? || {
            // Do not reject a request because of cached permissions: a user retries right after access was granted.
            for (resource, (_, fetched_at)) in self.permissions.lock().iter_mut() {
                if *fetched_at < asked_at && needed.any_of.contains(resource) {
                    *fetched_at = asked_at.checked_sub(PERMISSIONS_TTL).unwrap_or(*fetched_at);
                }
            }
            self.has_permission(needed).await?
        };
        let resource = match needed.any_of.first() {
            Some(AclResource::Topic(name)) => Resource::topic(name),
            Some(AclResource::Cluster) | None => Resource::CLUSTER,
        };
        let (api, principal, operation) = (self.api, &*self.principal, needed.operation);
        let decided = AuthzDecision {
            api,
            principal,
            client_ip,
            operation,
            resource,
            is_allowed,
        };
        match &self.audit_callback {
            Some(audit) => audit(&decided),
            None if !is_allowed => log_denial(&decided),
            None => {}
        }

        match is_allowed {
            true => Ok(()),
            false => Err(RegistryError::new(
                40301,
                format!(
                    "{self} is not authorized to {} {resource}",
                    needed.operation
                ),
            )),
        }
    }

    async fn fetch_permissions(
        &self,
        client: &Client,
        resources: &[AclResource],
    ) -> Result<(), RegistryError> {
        let is_open = |resources: &&AclResource| {
            self.permissions
                .lock()
                .get(resources)
                .is_none_or(|(_, fetched_at)| fetched_at.elapsed() >= PERMISSIONS_TTL)
        };
        let open: Vec<&AclResource> = resources.iter().filter(is_open).collect();
        let topics: Vec<&str> = open
            .iter()
            .filter_map(|resources| match resources {
                AclResource::Topic(name) => Some(name.as_str()),
                AclResource::Cluster => None,
            })
            .collect();
        let (admin, now) = (Admin::new(client.clone()), Instant::now());
        let failed = |error: client::Error| {
            RegistryError::new(
                50302,
                format!("failed to look up the user's permissions: {error}"),
            )
        };
        let mut learned = Vec::new();
        if !topics.is_empty() {
            let permissions = admin
                .topic_authorized_operations(&topics)
                .await
                .map_err(failed)?;
            learned.extend(
                topics
                    .iter()
                    .map(|name| AclResource::Topic((*name).to_owned()))
                    .zip(permissions),
            );
        }
        if open.contains(&&AclResource::Cluster) {
            learned.push((
                AclResource::Cluster,
                admin
                    .cluster_authorized_operations()
                    .await
                    .map_err(failed)?,
            ));
        }
        let mut permissions = self.permissions.lock();
        if permissions.len() + learned.len() > MAX_CACHED_PERMISSIONS {
            permissions.clear();
        }
        permissions.extend(
            learned
                .into_iter()
                .map(|(resources, right)| (resources, (right, now))),
        );
        Ok(())
    }
}

/// Attaches the user to a request. Rejects it if the credentials are invalid or the user's memory budget is used up.
async fn authenticate_request(
    State(users): State<Arc<AuthenticatedUsers>>,
    request: Request,
    mut routed: axum::extract::Request,
    next: Next,
) -> Result<axum::response::Response, Response> {
    let reject = |error| to_http_response(rest::Response::from_error("application/json", &error));

    let credentials = request.credentials()?;
    let user = users
        .authenticate(credentials, request.client_ip())
        .await
        .map_err(reject)?;

    user.apply_request_limits(&request)?;

    routed.extensions_mut().insert(Arc::clone(&user));
    user.run_while_logged_in(next.run(routed))
        .await
        .map_err(reject)
}
