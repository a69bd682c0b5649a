//! The move of a partition to another log dir of its node (KIP-113): what is read for the copy, and the moment in which
//! the copy takes the log's place.

use super::append::append_refusal;
use super::follow::{append_batches, whole_len};
use super::{Home, Partition, offline};
use log_dirs::{Committer, LogDirHandle};
use partition_log::{AppendError, DiskError, Folder, GivenUp, Log, LogConfig, ProducerStates};
use record::Batches;
use std::sync::Arc;
use types::{ErrorCode, Offset, Refusal, Timestamp, Uuid};

/// Bytes that are copied while the partition waits. More of them are copied before.
pub const REST_BYTES_MAX: usize = 256 << 10;

/// Whole batches for a copy, or none.
pub struct Piece {
    pub bytes: Vec<u8>,
    /// Where the first one begins, and the last one ends.
    pub from: Offset,
    pub to: Offset,
    /// No committed record follows. A piece can be small without that: it ends with its segment.
    pub is_last: bool,
}

/// Why a partition was not moved.
#[derive(Debug)]
pub enum NotMoved {
    /// There is too much that the copy lacks, or the log starts elsewhere by now: later.
    NotYet,
    /// The copy has what the log has lost, or the partition is gone.
    Useless,
    /// The log dir that it was to move to has failed.
    Failed(DiskError),
}

impl Partition {
    pub(super) fn is_committed_by(&self, committer: &Committer) -> bool {
        std::ptr::eq(Arc::as_ptr(&self.home.load().committer), committer)
    }

    /// The settings and the start of the log, for its copy.
    pub(crate) fn for_copy(&self) -> (Arc<LogConfig>, Offset) {
        let state = self.lock();
        (Arc::clone(state.log.shared_config()), state.log.log_start())
    }

    /// The producers that a copy cannot learn of if it begins at `from`.
    pub(crate) fn producers_before(&self, from: Offset) -> ProducerStates {
        self.lock().log.producers().before(from)
    }

    /// The next batches for a copy that has the log up to `from`; `None` for a new one. Only those that are committed:
    /// the rest may still be cut off. Nothing when the copy has all of that.
    ///
    /// # Errors
    /// When the copy is useless: the log was cut, or has lost records that the copy lacks.
    pub(crate) fn read_for_copy(&self, from: Option<Offset>, bytes_max: usize) -> Result<Piece, Refusal> {
        let mut state = self.lock();
        state.check_exists()?;
        if let Some(error) = state.log.offline() {
            return Err(offline(error));
        }
        if from.is_some() && state.copied_to.as_deref() != from.as_ref() {
            return Err(Refusal::new(ErrorCode::OffsetOutOfRange, "the log was cut below the end of its copy"));
        }
        let at = from.unwrap_or(state.log.local_start());
        let upper = state.replica.high_watermark();
        let slice = state.log.read(at, upper.max(at), bytes_max, true).map_err(super::read::read_refusal)?;
        let bytes = state.log.read_slice(&slice).map_err(|error| offline(&error))?;
        let piece = whole(bytes, at, upper);
        state.copied_to = Some(Box::new(piece.to));
        Ok(piece)
    }

    /// Lets `copy`, in the log dir `to`, take the log's place. The rest that it lacks is copied while the partition
    /// waits. `exchange` gives the copy's folder the partition's name, for good, and takes it from the log's own.
    /// `log_start` is the start that the checkpoint of `to` has.
    ///
    /// Returns the files that the old log had open, and for how long they are to be kept, in milliseconds.
    pub(crate) fn move_to(
        self: &Arc<Self>,
        (home, to): (Arc<Home>, &LogDirHandle),
        mut copy: Log,
        (topic_id, log_start): (Uuid, Offset),
        now: Timestamp,
        exchange: impl FnOnce(&Log) -> Result<Folder, DiskError>,
    ) -> Result<(GivenUp, i64), (NotMoved, Box<Log>)> {
        let mut state = self.lock();
        if state.deleted || state.log.offline().is_some() || state.copied_to.as_deref() != Some(&copy.log_end()) {
            return Err((NotMoved::Useless, Box::new(copy)));
        }
        if state.log.log_start() != log_start {
            return Err((NotMoved::NotYet, Box::new(copy)));
        }
        let (end, log_end) = (copy.log_end(), state.log.log_end());
        let rest = state.log.read(end, log_end, REST_BYTES_MAX, false);
        let rest = rest.ok().and_then(|slice| state.log.read_slice(&slice).ok()).unwrap_or_default();
        if let Err(AppendError::Offline(error)) = append_batches(&mut copy, now, &rest) {
            return Err((NotMoved::Failed(error), Box::new(copy)));
        }
        if copy.log_end() != log_end {
            state.copied_to = Some(Box::new(copy.log_end()));
            return Err((NotMoved::NotYet, Box::new(copy)));
        }
        let synced = copy.ticket().and_then(|ticket| {
            partition_log::commit(to.dir.disk().as_ref(), to.dir.path(), None, ticket.as_slice())?;
            to.write_ahead.settle()?;
            exchange(&copy)
        });
        let folder = match synced {
            Ok(folder) => folder,
            Err(error) => return Err((NotMoved::Failed(error), Box::new(copy))),
        };
        copy.succeed(&mut state.log, folder, Arc::clone(&to.write_ahead), topic_id);
        let mut old = std::mem::replace(&mut state.log, copy);
        state.copied_to = None;
        state.queued = super::Queued::No;
        self.home.store(home);
        let before = state.replica.high_watermark();
        state.replica.on_durable(log_end);
        let mut moved = state.moved(before);
        moved.woken.extend(state.waiting_for(super::Event::Durable));
        let kept = (old.give_up(), old.config().file_delete_delay_ms);
        drop(state);
        moved.tell();
        Ok(kept)
    }
}

/// Appends a piece to a copy.
///
/// # Errors
/// Those of its disk, after which it is useless.
pub fn append_piece(copy: &mut Log, now: Timestamp, piece: &Piece) -> Result<(), Refusal> {
    append_batches(copy, now, &piece.bytes).map_err(append_refusal)
}

/// The whole batches of what was read from `at` on, of a log that is committed up to `upper`.
fn whole(mut bytes: Vec<u8>, at: Offset, upper: Offset) -> Piece {
    bytes.truncate(whole_len(&bytes));
    let mut batches = Batches::new(&bytes).map_while(Result::ok);
    let Some(first) = batches.next().map(|batch| batch.header) else {
        return Piece { bytes, from: at, to: at, is_last: true };
    };
    let last = batches.last().map_or(first, |batch| batch.header);
    Piece { from: first.base_offset, to: last.next_offset(), is_last: last.next_offset() >= upper, bytes }
}
