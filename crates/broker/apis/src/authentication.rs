//! Authentication: the credentials that each listener requires from its clients, and the users that it knows.
//!
//! All configuration errors are detected at startup. The SASL exchanges themselves are implemented in `security`;
//! per-connection state is in [`login`].

pub(crate) mod login;
mod tokens;

use arc_swap::ArcSwap;
use auth::{
    AuthError, BearerToken, CredentialStore, MappingRules, Mechanism, ScramCredential, ScramHash, Secret, TokenKey,
    login_module, subject,
};
use config::{Listener, NodeConfig, SecurityProtocol};
use metadata::MetadataImage;
use network::{ClientSecurity, Peer, TlsServer, TlsSettings, random_text};
use node_context::{BROKER_CONFIGS, NodeContext};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokens::OauthTokenValidator;
use types::ConfigError;

/// The node's authentication settings for clients, and its own credentials for other nodes.
#[derive(Debug)]
pub struct Authentication {
    /// The settings per listener name. They are updated by dynamic config changes.
    listeners: ArcSwap<AuthByListener>,
    /// The TLS server of each listener, shared with its sockets.
    tls: BTreeMap<String, Arc<TlsServer>>,
    config: Arc<NodeConfig>,
    following: Mutex<DynamicSecurityConfig>,
    /// Set if the node started with dynamic settings that it cannot apply. Secured listeners then reject everyone,
    /// because the static config may admit clients that the dynamic settings exclude.
    is_closed: AtomicBool,
    /// The TLS and SASL settings for connections to other brokers.
    pub to_brokers: Option<Arc<ClientSecurity>>,
    /// The TLS and SASL settings for connections to controllers.
    pub to_controllers: Option<Arc<ClientSecurity>>,
    /// `connection.failed.authentication.delay.ms`, which slows down password guessing (KIP-306).
    pub(crate) failure_delay: Duration,
    /// `sasl.server.max.receive.size`: the maximum request size for an unauthenticated client.
    pub(crate) stranger_bytes_max: usize,
    /// `delegation.token.secret.key`, if set.
    pub token_key: Option<TokenKey>,
    /// The secret used to derive salts for nonexistent users.
    secret: String,
}

/// The dynamic TLS and SASL settings.
#[derive(Debug, Default)]
struct DynamicSecurityConfig {
    wanted: BTreeMap<String, String>,
    /// Whether the settings have been applied.
    is_done: bool,
    /// Whether any dynamic settings have ever been applied.
    has_begun: bool,
}

type AuthByListener = BTreeMap<String, Arc<ListenerAuthConfig>>;

/// The authentication settings of one listener.
#[derive(Debug)]
struct ListenerAuthConfig {
    tls: Option<Arc<TlsServer>>,
    rules: MappingRules,
    /// The enabled SASL mechanisms; empty if the listener does not use SASL.
    mechanisms: BTreeMap<Mechanism, SaslMechanismConfig>,
}

impl ListenerAuthConfig {
    fn provider(&self) -> Option<&OauthTokenValidator> {
        self.mechanisms.get(&Mechanism::OauthBearer)?.provider.as_ref()
    }
}

/// The configuration of one SASL mechanism.
#[derive(Debug)]
struct SaslMechanismConfig {
    /// The passwords for PLAIN.
    passwords: BTreeMap<String, Secret>,
    /// The identity provider for OAUTHBEARER.
    provider: Option<OauthTokenValidator>,
    /// `connections.max.reauth.ms`, if it is greater than 0.
    session_ms: Option<i64>,
}

