//! Tests the rules of Kafka's `StandardAuthorizer`, and compares the index with a linear scan of all ACLs.

use crate::{
    Acl, AclFilter, Action, AuthorizationReason, Authorizer, Operation, PatternFilter, PatternType,
    Permission, Principal, Resource, ResourceType, SuperUsers,
};
use std::net::IpAddr;
use std::sync::Arc;
use types::SeededRng;

const ALICE: &str = "User:alice";
const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// Parses a test ACL such as `deny User:* ALL topic orders-*`. A resource name that ends in `*` is a prefixed pattern,
/// except for `*` alone, which is the wildcard.
fn acl(text: &str) -> Acl {
    let words: Vec<&str> = text.split(' ').collect();
    let [permission, principal, operation, kind, name] = words[..] else {
        panic!("{text}")
    };
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Acl {
        resource_type: *ResourceType::ALL
            .iter()
            .find(|one| one.name().eq_ignore_ascii_case(kind))
            .expect("the resource type should be valid"),
        name: prefix.unwrap_or(name).into(),
        pattern: if prefix.is_some() {
            PatternType::Prefixed
        } else {
            PatternType::Literal
        },
        principal: principal.into(),
        host: "*".into(),
        operation: *Operation::ALL
            .iter()
            .find(|one| one.name() == operation)
            .expect("the operation should be valid"),
        permission: if permission == "deny" {
            Permission::Deny
        } else {
            Permission::Allow
        },
    }
}

fn authorizer_with(acls: &[&str]) -> Authorizer {
    build_authorizer(
        &acls.iter().map(|text| acl(text)).collect::<Vec<_>>(),
        false,
    )
}

fn build_authorizer(acls: &[Acl], allow_if_no_acl: bool) -> Authorizer {
    let supers =
        SuperUsers::parse("User:admin; User:CN=a,O=b").expect("the super users should parse");
    Authorizer::new(
        Arc::new(supers),
        allow_if_no_acl,
        &acls.iter().cloned().map(Arc::new).collect::<Vec<_>>(),
    )
}

fn is_allowed(authorizer: &Authorizer, principal: &str, operation: Operation, topic: &str) -> bool {
    let principal = Principal::parse(principal).expect("the principal should parse");
    authorizer
        .authorize(&Action {
            principal,
            host: HOST,
            operation,
            resource: Resource::topic(topic),
        })
        .is_allowed
}

/// A DENY ACL must override an ALLOW ACL, whatever their pattern types. Covers attack S38 of
/// `docs/internals/attacks.md`.
#[test]
fn deny_acl_overrides_allow_acl_for_every_pattern_type() {
    let patterns = ["orders", "ord*", "*"];
    for denied in patterns {
        for allowed in patterns {
            let both = [
                format!("allow {ALICE} READ topic {allowed}"),
                format!("deny {ALICE} READ topic {denied}"),
            ];
            let authorizer = authorizer_with(&[&both[0], &both[1]]);
            assert!(
                !is_allowed(&authorizer, ALICE, Operation::Read, "orders"),
                "{both:?}"
            );
            assert!(
                is_allowed(
                    &authorizer_with(&[&both[0]]),
                    ALICE,
                    Operation::Read,
                    "orders"
                ),
                "{both:?}"
            );
        }
    }
    let wildcard_deny = authorizer_with(&[
        "allow User:alice ALL topic orders",
        "deny User:* WRITE topic orders",
    ]);
    assert!(
        !is_allowed(&wildcard_deny, ALICE, Operation::Write, "orders")
            && is_allowed(&wildcard_deny, ALICE, Operation::Read, "orders")
    );
    assert!(
        is_allowed(&wildcard_deny, "User:admin", Operation::Write, "orders"),
        "super users should always be allowed"
    );
}

#[test]
fn using_a_derived_topic_requires_read_on_each_origin() {
    use Operation::{AlterConfigs, Delete, Describe, Read, Write};

    let origins = [("state".to_owned(), vec!["in".to_owned(), "out".to_owned()])];
    let acls = [
        "allow User:* ALL topic *",
        "deny User:alice READ topic out",
        "deny User:operator READ topic in",
        "allow User:operator ALTER cluster kafka-cluster",
    ];
    let authorizer = authorizer_with(&acls).with_topic_origins(Arc::new(origins.into()));

    let allowed = |principal| {
        let mut operations = vec![Read, Write, AlterConfigs, Delete, Describe];
        operations.retain(|operation| is_allowed(&authorizer, principal, *operation, "state"));
        operations
    };
    assert_eq!(allowed(ALICE), [Describe]);
    assert_eq!(allowed("User:operator"), [AlterConfigs, Delete, Describe]);
    assert_eq!(
        allowed("User:bob"),
        [Read, Write, AlterConfigs, Delete, Describe]
    );
}

