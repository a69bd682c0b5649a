//! Standby replicas of tasks that run in other processes. They follow the changelogs so that this process can take over
//! such a task immediately.

use super::restore::take_changes;
use super::{Shared, Tasks};
use crate::active_task::ActiveTask;
use crate::error::Error;
use client::{Client, Consumer, ConsumerOptions, OutOfRange, PartitionRecords, Start};

pub(super) struct Standbys {
    tasks: Tasks,
    consumer: Consumer,
}

impl Standbys {
    pub(super) fn new(client: &Client, shared: &Shared) -> Standbys {
        let options = ConsumerOptions { out_of_range: OutOfRange::Earliest, ..shared.consumer_options() };
        Standbys { tasks: Tasks::new(), consumer: Consumer::new(client.clone(), options) }
    }

    /// Starts following a task's changelogs.
    pub(super) async fn add(&mut self, shared: &Shared, task: ActiveTask) -> Result<(), Error> {
        for (&changelog, from) in &task.changelogs {
            let name = &shared.topology.topics()[changelog];
            self.consumer.assign(name, task.id.partition, Start::Offset(from.0)).await?;
        }
        self.tasks.insert(task.id, Box::new(task));
        Ok(())
    }

    pub(super) fn clear(&mut self) {
        self.consumer.unassign_all();
        self.tasks.clear();
    }

    pub(super) fn is_idle(&self) -> bool {
        self.consumer.is_idle()
    }

    /// Waits for changelog records. Canceling the future loses none.
    pub(super) async fn poll(&mut self) -> Result<Vec<PartitionRecords>, Error> {
        Ok(self.consumer.poll().await?)
    }

    /// Applies the changelog records that have already arrived, without waiting.
    pub(super) async fn take_arrived(&mut self, shared: &Shared) -> Result<(), Error> {
        tokio::select! {
            biased;
            polled = self.poll(), if !self.is_idle() => self.take(shared, polled?),
            () = std::future::ready(()) => Ok(()),
        }
    }

    pub(super) fn take(&mut self, shared: &Shared, polled: Vec<PartitionRecords>) -> Result<(), Error> {
        take_changes(shared, &mut self.tasks, polled).map(drop)
    }
}
