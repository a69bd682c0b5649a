//! The broker's side: validates clients' tickets with the keys in a keytab. It never contacts the KDC.

use crate::error::KerberosError;
use crate::gss::{self, Context, Credential};
use auth::{AcceptedTicket, KerberosLogin};
use blocking_calls::BlockingCalls;
use types::ConfigError;

/// The maximum size of a client's first token. Active Directory, whose tickets list groups, has the same limit.
const MAX_TOKEN_BYTES: usize = 65_535;

/// The acceptors' calls. Initiators have their own queue, so that an unreachable KDC does not delay clients' logins.
static CALLS: BlockingCalls = BlockingCalls::new("kerberos");

/// Accepts tickets for one service principal. The keytab is read for each ticket, so new keys need no restart.
#[derive(Clone, Debug)]
pub struct Acceptor {
    principal: String,
    keytab: String,
}

impl Acceptor {
    /// Loads the Kerberos library, and checks that the login's keytab has a key for its principal.
    ///
    /// # Errors
    /// Fails if the login has no keytab, the library cannot be loaded, or the key is missing.
    pub fn new(login: &KerberosLogin) -> Result<Acceptor, ConfigError> {
        let (principal, keytab) = match (&login.principal, &login.keytab) {
            (Some(principal), Some(keytab)) if login.may_accept => {
                (principal.clone(), keytab.clone())
            }
            _ => {
                return Err(
                    "sasl.jaas.config: a GSSAPI listener needs useKeyTab=true and storeKey=true"
                        .into(),
                );
            }
        };

        Credential::service_keys(&principal, &keytab)?;
        Ok(Acceptor { principal, keytab })
    }

    /// Validates the first token of a client. The future needs a Tokio runtime with timers.
    ///
    /// # Errors
    /// Fails if the ticket is invalid, expired, replayed, or for another principal or key.
    pub fn accept(
        &self,
        token: &[u8],
    ) -> impl Future<Output = Result<AcceptedTicket, KerberosError>> + use<> {
        let acceptor = self.clone();
        let size = token.len();
        let token = if (1..=MAX_TOKEN_BYTES).contains(&size) {
            Ok(token.to_vec())
        } else {
            Err(KerberosError::permanent(format!(
                "the Kerberos token has {size} bytes: expected 1 to {MAX_TOKEN_BYTES}"
            )))
        };

        async move {
            let token = token?;
            CALLS.run(move || acceptor.accept_blocking(&token)).await?
        }
    }

    /// Reads the keytab and validates `token` with its keys.
    fn accept_blocking(&self, token: &[u8]) -> Result<AcceptedTicket, KerberosError> {
        let keys = Credential::service_keys(&self.principal, &self.keytab)?;

        // The cause comes first, because the log truncates long messages about a client.
        Context::accept(&keys, token).map_err(|error| KerberosError {
            message: format!("{error} (keytab {})", self.keytab),
            ..error
        })
    }
}

/// Returns the `default_realm` of `krb5.conf`, or `None` if it has none.
///
/// # Errors
/// Fails if the library or `krb5.conf` cannot be loaded.
pub fn default_realm() -> Result<Option<String>, KerberosError> {
    gss::default_realm()
}
