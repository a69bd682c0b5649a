//! Tests of brokers with several disks, and of urgent plans.

use super::{GIB, add_topic, cluster_with_racks, random_cluster, set_disk, summary};
use crate::{
    Broker, ClusterLoad, DiskUsage, OnlineLogDir, Reason, Schedule, plan_balance, plan_drain,
    plan_urgent,
};
use types::SeededRng;

/// Gives a broker one log directory for each pair of used and total GiB.
fn set_disks(cluster: &mut ClusterLoad, id: i32, disks: &[(u64, u64)]) {
    let dir = |(used, total): &(u64, u64)| OnlineLogDir {
        disk: Some(DiskUsage {
            total_bytes: total * GIB,
            used_bytes: used * GIB,
        }),
        is_cordoned: false,
    };
    let dirs: Vec<OnlineLogDir> = disks.iter().map(dir).collect();

    let broker = cluster.brokers.get_mut(&id).unwrap();
    *broker = Broker::from_log_dirs(broker.rack.clone(), &dirs);
}

#[test]
fn replica_that_fits_on_no_single_disk_is_not_moved() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(&mut cluster, "t", 60 * GIB, &[vec![1], vec![1]]);
    set_disks(&mut cluster, 2, &[(0, 50); 4]);

    assert!(plan_balance(&cluster).is_empty());
    assert!(plan_drain(&cluster, 1).is_err());
}

#[test]
fn cordoned_disk_provides_no_space() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(&mut cluster, "t", 60 * GIB, &[vec![1]]);
    set_disks(&mut cluster, 2, &[(0, 50), (0, 500)]);
    assert!(plan_drain(&cluster, 1).is_ok());

    cluster.brokers.get_mut(&2).unwrap().log_dirs[1].is_cordoned = true;
    assert!(plan_drain(&cluster, 1).is_err());
}

#[test]
fn drain_uses_all_disks_but_each_batch_fits_on_one() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(&mut cluster, "t", 30 * GIB, &vec![vec![1]; 6]);
    set_disks(&mut cluster, 2, &[(0, 100); 3]);

    let mut schedule = Schedule::new(&cluster, plan_drain(&cluster, 1).unwrap());
    let batches = [(); 4].map(|()| schedule.next_batch(10).len());
    assert_eq!(batches, [3, 2, 1, 0]);
}

#[test]
fn full_disk_is_relieved_although_its_broker_has_space_on_another() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(
        &mut cluster,
        "t",
        10 * GIB,
        &[vec![1], vec![1], vec![2], vec![2]],
    );
    set_disks(&mut cluster, 1, &[(10, 100), (88, 100)]);
    set_disk(&mut cluster, 2, 20);
    let broker = cluster.brokers.get_mut(&1).unwrap();
    broker.locate_replica("t", 0, 0);
    broker.locate_replica("t", 1, 1);

    for plan in [plan_urgent(&cluster), plan_balance(&cluster)] {
        let first = &plan[0];
        assert_eq!(
            (first.current.partition, first.reason),
            (1, Reason::DiskSpace)
        );
    }
}

#[test]
fn urgent_plan_relieves_a_cordoned_broker_and_replaces_a_dead_one_but_does_not_balance() {
    let mut cluster = cluster_with_racks("aa");
    add_topic(
        &mut cluster,
        "t",
        10 * GIB,
        &[vec![1], vec![1], vec![1], vec![9]],
    );
    set_disk(&mut cluster, 1, 85);
    let broker = cluster.brokers.get_mut(&1).unwrap();
    broker.is_eligible = false;
    broker.log_dirs[0].is_cordoned = true;

    assert_eq!(
        summary(&plan_urgent(&cluster)),
        [(vec![2], Reason::DeadBroker), (vec![2], Reason::DiskSpace)]
    );
}

/// Executes each plan as the brokers would, by putting a whole batch on the disk with the most free space.
#[test]
fn plans_for_random_disks_fill_none_beyond_the_ceiling() {
    let mut copies = 0;
    for seed in 0..100 {
        let mut rng = SeededRng::new(seed);
        let mut cluster = random_cluster(&mut rng, true);
        let ids: Vec<i32> = cluster.brokers.keys().copied().collect();
        for id in ids {
            let totals = [(); 3].map(|()| 2 + rng.below(30));
            set_disks(
                &mut cluster,
                id,
                &totals.map(|total| (rng.below(total), total)),
            );

            let broker = cluster.brokers.get_mut(&id).unwrap();
            broker.rack = broker.rack.take().filter(|_| rng.below(4) > 0);
            for one in cluster
                .assignments
                .iter()
                .filter(|one| one.replicas.contains(&id))
            {
                let dir = rng.below(3) as usize;
                broker.locate_replica(&one.topic, one.partition, dir);
                let disk = broker.log_dirs[dir].disk.as_mut().unwrap();
                disk.used_bytes += one.size_bytes;
                disk.total_bytes = disk.total_bytes.max(disk.used_bytes);
            }
        }

        let mut schedule = Schedule::new(&cluster, plan_balance(&cluster));
        loop {
            let batch = schedule.next_batch(5);
            if batch.is_empty() {
                break;
            }

            for (id, broker) in &mut cluster.brokers {
                let added = batch
                    .iter()
                    .filter(|one| one.added_replicas().any(|to| to == *id));
                let bytes: u64 = added.map(|one| one.current.size_bytes).sum();
                let disks = broker
                    .log_dirs
                    .iter_mut()
                    .filter_map(|dir| dir.disk.as_mut());
                let disk = disks.max_by_key(|disk| disk.bytes_below_ceiling()).unwrap();
                disk.used_bytes += bytes;
                assert!(bytes == 0 || disk.bytes_below_ceiling() >= 0, "seed {seed}");
                copies += u64::from(bytes > 0);
            }
        }
    }
    assert!(copies > 100, "{copies}");
}
