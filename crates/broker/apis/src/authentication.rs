//! Client authentication: which credentials each listener requires, and which users can authenticate on it.
//!
//! All configuration errors are detected at startup. The SASL exchanges themselves are implemented in `security`;
//! per-connection state is in `sasl`.

mod certificates;
mod gssapi;
pub(crate) mod sasl;
mod tokens;

use crate::request::open_logins::{ConfiguredPasswords, Credential, OpenLogins};
use arc_swap::ArcSwap;
use auth::{
    AuthError, BearerToken, CredentialStore, MappingRules, Mechanism, ScramCredential, ScramHash,
    Secret, TokenKey, certificate_subject, parse_login_module,
};
use config::{Listener, NodeConfig, SecurityProtocol, keys};
use gssapi::GssapiConfig;
use metadata::MetadataImage;
use network::{ClientSecurity, ConnectionInfo, StoreFiles, TlsServer, TlsSettings, random_hex};
use node_context::{BROKER_CONFIGS, NodeContext};
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokens::OauthTokenValidator;
use types::{CollectMap, ConfigError};

/// The settings with which this node authenticates clients, and the credentials with which it authenticates to other
/// nodes.
#[derive(Debug)]
pub struct Authentication {
    /// The settings per listener name. They are updated by dynamic config changes.
    listeners: ArcSwap<AuthByListener>,
    /// The TLS server configuration of each listener, by listener name. It is shared with the listener's connections.
    tls: BTreeMap<String, Arc<TlsServer>>,
    config: Arc<NodeConfig>,
    dynamic_config: Mutex<DynamicSecurityConfig>,
    /// Set if the node could not apply its dynamic security settings at startup. Secured listeners then reject all
    /// connections, because falling back to the static config could admit clients that the dynamic settings exclude.
    rejects_secured_connections: AtomicBool,
    /// The TLS and SASL settings for connections to other brokers.
    pub inter_broker_security: Option<Arc<ClientSecurity>>,
    /// The TLS and SASL settings for connections to controllers.
    pub controller_security: Option<Arc<ClientSecurity>>,
    /// `connection.failed.authentication.delay.ms`, which slows down password guessing (KIP-306).
    pub(crate) failure_delay: Duration,
    /// `sasl.server.max.receive.size`: the maximum request size for an unauthenticated client.
    pub(crate) max_unauthenticated_bytes: usize,
    /// `delegation.token.secret.key`, if set.
    pub token_key: Option<TokenKey>,
    /// The secret from which fake SCRAM salts are derived for users that do not exist.
    fake_salt_secret: String,
    /// The logins of the open connections.
    pub open_logins: Arc<OpenLogins>,
}

/// The dynamic TLS and SASL settings.
#[derive(Debug, Default)]
struct DynamicSecurityConfig {
    configs: BTreeMap<String, String>,
    /// The settings that are in use. They differ from `configs` while there is a `failure`.
    applied: BTreeMap<String, String>,
    /// Why `configs` could not be applied.
    failure: Option<String>,
    /// Whether the settings that the node found at its start have been applied. They are not checked as a renewal of
    /// the static ones, from which several valid changes may separate them.
    has_started: bool,
}

type AuthByListener = BTreeMap<String, Arc<ListenerAuthConfig>>;

/// The authentication settings of one listener.
#[derive(Debug)]
struct ListenerAuthConfig {
    tls: Option<Arc<TlsServer>>,
    mapping_rules: MappingRules,
    /// The enabled SASL mechanisms; empty if the listener does not use SASL.
    mechanisms: BTreeMap<Mechanism, SaslMechanismConfig>,
}

impl ListenerAuthConfig {
    fn oauth_validator(&self) -> Option<&OauthTokenValidator> {
        self.mechanisms
            .get(&Mechanism::OauthBearer)?
            .oauth_validator
            .as_ref()
    }
}