#[test]
fn implied_operations_apply_only_to_allow_acls() {
    for operation in ["READ", "WRITE", "DELETE", "ALTER", "ALL"] {
        let allowed = authorizer_with(&[&format!("allow {ALICE} {operation} topic orders")]);
        assert!(
            is_allowed(&allowed, ALICE, Operation::Describe, "orders"),
            "{operation}"
        );
    }
    let allowed = authorizer_with(&["allow User:alice ALTER_CONFIGS topic orders"]);
    assert!(is_allowed(
        &allowed,
        ALICE,
        Operation::DescribeConfigs,
        "orders"
    ));
    assert!(!is_allowed(&allowed, ALICE, Operation::Describe, "orders"));
    let denied = authorizer_with(&[
        "allow User:alice DESCRIBE topic orders",
        "deny User:alice READ topic orders",
    ]);
    assert!(is_allowed(&denied, ALICE, Operation::Describe, "orders"));
    assert!(!is_allowed(&denied, ALICE, Operation::Read, "orders"));
}

#[test]
fn star_is_a_wildcard_only_in_literal_patterns() {
    let star = Acl {
        pattern: PatternType::Prefixed,
        ..acl("allow User:alice READ topic *")
    };
    let authorizer = build_authorizer(&[star], false);
    assert!(
        !is_allowed(&authorizer, ALICE, Operation::Read, "orders")
            && is_allowed(&authorizer, ALICE, Operation::Read, "*s")
    );
}

/// Access to a resource without ACLs is allowed only if `allow.everyone.if.no.acl.found` is true. Covers attack S40 of
/// `docs/internals/attacks.md`.
#[test]
fn allow_everyone_config_applies_only_to_resources_without_acls() {
    let acls = [acl("allow User:bob READ topic orders-*")];
    for (allow_if_no_acl, open) in [(false, false), (true, true)] {
        let authorizer = build_authorizer(&acls, allow_if_no_acl);
        assert_eq!(
            is_allowed(&authorizer, ALICE, Operation::Read, "rides"),
            open
        );
    }
}

/// Observed in Kafka 4.4.0 with `allow.everyone.if.no.acl.found=true`: once a prefixed ACL exists for one user, all
/// other users are denied access to the topics with that prefix. Other topics stay open to everyone.
#[test]
fn allow_everyone_config_does_not_apply_once_any_user_has_an_acl_on_the_topic() {
    let authorizer = build_authorizer(&[acl("allow User:bob READ topic orders-*")], true);
    assert!(
        !is_allowed(&authorizer, ALICE, Operation::Read, "orders-1")
            && is_allowed(&authorizer, ALICE, Operation::Read, "order")
    );
}

/// A principal that only resembles an entry in `super.users` must not be treated as a super user. Covers attack S42 of
/// `docs/internals/attacks.md`.
#[test]
fn super_user_principal_must_match_exactly() {
    let authorizer = authorizer_with(&[]);
    assert!(
        is_allowed(&authorizer, "User:CN=a,O=b", Operation::Write, "t"),
        "commas are part of a name"
    );
    for other in ["user:admin", "User:Admin", "User:admin ", "Group:admin"] {
        assert!(
            !is_allowed(&authorizer, other, Operation::Write, "t"),
            "{other}"
        );
    }
    for invalid in ["admin", "User:a;b", "User:", ":a"] {
        assert!(SuperUsers::parse(invalid).is_err(), "{invalid}");
    }
    assert_eq!(
        SuperUsers::parse(" User:a ;; User:b;"),
        SuperUsers::parse("User:a;User:b")
    );
}

#[test]
fn client_host_must_match_the_acl() {
    let authorizer = build_authorizer(
        &[Acl {
            host: "10.0.0.0/8".into(),
            ..acl("allow User:alice READ topic orders")
        }],
        false,
    );
    let principal = Principal::parse(ALICE).expect("the principal should parse");
    let decide = |host: &str| {
        let host = host.parse().expect("the address should parse");
        let action = Action {
            principal,
            host,
            operation: Operation::Read,
            resource: Resource::topic("orders"),
        };
        authorizer.authorize(&action)
    };
    assert!(decide("10.1.2.3").is_allowed);
    assert_eq!(
        decide("11.1.2.3").reason,
        AuthorizationReason::NoAllowingAcl
    );
}

