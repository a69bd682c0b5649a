//! Controllers that lag, change address or are removed, as reported by DescribeQuorum (KIP-836, KIP-853).

use super::nodes::{Cluster, QuorumLayout, wait_until};
use super::peer_interception::{FetchDropFilter, start_intercepted};
use super::voters::{describe_quorum, replica_ids, wait_for_voters};
use client::{Admin, Client, NewTopic, QuorumDescription, QuorumReplica};
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use record::control::{Voter, VoterEndpoint, Voters};
use types::{ErrorCode, NodeId};

/// A long fetch timeout, so that node 1 stays the quorum leader even on a busy machine. The tests need a stable leader,
/// because a new leader does not know when the other nodes last fetched.
const LONG_FETCH_TIMEOUT: [(&str, &str); 1] = [("controller.quorum.fetch.timeout.ms", "30000")];
const METADATA_LOG: &str = "__cluster_metadata-0/00000000000000000000.log";

/// Starts a cluster in which nodes 1, 2 and 3 are voters and the others are observers.
async fn start_three_voters(name: &str, nodes: i32) -> (Cluster, Admin) {
    let cluster =
        Cluster::start_with_quorum(name, nodes, QuorumLayout::Dynamic, &LONG_FETCH_TIMEOUT);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    wait_until_registered(&admin, nodes).await;
    add_voter(&admin, 2).await;
    add_voter(&admin, 3).await;
    wait_for_voters(&admin, &[1, 2, 3]).await;
    (cluster, admin)
}

async fn wait_until_registered(admin: &Admin, nodes: i32) {
    let all: Vec<i32> = (1..=nodes).collect();
    wait_until("all controllers are registered", async || {
        describe_quorum(admin).await.controllers.keys().eq(&all)
    })
    .await;
}

async fn add_voter(admin: &Admin, node: i32) {
    let votes = async || {
        let now = describe_quorum(admin).await;
        replica_ids(&now.voters).contains(&node)
            || admin
                .add_controller(&find_quorum_replica(&now, node), &now.controllers[&node])
                .await
                .is_ok()
    };
    wait_until("the controller becomes a voter", votes).await;
}

fn find_quorum_replica(quorum: &QuorumDescription, node: i32) -> QuorumReplica {
    let mut all = quorum.voters.iter().chain(&quorum.observers);
    *all.find(|replica| replica.node_id == node)
        .expect("the quorum description should list the node")
}

/// Waits until the nodes have reached the high watermark and were last caught up after `since_ms`.
async fn wait_until_caught_up(admin: &Admin, nodes: &[i32], since_ms: i64) {
    let have_caught_up = async || {
        let now = describe_quorum(admin).await;
        let mut replicas = nodes.iter().map(|node| find_quorum_replica(&now, *node));
        replicas.all(|one| {
            assert!(one.last_caught_up_ms <= one.last_fetch_ms, "{now:?}");
            one.log_end_offset >= now.high_watermark && one.last_caught_up_ms > since_ms
        })
    };
    wait_until(&format!("nodes {nodes:?} have caught up"), have_caught_up).await;
}

#[tokio::test]
async fn stopped_voter_and_observer_lag_until_restarted() {
    let (mut cluster, admin) = start_three_voters("quorum-lag", 4).await;
    wait_until_caught_up(&admin, &[1, 2, 3, 4], 0).await;
    cluster.stop(3).await;
    cluster.stop(4).await;
    let topic = NewTopic {
        name: "missed".to_owned(),
        replication_factor: Some(1),
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic, false)
        .await
        .expect("two voters should be enough to create a topic");
    let since_ms = find_quorum_replica(&describe_quorum(&admin).await, 1).last_fetch_ms;
    wait_until_caught_up(&admin, &[1, 2], since_ms).await;

    let seen = describe_quorum(&admin).await;
    assert_eq!(
        (
            seen.leader_id,
            replica_ids(&seen.voters),
            replica_ids(&seen.observers)
        ),
        (1, vec![1, 2, 3], vec![4])
    );
    for stopped in [find_quorum_replica(&seen, 3), find_quorum_replica(&seen, 4)] {
        assert!(
            (1..seen.high_watermark).contains(&stopped.log_end_offset),
            "{seen:?}"
        );
        assert!(
            (1..=stopped.last_fetch_ms).contains(&stopped.last_caught_up_ms),
            "{seen:?}"
        );
        assert!(
            stopped.last_fetch_ms < find_quorum_replica(&seen, 2).last_caught_up_ms,
            "{seen:?}"
        );
    }

    cluster.start_node(3);
    cluster.start_node(4);
    wait_until_caught_up(&admin, &[3, 4], since_ms).await;
}