/// The configuration of one SASL mechanism.
#[derive(Debug)]
struct SaslMechanismConfig {
    /// The passwords for PLAIN.
    passwords: BTreeMap<String, Secret>,
    /// Whether PLAIN also accepts the passwords of SCRAM users.
    accepts_scram_users: bool,
    /// The identity provider for OAUTHBEARER.
    oauth_validator: Option<OauthTokenValidator>,
    /// The service principal and name rules for GSSAPI.
    gssapi: Option<GssapiConfig>,
    /// `connections.max.reauth.ms`, if it is greater than 0.
    session_ms: Option<i64>,
}

impl Authentication {
    /// Loads the configuration and the files that it refers to.
    ///
    /// # Errors
    /// Returns an error that names the listener, the config and the problem.
    pub fn new(config: &Arc<NodeConfig>) -> Result<Arc<Authentication>, ConfigError> {
        let loaded = LoadedSecurityConfig::read(config, &StoreFiles::default())?;

        let mut tls = BTreeMap::new();
        for (name, listener) in &loaded.listeners {
            if let Some(server) = &listener.tls {
                tls.insert(name.clone(), Arc::clone(server));
            }
        }

        let failure_delay_ms = config.get(keys::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS);
        let max_receive_bytes = config.get(keys::SASL_SERVER_MAX_RECEIVE_SIZE);

        let grace_ms = config.get(keys::THALWEG_SASL_PASSWORD_CHANGE_GRACE_MS);
        let open_logins = OpenLogins::new(Duration::from_millis(grace_ms.unsigned_abs()));
        open_logins.configure(loaded.plain_passwords(), loaded.own_users());

        Ok(Arc::new(Authentication {
            listeners: ArcSwap::from_pointee(loaded.listeners),
            tls,
            config: Arc::clone(config),
            dynamic_config: Mutex::default(),
            rejects_secured_connections: AtomicBool::new(false),
            inter_broker_security: loaded.inter_broker_security,
            controller_security: loaded.controller_security,
            failure_delay: Duration::from_millis(failure_delay_ms.unsigned_abs()),
            max_unauthenticated_bytes: usize::try_from(max_receive_bytes).unwrap_or(0),
            token_key: token_key(config),
            fake_salt_secret: random_hex(),
            open_logins: Arc::new(open_logins),
        }))
    }

    /// Applies this broker's dynamic TLS and SASL configs. If they cannot be applied, logs the reason and keeps the
    /// current settings. Applying them is retried later, because the cause may be a file that does not exist yet.
    pub fn on_metadata_update(&self, image: &MetadataImage) {
        let configs = dynamic_configs(&self.config, image);
        let mut dynamic = self.dynamic_config.lock();

        if dynamic.configs != configs {
            dynamic.configs = configs;
            if let Err(reason) = self.apply_dynamic_config(&mut dynamic) {
                tracing::error!(%reason, "failed to apply the updated TLS and authentication settings");
            }
        }

        dynamic.has_started |= dynamic.failure.is_none();
    }

    /// Returns the dynamic TLS and SASL configs that are in use.
    pub fn applied_dynamic_configs(&self) -> BTreeMap<String, String> {
        self.dynamic_config.lock().applied.clone()
    }

    /// Loads and activates the dynamic settings, or records why that failed. Until they have been applied once, a
    /// failure makes the secured listeners reject all connections.
    fn apply_dynamic_config(&self, dynamic: &mut DynamicSecurityConfig) -> Result<(), ConfigError> {
        let loaded = if dynamic.has_started {
            self.load_renewal(&dynamic.configs)
        } else {
            LoadedSecurityConfig::load_with_overrides(
                &self.config,
                &dynamic.configs,
                &StoreFiles::default(),
            )
        };

        dynamic.failure = loaded.as_ref().err().map(ToString::to_string);
        dynamic.has_started |= loaded.is_ok();
        self.rejects_secured_connections
            .store(!dynamic.has_started, Ordering::Release);

        self.activate_security_config(loaded?);
        dynamic.applied.clone_from(&dynamic.configs);
        tracing::info!("applied the updated TLS and authentication settings to new connections");
        Ok(())
    }

