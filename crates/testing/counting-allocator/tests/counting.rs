//! Checks the allocator's counts. This must be the only test in the file, because memory held by concurrent tests would
//! count as live bytes.

use std::hint::black_box;

#[global_allocator]
static ALLOCATOR: thalweg_counting_allocator::CountingAllocator =
    thalweg_counting_allocator::CountingAllocator;

const ALLOCATION_BYTES: usize = 1 << 24;

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "checks that another thread's allocations are counted separately"
)]
fn allocator_tracks_per_thread_allocation_count_and_total_live_bytes() {
    let (calls, live) = (
        thalweg_counting_allocator::thread_allocations(),
        thalweg_counting_allocator::live_bytes(),
    );
    let mut bytes: Vec<u8> = black_box(Vec::with_capacity(ALLOCATION_BYTES));
    assert_eq!(thalweg_counting_allocator::thread_allocations() - calls, 1);
    assert_live_bytes_delta(live, ALLOCATION_BYTES);
    bytes.reserve_exact(2 * ALLOCATION_BYTES);
    black_box(&mut bytes);
    assert_eq!(
        thalweg_counting_allocator::thread_allocations() - calls,
        2,
        "a reallocation should count as an allocation"
    );
    assert_live_bytes_delta(live, 2 * ALLOCATION_BYTES);
    drop(bytes);
    assert_eq!(
        thalweg_counting_allocator::thread_allocations() - calls,
        2,
        "freeing should not count as an allocation"
    );
    assert_live_bytes_delta(live, 0);
    let calls = thalweg_counting_allocator::thread_allocations();
    let many = || {
        (0..1_000)
            .map(|_| black_box(vec![7_u8; ALLOCATION_BYTES / 1_000]))
            .collect::<Vec<_>>()
    };
    let buffers = std::thread::spawn(many).join();
    assert!(
        thalweg_counting_allocator::thread_allocations() - calls < 100,
        "another thread's allocations should not be counted"
    );
    assert_live_bytes_delta(live, ALLOCATION_BYTES);
    drop(buffers);
}

/// Asserts that the allocated heap memory has grown by about `bytes` since it was `before`. The tolerance allows for
/// memory held by the test's own threads.
#[track_caller]
fn assert_live_bytes_delta(before: i64, bytes: usize) {
    let delta = thalweg_counting_allocator::live_bytes() - before;
    let bytes = i64::try_from(bytes).expect("the length should fit in an i64");
    assert!(
        (delta - bytes).abs() < 1 << 20,
        "{delta} bytes are allocated, expected {bytes}"
    );
}
