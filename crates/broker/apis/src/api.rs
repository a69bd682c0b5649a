//! The API handlers, with one directory per group of related APIs and one file per API. A handler takes a decoded
//! request and the node components that it needs, and returns a reply.

pub(crate) mod cluster;
mod component;
pub(crate) mod configs;
mod dispatch;
pub(crate) mod envelope;
pub(crate) mod envelope_codec;
mod error_responses;
mod forwarding;
pub(crate) mod groups;
pub mod liveness;
pub(crate) mod nodes;
pub(crate) mod records;
pub mod service;
pub(crate) mod share_groups;
pub(crate) mod topics;
pub(crate) mod transactions;

pub use crate::request::fetch_sessions::FetchSessions;
pub use crate::request::follower_fetches::DelayedFollowerFetches;
pub use dispatch::supported_apis;
pub(crate) use dispatch::{is_enabled_on_listener, supported_versions};
