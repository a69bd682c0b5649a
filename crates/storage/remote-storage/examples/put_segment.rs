//! Uploads a segment to a directory as a node does, so that the objects can be validated by reading them with Aiven's
//! plugin for Apache Kafka.
//!
//! Usage: `cargo run -p thalweg-remote-storage --example put_segment -- FILES OUT
//! [NAME=VALUE..]`. `FILES` is a directory laid out like `testdata/source` in the `remote-log` crate, and the remaining
//! arguments are configs such as `chunk.size=1024`.

use remote_log::layout::Indexes;
use remote_log::{RemoteSegment, RemoteTopicPartition, SegmentState};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use thalweg_remote_storage::{RemoteSegmentStore, StoreSettings, UploadSource};
use types::{LeaderEpoch, NodeId, Offset, Timestamp};

struct File(Vec<u8>);

impl UploadSource for File {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let from = usize::try_from(position)
            .map_err(io::Error::other)?
            .min(self.0.len());
        let len = buffer.len().min(self.0.len() - from);
        buffer[..len].copy_from_slice(&self.0[from..from + len]);
        Ok(len)
    }

    fn verified_crc(&self) -> u32 {
        record::crc32c(&self.0)
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [files, out, configs @ ..] = arguments.as_slice() else {
        return Err("FILES OUT [NAME=VALUE..]".into());
    };
    let files = Path::new(files);
    let pairs = |text: &str| -> BTreeMap<String, String> {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    };
    let properties = pairs(&std::fs::read_to_string(files.join("segment.properties"))?);
    let text = |name: &str| {
        properties
            .get(name)
            .cloned()
            .ok_or_else(|| format!("segment.properties has no {name}"))
    };
    let number =
        |name: &str| -> Result<i64, Box<dyn std::error::Error>> { Ok(text(name)?.parse()?) };
    let log = std::fs::read(files.join("segment.log"))?;
    let mut epochs = Vec::new();
    for entry in text("epochs")?.split(',') {
        let (epoch, offset) = entry
            .split_once(':')
            .ok_or("an epoch must have the form EPOCH:OFFSET")?;
        epochs.push((LeaderEpoch(epoch.parse()?), Offset(offset.parse()?)));
    }
    let tp = RemoteTopicPartition {
        topic: text("topic")?,
        topic_id: text("topic.id")?.parse()?,
        partition: text("partition")?.parse()?,
    };
    let segment = RemoteSegment {
        id: text("segment.id")?.parse()?,
        first_offset: Offset(number("start")?),
        last_offset: Offset(number("end")?),
        broker: NodeId(1),
        max_timestamp: Timestamp(number("max.timestamp")?),
        updated_at: Timestamp(number("copied.at")?),
        epochs,
        bytes: u32::try_from(log.len())?,
        custom_metadata: None,
        state: SegmentState::CopyStarted,
        has_aborted: true,
    };
    let indexes = Indexes {
        offsets: std::fs::read(files.join("segment.index"))?,
        timestamp_index: std::fs::read(files.join("segment.timeindex"))?,
        producers: std::fs::read(files.join("segment.snapshot"))?,
        epochs: std::fs::read(files.join("leader-epoch-checkpoint"))?,
        aborted: Some(std::fs::read(files.join("segment.txnindex"))?),
    };
    let mut set = pairs(&configs.join("\n"));
    set.insert(
        "storage.backend.class".to_owned(),
        "FileSystemStorage".to_owned(),
    );
    set.insert("storage.root".to_owned(), out.clone());
    let store = RemoteSegmentStore::open(StoreSettings::from_config(&set)?)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(store.upload_segment(
        (&tp, &segment),
        &File(log),
        &indexes,
        &store.generate_data_key()?,
        u64::MAX,
    ))?;
    Ok(())
}
