//! Finds ACLs and quotas that Kafka stores although they can never match, such as a DENY for `user:bob`.
//!
//! Check a rule only when it is created or audited. Listing and removing must work for whatever is stored.

use crate::principal::{PrincipalTypes, USER_TYPE};
use authorizer::{Acl, Operation, PatternType, Permission, Principal, ResourceType};

/// The characters of lists, quotations and patterns. Other characters that topic names lack, such as `/`, are allowed,
/// because a schema subject like `google/type/date.proto` has the ACLs of a topic of that name.
const LIST_AND_PATTERN_SYNTAX: &str = ",;*?|^[]{}()\\\"'";

/// The reason why a rule can never match, and how to correct it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unmatchable {
    /// This principal's type is a misspelling of `User`, or its name has spaces around it.
    #[error("no client has the principal `{written}`; write `{USER_TYPE}:{name}`")]
    MisspelledPrincipal {
        /// The principal.
        written: String,
        /// The name of the user.
        name: String,
    },
    /// This principal has a type that the cluster does not use.
    #[error(
        "every client's principal starts with `{USER_TYPE}:`; for a user named `{0}`, write `{USER_TYPE}:{0}`"
    )]
    PrincipalType(String),
    /// The user's name is empty.
    #[error("the user name is empty; write `*` for all users")]
    EmptyUser,
    /// This host is neither an address nor a range.
    #[error("brokers do not resolve the host name {0}; use an IP address, a CIDR range or *")]
    Host(String),
    /// No request needs this operation on this type of resource.
    #[error("{0} does not apply to a {1}")]
    Operation(Operation, ResourceType),
    /// This exact topic name ends in `*`.
    #[error("no topic has the exact name `{0}*`; use the prefix `{0}` instead")]
    PrefixAsExactName(String),
    /// A topic name or prefix is written as a list or a pattern.
    #[error(
        "a topic name cannot contain {character:?}, as `{name}` does; give each topic or prefix its own ACL"
    )]
    TopicName {
        /// The name or prefix.
        name: String,
        /// The first character that a topic name cannot contain.
        character: char,
    },
    /// A quota's user is written as a principal.
    #[error("a quota takes the user's name without `{USER_TYPE}:`; write `{0}`")]
    QuotaForPrincipal(String),
    /// A quota's entity of this type has the name `*`.
    #[error("`*` is not a wildcard in a quota; set the default {0} quota instead")]
    QuotaWildcard(String),
    /// A quota's user name has spaces around it.
    #[error("the user name `{0}` starts or ends with a space; remove it")]
    QuotaUserWithSpaces(String),
}

/// Checks that some request could match `acl` in a cluster whose principals have the given types.
///
/// # Errors
/// Returns the first reason why none can.
pub fn check_acl(acl: &Acl, types: PrincipalTypes) -> Result<(), Unmatchable> {
    check_principal(&acl.principal, types)?;

    if acl.has_unmatchable_host() {
        return Err(Unmatchable::Host(acl.host.to_string()));
    }

    if !has_applicable_operation(acl) {
        return Err(Unmatchable::Operation(acl.operation, acl.resource_type));
    }

    // The IDs of groups and transactions can contain any character.
    if acl.resource_type == ResourceType::Topic {
        check_topic_pattern(&acl.name, acl.pattern)?;
    }
    Ok(())
}

/// Returns a warning if `acl` could match, but only a user or resource with a name that looks like a list or a pattern.
#[must_use]
pub fn acl_warning(acl: &Acl) -> Option<String> {
    let user = Principal::parse(&acl.principal)?.name;
    // The subject of a certificate has commas, and may have a wildcard.
    let is_distinguished_name = user.contains('=');
    if user != "*" && !is_distinguished_name && user.contains([',', ';', '*']) {
        return Some(format!(
            "`{user}` is one user's exact name, not a list or a pattern"
        ));
    }

    let is_wildcard = acl.pattern == PatternType::Literal && *acl.name == *"*";
    let has_syntax = acl.name.contains([',', ';', '*']) || acl.name.trim() != &*acl.name;
    let is_user_resource = acl.resource_type == ResourceType::User;
    (has_syntax && !is_wildcard && !is_user_resource).then(|| {
        format!(
            "`{}` is matched character by character, not as a list or a pattern",
            acl.name
        )
    })
}

/// Checks that some client could match a quota entity: pairs of a type and a name, which is `None` for the default.
///
/// # Errors
/// Returns the first reason why none can.
pub fn check_quota_entity(entity: &[(String, Option<String>)]) -> Result<(), Unmatchable> {
    for (entity_type, name) in entity {
        let Some(name) = name else { continue };

        if name.trim() == "*" {
            return Err(Unmatchable::QuotaWildcard(entity_type.clone()));
        }
        if entity_type != "user" {
            continue;
        }

        if let Some(principal) = Principal::parse(name).filter(has_user_type) {
            return Err(Unmatchable::QuotaForPrincipal(
                principal.name.trim().to_owned(),
            ));
        }
        if name.trim() != name {
            return Err(Unmatchable::QuotaUserWithSpaces(name.clone()));
        }
    }
    Ok(())
}

fn has_applicable_operation(acl: &Acl) -> bool {
    use Operation::{All, Alter, Delete, Describe, Read, Write};

    let operations = acl.resource_type.operations();
    let implies_describe = acl.permission == Permission::Allow
        && matches!(acl.operation, Read | Write | Delete | Alter);
    acl.operation == All
        || operations.contains(&acl.operation)
        || (implies_describe && operations.contains(&Describe))
}

