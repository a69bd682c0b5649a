//! Runs services in child processes of a node, so that nothing a user defines can crash the broker.
//!
//! ```text
//! node                                              child
//!   binds the service's ports
//!   Supervisor::start ── sockets, LaunchConfig ──►  SupervisedProcess::attach_to_parent
//!                     ◄── NodeCall::Ready ────────  starts its services, and repeats this
//!   NodeApi           ◄── NodeCall::Authorize ..    NodeConnection
//!   restarts the child if it exits or hangs         exits if it exceeds its memory limit or the node exits
//! ```
//!
//! The two processes exchange JSON lines over a Unix socket, which is the child's standard input. Secrets therefore
//! never appear in arguments or in the environment. The node owns the listening sockets, so connections that arrive
//! during a restart wait instead of being refused. For everything else, a service is an ordinary Kafka client.

mod access;
mod child;
mod limits;
mod protocol;
mod supervisor;

pub use access::{AccessError, AnonymousAccess, ClusterAccess, KafkaEndpoint, LoginSettings};
pub use child::{AttachError, NodeConnection, SupervisedProcess};
pub use limits::limit_memory;
pub use platform::exit_with_parent;
pub use protocol::{LaunchConfig, NodeApi};
pub use schema_registry::ServicePort;
pub use supervisor::{ProcessSpec, Supervisor};
