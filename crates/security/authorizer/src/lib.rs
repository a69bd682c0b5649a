//! Decides who may do what, as Kafka's `StandardAuthorizer` does: ACLs, filters over them, and the decision on one
//! action.
//!
//! Invariants: a denial beats every permission, whatever their patterns are. An action that no ACL speaks of is denied,
//! unless the node says otherwise. A decision costs a few look-ups, however many ACLs there are.
//!
//! Pure: it does not know connections, metadata or logs.

mod acl;
mod decision;
mod filter;
mod host;
mod index;

pub use acl::{Acl, Operation, Pattern, Permission, Principal, Resource, ResourceType};
pub use decision::{Action, Authorizer, Because, SuperUsers, Verdict};
pub use filter::{Filter, PatternFilter};

#[cfg(test)]
mod tests;
