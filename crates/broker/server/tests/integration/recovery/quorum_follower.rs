//! Tests of a metadata quorum voter that follows a fake leader controlled by the test, including tests in which the
//! voter crashes.

use super::{CLUSTER_ID, ManualClock, directory_id, test_environment};
use config::{NodeConfig, Properties};
use network::{
    ExitWatchGuard, PeerAddress, PeerError, PeerExitCallback, PeerRequest, PeerTransport,
    ResponseCallback,
};
use partition_log::FaultyMemDisk;
use protocol::ApiKey;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use protocol::messages::controller_registration_response::ControllerRegistrationResponse;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response as fetched;
use protocol::messages::no_op_record::NoOpRecord;
use protocol::messages::vote_request::VoteRequest;
use protocol::messages::vote_response as voted;
use protocol::metadata_record::MetadataRecord;
use protocol::wire::{Decode, Encode, Reader, Records, Writer};
use raft_runtime::{BootstrapSnapshot, format_log_dirs};
use record::{BatchBuilder, BatchOptions, Batches, NewRecord};
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use thalweg_server::{NodeEnvironment, PeerConnections, SteppedNode};
use types::{LeaderEpoch, Offset, Timestamp};

const LEADER_ID: i32 = 2;

/// A fake metadata quorum leader whose log the test controls. It acts as the leader of the newest epoch in that log.
#[derive(Debug, Default)]
struct ScriptedLeader {
    log: Mutex<Vec<u8>>,
    high_watermark: AtomicI64,
    /// The epoch and offset of each fetch received.
    fetches: Mutex<Vec<(i32, i64)>>,
    /// For each heartbeat received, whether the broker asked to shut down.
    heartbeat_shutdown_flags: Mutex<Vec<bool>>,
}

fn build_batch(epoch: i32, from: i64, to: i64) -> Vec<u8> {
    let (base_offset, leader_epoch) = (Offset(from), LeaderEpoch(epoch));
    let mut batch = BatchBuilder::new(BatchOptions {
        base_offset,
        leader_epoch,
        ..BatchOptions::default()
    });
    let value = MetadataRecord::from(NoOpRecord::default())
        .encode_frame(0)
        .expect("the record should encode");
    for _ in from..to {
        batch.append(&NewRecord {
            value: Some(&value),
            ..NewRecord::default()
        });
    }
    batch.build()
}

impl ScriptedLeader {
    /// Replaces the log with batches given as (epoch, start offset, end offset).
    fn replace_log(&self, batches: &[(i32, i64, i64)], high_watermark: i64) {
        *self.log.lock().expect("the lock should not be poisoned") = batches
            .iter()
            .flat_map(|(epoch, from, to)| build_batch(*epoch, *from, *to))
            .collect();
        self.high_watermark.store(high_watermark, Ordering::Relaxed);
    }

