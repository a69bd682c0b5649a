//! The user of a connection: what each listener asks its clients for, and the users that it knows.
//!
//! Everything that is wrong in the configuration is found when the node starts. The exchanges themselves are those of
//! `security`; a connection's own state is in [`login`].

pub(crate) mod login;
mod tokens;

use arc_swap::ArcSwap;
use auth::{
    Accounts, AuthError, BearerToken, MappingRules, Mechanism, ScramCredential, ScramHash, Secret, TokenKey,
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
use tokens::Provider;
use types::ConfigError;

/// The node's demands on clients, and its own papers for other nodes.
#[derive(Debug)]
pub struct Authentication {
    /// By the names of their listeners. They follow what is changed while the node runs.
    listeners: ArcSwap<Logins>,
    /// The sockets of the listeners hold on to these.
    tls: BTreeMap<String, Arc<TlsServer>>,
    config: Arc<NodeConfig>,
    following: Mutex<Following>,
    /// The node has started with settings that were changed before, and cannot follow them: what its file says may let
    /// in whom they keep out.
    is_closed: AtomicBool,
    /// Protects the connections to other brokers, and to controllers.
    pub to_brokers: Option<Arc<ClientSecurity>>,
    /// The TLS and SASL settings for connections to controllers.
    pub to_controllers: Option<Arc<ClientSecurity>>,
    /// `connection.failed.authentication.delay.ms`: guesses are slow (KIP-306).
    pub(crate) failure_delay: Duration,
    /// `sasl.server.max.receive.size`: what a stranger may send at once.
    pub(crate) stranger_bytes_max: usize,
    /// `delegation.token.secret.key`, where it is set.
    pub token_key: Option<TokenKey>,
    /// Makes salts for users that do not exist.
    secret: String,
}

/// The changed settings of connections.
#[derive(Debug, Default)]
struct Following {
    wanted: BTreeMap<String, String>,
    /// Whether they are in force.
    is_done: bool,
    /// Whether any ever were.
    has_begun: bool,
}

type Logins = BTreeMap<String, Arc<ListenerLogin>>;

/// The demands of one listener.
#[derive(Debug)]
struct ListenerLogin {
    tls: Option<Arc<TlsServer>>,
    rules: MappingRules,
    /// The mechanisms that clients may use; none where they do not log in.
    mechanisms: BTreeMap<Mechanism, Users>,
}

impl ListenerLogin {
    fn provider(&self) -> Option<&Provider> {
        self.mechanisms.get(&Mechanism::OauthBearer)?.provider.as_ref()
    }
}

/// The part of the configuration about one mechanism.
#[derive(Debug)]
struct Users {
    /// Of PLAIN.
    passwords: BTreeMap<String, Secret>,
    /// Of OAUTHBEARER.
    provider: Option<Provider>,
    /// `connections.max.reauth.ms`, when it is more than 0.
    session_ms: Option<i64>,
}

impl Authentication {
    /// Reads what the configuration says, and the files that it names.
    ///
    /// # Errors
    /// The listener, the config and what is wrong with it.
    pub fn new(config: &Arc<NodeConfig>) -> Result<Arc<Authentication>, ConfigError> {
        let Papers { listeners, to_brokers, to_controllers } = Papers::read(config)?;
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

    /// Follows the configs of connections that are set for this broker. When they cannot be followed, the log says why,
    /// and everything stays as it was; they are tried again, since a file may be what is missing.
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

    fn follow(&self, following: &mut Following) -> Result<(), ConfigError> {
        let papers = Papers::read_with(&self.config, &following.wanted);
        following.is_done = papers.is_ok();
        following.has_begun |= following.is_done;
        self.is_closed.store(!following.has_begun, Ordering::Release);
        self.take(papers?);
        tracing::info!("applied the updated TLS and authentication settings to new connections");
        Ok(())
    }

    /// Why nobody is let in on a listener, if so.
    pub fn closed(&self, listener: &str) -> Option<&'static str> {
        let is_open = || self.config.protocol_of(listener) == SecurityProtocol::Plaintext;
        (self.is_closed.load(Ordering::Acquire) && !is_open())
            .then_some("failed to apply the dynamically updated TLS and authentication settings; see the node's log")
    }

    /// Whether changed configs of this broker could be followed.
    ///
    /// # Errors
    /// The config that is wrong, and why.
    pub fn check(&self, changed: &BTreeMap<String, String>) -> Result<(), ConfigError> {
        let listeners = Papers::read_with(&self.config, changed)?.listeners;
        let is_locked = |name: &&String| listeners[*name].mechanisms.is_empty() && !self.mechanisms(name).is_empty();
        listeners.keys().find(is_locked).map_or(Ok(()), |name| {
            Err(format!("sasl.enabled.mechanisms would leave listener {name} without a supported mechanism").into())
        })
    }

    /// Others hold on to the listeners' TLS and to the node's own papers, so those are filled anew.
    fn take(&self, papers: Papers) {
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

    /// TLS of a listener, if its connections have it.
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
        self.listeners.load_full().values().filter_map(|listener| listener.provider()).for_each(Provider::refresh);
        self.to_brokers.iter().chain(&self.to_controllers).for_each(|security| security.refresh());
        let mut following = self.following.lock();
        if !following.is_done && !following.wanted.is_empty() {
            // It was told when they were changed, and success is.
            let _still_wrong = self.follow(&mut following);
        }
    }

    /// The mechanisms of a listener; none where clients do not log in.
    pub(crate) fn mechanisms(&self, listener: &str) -> Vec<Mechanism> {
        let listeners = self.listeners.load();
        listeners.get(listener).map(|login| login.mechanisms.keys().copied().collect()).unwrap_or_default()
    }

    /// The user that a client's certificate names; `None` when it has shown none.
    ///
    /// # Errors
    /// When the listener's rules have no user for it.
    pub(crate) fn user_of_certificate(&self, peer: &Peer) -> Result<Option<String>, AuthError> {
        let Some(certificate) = &peer.certificate else { return Ok(None) };
        let listeners = self.listeners.load();
        let Some(login) = listeners.get(&*peer.listener) else { return Ok(None) };
        let name = subject(certificate).ok_or("its certificate has no name that can be read")?;
        let user = login.rules.apply(&name);
        user.map(Some)
            .ok_or_else(|| format!("no rule of ssl.principal.mapping.rules fits its certificate, `{name}`").into())
    }

    /// The users of a mechanism, as they are now.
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

/// Everything that a configuration says about connections, with the files that it names.
struct Papers {
    listeners: Logins,
    to_brokers: Option<Arc<ClientSecurity>>,
    to_controllers: Option<Arc<ClientSecurity>>,
}

impl Papers {
    fn read(config: &NodeConfig) -> Result<Papers, ConfigError> {
        let mut listeners = BTreeMap::new();
        for listener in &config.listeners {
            let name = &listener.name;
            let login = listener_login(config, listener).map_err(|why| format!("listener {name}: {why}"))?;
            listeners.insert(name.clone(), Arc::new(login));
        }
        let among_brokers = (config.inter_broker_listener().to_owned(), "sasl.mechanism.inter.broker.protocol");
        // A node without others speaks to nobody, and may have a mechanism that it cannot use itself.
        let is_alone = config.roles.broker && config.roles.controller && config.controller_listener().is_none();
        let to_brokers = if is_alone { None } else { to_others(config, among_brokers)? };
        let to_controllers = match config.controller_listener() {
            Some(listener) => to_others(config, (listener, "sasl.mechanism.controller.protocol"))?,
            None => None,
        };
        Ok(Papers { listeners, to_brokers, to_controllers })
    }

    fn read_with(config: &NodeConfig, dynamic: &BTreeMap<String, String>) -> Result<Papers, ConfigError> {
        let dynamic = dynamic.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        Papers::read(&config.with_dynamic(dynamic).map_err(|errors| errors.join("; "))?)
    }
}

/// The configs that are set for this broker alone, whatever they are about.
pub fn dynamic_configs(config: &NodeConfig, image: &MetadataImage) -> BTreeMap<String, String> {
    let broker = config.node_id.to_string();
    let set = image.configs(BROKER_CONFIGS, &broker).filter(|(name, _)| is_of_connections(name));
    set.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Whether a config is one that [`Authentication`] follows.
pub(crate) fn is_of_connections(name: &str) -> bool {
    name.starts_with("ssl.") || name.starts_with("sasl.") || config::is_of_listener(name)
}

/// The key of delegation tokens.
pub fn token_key(config: &NodeConfig) -> Option<TokenKey> {
    let key = config.value("delegation.token.secret.key").filter(|key| !key.is_empty())?;
    Some(TokenKey::new(&Secret::new(key)))
}

fn listener_login(config: &NodeConfig, listener: &Listener) -> Result<ListenerLogin, ConfigError> {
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
    Ok(ListenerLogin { tls, rules, mechanisms })
}

fn users(config: &NodeConfig, listener: &str, mechanism: Mechanism) -> Result<Users, ConfigError> {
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
        // S37: as such a user somebody would be taken for everybody.
        if let Some(odd) = passwords.keys().find(|user| ["", "*", "ANONYMOUS"].contains(&user.as_str())) {
            return Err(format!("sasl.jaas.config defines user `{odd}`, which is a reserved name").into());
        }
    }
    let provider = match mechanism {
        Mechanism::OauthBearer => Some(Provider::new(config, listener)?),
        Mechanism::Plain | Mechanism::Scram(_) => None,
    };
    let session_ms = value("connections.max.reauth.ms").and_then(|millis| millis.parse().ok());
    Ok(Users { passwords, provider, session_ms: session_ms.filter(|millis| *millis > 0) })
}

/// How clients in this node's own process connect to the listener of brokers.
///
/// # Errors
/// The config that is wrong or missing.
pub fn of_own_clients(config: &NodeConfig) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
    to_others(config, (config.inter_broker_listener().to_owned(), "sasl.mechanism.inter.broker.protocol"))
}

/// How this node protects its connections to a listener of others.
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

/// The users of one mechanism at one moment.
struct KnownUsers<'b> {
    login: Arc<ListenerLogin>,
    mechanism: Mechanism,
    image: Arc<MetadataImage>,
    authentication: &'b Authentication,
    now_ms: i64,
}

impl Authentication {
    /// Text that only this node knows.
    pub(crate) fn secret(&self) -> &[u8] {
        self.secret.as_bytes()
    }
}

impl KnownUsers<'_> {
    fn users(&self) -> &Users {
        &self.login.mechanisms[&self.mechanism]
    }
}

/// The part of a user's password that the cluster keeps.
pub fn scram_credential(image: &MetadataImage, hash: ScramHash, user: &str) -> Option<ScramCredential> {
    let record = image.scram_credential(hash.code(), user)?;
    Some(ScramCredential {
        salt: record.salt.to_vec(),
        stored_key: record.stored_key.to_vec(),
        server_key: record.server_key.to_vec(),
        iterations: record.iterations,
    })
}

impl Accounts for KnownUsers<'_> {
    fn is_password(&self, user: &str, password: &Secret) -> bool {
        let known = self.users().passwords.get(user);
        // Compared in any case, so that a user who does not exist takes as long (S26).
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
        // Tokens are made for users only.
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
