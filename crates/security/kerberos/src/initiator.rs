//! The client's side: obtains tickets from a keytab or a ticket cache, and authenticates connections with them.
//!
//! Tickets from a keytab are kept in memory. The first connection after their renewal time requests new ones, so no
//! background thread is needed. If the KDC is unreachable then, the old tickets are used until they expire. A ticket
//! cache is read for each connection, and another program must renew it.

use crate::error::KerberosError;
use crate::gss::{self, ClientHandshake, Context, Credential};
use auth::{KerberosLogin, select_security_layer};
use blocking_calls::BlockingCalls;
use parking_lot::Mutex;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::ConfigError;

/// How long a failed login is reported without asking the KDC again, if there are no valid tickets to fall back on.
const FAILED_LOGIN_BACKOFF: Duration = Duration::from_secs(1);
const DEFAULT_KINIT_COMMAND: &str = "/usr/bin/kinit";

static CALLS: BlockingCalls = BlockingCalls::new("kerberos");

/// A client's Kerberos identity, shared by all of its connections.
pub struct Initiator {
    login: KerberosLogin,
    service_name: String,
    renewal: RenewalPolicy,
    /// The result of the last login with the keytab. The lock is held during a login, so event loops must not take it.
    keytab_login: Mutex<Option<KeytabLogin>>,
}

/// When tickets from a keytab are renewed.
#[derive(Debug)]
struct RenewalPolicy {
    /// `sasl.kerberos.ticket.renew.window.factor`.
    window_factor: f64,
    /// `sasl.kerberos.ticket.renew.jitter`.
    jitter: f64,
    /// `sasl.kerberos.min.time.before.relogin`.
    min_interval: Duration,
}

struct KeytabLogin {
    tickets: Result<Arc<Credential>, KerberosError>,
    attempted_at: Instant,
    renew_at: Instant,
    expires_at: Instant,
}

/// One connection's SASL exchange, after its first message.
pub struct ClientExchange(ExchangeState);

enum ExchangeState {
    /// The broker has yet to prove its identity.
    TicketSent(ClientHandshake),
    AwaitingOffer(Context),
    LayerSelected,
}

impl fmt::Debug for Initiator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Initiator")
            .field("login", &self.login)
            .field("renewal", &self.renewal)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for ClientExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientExchange").finish_non_exhaustive()
    }
}

