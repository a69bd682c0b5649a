//! A node serves clients but hears no news: what it still believes must not reach them as fact.

use super::nodes::{Cluster, until};
use super::tapped::{Lost, Tapped, run_tapped};
use crate::produce;
use client::{Acks, Admin, Client, ClientOptions, CommittedOffset, Lane, NewTopic, Producer, ProducerOptions, ToSend};
use protocol::ApiKey;
use protocol::messages::assign_replicas_to_dirs_response::AssignReplicasToDirsResponse;
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::offset_fetch_request::OffsetFetchRequest;
use protocol::wire::{Encode, Writer};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::ErrorCode;

const OFFSETS: &str = "__consumer_offsets";

/// Three brokers, of which node 1 is the only controller and node 3 is tapped.
async fn begin(name: &str, configs: &[(&'static str, &'static str)]) -> (Cluster, Admin, Arc<Tapped>) {
    let configs = [configs, &[("broker.session.timeout.ms", "3600000")]].concat();
    let mut cluster = Cluster::start_with(name, 3, 1, &configs);
    cluster.wait_ready().await;
    cluster.stop(3).await;
    let lane = run_tapped(&mut cluster, 3);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::client(&cluster).await);
    (cluster, admin, lane)
}

async fn make(admin: &Admin, name: &str, replicas: &[i32]) {
    let assignments = BTreeMap::from([(0, replicas.to_vec())]);
    let topic = NewTopic { name: name.to_owned(), assignments, ..NewTopic::default() };
    admin.create_topic(&topic, false).await.expect("the topic is made");
}

async fn commit(admin: &Admin, offset: i64) {
    let committed = CommittedOffset { offset, leader_epoch: -1, metadata: String::new() };
    let offsets = BTreeMap::from([(("t".into(), 0), committed)]);
    admin.commit_group_offsets("g", &offsets).await.expect("it is committed");
}

/// The offset that a node tells for the group, or its error code.
async fn committed_at(client: &Client, node: i32, require_stable: bool) -> Result<i64, i16> {
    let request = OffsetFetchRequest { group_id: "g".into(), topics: None, require_stable, ..Default::default() };
    let channel = client.channel(Lane::COMMON, node).await.expect("a connection");
    let frame = channel.send(&request, 7).await.expect("an answer");
    let response = frame.decode().expect("an OffsetFetch response");
    response.topics.first().map(|topic| topic.partitions[0].committed_offset).ok_or(response.error_code)
}

#[tokio::test]
async fn r05_a_deposed_coordinator_tells_no_stable_offset() {
    depose_node_3("deposed", &[3, 1, 2], &[1, 2]).await;
}

/// Node 2 says that it does not lead, which is also what a follower of node 3 would say.
#[tokio::test]
async fn r05_a_node_that_has_lost_its_replica_confirms_no_coordinator() {
    depose_node_3("moved-away", &[3, 2], &[1]).await;
}

/// Moves the offsets from the replicas `before` to those `after`, while node 3 hears nothing of it.
async fn depose_node_3(name: &str, before: &[i32], after: &[i32]) {
    let (_cluster, admin, lane) = begin(name, &[]).await;
    make(&admin, "t", &[1]).await;
    make(&admin, OFFSETS, before).await;
    commit(&admin, 5).await;
    assert_eq!(committed_at(admin.client(), 3, true).await, Ok(5));

    lane.lose(Lost::All);
    // A new replica cannot copy from node 3, which does not know of it. So node 3 leaves first.
    for replicas in [&before[1..], after] {
        let refused = admin.reassign(&[(OFFSETS.to_owned(), 0, Some(replicas.to_vec()))]).await.expect("an answer");
        assert!(refused.is_empty(), "{refused:?}");
    }
    until("node 1 coordinates", async || committed_at(admin.client(), 1, true).await == Ok(5)).await;
    commit(&admin, 9).await;
    assert_eq!(committed_at(admin.client(), 1, true).await, Ok(9));
    // The negative control: a plain read is answered from what node 3 believes.
    assert_eq!(committed_at(admin.client(), 3, false).await, Ok(5));
    assert_eq!(committed_at(admin.client(), 3, true).await, Err(ErrorCode::NotCoordinator.code()));
}

#[tokio::test]
async fn stable_offsets_are_told_when_a_follower_has_died() {
    let (mut cluster, admin, _) = begin("stable", &[]).await;
    make(&admin, "t", &[1]).await;
    make(&admin, OFFSETS, &[1, 2, 3]).await;
    commit(&admin, 5).await;
    cluster.kill(2).await;
    assert_eq!(committed_at(admin.client(), 1, true).await, Ok(5));
}

