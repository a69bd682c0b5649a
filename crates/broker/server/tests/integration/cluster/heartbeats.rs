//! Heartbeats and fencing do not wait for disks or for an OAuth provider. A broker whose disk hangs is fenced only when
//! it asks for that, after `thalweg.disk.stall.timeout.ms`.

use super::damage::create_filled_topic;
use super::health::await_problem;
use super::nodes::{Cluster, QuorumLayout, features_at, wait_until};
use crate::cluster::{
    WAIT_TIMEOUT, connect_client, consume_values, create, produce, setup_topic_and_producer,
};
use client::{Admin, Client, ClientOptions, Producer, ProducerOptions, ProducerRecord};
use metadata::MetadataVersion;
use parking_lot::{Condvar, Mutex};
use partition_log::{Disk, DiskFile, DiskFileWrapper, DiskSpace, DiskWrapper, OpenMode, RealDisk};
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the disks hang. This is longer than three broker session timeouts, and shorter than the stall timeout.
const HANG_DURATION: Duration = Duration::from_secs(10);

/// A gate that a test can close to block every thread that tries to pass it.
#[derive(Debug, Default)]
struct Gate {
    is_closed: Mutex<bool>,
    opened: Condvar,
}

/// Opens the gate when dropped, so that a failed test can still stop its nodes.
struct ClosedGateGuard(Arc<Gate>);

impl Gate {
    fn close(self: &Arc<Self>) -> ClosedGateGuard {
        *self.is_closed.lock() = true;
        ClosedGateGuard(Arc::clone(self))
    }

    fn wait_until_open(&self) {
        self.opened
            .wait_while(&mut self.is_closed.lock(), |is_closed| *is_closed);
    }
}

impl Drop for ClosedGateGuard {
    fn drop(&mut self) {
        *self.0.is_closed.lock() = false;
        self.0.opened.notify_all();
    }
}

/// A disk on which every call hangs while `io_gate` is closed. The free space query also hangs while `free_space_gate`
/// is closed, and file syncs while `sync_gate` is closed.
#[derive(Debug, Default)]
struct GatedDisk {
    disk: RealDisk,
    io_gate: Arc<Gate>,
    free_space_gate: Arc<Gate>,
    sync_gate: Arc<Gate>,
}

#[derive(Debug)]
struct GatedFile {
    file: Arc<dyn DiskFile>,
    io_gate: Arc<Gate>,
    sync_gate: Arc<Gate>,
}

impl DiskWrapper for GatedDisk {
    fn inner_disk(&self) -> &dyn Disk {
        self.io_gate.wait_until_open();
        &self.disk
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.inner_disk().open(path, mode)?;
        Ok(Arc::new(GatedFile {
            file,
            io_gate: Arc::clone(&self.io_gate),
            sync_gate: Arc::clone(&self.sync_gate),
        }))
    }

    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.free_space_gate.wait_until_open();
        self.inner_disk().disk_space(path)
    }
}

impl DiskFileWrapper for GatedFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.io_gate.wait_until_open();
        self.file.as_ref()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync_gate.wait_until_open();
        self.inner_file().sync_data()
    }
}

fn start_with_gated_disk(cluster: &mut Cluster, node: i32) -> Arc<GatedDisk> {
    let disk = Arc::new(GatedDisk::default());
    cluster.start_node_on_disk(node, Arc::clone(&disk) as Arc<dyn Disk>);
    disk
}

/// Returns the leader epoch of each partition of topic `t`. Each broker leads one partition, so fencing any broker
/// increases one of the epochs.
async fn leader_epochs(client: &Client) -> Vec<i32> {
    let topic = Admin::new(client.clone())
        .describe_topic("t")
        .await
        .expect("the topic should be described");
    topic
        .partitions
        .iter()
        .map(|partition| partition.leader_epoch)
        .collect()
}

