//! The cleaner of a log dir: compacts the log that needs it most, and then the next. It shares the disk with producers,
//! so it holds a partition's lock only to plan and to exchange names.

mod pace;

use crate::broker::Broker;
use crate::node::flush::checkpoint;
use crate::partitions::partition::Partition;
use pace::Paced;
use partition_log::{CleanLimits, Cleaning, CleaningPlan, CleaningTally, Dirt, Pace, ReadError, checkpoint_name};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// The thread that a cleaner runs on.
#[derive(Clone, Copy)]
pub(crate) struct Thread<'a> {
    /// Waits that long; false when the node stops. Then nothing waits any longer.
    pub(crate) pause: &'a dyn Fn(Duration) -> bool,
    /// Whether to run only while no other thread wants the core.
    pub(crate) in_spare_time: &'a dyn Fn(bool),
}

/// Compacts one log of a log dir, until the node stops; false when none needs it.
pub(crate) fn clean_one(broker: &Broker, at: usize, thread: Thread<'_>) -> bool {
    let handle = &broker.log_dirs[at];
    if handle.is_offline() || broker.config.value("log.cleaner.enable") == Some("false") {
        return false;
    }
    let Some(partition) = dirtiest(broker, at) else { return false };
    match clean(broker, at, &partition, thread) {
        Ok(tally) => {
            let metrics = &broker.metrics.cleaner;
            metrics.cleanings.add(1);
            metrics.read_bytes.add(tally.read_bytes);
            metrics.written_bytes.add(tally.written_bytes);
            true
        }
        Err(ReadError::Disk(error)) => {
            handle.fail(&error);
            false
        }
        Err(error) => {
            tracing::error!(partition = %partition.tp, %error, "the log cannot be compacted, and is left as it is until the next start: `thalweg storage verify` tells more");
            partition.set_uncleanable();
            broker.metrics.cleaner.uncleanable.add(1);
            true
        }
    }
}

/// The log with the largest part that was never cleaned; before all others one whose records have waited for too long.
fn dirtiest(broker: &Broker, at: usize) -> Option<Arc<Partition>> {
    let now = broker.clock.wall();
    let all = broker.partitions.in_dir(at).into_iter();
    let dirty = all.filter_map(|partition| partition.dirt(now).map(|dirt| (partition, dirt)));
    let rank = |dirt: &Dirt| (dirt.is_overdue, dirt.millionths());
    dirty.max_by_key(|(_, dirt)| rank(dirt)).map(|(partition, _)| partition)
}

fn clean(
    broker: &Broker,
    at: usize,
    partition: &Arc<Partition>,
    thread: Thread<'_>,
) -> Result<CleaningTally, ReadError> {
    let Some(plan) = partition.plan_cleaning(broker.clock.wall())? else { return Ok(CleaningTally::default()) };
    match carry_out(broker, at, partition, &plan, thread) {
        Err(error) if partition.has_left(&plan) && may_come_of_leaving(&error) => {
            tracing::debug!(partition = %partition.tp, %error, "a cleaning is given up");
            Ok(CleaningTally::default())
        }
        cleaned => cleaned,
    }
}

/// Whether an error is what a cleaning meets when its files go meanwhile, and no fault of the disk.
fn may_come_of_leaving(error: &ReadError) -> bool {
    match error {
        ReadError::Disk(error) => error.source.kind() == ErrorKind::NotFound,
        ReadError::OutOfRange { .. } | ReadError::Corrupt(_) => true,
    }
}

fn carry_out(
    broker: &Broker,
    at: usize,
    partition: &Arc<Partition>,
    plan: &CleaningPlan,
    thread: Thread<'_>,
) -> Result<CleaningTally, ReadError> {
    let (began, handle) = (broker.clock.monotonic(), &broker.log_dirs[at]);
    let pace = Paced::new(broker, thread);
    // After a crash, records that the write-ahead file holds of these segments would be put back into the new ones.
    handle.write_ahead.retire()?;
    let limits = CleanLimits { map_bytes_max: map_bytes_max(broker), secret: broker.secret() };
    let mut cleaning = Cleaning::begin(Arc::clone(handle.dir.disk()), plan.clone(), limits, &pace)?;
    while let Some(segment) = cleaning.next_segment()? {
        match partition.take_cleaned(plan, segment)? {
            Some(old) => handle.deletions.add(old),
            // Retention has taken some of it, or the log was cut: it is looked at anew.
            None => return Ok(cleaning.tally()),
        }
        if !(thread.pause)(Duration::ZERO) {
            return Ok(cleaning.tally());
        }
    }
    pace.at_disk();
    partition.set_compacted_to(cleaning.clean_to());
    handle.note_compacted(std::iter::once(&partition.tp));
    checkpoint(broker, at, checkpoint_name::CLEANER)?;
    let tally = cleaning.tally();
    let took_ms = broker.clock.monotonic().since(began).as_millis();
    let (before, after) = (plan.bytes(), tally.written_bytes);
    tracing::info!(partition = %partition.tp, before, after, to = %cleaning.clean_to(), took_ms, "the log is compacted");
    Ok(tally)
}

/// The memory of one cleaner's map of keys: all share what is configured.
fn map_bytes_max(broker: &Broker) -> usize {
    let all = usize::try_from(broker.config.number("log.cleaner.dedupe.buffer.size")).unwrap_or(usize::MAX);
    all / broker.log_dirs.len().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use partition_log::DiskError;
    use std::path::Path;

    #[test]
    fn r25_a_fault_of_the_disk_is_not_taken_for_a_file_that_went() {
        let fault = |kind: ErrorKind| ReadError::Disk(DiskError::on("write", Path::new("log"))(kind.into()));
        assert!(may_come_of_leaving(&fault(ErrorKind::NotFound)));
        assert!(!may_come_of_leaving(&fault(ErrorKind::StorageFull)));
        assert!(!may_come_of_leaving(&fault(ErrorKind::Other)));
    }
}
