//! Checks that background work runs concurrently, on a disk that blocks until several partitions use it at once.

use super::compaction::fill_segments;
use super::nodes::{Cluster, QuorumLayout, features_at, wait_until};
use super::tiered_storage::tiered_storage_configs;
use crate::cluster::{WAIT_TIMEOUT, connect_client, create, set_config};
use client::ConfigResource;
use metadata::MetadataVersion;
use parking_lot::{Condvar, Mutex};
use partition_log::{Disk, DiskFile, DiskFileWrapper, DiskWrapper, OpenMode, RealDisk};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use test_util::TempDir;

const TOPICS: [&str; 3] = ["a", "b", "c"];

/// Blocks its callers until there has been one for each of the topics.
#[derive(Debug, Default)]
struct Rendezvous {
    partition_dirs: Mutex<BTreeSet<PathBuf>>,
    arrived: Condvar,
}

impl Rendezvous {
    fn wait(&self, file: &Path) {
        let mut dirs = self.partition_dirs.lock();
        dirs.extend(file.parent().map(Path::to_path_buf));
        self.arrived.notify_all();
        // The timeout lets the node stop after the test has failed.
        let _timed_out = self.arrived.wait_while_for(
            &mut dirs,
            |dirs| dirs.len() < TOPICS.len(),
            2 * WAIT_TIMEOUT,
        );
    }
}

/// A disk on which the cleaner's output files and the reads of uploads wait at a [`Rendezvous`].
#[derive(Debug, Default)]
struct RendezvousDisk {
    disk: RealDisk,
    rendezvous: Arc<Rendezvous>,
}

impl DiskWrapper for RendezvousDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.disk
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if path
            .extension()
            .is_some_and(|extension| extension == "cleaned")
        {
            self.rendezvous.wait(path);
        }
        let (file, rendezvous) = (
            Disk::open(&self.disk, path, mode)?,
            Arc::clone(&self.rendezvous),
        );
        Ok(Arc::new(RendezvousFile {
            file,
            path: path.to_path_buf(),
            rendezvous,
        }))
    }
}

#[derive(Debug)]
struct RendezvousFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    rendezvous: Arc<Rendezvous>,
}

impl DiskFileWrapper for RendezvousFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.file.as_ref()
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        if std::thread::current().name() == Some("tier-copies-io") {
            self.rendezvous.wait(&self.path);
        }
        DiskFile::read_at(self.file.as_ref(), buf, position)
    }
}

/// Fills the topics, starts background work on each by setting `topic_config`, and waits until all of it is in progress
/// at the same time.
async fn assert_concurrent(
    name: &str,
    node_configs: &[(&'static str, &'static str)],
    topic_config: (&str, &str),
) {
    let features = features_at(MetadataVersion::LATEST);
    let mut cluster = Cluster::format(name, 1, QuorumLayout::Static(1), node_configs, features);
    let disk = Arc::new(RendezvousDisk::default());
    cluster.start_node_on_disk(1, Arc::clone(&disk) as Arc<dyn Disk>);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    for topic in TOPICS {
        // The records have timestamp 0, so the default retention would delete them instead of uploading them.
        create(
            &client,
            topic,
            &[("segment.bytes", "1048576"), ("retention.ms", "-1")],
        )
        .await
        .expect("the topic should be created");
        fill_segments(&client, topic, 2).await;
    }
    for topic in TOPICS {
        let resource = ConfigResource::Topic(topic.to_owned());
        set_config(&client, &resource, topic_config.0, Some(topic_config.1))
            .await
            .expect("the config should be set");
    }
    wait_until("all topics are in progress", async || {
        disk.rendezvous.partition_dirs.lock().len() == TOPICS.len()
    })
    .await;
}

#[tokio::test]
async fn cleaner_threads_compact_logs_of_one_log_dir_concurrently() {
    let configs = [
        ("log.cleaner.threads", "3"),
        ("log.cleaner.backoff.ms", "20"),
    ];
    assert_concurrent("cleaner-pool", &configs, ("cleanup.policy", "compact")).await;
}

#[tokio::test]
async fn segments_are_read_and_uploaded_concurrently() {
    let store = TempDir::new("copier-pool");
    let mut configs = tiered_storage_configs(&store);
    configs.retain(|(name, _)| *name != "log.retention.check.interval.ms");
    assert_concurrent("copier-pool", &configs, ("remote.storage.enable", "true")).await;
}