/// Hangs some nodes' disks while records are produced, and asserts that no broker is fenced. A node's disk hangs if
/// `hangs(node_id, active_controller_id)` returns true.
async fn assert_no_broker_fenced(mut cluster: Cluster, hangs: impl Fn(i32, i32) -> bool) {
    let disks: Vec<_> = (1..=3)
        .map(|node| start_with_gated_disk(&mut cluster, node))
        .collect();
    let (cluster, client, producer) = setup_topic_and_producer(cluster, 3).await;
    produce(&producer, "t", 0..1).await;
    let before = leader_epochs(&client).await;
    let active = Admin::new(client.clone())
        .describe_quorum()
        .await
        .expect("DescribeQuorum should succeed")
        .leader_id;
    let other = crate::cluster::connect_client(&cluster).await;

    let hanging = disks
        .iter()
        .zip(1..)
        .filter(|(_, node)| hangs(*node, active));
    let closed: Vec<ClosedGateGuard> = hanging.map(|(disk, _)| disk.io_gate.close()).collect();
    let since = Instant::now();
    for partition in 0..3 {
        let record = ProducerRecord {
            partition: Some(partition),
            value: Some(b"1"),
            ..ProducerRecord::default()
        };
        producer
            .send("t", &record)
            .await
            .expect("the record should be buffered");
    }
    let hang = async {
        wait_until("the disks have hung long enough", async || {
            since.elapsed() >= HANG_DURATION
        })
        .await;
        drop(closed);
    };
    // This topic is created only to keep the controller busy. Ignore the result, because the request may or may not
    // succeed if an election happens meanwhile.
    let (_outcome, ()) = tokio::join!(create(&other, "meanwhile", &[]), hang);

    tokio::time::timeout(WAIT_TIMEOUT, producer.flush())
        .await
        .expect("the flush should not time out")
        .expect("the records should be acknowledged");
    // Create a topic as a barrier: once it appears in the metadata, any earlier fencing of a broker is visible too.
    create(&client, "after", &[])
        .await
        .expect("the controller should create the topic");
    client
        .refresh_topic("after", true)
        .await
        .expect("the new topic should be published");
    assert_eq!(leader_epochs(&client).await, before);
}

pub(super) fn format_three_node_cluster(
    name: &str,
    voters: usize,
    configs: &[(&'static str, &'static str)],
) -> Cluster {
    Cluster::format(
        name,
        3,
        QuorumLayout::Static(voters),
        configs,
        features_at(MetadataVersion::LATEST),
    )
}

#[tokio::test]
async fn no_broker_is_fenced_while_every_disk_hangs() {
    tokio::join!(
        assert_no_broker_fenced(format_three_node_cluster("hang-all-1", 1, &[]), |_, _| true),
        assert_no_broker_fenced(format_three_node_cluster("hang-all-3", 3, &[]), |_, _| true),
    );
}

#[tokio::test]
async fn no_broker_is_fenced_while_the_disks_of_some_nodes_hang() {
    tokio::join!(
        assert_no_broker_fenced(
            format_three_node_cluster("hang-active", 3, &[]),
            |node, active| node == active
        ),
        assert_no_broker_fenced(
            format_three_node_cluster("hang-others", 3, &[]),
            |node, active| node != active
        ),
    );
}

