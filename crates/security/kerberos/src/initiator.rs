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
        if login.ticket_cache.is_none()
            && let (Some(principal), Some(keytab)) = (&login.principal, &login.keytab)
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
        let initiator = Arc::clone(self);
        let host = host.to_owned();
        CALLS.run(move || initiator.start_blocking(&host)).await?
    }

    fn start_blocking(&self, host: &str) -> Result<(ClientExchange, Vec<u8>), KerberosError> {
        let tickets = self.tickets()?;
        let service = &self.service_name;

        match ClientHandshake::start(tickets, service, host) {
            Ok((handshake, token)) => {
                Ok((ClientExchange(ExchangeState::TicketSent(handshake)), token))
            }
            Err(error) => {
                self.renew_early();
                Err(error.context(format!(
                    "failed to get a Kerberos ticket for {service}/{host}"
                )))
            }
        }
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

    /// Returns the tickets from the ticket cache, or else those from the keytab.
    fn tickets(&self) -> Result<Arc<Credential>, KerberosError> {
        let login = &self.login;

        let mut cache_error = None;
        if let Some(cache) = &login.ticket_cache {
            match Credential::from_ticket_cache(login.principal.as_deref(), cache) {
                Ok(tickets) => return Ok(Arc::new(tickets)),
                Err(error) => cache_error = Some(error),
            }
        }

        if let (Some(principal), Some(keytab)) = (&login.principal, &login.keytab) {
            return self.keytab_tickets(principal, keytab);
        }

        Err(cache_error.unwrap_or_else(|| {
            KerberosError::permanent("the Kerberos login has no keytab and no ticket cache")
        }))
    }

    /// Returns the result of the last login with the keytab, after logging in again if that is due.
    fn keytab_tickets(
        &self,
        principal: &str,
        keytab: &str,
    ) -> Result<Arc<Credential>, KerberosError> {
        let mut last_login = self.keytab_login.lock();
        let started = Instant::now();
        if let Some(login) = last_login.as_ref()
            && started < login.renew_at.min(login.expires_at)
        {
            return login.tickets.clone();
        }

        let result = Credential::from_keytab(principal, keytab);
        let now = Instant::now();
        let login = match result {
            Ok((tickets, lifetime)) => KeytabLogin {
                tickets: Ok(Arc::new(tickets)),
                attempted_at: now,
                renew_at: started + self.renewal.delay(lifetime),
                expires_at: started + lifetime,
            },
            Err(error) => self.login_after_failure(now, last_login.take(), error),
        };

        let tickets = login.tickets.clone();
        *last_login = Some(login);
        tickets
    }

    /// Returns the login to use after an attempt has failed: the `previous` one while its tickets are valid, and
    /// otherwise one that reports `error` for a short time.
    fn login_after_failure(
        &self,
        now: Instant,
        previous: Option<KeytabLogin>,
        error: KerberosError,
    ) -> KeytabLogin {
        if let Some(previous) = previous
            && previous.tickets.is_ok()
            && now < previous.expires_at
        {
            tracing::warn!(%error, "failed to renew Kerberos tickets; using the current ones until they expire");
            return KeytabLogin {
                attempted_at: now,
                renew_at: now + self.renewal.min_interval,
                ..previous
            };
        }

        let retry_at = now + FAILED_LOGIN_BACKOFF;
        KeytabLogin {
            tickets: Err(error),
            attempted_at: now,
            renew_at: retry_at,
            expires_at: retry_at,
        }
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
        let name = "sasl.kerberos.min.time.before.relogin";
        let min_interval_ms: u32 = match get_config(name) {
            None => 60_000,
            Some(text) => text.trim().parse().map_err(|_| {
                format!("{name} is {text}: expected 0 to {} milliseconds", u32::MAX)
            })?,
        };

        Ok(RenewalPolicy {
            window_factor: parse_fraction(
                get_config,
                "sasl.kerberos.ticket.renew.window.factor",
                0.8,
            )?,
            jitter: parse_fraction(get_config, "sasl.kerberos.ticket.renew.jitter", 0.05)?,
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

/// Parses a config whose value is a number from 0 to 1.
fn parse_fraction(
    get_config: &dyn Fn(&str) -> Option<String>,
    name: &str,
    default: f64,
) -> Result<f64, ConfigError> {
    let Some(text) = get_config(name) else {
        return Ok(default);
    };

    match text.trim().parse::<f64>() {
        Ok(number) if (0.0..=1.0).contains(&number) => Ok(number),
        _ => Err(format!("{name} is {text}: expected a number from 0 to 1").into()),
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
