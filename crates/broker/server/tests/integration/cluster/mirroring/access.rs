//! ACLs, quotas and group configs through the life of a migration.

use super::by_topic::{cutover_of, is_writable};
use super::{AUTHORIZER, Site, create, mirrored_pair};
use crate::cluster::nodes::wait_until;
use crate::cluster::set_config;
use client::acl::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use client::{ConfigResource, Consumer, ConsumerOptions, MirrorChange, ScramHash, Start};
use protocol::mirror::CutoverKind;
use std::collections::BTreeMap;
use types::ErrorCode;

const LOCK_DURATION: &str = "share.record.lock.duration.ms";
const DEAD_LETTER_CONFIG: &str = "errors.deadletterqueue.copy.record.enable";

fn may_write(user: &str, topic: &str) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        name: topic.into(),
        pattern: PatternType::Literal,
        principal: format!("User:{user}").into(),
        host: "*".into(),
        operation: Operation::Write,
        permission: Permission::Allow,
    }
}

impl Site {
    async fn revoke(&self, user: &str) {
        let filter = AclFilter {
            principal: Some(format!("User:{user}").into()),
            ..AclFilter::MATCH_ALL
        };
        let deleted = self.admin.delete_acls(&filter).await;

        assert_eq!(deleted.expect("the ACL should be deleted").len(), 1);
    }

    async fn wait_for_acls(&self, expected: &[Acl]) {
        wait_until(&format!("the ACLs are {expected:?}"), async || {
            let acls = self.admin.acls(&AclFilter::MATCH_ALL).await;
            let mut acls = acls.expect("the ACLs should be described");
            acls.sort();
            acls == expected
        })
        .await;
    }

    async fn set_quota_and_lock_duration(&self, value: u32) {
        let entity = vec![("user".to_owned(), Some("app".to_owned()))];
        let quota = BTreeMap::from([("producer_byte_rate".to_owned(), Some(value.into()))]);
        let altered = self.admin.alter_quotas(&entity, &quota).await;
        altered.expect("the quota should be set");

        let group = ConfigResource::Group("g".to_owned());
        set_config(
            &self.client,
            &group,
            LOCK_DURATION,
            Some(&value.to_string()),
        )
        .await
        .expect("the config should be set");
    }

    async fn wait_for_quota_and_lock_duration(&self, value: u32) {
        wait_until("the quota is copied", async || {
            let quotas = self
                .admin
                .quotas()
                .await
                .expect("the quotas should be described");
            matches!(&quotas[..], [(_, app)] if app["producer_byte_rate"] == f64::from(value))
        })
        .await;

        let group = ConfigResource::Group("g".to_owned());
        wait_until("the group config is copied", async || {
            let configs = self.admin.describe_configs(&group).await;
            let configs = configs.expect("the configs should be described");
            let overrides = configs
                .into_iter()
                .filter(|one| one.source.is_set_on(&group));
            let overrides = overrides.map(|one| (one.name, one.value));
            overrides.eq([(LOCK_DURATION.to_owned(), Some(value.to_string()))])
        })
        .await;
    }
}

#[tokio::test]
async fn access_follows_a_recreated_mirror_until_it_is_fenced() {
    let source = Site::source("mirror-access", 1, AUTHORIZER).await;
    let mut destination = Site::destination("mirror-access", 1, AUTHORIZER).await;
    source.create_with("t", 0..1).await;
    source.create_with("u", 0..1).await;
    let acls = [
        may_write("app", "t"),
        may_write("gone", "t"),
        may_write("other", "u"),
    ];
    source.admin.create_acls(&acls).await.unwrap();
    source.set_quota_and_lock_duration(20_000).await;
    let group = ConfigResource::Group("g".to_owned());
    set_config(&source.client, &group, DEAD_LETTER_CONFIG, Some("true"))
        .await
        .unwrap();

    destination.mirror_from(&source, &[]).await;
    destination.wait_for_acls(&acls).await;
    destination.wait_for_quota_and_lock_duration(20_000).await;

    // The source changes while there is no mirror, and the coordinator restarts.
    destination
        .change(MirrorChange::Delete {
            delete_topics: true,
        })
        .await;
    source.revoke("gone").await;
    source.set_quota_and_lock_duration(25_000).await;
    destination.cluster.kill(1).await;
    destination.cluster.start_node(1);
    destination.cluster.wait_ready().await;

    destination.mirror_from(&source, &[]).await;
    destination
        .wait_for_acls(&[may_write("app", "t"), may_write("other", "u")])
        .await;
    destination.wait_for_quota_and_lock_duration(25_000).await;

    // Only the topic outside the fence loses its ACL, also while the mirror is paused.
    destination.wait_for_offset("t", 1).await;
    destination.pause().await;
    destination.set("acls.fenced.topics", "t").await;
    destination
        .wait_for(|progress| progress.acl_fence == "t")
        .await;
    source.revoke("app").await;
    source.revoke("other").await;
    destination.wait_for_acls(&[may_write("app", "t")]).await;

    let report = destination.cut_over(CutoverKind::Promotion).await;
    let warnings = report.notes.concat();
    assert!(
        warnings.contains("User:other") && !warnings.contains("User:app"),
        "{warnings}"
    );

    // A later mirror leaves the promoted topic alone.
    destination.delete_mirror().await;
    source
        .admin
        .create_acls(&[may_write("later", "v")])
        .await
        .unwrap();
    destination
        .mirror_from(&source, &[("topics.exclude", "t,u")])
        .await;
    destination
        .wait_for(|progress| progress.has_synced_topics)
        .await;
    destination
        .wait_for_acls(&[may_write("app", "t"), may_write("later", "v")])
        .await;
}

