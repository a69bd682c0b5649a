//! Metadata publisher: applies committed records to the image, notifies the node, and then releases the responses that
//! wait for them.
//!
//! Notifying the node takes time proportional to the change, because it opens logs and creates directories. It
//! therefore runs on its own thread, and blocks neither the quorum nor a log directory's commits. A starting node is
//! not notified until it has caught up with everything committed at that point. With partial metadata, it could
//! consider itself the leader of partitions that other brokers lead.

use arc_swap::ArcSwap;
use metadata::{Changes, MetadataImage, Provenance};
use parking_lot::{Condvar, Mutex, MutexGuard};
use protocol::metadata_record::MetadataRecord;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::watch;
use types::{Awaited, ErrorCode, LeaderEpoch, Offset, Refusal};

/// Callback invoked for every committed change, before the responses that depend on it are released.
pub type Subscriber = Box<dyn Fn(&MetadataImage, &Changes) + Send + Sync>;

/// A record of the log.
pub(crate) struct Entry {
    pub(crate) provenance: Provenance,
    pub(crate) record: MetadataRecord<'static>,
}

/// A run of consecutive committed records.
pub(crate) struct CommittedEntries {
    pub(crate) entries: Vec<Entry>,
    /// The high watermark that committed them, and its epoch.
    pub(crate) up_to: Awaited,
    /// An image of exactly the committed state, which replaces the one built by replay. It is either a snapshot's image
    /// or the controller's, so that controller and publisher share one registration per partition.
    pub(crate) image: Option<MetadataImage>,
    /// Whether `image` comes from a snapshot of records that this node never had.
    pub(crate) is_snapshot: bool,
}

/// The image of all committed records, and the changes that are not yet published.
struct UnpublishedImage {
    image: MetadataImage,
    changes: Changes,
    up_to: Option<Awaited>,
}

#[derive(Default)]
struct Inbox {
    /// Committed records awaiting publication. Bounded by the controller's decisions, each of which has a waiting
    /// request.
    committed: Vec<CommittedEntries>,
    /// Whether unpublished records have arrived.
    is_new: bool,
    /// Whether the node has caught up with everything that was committed when it started.
    is_open: bool,
    closing: bool,
}

/// The log position up to which responses are released.
#[derive(Clone, Copy, Debug)]
enum ReleasedPosition {
    UpTo(Awaited),
    /// The metadata log failed: nothing more is committed.
    Failed,
}

impl ReleasedPosition {
    /// Returns `Some(Ok(()))` if `awaited` is committed, an error if that can no longer be confirmed, and `None` while
    /// it is pending.
    fn settles(self, awaited: Awaited) -> Option<Result<(), Refusal>> {
        match self {
            ReleasedPosition::Failed => Some(Err(Refusal::new(
                ErrorCode::KafkaStorageError,
                "the metadata log failed before the change was on disk",
            ))),
            ReleasedPosition::UpTo(reached) if reached.epoch > awaited.epoch => Some(Err(Refusal::new(
                ErrorCode::NotController,
                "the active controller changed while the change was in progress; it may still have taken effect",
            ))),
            ReleasedPosition::UpTo(reached) => (reached.end >= awaited.end).then_some(Ok(())),
        }
    }
}

/// The published image and the changes waiting to be applied to it.
pub(crate) struct Publisher {
    inbox: Mutex<Inbox>,
    woken: Condvar,
    folded: Mutex<UnpublishedImage>,
    image: ArcSwap<MetadataImage>,
    /// Locked during notification, so that the subscriber sees changes one at a time.
    subscriber: Mutex<Subscriber>,
    released: watch::Sender<ReleasedPosition>,
}

