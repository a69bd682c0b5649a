//! ACLs, quotas and group configs through the life of a migration.

use super::by_topic::{cutover_of, is_writable};
use super::{AUTHORIZER, Site, create};
use crate::cluster::nodes::wait_until;
use crate::cluster::set_config;
use client::acl::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use client::{ConfigResource, MirrorChange};
use protocol::mirror::CutoverKind;
use std::collections::BTreeMap;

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
