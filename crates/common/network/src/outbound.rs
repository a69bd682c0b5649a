//! Connections that this process opens: to brokers as a client, and to the other nodes of its cluster.

pub(crate) mod channel;
pub(crate) mod client_security;
pub(crate) mod peers;
mod spawner;
