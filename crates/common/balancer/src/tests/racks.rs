//! Tests of clusters in which only some brokers have a rack.

use super::{add_topic, apply, cluster_with_racks, counts, ring, summary};
use crate::{Reason, plan_balance, plan_drain};

#[test]
fn broker_without_a_rack_is_not_a_third_rack() {
    let mut cluster = cluster_with_racks("abab-");
    add_topic(&mut cluster, "t", 0, &ring(20, 4));

    let plan = plan_balance(&cluster);
    assert!(
        plan.iter().all(|one| one.reason != Reason::Racks),
        "{plan:?}"
    );
    assert_eq!(counts(&apply(&cluster, &plan), "t", 3), [12; 5]);
}

#[test]
fn first_brokers_that_get_a_rack_attract_no_replicas() {
    for racks in ["a-----", "ab----"] {
        let mut cluster = cluster_with_racks(racks);
        add_topic(&mut cluster, "t", 0, &ring(12, 6));
        assert_eq!(plan_balance(&cluster), [], "{racks}");
    }
}

#[test]
fn replica_that_is_alone_in_its_rack_does_not_move_to_an_unknown_one() {
    let mut cluster = cluster_with_racks("ab-");
    add_topic(&mut cluster, "t", 0, &[vec![1, 2], vec![2, 1], vec![1, 2]]);
    assert_eq!(plan_balance(&cluster), []);

    let mut cluster = cluster_with_racks("ab-a");
    add_topic(&mut cluster, "t", 0, &[vec![1, 2]]);
    assert_eq!(
        summary(&plan_drain(&cluster, 1).unwrap()),
        [(vec![4, 2], Reason::Drain)]
    );
}