    /// If the listener currently rejects all connections, returns the reason.
    pub fn rejection_reason(&self, listener: &str) -> Option<&'static str> {
        let is_rejected = self.rejects_secured_connections.load(Ordering::Acquire)
            && self.config.security_protocol_for(listener) != SecurityProtocol::Plaintext;
        if !is_rejected {
            return None;
        }

        Some(
            "failed to apply the dynamically updated TLS and authentication settings; see the node's log",
        )
    }

    /// Checks that the changed security configs for this broker are valid, without applying them.
    ///
    /// # Errors
    /// Returns an error that names the invalid config and the problem.
    pub fn validate_config_changes(
        &self,
        changed: &BTreeMap<String, String>,
    ) -> Result<(), ConfigError> {
        // In Kafka, setting a config to its current value reloads its file, so a refused file must fail that request.
        let is_reload = *changed == self.applied_dynamic_configs();
        let loaded = if is_reload {
            self.load_checked(changed, &StoreFiles::default())?
        } else {
            self.load_renewal(changed)?
        };

        for (name, listener) in &loaded.listeners {
            let loses_all_mechanisms =
                listener.mechanisms.is_empty() && !self.mechanisms(name).is_empty();
            if loses_all_mechanisms {
                let reason = format!(
                    "sasl.enabled.mechanisms would leave listener {name} without a supported mechanism"
                );
                return Err(reason.into());
            }
        }

        Ok(())
    }

    /// Activates newly loaded security settings. The listeners' TLS servers and the node's own credentials are updated
    /// in place, because other components hold references to them.
    fn activate_security_config(&self, loaded: LoadedSecurityConfig) {
        for (name, current) in &self.tls {
            if let Some(listener) = loaded.listeners.get(name)
                && let Some(new) = &listener.tls
            {
                current.update_from(new);
            }
        }

        if let Some(current) = &self.inter_broker_security
            && let Some(new) = &loaded.inter_broker_security
        {
            current.update_from(new);
        }
        if let Some(current) = &self.controller_security
            && let Some(new) = &loaded.controller_security
        {
            current.update_from(new);
        }

        // The new validators have not fetched their provider's keys yet, and would reject every token until they do.
        let previous_listeners = self.listeners.load();
        for (name, listener) in &loaded.listeners {
            if let Some(validator) = listener.oauth_validator()
                && let Some(previous_listener) = previous_listeners.get(name)
                && let Some(previous_validator) = previous_listener.oauth_validator()
            {
                validator.inherit_keys(previous_validator);
            }
        }

        self.open_logins
            .configure(loaded.plain_passwords(), loaded.own_users());
        self.listeners.store(Arc::new(loaded.listeners));
    }

    /// Returns the security settings with which in-process clients connect to the inter-broker listener. The settings
    /// follow dynamic config changes and replaced files.
    ///
    /// # Errors
    /// Returns an error that names the invalid or missing config.
    pub fn internal_client_security(&self) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
        match &self.inter_broker_security {
            Some(shared) => Ok(Some(Arc::clone(shared))),
            // The listener is PLAINTEXT, or this standalone node has no credentials for it.
            None => inter_broker_security(&self.config, &StoreFiles::default()),
        }
    }

    /// Returns a listener's TLS server, if it uses TLS.
    pub fn tls(&self, listener: &str) -> Option<Arc<TlsServer>> {
        self.tls.get(listener).cloned()
    }

    /// Returns whether TLS or SASL is configured for any connection. If not, there is no need to call
    /// [`Authentication::reload_changed_credentials`].
    pub fn has_credentials(&self) -> bool {
        let is_secured = |listener: &Listener| listener.protocol != SecurityProtocol::Plaintext;
        self.config.listeners.iter().any(is_secured) || self.controller_security.is_some()
    }

    /// Reloads keys and certificates that have changed. May block on a file or on an OAuth provider.
    pub fn reload_changed_credentials(&self) {
        self.reload_changed_tls_files();

        for listener in self.listeners.load_full().values() {
            if let Some(validator) = listener.oauth_validator() {
                validator.refresh_keys();
            }
        }

        let mut dynamic = self.dynamic_config.lock();
        if dynamic.failure.is_some() {
            // Ignore the result of this retry. The failure was already logged when the settings changed, and
            // `apply_dynamic_config` logs a success itself.
            let _ignored = self.apply_dynamic_config(&mut dynamic);
        }
    }

    /// Returns a listener's SASL mechanisms; empty if it does not use SASL.
    pub(crate) fn mechanisms(&self, listener: &str) -> Vec<Mechanism> {
        let listeners = self.listeners.load();
        listeners
            .get(listener)
            .map(|auth_config| auth_config.mechanisms.keys().copied().collect())
            .unwrap_or_default()
    }

    /// Returns the user that a client's certificate maps to, or `None` if it presented no certificate.
    ///
    /// # Errors
    /// Fails if the listener's mapping rules yield no user for the certificate.
    pub(crate) fn user_from_certificate(
        &self,
        peer: &ConnectionInfo,
    ) -> Result<Option<String>, AuthError> {
        let Some(certificate) = &peer.certificate else {
            return Ok(None);
        };
        let listeners = self.listeners.load();
        let Some(auth_config) = listeners.get(&*peer.listener) else {
            return Ok(None);
        };

        let name = certificate_subject(certificate)
            .ok_or("the client certificate has no readable subject name")?;
        let Some(user) = auth_config.mapping_rules.apply(&name) else {
            let reason = format!(
                "no rule in ssl.principal.mapping.rules matches the client certificate `{name}`"
            );
            return Err(reason.into());
        };

        Ok(Some(user))
    }

    /// Returns a snapshot of the users who can authenticate with a SASL mechanism.
    fn known_users(
        self: &Arc<Self>,
        context: &NodeContext,
        listener: &Arc<str>,
        mechanism: Mechanism,
    ) -> Option<KnownUsers> {
        let auth_config = Arc::clone(self.listeners.load().get(&**listener)?);
        if !auth_config.mechanisms.contains_key(&mechanism) {
            return None;
        }

        Some(KnownUsers {
            auth_config,
            mechanism,
            image: context.image(),
            authentication: Arc::clone(self),
            now_ms: context.clock.wall_time().0,
            listener: Arc::clone(listener),
            matched_password: Cell::new(None),
        })
    }
}