/// Returns whether the principal's type is `User` in any spelling.
fn has_user_type(principal: &Principal<'_>) -> bool {
    principal
        .principal_type
        .trim()
        .eq_ignore_ascii_case(USER_TYPE)
}

fn check_principal(written: &str, types: PrincipalTypes) -> Result<(), Unmatchable> {
    let Some(principal) = Principal::parse(written).filter(has_user_type) else {
        return match types {
            PrincipalTypes::OnlyUser => Err(Unmatchable::PrincipalType(written.to_owned())),
            PrincipalTypes::Any => Ok(()),
        };
    };

    let name = principal.name.trim();
    if name.is_empty() {
        return Err(Unmatchable::EmptyUser);
    }
    if principal.principal_type != USER_TYPE || principal.name != name {
        return Err(Unmatchable::MisspelledPrincipal {
            written: written.to_owned(),
            name: name.to_owned(),
        });
    }
    Ok(())
}

fn check_topic_pattern(name: &str, pattern: PatternType) -> Result<(), Unmatchable> {
    let is_syntax = |c: char| c.is_whitespace() || LIST_AND_PATTERN_SYNTAX.contains(c);

    match (pattern, name.strip_suffix('*')) {
        (PatternType::Literal, Some("")) => return Ok(()),
        (PatternType::Literal, Some(prefix)) if !prefix.contains(is_syntax) => {
            return Err(Unmatchable::PrefixAsExactName(prefix.to_owned()));
        }
        (PatternType::Literal | PatternType::Prefixed, _) => {}
    }

    match name.chars().find(|c| is_syntax(*c)) {
        Some(character) => Err(Unmatchable::TopicName {
            name: name.to_owned(),
            character,
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PatternType::{Literal, Prefixed};

    fn deny(principal: &str, pattern: PatternType, topic: &str) -> Acl {
        Acl {
            resource_type: ResourceType::Topic,
            name: topic.into(),
            pattern,
            principal: principal.into(),
            host: "*".into(),
            operation: Operation::Read,
            permission: Permission::Deny,
        }
    }

    #[test]
    fn acl_that_cannot_match_is_rejected_with_its_correction() {
        let valid = deny("User:bob", Literal, "pay");
        let from_host_name = Acl {
            host: "db1".into(),
            ..valid.clone()
        };
        let for_cluster_action = Acl {
            operation: Operation::ClusterAction,
            ..valid
        };

        for (acl, advice) in [
            (deny("user:bob", Literal, "pay"), "write `User:bob`"),
            (deny("User: bob", Literal, "pay"), "write `User:bob`"),
            (deny("User :bob ", Literal, "pay"), "write `User:bob`"),
            (deny("svc:etl", Literal, "pay"), "write `User:svc:etl`"),
            (deny("User:", Literal, "pay"), "empty"),
            (deny("User:bob", Literal, "a,b"), "cannot contain ','"),
            (deny("User:bob", Literal, "pay "), "cannot contain ' '"),
            (deny("User:bob", Literal, "hr-pay*"), "the prefix `hr-pay`"),
            (deny("User:bob", Literal, "*-pay"), "cannot contain '*'"),
            (deny("User:bob", Prefixed, "*"), "cannot contain '*'"),
            (from_host_name, "IP address"),
            (for_cluster_action, "does not apply"),
        ] {
            let error = check_acl(&acl, PrincipalTypes::OnlyUser).unwrap_err();
            assert!(error.to_string().contains(advice), "{acl}: {error}");
        }
    }

    #[test]
    fn unusual_acl_that_can_match_is_accepted_without_a_warning() {
        for acl in [
            deny("User:*", Literal, "*"),
            deny("User:svc:etl", Prefixed, "hr-"),
            deny("User:CN=*.example.com,O=Acme Inc", Literal, "pay"),
            deny("User:bob", Literal, "google/type/date.proto"),
        ] {
            assert_eq!(check_acl(&acl, PrincipalTypes::OnlyUser), Ok(()), "{acl}");
            assert_eq!(acl_warning(&acl), None, "{acl}");
        }

        let for_group = deny("Group:ops", Literal, "pay");
        assert_eq!(check_acl(&for_group, PrincipalTypes::Any), Ok(()));
    }

    #[test]
    fn list_of_users_or_groups_gets_a_warning() {
        let on_groups = Acl {
            resource_type: ResourceType::Group,
            ..deny("User:bob", Literal, "a,b")
        };

        for acl in [deny("User:ann,bob", Literal, "pay"), on_groups] {
            assert_eq!(check_acl(&acl, PrincipalTypes::OnlyUser), Ok(()), "{acl}");
            assert!(acl_warning(&acl).is_some(), "{acl}");
        }
    }

    #[test]
    fn quota_takes_a_plain_name_or_the_default() {
        let check = |entity_type: &str, name: Option<&str>| {
            check_quota_entity(&[(entity_type.to_owned(), name.map(str::to_owned))])
        };

        for name in ["User:bob", "user: bob", "*", "bob "] {
            assert!(check("user", Some(name)).is_err(), "{name}");
        }
        assert!(check("client-id", Some("*")).is_err());

        for name in [None, Some("bob"), Some("svc:etl"), Some("CN=a,O=b")] {
            assert_eq!(check("user", name), Ok(()), "{name:?}");
        }
        assert_eq!(check("client-id", Some("User:bob")), Ok(()));
    }
}