impl Authentication {
    /// Loads the configuration and the files that it refers to.
    ///
    /// # Errors
    /// Returns an error that names the listener, the config and the problem.
    pub fn new(config: &Arc<NodeConfig>) -> Result<Arc<Authentication>, ConfigError> {
        let LoadedSecurityConfig { listeners, to_brokers, to_controllers } = LoadedSecurityConfig::read(config)?;
        let tls = listeners.iter().filter_map(|(name, login)| Some((name.clone(), login.tls.clone()?))).collect();
        Ok(Arc::new(Authentication {
            listeners: ArcSwap::from_pointee(listeners),
            tls,
            config: Arc::clone(config),
            following: Mutex::default(),
            is_closed: AtomicBool::new(false),
            to_brokers,
            to_controllers,
            failure_delay: Duration::from_millis(
                config.number("connection.failed.authentication.delay.ms").unsigned_abs(),
            ),
            stranger_bytes_max: usize::try_from(config.number("sasl.server.max.receive.size")).unwrap_or(0),
            token_key: token_key(config),
            secret: random_text(),
        }))
    }

    /// Applies this broker's dynamic TLS and SASL configs. If they cannot be applied, logs the reason and keeps the
    /// current settings. They are retried later, since the cause may be a missing file.
    pub fn publish(&self, image: &MetadataImage) {
        let wanted = dynamic_configs(&self.config, image);
        let mut following = self.following.lock();
        if following.wanted != wanted {
            following.wanted = wanted;
            if let Err(why) = self.follow(&mut following) {
                tracing::error!(%why, "failed to apply the updated TLS and authentication settings");
            }
        }
    }

    fn follow(&self, following: &mut DynamicSecurityConfig) -> Result<(), ConfigError> {
        let papers = LoadedSecurityConfig::read_with(&self.config, &following.wanted);
        following.is_done = papers.is_ok();
        following.has_begun |= following.is_done;
        self.is_closed.store(!following.has_begun, Ordering::Release);
        self.take(papers?);
        tracing::info!("applied the updated TLS and authentication settings to new connections");
        Ok(())
    }