/// All TLS and SASL settings of a configuration, including the contents of the files that they refer to.
struct LoadedSecurityConfig {
    listeners: AuthByListener,
    inter_broker_security: Option<Arc<ClientSecurity>>,
    controller_security: Option<Arc<ClientSecurity>>,
}

impl LoadedSecurityConfig {
    /// Loads the settings. The contents in `files` take precedence over the files on disk.
    fn read(config: &NodeConfig, files: &StoreFiles) -> Result<LoadedSecurityConfig, ConfigError> {
        let mut listeners = BTreeMap::new();
        for listener in &config.listeners {
            let name = &listener.name;
            let auth_config = listener_auth_config(config, listener, files)
                .map_err(|reason| format!("listener {name}: {reason}"))?;
            listeners.insert(name.clone(), Arc::new(auth_config));
        }

        // A standalone node never connects to another node, so it needs no outbound credentials. It can therefore
        // enable a SASL mechanism for which it has no client credentials. Features that connect to the node itself
        // then get the error from `internal_client_security`.
        let is_standalone = config.roles.broker
            && config.roles.controller
            && config.controller_listener().is_none();
        let inter_broker_security = match inter_broker_security(config, files) {
            Err(_) if is_standalone => None,
            loaded => loaded?,
        };

        let controller_security = match config.controller_listener() {
            Some(listener) => outbound_security(
                config,
                &listener,
                "sasl.mechanism.controller.protocol",
                files,
            )?,
            None => None,
        };

        Ok(LoadedSecurityConfig {
            listeners,
            inter_broker_security,
            controller_security,
        })
    }

