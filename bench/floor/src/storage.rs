//! A node's disk. One thread commits batches to a write-ahead log. Another writes them to one file per partition, once
//! per second, and syncs those files before a region of the log is reused.

use crate::{exit_on_error, wire};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant};

/// The bytes that Thalweg writes to a region before it switches to the other.
const REGION_BYTES: usize = 32 << 20;
const BLOCK_ALIGNMENT: usize = 4_096;
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_QUEUED_APPENDS: usize = 1_024;

struct Append {
    batches: Arc<[u8]>,
    on_durable: oneshot::Sender<()>,
}

/// The unwritten batches of each partition.
struct Flush {
    tails: Vec<Vec<u8>>,
    /// Whether the files must be synced, because a region of the write-ahead log is to be reused.
    frees_region: bool,
}

#[derive(Clone)]
pub(crate) struct Storage(mpsc::Sender<Append>);

impl Storage {
    /// Creates the files in `dir`, and starts the threads.
    pub(crate) fn start(dir: &Path, partitions: usize) -> io::Result<Storage> {
        std::fs::create_dir(dir)?;

        let create_segment = |index| File::create(dir.join(format!("{index}.log")));
        let segments = (0..partitions)
            .map(create_segment)
            .collect::<io::Result<_>>()?;

        // Overwriting zeros needs no commit of the file system's journal.
        let mut file = File::create(dir.join("wal"))?;
        file.write_all(&vec![0; 2 * REGION_BYTES])?;
        file.sync_all()?;

        // Without a buffer, a flush is accepted only after the previous one has completed.
        let (flusher, flushes) = sync_channel(0);
        std::thread::Builder::new()
            .spawn(move || exit_on_error(run_flusher(&flushes, segments)))?;

        let committer = Committer {
            file,
            region: 0,
            region_end: 0,
            tails: vec![Vec::new(); partitions],
            flushed_at: Instant::now(),
            flusher,
        };
        let (sender, appends) = mpsc::channel(MAX_QUEUED_APPENDS);
        std::thread::Builder::new().spawn(move || exit_on_error(committer.run(appends)))?;

        Ok(Storage(sender))
    }

    /// Queues `batches` for the next commit. The returned channel completes when they are durable.
    pub(crate) async fn append(&self, batches: Arc<[u8]>) -> io::Result<oneshot::Receiver<()>> {
        let (on_durable, durable) = oneshot::channel();

        let append = Append {
            batches,
            on_durable,
        };
        self.0
            .send(append)
            .await
            .map_err(|_| io::Error::other("the committer has stopped"))?;

        Ok(durable)
    }
}

struct Committer {
    file: File,
    region: usize,
    /// The position of the next block within the region.
    region_end: usize,
    tails: Vec<Vec<u8>>,
    flushed_at: Instant,
    flusher: SyncSender<Flush>,
}

impl Committer {
    fn run(mut self, mut queue: mpsc::Receiver<Append>) -> io::Result<()> {
        let mut appends = Vec::new();
        let mut block = Vec::new();

        while queue.blocking_recv_many(&mut appends, MAX_QUEUED_APPENDS) > 0 {
            block.clear();
            appends
                .iter()
                .for_each(|append| block.extend_from_slice(&append.batches));
            self.commit(&mut block)?;

            for append in appends.drain(..) {
                for batch in wire::batches(&append.batches) {
                    self.tails[batch.partition()].extend_from_slice(batch.0);
                }

                let gone = |()| io::Error::other("the node has stopped");
                append.on_durable.send(()).map_err(gone)?;
            }

            if self.flushed_at.elapsed() >= WRITE_INTERVAL {
                self.flush_unless_busy();
            }
        }

        Ok(())
    }

    fn commit(&mut self, block: &mut Vec<u8>) -> io::Result<()> {
        block.extend(crc32c::crc32c(block).to_be_bytes());
        block.resize(block.len().next_multiple_of(BLOCK_ALIGNMENT), 0);
        if block.len() > REGION_BYTES {
            return Err(io::Error::other(
                "a commit exceeds a region; lower the rate",
            ));
        }

        if self.region_end + block.len() > REGION_BYTES {
            self.switch_region()?;
        }

        let position = self.region * REGION_BYTES + self.region_end;
        self.file.write_all_at(block, position as u64)?;
        self.region_end += block.len();

        self.file.sync_data()
    }

    /// Starts freeing the current region. The flusher accepts that only after it has freed the other.
    fn switch_region(&mut self) -> io::Result<()> {
        let flush = self.take_flush(true);
        self.flusher
            .send(flush)
            .map_err(|_| io::Error::other("the flusher has stopped"))?;

        self.region = 1 - self.region;
        self.region_end = 0;
        Ok(())
    }

    fn flush_unless_busy(&mut self) {
        let flush = self.take_flush(false);

        if let Err(TrySendError::Full(flush) | TrySendError::Disconnected(flush)) =
            self.flusher.try_send(flush)
        {
            self.tails = flush.tails;
        }
    }

    fn take_flush(&mut self, frees_region: bool) -> Flush {
        self.flushed_at = Instant::now();

        let empty = vec![Vec::new(); self.tails.len()];
        Flush {
            tails: std::mem::replace(&mut self.tails, empty),
            frees_region,
        }
    }
}

fn run_flusher(flushes: &Receiver<Flush>, mut segments: Vec<File>) -> io::Result<()> {
    for flush in flushes {
        for (segment, tail) in segments.iter_mut().zip(flush.tails) {
            segment.write_all(&tail)?;
        }

        if flush.frees_region {
            segments.iter().try_for_each(File::sync_data)?;
        }
    }

    Ok(())
}
