//! A listener's settings for SASL/GSSAPI (Kerberos).

use auth::{KerberosLogin, KerberosNameRules, Mechanism};
use config::NodeConfig;
use kerberos::Acceptor;
use std::sync::Arc;
use types::ConfigError;

/// The service principal for which a listener accepts tickets, and the rules that name their clients.
#[derive(Debug)]
pub(super) struct GssapiConfig {
    pub(super) acceptor: Acceptor,
    pub(super) name_rules: Arc<KerberosNameRules>,
}

impl GssapiConfig {
    /// Loads the Kerberos library, `krb5.conf` and the listener's keytab.
    pub(super) fn new(config: &NodeConfig, listener: &str) -> Result<GssapiConfig, ConfigError> {
        let value = |name: &str| config.mechanism_value(listener, Mechanism::Gssapi.name(), name);
        let jaas = value("sasl.jaas.config").filter(|jaas| !jaas.is_empty());
        let login = jaas.map_or(Ok(None), |jaas| {
            KerberosLogin::parse(jaas, value("sasl.kerberos.service.name"))
        })?;
        let login = login.ok_or_else(|| {
            format!(
                "sasl.enabled.mechanisms: GSSAPI (Kerberos), which is the default, needs a Krb5LoginModule in \
                 listener.name.{}.gssapi.sasl.jaas.config. Without Kerberos, set the mechanism to SCRAM-SHA-512, \
                 OAUTHBEARER or PLAIN",
                listener.to_ascii_lowercase()
            )
        })?;
        let name = "sasl.kerberos.principal.to.local.rules";
        let rules = config::list_items(value(name).unwrap_or_default());
        let rules = KerberosNameRules::parse(rules, kerberos::default_realm()?);
        let name_rules = Arc::new(rules.map_err(|reason| format!("{name}: {reason}"))?);
        Ok(GssapiConfig {
            acceptor: Acceptor::new(&login)?,
            name_rules,
        })
    }
}
