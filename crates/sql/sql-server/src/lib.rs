//! Runs SQL on a Kafka cluster.
//!
//! A [`Session`] executes statements and transient queries, and can be used in any process. An [`Engine`] belongs to a
//! node: it runs the persistent queries stored in the cluster, and serves clients of the ksqlDB REST API and the
//! Postgres protocol. Several engines on one cluster share the work.
//!
//! The cluster's command topic is the only authoritative state. Rows on local disk are copies that can be deleted.

mod clients;
mod copies;
mod engine;
mod error;
mod feed;
mod kept;
mod permissions;
mod registered;
mod rest;
mod running;
mod session;
mod shared;
mod statements;
mod threads;
mod time;
mod topics;

pub use clients::{answer_postgres, postgres_limits};
pub use engine::{Engine, Entry};
pub use error::Error;
pub use feed::{Patience, Sink};
pub use kept::{StoredQuery, TOPIC};
pub use permissions::{Authorizer, User};
pub use registered::{Registered, RemoteRegistry};
pub use rest::serve;
pub use running::{Listed, Queries, State};
pub use session::Session;
pub use shared::Changed;
pub use statements::kept_queries;
