//! Tests which ACLs a mirror creates and deletes.

use super::TopicRole::{Fenced, Following, Local, Promoted};
use super::{AclPlan, AclPlanner, RECENT_REVOCATION_MS, TopicRole, TopicRoles};
use crate::{CopiedState, OtherMirrors, Settings};
use authorizer::{Acl, Operation, PatternType, Permission, ResourceType};
use config::MirrorConfig;
use std::collections::BTreeSet;

/// Parses an ACL such as `allow alice topic orders`. A name that ends with `-` is a prefix.
fn acl(text: &str) -> Acl {
    let [permission, user, kind, name] = Vec::from_iter(text.split(' '))[..] else {
        panic!("{text} is not an ACL");
    };

    Acl {
        resource_type: match kind {
            "topic" => ResourceType::Topic,
            "group" => ResourceType::Group,
            _ => ResourceType::TransactionalId,
        },
        name: name.into(),
        pattern: match name.ends_with('-') {
            true => PatternType::Prefixed,
            false => PatternType::Literal,
        },
        principal: format!("User:{user}").into(),
        host: "*".into(),
        operation: Operation::All,
        permission: match permission {
            "allow" => Permission::Allow,
            _ => Permission::Deny,
        },
    }
}

fn acls(texts: &[&str]) -> BTreeSet<Acl> {
    texts.iter().map(|text| acl(text)).collect()
}

#[derive(Default)]
struct Destination {
    topics: TopicRoles,
    local: BTreeSet<Acl>,
    following_groups: BTreeSet<String>,
    copied: CopiedState,
    others: OtherMirrors,
    now: i64,
}

impl Destination {
    /// Returns a cluster that mirrors `topics`, and has copied `at_source`.
    fn mirroring(topics: &[&str], at_source: &[&str]) -> Destination {
        let mut destination = Destination::default();
        for topic in topics {
            destination.set(topic, Following);
        }

        destination.check(at_source, at_source);
        destination
    }

    fn set(&mut self, topic: &str, role: TopicRole) {
        self.topics.insert(topic.to_owned(), role);
    }

    fn sync(&mut self, at_source: &[&str]) -> AclPlan {
        let settings = [("bootstrap.servers".to_owned(), "source:9092".to_owned())].into();
        let planner = AclPlanner {
            config: &MirrorConfig::parse(&settings).expect("the settings should be valid"),
            topics: &self.topics,
            local: &self.local,
            following_groups: &self.following_groups,
            others: &self.others,
            now: self.now,
        };
        let plan = planner.plan(&acls(at_source), &mut self.copied);

        self.local.extend(plan.create.iter().cloned());
        for acl in plan.delete.iter().chain(&plan.delete_after_creation) {
            self.local.remove(acl);
            self.copied.on_acl_deleted(acl);
        }
        plan
    }

    /// Checks that one sync leads to the `expected` ACLs, and that another one changes nothing.
    #[track_caller]
    fn check(&mut self, at_source: &[&str], expected: &[&str]) {
        for _ in 0..2 {
            self.sync(at_source);
            assert_eq!(self.local, acls(expected));
        }
    }

    fn recreate_mirror(&mut self) {
        let mut left_over = std::mem::take(&mut self.copied);
        left_over.prune(&self.local, &Settings::new(), &self.others);
        self.others.ended.push(left_over);
    }
}

#[test]
fn recreated_mirror_revokes_what_the_first_one_copied_but_no_local_acl() {
    let copied = ["allow a topic t", "allow b topic t", "allow a txn x"];
    let mut destination = Destination::mirroring(&["t"], &copied);
    destination.local.insert(acl("allow local topic t"));

    destination.recreate_mirror();

    destination.check(
        &["allow b topic t", "allow local topic t"],
        &["allow b topic t", "allow local topic t"],
    );
    destination.check(&[], &["allow local topic t"]);
}

#[test]
fn acl_that_an_operator_creates_after_its_copy_is_gone_is_local() {
    let mut destination = Destination::mirroring(&["t"], &["allow a topic t"]);
    destination.local.clear();
    destination.recreate_mirror();

    destination.local.insert(acl("allow a topic t"));

    destination.check(&[], &["allow a topic t"]);
}

#[test]
fn acl_of_a_running_mirror_is_taken_over_only_if_this_source_has_it() {
    let mut destination = Destination::mirroring(&["t"], &["allow a topic *", "allow b topic *"]);
    let other = std::mem::take(&mut destination.copied);
    destination.others.running.push(other);

    destination.sync(&["allow a topic *"]);

    destination.check(&[], &["allow b topic *"]);
}

#[test]
fn fence_freezes_one_application_until_it_is_lifted() {
    let first = ["allow a topic t", "allow a group g", "allow a txn x"];
    let others = ["allow b topic u", "allow b txn y", "allow a group of-u"];
    let mut destination = Destination::mirroring(&["t", "u"], &[first, others].concat());
    destination.following_groups.insert("of-u".to_owned());
    let denials = ["deny a topic t", "deny a txn x"];

    destination.set("t", Fenced);
    destination.check(&denials, &first);

    destination.set("t", Following);
    destination.check(&denials, &denials);
}