    fn plain_passwords(&self) -> ConfiguredPasswords {
        let mut passwords = ConfiguredPasswords::new();
        for (name, listener) in &self.listeners {
            if let Some(plain) = listener.mechanisms.get(&Mechanism::Plain) {
                passwords.insert(name.clone(), plain.passwords.clone());
            }
        }
        passwords
    }

    /// Returns the users as whom this node logs in to other nodes with a password.
    fn own_users(&self) -> impl Iterator<Item = String> {
        [&self.inter_broker_security, &self.controller_security]
            .into_iter()
            .filter_map(|security| security.as_ref()?.user_and_password())
            .map(|(user, _)| user)
    }

    fn load_with_overrides(
        config: &NodeConfig,
        dynamic: &BTreeMap<String, String>,
        files: &StoreFiles,
    ) -> Result<LoadedSecurityConfig, ConfigError> {
        let dynamic = dynamic
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        let merged = config
            .with_dynamic_configs(dynamic)
            .map_err(|errors| errors.join("; "))?;

        LoadedSecurityConfig::read(&merged, files)
    }
}

/// Returns the dynamic TLS, SASL and listener configs that are set for this specific broker.
pub(crate) fn dynamic_configs(
    config: &NodeConfig,
    image: &MetadataImage,
) -> BTreeMap<String, String> {
    let broker = config.node_id.to_string();
    image
        .configs(BROKER_CONFIGS, &broker)
        .filter(|(name, _)| config::is_security_config(name))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect_map()
}

/// Returns the key for delegation tokens, if one is configured.
pub fn token_key(config: &NodeConfig) -> Option<TokenKey> {
    let key = config
        .text(keys::DELEGATION_TOKEN_SECRET_KEY)
        .filter(|key| !key.is_empty())?;
    Some(TokenKey::new(&Secret::new(key)))
}

/// Loads a listener's TLS server, principal mapping rules and SASL mechanisms.
fn listener_auth_config(
    config: &NodeConfig,
    listener: &Listener,
    files: &StoreFiles,
) -> Result<ListenerAuthConfig, ConfigError> {
    let Listener { name, protocol, .. } = listener;
    let value = |config_name: &str| config.listener_value(name, config_name).map(str::to_owned);

    let mut tls = None;
    if protocol.has_tls() {
        let mut settings = TlsSettings::from_configs(&value)?.starting_with(files.clone());
        if shares_files_with_peers(config, listener) {
            settings = settings.for_peers();
        }
        tls = Some(TlsServer::new(settings)?);
    }

    let rules = value("ssl.principal.mapping.rules").unwrap_or_default();
    let mapping_rules = MappingRules::parse(&rules)
        .map_err(|reason| format!("ssl.principal.mapping.rules: {reason}"))?;

    let mechanisms = if protocol.has_sasl() {
        load_enabled_mechanisms(config, name)?
    } else {
        BTreeMap::new()
    };

    Ok(ListenerAuthConfig {
        tls,
        mapping_rules,
        mechanisms,
    })
}

/// Returns whether other nodes connect to `listener`, or to one with the same keystore and truststore. Listeners that
/// share their files must accept or refuse them together.
fn shares_files_with_peers(config: &NodeConfig, listener: &Listener) -> bool {
    let Some(controller_listener) = config.controller_listener() else {
        return false;
    };

    let files = |name: &str| {
        ["ssl.keystore.location", "ssl.truststore.location"]
            .map(|store| config.listener_value(name, store))
    };
    let is_shared_with = |peer_listener: &str| {
        config.security_protocol_for(peer_listener).has_tls()
            && files(peer_listener) == files(&listener.name)
    };

    listener.is_controller
        || is_shared_with(&controller_listener)
        || is_shared_with(config.inter_broker_listener())
}

