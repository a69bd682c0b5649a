//! Checks that a node which still serves clients, but receives no updates from other nodes, does not present its stale
//! state as current.

use super::nodes::{Cluster, wait_until};
use super::peer_interception::{FetchDropFilter, InterceptingPeerTransport, start_intercepted};
use crate::cluster::produce;
use client::{
    Acks, Admin, Client, ClientOptions, CommittedOffset, NewTopic, PoolId, Producer,
    ProducerOptions, ProducerRecord,
};
use network::{Channel, ChannelOptions};
use protocol::ApiKey;
use protocol::messages::assign_replicas_to_dirs_request::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use protocol::messages::assign_replicas_to_dirs_response::AssignReplicasToDirsResponse;
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::messages::describe_topic_partitions_request::DescribeTopicPartitionsRequest;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::metadata_request::MetadataRequest;
use protocol::messages::offset_fetch_request::OffsetFetchRequest;
use protocol::wire::{Encode, Writer};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ErrorCode, NodeId, Uuid};

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Starts three brokers, with node 1 as the only controller and node 3's connections intercepted.
async fn start_intercepted_cluster(
    name: &str,
    configs: &[(&'static str, &'static str)],
) -> (Cluster, Admin, Arc<InterceptingPeerTransport>) {
    let configs = [configs, &[("broker.session.timeout.ms", "3600000")]].concat();
    let mut cluster = Cluster::start_with(name, 3, 1, &configs);
    cluster.wait_ready().await;
    cluster.stop(3).await;
    let peers = start_intercepted(&mut cluster, 3);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    (cluster, admin, peers)
}

