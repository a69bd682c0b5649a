//! Everything that a request carries beside its body: its caller and connection, the way of its answer, the changes
//! that the log tells of, timers and pace while it waits.

pub(crate) mod answer;
pub(crate) mod audit;
pub(crate) mod caller;
pub(crate) mod changes;
pub(crate) mod commits;
pub(crate) mod departed;
pub(crate) mod leadership;
pub(crate) mod living;
pub(crate) mod pace;
pub(crate) mod pushed;
pub(crate) mod rights;
pub(crate) mod schemas;
pub(crate) mod session;
pub(crate) mod throttle;
pub(crate) mod timers;
