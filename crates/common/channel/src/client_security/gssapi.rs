//! The configuration of SASL/GSSAPI logins.

use auth::KerberosLogin;
use kerberos::Initiator;
use std::sync::Arc;
use types::ConfigError;

/// Reads the Kerberos login from a client's configs.
pub(super) fn initiator(
    get_config: &dyn Fn(&str) -> Option<String>,
    jaas: Option<&str>,
) -> Result<Arc<Initiator>, ConfigError> {
    let service_name = get_config("sasl.kerberos.service.name");
    let login = match jaas {
        Some(jaas) => KerberosLogin::parse(jaas, service_name.as_deref().map(str::trim))?,
        None => None,
    };

    let login = login.ok_or(
        "sasl.mechanism: GSSAPI (Kerberos), which is the default, needs a Krb5LoginModule in sasl.jaas.config. Without \
         Kerberos, set the mechanism to SCRAM-SHA-512, OAUTHBEARER or PLAIN",
    )?;
    Ok(Arc::new(Initiator::new(login, get_config)?))
}
