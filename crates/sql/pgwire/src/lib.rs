//! The server side of the Postgres wire protocol, version 3.
//!
//! A [`Handshake`] authenticates a client and creates its [`Connection`], which decodes the client's bytes into a
//! [`FrontendRequest`]. The caller runs the query, passes columns and rows back, and sends `Connection::output`.

mod catalog;
mod connection;
mod datum;
mod error;
mod handshake;
mod messages;
mod portals;
mod query_engine;
mod rows;
mod settings;
mod types;

pub use catalog::{Catalog, Relation, View, is_system_table};
pub use connection::{Column, Connection, CopyFormat, FrontendRequest};
pub use datum::{Datum, Interval};
pub use error::{PgError, ProtocolError};
pub use handshake::{CancelKey, Handshake, HandshakeStep};
pub use query_engine::{FixedMemoryLimit, Query, QueryLimits};
pub use settings::{SERVER_VERSION, Settings};
pub use types::PgType;

#[cfg(test)]
mod tests;
