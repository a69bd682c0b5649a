use super::*;
use std::sync::atomic::AtomicBool;
use std::task::Wake;
use types::SeededRng;

/// A waker that records whether it was woken.
#[derive(Default)]
struct FlagWaker(AtomicBool);

impl Wake for FlagWaker {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl FlagWaker {
    fn take_woken(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// A simulated connection that is receiving one frame.
struct FakeConnection {
    share: RequestReservation,
    frame: usize,
    flag: Arc<FlagWaker>,
}

impl FakeConnection {
    fn new(memory: &Arc<RequestMemory>, frame: usize) -> FakeConnection {
        FakeConnection {
            share: RequestReservation::new(memory),
            frame,
            flag: Arc::default(),
        }
    }

    fn grow(&mut self, bytes: usize) -> ReserveOutcome {
        let waker = Waker::from(Arc::clone(&self.flag));
        self.share
            .grow(bytes, self.frame, Some(&Context::from_waker(&waker)))
    }
}

const LARGE_FRAME_BYTES: usize = 10 << 20;

#[test]
fn waiters_are_served_in_arrival_order() {
    let memory = RequestMemory::new(100);
    let (mut holder, mut first, mut second) = (
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
    );
    assert_eq!(holder.grow(80), ReserveOutcome::Granted);
    assert_eq!(
        (first.grow(40), second.grow(20)),
        (ReserveOutcome::Unavailable, ReserveOutcome::Unavailable)
    );
    assert_eq!(
        (memory.used_bytes(), memory.waiter_count()),
        (80, 2),
        "a request that fits should not overtake earlier waiters"
    );
    assert!(first.share.is_waiting() && holder.share.has_waiters());
    holder.share.shrink(0);
    assert!(first.flag.take_woken() && !second.flag.take_woken());
    assert_eq!(
        second.grow(20),
        ReserveOutcome::Unavailable,
        "a later waiter should not go first, even though memory is free"
    );
    assert_eq!(first.grow(40), ReserveOutcome::Granted);
    assert!(second.flag.take_woken());
    assert_eq!(second.grow(20), ReserveOutcome::Granted);
    assert_eq!((memory.used_bytes(), memory.waiter_count()), (60, 0));
}

#[test]
fn small_frame_has_priority_over_large_ones() {
    let memory = RequestMemory::new(100);
    let (mut holder, mut large, mut small) = (
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
        FakeConnection::new(&memory, 1 << 20),
    );
    assert_eq!(
        (holder.grow(90), large.grow(50)),
        (ReserveOutcome::Granted, ReserveOutcome::Unavailable)
    );
    assert_eq!(small.grow(5), ReserveOutcome::Granted);
    assert_eq!(small.grow(20), ReserveOutcome::Unavailable);
    holder.share.shrink(0);
    large.flag.take_woken();
    assert!(small.flag.take_woken());
    assert_eq!(
        (small.grow(20), large.grow(50)),
        (ReserveOutcome::Granted, ReserveOutcome::Granted)
    );
}

#[test]
fn one_connection_may_exceed_memory_limit_to_avoid_deadlock() {
    let memory = RequestMemory::new(100);
    let (mut one, mut other) = (
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
    );
    assert_eq!(
        (one.grow(50), other.grow(50)),
        (ReserveOutcome::Granted, ReserveOutcome::Granted)
    );
    assert_eq!(
        one.grow(60),
        ReserveOutcome::Unavailable,
        "the limit should hold while another connection can still finish"
    );
    assert_eq!(other.grow(60), ReserveOutcome::Unavailable);
    assert!(one.flag.take_woken());
    assert_eq!(
        (one.grow(60), one.grow(400)),
        (ReserveOutcome::Granted, ReserveOutcome::Granted),
        "the limit may be exceeded until the frame is complete"
    );
    assert_eq!(
        other.grow(60),
        ReserveOutcome::Unavailable,
        "only one connection at a time may exceed the limit"
    );
    one.share.on_frame_complete();
    other.flag.take_woken();
    one.share.shrink(0);
    assert!(other.flag.take_woken());
    assert_eq!(
        (other.grow(60), memory.used_bytes()),
        (ReserveOutcome::Granted, 60)
    );
}

#[test]
fn dropped_reservation_releases_memory_and_queue_position() {
    let memory = RequestMemory::new(100);
    let mut holder = FakeConnection::new(&memory, LARGE_FRAME_BYTES);
    assert_eq!(holder.grow(90), ReserveOutcome::Granted);
    let (mut first, mut second) = (
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
        FakeConnection::new(&memory, LARGE_FRAME_BYTES),
    );
    assert_eq!(
        (first.grow(10), first.grow(20), second.grow(10)),
        (
            ReserveOutcome::Granted,
            ReserveOutcome::Unavailable,
            ReserveOutcome::Unavailable
        )
    );
    drop(first);
    assert!(second.flag.take_woken());
    assert_eq!(
        (second.grow(10), memory.used_bytes(), memory.waiter_count()),
        (ReserveOutcome::Granted, 100, 0)
    );
    drop((holder, second));
    assert_eq!((memory.used_bytes(), memory.state.lock().active), (0, 0));
}

/// Connections receive frames of random sizes, and waiting connections resume in random order when woken. Every frame
/// must complete. This sometimes requires exceeding the memory limit, but never by more than one frame.
/// Covers attack S03 of `docs/internals/attacks.md`.
#[test]
fn all_frames_complete_and_memory_overshoot_is_at_most_one_frame() {
    const FRAME_MAX: usize = 4 << 20;
    const MEMORY_LIMIT_BYTES: usize = 6 << 20;
    let mut beyond = 0;
    for seed in 0..200 {
        let mut rng = SeededRng::new(seed);
        let memory = RequestMemory::new(MEMORY_LIMIT_BYTES);
        let mut connections: Vec<_> = (0..20).map(|_| FakeConnection::new(&memory, 0)).collect();
        let mut frames_left = [3; 20];
        let mut ready: Vec<usize> = (0..20).collect();
        while !ready.is_empty() {
            let at = ready.swap_remove(rng.below(ready.len() as u64) as usize);
            let one = &mut connections[at];
            if one.frame == 0 {
                one.frame = 1 + rng.below(FRAME_MAX as u64) as usize;
            }
            let requested = (one.share.bytes() * 2).clamp(16 << 10, one.frame.max(16 << 10));
            if one.grow(requested) == ReserveOutcome::Granted {
                if one.share.bytes() >= one.frame {
                    one.share.on_frame_complete();
                    one.share.shrink(0);
                    one.frame = 0;
                    frames_left[at] -= 1;
                }
                if frames_left[at] > 0 {
                    ready.push(at);
                }
            }
            assert!(
                memory.used_bytes() <= MEMORY_LIMIT_BYTES + FRAME_MAX,
                "seed {seed}: {} bytes",
                memory.used_bytes()
            );
            beyond = beyond.max(memory.used_bytes());
            let woken = (0..20)
                .filter(|at| connections[*at].flag.take_woken() && !ready.contains(at))
                .collect::<Vec<_>>();
            ready.extend(woken.into_iter().filter(|at| frames_left[*at] > 0));
        }
        assert_eq!(
            frames_left,
            [0; 20],
            "seed {seed}: {} bytes are in use and no connection makes progress",
            memory.used_bytes()
        );
        assert_eq!((memory.used_bytes(), memory.waiter_count()), (0, 0));
    }
    assert!(
        beyond > MEMORY_LIMIT_BYTES,
        "the test never exercised exceeding the limit"
    );
}