#[tokio::test]
async fn departed_topic_keeps_its_acls_while_it_is_deleted_and_created_again() {
    let source = Site::source("mirror-departed-acls", 1, AUTHORIZER).await;
    let destination = Site::destination("mirror-departed-acls", 1, AUTHORIZER).await;
    source.create_with("t", 0..1).await;
    source.create_with("u", 0..1).await;
    let grant = may_write("app", "t");
    source
        .admin
        .create_acls(std::slice::from_ref(&grant))
        .await
        .unwrap();
    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("t", 1).await;

    destination
        .change(cutover_of(CutoverKind::KeepAll, &["t"]))
        .await;
    destination
        .wait_for(|progress| is_writable(progress, "t"))
        .await;
    wait_until("the topic is released", async || {
        destination.admin.delete_topic("t").await.is_ok()
    })
    .await;
    wait_until("the broker has removed the topic", async || {
        let configs = destination
            .admin
            .describe_configs(&ConfigResource::Topic("t".to_owned()))
            .await;
        configs.is_err()
    })
    .await;

    // The change to the other topic shows when the mirror has compared the ACLs.
    let denial = Acl {
        permission: Permission::Deny,
        ..grant.clone()
    };
    let marker = may_write("marker", "u");
    source
        .admin
        .create_acls(&[denial, marker.clone()])
        .await
        .unwrap();
    destination.wait_for_acls(&[grant.clone(), marker]).await;

    create(&destination.client, "t", &[]).await.unwrap();
    source.revoke("marker").await;
    destination.wait_for_acls(&[grant]).await;
}

/// Regression test: the old primary kept the revoked grant, and copied new records before it had the new denial.
#[tokio::test]
async fn failback_applies_the_revocations_of_the_standby_before_it_copies_records() {
    let primary = Site::source("mirror-failback-acls", 1, AUTHORIZER).await;
    let standby = Site::destination("mirror-failback-acls", 1, AUTHORIZER).await;
    primary.create_with("t", 0..1).await;
    let acls = [may_write("app", "t"), may_write("gone", "t")];
    primary.admin.create_acls(&acls).await.unwrap();
    standby.mirror_from(&primary, &[]).await;
    standby.wait_for_offset("t", 1).await;
    standby.cut_over(CutoverKind::RecentRecoveryPoint).await;

    standby.revoke("gone").await;
    let denial = Acl {
        permission: Permission::Deny,
        ..may_write("denied", "t")
    };
    let created = std::slice::from_ref(&denial);
    standby.admin.create_acls(created).await.unwrap();
    standby.produce("t", 1..2).await;

    // With this interval, the ACLs are compared only once before the records arrive.
    let failback = [("failback", "true"), ("sync.interval.ms", "60000")];
    let settings = standby.settings_of_its_mirror(&failback);
    let preview = primary.admin.preview_mirror("m", &settings).await.unwrap();
    assert!(
        matches!(&preview.problems[..], [only] if only.contains("User:gone")),
        "{preview:?}"
    );

    primary.mirror_from(&standby, &failback).await;
    primary.assert_values("t", 0..2).await;
    let mut found = primary.admin.acls(&AclFilter::MATCH_ALL).await.unwrap();
    found.sort_by(|a, b| a.principal.cmp(&b.principal));
    assert_eq!(found, [may_write("app", "t"), denial]);

    // A grant that the operator creates afterward is this cluster's own.
    primary.set("sync.interval.ms", "50").await;
    standby.revoke("denied").await;
    primary.wait_for_acls(&[may_write("app", "t")]).await;
    let own = [may_write("own", "t")];
    primary.admin.create_acls(&own).await.unwrap();
    standby.revoke("app").await;
    primary.wait_for_acls(&own).await;
}

