//! The SASL mechanisms that are served, by Kafka's names.

use crate::scram::ScramHash;
use std::fmt;
use types::ConfigError;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// Name and password in clear text.
    Plain,
    /// A password that never leaves the client (RFC 5802).
    Scram(ScramHash),
    /// A signed token of an identity provider (RFC 7628).
    OauthBearer,
}

impl Mechanism {
    /// All of them, in the order in which they are told to a client.
    pub const ALL: [Mechanism; 4] = [
        Mechanism::Plain,
        Mechanism::Scram(ScramHash::Sha256),
        Mechanism::Scram(ScramHash::Sha512),
        Mechanism::OauthBearer,
    ];

    /// Its name in configs and in SaslHandshake.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
            Mechanism::OauthBearer => "OAUTHBEARER",
        }
    }

    /// The mechanism of a config.
    ///
    /// # Errors
    /// A sentence that names those that there are. Kerberos gets one of its own.
    pub fn parse(name: &str) -> Result<Mechanism, ConfigError> {
        let known = Mechanism::ALL.into_iter().find(|mechanism| mechanism.name() == name);
        Ok(known.ok_or_else(|| match name {
            "GSSAPI" => {
                "GSSAPI (Kerberos) is not served: set the mechanism to SCRAM-SHA-512, OAUTHBEARER or PLAIN".into()
            }
            _ => format!("{name} is no SASL mechanism: there are PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER"),
        })?)
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
