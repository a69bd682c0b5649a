//! Backups of a cluster that encrypts its remote objects.

use super::{
    COMPACTED, Configs, OWN_PREFIX, SOURCE_PREFIX, TestCluster, assert_fails, assert_warns, objects,
};
use test_util::TempDir;

const PUBLIC: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../storage/remote-log/testdata/test-only-public.pem"
);
const PRIVATE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../storage/remote-log/testdata/test-only-private.pem"
);

fn keys(active: &'static str, all: &'static str) -> Configs {
    let name = |suffix: &str| &*format!("rsm.config.encryption.{suffix}").leak();

    vec![
        (name("enabled"), "true"),
        (name("key.pair.id"), active),
        (name("key.pairs"), all),
        (name(&format!("key.pairs.{active}.public.key.file")), PUBLIC),
        (
            name(&format!("key.pairs.{active}.private.key.file")),
            PRIVATE,
        ),
    ]
    .leak()
}

#[tokio::test]
async fn backups_and_restores_do_not_need_retired_key_pairs() {
    let store = TempDir::new("backups");
    let mut cluster = TestCluster::start(&store, 0, 1, keys("a", "a")).await;
    cluster.create("c", COMPACTED, 0..3).await;
    // The first change keeps the old key pair for one more backup, and the second removes it immediately.
    for (number, active, all) in [(1, "b", "a,b"), (2, "c", "c")] {
        cluster.back_up().await;
        cluster.nodes.stop(1).await;
        cluster
            .nodes
            .remove_configs("rsm.config.encryption.key.pairs.b.");
        cluster.nodes.add_configs(keys(active, all));
        cluster.nodes.start_node(1);
        cluster.back_up().await;
        cluster.nodes.kill(1).await;
        cluster = TestCluster::start(&store, number, 1, keys(active, active)).await;
        cluster.restore(None).await;
        cluster.assert_values("c", 0..3).await;
    }
}

#[tokio::test]
async fn unencrypted_backup_is_restored_only_on_request_and_replaced_by_the_next_one() {
    let store = TempDir::new("backups");
    let mut old = TestCluster::start(&store, 0, 1, &[]).await;
    old.create("c", COMPACTED, 0..3).await;
    old.back_up().await;
    old.nodes.stop(1).await;

    let mut new = TestCluster::start(&store, 1, 1, keys("a", "a")).await;
    assert_fails(new.plan(None, None).await, "--allow-unencrypted");
    new.allows_unencrypted = true;
    new.plan(None, None).await.unwrap();

    old.nodes.add_configs(keys("a", "a"));
    old.nodes.start_node(1);
    old.back_up().await;
    old.nodes.kill(1).await;

    new.allows_unencrypted = false;
    new.restore(None).await;
    new.assert_values("c", 0..3).await;
}

impl TestCluster {
    /// Restarts the node with only the key pair `id`, and takes more backups than are retained.
    async fn back_up_with_key_pair(&mut self, id: &'static str) {
        self.nodes.stop(1).await;
        self.nodes.remove_configs("rsm.config.encryption.");
        self.nodes.add_configs(keys(id, id));
        self.nodes.start_node(1);
        self.nodes.wait_ready().await;

        for _ in 0..4 {
            self.back_up().await;
        }
    }
}

/// Regression test: the first backup without the key pair forgot which earlier one had the lost records.
#[tokio::test]
async fn backups_outlive_a_missing_key_pair() {
    let store = TempDir::new("backups");
    let backup_count = || objects(&store, ".backup").len();
    let mut old = TestCluster::start(&store, 0, 1, keys("a", "a")).await;
    old.create("c", COMPACTED, 0..5).await;
    let good = old.back_up().await.backup_id;

    old.nodes.stop(1).await;
    old.nodes.remove_partition_dir(1, "c-0");
    old.nodes.start_node(1);
    old.nodes.wait_ready().await;
    old.back_up().await;

    old.back_up_with_key_pair("b").await;
    assert_eq!(backup_count(), 2 + 3);

    // The key pair returns, and now the three latest backups cannot be read.
    old.back_up_with_key_pair("a").await;
    assert_eq!(backup_count(), 2 + 3 + 3);

    let configs = [keys("a", "a"), OWN_PREFIX].concat().leak();
    let mut new = TestCluster::start(&store, 1, 1, configs).await;
    let plan = new.plan(Some(SOURCE_PREFIX), None).await.unwrap();
    assert_warns(&plan, "could not read its backups up to number 6");
    new.backup_id = Some(good);
    new.restore(Some(SOURCE_PREFIX)).await;
    new.assert_values("c", 0..5).await;

    // What cannot be read never expires. Once the operator has deleted it, the backups before it do.
    // A lone node accepts the new time when it restarts.
    old.nodes.advance_minutes(8 * 24 * 60);
    old.nodes.stop(1).await;
    old.nodes.start_node(1);
    old.nodes.wait_ready().await;
    old.back_up().await;
    let backups = objects(&store, "source/thalweg-backups/clusters");
    let backups = Vec::from_iter(backups.iter().filter(|path| path.extension().is_some()));
    assert_eq!(backups.len(), 2 + 3 + 3);

    for unreadable in &backups[2..5] {
        std::fs::remove_file(unreadable).unwrap();
    }
    old.back_up().await;
    assert!(!backups[0].exists() && !backups[1].exists());
}