/// Loads the settings of each mechanism that a SASL listener enables. Fails if it enables none.
fn load_enabled_mechanisms(
    config: &NodeConfig,
    listener: &str,
) -> Result<BTreeMap<Mechanism, SaslMechanismConfig>, ConfigError> {
    let enabled = config
        .listener_value(listener, "sasl.enabled.mechanisms")
        .unwrap_or_default();

    let mut mechanisms = BTreeMap::new();
    for mechanism_name in config::list_items(enabled) {
        let mechanism = Mechanism::parse(mechanism_name)
            .map_err(|reason| format!("sasl.enabled.mechanisms: {reason}"))?;
        mechanisms.insert(
            mechanism,
            load_mechanism_config(config, listener, mechanism)?,
        );
    }

    if mechanisms.is_empty() {
        return Err("sasl.enabled.mechanisms is empty, so no client could authenticate".into());
    }
    Ok(mechanisms)
}

/// Loads a listener's settings for one SASL mechanism.
fn load_mechanism_config(
    config: &NodeConfig,
    listener: &str,
    mechanism: Mechanism,
) -> Result<SaslMechanismConfig, ConfigError> {
    let value = |name: &str| {
        config
            .mechanism_value(listener, mechanism.name(), name)
            .filter(|value| !value.is_empty())
    };

    // Without TLS, PLAIN would expose passwords that SCRAM never sends.
    let accepts_scram_users = config.security_protocol_for(listener).has_tls()
        && config.get(keys::THALWEG_SASL_PLAIN_SCRAM_ENABLE);

    let mut mechanism_config = SaslMechanismConfig {
        passwords: BTreeMap::new(),
        accepts_scram_users,
        oauth_validator: None,
        gssapi: None,
        session_ms: value("connections.max.reauth.ms")
            .and_then(|millis| millis.parse().ok())
            .filter(|millis| *millis > 0),
    };

    match mechanism {
        Mechanism::Plain => match value("sasl.jaas.config") {
            Some(jaas) => mechanism_config.passwords = parse_plain_users(jaas)?,
            None if accepts_scram_users => {}
            None => return Err(no_plain_users_error(listener)),
        },
        Mechanism::OauthBearer => {
            mechanism_config.oauth_validator = Some(OauthTokenValidator::new(config, listener)?);
        }
        Mechanism::Gssapi => mechanism_config.gssapi = Some(GssapiConfig::new(config, listener)?),
        // SCRAM credentials are stored in the cluster metadata.
        Mechanism::Scram(_) => {}
    }

    Ok(mechanism_config)
}

/// Returns the password of each user that a `PlainLoginModule` defines.
fn parse_plain_users(jaas: &str) -> Result<BTreeMap<String, Secret>, ConfigError> {
    let module =
        parse_login_module(jaas).map_err(|reason| format!("sasl.jaas.config: {reason}"))?;
    if module.simple_class_name() != "PlainLoginModule" {
        let reason = format!(
            "sasl.jaas.config for PLAIN specifies {}, but PlainLoginModule is required",
            module.class
        );
        return Err(reason.into());
    }

    let passwords: BTreeMap<String, Secret> = module
        .users()
        .map(|(user, password)| (user.to_owned(), Secret::new(password)))
        .collect_map();

    // Reject the reserved user names "", "*" and "ANONYMOUS", because such a user would be indistinguishable from
    // the wildcard or from unauthenticated clients (attack S37 in `docs/internals/attacks.md`).
    for user in passwords.keys() {
        if ["", "*", "ANONYMOUS"].contains(&user.as_str()) {
            let reason =
                format!("sasl.jaas.config defines user `{user}`, which is a reserved name");
            return Err(reason.into());
        }
    }

    Ok(passwords)
}

fn no_plain_users_error(listener: &str) -> ConfigError {
    let listener = listener.to_ascii_lowercase();
    let message = format!(
        "PLAIN has no users; define them in listener.name.{listener}.plain.sasl.jaas.config, or admit SCRAM \
         users on a SASL_SSL listener with thalweg.sasl.plain.scram.enable=true"
    );
    message.into()
}

