//! Heartbeats and fencing do not wait for disks or for an OAuth provider.

use super::nodes::{Cluster, QuorumLayout, features_at, wait_until};
use crate::{WAIT_TIMEOUT, connect_client, create, produce, setup_topic_and_producer};
use client::{Admin, Client, ProducerRecord};
use metadata::MetadataVersion;
use parking_lot::{Condvar, Mutex};
use partition_log::{Disk, DiskFile, DiskFileWrapper, DiskSpace, DiskWrapper, OpenMode, RealDisk};
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the disks hang. This is longer than three broker session timeouts.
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
        self.opened.wait_while(&mut self.is_closed.lock(), |is_closed| *is_closed);
    }
}

impl Drop for ClosedGateGuard {
    fn drop(&mut self) {
        *self.0.is_closed.lock() = false;
        self.0.opened.notify_all();
    }
}

/// A disk on which every call hangs while `io_gate` is closed. The free space query also hangs while `free_space_gate`
/// is closed.
#[derive(Debug, Default)]
struct GatedDisk {
    disk: RealDisk,
    io_gate: Arc<Gate>,
    free_space_gate: Arc<Gate>,
}

#[derive(Debug)]
struct GatedFile(Arc<dyn DiskFile>, Arc<Gate>);

impl DiskWrapper for GatedDisk {
    fn inner_disk(&self) -> &dyn Disk {
        self.io_gate.wait_until_open();
        &self.disk
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(GatedFile(self.inner_disk().open(path, mode)?, Arc::clone(&self.io_gate))))
    }

    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.free_space_gate.wait_until_open();
        self.inner_disk().disk_space(path)
    }
}

impl DiskFileWrapper for GatedFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.1.wait_until_open();
        self.0.as_ref()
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
    let topic = Admin::new(client.clone()).describe_topic("t").await.expect("the topic should be described");
    topic.partitions.iter().map(|partition| partition.leader_epoch).collect()
}

/// Hangs some nodes' disks while records are produced, and asserts that no broker is fenced. A node's disk hangs if
/// `hangs(node_id, active_controller_id)` returns true.
async fn assert_no_broker_fenced(mut cluster: Cluster, hangs: impl Fn(i32, i32) -> bool) {
    let disks: Vec<_> = (1..=3).map(|node| start_with_gated_disk(&mut cluster, node)).collect();
    let (cluster, client, producer) = setup_topic_and_producer(cluster, 3).await;
    produce(&producer, "t", 0..1).await;
    let before = leader_epochs(&client).await;
    let active = Admin::new(client.clone()).describe_quorum().await.expect("DescribeQuorum should succeed").leader_id;
    let other = crate::connect_client(&cluster).await;

    let hanging = disks.iter().zip(1..).filter(|(_, node)| hangs(*node, active));
    let closed: Vec<ClosedGateGuard> = hanging.map(|(disk, _)| disk.io_gate.close()).collect();
    let since = Instant::now();
    for partition in 0..3 {
        let record = ProducerRecord { partition: Some(partition), value: Some(b"1"), ..ProducerRecord::default() };
        producer.send("t", &record).await.expect("the record should be buffered");
    }
    let hang = async {
        wait_until("the disks have hung long enough", async || since.elapsed() >= HANG_DURATION).await;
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
    create(&client, "after", &[]).await.expect("the controller should create the topic");
    client.refresh_topic("after", true).await.expect("the new topic should be published");
    assert_eq!(leader_epochs(&client).await, before);
}

fn format_three_node_cluster(name: &str, voters: usize, configs: &[(&'static str, &'static str)]) -> Cluster {
    Cluster::format(name, 3, QuorumLayout::Static(voters), configs, features_at(MetadataVersion::LATEST))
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
        assert_no_broker_fenced(format_three_node_cluster("hang-active", 3, &[]), |node, active| node == active),
        assert_no_broker_fenced(format_three_node_cluster("hang-others", 3, &[]), |node, active| node != active),
    );
}

#[tokio::test]
async fn no_broker_is_fenced_while_the_oauth_provider_and_the_disks_hang() {
    let provider = TcpListener::bind("127.0.0.1:0").expect("a port should be free");
    let url = format!("https://{}/keys", provider.local_addr().expect("the listener should have an address")).leak();
    let configs = [
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,OAUTH:SASL_PLAINTEXT"),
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
    let provider = std::thread::Builder::new().spawn(fail_first).expect("the thread should spawn");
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
    let is_fenced = async || client.refresh_all().await.is_ok_and(|cluster| !cluster.brokers.contains_key(&3));
    wait_until("broker 3 is fenced", is_fenced).await;
}
