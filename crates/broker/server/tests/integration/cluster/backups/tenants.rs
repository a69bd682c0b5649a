//! What users store cannot stop a backup or a restore.

use super::{COMPACTED, OWN_PREFIX, SOURCE_PREFIX, TIERED, TestCluster, assert_warns};
use crate::cluster::create;
use backup::InstanceId;
use backup_runtime::{BackupJob, BackupStore};
use client::{CommittedOffset, Isolation};
use config::{RestoreOrigin, RestoreSource};
use remote_storage::{RemoteSegmentStore, StoreSettings};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use test_util::TempDir;
use types::Uuid;

async fn commit(cluster: &TestCluster, group: &str, metadata: String) {
    let offset = CommittedOffset {
        offset: 1,
        leader_epoch: -1,
        metadata,
    };
    let offsets = BTreeMap::from([(("t".to_owned(), 0), offset)]);

    cluster
        .admin
        .commit_group_offsets(group, &offsets)
        .await
        .expect("the offset should be committed");
}

/// Takes a backup that has no time for groups and compacted topics, and returns its problems.
async fn back_up_without_time(cluster: &TestCluster) -> Vec<String> {
    let settings =
        StoreSettings::from_config(&cluster.tiering.store).expect("the settings should be valid");
    let objects = RemoteSegmentStore::open(settings).expect("the store should open");
    let image = cluster.nodes.running_node(1).broker().context.image();
    let metadata_topic = image.topics().by_name(remote_log::METADATA_TOPIC);
    let instance = InstanceId(
        metadata_topic
            .expect("a backup should have created it")
            .id(),
    );

    let job = BackupJob {
        admin: &cluster.admin,
        store: &BackupStore::new(Arc::new(objects)),
        image: &|| Arc::clone(&image),
        node_config: &|_| None,
        time_ms: 0,
        expiry_time_ms: 0,
        upload_timeout: crate::cluster::WAIT_TIMEOUT,
        copy_timeout: Duration::ZERO,
        compacted_max_bytes: u64::MAX,
        bytes_per_second: u64::MAX,
    };
    let (_, backup) = job
        .run(instance, Uuid(7))
        .await
        .expect("the backup should be written");
    backup.problems()
}

#[tokio::test]
async fn odd_groups_and_slow_copies_block_neither_backup_nor_restore() {
    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 1, &[("offset.metadata.max.bytes", "5000")]).await;
    old.create("t", TIERED, 0..3).await;
    old.create("c", COMPACTED, 0..3).await;
    old.admin.create_partitions("c", 2, false).await.unwrap();
    commit(&old, "app", String::new()).await;
    commit(&old, "large", "x".repeat(5_000)).await;
    for group in ["", " ", "\0\n\"", &"g".repeat(32_767)] {
        commit(&old, group, "\0\u{ffff}".to_owned()).await;
    }
    assert_eq!(old.back_up().await.problems, [""; 0]);

    old.write("t", 3..6).await;
    let problems = back_up_without_time(&old).await;
    assert_eq!(problems.len(), 2, "{problems:?}");
    assert!(
        problems
            .iter()
            .all(|problem| problem.contains("no time left")),
        "{problems:?}"
    );

    let new = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;

    // A topic with more partitions than one request can create starts with some of them, as this one does.
    let plan = new.plan(Some(SOURCE_PREFIX), None).await.unwrap();
    let source = RestoreSource {
        origin: RestoreOrigin::Backup(plan.name.id),
        leader_epoch: plan.backup.topics[0].restored_epoch(),
    };
    let configs = [
        COMPACTED[0],
        (RestoreSource::CONFIG_NAME, &source.to_string()),
    ];
    create(new.admin.client(), "c", &configs).await.unwrap();

    let plan = new.restore(Some(SOURCE_PREFIX)).await;
    let grown = new.admin.describe_topic("c").await.unwrap();
    assert_eq!(grown.partitions[1].leader_epoch, source.leader_epoch.0);
    assert_warns(&plan, "not all offsets of group large were restored");
    new.assert_values("t", 0..6).await;
    new.assert_values("c", 0..3).await;

    let offsets = new
        .admin
        .group_offsets("app", Isolation::ReadUncommitted)
        .await;
    assert_eq!(offsets.unwrap().len(), 1);
}
