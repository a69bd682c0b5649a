mod randomized;

use super::{
    FollowerIdentity, IsrProposal, LeaderAndIsr, LeaderCompactionState, Replica, StreamedProgress,
};
use types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset, Timestamp};

const LAG_MAX_MS: i64 = 30_000;

/// Returns a state in which node 1 leads three replicas, with the given ISR.
fn leader_and_isr(partition_epoch: i32, isr: &[i32]) -> LeaderAndIsr {
    LeaderAndIsr {
        leader: NodeId(1),
        leader_epoch: LeaderEpoch(4),
        partition_epoch,
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        isr: isr.iter().copied().map(NodeId).collect(),
        min_isr_cap: 3,
    }
}

/// Returns the only replica of a partition. It is the leader in epoch 3.
fn sole_replica(fsync: bool) -> Replica {
    let mut replica = Replica::new(NodeId(1), fsync, Offset(10), Offset(0));
    let only = vec![NodeId(1)];
    let (leader_epoch, partition_epoch) = (LeaderEpoch(3), 1);
    let decision = LeaderAndIsr {
        leader: NodeId(1),
        leader_epoch,
        partition_epoch,
        replicas: only.clone(),
        isr: only,
        min_isr_cap: 1,
    };
    assert!(replica.apply_leader_and_isr(MonotonicTime(0), &decision));
    assert_eq!(
        replica.high_watermark(),
        Offset(10),
        "everything found on disk should be committed"
    );
    replica
}

fn leader_replica(isr: &[i32]) -> Replica {
    let mut replica = Replica::new(NodeId(1), true, Offset(10), Offset(7));
    replica.reconfigure(true, 2);
    assert!(replica.apply_leader_and_isr(MonotonicTime(0), &leader_and_isr(1, isr)));
    replica
}

fn at_ms(ms: i64) -> MonotonicTime {
    MonotonicTime(0).plus_millis(ms)
}

fn follower(node: i32) -> FollowerIdentity {
    FollowerIdentity {
        node: NodeId(node),
        broker_epoch: BrokerEpoch(50),
    }
}

fn streamed(acknowledged_end: i64, sent_end: i64, caught_up_at: MonotonicTime) -> StreamedProgress {
    StreamedProgress {
        follower: follower(2),
        acknowledged_end: Offset(acknowledged_end),
        sent_end: Offset(sent_end),
        caught_up_at,
        alive_at: caught_up_at,
    }
}

#[test]
fn follower_that_acknowledges_a_round_trip_behind_stays_in_the_isr() {
    let mut replica = leader_replica(&[1, 2]);

    replica.on_follower_fetch(at_ms(0), follower(2), Offset(10));

    // The follower is always three appends behind.
    for step in 3..100 {
        let now = at_ms(step * LAG_MAX_MS / 50);
        replica.on_appended(Offset(13 + step));

        let sent_at = at_ms((step - 3) * LAG_MAX_MS / 50);
        replica.on_streamed(std::iter::once(streamed(10 + step, 13 + step, sent_at)));
        assert_eq!(
            replica.propose_isr(now, LAG_MAX_MS, |_| true),
            None,
            "step {step}"
        );
    }
}

#[test]
fn only_durable_records_are_visible_with_fsync() {
    let mut replica = sole_replica(true);
    assert!(!replica.on_appended(Offset(20)));
    assert_eq!(replica.high_watermark(), Offset(10));
    assert!(replica.on_durable(Offset(15)));
    assert!(replica.on_durable(Offset(99)));
    assert_eq!(replica.high_watermark(), Offset(20));
}

#[test]
fn records_are_visible_before_sync_with_page_cache_durability() {
    let mut replica = sole_replica(false);
    assert!(replica.on_appended(Offset(20)));
    assert_eq!(replica.high_watermark(), Offset(20));
    assert!(!replica.on_durable(Offset(20)));
}

#[test]
fn high_watermark_never_decreases_on_durability_change() {
    let mut replica = sole_replica(false);
    replica.on_appended(Offset(20));
    assert!(!replica.has_unsynced_records());
    assert!(!replica.reconfigure(true, 1) && replica.has_unsynced_records());
    assert!(!replica.on_appended(Offset(30)));
    assert_eq!(
        replica.high_watermark(),
        Offset(20),
        "visible records should stay visible"
    );
    assert!(!replica.on_durable(Offset(15)));
    assert!(replica.on_durable(Offset(25)));
    assert!(replica.reconfigure(false, 1));
    assert_eq!(replica.high_watermark(), Offset(30));
}