/// Returns the security settings for this node's connections to the inter-broker listener.
fn inter_broker_security(
    config: &NodeConfig,
    files: &StoreFiles,
) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
    outbound_security(
        config,
        config.inter_broker_listener(),
        "sasl.mechanism.inter.broker.protocol",
        files,
    )
}

/// Returns the security settings for this node's connections to a listener on other nodes.
/// `mechanism_config` is the config that selects the node's SASL mechanism.
fn outbound_security(
    config: &NodeConfig,
    listener: &str,
    mechanism_config: &str,
    files: &StoreFiles,
) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
    let protocol = config.security_protocol_for(listener);
    if protocol == SecurityProtocol::Plaintext {
        return Ok(None);
    }

    let mechanism = config
        .listener_value(listener, mechanism_config)
        .unwrap_or_default();
    let value = |name: &str| {
        let value = match name {
            "security.protocol" => Some(protocol.name()),
            "sasl.mechanism" => Some(mechanism),
            name => config.mechanism_value(listener, mechanism, name),
        };
        value.map(str::to_owned)
    };

    let is_standalone = config.controller_listener().is_none();
    let files = files.clone();
    let security = ClientSecurity::read_for_node(&value, move |settings| {
        let settings = settings.starting_with(files);

        // A standalone node has no peers that must keep trusting a renewed certificate.
        if is_standalone {
            settings
        } else {
            settings.for_peers()
        }
    });

    security.map_err(|reason| {
        let has_login = value("sasl.jaas.config").is_some_and(|jaas| !jaas.trim().is_empty());
        let needs_login =
            protocol.has_sasl() && !mechanism.eq_ignore_ascii_case(Mechanism::OauthBearer.name());
        if needs_login && !has_login {
            return missing_login_error(config, listener, mechanism_config);
        }

        // Name the node's config instead of the client config that it was passed as.
        let reason = reason.replace("sasl.mechanism:", &format!("{mechanism_config}:"));
        format!("invalid settings for connecting to other nodes on listener {listener}: {reason}")
            .into()
    })
}

/// Returns an error that lists everything that a node needs to log in to a SASL listener, so that one edit is enough.
/// `mechanism_config` is the config that selects the node's mechanism.
fn missing_login_error(config: &NodeConfig, listener: &str, mechanism_config: &str) -> ConfigError {
    let value = |name| config.listener_value(listener, name).unwrap_or_default();
    let enabled: Vec<&str> = config::list_items(value("sasl.enabled.mechanisms")).collect();

    // Suggest the selected mechanism if the listener enables it, and otherwise the first one that it does enable.
    let selected = enabled
        .iter()
        .find(|name| name.eq_ignore_ascii_case(value(mechanism_config)));
    let mechanism = match selected {
        Some(name) => name,
        None => enabled.first().copied().unwrap_or("SCRAM-SHA-512"),
    };

    let jaas_config =
        format!("listener.name.{listener}.{mechanism}.sasl.jaas.config").to_ascii_lowercase();
    let details = match Mechanism::parse(mechanism) {
        Ok(Mechanism::Scram(_)) => {
            "=org.apache.kafka.common.security.scram.ScramLoginModule required username=\"NAME\" \
             password=\"PASSWORD\"; and create that user with `thalweg storage format --add-scram` or `thalweg user \
             create`"
        }
        _ => " to the node's credentials",
    };

    let message = format!(
        "the node and its services have no credentials to log in to SASL listener {listener}. Set \
         {mechanism_config}={mechanism}, set {jaas_config}{details}. With ACLs, add the user to super.users. \
         Alternatively, `thalweg security init` writes a complete configuration"
    );
    message.into()
}

/// A snapshot of the users who can authenticate with one SASL mechanism.
struct KnownUsers {
    auth_config: Arc<ListenerAuthConfig>,
    mechanism: Mechanism,
    image: Arc<MetadataImage>,
    authentication: Arc<Authentication>,
    now_ms: i64,
    listener: Arc<str>,
    /// The credential that has matched a PLAIN password.
    matched_password: Cell<Option<Credential>>,
}