/// Observed in Kafka 4.4.0: an ACL for `localhost` is accepted but never matches. `thalweg acl` warns about this.
#[test]
fn acl_with_host_name_is_reported_as_never_matching() {
    let of_host = |host: &str| Acl {
        host: host.into(),
        ..acl("allow User:alice READ topic rides")
    };
    for (host, expected) in [
        ("localhost", true),
        ("::ffff:127.0.0.1", false),
        ("127.0.0.1", false),
        ("*", false),
    ] {
        assert_eq!(of_host(host).has_unmatchable_host(), expected, "{host}");
    }
}

#[test]
fn idempotent_producer_needs_write_access_to_some_topic() {
    let any = |acls: &[&str]| {
        let principal = Principal::parse(ALICE).expect("the principal should parse");
        authorizer_with(acls).allows_any_resource(
            principal,
            HOST,
            Operation::Write,
            ResourceType::Topic,
        )
    };
    assert!(
        !any(&[])
            && !any(&["allow User:alice READ topic a"])
            && any(&["allow User:alice WRITE topic a"])
    );
    assert!(!any(&[
        "allow User:alice WRITE topic a",
        "deny User:alice WRITE topic a"
    ]));
    assert!(!any(&[
        "allow User:alice WRITE topic ab*",
        "deny User:* ALL topic a*"
    ]));
    assert!(any(&[
        "allow User:alice WRITE topic a*",
        "deny User:alice WRITE topic ab*"
    ]));
    assert!(any(&[
        "allow User:alice WRITE topic *",
        "deny User:alice WRITE topic a*"
    ]));
    assert!(!any(&[
        "allow User:alice WRITE topic *",
        "deny User:alice WRITE topic *"
    ]));
}

#[test]
fn authorized_operations_depend_on_resource_type() {
    let principal = |text| Principal::parse(text).expect("the principal should parse");
    let authorizer = authorizer_with(&["allow User:alice ALTER topic orders"]);
    let operations_for =
        |user, resource| authorizer.authorized_operations(principal(user), HOST, resource);
    assert_eq!(
        operations_for(ALICE, Resource::topic("orders")),
        (1 << 7) | (1 << 8)
    );
    assert_eq!(
        operations_for("User:admin", Resource::topic("orders")),
        3576
    );
    assert_eq!(operations_for("User:admin", Resource::CLUSTER), 8096);
    assert_eq!(
        operations_for("User:admin", Resource::group("g")),
        (1 << 3) | (1 << 6) | (1 << 8) | (1 << 10) | (1 << 11)
    );
}

#[test]
fn filters_match_as_in_kafka() {
    let acls: Vec<Acl> = ["orders", "orders-eu", "ord*", "*", "x"]
        .iter()
        .map(|name| acl(&format!("allow {ALICE} READ topic {name}")))
        .collect();
    let selected = |pattern, name: &str| {
        let filter = AclFilter {
            name: Some(name.into()),
            pattern,
            ..AclFilter::MATCH_ALL
        };
        acls.iter()
            .filter(|acl| filter.matches(acl))
            .map(|acl| &*acl.name)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        selected(PatternFilter::Match, "orders"),
        ["orders", "ord", "*"]
    );
    assert_eq!(selected(PatternFilter::Any, "ord"), ["ord"]);
    assert_eq!(
        selected(PatternFilter::Exact(PatternType::Literal), "ord"),
        [""; 0]
    );
    assert_eq!(
        selected(PatternFilter::Exact(PatternType::Literal), "*"),
        ["*"]
    );
    let ranged = Acl {
        host: "10.0.0.0/8".into(),
        ..acls[0].clone()
    };
    let by_host = |host: &str| {
        AclFilter {
            host: Some(host.into()),
            ..AclFilter::MATCH_ALL
        }
        .matches(&ranged)
    };
    assert!(
        by_host("10.0.0.0/8") && !by_host("10.1.2.3"),
        "hosts are compared as text"
    );
}

#[test]
fn new_acl_with_invalid_name_principal_or_host_is_rejected() {
    let valid = acl("allow User:alice READ topic orders");
    assert_eq!(valid.validate(), Ok(()));
    let rejected = [
        Acl {
            name: "".into(),
            ..valid.clone()
        },
        Acl {
            principal: "alice".into(),
            ..valid.clone()
        },
        Acl {
            resource_type: ResourceType::Cluster,
            ..valid.clone()
        },
        Acl {
            host: "10.0.0.0/99".into(),
            ..valid
        },
    ];
    for acl in rejected {
        assert!(acl.validate().is_err(), "{acl}");
    }
}