#[tokio::test]
async fn voter_that_changed_its_port_can_be_removed_and_unregistered() {
    let (mut cluster, admin) = start_three_voters("voter-moves", 3).await;
    cluster.stop(3).await;
    let port = cluster.change_controller_port(3);
    cluster.start_node(3);
    wait_until("the quorum reports the new port", async || {
        describe_quorum(&admin).await.controllers[&3][0].port == port
    })
    .await;
    // DescribeQuorum could have taken the new port from the controller's registration. Check the voters record in the
    // metadata log to confirm that UpdateRaftVoter was applied.
    let moved = describe_quorum(&admin).await;
    let record = voters_record(&moved, &[1, 2, 3]);
    wait_until("the voters record has the new port", async || {
        has_record(&cluster, 2, &record)
    })
    .await;

    cluster.stop(3).await;
    let is_removed = async || {
        !replica_ids(&describe_quorum(&admin).await.voters).contains(&3)
            || admin
                .remove_controller(&find_quorum_replica(&moved, 3))
                .await
                .is_ok()
    };
    wait_until("node 3 is no longer a voter", is_removed).await;
    wait_for_voters(&admin, &[1, 2]).await;
    assert!(
        describe_quorum(&admin).await.controllers.contains_key(&3),
        "node 3 should still be registered"
    );
    assert_eq!(
        unregister_controller(admin.client(), 3).await,
        ErrorCode::None.code()
    );
    wait_until("node 3 is no longer listed", async || {
        describe_quorum(&admin).await.controllers.keys().eq(&[1, 2])
    })
    .await;
    assert_eq!(
        unregister_controller(admin.client(), 3).await,
        ErrorCode::ControllerIdNotRegistered.code()
    );
}

/// Node 3 is added as a voter, and the leader is killed when only one of the two other nodes has replicated that
/// change. The two nodes must still elect a leader, which requires both of their votes.
#[tokio::test]
async fn election_succeeds_when_one_voter_has_not_replicated_the_latest_voter_set() {
    for lagging_node in [2, 3] {
        let mut cluster = Cluster::start_with_quorum(
            &format!("lacks-voters-{lagging_node}"),
            3,
            QuorumLayout::Dynamic,
            &LONG_FETCH_TIMEOUT,
        );
        cluster.wait_ready().await;
        cluster.stop(lagging_node).await;
        let peers = start_intercepted(&mut cluster, lagging_node);
        cluster.wait_ready().await;
        let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
        wait_until_registered(&admin, 3).await;
        add_voter(&admin, 2).await;
        let record = voters_record(&describe_quorum(&admin).await, &[1, 2, 3]);
        peers.set_drop_filter(FetchDropFilter::Containing(record.clone()));
        add_voter(&admin, 3).await;
        wait_for_voters(&admin, &[1, 2, 3]).await;
        cluster.kill(1).await;
        assert_eq!(
            [2, 3].map(|node| has_record(&cluster, node, &record)),
            [lagging_node != 2, lagging_node != 3]
        );
        peers.set_drop_filter(FetchDropFilter::Nothing);
        wait_until("another node is the leader", async || {
            admin
                .describe_quorum()
                .await
                .is_ok_and(|now| now.leader_id > 1)
        })
        .await;
    }
}

fn has_record(cluster: &Cluster, node: usize, record: &[u8]) -> bool {
    cluster
        .read_bytes(node, METADATA_LOG)
        .windows(record.len())
        .any(|bytes| bytes == record)
}

/// Returns the value of the voters control record for these nodes, with the endpoints in `quorum`.
fn voters_record(quorum: &QuorumDescription, nodes: &[i32]) -> Vec<u8> {
    let voter = |node: i32| {
        let at = quorum.controllers[&node][0].clone();
        Voter {
            node: NodeId(node),
            directory_id: find_quorum_replica(quorum, node).directory_id,
            endpoints: vec![VoterEndpoint {
                name: at.listener,
                host: at.host,
                port: at.port,
            }],
            min_kraft_version: 0,
            max_kraft_version: 1,
        }
    };
    Voters {
        voters: nodes.iter().copied().map(voter).collect(),
    }
    .encode()
}