    fn fetch_response(&self, request: &FetchRequest<'_>) -> fetched::FetchResponse<'static> {
        let log = self
            .log
            .lock()
            .expect("the lock should not be poisoned")
            .clone();
        let fetch = &request.topics[0].partitions[0];
        let (epoch, offset) = (fetch.last_fetched_epoch, fetch.fetch_offset);
        self.fetches
            .lock()
            .expect("the lock should not be poisoned")
            .push((epoch, offset));
        let batches: Vec<_> = Batches::new(&log)
            .map(|batch| batch.expect("the batch should decode"))
            .collect();
        let newest = batches.last().expect("the log should not be empty").header;
        let shared = batches
            .iter()
            .rfind(|batch| batch.header.leader_epoch.0 <= epoch)
            .map(|batch| batch.header);
        let shared = shared.map_or((0, 0), |header| {
            (header.leader_epoch.0, header.next_offset().0)
        });
        let is_known = fetch.current_leader_epoch == newest.leader_epoch.0;
        let diverges = is_known && offset > 0 && (shared.0 != epoch || shared.1 < offset);
        let mut partition = fetched::PartitionData {
            high_watermark: self.high_watermark.load(Ordering::Relaxed),
            ..Default::default()
        };
        (
            partition.current_leader.leader_id,
            partition.current_leader.leader_epoch,
        ) = (LEADER_ID, newest.leader_epoch.0);
        if diverges {
            (
                partition.diverging_epoch.epoch,
                partition.diverging_epoch.end_offset,
            ) = shared;
        } else if is_known {
            let after = batches
                .iter()
                .filter(|batch| batch.header.base_offset.0 >= offset);
            partition.records = Records::Bytes(
                after
                    .flat_map(|batch| batch.bytes().to_vec())
                    .collect::<Vec<_>>()
                    .into(),
            );
        }
        let topic = fetched::FetchableTopicResponse {
            partitions: vec![partition],
            ..Default::default()
        };
        fetched::FetchResponse {
            responses: vec![topic],
            ..Default::default()
        }
    }

    fn vote_response(&self) -> voted::VoteResponse<'static> {
        let log = self.log.lock().expect("the lock should not be poisoned");
        let newest = Batches::new(&log)
            .last()
            .expect("the log should not be empty")
            .expect("the batch should decode")
            .header;
        let (leader_id, leader_epoch) = (LEADER_ID, newest.leader_epoch.0);
        let partition = voted::PartitionData {
            leader_id,
            leader_epoch,
            ..Default::default()
        };
        let topic = voted::TopicData {
            partitions: vec![partition],
            ..Default::default()
        };
        voted::VoteResponse {
            topics: vec![topic],
            ..Default::default()
        }
    }
}

impl PeerTransport for ScriptedLeader {
    fn send(&self, _: &PeerAddress, request: PeerRequest, on_response: ResponseCallback) {
        let (mut reader, mut writer) = (Reader::new(&request.body), Writer::default());
        match request.key {
            ApiKey::Fetch => {
                let fetch = FetchRequest::decode(&mut reader, request.version)
                    .expect("the Fetch request should decode");
                self.fetch_response(&fetch)
                    .encode(&mut writer, request.version)
                    .expect("the response should encode");
            }
            ApiKey::Vote => {
                VoteRequest::decode(&mut reader, request.version)
                    .expect("the Vote request should decode");
                self.vote_response()
                    .encode(&mut writer, request.version)
                    .expect("the response should encode");
            }
            ApiKey::ControllerRegistration => {
                let response = ControllerRegistrationResponse::default();
                response
                    .encode(&mut writer, request.version)
                    .expect("the response should encode");
            }
            ApiKey::BrokerRegistration => {
                let response = BrokerRegistrationResponse {
                    broker_epoch: 3,
                    ..Default::default()
                };
                response
                    .encode(&mut writer, request.version)
                    .expect("the response should encode");
            }
            ApiKey::BrokerHeartbeat => {
                let heartbeat = BrokerHeartbeatRequest::decode(&mut reader, request.version)
                    .expect("the heartbeat should decode");
                self.heartbeat_shutdown_flags
                    .lock()
                    .expect("the lock should not be poisoned")
                    .push(heartbeat.want_shut_down);
                let (is_fenced, should_shut_down) =
                    (heartbeat.want_shut_down, heartbeat.want_shut_down);
                let response = BrokerHeartbeatResponse {
                    is_caught_up: true,
                    is_fenced,
                    should_shut_down,
                    ..Default::default()
                };
                response
                    .encode(&mut writer, request.version)
                    .expect("the response should encode");
            }
            _ => return on_response(Err(PeerError::TimedOut)),
        }
        on_response(Ok(writer.buf.into()));
    }

    fn watch_for_exit(&self, _: &PeerAddress, _: PeerExitCallback) -> ExitWatchGuard {
        Box::new(())
    }
}

/// Voters that grant every vote and do nothing else.
#[derive(Debug)]
struct AlwaysGrantingVoters;