/// Reference implementation of `Authorizer::authorize` that scans every ACL.
fn authorize_by_scan(acls: &[Acl], action: &Action<'_>) -> bool {
    let covers = |acl: &&Acl| {
        acl.resource_type == action.resource.resource_type
            && match acl.pattern {
                PatternType::Literal => *acl.name == *action.resource.name || *acl.name == *"*",
                PatternType::Prefixed => action.resource.name.starts_with(&*acl.name),
            }
    };
    let principals = [action.principal.to_string(), "User:*".to_owned()];
    let speaks = |acl: &&Acl| {
        principals.contains(&acl.principal.to_string())
            && (acl.operation == Operation::All || acl.operation == action.operation)
    };
    let found: Vec<&Acl> = acls.iter().filter(covers).filter(speaks).collect();
    !found.is_empty() && found.iter().all(|acl| acl.permission == Permission::Allow)
}

#[test]
fn index_agrees_with_linear_scan() {
    let mut rng = SeededRng::new(18);
    let mut below = |limit: usize| (rng.next_u64() % limit as u64) as usize;
    let mut allowed = 0;
    for _ in 0..300 {
        let mut name = |shortest: usize| {
            (0..shortest + below(4))
                .map(|_| ['a', 'b'][below(2)])
                .collect::<String>()
        };
        let names: Vec<String> = (0..40).map(|_| name(1)).collect();
        let mut any = |from: &[&'static str]| from[below(from.len())];
        let acls: Vec<Acl> = names[..12]
            .iter()
            .map(|name| {
                let name = any(&["", "", "", "", "", "*"]).to_owned() + name;
                let name = if name.starts_with('*') {
                    "*".to_owned()
                } else {
                    name + any(&["", "*"])
                };
                let (permission, user) = (
                    any(&["allow", "allow", "allow", "deny"]),
                    any(&[ALICE, "User:bob", "User:*"]),
                );
                acl(&format!(
                    "{permission} {user} {} topic {name}",
                    any(&["READ", "WRITE", "ALL"])
                ))
            })
            .collect();
        let authorizer = build_authorizer(&acls, false);
        for name in &names {
            let principal = Principal::parse(ALICE).expect("the principal should parse");
            let action = Action {
                principal,
                host: HOST,
                operation: Operation::Read,
                resource: Resource::topic(name),
            };
            assert_eq!(
                authorizer.authorize(&action).is_allowed,
                authorize_by_scan(&acls, &action),
                "{name} under {acls:?}"
            );
            allowed += usize::from(authorizer.authorize(&action).is_allowed);
        }
    }
    assert!(
        (2_000..10_000).contains(&allowed),
        "{allowed} of 12,000 allowed: the generated cases are too one-sided"
    );
}

#[test]
fn decisions_after_additions_and_removals_agree_with_a_scan() {
    let names = ["*", "a", "ab", "abc", "abd", "ac", "b", "aé", "aéb", "aê"];
    let mut rng = types::SeededRng::new(3);
    let mut pick = |count: usize| usize::try_from(rng.next_u64() % count as u64).unwrap();
    let mut authorizer = build_authorizer(&[], true);
    let mut acls: Vec<(types::Uuid, Acl)> = Vec::new();

    for id in (0..600).map(types::Uuid) {
        if acls.len() > pick(8) {
            let (id, acl) = acls.swap_remove(pick(acls.len()));
            authorizer.remove_acl(id, &acl);
        } else {
            let acl = Acl {
                resource_type: ResourceType::Topic,
                name: names[pick(names.len())].into(),
                pattern: [PatternType::Literal, PatternType::Prefixed][pick(2)],
                principal: ["User:a", "User:b"][pick(2)].into(),
                host: "*".into(),
                operation: Operation::Read,
                permission: [Permission::Allow, Permission::Allow, Permission::Deny][pick(3)],
            };
            authorizer.add_acl(id, Arc::new(acl.clone()));
            acls.push((id, acl));
        }

        for name in names.into_iter().chain(["abcd", "aë", "c"]) {
            let filter = crate::AclFilter {
                name: Some(name.into()),
                pattern: crate::PatternFilter::Match,
                ..crate::AclFilter::MATCH_ALL
            };
            let applying = Vec::from_iter(
                acls.iter()
                    .map(|(_, acl)| acl)
                    .filter(|acl| filter.matches(acl)),
            );
            let has = |permission| {
                applying
                    .iter()
                    .any(|acl| &*acl.principal == "User:a" && acl.permission == permission)
            };

            let expected =
                applying.is_empty() || (has(Permission::Allow) && !has(Permission::Deny));
            assert_eq!(
                is_allowed(&authorizer, "User:a", Operation::Read, name),
                expected,
                "{name}: {acls:?}"
            );
            let possible = filter.possible_names().unwrap();
            assert!(applying.iter().all(|acl| possible.contains(&&*acl.name)));
        }
    }
}
