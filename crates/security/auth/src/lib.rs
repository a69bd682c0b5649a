//! Client authentication without I/O: client and server sides of SASL, JAAS configs, certificate names and their
//! mapping to principals, and Java key stores.
//!
//! Nonces, salts, the time and file contents are passed in as arguments. Connections and authorization are handled
//! elsewhere. Secrets never appear in errors or in `Debug` output.

mod delegation;
#[cfg(feature = "certificates")]
mod distinguished_name;
#[cfg(feature = "certificates")]
mod encrypted_key;
mod error;
mod gssapi;
mod jaas;
#[cfg(feature = "certificates")]
mod key_store;
mod mapping_rules;
mod mechanism;
mod oauth_bearer;
mod plain;
mod sasl_exchange;
mod scram;
mod secret;
#[cfg(feature = "certificates")]
mod version_1_certificate;

pub use delegation::TokenKey;
#[cfg(feature = "certificates")]
pub use distinguished_name::{
    certificate_alternative_names, certificate_expiry_ms, certificate_subject,
};
pub use error::AuthError;
pub use gssapi::{
    AcceptedTicket, KerberosLogin, KerberosNameRules, SecurityContext, TicketCache,
    select_security_layer,
};
pub use jaas::{JaasSections, LoginModule, parse_jaas_file, parse_login_module};
#[cfg(feature = "certificates")]
pub use key_store::{KeyEntry, KeyStore, StoreKind};
pub use mapping_rules::MappingRules;
pub use mechanism::Mechanism;
pub use oauth_bearer::{BearerToken, BearerValidator, KeySet, unverified_user};
pub use sasl_exchange::{
    AuthenticatedClient, AuthenticationFailure, CredentialStore, Credentials, SaslClient,
    SaslServer, SaslStepResult,
};
pub use scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash};
pub use secret::Secret;
#[cfg(feature = "certificates")]
pub use version_1_certificate::{PublicKey, Version1Certificate};
