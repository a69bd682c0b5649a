//! Backups of a cluster that encrypts its remote objects.

use super::{COMPACTED, Configs, TestCluster, assert_fails};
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