#[test]
fn no_mirror_removes_the_acls_of_a_promoted_topic_until_a_failback() {
    let copied = ["allow a topic app-t", "allow a topic app-", "allow a txn x"];
    let mut destination = Destination::mirroring(&["app-t", "u"], &copied);

    destination.set("app-t", Promoted);
    destination.check(&[], &copied);
    destination.recreate_mirror();
    destination.check(&[], &copied);

    destination.set("app-t", Following);
    destination.check(&[], &[]);
}

#[test]
fn promoted_topic_keeps_its_acls_when_it_is_created_again() {
    let mut destination = Destination::mirroring(&["t"], &["allow a topic t"]);
    destination.set("t", Promoted);
    destination.sync(&["allow a topic t"]);

    destination.set("t", Local);

    assert!(AclPlanner::find_misdirected(&destination.copied, |_| Some(Local)).is_empty());
    destination.check(&[], &["allow a topic t"]);
}

#[test]
fn change_to_a_shared_pattern_reaches_only_the_topics_that_follow() {
    let mut destination = Destination::mirroring(&["app-t", "app-u"], &["allow a topic app-"]);
    destination.set("app-t", Promoted);

    destination.check(
        &["deny b topic *", "allow c topic app-"],
        &[
            "allow a topic app-t",
            "deny b topic app-u",
            "allow c topic app-u",
        ],
    );
    destination.check(&[], &["allow a topic app-t"]);

    let Destination { copied, local, .. } = &destination;
    assert!(copied.revocation_warnings(local, &["app-t"]).is_empty());
}

#[test]
fn grant_that_would_open_a_local_topic_is_refused() {
    let mut destination = Destination::mirroring(&["t"], &[]);
    destination.set("local", Local);

    let plan = destination.sync(&["allow a topic *", "allow a topic local"]);

    assert_eq!(plan.refused, [acl("allow a topic *")]);
    assert!(destination.local.is_empty());
}

#[test]
fn old_denial_of_a_topic_that_joins_the_mirror_is_not_a_revocation() {
    let at_source = ["deny a topic _schemas"];
    let mut destination = Destination::default();
    destination.set("_schemas", Local);
    destination.check(&at_source, &[]);

    destination.set("_schemas", Following);
    destination.check(&at_source, &at_source);

    let copied = &destination.copied;
    let warnings = copied.revocation_warnings(&destination.local, &["_schemas"]);
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn cutover_warns_about_recent_revocations_on_its_topics() {
    let copied = ["allow a topic t", "allow a topic u", "deny old topic t"];
    let mut destination = Destination::mirroring(&["t", "u"], &copied);
    let later = ["deny old topic t", "deny new topic t"];
    let warnings = |at: &Destination| at.copied.revocation_warnings(&at.local, &["t"]);

    destination.sync(&later);
    let found = warnings(&destination);
    assert!(
        matches!(&found[..], [a, new] if a.contains("ALLOW User:a") && new.contains("DENY User:new")),
        "{found:?}"
    );

    destination.now += RECENT_REVOCATION_MS;
    destination.sync(&later);
    assert!(warnings(&destination).is_empty());
}

/// Returns a former primary with these ACLs, whose topic `app-t` is failing back while `app-local` is not.
fn failing_back(local: &[&str]) -> Destination {
    let mut destination = Destination::default();
    destination.set("app-t", Following);
    destination.set("app-local", Local);
    destination.local = acls(local);
    destination.copied.is_failing_back = true;
    destination
}

/// Regression test: only copies were deleted, and the ACLs of the first primary are none.
#[test]
fn failback_deletes_the_grants_that_the_source_lacks_but_no_denial() {
    let at_source = ["allow kept topic app-t", "allow kept group g"];
    let unrelated = [
        "deny late topic app-t",
        "allow local topic app-local",
        "allow local group h",
    ];
    let revoked = [
        "allow gone topic app-t",
        "allow gone topic future-",
        "allow gone group g",
        "allow kept txn x",
    ];
    let mut destination = failing_back(&[&at_source[..], &unrelated, &revoked].concat());

    destination.check(&at_source, &[&at_source[..], &unrelated].concat());
}

#[test]
fn failback_leaves_a_revoked_pattern_to_the_topics_that_stay() {
    let mut destination = failing_back(&["allow a topic app-"]);

    destination.check(&[], &["allow a topic app-local"]);

    assert_eq!(destination.copied.acl_count(), 0);
}

#[test]
fn failback_without_topics_deletes_no_grant() {
    let local = ["allow a group g", "allow a topic other"];
    let mut destination = failing_back(&local);
    destination.set("app-t", Local);

    destination.check(&[], &local);
}

#[test]
fn topic_whose_failback_is_rejected_keeps_its_acls() {
    let grant = ["allow a topic app-t"];
    let mut destination = failing_back(&[]);
    destination.check(&grant, &grant);

    destination.copied.defer_acls_of(|topic| topic == "app-t");

    assert!(AclPlanner::find_misdirected(&destination.copied, |_| Some(Local)).is_empty());
    destination.copied.is_failing_back = false;
    destination.check(&[], &[]);
}
