//! The context of a request to the controller.

use std::net::IpAddr;
use types::{Monotonic, Offset, Refusal, Timestamp};

/// The facts that a decision rests on, beside the request and the metadata.
#[derive(Clone, Copy)]
pub struct Asked<'a> {
    /// The version that the request came in.
    pub version: i16,
    /// When it is decided.
    pub now: Monotonic,
    /// The same as a date.
    pub wall: Timestamp,
    /// The offset that the first record of the decision gets.
    pub log_end: Offset,
    /// The level of kraft.version, which stands in no record of the metadata.
    pub kraft_version: i16,
    /// The principal that asks, such as `User:alice`; empty when a node does.
    pub by: &'a str,
    /// The address of the client; `None` for a request from a node.
    pub host: Option<IpAddr>,
    /// For changes that have a quota.
    pub spend: Spend<'a>,
}

/// Pays for so many partitions that are made or deleted, or says why the asker may not have them now (KIP-599).
pub type Spend<'a> = &'a dyn Fn(usize) -> Result<(), Refusal>;
