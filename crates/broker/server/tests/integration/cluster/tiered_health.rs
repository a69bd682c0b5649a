//! Tests that a health check reports a leader that cannot serve its tiered records.

use super::health::await_problem;
use super::nodes::{Cluster, wait_until};
use super::tiered_storage::{
    EARLIEST_LOCAL_TIMESTAMP, LATEST_TIERED_TIMESTAMP, create_tiered_topic, list_objects,
    offset_for_timestamp, produce_range, tiered_storage_configs,
};
use crate::cluster::{connect_client, consume_values};
use admin_tools::HealthSeverity;
use client::{Admin, ConfigResource};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use test_util::TempDir;

/// Starts a node with a topic whose first segment is only in `store`, and stops it. Also returns the cluster ID.
async fn stopped_node_with_tiered_records(name: &str, store: &Path) -> (Cluster, String) {
    let mut configs = tiered_storage_configs(store);
    configs.push(("thalweg.metrics.listen", "127.0.0.1:0"));
    let mut cluster = Cluster::start_with(name, 1, 1, &configs);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let described = Admin::new(client.clone())
        .describe_cluster()
        .await
        .expect("the broker should respond");

    create_tiered_topic(&client, BTreeMap::from([(0, vec![1])]), &[]).await;
    produce_range(&client, 0..1_500).await;
    wait_until("a segment is deleted locally", async || {
        offset_for_timestamp(&client, EARLIEST_LOCAL_TIMESTAMP).await > 0
    })
    .await;

    cluster.stop(1).await;
    (cluster, described.cluster_id)
}

async fn start_node(cluster: &mut Cluster) -> Admin {
    cluster.start_node(1);
    Admin::new(connect_client(cluster).await)
}

/// Removes all objects from the store, and returns their paths and contents.
fn remove_objects(store: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut objects = Vec::new();
    for path in list_objects(store) {
        let contents = std::fs::read(&path).expect("the object should be readable");
        std::fs::remove_file(&path).expect("the object should be removed");
        objects.push((path, contents));
    }
    objects
}

fn restore_objects(objects: &[(PathBuf, Vec<u8>)]) {
    for (path, contents) in objects {
        // The node must never see a partial object.
        let partial = path.with_added_extension("partial");
        std::fs::write(&partial, contents).expect("the object should be written");
        std::fs::rename(&partial, path).expect("the object should be renamed");
    }
}

async fn await_healthy(admin: &Admin) {
    wait_until("the cluster is healthy", async || {
        let health = admin_tools::check_health(admin).await;
        health.is_ok_and(|health| health.problems.is_empty())
    })
    .await;
}

#[tokio::test]
async fn failing_store_is_reported_until_it_works_again() {
    let store = TempDir::new("tiers-health-store");
    let (mut cluster, cluster_id) =
        stopped_node_with_tiered_records("tiered-health-store", &store).await;

    // A file in place of the check's directory fails the check.
    let blocker = store.join(format!(
        "{}{cluster_id}-1",
        remote_storage::CHECK_DIR_PREFIX
    ));
    if blocker.exists() {
        std::fs::remove_dir_all(&blocker).unwrap();
    }
    std::fs::write(&blocker, "").unwrap();
    let admin = start_node(&mut cluster).await;

    let problem = await_problem(&admin, "t-0", "fails its object store check").await;
    assert_eq!(problem.severity, HealthSeverity::Degraded);

    std::fs::remove_file(&blocker).unwrap();
    await_healthy(&admin).await;
}

#[tokio::test]
async fn missing_remote_segment_is_reported_until_it_is_restored() {
    let store = TempDir::new("tiers-health-read");
    let (mut cluster, _) = stopped_node_with_tiered_records("tiered-health-read", &store).await;
    let objects = remove_objects(&store);

    let admin = start_node(&mut cluster).await;
    let consumer = consume_values(admin.client(), "t", 1_500);
    let operator = async {
        let problem = await_problem(&admin, "t-0", "cannot read a remote segment").await;
        assert_eq!(problem.severity, HealthSeverity::Outage);
        restore_objects(&objects);
    };
    tokio::join!(consumer, operator);

    assert_eq!(
        admin_tools::check_health(&admin,).await.unwrap().problems,
        []
    );
}

/// The store may be the wrong one, so the leader must not give up the records.
#[tokio::test]
async fn empty_leader_waits_for_its_missing_segments() {
    let store = TempDir::new("tiers-health-empty");
    let (mut cluster, _) = stopped_node_with_tiered_records("tiered-health-empty", &store).await;
    let objects = remove_objects(&store);
    cluster.remove_partition_dir(1, "t-0");

    let admin = start_node(&mut cluster).await;
    wait_until("the leader has failed to find its segment", async || {
        let metrics = cluster.scrape_all_metrics().await;
        metrics.contains("thalweg_remote_task_errors_total")
            && !metrics.contains("thalweg_remote_task_errors_total 0")
    })
    .await;
    await_problem(&admin, "t-0", "is finding out where the remote log ends").await;

    restore_objects(&objects);
    await_healthy(&admin).await;
    assert_eq!(consume_values(admin.client(), "t", 1).await[0], 0);
}