impl Authentication {
    /// Returns the secret from which fake SCRAM salts are derived for users that do not exist. Only this node knows it.
    pub(crate) fn fake_salt_secret(&self) -> &[u8] {
        self.fake_salt_secret.as_bytes()
    }
}

impl KnownUsers {
    fn mechanism_config(&self) -> &SaslMechanismConfig {
        &self.auth_config.mechanisms[&self.mechanism]
    }

    /// Returns whether checking a login derives keys from a password, which takes milliseconds of CPU time.
    fn hashes_passwords(&self) -> bool {
        self.mechanism == Mechanism::Plain && self.mechanism_config().accepts_scram_users
    }

    /// Returns the user's SCRAM credential that `password` matches. Missing credentials are replaced by fake ones, so
    /// that an unknown user takes as long as a user with the default iteration count.
    fn match_scram_password(&self, user: &str, password: &Secret) -> Option<Credential> {
        let fake_salt_secret = self.authentication.fake_salt_secret();

        let matches = [ScramHash::Sha256, ScramHash::Sha512].map(|hash| {
            let credential = scram_credential(&self.image, hash, user)
                .unwrap_or_else(|| ScramCredential::for_unknown_user(hash, user, fake_salt_secret));
            credential
                .matches_password(hash, password.expose_secret())
                .then_some(Credential::Scram(hash, credential.stored_key))
        });

        matches.into_iter().flatten().next()
    }
}

/// Returns the SCRAM credential that the cluster stores for a user.
pub fn scram_credential(
    image: &MetadataImage,
    hash: ScramHash,
    user: &str,
) -> Option<ScramCredential> {
    let record = image.scram_credential(hash.code(), user)?;
    Some(ScramCredential {
        salt: record.salt.to_vec(),
        stored_key: record.stored_key.to_vec(),
        server_key: record.server_key.to_vec(),
        iterations: record.iterations,
    })
}

impl CredentialStore for KnownUsers {
    fn is_password(&self, user: &str, password: &Secret) -> bool {
        let stored_password = self.mechanism_config().passwords.get(user);

        // Compare the password even if the user does not exist, so that the response time does not reveal which users
        // exist (attack S26 in `docs/internals/attacks.md`).
        let dummy_secret = Secret::new(&*self.authentication.fake_salt_secret);
        let is_equal = stored_password.unwrap_or(&dummy_secret) == password;
        let is_plain_user = is_equal && stored_password.is_some();

        let mut matched = None;
        if self.mechanism_config().accepts_scram_users {
            matched = self.match_scram_password(user, password);
        }
        if is_plain_user {
            matched = Some(Credential::Configured {
                listener: Arc::clone(&self.listener),
                password: password.clone(),
            });
        }

        let is_valid = matched.is_some();
        self.matched_password.set(matched);
        is_valid
    }

    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        scram_credential(&self.image, hash, user)
    }

    fn delegation_token(
        &self,
        hash: ScramHash,
        token_id: &str,
    ) -> Option<(String, ScramCredential, i64)> {
        let token = self.image.delegation_token(token_id)?;
        let key = self.authentication.token_key.as_ref()?;

        let expiry_ms = token.expiration_timestamp.min(token.max_timestamp);
        if expiry_ms <= self.now_ms {
            return None;
        }

        // Tokens are issued only for principals of type User.
        let owner = token.owner.strip_prefix("User:")?;
        Some((owner.to_owned(), key.credential(hash, token_id), expiry_ms))
    }

    fn validate_bearer_token(&self, token: &str) -> Result<BearerToken, AuthError> {
        let provider = self
            .mechanism_config()
            .oauth_validator
            .as_ref()
            .ok_or("this listener does not accept OAuth bearer tokens")?;
        provider.validate_token(token, self.now_ms)
    }

    fn new_nonce(&self) -> String {
        random_hex()
    }

    fn fake_salt_secret(&self) -> &[u8] {
        self.authentication.fake_salt_secret()
    }
}