    /// Returns the reason a listener rejects all connections, if it does.
    pub fn closed(&self, listener: &str) -> Option<&'static str> {
        let is_open = || self.config.protocol_of(listener) == SecurityProtocol::Plaintext;
        (self.is_closed.load(Ordering::Acquire) && !is_open())
            .then_some("failed to apply the dynamically updated TLS and authentication settings; see the node's log")
    }

    /// Checks that changed configs for this broker could be applied.
    ///
    /// # Errors
    /// Returns an error that names the invalid config and the problem.
    pub fn check(&self, changed: &BTreeMap<String, String>) -> Result<(), ConfigError> {
        let listeners = LoadedSecurityConfig::read_with(&self.config, changed)?.listeners;
        let is_locked = |name: &&String| listeners[*name].mechanisms.is_empty() && !self.mechanisms(name).is_empty();
        listeners.keys().find(is_locked).map_or(Ok(()), |name| {
            Err(format!("sasl.enabled.mechanisms would leave listener {name} without a supported mechanism").into())
        })
    }

    /// Installs new settings. The listeners' TLS servers and the node's own credentials are shared, so they are updated
    /// in place.
    fn take(&self, papers: LoadedSecurityConfig) {
        for (name, tls) in &self.tls {
            papers.listeners.get(name).and_then(|login| login.tls.as_ref()).iter().for_each(|new| tls.become_like(new));
        }
        for (own, new) in [(&self.to_brokers, &papers.to_brokers), (&self.to_controllers, &papers.to_controllers)] {
            own.as_ref().zip(new.as_ref()).iter().for_each(|(own, new)| own.become_like(new));
        }
        let before = self.listeners.load();
        for (name, login) in &papers.listeners {
            if let Some((new, old)) = login.provider().zip(before.get(name).and_then(|old| old.provider())) {
                new.inherit_keys(old);
            }
        }
        self.listeners.store(Arc::new(papers.listeners));
    }

    /// Returns a listener's TLS server, if it uses TLS.
    pub fn tls(&self, listener: &str) -> Option<Arc<TlsServer>> {
        self.tls.get(listener).cloned()
    }

    /// Returns whether any connection uses TLS or SASL, so that there is something to [`Authentication::refresh`].
    pub fn has_credentials(&self) -> bool {
        let is_secured = |listener: &Listener| listener.protocol != SecurityProtocol::Plaintext;
        self.config.listeners.iter().any(is_secured) || self.to_controllers.is_some()
    }

    /// Reloads keys and certificates that have changed. May block on a file or on an OAuth provider.
    pub fn refresh(&self) {
        self.tls.values().for_each(|tls| tls.refresh());
        self.listeners
            .load_full()
            .values()
            .filter_map(|listener| listener.provider())
            .for_each(OauthTokenValidator::refresh);
        self.to_brokers.iter().chain(&self.to_controllers).for_each(|security| security.refresh());
        let mut following = self.following.lock();
        if !following.is_done && !following.wanted.is_empty() {
            // The error was logged when the settings changed, and success is logged by `follow`.
            let _still_wrong = self.follow(&mut following);
        }
    }

    /// Returns a listener's SASL mechanisms; empty if it does not use SASL.
    pub(crate) fn mechanisms(&self, listener: &str) -> Vec<Mechanism> {
        let listeners = self.listeners.load();
        listeners.get(listener).map(|login| login.mechanisms.keys().copied().collect()).unwrap_or_default()
    }

    /// Returns the user that a client's certificate maps to, or `None` if it presented no certificate.
    ///
    /// # Errors
    /// Fails if the listener's mapping rules yield no user for the certificate.
    pub(crate) fn user_of_certificate(&self, peer: &Peer) -> Result<Option<String>, AuthError> {
        let Some(certificate) = &peer.certificate else { return Ok(None) };
        let listeners = self.listeners.load();
        let Some(login) = listeners.get(&*peer.listener) else { return Ok(None) };
        let name = subject(certificate).ok_or("its certificate has no name that can be read")?;
        let user = login.rules.apply(&name);
        user.map(Some)
            .ok_or_else(|| format!("no rule of ssl.principal.mapping.rules fits its certificate, `{name}`").into())
    }

    /// Returns a snapshot of the users of a mechanism.
    fn accounts<'b>(
        &'b self,
        context: &'b NodeContext,
        listener: &str,
        mechanism: Mechanism,
    ) -> Option<KnownUsers<'b>> {
        let login = Arc::clone(self.listeners.load().get(listener)?);
        login.mechanisms.contains_key(&mechanism).then(|| KnownUsers {
            login,
            mechanism,
            image: context.image(),
            authentication: self,
            now_ms: context.clock.wall().0,
        })
    }
}

/// All connection security settings from a configuration, with the files that it refers to loaded.
struct LoadedSecurityConfig {
    listeners: AuthByListener,
    to_brokers: Option<Arc<ClientSecurity>>,
    to_controllers: Option<Arc<ClientSecurity>>,
}

impl LoadedSecurityConfig {
    fn read(config: &NodeConfig) -> Result<LoadedSecurityConfig, ConfigError> {
        let mut listeners = BTreeMap::new();
        for listener in &config.listeners {
            let name = &listener.name;
            let login = listener_login(config, listener).map_err(|why| format!("listener {name}: {why}"))?;
            listeners.insert(name.clone(), Arc::new(login));
        }
        let among_brokers = (config.inter_broker_listener().to_owned(), "sasl.mechanism.inter.broker.protocol");
        // A single node connects to no other node, and may enable a mechanism that it cannot use as a client.
        let is_alone = config.roles.broker && config.roles.controller && config.controller_listener().is_none();
        let to_brokers = if is_alone { None } else { to_others(config, among_brokers)? };
        let to_controllers = match config.controller_listener() {
            Some(listener) => to_others(config, (listener, "sasl.mechanism.controller.protocol"))?,
            None => None,
        };
        Ok(LoadedSecurityConfig { listeners, to_brokers, to_controllers })
    }

