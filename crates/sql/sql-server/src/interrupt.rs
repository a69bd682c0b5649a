//! Stops a statement in the middle of a computation.
//!
//! Statements run on their user's threads. Dropping a future takes effect only after its current poll, which can take
//! minutes if a record is costly. The service's thread, which never runs a statement, therefore watches for timeouts,
//! cancel requests and disconnects, and raises an [`Interrupt`] that the evaluators check.

use crate::error::Error;
use fair_share::Account;
use sql_planner::Interrupt;

/// Polls `work` in the scope of `interrupt`.
pub(crate) fn interruptible<F: Future>(
    interrupt: Interrupt,
    work: F,
) -> impl Future<Output = F::Output> {
    let mut work = Box::pin(work);

    std::future::poll_fn(move |context| interrupt.scope(|| work.as_mut().poll(context)))
}

/// Fails if the current statement has been interrupted. Call this before using the result of an evaluation.
pub(crate) fn check_interrupt() -> Result<(), Error> {
    if sql_planner::is_interrupted() {
        return Err(Error::canceled());
    }

    Ok(())
}

/// Runs `work` on the threads of `account`. Dropping the future interrupts it.
pub(crate) async fn run_for_user<F>(account: Account, work: F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let guard = RaiseOnDrop(Interrupt::default());

    fair_share::run(account, interruptible(guard.0.clone(), work)).await
}

struct RaiseOnDrop(Interrupt);

impl Drop for RaiseOnDrop {
    fn drop(&mut self) {
        self.0.raise();
    }
}

#[cfg(test)]
mod tests {
    use super::{Account, Error, check_interrupt, run_for_user};
    use crate::settings::Deadline;
    use std::time::Duration;
    use tokio::sync::oneshot;

    /// Never yields, like the evaluation of a costly record.
    fn compute_until_interrupted() -> Result<(), Error> {
        loop {
            check_interrupt()?;
            std::thread::yield_now();
        }
    }

    #[tokio::test]
    async fn timeout_stops_a_computation_that_never_yields() {
        let deadline = Deadline::after(Some(Duration::from_millis(20)));
        let statement = deadline.run(async { compute_until_interrupted() });

        let error = run_for_user(Account::Anonymous, statement)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("statement timeout"), "{error}");
    }

    #[tokio::test]
    async fn disconnect_stops_a_computation_that_never_yields() {
        let (started_tx, started_rx) = oneshot::channel();
        let (outcome_tx, outcome_rx) = oneshot::channel();
        let statement = async {
            started_tx.send(()).unwrap();
            outcome_tx.send(compute_until_interrupted()).unwrap();
        };

        tokio::select! {
            () = run_for_user(Account::Anonymous, statement) => unreachable!("the computation never ends"),
            started = started_rx => started.unwrap(),
        }
        assert!(outcome_rx.await.unwrap().is_err());
    }
}
