//! Everything that a request handler needs besides the request body: the caller's identity, the connection state,
//! response encoding, change logging, timers and throttling.

pub mod audit;
pub mod authorization;
pub(crate) mod awaited_commits;
pub mod broker_watches;
pub(crate) mod caller;
pub(crate) mod change_authorization;
pub mod change_logging;
pub mod client_telemetry;
pub(crate) mod fetch_sessions;
pub(crate) mod follower_fetches;
pub(crate) mod identity;
pub(crate) mod impersonation;
pub(crate) mod item_limit;
pub(crate) mod last_fetch;
pub(crate) mod leadership_check;
pub mod open_logins;
pub mod recently_fenced;
pub mod refused_batches;
pub mod reply_to;
pub mod response_room;
pub mod sample_history;
pub(crate) mod sasl_state;
pub mod schemas;
pub mod session;
pub mod throttle;
pub(crate) mod trace;