impl PeerTransport for AlwaysGrantingVoters {
    fn send(&self, _: &PeerAddress, request: PeerRequest, on_response: ResponseCallback) {
        if request.key != ApiKey::Vote {
            return on_response(Err(PeerError::TimedOut));
        }
        let vote = VoteRequest::decode(&mut Reader::new(&request.body), request.version)
            .expect("the Vote request should decode");
        let leader_epoch = vote.topics[0].partitions[0].replica_epoch;
        let partition = voted::PartitionData {
            leader_id: -1,
            leader_epoch,
            vote_granted: true,
            ..Default::default()
        };
        let topic = voted::TopicData {
            partitions: vec![partition],
            ..Default::default()
        };
        let mut writer = Writer::default();
        let response = voted::VoteResponse {
            topics: vec![topic],
            ..Default::default()
        };
        response
            .encode(&mut writer, request.version)
            .expect("the response should encode");
        on_response(Ok(writer.buf.into()));
    }

    fn watch_for_exit(&self, _: &PeerAddress, _: PeerExitCallback) -> ExitWatchGuard {
        Box::new(())
    }
}

fn start_follower(
    disk: &FaultyMemDisk,
    leader: &Arc<impl PeerTransport + 'static>,
    clock: &Arc<ManualClock>,
) -> SteppedNode {
    let mut properties = Properties::default();
    for (name, value) in [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        (
            "controller.quorum.voters",
            "1@127.0.0.1:9093,2@127.0.0.1:9103,3@127.0.0.1:9113",
        ),
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093",
        ),
        ("controller.listener.names", "CONTROLLER"),
        ("log.dirs", "/d1"),
        ("log.flush.offset.checkpoint.interval.ms", "1000"),
    ] {
        properties.set(name, value);
    }
    let connections =
        PeerConnections::from_single_transport(&(Arc::clone(leader) as Arc<dyn PeerTransport>));
    let environment = NodeEnvironment {
        peer_connections: Some(connections),
        ..test_environment(Arc::new(disk.clone()), clock)
    };
    let config = NodeConfig::from_properties(&properties)
        .expect("the configuration should be valid")
        .config;
    SteppedNode::start(config, &environment).expect("the node should start")
}

/// Runs the quorum and syncs its log until the node fetches at `offset`. Returns that fetch's last fetched epoch.
fn run_until_fetch_at(
    node: &mut SteppedNode,
    leader: &ScriptedLeader,
    clock: &ManualClock,
    offset: i64,
) -> i32 {
    for _ in 0..2_000 {
        let fetch = leader
            .fetches
            .lock()
            .expect("the lock should not be poisoned")
            .last()
            .copied();
        if let Some((epoch, _)) = fetch.filter(|(_, at)| *at == offset) {
            return epoch;
        }
        clock.advance(10);
        node.step_quorum();
        while node.begin_commit(0) {
            node.sync_commit(0);
            node.finish_commit(0);
        }
    }
    panic!(
        "the node did not reach offset {offset}: {:?}",
        leader
            .fetches
            .lock()
            .expect("the lock should not be poisoned")
            .last()
    );
}

/// Returns a disk with a formatted log directory for node 1.
fn formatted_disk() -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(1);
    let snapshot = BootstrapSnapshot {
        log_dir: Path::new("/d1"),
        timestamp: Timestamp(1_790_000_000_000),
        records: &[raft_runtime::feature_level("metadata.version", 33)],
        voters: None,
    };
    let log_dirs = [(snapshot.log_dir, directory_id(0))];
    format_log_dirs(&disk, CLUSTER_ID, 1, &log_dirs, Some(snapshot))
        .expect("formatting should succeed");
    disk
}

