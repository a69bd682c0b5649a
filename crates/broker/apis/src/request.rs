//! The context of a request apart from its body: its caller and connection, response encoding, change logging, and
//! timers and throttling while it waits.

pub mod answer;
pub mod audit;
pub mod authorization;
pub(crate) mod caller;
pub mod changes;
pub(crate) mod commits;
pub mod departed;
pub(crate) mod leadership;
pub mod liveness;
pub(crate) mod login;
pub mod pushed;
pub mod schemas;
pub mod session;
pub mod throttle;