/// The error code and the low watermark that node 1 answers without waiting for its followers.
async fn delete_before(client: &Client, offset: i64) -> (i16, i64) {
    let partitions = vec![DeleteRecordsPartition { offset, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: "t".into(), partitions, ..Default::default() }];
    let channel = client.channel(Lane::COMMON, 1).await.expect("a connection");
    let request = DeleteRecordsRequest { topics, timeout_ms: 0, ..Default::default() };
    let frame = channel.send(&request, 2).await.expect("an answer");
    let response = frame.decode().expect("a DeleteRecords response");
    let answer = &response.topics[0].partitions[0];
    (answer.error_code, answer.low_watermark)
}

/// The second answer used to name the leader's own log start, though the next leader would show those records again.
#[tokio::test]
async fn i11_the_low_watermark_is_the_lowest_log_start_in_the_isr() {
    let (_cluster, admin, lane) = begin("low-watermark", &[("replica.lag.time.max.ms", "3600000")]).await;
    make(&admin, "t", &[1, 3]).await;
    let producer = Producer::new(admin.client().clone(), ProducerOptions::default()).await.expect("a producer");
    produce(&producer, "t", 0..9).await;
    assert_eq!(admin.delete_records("t", 0, 2).await.expect("both replicas delete"), 2);
    lane.lose(Lost::All);
    assert_eq!(delete_before(admin.client(), 7).await, (ErrorCode::RequestTimedOut.code(), -1));
    assert_eq!(delete_before(admin.client(), 1).await, (0, 2));
    lane.lose(Lost::Nothing);
    until("node 3 has deleted them too", async || delete_before(admin.client(), 1).await == (0, 7)).await;
}

/// The leader has forgotten the epochs of its deleted records, so it cannot say where such a log diverged. The
/// follower used to keep its own records up to the leader's log start, whether it ended there or was cut there.
#[tokio::test]
async fn i5_a_follower_keeps_no_uncommitted_records_below_the_leaders_log_start() {
    let (mut cluster, admin, lane) = begin("diverged-below", &[("min.insync.replicas", "1")]).await;
    let producer = Producer::new(admin.client().clone(), ProducerOptions::default()).await.expect("a producer");
    let hasty = ProducerOptions { acks: Acks::Leader, idempotent: false, ..ProducerOptions::default() };
    let hasty = Producer::new(admin.client().clone(), hasty).await.expect("a producer");
    let topics = [("ends-there", 2), ("ends-later", 3)];
    for (topic, _) in topics {
        make(&admin, topic, &[2, 3]).await;
        produce(&producer, topic, 0..1).await;
    }
    lane.lose(Lost::All);
    for (topic, uncommitted) in topics {
        for value in 100..100 + uncommitted {
            let written = || cluster.log_bytes(2, &format!("{topic}-0"));
            let before = written();
            produce(&hasty, topic, value..value + 1).await;
            until("the record has left the leader's buffer", async || written() > before).await;
        }
    }
    cluster.kill(2).await;
    lane.lose(Lost::Nothing);
    for (topic, _) in topics {
        // Only an active segment of 1 MiB or more is removed with its records.
        let value = vec![0; 600_000];
        for _ in 1..3 {
            let record = ToSend { partition: Some(0), value: Some(&value), ..ToSend::default() };
            producer.send(topic, &record).await.expect("it is taken").wait().await.expect("it is confirmed");
        }
        assert_eq!(admin.delete_records(topic, 0, 3).await.expect("node 3 deletes them"), 3);
        until("their segment is removed", async || cluster.log_bytes(3, &format!("{topic}-0")) == 0).await;
        produce(&producer, topic, 3..6).await;
    }
    cluster.run(2);
    for (topic, _) in topics {
        cluster.wait_in_sync(topic, 2).await;
        let bytes = |node| cluster.log_bytes(node, &format!("{topic}-0"));
        assert_eq!(bytes(2), bytes(3), "{topic}");
    }
    cluster.kill(3).await;
    for (topic, _) in topics {
        assert_eq!(crate::consume(admin.client(), topic, 3).await, [3, 4, 5]);
    }
}

/// The quorum's lane has the TLS and SASL settings of the controllers' listener. Where the brokers' listener had
/// others, every broker seemed dead, and each Metadata answer waited a second for the controller to say so.
#[tokio::test]
async fn signs_of_life_are_not_asked_for_with_the_settings_of_the_controllers() {
    let (cluster, _, lane) = begin("signs", &[]).await;
    let brokers: Vec<String> = cluster.bootstrap().split(',').map(str::to_owned).collect();
    let client = Client::connect(&brokers[2], ClientOptions::default()).await.expect("node 3 answers");
    until("it lists all brokers", async || client.refresh_all().await.is_ok_and(|all| all.brokers.len() == 3)).await;
    let asked = lane.asked();
    assert!(!asked.is_empty() && brokers.iter().all(|broker| !asked.contains(broker)), "{asked:?}");
}

