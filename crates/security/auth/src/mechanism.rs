//! The supported SASL mechanisms and their names in Kafka.

use crate::scram::ScramHash;
use std::fmt;
use types::ConfigError;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// Username and password in cleartext.
    Plain,
    /// Challenge-response that never sends the password (RFC 5802).
    Scram(ScramHash),
    /// A token signed by an identity provider (RFC 7628).
    OauthBearer,
    /// A Kerberos ticket (RFC 4752).
    Gssapi,
}

impl Mechanism {
    /// All mechanisms, in the order in which they are advertised to clients.
    pub const ALL: [Mechanism; 5] = [
        Mechanism::Plain,
        Mechanism::Scram(ScramHash::Sha256),
        Mechanism::Scram(ScramHash::Sha512),
        Mechanism::OauthBearer,
        Mechanism::Gssapi,
    ];

    /// Returns the name used in configs and in SaslHandshake.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
            Mechanism::OauthBearer => "OAUTHBEARER",
            Mechanism::Gssapi => "GSSAPI",
        }
    }

    /// Parses a mechanism name.
    ///
    /// # Errors
    /// Returns an error that lists the supported mechanisms.
    pub fn parse(name: &str) -> Result<Mechanism, ConfigError> {
        let known = Mechanism::ALL
            .into_iter()
            .find(|mechanism| mechanism.name() == name);
        Ok(known.ok_or_else(|| {
            format!(
                "unknown SASL mechanism {name}: expected PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI"
            )
        })?)
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
