//! Plans that are made while replicas move.

use super::nodes::{Cluster, until};
use client::{Admin, NewTopic};
use std::collections::BTreeMap;

/// A plan used to count the old and the new replicas, so that a second `drain` raised the replication factor.
#[tokio::test]
async fn a_partition_that_moves_counts_with_the_replicas_that_it_will_have() {
    let mut cluster = Cluster::start_with("plan", 3, 1, &[]);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::client(&cluster).await);
    let assignments = BTreeMap::from([(0, vec![2, 1])]);
    let topic = NewTopic { name: "t".to_owned(), assignments, ..NewTopic::default() };
    admin.create_topic(&topic, false).await.expect("the topic is made");
    // The move lasts, since its new replica cannot copy.
    cluster.stop(3).await;
    let refused = admin.reassign(&[("t".to_owned(), 0, Some(vec![3, 1]))]).await;
    assert!(refused.expect("the controller answers").is_empty());
    let has_begun = async || admin.describe_topic("t").await.is_ok_and(|t| t.partitions[0].replicas.len() == 3);
    until("the move has begun", has_begun).await;
    let (spots, _) = admin.places().await.expect("a node answers");
    assert_eq!(spots.iter().find(|spot| spot.topic == "t").expect("it is there").replicas, [3, 1]);
}
