//! Everything that a request carries beside its body: its caller and connection, the way of its answer, the changes
//! that the log tells of, timers and pace while it waits.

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
