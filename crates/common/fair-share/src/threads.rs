//! A thread pool for each active user, so that the kernel's scheduler divides the CPU among users, not among requests.
//!
//! Each pool has a monitor thread, which measures the pool's CPU time and moves it through these states:
//!
//! | from | to | trigger |
//! |---|---|---|
//! | normal | low priority | the pool uses more than [`CPU_BUDGET`] in one [`MONITOR_INTERVAL`] |
//! | low priority | retired | the pool stays within the budget for [`QUIET_INTERVALS`] |
//! | any | retired | the pool has no lease for [`QUIET_INTERVALS`] |
//!
//! A thread cannot regain its priority, so the user's next lease starts a new pool. A retired pool stops when its last
//! lease is dropped.

use crate::account::Account;
use parking_lot::Mutex;
use platform::OsThread;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

const MONITOR_INTERVAL: Duration = Duration::from_millis(200);
/// The CPU time that a user's threads can use in one interval at normal priority: half of one core.
const CPU_BUDGET: Duration = Duration::from_millis(100);
/// The number of consecutive quiet intervals after which a pool is retired.
const QUIET_INTERVALS: u32 = 50;

/// The settings of each user's pool.
#[derive(Clone, Copy, Debug)]
pub struct ThreadOptions {
    /// The name of the threads.
    pub name: &'static str,
    /// The number of threads that run asynchronous tasks.
    pub workers: usize,
    /// Maximum number of additional threads for blocking tasks.
    pub max_blocking_threads: usize,
    /// The stack size of each thread, in bytes.
    pub stack_bytes: usize,
}

type Pools = Mutex<BTreeMap<Account, ThreadLease>>;

/// The thread pools of all users. A pool starts with its first lease, and stops when it has been unused for 10 s.
#[derive(Debug)]
pub struct UserThreads {
    options: ThreadOptions,
    pools: Arc<Pools>,
}

/// Keeps one user's pool running.
#[derive(Clone, Debug)]
pub struct ThreadLease(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    handle: Handle,
    is_retired: watch::Sender<bool>,
}

impl ThreadLease {
    /// Returns the pool's runtime, which has timers but no I/O driver.
    #[must_use]
    pub fn handle(&self) -> &Handle {
        &self.0.handle
    }

    /// Completes when long-lived work should move to a new lease, to regain the normal priority.
    pub(crate) async fn retired(&self) {
        let mut is_retired = self.0.is_retired.subscribe();
        let waited = is_retired.wait_for(|is_retired| *is_retired).await;

        assert!(waited.is_ok(), "the lease holds the sender");
    }
}

impl UserThreads {
    /// Creates the set of pools without starting any thread.
    #[must_use]
    pub fn new(options: ThreadOptions) -> UserThreads {
        UserThreads {
            options,
            pools: Arc::default(),
        }
    }

    /// Returns a lease on the pool of `account`, and starts the pool if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the operating system refuses to start a thread.
    pub fn lease(&self, account: &Account) -> io::Result<ThreadLease> {
        let mut pools = self.pools.lock();
        if let Some(lease) = pools.get(account) {
            return Ok(lease.clone());
        }

        let lease = self.start_pool(account)?;
        pools.insert(account.clone(), lease.clone());
        Ok(lease)
    }

    /// Starts a runtime for `account`, and the thread that monitors its threads and finally shuts it down.
    fn start_pool(&self, account: &Account) -> io::Result<ThreadLease> {
        // The monitor starts first, because it must own the runtime: asynchronous code may not drop one.
        let (monitor_tx, monitor_rx) =
            std::sync::mpsc::sync_channel::<(Monitor, tokio::runtime::Runtime)>(1);
        std::thread::Builder::new()
            .name("user-monitor".to_owned())
            .spawn(move || {
                if let Ok((monitor, runtime)) = monitor_rx.recv() {
                    monitor.run();
                    runtime.shutdown_background();
                }
            })?;

        let threads = Arc::new(Mutex::new(PoolThreads::default()));
        let runtime = self.build_runtime(&threads)?;
        let pool = Arc::new(Pool {
            handle: runtime.handle().clone(),
            is_retired: watch::Sender::new(false),
        });

        let monitor = Monitor {
            account: account.clone(),
            pools: Arc::downgrade(&self.pools),
            pool: Arc::downgrade(&pool),
            threads,
        };
        let sent = monitor_tx.send((monitor, runtime));
        assert!(sent.is_ok(), "the monitor thread waits for its pool");

        Ok(ThreadLease(pool))
    }

