//! Users that can log in only with a certificate.
//!
//! Certificates and SASL logins share one namespace of principals. Without this list, a SCRAM user that is named like a
//! node would have the node's permissions.

/// The config that lists the users, in the format of `super.users`.
pub const CERTIFICATE_ONLY_USERS: &str = "thalweg.certificate.only.users";

fn principals(list: &str) -> impl Iterator<Item = &str> {
    list.split(';')
        .map(str::trim)
        .filter(|principal| !principal.is_empty())
}

/// Returns whether `list`, the value of [`CERTIFICATE_ONLY_USERS`], names `user`.
#[must_use]
pub fn is_certificate_only_user(list: Option<&str>, user: &str) -> bool {
    principals(list.unwrap_or_default())
        .any(|principal| principal.strip_prefix("User:") == Some(user))
}

/// Returns an error for an entry that would never match a user.
pub(crate) fn find_invalid_entry(list: &str) -> Option<String> {
    let invalid = principals(list)
        .find(|principal| principal.strip_prefix("User:").is_none_or(str::is_empty))?;
    Some(format!(
        "invalid entry `{invalid}` in {CERTIFICATE_ONLY_USERS}: expected User:NAME"
    ))
}

#[cfg(test)]
mod tests {
    use super::{find_invalid_entry, is_certificate_only_user};

    #[test]
    fn only_listed_users_match_and_other_entries_are_invalid() {
        let list = "User:node-1; User:CN=node,O=Shop;";
        let matches = ["node-1", "CN=node,O=Shop", "node-10", ""]
            .map(|user| is_certificate_only_user(Some(list), user));
        assert_eq!(matches, [true, true, false, false]);
        assert_eq!(find_invalid_entry(list), None);
        assert!(
            find_invalid_entry("User:a;node-1").is_some_and(|error| error.contains("`node-1`"))
        );
    }
}
