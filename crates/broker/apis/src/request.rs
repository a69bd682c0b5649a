//! The context of a request apart from its body: its caller and connection, response encoding, change logging, and
//! timers and throttling while it waits.

pub mod audit;
pub mod authorization;
pub(crate) mod awaited_commits;
pub(crate) mod caller;
pub mod change_logging;
pub mod client_telemetry;
pub(crate) mod leadership_check;
pub mod liveness;
pub mod recently_fenced;
pub mod reply_to;
pub(crate) mod sasl_state;
pub mod schemas;
pub mod session;
pub mod throttle;
