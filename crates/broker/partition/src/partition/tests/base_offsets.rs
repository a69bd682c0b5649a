//! Tests that a connection does not send a batch with a wrong base offset from a file.

use super::run_group_commit;
use crate::partition::testing::{new_leader_partition, sample_batch};
use log_dirs::{Committer, SegmentFile};
use network::SendFile;
use partition_log::{Disk, FaultyMemDisk};
use std::path::Path;
use std::sync::Arc;
use test_util::ManualClock;
use types::{Offset, Timestamp};

/// Enough batches for a slice that the log does not check itself.
const BATCHES: usize = 200;
const MISPLACED_BATCH: usize = 150;

#[test]
fn send_of_a_wrong_base_offset_fails_and_the_retry_ends_before_it() {
    for is_cached in [true, false] {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let partition = new_leader_partition(&disk, &committer, 0);

        let batch = sample_batch();
        for _ in 0..BATCHES {
            partition.append_internal(&batch, Timestamp(0)).unwrap();
        }
        assert!(run_group_commit(&disk, &committer));
        partition.lock().log.roll().unwrap();

        let misplaced_position = MISPLACED_BATCH * batch.len();
        let segment = Path::new("/d/t-0/00000000000000000000.log");
        disk.flip_bit(segment, misplaced_position + 7, 0);

        let end = partition.log_end();
        let read = || partition.lock().log.read(Offset::ZERO, end, 1 << 20, true);
        let slice = read().unwrap();
        let file = SegmentFile {
            file: slice.file,
            page_cache_start_position: slice.page_cache_start_position,
        };

        if is_cached {
            assert!(file.is_in_memory(0, slice.len));
        } else {
            file.read_ahead(0, slice.len);
        }
        assert!(matches!(file.with_fd(&mut |_| Ok(1)), Some(Err(_))));
        assert_eq!(read().unwrap().len, misplaced_position);
    }
}
