//! A log's state at the end of a remote segment. A replica that has none of the earlier records starts from there.

use super::{Key, RemoteLogManager};
use bytes::Bytes;
use remote_log::layout::IndexKind;
use remote_log::{LeaderEpochHistory, Place, RemoteLog, SegmentState};
use remote_storage::{Copied, Fault};
use std::sync::Arc;
use types::{ErrorCode, LeaderEpoch, Offset, Refusal, Uuid};

/// The state that a log derives from the records before its end.
pub struct DerivedLogState {
    /// The contents of `leader-epoch-checkpoint`.
    pub epochs: Bytes,
    /// The producer state snapshot.
    pub producers: Bytes,
}

impl RemoteLogManager {
    /// Reads the state at the end of a remote segment.
    pub(super) async fn state_after(&self, copied: &Copied) -> Result<DerivedLogState, Fault> {
        let epochs = self.reader.index(copied, IndexKind::Epochs).await?;
        let producers = self.reader.index(copied, IndexKind::Producers).await?;
        Ok(DerivedLogState { epochs, producers })
    }

    /// Returns whether the metadata lists the segment as fully uploaded.
    pub(super) fn has_copy(&self, place: &Place, id: Uuid) -> bool {
        let known = self.known.lock();
        let copy = known.logs.get(&(place.topic_id, place.partition)).and_then(|(_, log)| log.get(id));
        copy.is_some_and(|copy| copy.state == SegmentState::CopyFinished)
    }

    /// Returns the fully uploaded segments that contain `offset`, from any leader, latest epoch first.
    pub fn holding(&self, key: Key, offset: Offset) -> Vec<(Copied, LeaderEpoch)> {
        let known = self.known.lock();
        let Some((place, log)) = known.logs.get(&key) else { return Vec::new() };
        let holding = log.holding(offset).filter_map(|segment| {
            let epoch = LeaderEpochHistory::new(segment.epochs.clone()).epoch_of(offset)?;
            Some((Copied { place: Arc::clone(place), segment: Arc::new(segment.clone()) }, epoch))
        });
        let mut found: Vec<_> = holding.collect();
        found.sort_by_key(|(copied, epoch)| std::cmp::Reverse((*epoch, copied.segment.last)));
        found
    }

    /// Reads the state at the end of a remote segment on the remote read thread.
    pub async fn fetch_state(self: &Arc<Self>, copied: Copied) -> Result<DerivedLogState, Refusal> {
        let tiers = Arc::clone(self);
        let reading = self.spawn(async move {
            let state = tiers.state_after(&copied).await;
            state.map_err(|fault| Refusal::new(ErrorCode::KafkaStorageError, fault.to_string()))
        })?;
        reading.await.map_err(|_| {
            Refusal::new(ErrorCode::UnknownServerError, "internal error: a tiered storage read broke an invariant")
        })?
    }

    /// Returns the start offset of a log with these epochs whose records before `end` are all in tiered storage.
    pub(super) fn log_start_before(&self, key: Key, end: Offset, epochs: &[u8]) -> Offset {
        let lineage = lineage(epochs);
        let known = self.known.lock();
        let none = RemoteLog::default();
        let log = known.logs.get(&key).map_or(&none, |(_, log)| log);
        log.covered_from(Offset::ZERO, end, &lineage)
    }
}

/// Parses a `leader-epoch-checkpoint` file: a version, a count, and one line per epoch.
fn lineage(text: &[u8]) -> LeaderEpochHistory {
    let text = String::from_utf8_lossy(text);
    let entry = |line: &str| {
        let (epoch, start) = line.split_once(' ')?;
        Some((LeaderEpoch(epoch.parse().ok()?), Offset(start.trim().parse().ok()?)))
    };
    LeaderEpochHistory::new(text.lines().skip(2).filter_map(entry).collect())
}
