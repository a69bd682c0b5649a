//! Reassignment planning while a reassignment is in progress.

use super::nodes::{Cluster, wait_until};
use client::{Admin, NewTopic};
use std::collections::BTreeMap;

/// Regression test: plans counted both old and new replicas, so a second `drain` increased the replication factor.
#[tokio::test]
async fn planning_uses_target_replicas_of_ongoing_reassignment() {
    let mut cluster = Cluster::start_with("plan", 3, 1, &[]);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    let assignments = BTreeMap::from([(0, vec![2, 1])]);
    let topic = NewTopic {
        name: "t".to_owned(),
        assignments,
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    // The reassignment cannot complete while its new replica is down.
    cluster.stop(3).await;
    let errors = admin
        .reassign(&[("t".to_owned(), 0, Some(vec![3, 1]))])
        .await;
    assert!(errors.expect("the controller should respond").is_empty());
    let has_started = async || {
        admin
            .describe_topic("t")
            .await
            .is_ok_and(|t| t.partitions[0].replicas.len() == 3)
    };
    wait_until("the reassignment has started", has_started).await;
    let replica_assignments = admin_tools::plan::replica_assignments(&admin)
        .await
        .expect("the replica assignments should be listed");
    assert_eq!(
        replica_assignments
            .iter()
            .find(|assignment| assignment.topic == "t")
            .expect("the topic should be listed")
            .replicas,
        [3, 1]
    );
}