/// A broker must stop sending heartbeats once it has been fenced for shutdown, because an Apache Kafka controller would
/// unfence it again. The broker would then stay unfenced after its process had exited, until its session expired.
#[tokio::test]
async fn broker_stops_heartbeating_once_allowed_to_shut_down() {
    let (disk, leader, clock) = (
        formatted_disk(),
        Arc::new(ScriptedLeader::default()),
        Arc::new(ManualClock::default()),
    );
    leader.replace_log(&[(1, 0, 9)], 9);
    let mut node = start_follower(&disk, &leader, &clock);
    run_until_fetch_at(&mut node, &leader, &clock, 9);
    let live = |node: &mut SteppedNode, is_over: &dyn Fn(&SteppedNode) -> bool| {
        let steps = (0..500).take_while(|_| {
            clock.advance(10);
            node.run_housekeeping();
            !is_over(node)
        });
        steps.count()
    };
    assert!(
        live(&mut node, &SteppedNode::is_ready) < 500,
        "the node should become ready"
    );
    node.begin_controlled_shutdown();
    assert!(
        live(&mut node, &SteppedNode::can_stop) < 500,
        "the controller should allow the shutdown"
    );
    let heartbeat_count = leader
        .heartbeat_shutdown_flags
        .lock()
        .expect("the lock should not be poisoned")
        .len();
    live(&mut node, &|_| false);
    let heartbeats = leader
        .heartbeat_shutdown_flags
        .lock()
        .expect("the lock should not be poisoned");
    assert_eq!(
        heartbeats[heartbeat_count..],
        [false; 0],
        "another heartbeat could unfence the broker"
    );
    assert_eq!(heartbeats.last(), Some(&true));
}

/// A voter must remember the leader epochs of the records that it fetched after a truncation. If it forgot those
/// epochs, the leader would tell it to truncate the records. Or, if it became the leader, it would make the other
/// voters truncate them.
#[tokio::test]
async fn voter_remembers_leader_epochs_of_records_fetched_after_truncation() {
    let disk = formatted_disk();
    let (leader, clock) = (
        Arc::new(ScriptedLeader::default()),
        Arc::new(ManualClock::default()),
    );
    leader.replace_log(&[(1, 0, 4), (1, 4, 9)], 4);
    let mut node = start_follower(&disk, &leader, &clock);
    assert_eq!(run_until_fetch_at(&mut node, &leader, &clock, 9), 1);
    // Let housekeeping write a checkpoint that marks the whole log as flushed.
    clock.advance(5_000);
    node.run_housekeeping();
    leader.replace_log(&[(1, 0, 4), (3, 4, 12)], 12);
    assert_eq!(run_until_fetch_at(&mut node, &leader, &clock, 12), 3);
    drop(node);
    let disk = disk.crash();
    leader
        .fetches
        .lock()
        .expect("the lock should not be poisoned")
        .clear();
    let mut node = start_follower(&disk, &leader, &clock);
    assert_eq!(
        run_until_fetch_at(&mut node, &leader, &clock, 12),
        3,
        "the last record should have epoch 3"
    );
}

/// A leader must write its pending metadata records to the log before it resigns. If it wrote them afterward, it would
/// treat them as records fetched from another leader and apply them twice.
#[tokio::test]
async fn quorum_leader_writes_pending_records_before_resigning() {
    let clock = Arc::new(ManualClock::default());
    let mut node = start_follower(&formatted_disk(), &Arc::new(AlwaysGrantingVoters), &clock);
    let is_elected = (0..2_000).any(|_| {
        clock.advance(10);
        node.step_quorum();
        node.quorum_status().leader.0 == 1
    });
    assert!(is_elected);
    let before = node.quorum_status().log_end;
    // Housekeeping sends the broker's registration. The registration record is not written to the log yet, because only
    // the quorum thread writes records.
    node.run_housekeeping();
    assert_eq!(node.quorum_status().log_end, before);
    node.resign_quorum_leadership();
    assert!(node.quorum_status().log_end > before);
    assert_eq!(node.failure_reason(), None);
}
