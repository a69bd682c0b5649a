//! Standby replicas of tasks that run in other processes. They follow the changelogs so that this process can take over
//! such a task immediately.

use crate::active_task::ActiveTask;
use crate::active_task::ActiveTasks;
use crate::error::Error;
use crate::worker::changelog_records::apply_changelog_records;
use crate::worker::shared_state::SharedAppState;
use client::{Client, Consumer, ConsumerOptions, OffsetResetPolicy, PartitionRecords, Start};

pub(super) struct StandbyTasks {
    tasks: ActiveTasks,
    consumer: Consumer,
}

impl StandbyTasks {
    pub(super) fn new(client: &Client, shared: &SharedAppState) -> StandbyTasks {
        let options = ConsumerOptions {
            offset_reset: OffsetResetPolicy::Earliest,
            ..shared.consumer_options()
        };
        StandbyTasks {
            tasks: ActiveTasks::new(),
            consumer: Consumer::new(client.clone(), options),
        }
    }

    /// Starts following a task's changelogs.
    pub(super) async fn add(
        &mut self,
        shared: &SharedAppState,
        task: ActiveTask,
    ) -> Result<(), Error> {
        for (&changelog, from) in &task.changelog_end_offsets {
            let name = &shared.topology.topics()[changelog];
            self.consumer
                .assign(name, task.id.partition, Start::Offset(from.0))
                .await?;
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
    pub(super) async fn apply_fetched(&mut self, shared: &SharedAppState) -> Result<(), Error> {
        tokio::select! {
            biased;
            polled = self.poll(), if !self.is_idle() => self.apply_records(shared, polled?),
            () = std::future::ready(()) => Ok(()),
        }
    }

    pub(super) fn apply_records(
        &mut self,
        shared: &SharedAppState,
        polled: Vec<PartitionRecords>,
    ) -> Result<(), Error> {
        apply_changelog_records(shared, &mut self.tasks, polled).map(drop)
    }
}
