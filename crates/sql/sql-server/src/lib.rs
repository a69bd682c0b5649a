//! Runs SQL on a Kafka cluster.
//!
//! A [`Session`] executes statements and transient queries, and can be used in any process. An [`Engine`] belongs to a
//! node: it runs the persistent queries stored in the cluster, and serves clients of the ksqlDB REST API and the
//! Postgres protocol. Several engines on one cluster share the work.
//!
//! The cluster's command topic is the only authoritative state. Rows on local disk are copies that can be deleted.

mod bounded;
mod broker_acls;
mod clients;
mod copy;
mod cutover;
mod datums;
mod dbt;
mod engine;
mod error;
mod interrupt;
mod materialized;
mod names;
mod partitioning;
mod permissions;
mod plain_views;
mod query_feed;
mod query_inputs;
mod query_resources;
mod query_runner;
mod query_status;
mod reconciler;
mod registry;
mod rest;
mod routing;
mod session;
mod settings;
mod shared_state;
mod statements;
mod stored_state;
mod threads;
mod time;
mod topics;
mod user_clients;
mod view_history;

pub use bounded::QueryOptions;
pub use clients::{PostgresLogin, SessionSource, postgres_limits, serve_postgres};
pub use engine::{Engine, SessionFactory};
pub use error::Error;
pub use permissions::{Authorizer, User};
pub use query_feed::{QueryTimeouts, RowSink};
pub use query_runner::{QueryRunner, QueryState, QuerySummary};
pub use registry::{BuiltInRegistry, RemoteRegistry};
pub use rest::serve;
pub use session::{CopyOut, Query, Session, StatementResult};
pub use shared_state::CommandResult;
pub use statements::read_stored_queries;
pub use stored_state::{COMMAND_TOPIC, StoredQuery};
