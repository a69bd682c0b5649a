//! Authentication and authorization for HTTP services. Users log in with their Kafka password or token, and have the
//! same permissions as in the cluster. The service asks the cluster to verify credentials and to check permissions, so
//! users and ACLs are configured only once.

mod config;
mod login_gate;
pub(crate) mod ports;
mod revocation;

use crate::cluster::ClusterConnectionConfig;
use crate::rest_response::to_http_response;
use auth::Credentials;
use authorizer::Resource;
use axum::Router;
use axum::extract::State;
use axum::middleware::{Next, from_fn_with_state};
use client::{Admin, AuthorizedOperations, Client, ClientOptions};
pub use config::{
    AnonymousPolicy, AuditCallback, AuthConfig, AuthzDecision, LoginConfig, ServiceAccount,
};
use http_server::{Request, Response};
use login_gate::LOGIN_CHECK_INTERVAL;
pub use login_gate::LoginGate;
use network::{Channel, ChannelError, ChannelOptions, ClientSecurity, ImpersonatedUser};
use parking_lot::Mutex;
pub use ports::{FailedLogin, FailedLoginCallback, ServicePort};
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
/// The logged length of the name of a resource that was denied. Any user can choose it.
const LOGGED_RESOURCE_BYTES_MAX: usize = 300;
const ANONYMOUS_USER: &str = "ANONYMOUS";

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

