mod three_logs;

use super::{Decision, Follower, IsrProposal, Replica};
use types::{BrokerEpoch, ErrorCode, LeaderEpoch, Monotonic, NodeId, Offset};

const LAG_MAX_MS: i64 = 30_000;

/// Returns a state in which node 1 leads three replicas, with the given ISR.
fn decision(partition_epoch: i32, isr: &[i32]) -> Decision {
    Decision {
        leader: NodeId(1),
        leader_epoch: LeaderEpoch(4),
        partition_epoch,
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        isr: isr.iter().copied().map(NodeId).collect(),
    }
}

/// Returns a sole replica that leads in epoch 3.
fn alone(fsync: bool) -> Replica {
    let mut replica = Replica::new(NodeId(1), fsync, Offset(10), Offset(0));
    let only = vec![NodeId(1)];
    let (leader_epoch, partition_epoch) = (LeaderEpoch(3), 1);
    let decision = Decision { leader: NodeId(1), leader_epoch, partition_epoch, replicas: only.clone(), isr: only };
    assert!(replica.follow(Monotonic(0), &decision));
    assert_eq!(replica.high_watermark(), Offset(10), "all that was found on disk is committed");
    replica
}

fn leader(isr: &[i32]) -> Replica {
    let mut replica = Replica::new(NodeId(1), true, Offset(10), Offset(7));
    replica.reconfigure(true, 2);
    assert!(replica.follow(Monotonic(0), &decision(1, isr)));
    replica
}

fn at(ms: i64) -> Monotonic {
    Monotonic(0).plus_millis(ms)
}

fn follower(node: i32) -> Follower {
    Follower { node: NodeId(node), broker_epoch: BrokerEpoch(50) }
}

#[test]
fn only_durable_records_are_visible_with_fsync() {
    let mut replica = alone(true);
    assert!(!replica.on_appended(Offset(20)));
    assert_eq!(replica.high_watermark(), Offset(10));
    assert!(replica.on_durable(Offset(15)));
    assert!(replica.on_durable(Offset(99)));
    assert_eq!(replica.high_watermark(), Offset(20));
}

#[test]
fn pagecache_records_are_visible_before_sync() {
    let mut replica = alone(false);
    assert!(replica.on_appended(Offset(20)));
    assert_eq!(replica.high_watermark(), Offset(20));
    assert!(!replica.on_durable(Offset(20)));
}

#[test]
fn high_watermark_never_decreases_on_durability_change() {
    let mut replica = alone(false);
    replica.on_appended(Offset(20));
    assert!(!replica.awaits_sync());
    assert!(!replica.reconfigure(true, 1) && replica.awaits_sync());
    assert!(!replica.on_appended(Offset(30)));
    assert_eq!(replica.high_watermark(), Offset(20), "it was shown, so it stays shown");
    assert!(!replica.on_durable(Offset(15)));
    assert!(replica.on_durable(Offset(25)));
    assert!(replica.reconfigure(false, 1));
    assert_eq!(replica.high_watermark(), Offset(30));
}

