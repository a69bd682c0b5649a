//! SASL/GSSAPI logins (RFC 4752).

use super::{authentication_failed, exchange_message};
use crate::channel::{Channel, ChannelError};
use auth::KerberosLogin;
use kerberos::{Initiator, KerberosError};
use std::sync::Arc;
use tokio::time::Duration;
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

/// Runs the exchange that follows SaslHandshake, and returns how long the session may be used.
pub(super) async fn authenticate(
    channel: &Channel,
    initiator: &Arc<Initiator>,
    host: &str,
) -> Result<Option<Duration>, ChannelError> {
    let failed = |error: KerberosError| match error.is_retriable {
        true => ChannelError::Connect {
            address: channel.address().to_string(),
            reason: error.message,
            is_connection_refused: false,
        },
        false => authentication_failed(channel, &error.message),
    };

    let (mut exchange, mut message) = initiator.start(host).await.map_err(failed)?;
    loop {
        let response = exchange_message(channel, &message).await;
        if let Err(ChannelError::AuthenticationFailed { .. }) = response {
            initiator.renew_early();
        }

        let (challenge, lifetime) = response?;
        match exchange.respond(&challenge).await.map_err(failed)? {
            Some(next) => (exchange, message) = next,
            None => return Ok(lifetime),
        }
    }
}
