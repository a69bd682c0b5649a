//! The options of Java's `Krb5LoginModule`, which say where a principal's keys or tickets are.

use crate::jaas::{LoginModule, parse_login_module};
use types::ConfigError;

/// Options that take text.
const TEXT_OPTIONS: [&str; 4] = ["principal", "keyTab", "ticketCache", "serviceName"];
/// Flags that may have either value. The Kerberos library never prompts and always notices changes to `krb5.conf`, so
/// `doNotPrompt` and `refreshKrb5Config` need no code.
const FLAGS: [&str; 6] = [
    "useKeyTab",
    "useTicketCache",
    "storeKey",
    "isInitiator",
    "doNotPrompt",
    "refreshKrb5Config",
];
/// Flags that must be false, with the alternative to each.
const UNSUPPORTED_FLAGS: [(&str, &str); 6] = [
    (
        "debug",
        "set the environment variable KRB5_TRACE=/dev/stderr instead",
    ),
    (
        "renewTGT",
        "use a keytab, or renew the ticket cache with `kinit -R`",
    ),
    ("useFirstPass", "use a keytab or a ticket cache"),
    ("tryFirstPass", "use a keytab or a ticket cache"),
    ("storePass", "use a keytab or a ticket cache"),
    ("clearPass", "use a keytab or a ticket cache"),
];

/// A validated `Krb5LoginModule` entry. It has a keytab and a principal, a ticket cache, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KerberosLogin {
    /// `principal`. If it is `None`, the principal is that of the ticket cache.
    pub principal: Option<String>,
    /// The path in `keyTab`, if `useKeyTab` is true.
    pub keytab: Option<String>,
    /// The ticket cache, if `useTicketCache` is true. As in Java, it takes precedence over the keytab.
    pub ticket_cache: Option<TicketCache>,
    /// The first component of the brokers' principals, from `serviceName` or `sasl.kerberos.service.name`.
    pub service_name: Option<String>,
    /// False if `storeKey=false` forbids using the keys to accept connections.
    pub may_accept: bool,
    /// False if `isInitiator=false` forbids requesting tickets.
    pub may_initiate: bool,
}

/// A cache of tickets that another program, such as `kinit`, fills.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TicketCache {
    /// The cache that `KRB5CCNAME` or `krb5.conf` selects.
    Default,
    /// The cache in the `ticketCache` option.
    Named(String),
}

impl KerberosLogin {
    /// Parses the values of `sasl.jaas.config` and `sasl.kerberos.service.name`. Returns `None` if the login module is
    /// not a `Krb5LoginModule`.
    ///
    /// # Errors
    /// Fails if an option is unknown, unsupported, missing or in conflict with another.
    pub fn parse(
        jaas: &str,
        service_name: Option<&str>,
    ) -> Result<Option<KerberosLogin>, ConfigError> {
        let login = parse_login_module(jaas).and_then(|module| match module.simple_class_name() {
            "Krb5LoginModule" => KerberosLogin::from_module(&module, service_name).map(Some),
            _ => Ok(None),
        });
        login.map_err(|reason| format!("sasl.jaas.config: {reason}").into())
    }

    fn from_module(
        module: &LoginModule,
        service_name: Option<&str>,
    ) -> Result<KerberosLogin, ConfigError> {
        for (name, value) in &module.options {
            check_option(name, value)?;
        }

        let keytab = parse_keytab(module)?;
        let ticket_cache = parse_ticket_cache(module)?;
        if keytab.is_none() && ticket_cache.is_none() {
            return Err(
                "Krb5LoginModule has no credentials: set useKeyTab=true or useTicketCache=true"
                    .into(),
            );
        }

        Ok(KerberosLogin {
            principal: module.option("principal").map(str::to_owned),
            keytab,
            ticket_cache,
            service_name: choose_service_name(module, service_name)?,
            may_accept: flag_or(module, "storeKey", true),
            may_initiate: flag_or(module, "isInitiator", true),
        })
    }
}

/// Returns the value of a flag, or `default` if it is not set.
fn flag_or(module: &LoginModule, name: &str, default: bool) -> bool {
    match module.option(name) {
        Some(value) => value.eq_ignore_ascii_case("true"),
        None => default,
    }
}

fn parse_keytab(module: &LoginModule) -> Result<Option<String>, ConfigError> {
    let uses_keytab = flag_or(module, "useKeyTab", false);
    let Some(keytab) = module.option("keyTab") else {
        if uses_keytab {
            return Err("useKeyTab=true requires the keyTab option".into());
        }
        return Ok(None);
    };

    if !uses_keytab {
        return Err("keyTab has no effect without useKeyTab=true".into());
    }
    if module.option("principal").is_none() {
        return Err("keyTab requires the principal option".into());
    }
    Ok(Some(keytab.to_owned()))
}

fn parse_ticket_cache(module: &LoginModule) -> Result<Option<TicketCache>, ConfigError> {
    let uses_cache = flag_or(module, "useTicketCache", false);

    match module.option("ticketCache") {
        Some(name) if uses_cache => Ok(Some(TicketCache::Named(name.to_owned()))),
        Some(_) => Err("ticketCache has no effect without useTicketCache=true".into()),
        None if uses_cache => Ok(Some(TicketCache::Default)),
        None => Ok(None),
    }
}

/// Returns the `serviceName` option, or else `config`, the value of `sasl.kerberos.service.name`. Fails if they differ.
fn choose_service_name(
    module: &LoginModule,
    config: Option<&str>,
) -> Result<Option<String>, ConfigError> {
    let option = module.option("serviceName");
    let config = config.filter(|name| !name.is_empty());

    if let (Some(option), Some(config)) = (option, config)
        && option != config
    {
        return Err(
            format!("serviceName is {option}, but sasl.kerberos.service.name is {config}").into(),
        );
    }
    Ok(option.or(config).map(str::to_owned))
}

/// Checks that an option of Krb5LoginModule is known, that a flag is Boolean, and that no unsupported flag is true.
fn check_option(name: &str, value: &str) -> Result<(), ConfigError> {
    if TEXT_OPTIONS.contains(&name) {
        return Ok(());
    }

    let unsupported = UNSUPPORTED_FLAGS.iter().find(|(flag, _)| *flag == name);
    if unsupported.is_none() && !FLAGS.contains(&name) {
        let known = [&TEXT_OPTIONS[..], &FLAGS].concat().join(", ");
        return Err(format!(
            "Krb5LoginModule has no option {name}: remove it, or use one of {known}"
        )
        .into());
    }

    let is_true = value.eq_ignore_ascii_case("true");
    if !is_true && !value.eq_ignore_ascii_case("false") {
        return Err(format!("{name} is {value}: expected true or false").into());
    }
    if is_true && let Some((_, alternative)) = unsupported {
        return Err(format!("{name}=true is not supported: {alternative}").into());
    }

    Ok(())
}
