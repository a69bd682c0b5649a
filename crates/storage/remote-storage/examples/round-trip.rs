//! Uploads, reads and deletes a segment, to check that an object store and its configuration work.
//!
//! ```text
//! cargo run -p thalweg-remote-storage --example round-trip -- storage.backend.class=S3Storage storage.s3.bucket.name=b
//! ..
//! ```

use record::{BatchBuilder, BatchOptions, NewRecord};
use remote_log::layout::Indexes;
use remote_log::{RemoteSegment, SegmentState, TopicIdPartition};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use thalweg_remote_storage::{RemoteSegmentReader, RemoteSegmentRef, RemoteSegmentStore, StoreSettings, UploadSource};
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// Number of batches in the test segment, chosen so that the segment needs a multipart upload.
const BATCH_COUNT: i64 = 12_000;
const VALUE_BYTES: usize = 1_000;

struct File(Vec<u8>);

impl UploadSource for File {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = self.0.get(position as usize..).unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }
}

fn build_sample_segment() -> (RemoteSegmentRef, File) {
    let mut file = Vec::new();
    for offset in 0..BATCH_COUNT {
        let base_offset = Offset(offset);
        let mut batch = BatchBuilder::new(BatchOptions { base_offset, ..BatchOptions::default() });
        let value = vec![offset as u8; VALUE_BYTES];
        batch.append(&NewRecord { timestamp: Timestamp(offset), value: Some(&value), ..NewRecord::default() });
        file.extend(batch.build());
    }
    let segment = RemoteSegment {
        id: Uuid(1 << 100),
        first_offset: Offset(0),
        last_offset: Offset(BATCH_COUNT - 1),
        broker: NodeId(1),
        max_timestamp: Timestamp(BATCH_COUNT - 1),
        updated_at: Timestamp(0),
        epochs: vec![(LeaderEpoch(0), Offset(0))],
        bytes: file.len() as u32,
        custom_metadata: None,
        state: SegmentState::CopyFinished,
        has_aborted: false,
    };
    let tp = TopicIdPartition { topic: "round-trip".to_owned(), topic_id: Uuid(1 << 99), partition: 0 };
    (RemoteSegmentRef { topic_partition: Arc::new(tp), segment: Arc::new(segment) }, File(file))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), String> {
    let configs: BTreeMap<String, String> = std::env::args()
        .skip(1)
        .filter_map(|config| config.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())))
        .collect();
    let store = Arc::new(RemoteSegmentStore::open(StoreSettings::from_config(&|name| configs.get(name).cloned())?)?);
    let (copied, file) = build_sample_segment();
    let segment_ref = (&*copied.topic_partition, &*copied.segment);
    let indexes = Indexes { offsets: vec![0; 8], timestamp_index: vec![0; 12], ..Indexes::default() };
    let failed = |error: thalweg_remote_storage::RemoteStorageError| error.to_string();
    store.upload_segment(segment_ref, &file, &indexes, u64::MAX).await.map_err(failed)?;
    let records = RemoteSegmentReader::new(Arc::clone(&store))
        .read(&copied, Offset(0), file.0.len(), true)
        .await
        .map_err(failed)?;
    let mut read = vec![0; records.len()];
    let len = records.read_at(0, &mut read);
    if read != file.0 {
        return Err(format!("the {len} bytes read do not match the {} bytes uploaded", file.0.len()));
    }
    let objects = store.list_objects().await.map_err(failed)?;
    store.delete_segment(segment_ref.0, segment_ref.1).await.map_err(failed)?;
    let left = store.list_objects().await.map_err(failed)?;
    println!("uploaded and read {len} bytes; {} objects before deletion, {} after", objects.len(), left.len());
    Ok(())
}