async fn unregister_controller(client: &Client, controller_id: i32) -> i16 {
    let request = UnregisterControllerRequest {
        controller_id,
        ..Default::default()
    };
    let channel = client
        .any_channel()
        .await
        .expect("the connection should open");
    let frame = client
        .send(&channel, &request)
        .await
        .expect("the request should get a response");
    frame
        .decode()
        .expect("the UnregisterController response should decode")
        .error_code
}

/// As in Apache Kafka 4.4.0, an auto-created topic uses the defaults of the broker that received the request.
/// Regression test: such topics got the controller's defaults instead.
#[tokio::test]
async fn auto_created_topic_uses_defaults_of_the_receiving_broker() {
    let mut cluster =
        Cluster::start_with_quorum("broker-defaults", 3, QuorumLayout::DedicatedController, &[]);
    cluster.wait_ready().await;
    cluster.stop(2).await;
    cluster.add_configs(&[("num.partitions", "4"), ("default.replication.factor", "1")]);
    cluster.start_node(2);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    wait_until("both brokers are listed", async || {
        admin
            .client()
            .refresh_all()
            .await
            .is_ok_and(|all| all.brokers.len() == 2)
    })
    .await;
    for (node, name, expected) in [(2, "set", (4, 1)), (3, "unset", (1, 2))] {
        let topics = Some(vec![MetadataRequestTopic {
            name: Some(name.into()),
            ..Default::default()
        }]);
        let request = MetadataRequest {
            topics,
            allow_auto_topic_creation: true,
            ..Default::default()
        };
        let channel = admin
            .client()
            .channel(client::PoolId::SHARED, node)
            .await
            .expect("the connection should open");
        channel
            .send(&request, 12)
            .await
            .expect("the request should get a response");
        wait_until("the topic exists", async || {
            admin.describe_topic(name).await.is_ok()
        })
        .await;
        let partitions = admin
            .describe_topic(name)
            .await
            .expect("the topic should exist")
            .partitions;
        assert_eq!(
            (partitions.len(), partitions[0].replicas.len()),
            expected,
            "{name}"
        );
    }
}

/// The fetch timeout is one hour, so a new leader is elected in time only if the other voters detect that the active
/// controller's process has exited.
#[tokio::test]
async fn killed_active_controller_is_replaced_without_fetch_timeout() {
    let mut cluster = Cluster::start_with(
        "no-timeout",
        3,
        3,
        &[("controller.quorum.fetch.timeout.ms", "3600000")],
    );
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    let killed = describe_quorum(&admin).await.leader_id;
    cluster.kill(killed).await;
    wait_until("another node is the leader", async || {
        admin
            .describe_quorum()
            .await
            .is_ok_and(|now| now.leader_id != killed)
    })
    .await;
    crate::cluster::create_topic(admin.client(), "made-by-another", 1).await;
}

#[tokio::test]
async fn node_fetches_snapshot_after_metadata_log_is_trimmed() {
    let configs = [
        ("metadata.log.max.record.bytes.between.snapshots", "100"),
        ("metadata.log.segment.ms", "200"),
        ("metadata.max.retention.bytes", "1"),
        ("log.flush.offset.checkpoint.interval.ms", "100"),
    ];
    let (mut cluster, client, producer) = crate::cluster::setup_topic_and_producer(
        Cluster::start_with("snapshot", 3, 1, &configs),
        1,
    )
    .await;
    crate::cluster::produce(&producer, "t", 0..3).await;
    wait_until(
        "the controller has deleted the start of its metadata log",
        async || !cluster.log_dir_contains_file(1, METADATA_LOG),
    )
    .await;
    cluster.kill(3).await;
    cluster.replace_disk(3);
    cluster.start_node(3);
    cluster.wait_ready().await;
    wait_until("node 3 has replicated the topic", async || {
        cluster.log_bytes(3, "t-0") > 0
    })
    .await;
    assert_eq!(
        crate::cluster::consume_values(&client, "t", 3).await,
        [0, 1, 2]
    );
}