impl Publisher {
    /// Creates a publisher from a snapshot's image. The subscriber receives it with the first change.
    pub(crate) fn new(image: MetadataImage, subscriber: Subscriber) -> Self {
        let none = Awaited { end: Offset::ZERO, epoch: LeaderEpoch::NONE };
        Self {
            inbox: Mutex::default(),
            woken: Condvar::new(),
            folded: Mutex::new(UnpublishedImage { image: image.clone(), changes: Changes::default(), up_to: None }),
            image: ArcSwap::from_pointee(image),
            subscriber: Mutex::new(subscriber),
            released: watch::Sender::new(ReleasedPosition::UpTo(none)),
        }
    }

    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.image.load_full()
    }

    pub(crate) fn borrowed(&self) -> impl Deref<Target = Arc<MetadataImage>> {
        self.image.load()
    }

    /// Queues committed records from the quorum.
    pub(crate) fn hand_over(&self, committed: CommittedEntries) {
        let mut inbox = self.inbox.lock();
        inbox.committed.push(committed);
        inbox.is_new = true;
        drop(inbox);
        self.woken.notify_one();
    }

    /// Enables publication of committed records.
    pub(crate) fn open(&self) {
        if !std::mem::replace(&mut self.inbox.lock().is_open, true) {
            self.woken.notify_one();
        }
    }

    /// Returns the image of all records queued so far, including unpublished ones.
    pub(crate) fn latest(&self) -> MetadataImage {
        self.fold().image.clone()
    }

    /// Applies the queued records to the image.
    fn fold(&self) -> MutexGuard<'_, UnpublishedImage> {
        let mut folded = self.folded.lock();
        let committed = std::mem::take(&mut self.inbox.lock().committed);
        for CommittedEntries { entries, up_to, image: same, is_snapshot } in committed {
            let UnpublishedImage { image, changes, .. } = &mut *folded;
            for Entry { provenance, record } in entries {
                image.apply(&record, changes);
                image.set_provenance(provenance);
            }
            match same {
                Some(snapshot) if is_snapshot => {
                    changes.extend(Changes::between(image, &snapshot));
                    *image = snapshot;
                }
                Some(same) => {
                    let provenance = image.provenance();
                    *image = same;
                    image.set_provenance(provenance);
                }
                None => {}
            }
            folded.up_to = Some(up_to);
        }
        folded
    }

    /// Publishes the queued records. Returns false if there was nothing to publish.
    pub(crate) fn publish(&self) -> bool {
        let subscriber = self.subscriber.lock();
        {
            let mut inbox = self.inbox.lock();
            if !inbox.is_open || !std::mem::take(&mut inbox.is_new) {
                return false;
            }
        }
        let (image, changes, up_to) = {
            let mut folded = self.fold();
            let Some(up_to) = folded.up_to.take() else { return false };
            (folded.image.clone(), std::mem::take(&mut folded.changes), up_to)
        };
        subscriber(&image, &changes);
        self.image.store(Arc::new(image));
        self.released.send_replace(ReleasedPosition::UpTo(up_to));
        true
    }

    /// Runs the publisher thread's loop until [`Publisher::close`] is called.
    pub(crate) fn run(&self) {
        loop {
            let mut inbox = self.inbox.lock();
            while !inbox.is_new || !inbox.is_open {
                if inbox.closing {
                    return;
                }
                self.woken.wait(&mut inbox);
            }
            drop(inbox);
            self.publish();
        }
    }

    pub(crate) fn close(&self) {
        self.inbox.lock().closing = true;
        self.woken.notify_one();
    }

    /// Fails the requests that wait for an earlier controller's decisions, after another controller takes over.
    pub(crate) fn depose(&self, epoch: LeaderEpoch) {
        self.released.send_if_modified(|released| match released {
            ReleasedPosition::UpTo(reached) if reached.epoch < epoch => {
                reached.epoch = epoch;
                true
            }
            ReleasedPosition::UpTo(_) | ReleasedPosition::Failed => false,
        });
    }

    /// Fails all waiting requests.
    pub(crate) fn fail(&self) {
        self.released.send_replace(ReleasedPosition::Failed);
    }

    pub(crate) async fn reached(&self, awaited: Awaited) -> Result<(), Refusal> {
        let mut released = self.released.subscribe();
        let settled = released.wait_for(|released| released.settles(awaited).is_some()).await;
        // The sender lives as long as `self`.
        settled.ok().and_then(|released| released.settles(awaited)).unwrap_or(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::ReleasedPosition;
    use types::{Awaited, ErrorCode, LeaderEpoch, Offset};

    fn awaited(end: i64, epoch: i32) -> Awaited {
        Awaited { end: Offset(end), epoch: LeaderEpoch(epoch) }
    }

    #[test]
    fn change_is_acknowledged_only_in_the_epoch_that_made_it() {
        let settles = |reached, asked| {
            let settled = ReleasedPosition::UpTo(reached).settles(asked);
            settled.map(|done| done.map_err(|refusal| refusal.code))
        };
        assert_eq!(settles(awaited(7, 2), awaited(8, 2)), None);
        assert_eq!(settles(awaited(8, 2), awaited(8, 2)), Some(Ok(())));
        // Commits by an earlier controller do not confirm this controller's records.
        assert_eq!(settles(awaited(7, 1), awaited(8, 2)), None);
        // The offset is reached, but another controller may have written different records there.
        assert_eq!(settles(awaited(9, 3), awaited(8, 2)), Some(Err(ErrorCode::NotController)));
    }
}
