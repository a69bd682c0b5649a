//! What a restore does about the revocations and transactions that follow a backup.

use super::{
    AUTHORIZER, COMPACTED, OWN_PREFIX, SOURCE_PREFIX, TIERED, TestCluster, assert_fails, corrupt,
    objects, send,
};
use crate::cluster::nodes::wait_until;
use backup_runtime::{BackupSource, RestorePlan};
use client::ScramHash;
use client::acl::{Acl, AclFilter};
use test_util::TempDir;

/// Regression test: the restore brought back the users and ACLs of the backup.
#[tokio::test]
async fn restore_revives_no_user_or_acl_that_was_deleted_after_the_backup() {
    let store = TempDir::new("backups");
    let mut old = TestCluster::start(&store, 0, 1, AUTHORIZER).await;
    let may_read = |user| Acl::from_codes([2, 3, 3, 3], "secret", user, "*").unwrap();
    let acls = [may_read("User:gone"), may_read("User:kept")];
    old.admin.create_acls(&acls).await.unwrap();
    for user in ["gone", "kept"] {
        let created = old.admin.set_scram_password(user, ScramHash::Sha256, "x");
        created.await.unwrap();
    }
    old.create("c", COMPACTED, 0..1).await;
    old.back_up().await;

    let filter = AclFilter {
        principal: Some("User:gone".into()),
        ..AclFilter::MATCH_ALL
    };
    old.admin.delete_acls(&filter).await.unwrap();
    let deleted = old.admin.delete_scram_credential("gone", ScramHash::Sha256);
    deleted.await.unwrap();

    let configs = [AUTHORIZER, OWN_PREFIX].concat().leak();
    let new = TestCluster::start(&store, 1, 1, configs).await;
    wait_until("the changes are stored", async || {
        let plan = new.plan(Some(SOURCE_PREFIX), None).await.unwrap();
        plan.backup.users.len() == 1 && objects(&store, "/access-").len() == 1
    })
    .await;
    old.nodes.kill(1).await;

    // The backup's own users and ACLs are no substitute for an object that cannot be read.
    let access = objects(&store, "/access-").remove(0);
    corrupt(&access);
    let planned = new.plan(Some(SOURCE_PREFIX), None).await;
    assert_fails(planned, "cannot read the latest users and ACLs");
    corrupt(&access);

    new.restore(Some(SOURCE_PREFIX)).await;
    new.assert_values("c", 0..1).await;
    let restored = new.admin.acls(&AclFilter::MATCH_ALL).await.unwrap();
    assert_eq!(restored, [may_read("User:kept")]);
    let users = new.admin.scram_iterations().await.unwrap();
    assert_eq!(Vec::from_iter(users.keys()), ["kept"]);
}

/// Regression test: nothing told the operator that the restore splits a transaction.
#[tokio::test]
async fn restore_names_the_partitions_whose_transactions_may_be_incomplete() {
    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 1, &[]).await;
    let new = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;
    let partial_transactions = async |backup_id| {
        let mut options = new.restore_options(BackupSource::Prefix(SOURCE_PREFIX.to_owned()));
        options.backup_id = Some(backup_id);
        let plan = RestorePlan::new(new.admin.clone(), options, &|_| {}).await;
        plan.unwrap().partial_transactions
    };

    old.create("t", TIERED, 0..0).await;
    old.create("c", COMPACTED, 0..0).await;
    let producer = old.producer(Some("tx")).await;
    let transfer = async |value: u32| {
        producer.begin_transaction().unwrap();
        for topic in ["t", "c"] {
            send(&producer, topic, value..value + 1).await;
        }
        producer.commit().await.unwrap();

        for topic in ["t", "c"] {
            old.assert_values(topic, 0..=value).await;
        }
        old.nodes.advance_minutes(1);
    };

    transfer(0).await;
    let first = old.back_up().await.backup_id;
    assert!(partial_transactions(first).await.is_empty());

    // The first backup now has the later segment of `t`, but not the later records of `c`.
    transfer(1).await;
    let second = old.back_up().await.backup_id;
    assert_eq!(partial_transactions(first).await, ["t-0"]);
    assert!(partial_transactions(second).await.is_empty());

    producer.begin_transaction().unwrap();
    send(&producer, "c", 2..3).await;
    let third = old.back_up().await.backup_id;
    assert_eq!(partial_transactions(third).await, ["c-0"]);
}