/// Regression test, found by the simulator: the partition stayed blocked for good.
#[tokio::test]
async fn empty_leader_resumes_after_segments_that_were_deleted_from_the_store() {
    let store = TempDir::new("tiers-health-deleted");
    let (mut cluster, _) = stopped_node_with_tiered_records("tiered-health-deleted", &store).await;
    let objects = remove_objects(&store);
    cluster.remove_partition_dir(1, "t-0");

    // The object of a later segment, which the metadata has forgotten.
    let mut paths = objects.iter().map(|(path, _)| path);
    let segment = paths.find(|path| path.extension().is_some_and(|extension| extension == "log"));
    let later = segment
        .unwrap()
        .with_file_name("00000000000000005000-4L6g3nShT-eMCtK--X86sw.log");
    std::fs::write(later, "").unwrap();

    let admin = start_node(&mut cluster).await;
    produce_range(admin.client(), 2_000..2_001).await;

    assert_eq!(consume_values(admin.client(), "t", 1).await, [2_000]);
    assert!(offset_for_timestamp(admin.client(), EARLIEST_LOCAL_TIMESTAMP).await > 0);
    await_healthy(&admin).await;
}

/// Regression test, found by the simulator: the documented override did not work for a partly deleted segment.
#[tokio::test]
async fn empty_leader_gives_up_an_incomplete_segment_when_its_remote_log_is_deleted() {
    let store = TempDir::new("tiers-health-partial");
    let (mut cluster, _) = stopped_node_with_tiered_records("tiered-health-partial", &store).await;
    let mut objects = remove_objects(&store);
    objects.retain(|(path, _)| path.extension().is_some_and(|extension| extension == "log"));
    restore_objects(&objects);
    cluster.remove_partition_dir(1, "t-0");

    let admin = start_node(&mut cluster).await;
    await_problem(&admin, "t-0", "is finding out where the remote log ends").await;

    let changes = [
        ("remote.storage.enable", "false"),
        ("remote.log.delete.on.disable", "true"),
    ];
    let changes = changes.map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
    let topic = ConfigResource::Topic("t".to_owned());
    admin.alter_configs(&topic, &changes.into()).await.unwrap();

    produce_range(admin.client(), 2_000..2_001).await;
    assert_eq!(consume_values(admin.client(), "t", 1).await, [2_000]);
}

#[tokio::test]
async fn missing_remote_log_metadata_is_reported() {
    let store = TempDir::new("tiers-health-gap");
    let (mut cluster, _) = stopped_node_with_tiered_records("tiered-health-gap", &store).await;
    for partition in 0..3 {
        cluster.remove_partition_dir(1, &format!("__remote_log_metadata-{partition}"));
    }

    let admin = start_node(&mut cluster).await;

    await_problem(
        &admin,
        "t-0",
        "lacks the remote log metadata of some records",
    )
    .await;
}

/// Regression test, found by the simulator: the health check did not ask for the restart that the broker needed.
#[tokio::test]
async fn broker_that_has_read_lost_remote_log_metadata_is_reported_until_it_restarts() {
    let store = TempDir::new("tiers-health-outdated");
    let mut configs = tiered_storage_configs(&store);
    configs.retain(|(name, _)| !name.ends_with("num.partitions"));
    configs.push(("rlmm.config.remote.log.metadata.topic.num.partitions", "1"));
    let mut cluster = Cluster::start_with("tiered-health-outdated", 2, 1, &configs);
    cluster.wait_ready().await;
    let admin = Admin::new(connect_client(&cluster).await);

    let keeps_local_segments = [("local.retention.bytes", "-2")];
    create_tiered_topic(
        admin.client(),
        BTreeMap::from([(0, vec![1])]),
        &keeps_local_segments,
    )
    .await;
    produce_range(admin.client(), 0..1_500).await;
    let is_uploaded =
        async || offset_for_timestamp(admin.client(), LATEST_TIERED_TIMESTAMP).await > 0;
    wait_until("a segment is uploaded", is_uploaded).await;

    let metadata = remote_log::METADATA_TOPIC.to_owned();
    let refused = admin
        .reassign(&[(metadata.clone(), 0, Some(vec![2]))])
        .await;
    assert!(refused.unwrap().is_empty());
    wait_until("only broker 2 has the metadata", async || {
        let topic = admin.describe_topic(&metadata).await;
        topic.is_ok_and(|topic| topic.partitions[0].replicas == [2])
    })
    .await;

    cluster.stop(2).await;
    // Before this, an election would report success because it is not needed.
    wait_until("the metadata has no leader", async || {
        let topic = admin.describe_topic(&metadata).await;
        topic.is_ok_and(|topic| topic.partitions[0].leader == -1)
    })
    .await;

    cluster.replace_disk(2);
    cluster.start_node(2);
    cluster.wait_ready().await;
    wait_until("the empty replica is elected", async || {
        let failures = admin
            .elect_leaders(Some(&[(metadata.clone(), 0)]), true)
            .await;
        failures.is_ok_and(|failures| failures.is_empty())
    })
    .await;

    let problem = await_problem(&admin, "t-0", "has outdated remote log metadata").await;
    assert!(problem.fix.contains("restart the brokers"), "{problem:?}");

    cluster.stop(1).await;
    cluster.start_node(1);
    await_healthy(&admin).await;
    wait_until("the segment is uploaded again", is_uploaded).await;
}
