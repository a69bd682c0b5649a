//! The identity to which the use of a resource is charged.

use std::sync::Arc;

/// The user to whom the use of a resource is charged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Account {
    /// All clients that have not logged in. They cannot be told apart, so only the limits for all users apply to them.
    Anonymous,
    /// An authenticated user, by name.
    User(Arc<str>),
}

impl Account {
    /// Returns the account of a principal, such as `User:alice`. The prefix `User:` is optional.
    #[must_use]
    pub fn of_principal(principal: &str) -> Account {
        match principal.strip_prefix("User:").unwrap_or(principal) {
            "ANONYMOUS" => Account::Anonymous,
            name => Account::User(name.into()),
        }
    }
}