    /// Builds a runtime that keeps `threads` up to date with the threads that it runs.
    fn build_runtime(
        &self,
        threads: &Arc<Mutex<PoolThreads>>,
    ) -> io::Result<tokio::runtime::Runtime> {
        let started = Arc::clone(threads);
        let stopped = Arc::clone(threads);

        Builder::new_multi_thread()
            .worker_threads(self.options.workers)
            .max_blocking_threads(self.options.max_blocking_threads)
            .thread_name(self.options.name)
            .thread_stack_size(self.options.stack_bytes)
            .on_thread_start(move || started.lock().add(OsThread::current()))
            .on_thread_stop(move || stopped.lock().remove(OsThread::current()))
            .enable_time()
            .build()
    }
}

/// The running threads of a pool. A thread removes itself before it exits, so every identifier here is valid.
#[derive(Default)]
struct PoolThreads {
    /// The CPU time of each thread at the last measurement.
    cpu_times: BTreeMap<OsThread, Duration>,
    has_low_priority: bool,
}

impl PoolThreads {
    fn add(&mut self, thread: OsThread) {
        self.cpu_times.insert(thread, Duration::ZERO);

        if self.has_low_priority {
            lower_priority(thread);
        }
    }

    fn remove(&mut self, thread: OsThread) {
        self.cpu_times.remove(&thread);
    }

    /// Returns the CPU time that the threads have used since the last call.
    fn measure(&mut self) -> Duration {
        let mut used = Duration::ZERO;

        for (thread, measured) in &mut self.cpu_times {
            match thread.cpu_time() {
                Ok(total) => {
                    used += total.saturating_sub(*measured);
                    *measured = total;
                }
                Err(error) => tracing::debug!(%error, "failed to read the CPU time of a thread"),
            }
        }

        used
    }
}

fn lower_priority(thread: OsThread) {
    if let Err(error) = thread.lower_priority() {
        // This also happens if the whole process already has a lower priority.
        tracing::debug!(%error, "failed to lower the priority of a thread");
    }
}

struct Monitor {
    account: Account,
    pools: Weak<Pools>,
    pool: Weak<Pool>,
    threads: Arc<Mutex<PoolThreads>>,
}

impl Monitor {
    /// Returns when the pool has no lease left.
    fn run(self) {
        let mut quiet_intervals = 0;

        while self.pool.strong_count() > 0 {
            std::thread::park_timeout(MONITOR_INTERVAL);

            let is_within_budget = self.enforce_budget();
            // The map of pools holds one lease.
            let is_unused = self.pool.strong_count() == 1;
            let is_quiet = is_within_budget && (is_unused || self.threads.lock().has_low_priority);

            quiet_intervals = if is_quiet { quiet_intervals + 1 } else { 0 };
            if quiet_intervals == QUIET_INTERVALS {
                self.retire();
            }
        }
    }

    /// Lowers the pool's priority if it has exceeded its budget in the last interval. Returns false in that case.
    fn enforce_budget(&self) -> bool {
        let mut threads = self.threads.lock();
        if threads.measure() <= CPU_BUDGET {
            return true;
        }

        if let Account::User(user) = &self.account
            && !threads.has_low_priority
        {
            tracing::debug!(%user, "user exceeded the CPU budget; lowering the priority of the user's threads");
            threads.has_low_priority = true;
            threads.cpu_times.keys().copied().for_each(lower_priority);
        }

        false
    }

    fn retire(&self) {
        let (Some(pools), Some(pool)) = (self.pools.upgrade(), self.pool.upgrade()) else {
            return;
        };

        pools
            .lock()
            .retain(|_, lease| !Arc::ptr_eq(&lease.0, &pool));
        pool.is_retired.send_replace(true);
    }
}

#[cfg(test)]
impl UserThreads {
    /// Retires the pool of `account`, as its monitor would.
    pub(crate) fn retire(&self, account: &Account) {
        let lease = self
            .pools
            .lock()
            .remove(account)
            .expect("the user has a pool");
        lease.0.is_retired.send_replace(true);
    }
}

#[cfg(test)]
mod tests {
    use super::{Account, Arc, CPU_BUDGET, Monitor, Mutex, OsThread, PoolThreads, Weak};

    fn nice_of_this_thread() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_, after_name) = stat.rsplit_once(')').unwrap();

        after_name
            .split_whitespace()
            .nth(16)
            .unwrap()
            .parse()
            .unwrap()
    }

    #[test]
    fn thread_above_the_cpu_budget_gets_a_low_priority() {
        let exceed_budget = || {
            let thread = OsThread::current();
            let monitor = Monitor {
                account: Account::of_principal("alice"),
                pools: Weak::new(),
                pool: Weak::new(),
                threads: Arc::new(Mutex::new(PoolThreads::default())),
            };
            monitor.threads.lock().add(thread);
            assert!(monitor.enforce_budget());

            let start = thread.cpu_time().unwrap();
            while thread.cpu_time().unwrap() - start <= CPU_BUDGET {}
            assert!(!monitor.enforce_budget());
            assert!(nice_of_this_thread() >= 10);
        };

        std::thread::scope(|scope| scope.spawn(exceed_budget).join()).unwrap();
    }
}