async fn create_topic(admin: &Admin, name: &str, replicas: &[i32]) {
    let assignments = BTreeMap::from([(0, replicas.to_vec())]);
    let topic = NewTopic {
        name: name.to_owned(),
        assignments,
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
}

async fn commit_offset(admin: &Admin, offset: i64) {
    let committed = CommittedOffset {
        offset,
        leader_epoch: -1,
        metadata: String::new(),
    };
    let offsets = BTreeMap::from([(("t".into(), 0), committed)]);
    admin
        .commit_group_offsets("g", &offsets)
        .await
        .expect("the offsets should be committed");
}

/// Returns the group's committed offset as reported by `node`, or the error code.
async fn committed_offset_on(client: &Client, node: i32, require_stable: bool) -> Result<i64, i16> {
    let request = OffsetFetchRequest {
        group_id: "g".into(),
        topics: None,
        require_stable,
        ..Default::default()
    };
    let channel = client
        .channel(PoolId::SHARED, node)
        .await
        .expect("the connection should open");
    let frame = channel
        .send(&request, 7)
        .await
        .expect("the request should get a response");
    let response = frame
        .decode()
        .expect("the OffsetFetch response should decode");
    response
        .topics
        .first()
        .map(|topic| topic.partitions[0].committed_offset)
        .ok_or(response.error_code)
}

#[tokio::test]
async fn former_coordinator_does_not_serve_stale_offsets_with_require_stable() {
    reassign_unknown_to_node_3("deposed", &[3, 1, 2], &[1, 2]).await;
}

/// Checks that a replaced coordinator does not return stale offsets as stable. The offsets partition moves away from
/// node 3 (its leader) and node 2 (its follower), but node 3 does not learn of the move.
///
/// When node 3 asks, node 2 responds that it is not the leader, exactly as a follower would. Node 3 must not take that
/// response as confirmation that it is still the coordinator.
#[tokio::test]
async fn former_coordinator_does_not_mistake_a_removed_replica_for_its_follower() {
    reassign_unknown_to_node_3("moved-away", &[3, 2], &[1]).await;
}

/// Reassigns the offsets partition from replicas `before` to `after` without node 3 learning of it.
async fn reassign_unknown_to_node_3(name: &str, before: &[i32], after: &[i32]) {
    let (_cluster, admin, peers) = start_intercepted_cluster(name, &[]).await;
    create_topic(&admin, "t", &[1]).await;
    create_topic(&admin, OFFSETS_TOPIC, before).await;
    commit_offset(&admin, 5).await;
    assert_eq!(committed_offset_on(admin.client(), 3, true).await, Ok(5));

    peers.set_drop_filter(FetchDropFilter::All);
    // Remove node 3 in a separate reassignment first. Node 3 never learns of the new replica, so that replica could not
    // fetch from it.
    for replicas in [&before[1..], after] {
        let errors = admin
            .reassign(&[(OFFSETS_TOPIC.to_owned(), 0, Some(replicas.to_vec()))])
            .await
            .expect("the request should get a response");
        assert!(errors.is_empty(), "{errors:?}");
    }
    wait_until("node 1 is the coordinator", async || {
        committed_offset_on(admin.client(), 1, true).await == Ok(5)
    })
    .await;
    commit_offset(&admin, 9).await;
    assert_eq!(committed_offset_on(admin.client(), 1, true).await, Ok(9));
    // For comparison, a read without `require_stable` is served from node 3's stale state.
    assert_eq!(committed_offset_on(admin.client(), 3, false).await, Ok(5));
    assert_eq!(
        committed_offset_on(admin.client(), 3, true).await,
        Err(ErrorCode::NotCoordinator.code())
    );
}

#[tokio::test]
async fn stable_offsets_are_returned_when_a_follower_is_dead() {
    let (mut cluster, admin, _) = start_intercepted_cluster("stable", &[]).await;
    create_topic(&admin, "t", &[1]).await;
    create_topic(&admin, OFFSETS_TOPIC, &[1, 2, 3]).await;
    commit_offset(&admin, 5).await;
    cluster.kill(2).await;
    assert_eq!(committed_offset_on(admin.client(), 1, true).await, Ok(5));
}

/// Sends DeleteRecords to node 1 without waiting for followers. Returns the error code and the low watermark.
async fn delete_records_before(client: &Client, offset: i64) -> (i16, i64) {
    let partitions = vec![DeleteRecordsPartition {
        offset,
        ..Default::default()
    }];
    let topics = vec![DeleteRecordsTopic {
        name: "t".into(),
        partitions,
        ..Default::default()
    }];
    let channel = client
        .channel(PoolId::SHARED, 1)
        .await
        .expect("the connection should open");
    let request = DeleteRecordsRequest {
        topics,
        timeout_ms: 0,
        ..Default::default()
    };
    let frame = channel
        .send(&request, 2)
        .await
        .expect("the request should get a response");
    let response = frame
        .decode()
        .expect("the DeleteRecords response should decode");
    let result = &response.topics[0].partitions[0];
    (result.error_code, result.low_watermark)
}

/// Checks that deleted records do not reappear after a leader change (invariant I11 in `docs/internals/invariants.md`).
/// Regression test: while a follower had not yet applied a deletion, a second DeleteRecords request reported the
/// leader's own log start offset as the low watermark. If that follower had become the leader, the deleted records
/// would have reappeared.
#[tokio::test]
async fn low_watermark_is_the_lowest_log_start_offset_in_the_isr() {
    let (_cluster, admin, peers) =
        start_intercepted_cluster("low-watermark", &[("replica.lag.time.max.ms", "3600000")]).await;
    create_topic(&admin, "t", &[1, 3]).await;
    let producer = Producer::new(admin.client().clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, "t", 0..9).await;
    assert_eq!(
        admin
            .delete_records("t", 0, 2)
            .await
            .expect("both replicas should delete the records"),
        2
    );
    peers.set_drop_filter(FetchDropFilter::All);
    assert_eq!(
        delete_records_before(admin.client(), 7).await,
        (ErrorCode::RequestTimedOut.code(), -1)
    );
    assert_eq!(delete_records_before(admin.client(), 1).await, (0, 2));
    peers.set_drop_filter(FetchDropFilter::Nothing);
    wait_until("node 3 has deleted the records too", async || {
        delete_records_before(admin.client(), 1).await == (0, 7)
    })
    .await;
}

/// Checks that replicas agree on every committed offset (invariant I5 in `docs/internals/invariants.md`). The leader
/// forgets the leader epochs of deleted records, so it cannot detect that a follower diverged below the leader's log
/// start offset.
/// Regression test: the follower kept those divergent records. This happened both when its log already ended at the
/// leader's log start offset and when it was truncated to that offset.
#[tokio::test]
async fn follower_drops_uncommitted_records_below_leader_log_start_offset() {
    let (mut cluster, admin, peers) =
        start_intercepted_cluster("diverged-below", &[("min.insync.replicas", "1")]).await;
    let producer = Producer::new(admin.client().clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    let hasty = ProducerOptions {
        acks: Acks::Leader,
        idempotent: false,
        ..ProducerOptions::default()
    };
    let hasty = Producer::new(admin.client().clone(), hasty)
        .await
        .expect("the producer should be created");
    let topics = [("ends-there", 2), ("ends-later", 3)];
    for (topic, _) in topics {
        create_topic(&admin, topic, &[2, 3]).await;
        produce(&producer, topic, 0..1).await;
    }
    peers.set_drop_filter(FetchDropFilter::All);
    for (topic, uncommitted) in topics {
        for value in 100..100 + uncommitted {
            let written = || cluster.log_bytes(2, &format!("{topic}-0"));
            let before = written();
            produce(&hasty, topic, value..value + 1).await;
            wait_until("the record has left the leader's buffer", async || {
                written() > before
            })
            .await;
        }
    }
    cluster.kill(2).await;
    peers.set_drop_filter(FetchDropFilter::Nothing);
    for (topic, _) in topics {
        // When DeleteRecords covers the whole active segment, the segment is rolled and deleted only if it is at least
        // 1 MiB.
        let value = vec![0; 600_000];
        for _ in 1..3 {
            let record = ProducerRecord {
                partition: Some(0),
                value: Some(&value),
                ..ProducerRecord::default()
            };
            producer
                .send(topic, &record)
                .await
                .expect("the record should be buffered")
                .wait()
                .await
                .expect("the record should be acknowledged");
        }
        assert_eq!(
            admin
                .delete_records(topic, 0, 3)
                .await
                .expect("node 3 should delete the records"),
            3
        );
        wait_until(
            "the segment of the deleted records is removed",
            async || cluster.log_bytes(3, &format!("{topic}-0")) == 0,
        )
        .await;
        produce(&producer, topic, 3..6).await;
    }
    cluster.start_node(2);
    for (topic, _) in topics {
        cluster.wait_in_sync(topic, 2).await;
        let bytes = |node| cluster.log_bytes(node, &format!("{topic}-0"));
        assert_eq!(bytes(2), bytes(3), "{topic}");
    }
    cluster.kill(3).await;
    for (topic, _) in topics {
        assert_eq!(
            crate::cluster::consume_values(admin.client(), topic, 3).await,
            [3, 4, 5]
        );
    }
}

/// Regression test: broker liveness probes used the quorum's connection pool, which has the TLS and SASL settings of
/// the controller listener. If the broker listener had different settings, every broker appeared dead, and each
/// Metadata response waited one second for the controller to confirm that.
#[tokio::test]
async fn liveness_probes_do_not_use_controller_security_settings() {
    let (cluster, _, peers) = start_intercepted_cluster("signs", &[]).await;
    let brokers: Vec<String> = cluster
        .bootstrap_servers()
        .split(',')
        .map(str::to_owned)
        .collect();
    let client = Client::connect(&brokers[2], ClientOptions::default())
        .await
        .expect("the client should connect to node 3");
    wait_until("node 3 lists all brokers", async || {
        client
            .refresh_all()
            .await
            .is_ok_and(|all| all.brokers.len() == 3)
    })
    .await;
    let destinations = peers.destinations();
    assert!(
        !destinations.is_empty() && brokers.iter().all(|broker| !destinations.contains(broker)),
        "{destinations:?}"
    );
}

/// Opens a connection to node 3.
async fn connect_to_third_node(cluster: &Cluster) -> Channel {
    let servers = cluster.bootstrap_servers();
    let address = servers
        .rsplit(',')
        .next()
        .expect("the bootstrap list should not be empty");
    Channel::connect(address, ChannelOptions::default())
        .await
        .expect("the connection should open")
}

#[tokio::test]
async fn healthy_cluster_lists_brokers_without_probing_them() {
    let (cluster, _, peers) = start_intercepted_cluster("no-probes", &[]).await;
    let channel = connect_to_third_node(&cluster).await;
    let probes = peers.intercept_next(ApiKey::ApiVersions);
    channel
        .send(&MetadataRequest::default(), 12)
        .await
        .expect("Metadata should get a response");
    channel
        .send(&FindCoordinatorRequest::default(), 4)
        .await
        .expect("FindCoordinator should get a response");
    channel
        .send(&DescribeTopicPartitionsRequest::default(), 0)
        .await
        .expect("the description should get a response");
    assert!(probes.is_empty());
}

/// Regression test: the repeated request failed with TOPIC_ALREADY_EXISTS.
#[tokio::test]
async fn forwarded_request_whose_response_is_lost_is_executed_once() {
    let (cluster, _, peers) = start_intercepted_cluster("lost-response", &[]).await;
    let channel = connect_to_third_node(&cluster).await;
    peers.lose_next_response(ApiKey::Envelope);
    let topic = CreatableTopic {
        name: "t".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 60_000,
        ..Default::default()
    };
    for expected in [ErrorCode::None, ErrorCode::TopicAlreadyExists] {
        let frame = channel
            .send(&request, 7)
            .await
            .expect("the request should get a response");
        assert_eq!(
            frame.decode().expect("the response should decode").topics[0].error_code,
            expected.code()
        );
    }
}

/// Regression test: a heartbeat stayed pending on a frozen controller, so a healthy broker's session expired on the
/// newly elected controller.
#[tokio::test]
async fn request_to_frozen_controller_is_retried_on_its_successor() {
    let mut cluster = Cluster::start_with("frozen", 4, 3, &[]);
    cluster.wait_ready().await;
    cluster.stop(4).await;
    let peers = start_intercepted(&mut cluster, 4);
    cluster.wait_ready().await;
    let address = cluster
        .bootstrap_servers()
        .rsplit(',')
        .next()
        .expect("the bootstrap list should not be empty")
        .to_owned();
    let client = Client::connect(&address, ClientOptions::default())
        .await
        .expect("the client should connect to node 4");
    let active = Admin::new(client.clone())
        .describe_quorum()
        .await
        .expect("the request should get a response")
        .leader_id;
    let mut unanswered = peers.intercept_next(ApiKey::Envelope);
    let topic = CreatableTopic {
        name: "t".into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 60_000,
        ..Default::default()
    };
    let channel = client
        .any_channel()
        .await
        .expect("the connection should open");
    let pending = channel
        .start_request(&request, 7, crate::cluster::WAIT_TIMEOUT)
        .await
        .expect("the request should be sent");
    let _dropped_request = unanswered.recv().await;
    cluster.kill(active).await;
    let frame = pending
        .response()
        .await
        .expect("the request should get a response");
    assert_eq!(
        frame
            .decode()
            .expect("the CreateTopics response should decode")
            .topics[0]
            .error_code,
        0
    );
}

/// Regression test: the broker did not retry AssignReplicasToDirs after a storage error, so the replicas on its new
/// disk never joined the ISR.
#[tokio::test]
async fn assign_replicas_to_dirs_is_retried_after_storage_error() {
    let mut cluster = Cluster::start_with("told-again", 3, 1, &[]);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    create_topic(&admin, "t", &[2, 3]).await;
    cluster.stop(3).await;
    cluster.replace_disk(3);
    // Stop the controller while node 3 starts, so that node 3 cannot send AssignReplicasToDirs before the test is ready
    // to intercept it.
    cluster.stop(1).await;
    let peers = start_intercepted(&mut cluster, 3);
    let mut caught = peers.intercept_next(ApiKey::AssignReplicasToDirs);
    cluster.start_node(1);
    let error_response = AssignReplicasToDirsResponse {
        error_code: ErrorCode::KafkaStorageError.code(),
        ..Default::default()
    };
    let mut writer = Writer::default();
    error_response
        .encode(&mut writer, 0)
        .expect("the response should encode");
    // Fail three AssignReplicasToDirs requests. Without retries the broker would send at most two (one to mark the
    // replica as lost and one for its new directory), so the third request must be a retry.
    for is_last in [false, false, true] {
        let responder = tokio::time::timeout(crate::cluster::WAIT_TIMEOUT, caught.recv())
            .await
            .expect("the request should be retried");
        if !is_last {
            caught = peers.intercept_next(ApiKey::AssignReplicasToDirs);
        }
        responder.expect("a request should be intercepted")(Ok(writer.buf.clone().into()));
    }
    cluster.wait_in_sync("t", 2).await;
}

/// Regression test for a bug found by the simulator. A broker reported a log as lost and restarted. The report was
/// committed after the new process had opened the log, and kept the replica out of the ISR for good.
#[tokio::test]
async fn late_report_of_a_lost_replica_is_corrected() {
    let cluster = Cluster::start_with("late-loss", 3, 1, &[]);
    cluster.wait_ready().await;
    create_topic(
        &Admin::new(crate::cluster::connect_client(&cluster).await),
        "t",
        &[2, 3],
    )
    .await;
    let image_on = |node: usize| cluster.running_node(node).broker().context.image();
    let replica_on = |node: usize| image_on(node).topics().by_name("t")?.partition(0).cloned();
    let is_placed =
        || replica_on(1).is_some_and(|known| !known.directory_of(NodeId(3)).is_reserved_dir());
    wait_until("the replica has a log directory", async || is_placed()).await;
    let (image, partitions) = (image_on(1), vec![PartitionData::default()]);
    let topic_id = image.topics().by_name("t").expect("the topic exists").id();
    let topics = vec![TopicData {
        topic_id,
        partitions,
        ..TopicData::default()
    }];
    let request = AssignReplicasToDirsRequest {
        broker_id: 3,
        broker_epoch: image
            .broker(NodeId(3))
            .expect("the broker is registered")
            .epoch()
            .0,
        directories: vec![DirectoryData {
            id: Uuid::LOST_DIR,
            topics,
            ..DirectoryData::default()
        }],
        ..AssignReplicasToDirsRequest::default()
    };
    let controller =
        Channel::connect(&cluster.controller_address(1), ChannelOptions::default()).await;
    let frame = controller
        .expect("the controller is running")
        .send(&request, 0)
        .await
        .expect("it should respond");
    assert_eq!(
        frame
            .decode()
            .expect("the response should decode")
            .directories[0]
            .topics[0]
            .partitions[0]
            .error_code,
        0
    );
    let has_rejoined =
        async || is_placed() && replica_on(1).is_some_and(|known| known.isr.len() == 2);
    wait_until("the replica has rejoined the ISR", has_rejoined).await;
}

#[tokio::test]
async fn follower_serves_nothing_beyond_its_high_watermark() {
    let (cluster, admin, peers) =
        start_intercepted_cluster("follower-reads", &[("replica.lag.time.max.ms", "3600000")])
            .await;
    create_topic(&admin, "t", &[1, 2, 3]).await;
    let options = ProducerOptions {
        acks: Acks::Leader,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(admin.client().clone(), options)
        .await
        .expect("the producer should be created");
    let follower = admin
        .client()
        .channel(PoolId::SHARED, 2)
        .await
        .expect("the connection should open");
    let partitions = vec![FetchPartition {
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    }];
    let topics = vec![FetchTopic {
        topic: "t".into(),
        partitions,
        ..FetchTopic::default()
    }];
    let fetch = FetchRequest {
        replica_id: -1,
        session_epoch: -1,
        topics,
        ..FetchRequest::default()
    };
    let visible = async || {
        let frame = follower
            .send(&fetch, 11)
            .await
            .expect("the request should get a response");
        let response = frame.decode().expect("the Fetch response should decode");
        let data = &response.responses[0].partitions[0];
        (data.error_code, data.records.len() as u64)
    };
    // Node 3 stays in the ISR but replicates nothing, so nothing is committed.
    peers.set_drop_filter(FetchDropFilter::All);
    produce(&producer, "t", 0..1).await;
    wait_until("node 2 has the record", async || {
        cluster.log_bytes(2, "t-0") > 0
    })
    .await;
    assert_eq!(visible().await, (0, 0));
    // A consumer may have read further on the leader, so the follower must not make it reset its position.
    let mut ahead = fetch.clone();
    ahead.topics[0].partitions[0].fetch_offset = 5;
    let frame = follower
        .send(&ahead, 11)
        .await
        .expect("the request should get a response");
    let code = frame
        .decode()
        .expect("the Fetch response should decode")
        .responses[0]
        .partitions[0]
        .error_code;
    assert_eq!(code, ErrorCode::OffsetNotAvailable.code());
    peers.set_drop_filter(FetchDropFilter::Nothing);
    wait_until("node 2 exposes the record", async || {
        visible().await == (0, cluster.log_bytes(2, "t-0"))
    })
    .await;
}