/// The credentials of a request, and the configuration with which they are verified.
#[derive(Clone, Copy)]
struct Login<'a> {
    config: &'a LoginConfig,
    credentials: &'a Credentials,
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
        self.authenticate_within(LOGIN_CHECK_INTERVAL, credentials, host)
            .await
    }

    /// Authenticates a user who starts a session. The cluster verifies the credentials even if they are cached, so an
    /// old password fails as soon as it has been changed.
    ///
    /// # Errors
    /// See [`AuthenticatedUsers::authenticate`].
    pub async fn log_in(
        &self,
        credentials: Credentials,
        host: IpAddr,
    ) -> Result<Arc<User>, RegistryError> {
        self.authenticate_within(Duration::ZERO, Some(credentials), host)
            .await
    }

    /// Authenticates a request. Trusts an earlier verification of its credentials that is younger than `max_age`.
    async fn authenticate_within(
        &self,
        max_age: Duration,
        credentials: Option<Credentials>,
        host: IpAddr,
    ) -> Result<Arc<User>, RegistryError> {
        if let Some(account) = &self.auth_config.service_account {
            return self.log_in_as(account, credentials, host).await;
        }

        // Without a login configuration, credentials are ignored.
        let login = match (&self.auth_config.login_config, &credentials) {
            (Some(config), Some(credentials)) => Some(Login {
                config,
                credentials,
            }),
            _ => None,
        };
        let key = self.cache_key(login, host);

        // A cached login is verified again at intervals. An anonymous user has no credentials to verify.
        if let Some((user, verified_at)) = self.cached_user(&key, login)
            && (login.is_none() || verified_at.elapsed() < max_age)
        {
            return Ok(user);
        }

        let cluster = match login {
            Some(login) => Some(self.verify_login(login, host, &key).await?),
            None => self.anonymous_cluster()?,
        };
        // After a repeated verification, keep the cached user, and with it the user's client and state.
        let user = match self.cached_user(&key, login) {
            Some((user, _)) => user,
            None => self.create_user(cluster, login, host, &key).await?,
        };

        self.cache_user(key, login, &user);
        Ok(user)
    }

    /// Returns a user with the service's permissions if `credentials` are those of `account`.
    async fn log_in_as(
        &self,
        account: &ServiceAccount,
        credentials: Option<Credentials>,
        host: IpAddr,
    ) -> Result<Arc<User>, RegistryError> {
        let Some(Credentials::Password { user, password, .. }) = credentials else {
            let message =
                "authentication required: log in with this server's username and password";
            return Err(RegistryError::new(401, message));
        };

        if password != account.password || user != account.user {
            self.gate.reject_login(host, &user).await;
            let message =
                "authentication failed: this server accepts only its own username and password";
            return Err(RegistryError::new(401, message));
        }

        Ok(Arc::new(
            self.connect(None, &user, host, user.clone()).await?,
        ))
    }

    fn cache_key(&self, login: Option<Login<'_>>, host: IpAddr) -> String {
        let key = match login {
            Some(login) => login.config.login_key(login.credentials),
            None => String::new(),
        };

        if self.auth_config.node.is_some() {
            format!("{host} {key}")
        } else {
            key
        }
    }

    /// Returns the cached user and the time of its last verification, if it has these credentials and is not revoked.
    fn cached_user(&self, key: &str, login: Option<Login<'_>>) -> Option<(Arc<User>, Instant)> {
        let cache = self.cache.lock();
        let cached = cache.get(key)?;

        let has_same_credentials =
            cached.credentials.as_ref() == login.map(|login| login.credentials);
        if !has_same_credentials || cached.user.is_revoked() {
            return None;
        }

        Some((Arc::clone(&cached.user), cached.verified_at))
    }

    /// Caches a user that has just been verified, unless the cache is full of active users.
    fn cache_user(&self, key: String, login: Option<Login<'_>>, user: &Arc<User>) {
        let mut cache = self.cache.lock();
        if cache.len() >= USERS_MAX {
            cache.retain(|_, cached| cached.verified_at.elapsed() < EVICTION_AGE);
        }

        if cache.len() < USERS_MAX {
            let cached = CachedUser {
                credentials: login.map(|login| login.credentials.clone()),
                verified_at: Instant::now(),
                user: Arc::clone(user),
            };
            cache.insert(key, cached);
        }
    }

    /// Returns the connection settings for an anonymous request, or `None` if it has the service's permissions.
    fn anonymous_cluster(&self) -> Result<Option<ClusterConnectionConfig>, RegistryError> {
        match &self.auth_config.anonymous_policy {
            AnonymousPolicy::Rejected => Err(RegistryError::new(
                401,
                "authentication required: log in with your Kafka username and password",
            )),
            AnonymousPolicy::Client(cluster) => Ok(Some(cluster.clone())),
            AnonymousPolicy::ServicePermissions => Ok(None),
        }
    }

    /// Asks the cluster to verify a login. A rejected login is removed from the cache, recorded and delayed.
    async fn verify_login(
        &self,
        login: Login<'_>,
        host: IpAddr,
        key: &str,
    ) -> Result<ClusterConnectionConfig, RegistryError> {
        let claimed_user = login.config.claimed_username(login.credentials);
        let options = self.channel_options(None);
        let verification = Self::verify_credentials(options, login.config, login.credentials);

        // Credentials that were valid before are no guess, even if the client does not wait for the result.
        let verified = if self.cached_user(key, Some(login)).is_some() {
            verification.await
        } else {
            self.gate
                .verify_to_completion(host, &claimed_user, verification)
                .await
        };

        let is_rejected = verified.as_ref().is_err_and(|error| error.code == 401);
        if is_rejected {
            // A wrong password must not evict the user who has logged in with the right one.
            if self.cached_user(key, Some(login)).is_some() {
                self.cache.lock().remove(key);
            }
            self.gate.reject_login(host, &claimed_user).await;
        }

        verified
    }

    /// Connects a user who is not in the cache, and starts to watch whether the login stays valid.
    async fn create_user(
        &self,
        cluster: Option<ClusterConnectionConfig>,
        login: Option<Login<'_>>,
        host: IpAddr,
        key: &str,
    ) -> Result<Arc<User>, RegistryError> {
        let name = match login {
            Some(login) => login.config.claimed_username(login.credentials),
            None => ANONYMOUS_USER.to_owned(),
        };

        let mut user = self.connect(cluster, &name, host, key.to_owned()).await?;
        if let Some(login) = login {
            user.revocation = Some(self.watch_login(name, login.config, login.credentials));
        }

        // Check the cache again, because a concurrent request with the same credentials may have cached a user
        // while this request was connecting.
        match self.cached_user(key, login) {
            Some((cached, _)) => Ok(cached),
            None => Ok(Arc::new(user)),
        }
    }

    /// Starts to verify the credentials of `user` periodically. Only a rejection revokes the login, not an outage.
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
        let mut principal = format!("User:{name}");
        let client = match (user_credentials, &self.auth_config.node) {
            (None, _) => None,
            (Some(login), None) => {
                Some(connect_client(&login.bootstrap, self.channel_options(login.security)).await?)
            }
            (Some(login), Some(node)) => {
                let client = self.connect_on_behalf_of(node, login, host).await?;
                // The broker reports the principal as which it treats the connection.
                let channel = client.any_channel().await.map_err(unreachable_error)?;
                principal = channel
                    .principal()
                    .await
                    .map_err(|error| unreachable_error(error.into()))?;
                Some(client)
            }
        };

        let audit_callback = self.auth_config.audit_callback.clone();
        let memory_account = (name != ANONYMOUS_USER).then(|| Arc::from(&*principal));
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

    /// Connects with the node's identity, for a user at `host` who logs in as `login` says.
    async fn connect_on_behalf_of(
        &self,
        node: &ClusterConnectionConfig,
        login: ClusterConnectionConfig,
        host: IpAddr,
    ) -> Result<Client, RegistryError> {
        let user = ImpersonatedUser::Login {
            login_address: login.bootstrap,
            user_credentials: login.security,
            host,
        };
        let channel = ChannelOptions {
            on_behalf_of: Some(Arc::new(user)),
            ..self.channel_options(node.security.clone())
        };

        connect_client(&node.bootstrap, channel).await
    }

    /// Verifies credentials by logging in to the cluster. Returns the connection settings that worked.
    async fn verify_credentials(
        options: ChannelOptions,
        logins: &LoginConfig,
        credentials: &Credentials,
    ) -> Result<ClusterConnectionConfig, RegistryError> {
        let is_password = matches!(credentials, Credentials::Password { .. });
        let credential_kind = if is_password {
            "a username and password"
        } else {
            "a token"
        };

        let mut last_error = RegistryError::new(
            401,
            format!("the cluster does not support authentication with {credential_kind}"),
        );
        for mechanism in &logins.mechanisms {
            if mechanism.uses_password() != is_password {
                continue;
            }

            let security = mechanism
                .for_credentials(credentials)
                .map_err(|error| authentication_unavailable(error.into()))?;
            let channel = ChannelOptions {
                security,
                ..options.clone()
            };

            let cause = match try_log_in(&logins.bootstrap, &channel).await {
                LoginAttempt::Accepted => {
                    return Ok(ClusterConnectionConfig {
                        bootstrap: logins.bootstrap.clone(),
                        security: channel.security,
                    });
                }
                LoginAttempt::Rejected => {
                    let cause = if is_password {
                        "invalid username or password"
                    } else {
                        "the cluster rejected the token"
                    };
                    RegistryError::new(401, format!("authentication failed: {cause}"))
                }
                LoginAttempt::NoVerdict(cause) => authentication_unavailable(cause),
            };
            // Try the next mechanism, because the user may have credentials for only some of them.
            last_error = cause;
        }

        Err(last_error)
    }
}

