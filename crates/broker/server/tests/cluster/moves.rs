//! Reassignment planning while a reassignment is in progress.

use super::nodes::{Cluster, until};
use client::{Admin, NewTopic};
use std::collections::BTreeMap;

/// Regression test: plans counted both old and new replicas, so a second `drain` increased the replication factor.
#[tokio::test]
async fn planning_uses_target_replicas_of_ongoing_reassignment() {
    let mut cluster = Cluster::start_with("plan", 3, 1, &[]);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::client(&cluster).await);
    let assignments = BTreeMap::from([(0, vec![2, 1])]);
    let topic = NewTopic { name: "t".to_owned(), assignments, ..NewTopic::default() };
    admin.create_topic(&topic, false).await.expect("the topic is made");
    // The reassignment cannot complete while its new replica is down.
    cluster.stop(3).await;
    let refused = admin.reassign(&[("t".to_owned(), 0, Some(vec![3, 1]))]).await;
    assert!(refused.expect("the controller answers").is_empty());
    let has_begun = async || admin.describe_topic("t").await.is_ok_and(|t| t.partitions[0].replicas.len() == 3);
    until("the move has begun", has_begun).await;
    let (spots, _) = admin.places().await.expect("a node answers");
    assert_eq!(spots.iter().find(|spot| spot.topic == "t").expect("it is there").replicas, [3, 1]);
}
