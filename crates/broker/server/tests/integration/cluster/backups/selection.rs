//! Topics that are not in the latest backup, and restores of selected topics into a running cluster.

use super::{
    AUTHORIZER, COMPACTED, Configs, SOURCE_PREFIX, TIERED, TestCluster, assert_fails, assert_warns,
    objects,
};
use backup_runtime::{BackupError, BackupSource, ExpiredRecords, RestorePlan, TopicSelection};
use client::acl::{Acl, AclFilter};
use client::{CommittedOffset, Isolation, ProducerRecord};
use std::collections::BTreeMap;
use test_util::TempDir;

/// A policy that no topic of these tests satisfies, and defaults that would delete or reject them.
const HOSTILE_DEFAULTS: [(&str, &str); 3] = [
    ("thalweg.topic.policy.name.pattern", "none"),
    ("log.local.retention.ms", "86400000"),
    ("log.retention.bytes", "1"),
];
/// Ten minutes, which have passed when a test plans its restore.
const SHORT_RETENTION: Configs = &[
    ("remote.storage.enable", "true"),
    ("retention.ms", "600000"),
];

fn selection(topic: &str) -> TopicSelection {
    TopicSelection {
        topics: vec![topic.to_owned()],
        ..TopicSelection::default()
    }
}

fn renamed(topic: &str, new_name: &str) -> TopicSelection {
    TopicSelection {
        new_name: Some(new_name.to_owned()),
        ..selection(topic)
    }
}

fn offsets(entries: &[(&str, i64)]) -> BTreeMap<(String, i32), CommittedOffset> {
    let entries = entries.iter().map(|&(topic, offset)| {
        let committed = CommittedOffset {
            offset,
            leader_epoch: -1,
            metadata: String::new(),
        };
        ((topic.to_owned(), 0), committed)
    });
    entries.collect()
}

impl TestCluster {
    async fn plan_selection(
        &self,
        source: &BackupSource,
        selection: TopicSelection,
    ) -> Result<RestorePlan, BackupError> {
        let mut options = self.restore_options(source.clone());
        options.selection = Some(selection);
        RestorePlan::new(self.admin.clone(), options, &|_| {}).await
    }

    async fn restore_selection(
        &self,
        source: &BackupSource,
        selection: TopicSelection,
    ) -> RestorePlan {
        let planned = self.plan_selection(source, selection).await;
        let mut plan = planned.expect("the restore should be possible");
        plan.execute(&|_| {})
            .await
            .expect("the restore should succeed");
        plan
    }

    async fn set_hostile_defaults(&self) {
        for (name, value) in HOSTILE_DEFAULTS {
            self.set_default(name, value).await;
        }
    }

    async fn topic_config(&self, topic: &str, name: &str) -> String {
        let described = self.admin.describe_topic_config(&[topic], name).await;
        described.expect("the topic should be described")[topic].clone()
    }

