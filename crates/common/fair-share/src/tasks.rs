//! Runs a future on its user's threads, so that neither its computations nor its blocking calls delay other users.
//!
//! Only the polls move to the user's threads. The sockets, timers and tasks that the future creates belong to the
//! caller's runtime. They therefore outlive the user's pool, and keep working while the user's threads are busy.

use crate::account::Account;
use crate::threads::{ThreadLease, ThreadOptions, UserThreads};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};

/// The minimum number of threads of a user, so that a few slow requests do not delay that user's other requests.
const MIN_WORKERS: usize = 4;
/// The number of threads that all anonymous clients share, as a multiple of the threads of one user.
const ANONYMOUS_WORKERS_FACTOR: usize = 4;
/// Twice the stack size for which the nesting limits of SQL statements and schemas are chosen.
const STACK_BYTES: usize = 16 << 20;

static USER_THREADS: LazyLock<UserThreads> = LazyLock::new(|| request_threads(1));
static ANONYMOUS_THREADS: LazyLock<UserThreads> =
    LazyLock::new(|| request_threads(ANONYMOUS_WORKERS_FACTOR));

fn request_threads(factor: usize) -> UserThreads {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);

    UserThreads::new(ThreadOptions {
        name: "user-requests",
        workers: cores.max(MIN_WORKERS * factor),
        max_blocking_threads: 1,
        stack_bytes: STACK_BYTES,
    })
}

/// Runs `work` on the threads of `account`. Dropping the returned future drops `work` after its current poll.
///
/// `work` must not call `spawn_local` or `block_in_place`.
///
/// # Panics
///
/// Panics outside a Tokio runtime, if `work` panics, or if the operating system refuses to start a thread.
pub fn run<F>(account: Account, work: F) -> impl Future<Output = F::Output> + Send
where
    F: Future<Output: Send> + Send + 'static,
{
    let threads = match account {
        Account::Anonymous => &ANONYMOUS_THREADS,
        Account::User(_) => &USER_THREADS,
    };

    run_on(threads, account, Box::pin(work))
}

/// Starts `work` on the threads of `account`, as [`run`] does. It runs to completion even if the handle is dropped.
pub fn spawn<F>(account: Account, work: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(run(account, work))
}

/// A future that is polled and dropped in the context of the caller's runtime, whichever thread does so.
struct OnCallerRuntime<F> {
    caller: Handle,
    /// `None` only during `drop`.
    work: Option<Pin<Box<F>>>,
}

impl<F: Future> Future for OnCallerRuntime<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let OnCallerRuntime { caller, work } = self.get_mut();
        let work = work.as_mut().expect("only `drop` takes the work");

        let _entered = caller.enter();
        work.as_mut().poll(context)
    }
}

impl<F> Drop for OnCallerRuntime<F> {
    fn drop(&mut self) {
        // A destructor can spawn a task, for example to abort an upload.
        let _entered = self.caller.enter();
        self.work = None;
    }
}

/// The result of running a future on one pool.
enum Progress<F: Future> {
    Finished(F::Output),
    PoolRetired(F),
}

async fn run_on<F>(threads: &UserThreads, account: Account, work: Pin<Box<F>>) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut work = OnCallerRuntime {
        caller: Handle::current(),
        work: Some(work),
    };

    loop {
        let lease = threads
            .lease(&account)
            .expect("the operating system should start a thread");
        let pool = lease.handle().clone();

        // Unlike a `JoinHandle`, a `JoinSet` aborts its task if the caller drops this future.
        let mut task = JoinSet::new();
        task.spawn_on(run_until_retired(lease, work), &pool);

        match task.join_next().await.expect("the set has one task") {
            Ok(Progress::Finished(output)) => return output,
            Ok(Progress::PoolRetired(unfinished)) => work = unfinished,
            // The task holds a lease, so its runtime cannot have canceled it.
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
}

async fn run_until_retired<F: Future + Unpin>(lease: ThreadLease, mut work: F) -> Progress<F> {
    tokio::select! {
        biased;
        output = &mut work => Progress::Finished(output),
        () = lease.retired() => Progress::PoolRetired(work),
    }
}

#[cfg(test)]
mod tests {
    use super::{Account, request_threads, run, run_on, spawn};
    use std::sync::Arc;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn user_who_blocks_every_thread_does_not_block_others() {
        let [alice, bob] = ["alice", "bob"].map(Account::of_principal);
        let gate = Arc::new(parking_lot::RwLock::new(()));
        std::mem::forget(gate.write());

        let (started_tx, mut started_rx) = tokio::sync::mpsc::channel(1000);
        for _ in 0..1000 {
            let gate = Arc::clone(&gate);
            let started_tx = started_tx.clone();
            spawn(alice.clone(), async move {
                started_tx.try_send(()).unwrap();
                drop(gate.read());
            });
        }
        started_rx.recv().await.unwrap();

        let with_timer = async {
            tokio::time::timeout(std::time::Duration::ZERO, std::future::pending::<()>()).await
        };
        assert!(run(bob, with_timer).await.is_err());
    }

    #[tokio::test]
    async fn work_moves_to_a_new_pool_when_its_pool_is_retired() {
        let threads = request_threads(1);
        let alice = Account::of_principal("alice");
        let old_pool = threads.lease(&alice).unwrap();

        let (finish_tx, finish_rx) = oneshot::channel();
        let (started_tx, started_rx) = oneshot::channel();
        let work = async {
            started_tx.send(()).unwrap();
            finish_rx.await.unwrap()
        };
        let retire = async {
            started_rx.await.unwrap();
            threads.retire(&alice);

            while old_pool.handle().metrics().num_alive_tasks() > 0 {
                tokio::task::yield_now().await;
            }
            finish_tx.send(7).unwrap();
        };

        let (output, ()) = tokio::join!(run_on(&threads, alice.clone(), Box::pin(work)), retire);
        assert_eq!(output, 7);
    }

    #[tokio::test]
    async fn dropping_the_future_drops_the_work() {
        let (started_tx, started_rx) = oneshot::channel();
        let (held, dropped) = oneshot::channel::<()>();
        let work = async move {
            let _held = held;
            started_tx.send(()).unwrap();
            std::future::pending::<()>().await;
        };

        tokio::select! {
            () = run(Account::Anonymous, work) => unreachable!("the work never ends"),
            started = started_rx => started.unwrap(),
        }
        assert!(dropped.await.is_err());
    }
}