impl Initiator {
    /// Loads the Kerberos library and checks the keytab, without contacting the KDC. `get_config` looks up the client's
    /// `sasl.kerberos.*` configs by name.
    ///
    /// # Errors
    /// Fails if a config is invalid, the library cannot be loaded, or the keytab has no key for the principal.
    pub fn new(
        login: KerberosLogin,
        get_config: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Initiator, ConfigError> {
        if !login.may_initiate {
            return Err(
                "sasl.jaas.config: isInitiator=false forbids connecting with this login; remove it"
                    .into(),
            );
        }
        let service_name = login.service_name.clone().ok_or(
            "sasl.kerberos.service.name is missing: set it to the first part of the brokers' principals, such as kafka",
        )?;
        let has_kinit_command =
            get_config("sasl.kerberos.kinit.cmd").is_some_and(|path| path != DEFAULT_KINIT_COMMAND);
        if has_kinit_command && login.ticket_cache.is_some() {
            return Err("sasl.kerberos.kinit.cmd is not supported: use a keytab, or run `kinit -R` yourself".into());
        }
        let renewal = RenewalPolicy::from_configs(get_config)?;
        gss::load_library()?;
        if let (Some(principal), Some(keytab), None) =
            (&login.principal, &login.keytab, &login.ticket_cache)
        {
            Credential::service_keys(principal, keytab)?;
        }
        Ok(Initiator {
            login,
            service_name,
            renewal,
            keytab_login: Mutex::default(),
        })
    }

    /// Gets a ticket for the broker on `host`, and returns the exchange with its first message. Needs a Tokio runtime
    /// with timers.
    ///
    /// # Errors
    /// Fails if there are no valid credentials, or the KDC is unreachable or does not know the broker.
    pub async fn start(
        self: &Arc<Self>,
        host: &str,
    ) -> Result<(ClientExchange, Vec<u8>), KerberosError> {
        let (initiator, host) = (Arc::clone(self), host.to_owned());
        let start = move || {
            let service = &initiator.service_name;
            let (handshake, token) = ClientHandshake::start(initiator.tickets()?, service, &host)
                .map_err(|error| {
                initiator.renew_early();
                error.context(format!(
                    "failed to get a Kerberos ticket for {service}/{host}"
                ))
            })?;
            Ok((ClientExchange(ExchangeState::TicketSent(handshake)), token))
        };
        CALLS.run(start).await?
    }

    /// Reports that a broker rejected a ticket. Its key may have changed, so tickets from a keytab are renewed as soon
    /// as `sasl.kerberos.min.time.before.relogin` allows.
    pub fn renew_early(&self) {
        // If the lock is held, another connection may be renewing the tickets. If not, the next rejection gets here.
        if let Some(mut login) = self.keytab_login.try_lock()
            && let Some(login) = login.as_mut()
        {
            login.renew_at = login
                .renew_at
                .min(login.attempted_at + self.renewal.min_interval);
        }
    }

    fn tickets(&self) -> Result<Arc<Credential>, KerberosError> {
        let KerberosLogin {
            principal,
            keytab,
            ticket_cache,
            ..
        } = &self.login;
        let cached = ticket_cache
            .as_ref()
            .map(|cache| Credential::from_ticket_cache(principal.as_deref(), cache));
        match (cached, principal.as_ref().zip(keytab.as_ref())) {
            (Some(Ok(tickets)), _) => Ok(Arc::new(tickets)),
            (_, Some((principal, keytab))) => self.keytab_tickets(principal, keytab),
            (Some(Err(error)), None) => Err(error),
            (None, None) => Err(KerberosError::permanent(
                "the Kerberos login has no keytab and no ticket cache",
            )),
        }
    }

    fn keytab_tickets(
        &self,
        principal: &str,
        keytab: &str,
    ) -> Result<Arc<Credential>, KerberosError> {
        let mut last = self.keytab_login.lock();
        let started = Instant::now();
        if let Some(last) = last
            .as_ref()
            .filter(|last| started < last.renew_at.min(last.expires_at))
        {
            return last.tickets.clone();
        }
        let result = Credential::from_keytab(principal, keytab);
        let now = Instant::now();
        let login = match (
            result,
            last.take()
                .filter(|last| last.tickets.is_ok() && now < last.expires_at),
        ) {
            (Ok((tickets, lifetime)), _) => KeytabLogin {
                tickets: Ok(Arc::new(tickets)),
                attempted_at: now,
                renew_at: started + self.renewal.delay(lifetime),
                expires_at: started + lifetime,
            },
            (Err(error), Some(valid)) => {
                tracing::warn!(%error, "failed to renew Kerberos tickets; using the current ones until they expire");
                KeytabLogin {
                    attempted_at: now,
                    renew_at: now + self.renewal.min_interval,
                    ..valid
                }
            }
            (Err(error), None) => {
                let retry_at = now + FAILED_LOGIN_BACKOFF;
                KeytabLogin {
                    tickets: Err(error),
                    attempted_at: now,
                    renew_at: retry_at,
                    expires_at: retry_at,
                }
            }
        };
        last.insert(login).tickets.clone()
    }
}

impl ClientExchange {
    /// Processes a message from the broker. Returns the response to send, or `None` if the exchange is complete.
    ///
    /// # Errors
    /// Fails if the broker does not prove that it has the key of the service principal.
    pub async fn respond(
        self,
        message: &[u8],
    ) -> Result<Option<(ClientExchange, Vec<u8>)>, KerberosError> {
        let (next, response) = match self.0 {
            ExchangeState::TicketSent(handshake) => {
                let reply = message.to_vec();
                let context = CALLS.run(move || handshake.finish(&reply)).await?;
                let context = context
                    .map_err(|error| error.context("the broker failed to prove its identity"))?;
                (ExchangeState::AwaitingOffer(context), Vec::new())
            }
            ExchangeState::AwaitingOffer(mut context) => {
                let selection = select_security_layer(&mut context, message)
                    .map_err(KerberosError::permanent)?;
                (ExchangeState::LayerSelected, selection)
            }
            ExchangeState::LayerSelected => return Ok(None),
        };
        Ok(Some((ClientExchange(next), response)))
    }
}

impl RenewalPolicy {
    fn from_configs(
        get_config: &dyn Fn(&str) -> Option<String>,
    ) -> Result<RenewalPolicy, ConfigError> {
        let fraction = |name: &str, default: f64| match get_config(name) {
            None => Ok(default),
            Some(text) => {
                let number = text
                    .trim()
                    .parse()
                    .ok()
                    .filter(|number| (0.0..=1.0).contains(number));
                number.ok_or_else(|| format!("{name} is {text}: expected a number from 0 to 1"))
            }
        };
        let name = "sasl.kerberos.min.time.before.relogin";
        let min_interval_ms: u32 = get_config(name).map_or(Ok(60_000), |text| {
            text.trim()
                .parse()
                .map_err(|_| format!("{name} is {text}: expected 0 to {} milliseconds", u32::MAX))
        })?;
        Ok(RenewalPolicy {
            window_factor: fraction("sasl.kerberos.ticket.renew.window.factor", 0.8)?,
            jitter: fraction("sasl.kerberos.ticket.renew.jitter", 0.05)?,
            min_interval: Duration::from_millis(min_interval_ms.into()),
        })
    }

    /// Returns how long after a login to renew tickets with the given lifetime. As in Kafka, `min_interval` does not
    /// apply if the tickets would expire first.
    fn delay(&self, lifetime: Duration) -> Duration {
        let random = RandomState::new().hash_one(()) as f64 / u64::MAX as f64;
        let delay = lifetime.mul_f64(self.window_factor + self.jitter * random);
        if self.min_interval < lifetime {
            delay.max(self.min_interval)
        } else {
            delay
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, RenewalPolicy};

    #[test]
    fn tickets_are_renewed_within_the_configured_window() {
        let policy = RenewalPolicy::from_configs(&|_| None).unwrap();
        let delay_secs = |lifetime_secs| policy.delay(Duration::from_secs(lifetime_secs)).as_secs();
        assert!((800..=850).contains(&delay_secs(1000)));
        assert_eq!(delay_secs(65), 60);
        assert_eq!(delay_secs(10), 8);
        for invalid in ["-1", "NaN", "1.5", "soon"] {
            assert!(
                RenewalPolicy::from_configs(&|name| name
                    .ends_with("jitter")
                    .then(|| invalid.into()))
                .is_err()
            );
        }
    }
}