#[test]
fn leader_epoch_is_validated() {
    let mut replica = leader(&[1, 2, 3]);
    let code = |replica: &Replica, epoch| replica.check(LeaderEpoch(epoch)).map_err(|refusal| refusal.code);
    assert_eq!(code(&replica, 3), Err(ErrorCode::FencedLeaderEpoch));
    assert_eq!(code(&replica, 5), Err(ErrorCode::UnknownLeaderEpoch));
    assert_eq!((code(&replica, 4), code(&replica, -1)), (Ok(()), Ok(())));
    assert!(!replica.follow(at(1), &Decision { leader: NodeId(2), ..decision(0, &[2]) }), "an old one is no news");
    let moved = Decision { leader: NodeId::NONE, leader_epoch: LeaderEpoch(5), ..decision(2, &[1]) };
    assert!(replica.follow(at(1), &moved));
    assert_eq!(code(&replica, -1), Err(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn min_isr_is_capped_at_replication_factor() {
    let mut replica = alone(true);
    replica.reconfigure(true, 3);
    assert_eq!(replica.check_in_sync(), Ok(()));
    let replica = leader(&[1]);
    assert_eq!(replica.check_in_sync().map_err(|refusal| refusal.code), Err(ErrorCode::NotEnoughReplicas));
}

#[test]
fn record_is_committed_when_whole_isr_has_it_on_disk() {
    let mut replica = leader(&[1, 2, 3]);
    assert_eq!(replica.high_watermark(), Offset(7), "what the followers have is not known yet");
    assert!(!replica.on_appended(Offset(20)));
    assert!(!replica.on_fetched(at(1), follower(2), Offset(20)));
    assert!(replica.on_fetched(at(1), follower(3), Offset(12)));
    assert_eq!(replica.high_watermark(), Offset(10), "the leader's own disk has no more");
    assert!(replica.on_durable(Offset(20)));
    assert_eq!(replica.high_watermark(), Offset(12));
}

#[test]
fn high_watermark_does_not_advance_under_min_isr() {
    let mut replica = leader(&[1]);
    replica.on_appended(Offset(20));
    assert!(!replica.on_durable(Offset(20)));
    assert_eq!(replica.high_watermark(), Offset(7));
}

#[test]
fn isr_shrinks_and_expands_one_proposal_at_a_time() {
    let mut replica = leader(&[1, 2]);
    replica.on_appended(Offset(20));
    replica.on_durable(Offset(20));
    assert_eq!(replica.wish(at(1), LAG_MAX_MS, |_| true), None);
    assert!(!replica.on_fetched(at(2), follower(3), Offset(9)));
    assert_eq!(replica.wish(at(2), LAG_MAX_MS, |_| true), None, "it lacks records from before this leader's epoch");
    replica.on_fetched(at(3), follower(2), Offset(15));
    replica.on_fetched(at(3), follower(3), Offset(15));
    let wish =
        IsrProposal { followers: vec![follower(2), follower(3)], leader_epoch: LeaderEpoch(4), partition_epoch: 1 };
    assert_eq!(replica.wish(at(3), LAG_MAX_MS, |_| true), Some(wish));
    assert_eq!(replica.wish(at(3), LAG_MAX_MS, |_| true), None, "it is under way");
    replica.on_fetched(at(4), follower(2), Offset(20));
    assert_eq!(replica.high_watermark(), Offset(15), "r08: node 3 may be in sync by now");
    assert!(!replica.on_refused(0), "that was an earlier wish");
    assert!(replica.on_refused(1));
    assert_eq!(replica.high_watermark(), Offset(20));
    assert!(replica.follow(at(5), &decision(2, &[1, 2, 3])));
    assert!(!replica.follow(at(5), &decision(2, &[1])), "it is known already");
    replica.on_fetched(at(40_000), follower(2), Offset(20));
    let wish = replica.wish(at(40_000), LAG_MAX_MS, |_| true).expect("node 3 has not asked for half a minute");
    assert_eq!(wish.followers, [follower(2)]);
}

/// Records removed by DeleteRecords would reappear if a replica that still has them became the leader.
#[test]
fn log_start_offset_gates_low_watermark_and_isr_expansion() {
    let mut replica = leader(&[1, 2]);
    for node in [2, 3] {
        replica.on_fetched(at(1), follower(node), Offset(20));
    }
    replica.on_log_start(Offset(5));
    assert_eq!(replica.low_watermark(Offset(5)), Some(Offset(0)));
    assert!(replica.on_start_told(NodeId(2), Offset(5)) && !replica.on_start_told(NodeId(2), Offset(5)));
    assert_eq!(replica.low_watermark(Offset(5)), Some(Offset(5)), "node 3 is not in sync");
    assert!(!replica.may_join(NodeId(3)) && replica.wish(at(1), LAG_MAX_MS, |_| true).is_none());
    replica.on_start_told(NodeId(3), Offset(5));
    assert!(replica.may_join(NodeId(3)) && replica.wish(at(1), LAG_MAX_MS, |_| true).is_some());
    assert_eq!(replica.low_watermark(Offset(6)), Some(Offset(5)));
    replica.on_start_told(NodeId(2), Offset(6));
    assert_eq!(replica.low_watermark(Offset(6)), Some(Offset(5)), "node 3 may be in sync by now");
}

#[test]
fn follower_high_watermark_is_capped_at_its_log_end() {
    let mut replica = Replica::new(NodeId(2), true, Offset(10), Offset(3));
    replica.follow(at(0), &decision(1, &[1, 2]));
    assert!(replica.on_answered(Offset(5)) && replica.on_answered(Offset(12)));
    assert_eq!(replica.high_watermark(), Offset(10));
    replica.on_appended(Offset(12));
    assert_eq!(replica.fetch_from(), Offset(10), "the leader may count on what is on disk only");
    replica.on_durable(Offset(12));
    assert_eq!(replica.fetch_from(), Offset(12));
    assert_eq!(replica.wish(at(99_999), LAG_MAX_MS, |_| true), None);
    replica.on_truncated(Offset(11));
    assert_eq!((replica.fetch_from(), replica.high_watermark()), (Offset(11), Offset(10)));
}

/// A consumer may read from a follower only if that follower is in sync and has the record (KIP-392).
#[test]
fn read_replica_must_be_in_sync_and_have_the_record() {
    let mut replica = leader(&[1, 2]);
    for node in [2, 3] {
        replica.on_fetched(at(1), follower(node), Offset(9));
    }
    assert_eq!(replica.readable_from(Offset(8)).collect::<Vec<_>>(), [NodeId(2)]);
    assert_eq!(replica.readable_from(Offset(9)).count(), 0);
    assert_eq!(replica.lag(), 1);
    replica.on_start_told(NodeId(2), Offset(5));
    assert_eq!([4, 5].map(|offset| replica.readable_from(Offset(offset)).count()), [0, 1], "it has deleted more");
}

#[test]
fn follower_fetches_past_durable_end_only_while_catching_up() {
    let mut replica = Replica::new(NodeId(2), true, Offset(10), Offset(10));
    assert!(replica.follow(at(0), &decision(1, &[1, 3])));
    replica.on_appended(Offset(20));
    replica.on_answered(Offset(50));
    assert_eq!(replica.fetch_from(), Offset(20));
    let mut elsewhere = replica.clone();
    assert!(
        elsewhere.follow(at(0), &Decision { leader: NodeId(3), leader_epoch: LeaderEpoch(5), ..decision(2, &[3]) })
    );
    assert_eq!(elsewhere.fetch_from(), Offset(10), "another leader may have a lower high watermark");
    replica.on_appended(Offset(50));
    assert_eq!(replica.fetch_from(), Offset(10), "from 50 it would be admitted to the ISR");
    replica.on_durable(Offset(50));
    assert_eq!(replica.fetch_from(), Offset(50));
}

#[test]
fn follower_is_settled_only_if_in_sync_and_fully_committed() {
    let mut replica = leader(&[1, 2]);
    replica.on_fetched(at(0), follower(3), Offset(10));
    assert!(!replica.is_settled(NodeId(2)), "it has not fetched");
    replica.on_fetched(at(0), follower(2), Offset(10));
    assert!(replica.is_settled(NodeId(2)) && !replica.is_settled(NodeId(3)), "3 has yet to join");
    replica.on_appended(Offset(11));
    replica.on_fetched(at(0), follower(2), Offset(11));
    assert!(!replica.is_settled(NodeId(2)), "it has yet to hear that the record is committed");
    replica.on_durable(Offset(11));
    assert!(replica.is_settled(NodeId(2)));
}

/// Regression test, found with real processes. Under min ISR nothing more was committed, so the dead follower stayed
/// caught up forever and the partition stalled until that node came back.
#[test]
fn dead_caught_up_follower_does_not_block_isr_expansion() {
    let mut replica = leader(&[1]);
    replica.on_fetched(at(1), follower(2), Offset(10));
    replica.on_fetched(at(1), follower(3), Offset(10));
    let asked_for = |replica: &Replica, now, fenced| {
        let wish = replica.clone().wish(at(now), LAG_MAX_MS, |follower| follower.node != NodeId(fenced));
        wish.map(|wish| wish.followers)
    };
    assert_eq!(asked_for(&replica, 2, 3), Some(vec![follower(2)]));
    replica.on_fetched(at(LAG_MAX_MS), follower(2), Offset(10));
    assert_eq!(asked_for(&replica, LAG_MAX_MS + 1, -1), Some(vec![follower(2)]), "node 3 fetches no more");
}
