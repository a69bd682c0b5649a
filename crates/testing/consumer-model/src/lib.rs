//! An application whose consumers are deployed again and again, with other protocols, subscriptions and instance IDs,
//! while their group still rebalances. It checks that every subscribed partition soon has exactly one owner.
//!
//! The consumers behave like those of Java and librdkafka. The model knows nothing of the coordinator or the network:
//! its caller delivers the requests, and may lose them or their responses.

mod classic;
mod config;
mod deployment;
mod messages;
mod modern;
mod pod;

pub use config::{SESSION_TIMEOUT_MS, Topic, Topics};
pub use deployment::{Deployment, POD_COUNT};
pub use messages::{Action, Request, Response};