/// A heartbeat that waited for a frozen controller used to cost a healthy broker its session with the next one.
#[tokio::test]
async fn a_request_to_a_frozen_controller_goes_to_its_successor() {
    let mut cluster = Cluster::start_with("frozen", 4, 3, &[]);
    cluster.wait_ready().await;
    cluster.stop(4).await;
    let lane = run_tapped(&mut cluster, 4);
    cluster.wait_ready().await;
    let address = cluster.bootstrap().rsplit(',').next().expect("four addresses").to_owned();
    let client = Client::connect(&address, ClientOptions::default()).await.expect("node 4 answers");
    let active = Admin::new(client.clone()).describe_quorum().await.expect("an answer").leader_id;
    let mut unanswered = lane.catch_next(ApiKey::Envelope);
    let topic = CreatableTopic { name: "t".into(), num_partitions: 1, replication_factor: 1, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, ..Default::default() };
    let channel = client.any_channel().await.expect("a connection");
    let asked = channel.start(&request, 7, crate::PATIENCE).await.expect("it is sent");
    let _never_answered = unanswered.recv().await;
    cluster.kill(active).await;
    let frame = asked.response().await.expect("an answer");
    assert_eq!(frame.decode().expect("a CreateTopics response").topics[0].error_code, 0);
}

/// The broker used to give up, and its replicas on a new disk were never let into the ISR.
#[tokio::test]
async fn r47_log_dirs_are_told_again_after_a_controller_could_not_write_them_down() {
    let mut cluster = Cluster::start_with("told-again", 3, 1, &[]);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::client(&cluster).await);
    make(&admin, "t", &[2, 3]).await;
    cluster.stop(3).await;
    cluster.replace_disk(3);
    // Without its controller node 3 tells nothing before the trap is set.
    cluster.stop(1).await;
    let lane = run_tapped(&mut cluster, 3);
    let mut caught = lane.catch_next(ApiKey::AssignReplicasToDirs);
    cluster.run(1);
    let refusal =
        AssignReplicasToDirsResponse { error_code: ErrorCode::KafkaStorageError.code(), ..Default::default() };
    let mut writer = Writer::default();
    refusal.encode(&mut writer, 0).expect("it fits its version");
    // The replica has two things to tell at most: that it is lost, and where it is now.
    for is_last in [false, false, true] {
        let answered = tokio::time::timeout(crate::PATIENCE, caught.recv()).await.expect("it is told again");
        if !is_last {
            caught = lane.catch_next(ApiKey::AssignReplicasToDirs);
        }
        answered.expect("a request")(Ok(writer.buf.clone().into()));
    }
    cluster.wait_in_sync("t", 2).await;
}

#[tokio::test]
async fn r44_a_follower_shows_consumers_nothing_beyond_its_high_watermark() {
    let (cluster, admin, lane) = begin("follower-reads", &[("replica.lag.time.max.ms", "3600000")]).await;
    make(&admin, "t", &[1, 2, 3]).await;
    let options = ProducerOptions { acks: Acks::Leader, ..ProducerOptions::default() };
    let producer = Producer::new(admin.client().clone(), options).await.expect("a producer");
    let follower = admin.client().channel(Lane::COMMON, 2).await.expect("a connection");
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..FetchPartition::default() }];
    let topics = vec![FetchTopic { topic: "t".into(), partitions, ..FetchTopic::default() }];
    let fetch = FetchRequest { replica_id: -1, session_epoch: -1, topics, ..FetchRequest::default() };
    let shown = async || {
        let frame = follower.send(&fetch, 11).await.expect("an answer");
        let response = frame.decode().expect("a Fetch response");
        let data = &response.responses[0].partitions[0];
        (data.error_code, data.records.len() as u64)
    };
    // Node 3 stays in the ISR and copies nothing, so nothing is committed.
    lane.lose(Lost::All);
    produce(&producer, "t", 0..1).await;
    until("node 2 has the record", async || cluster.log_bytes(2, "t-0") > 0).await;
    assert_eq!(shown().await, (0, 0));
    lane.lose(Lost::Nothing);
    until("node 2 shows it", async || shown().await == (0, cluster.log_bytes(2, "t-0"))).await;
}
