//! A pool of threads that exist only while there is work.
//!
//! The pool has no queue. Its owner queues the work and calls [`WorkerPool::wake`], and a thread then runs the pool's
//! job, which takes one item from that queue. If more items remain, the job calls `wake` before it processes its own,
//! so that another thread takes the next one. The simulator never starts a pool, and runs the job itself.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// How long a thread waits for work before it exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs one job on a limited number of threads, which start on demand.
#[derive(Default)]
pub struct WorkerPool(Arc<SharedPool>);

#[derive(Default)]
struct SharedPool {
    state: Mutex<PoolState>,
    wakeup: Condvar,
}

#[derive(Default)]
struct PoolState {
    thread_name: String,
    /// `None` until the pool is started, and after it is closed.
    job: Option<Arc<dyn Fn() + Send + Sync>>,
    max_threads: usize,
    /// Whether the job must run once more.
    has_work: bool,
    /// The number of threads that run the job or wait for work.
    live_threads: usize,
    /// The number of threads that run the job.
    busy_threads: usize,
    handles: Vec<JoinHandle<()>>,
}

impl PoolState {
    fn can_run_job(&self) -> bool {
        self.has_work && self.busy_threads < self.max_threads
    }
}

impl WorkerPool {
    /// Lets up to `max_threads` threads named `thread_name` run `job`. A panic ends only that run of the job.
    pub fn start(
        &self,
        thread_name: String,
        max_threads: usize,
        job: impl Fn() + Send + Sync + 'static,
    ) {
        let mut state = self.0.state.lock();
        state.thread_name = thread_name;
        state.job = Some(Arc::new(job));
        state.max_threads = max_threads;
        self.dispatch(&mut state);
    }

    /// Changes the number of threads that may run the job concurrently. Runs that are in progress continue.
    pub fn set_max_threads(&self, max_threads: usize) {
        let mut state = self.0.state.lock();
        state.max_threads = max_threads;
        self.dispatch(&mut state);
    }

    /// Makes the job run once more, as soon as a thread is free. Calls that precede that run are merged.
    pub fn wake(&self) {
        let mut state = self.0.state.lock();
        state.has_work = true;
        self.dispatch(&mut state);
    }

    /// Waits for the runs that are in progress, and drops the job.
    pub fn close(&self) {
        let mut state = self.0.state.lock();
        let job = state.job.take();
        let handles = std::mem::take(&mut state.handles);
        drop(state);

        self.0.wakeup.notify_all();
        for handle in handles {
            if handle.join().is_err() {
                tracing::error!("a thread of a worker pool panicked");
            }
        }
        drop(job);
    }

    /// Wakes or starts a thread if the job can run. If no thread can be started, the next call tries again.
    fn dispatch(&self, state: &mut PoolState) {
        if state.job.is_none() || !state.can_run_job() {
            return;
        }

        let has_idle_thread = state.live_threads > state.busy_threads;
        if has_idle_thread {
            self.0.wakeup.notify_one();
            return;
        }

        let shared = Arc::clone(&self.0);
        let builder = std::thread::Builder::new().name(state.thread_name.clone());
        match builder.spawn(move || shared.run_thread()) {
            Ok(handle) => {
                state.live_threads += 1;
                state.handles.retain(|earlier| !earlier.is_finished());
                state.handles.push(handle);
            }
            Err(error) => {
                tracing::warn!(pool = %state.thread_name, %error, "failed to start a thread; retrying")
            }
        }
    }
}

impl SharedPool {
    /// Runs the job whenever there is work. Returns when the pool is closed, or after [`IDLE_TIMEOUT`] without work.
    fn run_thread(&self) {
        let mut state = self.state.lock();
        let mut has_timed_out = false;

        while let Some(job) = state.job.clone() {
            if state.can_run_job() {
                has_timed_out = false;
                state.has_work = false;
                state.busy_threads += 1;
                // The panic hook has already logged a panic.
                MutexGuard::unlocked(&mut state, || drop(catch_unwind(AssertUnwindSafe(&*job))));
                state.busy_threads -= 1;
            } else if has_timed_out {
                break;
            } else {
                has_timed_out = self.wakeup.wait_for(&mut state, IDLE_TIMEOUT).timed_out();
            }
        }

        state.live_threads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::WorkerPool;
    use parking_lot::Mutex;
    use std::sync::Arc;
    use std::sync::mpsc::{SyncSender, sync_channel};
    use std::time::Duration;

    const TIMEOUT: Duration = Duration::from_secs(120);

    fn live_threads(pool: &WorkerPool) -> usize {
        pool.0.state.lock().live_threads
    }

    #[test]
    fn threads_start_on_demand_up_to_the_limit() {
        let (pool, (started, runs)) = (
            Arc::new(WorkerPool::default()),
            sync_channel::<SyncSender<()>>(8),
        );
        let (waker, items) = (Arc::clone(&pool), Mutex::new(4));
        // Each run blocks until the test drops the sender that it receives.
        pool.start("test".to_owned(), 2, move || {
            let mut left = items.lock();
            *left -= 1;
            if *left > 0 {
                waker.wake();
            }
            drop(left);
            let (release, released) = sync_channel(1);
            started.send(release).unwrap();
            released.recv().unwrap_err();
        });
        assert_eq!(live_threads(&pool), 0);
        pool.wake();
        let next_run = || runs.recv_timeout(TIMEOUT).unwrap();
        let (first, second) = (next_run(), next_run());
        assert_eq!(live_threads(&pool), 2);
        pool.set_max_threads(3);
        let third = next_run();
        drop(first);
        let fourth = next_run();
        assert_eq!(live_threads(&pool), 3);
        drop((second, third, fourth));
        pool.close();
        assert_eq!(
            (live_threads(&pool), Arc::strong_count(&pool)),
            (0, 1),
            "closing should drop the job"
        );
    }

    #[test]
    fn thread_survives_a_panic_of_its_job() {
        let (pool, (started, runs)) = (WorkerPool::default(), sync_channel(2));
        pool.start("test".to_owned(), 1, move || {
            started.send(()).unwrap();
            panic!("simulated bug");
        });
        for _ in 0..2 {
            pool.wake();
            runs.recv_timeout(TIMEOUT).unwrap();
        }
        pool.close();
    }
}