    fn read_with(config: &NodeConfig, dynamic: &BTreeMap<String, String>) -> Result<LoadedSecurityConfig, ConfigError> {
        let dynamic = dynamic.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        LoadedSecurityConfig::read(&config.with_dynamic(dynamic).map_err(|errors| errors.join("; "))?)
    }
}

/// Returns the dynamic TLS, SASL and listener configs that are set for this specific broker.
pub fn dynamic_configs(config: &NodeConfig, image: &MetadataImage) -> BTreeMap<String, String> {
    let broker = config.node_id.to_string();
    let set = image.configs(BROKER_CONFIGS, &broker).filter(|(name, _)| is_of_connections(name));
    set.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Returns whether [`Authentication`] applies this config.
pub(crate) fn is_of_connections(name: &str) -> bool {
    name.starts_with("ssl.") || name.starts_with("sasl.") || config::is_of_listener(name)
}

/// Returns the key for delegation tokens, if one is configured.
pub fn token_key(config: &NodeConfig) -> Option<TokenKey> {
    let key = config.value("delegation.token.secret.key").filter(|key| !key.is_empty())?;
    Some(TokenKey::new(&Secret::new(key)))
}

fn listener_login(config: &NodeConfig, listener: &Listener) -> Result<ListenerAuthConfig, ConfigError> {
    let Listener { name, protocol, .. } = listener;
    let value = |config_name: &str| config.listener_value(name, config_name).map(str::to_owned);
    let tls = match protocol.has_tls() {
        true => Some(TlsServer::new(TlsSettings::read(&value)?)?),
        false => None,
    };
    let rules = MappingRules::parse(&value("ssl.principal.mapping.rules").unwrap_or_default());
    let rules = rules.map_err(|why| format!("ssl.principal.mapping.rules: {why}"))?;
    let mut mechanisms = BTreeMap::new();
    if protocol.has_sasl() {
        for word in config::words(&value("sasl.enabled.mechanisms").unwrap_or_default()) {
            let mechanism = Mechanism::parse(word).map_err(|why| format!("sasl.enabled.mechanisms: {why}"))?;
            mechanisms.insert(mechanism, users(config, name, mechanism)?);
        }
        if mechanisms.is_empty() {
            return Err("sasl.enabled.mechanisms is empty, so no client could authenticate".into());
        }
    }
    Ok(ListenerAuthConfig { tls, rules, mechanisms })
}

fn users(config: &NodeConfig, listener: &str, mechanism: Mechanism) -> Result<SaslMechanismConfig, ConfigError> {
    let value = |name: &str| config.mechanism_value(listener, mechanism.name(), name).filter(|value| !value.is_empty());
    let mut passwords = BTreeMap::new();
    if mechanism == Mechanism::Plain {
        let jaas = value("sasl.jaas.config").ok_or_else(|| {
            let listener = listener.to_ascii_lowercase();
            format!("PLAIN has no users: name them with listener.name.{listener}.plain.sasl.jaas.config")
        })?;
        let module = login_module(jaas).map_err(|why| format!("sasl.jaas.config: {why}"))?;
        if module.simple_class() != "PlainLoginModule" {
            return Err(format!(
                "sasl.jaas.config for PLAIN specifies {}, and not the required PlainLoginModule",
                module.class
            )
            .into());
        }
        passwords = module.users().map(|(user, password)| (user.to_owned(), Secret::new(password))).collect();
        // S37: a user with such a name would be treated as everyone.
        if let Some(odd) = passwords.keys().find(|user| ["", "*", "ANONYMOUS"].contains(&user.as_str())) {
            return Err(format!("sasl.jaas.config defines user `{odd}`, which is a reserved name").into());
        }
    }
    let provider = match mechanism {
        Mechanism::OauthBearer => Some(OauthTokenValidator::new(config, listener)?),
        Mechanism::Plain | Mechanism::Scram(_) => None,
    };
    let session_ms = value("connections.max.reauth.ms").and_then(|millis| millis.parse().ok());
    Ok(SaslMechanismConfig { passwords, provider, session_ms: session_ms.filter(|millis| *millis > 0) })
}

/// Returns the security settings with which in-process clients connect to the inter-broker listener.
///
/// # Errors
/// Returns an error that names the invalid or missing config.
pub fn of_own_clients(config: &NodeConfig) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
    to_others(config, (config.inter_broker_listener().to_owned(), "sasl.mechanism.inter.broker.protocol"))
}

