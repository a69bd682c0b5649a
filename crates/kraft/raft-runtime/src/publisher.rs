//! Publishes the metadata: applies what the quorum has committed to the image, tells the node, and then releases the
//! replies that wait for it.
//!
//! Telling the node takes as long as the change is large: logs are opened and folders are made. So that has a thread of
//! its own, and neither the quorum nor a log dir's commits wait for it. A node that starts is told nothing before it
//! knows all that was committed by then: from half of it, it would take itself for the leader of partitions that others
//! lead.

use arc_swap::ArcSwap;
use metadata::{Changes, MetadataImage, Provenance};
use parking_lot::{Condvar, Mutex, MutexGuard};
use protocol::metadata_record::MetadataRecord;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::watch;
use types::{Awaited, ErrorCode, LeaderEpoch, Offset, Refusal};

/// Is told of every committed change, before replies that depend on it are released.
pub type Subscriber = Box<dyn Fn(&MetadataImage, &Changes) + Send + Sync>;

/// A record of the log.
pub(crate) struct Entry {
    pub(crate) provenance: Provenance,
    pub(crate) record: MetadataRecord<'static>,
}

/// Committed records that follow each other.
pub(crate) struct Committed {
    pub(crate) entries: Vec<Entry>,
    /// The high watermark that committed them, and its epoch.
    pub(crate) up_to: Awaited,
    /// An image that holds exactly what is committed, and takes the place of the one that the records make: the
    /// controller's, so that one registration of each partition is enough for both, or a snapshot's.
    pub(crate) image: Option<MetadataImage>,
    /// The image is a snapshot's, of records that this node never had.
    pub(crate) is_snapshot: bool,
}

/// The image of all that is committed, and what of it the node has not been told.
struct Folded {
    image: MetadataImage,
    changes: Changes,
    up_to: Option<Awaited>,
}

#[derive(Default)]
struct Inbox {
    /// As many as the controller has decided on: a request waits for each.
    committed: Vec<Committed>,
    /// Something has come that the node was not told of.
    is_new: bool,
    /// The node knows all that was committed when it came.
    is_open: bool,
    closing: bool,
}

/// How far replies are released.
#[derive(Clone, Copy, Debug)]
enum Released {
    UpTo(Awaited),
    /// The metadata log failed: nothing more is committed.
    Failed,
}

impl Released {
    /// Whether `awaited` is settled; an error when it can no longer be.
    fn settles(self, awaited: Awaited) -> Option<Result<(), Refusal>> {
        match self {
            Released::Failed => Some(Err(Refusal::new(
                ErrorCode::KafkaStorageError,
                "the metadata log failed before the change was on disk",
            ))),
            Released::UpTo(reached) if reached.epoch > awaited.epoch => Some(Err(Refusal::new(
                ErrorCode::NotController,
                "the active controller changed while the change was in progress; it may still have taken effect",
            ))),
            Released::UpTo(reached) => (reached.end >= awaited.end).then_some(Ok(())),
        }
    }
}

/// The published image, and what is on its way into it.
pub(crate) struct Publisher {
    inbox: Mutex<Inbox>,
    woken: Condvar,
    folded: Mutex<Folded>,
    image: ArcSwap<MetadataImage>,
    /// Held while the subscriber is told, so that it hears of one change after the other.
    subscriber: Mutex<Subscriber>,
    released: watch::Sender<Released>,
}

impl Publisher {
    /// Begins with a snapshot's image, which the subscriber hears of with the first change.
    pub(crate) fn new(image: MetadataImage, subscriber: Subscriber) -> Self {
        let none = Awaited { end: Offset::ZERO, epoch: LeaderEpoch::NONE };
        Self {
            inbox: Mutex::default(),
            woken: Condvar::new(),
            folded: Mutex::new(Folded { image: image.clone(), changes: Changes::default(), up_to: None }),
            image: ArcSwap::from_pointee(image),
            subscriber: Mutex::new(subscriber),
            released: watch::Sender::new(Released::UpTo(none)),
        }
    }

    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.image.load_full()
    }

    pub(crate) fn borrowed(&self) -> impl Deref<Target = Arc<MetadataImage>> {
        self.image.load()
    }

    /// Takes records over from the quorum.
    pub(crate) fn hand_over(&self, committed: Committed) {
        let mut inbox = self.inbox.lock();
        inbox.committed.push(committed);
        inbox.is_new = true;
        drop(inbox);
        self.woken.notify_one();
    }

    /// From now on the node is told what is committed.
    pub(crate) fn open(&self) {
        if !std::mem::replace(&mut self.inbox.lock().is_open, true) {
            self.woken.notify_one();
        }
    }

    /// The image of all that was handed over by now, also what is not published yet.
    pub(crate) fn latest(&self) -> MetadataImage {
        self.fold().image.clone()
    }

    /// Folds what has come into the image.
    fn fold(&self) -> MutexGuard<'_, Folded> {
        let mut folded = self.folded.lock();
        let committed = std::mem::take(&mut self.inbox.lock().committed);
        for Committed { entries, up_to, image: same, is_snapshot } in committed {
            let Folded { image, changes, .. } = &mut *folded;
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

    /// Publishes what has come by now; false when nothing had.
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
        self.released.send_replace(Released::UpTo(up_to));
        true
    }

    /// Publishes until [`Publisher::close`]: the body of the publisher's thread.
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

    /// Another controller takes over: what waits for an earlier one's decisions is told so.
    pub(crate) fn depose(&self, epoch: LeaderEpoch) {
        self.released.send_if_modified(|released| match released {
            Released::UpTo(reached) if reached.epoch < epoch => {
                reached.epoch = epoch;
                true
            }
            Released::UpTo(_) | Released::Failed => false,
        });
    }

    /// Releases everybody who waits, with an error.
    pub(crate) fn fail(&self) {
        self.released.send_replace(Released::Failed);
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
    use super::Released;
    use types::{Awaited, ErrorCode, LeaderEpoch, Offset};

    fn awaited(end: i64, epoch: i32) -> Awaited {
        Awaited { end: Offset(end), epoch: LeaderEpoch(epoch) }
    }

    #[test]
    fn a_change_is_confirmed_by_the_controller_that_decided_it() {
        let settles = |reached, asked| {
            let settled = Released::UpTo(reached).settles(asked);
            settled.map(|done| done.map_err(|refusal| refusal.code))
        };
        assert_eq!(settles(awaited(7, 2), awaited(8, 2)), None);
        assert_eq!(settles(awaited(8, 2), awaited(8, 2)), Some(Ok(())));
        // The records that an earlier controller has committed say nothing of this one's records yet.
        assert_eq!(settles(awaited(7, 1), awaited(8, 2)), None);
        // The offset is reached, but another controller may have put something else there.
        assert_eq!(settles(awaited(9, 3), awaited(8, 2)), Some(Err(ErrorCode::NotController)));
    }
}