#[test]
fn request_with_older_or_newer_leader_epoch_is_rejected() {
    let mut replica = leader_replica(&[1, 2, 3]);
    let code = |replica: &Replica, epoch| {
        replica
            .check_leader_epoch(LeaderEpoch(epoch))
            .map_err(|error| error.code)
    };
    assert_eq!(replica.leader_and_epoch(), (NodeId(1), LeaderEpoch(4)));
    assert_eq!(code(&replica, 3), Err(ErrorCode::FencedLeaderEpoch));
    assert_eq!(code(&replica, 5), Err(ErrorCode::UnknownLeaderEpoch));
    assert_eq!((code(&replica, 4), code(&replica, -1)), (Ok(()), Ok(())));
    assert!(
        !replica.apply_leader_and_isr(
            at_ms(1),
            &LeaderAndIsr {
                leader: NodeId(2),
                ..leader_and_isr(0, &[2])
            }
        ),
        "a stale state should be ignored"
    );
    let moved = LeaderAndIsr {
        leader: NodeId::NONE,
        leader_epoch: LeaderEpoch(5),
        ..leader_and_isr(2, &[1])
    };
    assert!(replica.apply_leader_and_isr(at_ms(1), &moved));
    assert_eq!(code(&replica, -1), Err(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn min_isr_is_capped_at_replication_factor() {
    let mut replica = sole_replica(true);
    replica.reconfigure(true, 3);
    assert_eq!(replica.check_min_isr(), Ok(()));
    let replica = leader_replica(&[1]);
    assert_eq!(
        replica.check_min_isr().map_err(|error| error.code),
        Err(ErrorCode::NotEnoughReplicas)
    );
}

#[test]
fn record_is_committed_when_whole_isr_has_it_on_disk() {
    let mut replica = leader_replica(&[1, 2, 3]);
    assert_eq!(
        replica.high_watermark(),
        Offset(7),
        "the followers' progress is not known yet"
    );
    assert!(!replica.on_appended(Offset(20)));
    assert!(!replica.on_follower_fetch(at_ms(1), follower(2), Offset(20)));
    assert!(replica.on_follower_fetch(at_ms(1), follower(3), Offset(12)));
    assert_eq!(
        replica.high_watermark(),
        Offset(10),
        "the high watermark should not exceed the leader's durable end"
    );
    assert!(replica.on_durable(Offset(20)));
    assert_eq!(replica.high_watermark(), Offset(12));
}

#[test]
fn high_watermark_does_not_advance_under_min_isr() {
    let mut replica = leader_replica(&[1]);
    replica.on_appended(Offset(20));
    assert!(!replica.on_durable(Offset(20)));
    assert_eq!(replica.high_watermark(), Offset(7));
}

#[test]
fn leader_has_at_most_one_isr_proposal_pending() {
    let mut replica = leader_replica(&[1, 2]);
    replica.on_appended(Offset(20));
    replica.on_durable(Offset(20));
    assert_eq!(replica.propose_isr(at_ms(1), LAG_MAX_MS, |_| true), None);
    assert!(!replica.on_follower_fetch(at_ms(2), follower(3), Offset(9)));
    assert_eq!(
        replica.propose_isr(at_ms(2), LAG_MAX_MS, |_| true),
        None,
        "the follower lacks records from before this leader's epoch"
    );
    replica.on_follower_fetch(at_ms(3), follower(2), Offset(15));
    replica.on_follower_fetch(at_ms(3), follower(3), Offset(15));
    let proposal = IsrProposal {
        followers: vec![follower(2), follower(3)],
        leader_epoch: LeaderEpoch(4),
        partition_epoch: 1,
    };
    assert_eq!(
        replica.propose_isr(at_ms(3), LAG_MAX_MS, |_| true),
        Some(proposal)
    );
    assert_eq!(
        replica.propose_isr(at_ms(3), LAG_MAX_MS, |_| true),
        None,
        "a proposal is already pending"
    );
    replica.on_follower_fetch(at_ms(4), follower(2), Offset(20));
    assert_eq!(
        replica.high_watermark(),
        Offset(15),
        "r08: node 3 may already be in the ISR"
    );
    assert!(
        !replica.on_proposal_rejected(0),
        "the rejection of an earlier proposal should be ignored"
    );
    assert!(replica.on_proposal_rejected(1));
    assert_eq!(replica.high_watermark(), Offset(20));
    assert!(replica.apply_leader_and_isr(at_ms(5), &leader_and_isr(2, &[1, 2, 3])));
    assert!(
        !replica.apply_leader_and_isr(at_ms(5), &leader_and_isr(2, &[1])),
        "a partition epoch that was already applied should be ignored"
    );
    replica.on_follower_fetch(at_ms(40_000), follower(2), Offset(20));
    let proposal = replica
        .propose_isr(at_ms(40_000), LAG_MAX_MS, |_| true)
        .expect("node 3 should be removed after half a minute without a fetch");
    assert_eq!(proposal.followers, [follower(2)]);
}

/// Records removed by DeleteRecords would reappear if a replica that still has them became the leader. Such a follower
/// therefore cannot join the ISR, and holds back the low watermark if it is already a member.
#[test]
fn follower_must_apply_delete_records_before_joining_isr() {
    let mut replica = leader_replica(&[1, 2]);
    for node in [2, 3] {
        replica.on_follower_fetch(at_ms(1), follower(node), Offset(20));
    }
    replica.on_log_start(Offset(5));
    assert_eq!(replica.low_watermark(Offset(5)), Some(Offset(0)));
    assert!(
        replica.on_follower_log_start(NodeId(2), Offset(5))
            && !replica.on_follower_log_start(NodeId(2), Offset(5))
    );
    assert_eq!(
        replica.low_watermark(Offset(5)),
        Some(Offset(5)),
        "node 3 is not in sync"
    );
    assert!(
        !replica.can_join_isr(NodeId(3))
            && replica
                .propose_isr(at_ms(1), LAG_MAX_MS, |_| true)
                .is_none()
    );
    replica.on_follower_log_start(NodeId(3), Offset(5));
    assert!(
        replica.can_join_isr(NodeId(3))
            && replica
                .propose_isr(at_ms(1), LAG_MAX_MS, |_| true)
                .is_some()
    );
    assert_eq!(replica.low_watermark(Offset(6)), Some(Offset(5)));
    replica.on_follower_log_start(NodeId(2), Offset(6));
    assert_eq!(
        replica.low_watermark(Offset(6)),
        Some(Offset(5)),
        "node 3 may already be in the ISR"
    );
}

#[test]
fn follower_high_watermark_is_capped_at_its_log_end() {
    let mut replica = Replica::new(NodeId(2), true, Offset(10), Offset(3));
    replica.apply_leader_and_isr(at_ms(0), &leader_and_isr(1, &[1, 2]));
    assert!(replica.on_fetch_response(Offset(5)) && replica.on_fetch_response(Offset(12)));
    assert_eq!(replica.high_watermark(), Offset(10));
    replica.on_appended(Offset(12));
    assert_eq!(
        replica.fetch_offset(),
        Offset(10),
        "the fetch offset should cover only what is on disk"
    );
    replica.on_durable(Offset(12));
    assert_eq!(replica.fetch_offset(), Offset(12));
    assert_eq!(
        replica.propose_isr(at_ms(99_999), LAG_MAX_MS, |_| true),
        None
    );
    replica.on_truncated(Offset(11));
    assert_eq!(
        (replica.fetch_offset(), replica.high_watermark()),
        (Offset(11), Offset(10))
    );
}

/// A consumer may read from a follower only if that follower is in sync and has reached the offset (KIP-392).
#[test]
fn read_replica_must_be_in_sync_and_have_reached_the_offset() {
    let mut replica = leader_replica(&[1, 2]);
    assert_eq!(
        replica.read_replicas(Offset(0)).count(),
        0,
        "a follower that has not fetched may be dead, or lack the partition"
    );

    for node in [2, 3] {
        replica.on_follower_fetch(at_ms(1), follower(node), Offset(9));
    }
    assert_eq!(
        replica.read_replicas(Offset(9)).collect::<Vec<_>>(),
        [NodeId(2)]
    );
    assert_eq!(replica.read_replicas(Offset(10)).count(), 0);
    assert_eq!(replica.max_follower_lag(), 1);
    replica.on_follower_log_start(NodeId(2), Offset(5));
    assert_eq!(
        [4, 5].map(|offset| replica.read_replicas(Offset(offset)).count()),
        [0, 1],
        "a follower should not serve an offset that it has deleted"
    );
}

#[test]
fn follower_fetches_ahead_of_its_synced_offset_only_while_catching_up() {
    let mut replica = Replica::new(NodeId(2), true, Offset(10), Offset(10));
    assert!(replica.apply_leader_and_isr(at_ms(0), &leader_and_isr(1, &[1, 3])));
    replica.on_appended(Offset(20));
    replica.on_fetch_response(Offset(50));
    assert_eq!(replica.fetch_offset(), Offset(20));
    let mut elsewhere = replica.clone();
    assert!(elsewhere.apply_leader_and_isr(
        at_ms(0),
        &LeaderAndIsr {
            leader: NodeId(3),
            leader_epoch: LeaderEpoch(5),
            ..leader_and_isr(2, &[3])
        }
    ));
    assert_eq!(
        elsewhere.fetch_offset(),
        Offset(10),
        "another leader may have a lower high watermark"
    );
    replica.on_appended(Offset(50));
    assert_eq!(
        replica.fetch_offset(),
        Offset(10),
        "fetching from 50 would admit the follower to the ISR before its records are on disk"
    );
    replica.on_durable(Offset(50));
    assert_eq!(replica.fetch_offset(), Offset(50));
}

#[test]
fn follower_is_fully_caught_up_only_if_in_sync_and_all_records_committed() {
    let mut replica = leader_replica(&[1, 2]);
    replica.on_follower_fetch(at_ms(0), follower(3), Offset(10));
    assert!(
        !replica.is_fully_caught_up(NodeId(2)),
        "node 2 has not fetched yet"
    );
    replica.on_follower_fetch(at_ms(0), follower(2), Offset(10));
    assert!(
        replica.is_fully_caught_up(NodeId(2)) && !replica.is_fully_caught_up(NodeId(3)),
        "node 3 has not joined the ISR yet"
    );
    replica.on_appended(Offset(11));
    replica.on_follower_fetch(at_ms(0), follower(2), Offset(11));
    assert!(
        !replica.is_fully_caught_up(NodeId(2)),
        "node 2 has not learned yet that the record is committed"
    );
    replica.on_durable(Offset(11));
    assert!(replica.is_fully_caught_up(NodeId(2)));
}

/// Regression test for a bug found with real processes. While the ISR was below its minimum size, nothing new was
/// committed, so a dead follower looked caught up forever. Every ISR proposal included it and was rejected, which
/// stalled the partition until that node came back.
#[test]
fn dead_caught_up_follower_does_not_block_isr_expansion() {
    let mut replica = leader_replica(&[1]);
    replica.on_follower_fetch(at_ms(1), follower(2), Offset(10));
    replica.on_follower_fetch(at_ms(1), follower(3), Offset(10));
    let proposed_isr = |replica: &Replica, now, fenced| {
        let proposal = replica
            .clone()
            .propose_isr(at_ms(now), LAG_MAX_MS, |follower| {
                follower.node != NodeId(fenced)
            });
        proposal.map(|proposal| proposal.followers)
    };
    assert_eq!(proposed_isr(&replica, 2, 3), Some(vec![follower(2)]));
    replica.on_follower_fetch(at_ms(LAG_MAX_MS), follower(2), Offset(10));
    assert_eq!(
        proposed_isr(&replica, LAG_MAX_MS + 1, -1),
        Some(vec![follower(2)]),
        "node 3 has stopped fetching and should not be proposed"
    );
}

#[test]
fn paused_follower_leaves_the_isr_immediately_and_stays_out_until_it_resumes() {
    let mut replica = leader_replica(&[1, 2, 3]);
    let proposed = |replica: &mut Replica| {
        replica
            .propose_isr(at_ms(2), LAG_MAX_MS, |_| true)
            .map(|isr| isr.followers)
    };
    for node in [2, 3] {
        replica.on_follower_fetch(at_ms(1), follower(node), Offset(10));
    }
    replica.on_follower_paused(follower(3));
    assert_eq!(proposed(&mut replica), Some(vec![follower(2)]));
    replica.apply_leader_and_isr(at_ms(2), &leader_and_isr(2, &[1, 2]));
    assert_eq!(
        proposed(&mut replica),
        None,
        "having all committed records should not readmit a paused follower"
    );
    replica.on_follower_fetch(at_ms(2), follower(3), Offset(10));
    assert_eq!(proposed(&mut replica), Some(vec![follower(2), follower(3)]));
}

/// Returns the followers of the ISR that `replica` proposes at `ms`, or `None` if it proposes no change.
fn proposed_followers(replica: &mut Replica, ms: i64) -> Option<Vec<FollowerIdentity>> {
    replica
        .propose_isr(at_ms(ms), LAG_MAX_MS, |_| true)
        .map(|proposal| proposal.followers)
}

#[test]
fn waiting_follower_stays_in_the_isr_only_if_it_has_all_records() {
    let mut replica = leader_replica(&[1, 2, 3]);
    replica.on_follower_fetch(at_ms(0), follower(2), Offset(10));
    replica.on_follower_fetch(at_ms(0), follower(3), Offset(9));
    [2, 3]
        .into_iter()
        .for_each(|node| replica.on_follower_waiting(NodeId(node), at_ms(50_000)));
    assert_eq!(
        proposed_followers(&mut replica, 60_000),
        Some(vec![follower(2)])
    );
}

/// Returns a leader that commits alone, with 20 records. Follower 3 had all of the first 10 at time 0.
fn lone_leader_with_slow_follower() -> Replica {
    let mut replica = leader_replica(&[1]);
    replica.reconfigure(true, 1);
    replica.on_follower_fetch(at_ms(0), follower(3), Offset(10));

    replica.on_appended(Offset(20));
    replica.on_durable(Offset(20));
    replica
}

#[test]
fn lone_leader_waits_for_a_slow_follower_so_that_it_can_rejoin() {
    for is_slow in [true, false] {
        let mut replica = lone_leader_with_slow_follower();
        replica.await_slow_followers(at_ms(1), LAG_MAX_MS, |_| is_slow);

        replica.on_appended(Offset(30));
        replica.on_durable(Offset(30));
        replica.on_follower_fetch(at_ms(3_000), follower(3), Offset(20));

        assert_eq!(replica.can_join_isr(NodeId(3)), is_slow);
    }
}

#[test]
fn lone_leader_stops_waiting_for_a_slow_follower_after_the_maximum_lag() {
    let mut replica = lone_leader_with_slow_follower();
    replica.await_slow_followers(at_ms(1), LAG_MAX_MS, |_| true);
    replica.on_appended(Offset(30));
    replica.on_durable(Offset(30));
    assert_eq!(replica.high_watermark(), Offset(20));

    replica.await_slow_followers(at_ms(LAG_MAX_MS), LAG_MAX_MS, |_| true);

    assert_eq!(replica.high_watermark(), Offset(30));
}

#[test]
fn sole_replica_keeps_committing_while_it_is_reassigned() {
    for (min_isr_cap, high_watermark) in [(1, Offset(20)), (3, Offset(10))] {
        let mut replica = sole_replica(false);
        replica.reconfigure(false, 2);
        let moving = LeaderAndIsr {
            min_isr_cap,
            ..leader_and_isr(2, &[1])
        };
        assert!(replica.apply_leader_and_isr(at_ms(0), &moving));

        replica.on_appended(Offset(20));
        assert_eq!(replica.check_min_isr().is_ok(), min_isr_cap == 1);
        assert_eq!(replica.high_watermark(), high_watermark);
    }
}

/// Regression test: the follower kept rejoining at the high watermark that it held back.
#[test]
fn lagging_follower_does_not_rejoin_while_it_keeps_requesting_the_same_records() {
    let mut replica = leader_replica(&[1]);
    replica.on_appended(Offset(20));
    replica.on_durable(Offset(20));

    let now = at_ms(LAG_MAX_MS + 1);
    for _ in 0..2 {
        replica.on_follower_fetch(now, follower(2), Offset(10));
        replica.on_records_sent(NodeId(2));
    }
    assert_eq!(replica.propose_isr(now, LAG_MAX_MS, |_| true), None);

    let mut with_corrupt_log = replica.clone();
    with_corrupt_log.on_corrupt_records_sent(NodeId(2));
    replica.on_follower_fetch(now, follower(2), Offset(15));

    for mut replica in [replica, with_corrupt_log] {
        let proposal = replica.propose_isr(now, LAG_MAX_MS, |_| true).unwrap();
        assert_eq!(proposal.followers, [follower(2)]);
    }
}

/// Regression test: the high watermark stayed below a log start offset that came from tiered storage.
#[test]
fn high_watermark_follows_the_log_start_offset() {
    let mut replica = leader_replica(&[1, 2]);
    assert_eq!(replica.high_watermark(), Offset(7));

    replica.on_log_start_advanced(Offset(9));
    assert_eq!(replica.high_watermark(), Offset(9));
}

#[test]
fn streamed_records_count_once_the_same_process_has_acknowledged_them() {
    let mut replica = leader_replica(&[1, 2]);
    assert!(!replica.may_stream(follower(2), Offset(8)));

    replica.on_follower_fetch(at_ms(1), follower(2), Offset(8));
    assert!(replica.may_stream(follower(2), Offset(8)));
    assert!(!replica.may_stream(follower(2), Offset(7)));

    let earlier_process = FollowerIdentity {
        broker_epoch: BrokerEpoch(49),
        ..follower(2)
    };
    for (follower, acknowledged_end) in [(follower(2), 9), (earlier_process, 10)] {
        let progress = StreamedProgress {
            follower,
            ..streamed(acknowledged_end, 10, at_ms(2))
        };
        replica.on_streamed(std::iter::once(progress));
        replica.on_durable(Offset(10));

        assert_eq!(replica.high_watermark(), Offset(9));
    }
}

#[test]
fn log_is_fully_replicated_once_the_whole_isr_has_fetched_from_its_end() {
    let mut replica = leader_replica(&[1, 2, 3]);
    replica.on_follower_fetch(at_ms(1), follower(2), Offset(10));
    assert!(!replica.is_fully_replicated());

    replica.on_follower_fetch(at_ms(1), follower(3), Offset(10));
    assert!(replica.is_fully_replicated());

    replica.on_appended(Offset(11));
    assert!(!replica.is_fully_replicated());
}

#[test]
fn one_proposal_replaces_a_lagging_follower_with_one_that_has_caught_up() {
    let mut replica = leader_replica(&[1, 2]);
    replica.on_follower_fetch(at_ms(LAG_MAX_MS), follower(3), Offset(10));

    let proposed = proposed_followers(&mut replica, LAG_MAX_MS + 1);

    assert_eq!(proposed, Some(vec![follower(3)]));
}

#[test]
fn follower_that_may_have_missed_tombstones_must_start_over() {
    for (removal_offset, is_log_empty, may_continue) in
        [(10, false, true), (11, false, false), (11, true, true)]
    {
        let mut replica = Replica::new(NodeId(2), true, Offset(10), Offset(10));
        replica.apply_leader_and_isr(at_ms(0), &leader_and_isr(1, &[1, 3]));
        let report = Some(LeaderCompactionState {
            removal_offset: Offset(removal_offset),
            wall_time: Timestamp(0),
        });

        assert_eq!(
            replica.on_leader_compaction_state(at_ms(1), report, Offset(20), is_log_empty),
            may_continue,
            "removal offset {removal_offset}, empty: {is_log_empty}"
        );
    }
}

/// The follower may have lost records in the restart, so what it had before proves nothing.
#[test]
fn delayed_fetch_from_before_a_restart_commits_nothing() {
    let mut replica = leader_replica(&[1, 2]);
    let restarted = FollowerIdentity {
        broker_epoch: BrokerEpoch(51),
        ..follower(2)
    };
    replica.on_follower_fetch(at_ms(1), restarted, Offset(8));

    assert!(!replica.on_follower_fetch(at_ms(2), follower(2), Offset(10)));
    assert_eq!(replica.high_watermark(), Offset(8));
    assert!(replica.on_follower_fetch(at_ms(3), restarted, Offset(10)));
}
