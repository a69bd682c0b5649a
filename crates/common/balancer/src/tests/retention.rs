//! Tests of partitions whose sizes rise and fall with retention.

use super::{GIB, add_topic, apply, cluster_with_racks, copies};
use crate::{Reason, plan_balance};
use types::SeededRng;

/// Returns the copies that are made while 12 equally loaded partitions each fill and lose ten segments of 1 GiB.
fn copies_over_time(segment_bytes: Option<u64>) -> usize {
    let mut cluster = cluster_with_racks("aaaa");
    let replicas: Vec<Vec<i32>> = (0..12).map(|at| vec![at % 4 + 1]).collect();
    add_topic(&mut cluster, "t", 0, &replicas);
    cluster
        .segment_bytes
        .extend(segment_bytes.map(|bytes| ("t".to_owned(), bytes)));

    let mut rng = SeededRng::new(1);
    let phases = [(); 12].map(|()| rng.below(GIB));
    let mut total = 0;
    for step in 0..200 {
        for (assignment, phase) in cluster.assignments.iter_mut().zip(phases) {
            assignment.size_bytes = GIB / 10 + (phase + step * GIB / 20) % GIB;
        }

        let plan = plan_balance(&cluster);
        total += copies(&plan);
        cluster = apply(&cluster, &plan);
    }
    total
}

#[test]
fn sizes_that_differ_only_by_retention_cause_no_moves() {
    assert_eq!(copies_over_time(Some(GIB)), 0);
    assert!(
        copies_over_time(None) > 20,
        "steady sizes with these differences should cause moves"
    );
}

#[test]
fn sizes_that_differ_by_several_segments_are_evened_out() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(
        &mut cluster,
        "t",
        GIB,
        &[vec![1], vec![1], vec![2], vec![2]],
    );
    cluster.segment_bytes.insert("t".to_owned(), GIB);
    cluster.assignments[0].size_bytes = 5 * GIB;
    cluster.assignments[1].size_bytes = 5 * GIB;

    let reasons: Vec<Reason> = plan_balance(&cluster)
        .iter()
        .map(|one| one.reason)
        .collect();
    assert_eq!(reasons, [Reason::Bytes; 2]);
}