/// Returns the security settings for this node's connections to a listener on other nodes.
fn to_others(
    config: &NodeConfig,
    (listener, mechanism): (String, &str),
) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
    let protocol = config.protocol_of(&listener);
    if protocol == SecurityProtocol::Plaintext {
        return Ok(None);
    }
    let used = config.listener_value(&listener, mechanism).unwrap_or_default();
    let value = |name: &str| {
        let found = match name {
            "security.protocol" => Some(protocol.name()),
            "sasl.mechanism" => Some(used),
            name => config.mechanism_value(&listener, used, name),
        };
        found.map(str::to_owned)
    };
    ClientSecurity::read(&value).map_err(|why| {
        let why = why.replace("sasl.mechanism:", &format!("{mechanism}:"));
        format!("invalid settings for connecting to other nodes on listener {listener}: {why}").into()
    })
}

/// A snapshot of the users of one mechanism.
struct KnownUsers<'b> {
    login: Arc<ListenerAuthConfig>,
    mechanism: Mechanism,
    image: Arc<MetadataImage>,
    authentication: &'b Authentication,
    now_ms: i64,
}

impl Authentication {
    /// Returns a secret that only this node knows.
    pub(crate) fn secret(&self) -> &[u8] {
        self.secret.as_bytes()
    }
}

impl KnownUsers<'_> {
    fn users(&self) -> &SaslMechanismConfig {
        &self.login.mechanisms[&self.mechanism]
    }
}

/// Returns the SCRAM credential that the cluster stores for a user.
pub fn scram_credential(image: &MetadataImage, hash: ScramHash, user: &str) -> Option<ScramCredential> {
    let record = image.scram_credential(hash.code(), user)?;
    Some(ScramCredential {
        salt: record.salt.to_vec(),
        stored_key: record.stored_key.to_vec(),
        server_key: record.server_key.to_vec(),
        iterations: record.iterations,
    })
}

impl CredentialStore for KnownUsers<'_> {
    fn is_password(&self, user: &str, password: &Secret) -> bool {
        let known = self.users().passwords.get(user);
        // Always compare, so that a nonexistent user takes the same time (S26).
        let nobody = Secret::new(&*self.authentication.secret);
        let is_same = known.unwrap_or(&nobody) == password;
        is_same && known.is_some()
    }

    fn scram(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        scram_credential(&self.image, hash, user)
    }

    fn delegation_token(&self, hash: ScramHash, token_id: &str) -> Option<(String, ScramCredential, i64)> {
        let token = self.image.delegation_token(token_id)?;
        let ends_ms = token.expiration_timestamp.min(token.max_timestamp);
        let key = self.authentication.token_key.as_ref().filter(|_| ends_ms > self.now_ms)?;
        // Tokens are issued only for principals of type User.
        let owner = token.owner.strip_prefix("User:")?;
        Some((owner.to_owned(), key.credential(hash, token_id), ends_ms))
    }

    fn bearer(&self, token: &str) -> Result<BearerToken, AuthError> {
        let provider = self.users().provider.as_ref().ok_or("the listener does not accept bearer tokens")?;
        provider.check(token, self.now_ms)
    }

    fn nonce(&self) -> String {
        random_text()
    }

    fn secret(&self) -> &[u8] {
        self.authentication.secret()
    }
}
