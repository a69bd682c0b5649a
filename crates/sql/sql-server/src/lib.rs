//! SQL at work on a cluster.
//!
//! A [`Session`] understands statements and answers queries, in any program. An [`Engine`] is that of a node: it runs
//! the queries whose statements the cluster keeps, and answers clients of ksqlDB's REST API and of Postgres. Several
//! engines of one cluster share the work.
//!
//! The cluster's topic of statements is the only state. Rows on a disk are copies, which can be deleted.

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
pub use kept::{KeptQuery, TOPIC};
pub use permissions::{Authorizer, User};
pub use registered::{Registered, RemoteRegistry};
pub use rest::serve;
pub use running::{Listed, Queries, State};
pub use session::Session;
pub use shared::Changed;
pub use statements::kept_queries;
