//! How a client shows that it is itself, as bytes in and bytes out: SASL exchanges of both sides, JAAS lines, the names
//! in certificates and their mapping to principals, Java's key stores.
//!
//! Pure: nonces and salts, the time and the content of files come as arguments. It knows neither connections nor what a
//! principal may do. A secret is never part of an error, and never shown by `Debug`.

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
pub use login::{Accounts, Authenticated, ClientLogin, Credentials, Refused, ServerLogin, Step};
pub use mapping_rules::MappingRules;
pub use mechanism::Mechanism;
pub use scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash};
pub use secret::Secret;
