//! Deleting records and topics frees disk space: after `file.delete.delay.ms` their files are removed and no descriptor
//! stays open, even if a consumer was reading them. Also tests that producer state expires by the node's clock.

use super::*;
use network::{OutgoingResponse, SendFile};
use partition_log::{DiskSpace, FileLimitedDisk};
use protocol::messages::create_topics_request::CreatableTopicConfig;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use std::sync::Weak;

const DELAY_MS: u64 = 5_000;
/// Record size in bytes. Large enough that a response containing one is sent from the file.
const RECORD_BYTES: usize = 20_000;

/// A disk that tracks open files.
#[derive(Debug)]
struct FileTrackingDisk {
    inner: FaultyMemDisk,
    open_files: Mutex<Vec<(PathBuf, Weak<dyn DiskFile>)>>,
    is_full: AtomicBool,
}

impl DiskWrapper for FileTrackingDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.inner.open(path, mode)?;
        self.open_files
            .lock()
            .expect("the lock should not be poisoned")
            .push((path.to_owned(), Arc::downgrade(&file)));
        Ok(file)
    }
    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        let space = self.inner.disk_space(path)?;
        Ok(if self.is_full.load(Ordering::Relaxed) {
            DiskSpace {
                usable_bytes: 1,
                ..space
            }
        } else {
            space
        })
    }
}

impl FileTrackingDisk {
    fn new() -> Arc<FileTrackingDisk> {
        let inner = FaultyMemDisk::new(1);
        format_storage(&inner, &["/d1"]);
        Arc::new(FileTrackingDisk {
            inner,
            open_files: Mutex::default(),
            is_full: AtomicBool::new(false),
        })
    }

    /// Returns the number of open files in the partition's directory.
    fn open_file_count(&self, partition: &str) -> usize {
        let dir = Path::new("/d1").join(partition);
        let opened = self
            .open_files
            .lock()
            .expect("the lock should not be poisoned");
        opened
            .iter()
            .filter(|(path, file)| path.starts_with(&dir) && file.strong_count() > 0)
            .count()
    }

    /// Returns the number of files and directories that are marked for deletion, in the log directory and in the
    /// partition's directory.
    fn pending_deletions(&self, partition: &str) -> usize {
        let names = |dir: &Path| self.inner.list_names(dir).unwrap_or_default();
        let all = names(Path::new("/d1"))
            .into_iter()
            .chain(names(&Path::new("/d1").join(partition)));
        all.filter(|(name, _)| name.ends_with("-delete") || name.ends_with(".deleted"))
            .filter(|(name, _)| name != partition_log::SEGMENT_LIST_FILE)
            .count()
    }
}

/// Starts a node that limits its number of open segment files, as in production. Creates a topic with four segments in
/// partition 0.
fn start_with_segments(disk: &Arc<FileTrackingDisk>) -> SteppedNodeFixture {
    let bounded = FileLimitedDisk::new(Arc::clone(disk) as Arc<dyn Disk>, 1_000);
    let mut fixture = SteppedNodeFixture::start(Arc::new(bounded), &["/d1"]);
    let mut request = create_topic_request("t", 1);
    request.topics[0].configs = [
        ("segment.bytes", "1048576"),
        ("file.delete.delay.ms", &DELAY_MS.to_string()),
    ]
    .map(|(name, value)| CreatableTopicConfig {
        name: name.to_owned().into(),
        value: Some(value.to_owned().into()),
        ..CreatableTopicConfig::default()
    })
    .to_vec();
    assert_eq!(
        fixture.send(7, &request, |response| response.topics[0].error_code),
        0
    );
    fixture.run_group_commits();
    for _ in 0..200 {
        assert_eq!(
            produce_record(&mut fixture, -1, -1, 1_790_000_000_000),
            (0, fixture.offset_ranges("t")[0].1 - 1)
        );
    }
    fixture
}

/// Produces a record and returns its error code and offset.
pub(super) fn produce_record(
    fixture: &mut SteppedNodeFixture,
    producer_id: i64,
    base_sequence: i32,
    dated: i64,
) -> (i16, i64) {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: types::ProducerId(producer_id),
        producer_epoch: types::ProducerEpoch(if producer_id < 0 { -1 } else { 0 }),
        base_sequence,
        ..BatchOptions::default()
    });
    builder.append(&NewRecord {
        timestamp: Timestamp(dated),
        value: Some(&[7; RECORD_BYTES]),
        ..NewRecord::default()
    });
    let data = PartitionProduceData {
        records: Records::Bytes(builder.build().into()),
        ..Default::default()
    };
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: vec![data],
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };
    fixture.send(11, &request, |response| {
        let partition = &response.responses[0].partition_responses[0];
        (partition.error_code, partition.base_offset)
    })
}