    /// Writes the record with which a registry gives `schema` the ID 1.
    async fn register_schema(&self, subject: &str, schema: &str) {
        let key = format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":1}}"#);
        let value = format!(r#"{{"id":1,"schema":"{schema}"}}"#);
        let record = ProducerRecord {
            key: Some(key.as_bytes()),
            value: Some(value.as_bytes()),
            ..ProducerRecord::default()
        };

        let producer = self.producer(None).await;
        let delivery = producer.send("_schemas", &record).await;
        let delivery = delivery.expect("the record should be buffered");
        delivery
            .wait()
            .await
            .expect("the record should be acknowledged");
    }
}

#[tokio::test]
async fn takeover_accounts_for_every_topic_and_deletes_nothing() {
    let store = TempDir::new("backups");
    let mut old = TestCluster::start(&store, 0, 1, &[]).await;
    old.create("t", SHORT_RETENTION, 0..3).await;
    old.create("deleted", COMPACTED, 0..3).await;
    let first = old.back_up().await.backup_id;
    old.admin.delete_topic("deleted").await.unwrap();
    let second = old.back_up().await.backup_id;

    // A third backup uploads the segments, and is then lost.
    old.create("newer", TIERED, 0..3).await;
    let third = old.back_up().await.backup_id;
    old.nodes.kill(1).await;
    std::fs::remove_file(&objects(&store, &format!("{third}.backup"))[0]).unwrap();
    let segments = objects(&store, ".log");

    let new = TestCluster::start(&store, 1, 1, &[]).await;
    new.set_hostile_defaults().await;
    let mut options = new.restore_options(BackupSource::TakeOver);
    options.expired_records = ExpiredRecords::Delete;
    let deleting = RestorePlan::new(new.admin.clone(), options, &|_| {})
        .await
        .unwrap();
    assert_warns(
        &deleting,
        "3 restored offsets are beyond its retention, and are deleted",
    );

    let plan = new.restore(None).await;
    let unrestored = plan
        .unrestored
        .iter()
        .map(|topic| (&*topic.name, topic.backup_id));
    assert_eq!(plan.name.id, second);
    assert_eq!(
        Vec::from_iter(unrestored),
        [("deleted", Some(first)), ("newer", None)]
    );
    assert_warns(
        &plan,
        "thalweg config set --topic=t local.retention.ms=-2 retention.ms=600000`",
    );
    assert_eq!(new.topic_config("t", "retention.ms").await, "-1");
    assert_eq!(new.topic_config("t", "retention.bytes").await, "-1");

    let source = BackupSource::TakeOver;
    for topic in ["deleted", "newer"] {
        new.restore_selection(&source, selection(topic)).await;
    }
    for topic in ["t", "deleted", "newer"] {
        new.assert_values(topic, 0..3).await;
    }

    let shared = new.plan_selection(&source, renamed("t", "copy")).await;
    assert_fails(
        shared,
        "topic t of this cluster uses the same remote segments",
    );
    assert_eq!(objects(&store, ".log"), segments);
}

#[tokio::test]
async fn selected_topic_is_restored_without_changing_the_rest_of_a_running_cluster() {
    const SECURED: Configs = &[AUTHORIZER[0], ("super.users", "User:ANONYMOUS")];
    const SECURED_COPY: Configs = &[SECURED[0], SECURED[1], super::OWN_PREFIX[0]];
    let may_read =
        |pattern, name| Acl::from_codes([2, pattern, 3, 3], name, "User:ann", "*").unwrap();

    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 1, SECURED).await;
    old.create("shop.t", TIERED, 0..5).await;
    old.create("shop.c", COMPACTED, 0..5).await;
    old.create("_schemas", COMPACTED, 0..0).await;
    old.register_schema("shop.t-value", "long").await;
    old.admin
        .create_acls(&[may_read(4, "shop.")])
        .await
        .unwrap();
    let committed = offsets(&[("shop.t", 2), ("shop.c", 2)]);
    old.admin
        .commit_group_offsets("g", &committed)
        .await
        .unwrap();
    old.back_up().await;

    let new = TestCluster::start(&store, 1, 1, SECURED_COPY).await;
    new.create("shop.c", COMPACTED, 90..94).await;
    new.create("_schemas", COMPACTED, 0..0).await;
    let committed = offsets(&[("shop.c", 4)]);
    new.admin
        .commit_group_offsets("g", &committed)
        .await
        .unwrap();
    new.set_hostile_defaults().await;

    let source = BackupSource::Prefix(SOURCE_PREFIX.to_owned());
    let plan = async |topic| new.plan_selection(&source, selection(topic)).await;
    assert_fails(plan("shop.c").await, "already exists");
    assert_fails(plan("shop.t").await, "no schema with that ID");
    new.register_schema("other-value", "int").await;
    assert_fails(plan("shop.t").await, "another schema with that ID");
    new.register_schema("other-value", "long").await;

    // An interrupted restore neither stops the cluster's backups nor admits a restore of the whole cluster.
    let mut interrupted = plan("shop.t").await.unwrap();
    let interrupt = tokio::sync::Notify::new();
    let progress = |step: &str| {
        if step.contains("group offsets") {
            interrupt.notify_one();
        }
    };
    tokio::select! {
        biased;
        () = interrupt.notified() => {}
        result = interrupted.execute(&progress) => panic!("the restore was not interrupted: {result:?}"),
    }
    let own_backup = new.back_up().await;
    assert_eq!((own_backup.topic_count, own_backup.problems.len()), (2, 0));
    assert_fails(new.plan(Some(SOURCE_PREFIX), None).await, "--topics");

    new.restore_selection(&source, selection("shop.t")).await;
    new.assert_values("shop.t", 0..5).await;
    assert_eq!(new.topic_config("shop.t", "retention.bytes").await, "-1");
    assert_eq!(new.topic_config("shop.c", "retention.bytes").await, "1");
    assert_eq!(
        new.admin.acls(&AclFilter::MATCH_ALL).await.unwrap(),
        [may_read(3, "shop.t")]
    );
    let restored = new.admin.group_offsets("g", Isolation::ReadCommitted).await;
    assert_eq!(restored.unwrap(), offsets(&[("shop.t", 2), ("shop.c", 4)]));

    new.write("shop.c", 94..99).await;
    new.restore_selection(&BackupSource::Own, renamed("shop.c", "earlier"))
        .await;
    new.assert_values("earlier", 90..94).await;
    new.assert_values("shop.c", 90..99).await;

    old.set_default("thalweg.remote.log.deleted.topic.retention.ms", "86400000")
        .await;
    old.admin.delete_topic("shop.t").await.unwrap();
    let deleted = old
        .plan_selection(&BackupSource::Own, selection("shop.t"))
        .await;
    assert_fails(deleted, "thalweg topic undelete shop.t");
}
