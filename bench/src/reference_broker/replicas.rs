//! Simulates the minimum work needed to replicate to three replicas with fsync. It uses no broker, no Kafka protocol
//! and no indexes.
//!
//! A producer sends several batches at a time over loopback. The leader validates and writes them, forwards them to two
//! followers and syncs. Each follower verifies the checksums, then writes and syncs too. The producer gets its response
//! when all three replicas have synced. Any broker that implements the Kafka protocol has to do at least this much.

use crate::connection::{UNPACED_CONGESTION_CONTROL, connect};
use crate::load::stats::{LoadStats, StopCondition};
use conformance::error::{ErrorContext, TestError};
use conformance::process::now;
use record::{BatchValidationConfig, BatchView, CompressionScratch, TimestampType};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use types::Timestamp;

/// Accepts uncompressed batches of up to 1 MiB, with any timestamps.
const PRODUCE_POLICY: BatchValidationConfig = BatchValidationConfig {
    batch_bytes_max: 1 << 20,
    max_decompressed_record_bytes: 1 << 20,
    max_decompressed_batch_bytes: 1 << 20,
    timestamp_type: TimestampType::CreateTime,
    timestamp_before_max_ms: i64::MAX,
    timestamp_after_max_ms: i64::MAX,
    is_compacted_topic: false,
    compression: None,
    now: Timestamp(0),
};

/// Replicates `batch` repeatedly until the stop condition is met. The producer sends `depth` copies of the batch at a
/// time, and these count as one request. `paths` are the three replica files, which are removed afterward.
pub fn replicate(
    paths: &[PathBuf; 3],
    batch: &[u8],
    depth: usize,
    until: &StopCondition,
) -> Result<LoadStats, TestError> {
    let create = |path: &PathBuf| {
        File::options().read(true).write(true).create(true).truncate(true).open(path).context(path.display())
    };
    let (leader_file, first, second) = (create(&paths[0])?, create(&paths[1])?, create(&paths[2])?);
    let ((mut producer, produced), (to_first, at_first), (to_second, at_second)) =
        (loopback_pair()?, loopback_pair()?, loopback_pair()?);
    let sizes = (batch.len(), depth);
    let counts = std::thread::scope(|scope| {
        let replicas = [
            scope.spawn(|| run_replica(&leader_file, produced, &mut [to_first, to_second], sizes)),
            scope.spawn(|| run_replica(&first, at_first, &mut [], sizes)),
            scope.spawn(|| run_replica(&second, at_second, &mut [], sizes)),
        ];
        let counts = produce(&mut producer, batch, depth, until);
        drop(producer);
        for replica in replicas {
            replica.join().map_err(|_| TestError::Failed("a bare replica's thread panicked".to_owned()))??;
        }
        Ok::<_, TestError>(counts?)
    })?;
    paths.iter().try_for_each(|path| std::fs::remove_file(path).context(path.display()))?;
    Ok(counts)
}

/// Returns both ends of a loopback connection.
fn loopback_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    rustix::net::sockopt::set_tcp_congestion(&listener, UNPACED_CONGESTION_CONTROL)?;
    let ends = (connect(&listener.local_addr()?.to_string())?, listener.accept()?.0);
    ends.0.set_nodelay(true).and_then(|()| ends.1.set_nodelay(true))?;
    Ok(ends)
}

fn produce(leader: &mut TcpStream, batch: &[u8], depth: usize, until: &StopCondition) -> io::Result<LoadStats> {
    let mut counts = LoadStats::default();
    while !until.is_reached(now(), counts.bytes) {
        let sent = now();
        (0..depth).try_for_each(|_| leader.write_all(batch))?;
        leader.read_exact(&mut [0])?;
        counts.record_request(batch.len() * depth, now() - sent);
    }
    Ok(counts)
}

/// Runs a replica, which stores the batches read from `source` and forwards them to `followers`. Returns when `source`
/// is closed.
fn run_replica(
    file: &File,
    mut source: TcpStream,
    followers: &mut [TcpStream],
    (batch_bytes, depth): (usize, usize),
) -> io::Result<()> {
    let (mut round, mut end, mut scratch) = (vec![0; batch_bytes * depth], 0, CompressionScratch::default());
    loop {
        for batch in round.chunks_mut(batch_bytes) {
            match source.read_exact(batch) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                read => read?,
            }
            let is_valid = match followers {
                [] => BatchView::parse(batch).is_ok_and(|(batch, _)| batch.verify_crc().is_ok()),
                _ => record::validate(batch, &PRODUCE_POLICY, &mut scratch).is_ok(),
            };
            if !is_valid {
                return Err(ErrorKind::InvalidData.into());
            }
        }
        file.write_all_at(&round, end)?;
        let from = end;
        end += round.len() as u64;
        for follower in &*followers {
            let mut sent = from;
            while sent < end {
                let left = (end - sent) as usize;
                if rustix::fs::sendfile(follower, file, Some(&mut sent), left)? == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
            }
        }
        file.sync_data()?;
        followers.iter_mut().try_for_each(|follower| follower.read_exact(&mut [0]))?;
        source.write_all(&[0])?;
    }
}

#[cfg(test)]
mod tests {
    use super::replicate;
    use crate::load::stats::StopCondition;
    use crate::wire::batch;
    use conformance::process::CLIENT_DEADLINE;

    #[test]
    fn minimal_replication_counts_only_valid_batches_and_deletes_its_files() {
        let name = |id| format!("thalweg-bare-replica-{}-{id}", std::process::id());
        let paths = [1, 2, 3].map(|id| std::env::temp_dir().join(name(id)));
        let mut batch = batch::batch_of_size(1_000, 100);
        let (round_bytes, until) =
            (5 * batch.len() as u64, StopCondition::new(CLIENT_DEADLINE, 12 * batch.len() as u64));
        batch[100] ^= 1;
        assert!(replicate(&paths, &batch, 5, &until).is_err(), "a corrupt batch should be rejected");
        batch[100] ^= 1;
        let counts = replicate(&paths, &batch, 5, &until).unwrap();
        assert_eq!((counts.requests, counts.bytes), (3, 3 * round_bytes));
        assert!(!paths.iter().any(|path| path.exists()));
    }
}
