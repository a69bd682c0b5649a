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

        let login = match value("sasl.jaas.config") {
            None | Some("") => None,
            Some(jaas) => KerberosLogin::parse(jaas, value("sasl.kerberos.service.name"))?,
        };
        let Some(login) = login else {
            return Err(missing_login_error(listener));
        };

        let rules_config = "sasl.kerberos.principal.to.local.rules";
        let rules = config::list_items(value(rules_config).unwrap_or_default());
        let name_rules = KerberosNameRules::parse(rules, kerberos::default_realm()?)
            .map_err(|reason| format!("{rules_config}: {reason}"))?;

        Ok(GssapiConfig {
            acceptor: Acceptor::new(&login)?,
            name_rules: Arc::new(name_rules),
        })
    }
}

fn missing_login_error(listener: &str) -> ConfigError {
    let message = format!(
        "sasl.enabled.mechanisms: GSSAPI (Kerberos), which is the default, needs a Krb5LoginModule in \
         listener.name.{}.gssapi.sasl.jaas.config. Without Kerberos, set the mechanism to SCRAM-SHA-512, \
         OAUTHBEARER or PLAIN",
        listener.to_ascii_lowercase()
    );
    message.into()
}