/// Regression test: a user that was deleted only on the standby could read its records on the old primary.
#[tokio::test]
async fn failback_waits_while_the_old_primary_has_a_user_that_the_standby_lacks() {
    let (primary, standby) = mirrored_pair("mirror-failback-users", 1).await;
    let hash = ScramHash::Sha256;
    for (site, users) in [
        (&primary, &["early", "late", "local"][..]),
        (&standby, &["late"][..]),
    ] {
        for user in users {
            let created = site.admin.set_scram_password(user, hash, "secret").await;
            created.unwrap();
        }
        wait_until("the broker knows the users", async || {
            site.admin.scram_users().await.unwrap().len() == users.len()
        })
        .await;
    }
    standby.cut_over(CutoverKind::RecentRecoveryPoint).await;
    standby.produce("t", 10..11).await;

    let failback = [
        ("failback", "true"),
        ("differences.accepted", "users:local"),
    ];
    let settings = standby.settings_of_its_mirror(&failback);
    let preview = primary.admin.preview_mirror("m", &settings).await.unwrap();
    assert!(
        matches!(&preview.problems[..], [only] if only.contains("user early exists only")),
        "{preview:?}"
    );

    primary.mirror_from(&standby, &failback).await;
    let progress = primary.wait_for(|one| one.has_synced_topics).await;
    assert!(progress.topics.is_empty(), "{progress:?}");

    let deleted = primary.admin.delete_scram_credential("early", hash).await;
    deleted.unwrap();
    primary.wait_for_offset("t", 11).await;

    // The promotion compares the users again.
    let deleted = standby.admin.delete_scram_credential("late", hash).await;
    deleted.unwrap();
    wait_until("the user is deleted", async || {
        standby.admin.scram_users().await.unwrap().is_empty()
    })
    .await;
    let promotion = MirrorChange::Cutover(CutoverKind::Promotion);
    primary.change(promotion).await;
    primary
        .wait_for(|one| one.waiting_for.concat().contains("user late exists only"))
        .await;
}

impl Site {
    /// Waits until a consumer of `t` is refused, or until it gets records.
    async fn wait_until_closed(&self, is_closed: bool) {
        wait_until(&format!("closed is {is_closed}"), async || {
            let mut consumer = Consumer::new(self.client.clone(), ConsumerOptions::default());
            let assigned = consumer.assign("t", 0, Start::Offset(0)).await;
            assigned.expect("the partition should exist");

            match consumer.poll().await {
                Ok(polled) => !is_closed && polled.iter().any(|one| !one.bytes().is_empty()),
                Err(error) => {
                    is_closed && error.code() == Some(ErrorCode::TopicAuthorizationFailed)
                }
            }
        })
        .await;
    }
}

/// Regression test: the mirror only paused itself, and anyone could read its records.
#[tokio::test]
async fn copy_is_closed_when_the_source_gains_an_authorizer() {
    let (mut source, mut destination) = mirrored_pair("mirror-closed", 1).await;
    source.cluster.stop(1).await;
    source.cluster.add_configs(AUTHORIZER);
    source.cluster.start_node(1);
    destination.wait_until_closed(true).await;
    destination.wait_for(|one| one.state == "paused").await;

    // Neither a restart nor a failover without the source opens it.
    source.cluster.kill(1).await;
    destination.cluster.kill(1).await;
    destination.cluster.start_node(1);
    destination.cluster.wait_ready().await;
    let failover = MirrorChange::Cutover(CutoverKind::KeepAll);
    destination.change(failover).await;
    destination
        .wait_for(|one| {
            one.waiting_for
                .concat()
                .contains("anyone could read topic t")
        })
        .await;
    destination.wait_until_closed(true).await;

    destination.set("acls.include", "").await;
    destination.wait_for(|one| one.state == "failed-over").await;
    destination.wait_until_closed(false).await;
}

/// Regression test: a mirror that was denied the ACLs did not even pause.
#[tokio::test]
async fn copy_of_a_source_that_hides_its_acls_is_closed_until_it_has_an_authorizer() {
    let open_by_default = [AUTHORIZER[0], ("allow.everyone.if.no.acl.found", "true")];
    let source = Site::source("mirror-hidden-acls", 1, &open_by_default).await;
    let mut destination = Site::destination("mirror-hidden-acls", 1, &[]).await;
    source.create_with("t", 0..1).await;
    let only_for_brokers = Acl {
        resource_type: ResourceType::Cluster,
        operation: Operation::ClusterAction,
        ..may_write("ANONYMOUS", "kafka-cluster")
    };
    source.admin.create_acls(&[only_for_brokers]).await.unwrap();
    destination
        .mirror_from(&source, &[("acls.include", "")])
        .await;
    destination.wait_for_offset("t", 1).await;

    destination.set("acls.include", ".*").await;
    destination.wait_until_closed(true).await;
    destination.wait_for(|one| one.state == "paused").await;

    destination.cluster.stop(1).await;
    destination.cluster.add_configs(AUTHORIZER);
    destination.cluster.start_node(1);
    destination.cluster.wait_ready().await;
    destination.wait_until_closed(false).await;
}