#[tokio::test]
async fn no_broker_is_fenced_while_the_oauth_provider_and_the_disks_hang() {
    let provider = TcpListener::bind("127.0.0.1:0").expect("a port should be free");
    let url = format!(
        "https://{}/keys",
        provider
            .local_addr()
            .expect("the listener should have an address")
    )
    .leak();
    let configs = [
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,OAUTH:SASL_PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("sasl.oauthbearer.jwks.endpoint.url", url),
        ("sasl.oauthbearer.jwks.endpoint.refresh.ms", "1"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
        ("sasl.oauthbearer.expected.issuer", "provider"),
    ];
    // The OAuth provider closes the first three connections, one for each starting node. It never accepts later
    // connections, so they hang in its listen backlog.
    let fail_first = move || {
        provider.incoming().take(3).for_each(drop);
        provider
    };
    let provider = std::thread::Builder::new()
        .spawn(fail_first)
        .expect("the thread should spawn");
    let mut cluster = format_three_node_cluster("hang-oauth", 3, &configs);
    cluster.add_listener("OAUTH");
    assert_no_broker_fenced(cluster, |_, _| true).await;
    provider.join().expect("the provider should not panic");
}

#[tokio::test]
async fn a_controller_with_a_hanging_data_disk_still_fences_an_unresponsive_broker() {
    let mut cluster = format_three_node_cluster("hang-fencing", 1, &[]);
    let disk = start_with_gated_disk(&mut cluster, 1);
    cluster.start_node(2);
    cluster.wait_ready().await;
    let _closed = disk.free_space_gate.close();
    cluster.add_configs(&[("broker.heartbeat.interval.ms", "3600000")]);
    cluster.start_node(3);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let is_fenced = async || {
        client
            .refresh_all()
            .await
            .is_ok_and(|cluster| !cluster.brokers.contains_key(&3))
    };
    wait_until("broker 3 is fenced", is_fenced).await;
}

/// Closes `gate` on the disk of a partition leader, which is also the active controller if `is_controller` is set.
/// Asserts that the other nodes take over, and that the node rejoins the ISR without a restart once the gate opens.
async fn assert_failover_and_recovery(
    name: &str,
    is_controller: bool,
    gate: fn(&GatedDisk) -> &Arc<Gate>,
) {
    // The maximum lag is so long that only fencing can remove the node from an ISR.
    let configs = [
        ("thalweg.disk.stall.timeout.ms", "1500"),
        ("replica.lag.time.max.ms", "3600000"),
    ];
    let mut cluster = format_three_node_cluster(name, 3, &configs);
    let disks: Vec<_> = (1..=3)
        .map(|node| start_with_gated_disk(&mut cluster, node))
        .collect();
    let (cluster, client, producer) = setup_topic_and_producer(cluster, 3).await;
    produce(&producer, "t", 0..1).await;
    let admin = Admin::new(client.clone());
    let active = admin
        .describe_quorum()
        .await
        .expect("DescribeQuorum should succeed")
        .leader_id;
    let hung = if is_controller {
        active
    } else {
        active % 3 + 1
    };
    let servers = cluster.bootstrap_servers();
    let healthy = servers
        .split(',')
        .nth(hung as usize % 3)
        .expect("there should be three brokers");

    let closed = gate(&disks[hung as usize - 1]).close();
    // A client that is connected to the hung node could wait for its request timeout, so each attempt uses a new one.
    let has_failed_over = async || {
        let admin = Admin::new(
            Client::connect(healthy, ClientOptions::default())
                .await
                .ok()?,
        );
        let (topic, quorum) = (
            admin.describe_topic("t").await.ok()?,
            admin.describe_quorum().await.ok()?,
        );
        let is_out = topic
            .partitions
            .iter()
            .all(|one| one.isr.len() == 2 && !one.isr.contains(&hung));
        (is_out && quorum.leader_id != hung).then_some(())
    };
    let attempt = async || {
        tokio::time::timeout(Duration::from_secs(1), has_failed_over()).await == Ok(Some(()))
    };
    wait_until("the other nodes have taken over", attempt).await;
    let client = Client::connect(healthy, ClientOptions::default())
        .await
        .expect("the client should connect");
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should start");
    produce(&producer, "t", 1..3).await;

    drop(closed);
    cluster.wait_in_sync("t", 3).await;
    assert_eq!(consume_values(&client, "t", 3).await, [0, 1, 2]);
}

#[tokio::test]
async fn other_nodes_take_over_while_a_disk_is_stalled() {
    tokio::join!(
        assert_failover_and_recovery("stall-leader-io", false, |disk| &disk.io_gate),
        assert_failover_and_recovery("stall-controller-io", true, |disk| &disk.io_gate),
    );
}

#[tokio::test]
async fn other_nodes_take_over_while_syncs_are_stalled() {
    tokio::join!(
        assert_failover_and_recovery("stall-leader-sync", false, |disk| &disk.sync_gate),
        assert_failover_and_recovery("stall-controller-sync", true, |disk| &disk.sync_gate),
    );
}

/// The only broker does not ask to be fenced, so the metadata shows no problem.
#[tokio::test]
async fn stalled_disk_of_the_only_broker_is_reported() {
    let configs = [("thalweg.disk.stall.timeout.ms", "1000")];
    let mut cluster = Cluster::start_with("stall-single", 1, 1, &configs);
    cluster.stop(1).await;
    let disk = start_with_gated_disk(&mut cluster, 1);
    cluster.wait_ready().await;
    create_filled_topic(&cluster, "t", &[1]).await;

    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let producer = Producer::new(client, ProducerOptions::default())
        .await
        .unwrap();

    let closed = disk.sync_gate.close();
    let operator = async {
        await_problem(&admin, "broker 1", "does not complete").await;
        drop(closed);
    };
    tokio::join!(produce(&producer, "t", 0..1), operator);
}