async fn connect_client(bootstrap: &str, channel: ChannelOptions) -> Result<Client, RegistryError> {
    let options = ClientOptions {
        channel,
        api_timeout: crate::topic::REQUEST_TIMEOUT,
    };

    Client::connect(bootstrap, options)
        .await
        .map_err(unreachable_error)
}

fn unreachable_error(error: client::Error) -> RegistryError {
    RegistryError::new(50302, format!("failed to connect to the cluster: {error}"))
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
        for permission in needed {
            self.check_permission(from, permission).await?;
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

    /// Fails with 40301 unless the user has the permission `needed`. Reports the decision to the audit log.
    async fn check_permission(
        &self,
        client_ip: IpAddr,
        needed: &RequiredPermission,
    ) -> Result<(), RegistryError> {
        // A user without a client has the same permissions as the service itself.
        if self.client.is_none() {
            return Ok(());
        }

        let asked_at = Instant::now();
        let mut is_allowed = self.has_permission(needed).await?;
        if !is_allowed {
            // Do not reject a request because of cached permissions: a user retries right after access was granted.
            self.expire_permissions(&needed.any_of, asked_at);
            is_allowed = self.has_permission(needed).await?;
        }

        let resource = match needed.any_of.first() {
            Some(AclResource::Topic(name)) => Resource::topic(name),
            Some(AclResource::Cluster) | None => Resource::CLUSTER,
        };
        self.record_decision(&AuthzDecision {
            api: self.api,
            principal: &self.principal,
            client_ip,
            operation: needed.operation,
            resource,
            is_allowed,
            reason: "decided by the ACLs on the topic or the cluster",
        });

        if !is_allowed {
            let message = format!(
                "{self} is not authorized to {} {resource}",
                needed.operation
            );
            return Err(RegistryError::new(40301, message));
        }
        Ok(())
    }

    /// Marks the cached permissions on `resources` as expired if they were fetched before `time`.
    fn expire_permissions(&self, resources: &[AclResource], time: Instant) {
        for (resource, (_, fetched_at)) in self.permissions.lock().iter_mut() {
            if *fetched_at < time && resources.contains(resource) {
                *fetched_at = time.checked_sub(PERMISSIONS_TTL).unwrap_or(*fetched_at);
            }
        }
    }

    fn record_decision(&self, decision: &AuthzDecision<'_>) {
        match &self.audit_callback {
            Some(audit) => audit(decision),
            None if !decision.is_allowed => log_denial(decision),
            None => {}
        }
    }

    fn has_fresh_permissions(&self, resource: &AclResource) -> bool {
        match self.permissions.lock().get(resource) {
            Some((_, fetched_at)) => fetched_at.elapsed() < PERMISSIONS_TTL,
            None => false,
        }
    }

    /// Fetches and caches the user's permissions on those `resources` for which they are missing or expired.
    async fn fetch_permissions(
        &self,
        client: &Client,
        resources: &[AclResource],
    ) -> Result<(), RegistryError> {
        let mut stale_topics = Vec::new();
        let mut is_cluster_stale = false;
        for resource in resources {
            match resource {
                _ if self.has_fresh_permissions(resource) => {}
                AclResource::Topic(name) => stale_topics.push(name.as_str()),
                AclResource::Cluster => is_cluster_stale = true,
            }
        }

        let fetched = Self::request_permissions(client, &stale_topics, is_cluster_stale)
            .await
            .map_err(|error| {
                RegistryError::new(
                    50302,
                    format!("failed to look up the user's permissions: {error}"),
                )
            })?;

        let mut permissions = self.permissions.lock();
        if permissions.len() + fetched.len() > MAX_CACHED_PERMISSIONS {
            permissions.clear();
        }
        permissions.extend(fetched);
        Ok(())
    }

    /// Asks the cluster for the user's permissions on `topics`, and on the cluster if `includes_cluster` is true.
    /// Returns them with the time of the request.
    async fn request_permissions(
        client: &Client,
        topics: &[&str],
        includes_cluster: bool,
    ) -> Result<Vec<(AclResource, (AuthorizedOperations, Instant))>, client::Error> {
        let admin = Admin::new(client.clone());
        let now = Instant::now();

        let mut fetched = Vec::new();
        if !topics.is_empty() {
            let by_topic = admin.topic_authorized_operations(topics).await?;
            for (name, operations) in topics.iter().zip(by_topic) {
                fetched.push((AclResource::Topic((*name).to_owned()), (operations, now)));
            }
        }
        if includes_cluster {
            let operations = admin.cluster_authorized_operations().await?;
            fetched.push((AclResource::Cluster, (operations, now)));
        }
        Ok(fetched)
    }
}

/// The cluster's response to a login with one mechanism.
enum LoginAttempt {
    Accepted,
    Rejected,
    /// No broker has checked the credentials. Holds the reason that the last one did not.
    NoVerdict(String),
}

/// Logs in at each address of `bootstrap` in turn, until one accepts or rejects the credentials.
async fn try_log_in(bootstrap: &str, options: &ChannelOptions) -> LoginAttempt {
    let mut last_failure = String::new();
    for address in bootstrap.split(',') {
        match Channel::connect(address.trim(), options.clone()).await {
            Ok(_) => return LoginAttempt::Accepted,
            Err(ChannelError::AuthenticationFailed { reason, .. }) => {
                tracing::debug!(%reason, "HTTP login rejected");
                return LoginAttempt::Rejected;
            }
            Err(error) => last_failure = error.to_string(),
        }
    }
    LoginAttempt::NoVerdict(last_failure)
}

fn authentication_unavailable(cause: String) -> RegistryError {
    RegistryError::new(
        50302,
        format!("authentication is currently unavailable: {cause}"),
    )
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
