//! Client authentication without I/O: client and server sides of SASL, JAAS configs, certificate names and their
//! mapping to principals, and Java key stores.
//!
//! Nonces, salts, the time and file contents are passed in as arguments. Connections and authorization are handled
//! elsewhere. Secrets never appear in errors or in `Debug` output.

mod bearer;
mod delegation;
mod distinguished_name;
mod encrypted;
mod error;
mod jaas;
mod key_store;
mod login;
mod mapping_rules;
mod mechanism;
mod plain;
mod scram;
mod secret;

pub use bearer::{BearerRules, BearerToken, KeySet, claimed_user};
pub use delegation::TokenKey;
pub use distinguished_name::subject;
pub use error::AuthError;
pub use jaas::{LoginModule, login_module};
pub use key_store::{KeyEntry, KeyStore, StoreKind};
pub use login::{Authenticated, ClientLogin, CredentialStore, Credentials, Refused, ServerLogin, Step};
pub use mapping_rules::MappingRules;
pub use mechanism::Mechanism;
pub use scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash};
pub use secret::Secret;
