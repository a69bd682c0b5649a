//! Checks that appends and lookups in a warm log do not allocate, apart from occasional index growth and index reads.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch};
use std::path::Path;
use std::sync::Arc;
use test_util::TempDir;
use thalweg_partition_log::{Log, LogConfig, LogOptions, RealDisk};
use types::{LeaderEpoch, Offset, Timestamp};

#[global_allocator]
static ALLOCATOR: counting_allocator::CountingAllocator = counting_allocator::CountingAllocator;

const ROUNDS: i64 = 2_000;

fn count_allocations(work: impl FnOnce()) -> u64 {
    let before = counting_allocator::thread_allocations();
    work();
    counting_allocator::thread_allocations() - before
}

fn append(log: &mut Log, batch: &[u8], rounds: i64) {
    let valid = ValidBatch::from_internal_batch(batch).unwrap();
    for _ in 0..rounds {
        log.append(Timestamp(1_000), &valid, LeaderEpoch(0))
            .unwrap();
    }
}

#[test]
fn warm_log_does_not_allocate_per_append_or_read() {
    let dir = TempDir::new_in(Path::new(env!("CARGO_TARGET_TMPDIR")), "steady-state");
    let options = LogOptions {
        partition_dir: dir.join("t-0").into(),
        config: LogConfig::default().into(),
        recovery_point: Offset::ZERO,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown: false,
    };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..10 {
        let record = NewRecord {
            timestamp: Timestamp(1_000),
            value: Some(&[b'x'; 100]),
            ..NewRecord::default()
        };
        builder.append(&record);
    }
    let batch = builder.build();
    let mut log = Log::create(Arc::new(RealDisk::new()), options).unwrap();
    append(&mut log, &batch, ROUNDS);
    let appending = count_allocations(|| append(&mut log, &batch, ROUNDS));
    let reading = count_allocations(|| {
        for at in 0..ROUNDS {
            let slice = log
                .read(Offset(at * 10), log.log_end(), 4_096, true)
                .unwrap();
            assert!(slice.len > 0);
        }
    });
    let few = u64::try_from(ROUNDS).unwrap() / 100;
    assert!(
        appending <= few && reading <= few,
        "{appending} allocations in {ROUNDS} appends, and {reading} in as many reads"
    );
}