/// Returns an unsent Fetch response, simulating a slow consumer.
fn fetch_unsent_response(fixture: &mut SteppedNodeFixture, fetch_offset: i64) -> OutgoingResponse {
    let partition = FetchPartition {
        fetch_offset,
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: "t".into(),
        partitions: vec![partition],
        ..FetchTopic::default()
    };
    let request = FetchRequest {
        max_bytes: 1 << 20,
        topics: vec![topic],
        ..FetchRequest::default()
    };
    let frame = encode_request(FetchRequest::KEY, 11, 7, Some("test"), &request)
        .expect("the request should encode");
    let Reply::Ready(outgoing) = fixture.connection.send_frame(&frame[4..]) else {
        panic!("the fetch should return records immediately")
    };
    assert_eq!(outgoing.files.len(), 1);
    outgoing
}

fn is_readable(file: &dyn SendFile) -> bool {
    file.read_at(0, &mut [0; 10]).is_ok_and(|read| read == 10)
}

#[tokio::test]
async fn deleted_topic_files_are_removed_after_delete_delay_even_while_being_read() {
    let disk = FileTrackingDisk::new();
    let mut fixture = start_with_segments(&disk);
    let slow = fetch_unsent_response(&mut fixture, 0);
    assert!(disk.open_file_count("t-0") > 1);
    fixture.delete_topic("t");
    fixture.advance_millis(DELAY_MS - 100);
    assert_eq!(
        (
            disk.pending_deletions("t-0"),
            is_readable(&*slow.files[0].file)
        ),
        (1, true),
        "the file should stay readable until the delay expires"
    );
    fixture.advance_millis(100);
    assert_eq!(
        (disk.pending_deletions("t-0"), disk.open_file_count("t-0")),
        (0, 0)
    );
    assert!(!is_readable(&*slow.files[0].file));
}

#[tokio::test]
async fn segments_of_deleted_records_are_removed_after_file_delete_delay() {
    let disk = FileTrackingDisk::new();
    let mut fixture = start_with_segments(&disk);
    let (end, open) = (fixture.offset_ranges("t")[0].1, disk.open_file_count("t-0"));
    let slow = fetch_unsent_response(&mut fixture, 0);
    assert!(fixture.delete_records("t", end - 1).is_ready());
    assert!(disk.pending_deletions("t-0") > 0 && is_readable(&*slow.files[0].file));
    fixture.advance_millis(DELAY_MS);
    assert_eq!(
        (
            disk.pending_deletions("t-0"),
            is_readable(&*slow.files[0].file)
        ),
        (0, false)
    );
    assert!(disk.open_file_count("t-0") < open && disk.open_file_count("t-0") <= 1);
    // Delete all remaining records too.
    assert!(fixture.delete_records("t", end).is_ready());
    assert_eq!(produce_record(&mut fixture, -1, -1, 0), (0, end));
}

/// When the disk is full, the node rejects producers and advises deleting data. Deleted files must then be removed
/// without waiting for `file.delete.delay.ms`.
#[tokio::test]
async fn deleted_files_without_readers_are_removed_immediately_when_disk_is_full() {
    let disk = FileTrackingDisk::new();
    let mut fixture = start_with_segments(&disk);
    let slow = fetch_unsent_response(&mut fixture, 0);
    disk.is_full.store(true, Ordering::Relaxed);
    fixture.advance_millis(100);
    fixture.delete_topic("t");
    fixture.advance_millis(100);
    assert_eq!(
        (
            disk.pending_deletions("t-0"),
            is_readable(&*slow.files[0].file)
        ),
        (1, true),
        "a file that is being read should be kept"
    );
    drop(slow);
    fixture.advance_millis(100);
    assert_eq!(
        (disk.pending_deletions("t-0"), disk.open_file_count("t-0")),
        (0, 0)
    );
}

/// A retried batch must be deduplicated even if its timestamps are old. Kafka expires producer state based on record
/// timestamps, so after its next cleanup it would append the retry a second time.
#[tokio::test]
async fn retried_batch_with_old_timestamps_is_still_deduplicated() {
    let disk = FileTrackingDisk::new();
    let mut fixture = start_with_segments(&disk);
    let day = 86_400_000;
    for (producer_id, dated) in [(7, 1_000), (8, 1_790_000_000_000 - 2 * day)] {
        let first = produce_record(&mut fixture, producer_id, 0, dated);
        assert_eq!(first.0, 0);
        fixture.advance_millis(600_000);
        fixture.advance_millis(600_000);
        assert_eq!(
            produce_record(&mut fixture, producer_id, 0, dated),
            first,
            "producer {producer_id}"
        );
    }
}
