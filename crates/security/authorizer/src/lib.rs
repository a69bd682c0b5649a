//! ACL authorization, equivalent to Kafka's `StandardAuthorizer`: ACLs, ACL filters, and the authorization of an
//! action.
//!
//! Invariants: DENY overrides ALLOW, regardless of pattern type. An action that no ACL covers is denied, unless the
//! node is configured otherwise. Authorization takes a few lookups regardless of the number of ACLs.
//!
//! This crate does no I/O and does not depend on connections, metadata or logs.

mod acl;
mod decision;
mod filter;
mod host;
mod index;

pub use acl::{Acl, Operation, PatternType, Permission, Principal, Resource, ResourceType};
pub use decision::{
    Action, AuthorizationReason, AuthorizationResult, Authorizer, SuperUsers, TopicOrigins,
};
pub use filter::{AclFilter, PatternFilter};

#[cfg(test)]
mod tests;
