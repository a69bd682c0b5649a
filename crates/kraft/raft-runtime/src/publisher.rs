//! The metadata publisher. It applies committed records to the image, notifies the node's metadata listener, and then
//! lets the responses that were waiting for those records be sent.
//!
//! The listener opens logs and creates directories, so it takes time proportional to the size of the change. The
//! publisher therefore runs on its own thread, where it blocks neither the quorum nor the syncing of a log directory.
//! The listener may defer the disk work of a large change. The publisher then alternates between steps of that work and
//! newer changes.
//!
//! After startup, the listener is not notified until the node has caught up with everything that was committed when it
//! started. With partial metadata, the node could consider itself the leader of partitions that other brokers lead.

use arc_swap::ArcSwap;
use metadata::{MetadataChanges, MetadataImage, MetadataProvenance};
use network::Watched;
use parking_lot::{Condvar, Mutex, MutexGuard};
use protocol::metadata_record::MetadataRecord;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::watch;
use types::{ApiError, AwaitedOffset, ErrorCode, LeaderEpoch, Offset};

/// The receiver of committed metadata changes.
pub trait MetadataListener: Send {
    /// Applies a change, before it is published and the responses that depend on it are released.
    fn on_update(&mut self, image: &MetadataImage, changes: &MetadataChanges);

    /// Returns whether earlier changes have left work for [`MetadataListener::run_deferred_step`].
    fn has_deferred_work(&self) -> bool;

    /// Performs a bounded part of the deferred work. `image` is the image of the last update.
    fn run_deferred_step(&mut self, image: &MetadataImage);
}

/// A record of the log.
pub(crate) struct MetadataLogEntry {
    pub(crate) provenance: MetadataProvenance,
    pub(crate) record: MetadataRecord<'static>,
}

/// A run of consecutive committed records.
pub(crate) struct CommittedEntries {
    pub(crate) entries: Vec<MetadataLogEntry>,
    /// The high watermark at which these entries were committed, and the leader epoch at that time.
    pub(crate) commit_position: AwaitedOffset,
    /// If set, the metadata image as of `commit_position`. The publisher uses it instead of building an image by
    /// replaying the records. It comes from a snapshot or from the controller. Reusing the controller's image saves
    /// memory, because the controller and the publisher then share each partition's registration.
    pub(crate) image: Option<MetadataImage>,
    /// Whether `image` was loaded from a snapshot, in which case this node never saw the individual records.
    pub(crate) is_snapshot: bool,
}

/// The image of all committed records, and the changes that are not yet published.
struct UnpublishedImage {
    image: MetadataImage,
    changes: MetadataChanges,
    commit_position: Option<AwaitedOffset>,
}

impl UnpublishedImage {
    fn apply(&mut self, committed: CommittedEntries) {
        for MetadataLogEntry { provenance, record } in committed.entries {
            self.image.apply(&record, &mut self.changes);
            self.image.set_provenance(provenance);
        }

        match committed.image {
            Some(snapshot) if committed.is_snapshot => {
                self.changes
                    .extend(MetadataChanges::between(&self.image, &snapshot));
                self.image = snapshot;
            }
            // The controller's image has the same content. Switching to it lets both share their memory.
            Some(controller_image) => {
                let provenance = self.image.provenance();
                self.image = controller_image;
                self.image.set_provenance(provenance);
            }
            None => {}
        }

        self.commit_position = Some(committed.commit_position);
    }
}

#[derive(Default)]
struct PublishQueue {
    /// Committed records that have not been published yet. The queue cannot grow without bound, because each entry
    /// comes from a controller request that is still waiting for its response.
    committed: Vec<CommittedEntries>,
    /// Whether unpublished records have arrived.
    is_new: bool,
    /// Whether any records have arrived since startup.
    has_received_records: bool,
    /// Whether the node has caught up with everything that was committed when it started.
    is_open: bool,
    is_closing: bool,
}

/// How far the metadata log has been published. Responses that wait for records up to this position may be sent.
#[derive(Clone, Copy, Debug)]
enum PublishedPosition {
    UpTo(AwaitedOffset),
    /// The metadata log failed: nothing more is committed.
    Failed,
}

impl PublishedPosition {
    /// Returns `Some(Ok(()))` if `awaited` is committed, an error if that can no longer be confirmed, and `None` while
    /// it is pending.
    fn commit_result(self, awaited: AwaitedOffset) -> Option<Result<(), ApiError>> {
        match self {
            PublishedPosition::Failed => Some(Err(ApiError::new(
                ErrorCode::KafkaStorageError,
                "the metadata log failed before the change was on disk",
            ))),
            PublishedPosition::UpTo(reached) if reached.epoch > awaited.epoch => {
                Some(Err(ApiError::new(
                    ErrorCode::NotController,
                    "a new controller became active before the metadata change was confirmed; the change may still have taken effect",
                )))
            }
            PublishedPosition::UpTo(reached) => (reached.end >= awaited.end).then_some(Ok(())),
        }
    }
}

/// The published image and the changes waiting to be applied to it.
pub(crate) struct MetadataPublisher {
    queue: Mutex<PublishQueue>,
    wakeup: Condvar,
    unpublished: Mutex<UnpublishedImage>,
    image: ArcSwap<MetadataImage>,
    /// The committed brokers and feature levels, which heartbeats read without waiting for the other records to be
    /// applied.
    brokers: Mutex<MetadataImage>,
    /// Locked during notification, so that the subscriber sees changes one at a time.
    listener: Mutex<Box<dyn MetadataListener>>,
    /// Whether the listener has deferred work. Set before the responses of the change that caused it are released.
    has_deferred_work: watch::Sender<bool>,
    published_position: Watched<PublishedPosition>,
}

impl MetadataPublisher {
    /// Creates a publisher that starts from a snapshot's image. `subscriber` is not notified of that image until the
    /// first change is published.
    pub(crate) fn new(image: MetadataImage, subscriber: Box<dyn MetadataListener>) -> Self {
        let nothing_published = AwaitedOffset {
            end: Offset::ZERO,
            epoch: LeaderEpoch::NONE,
        };

        Self {
            queue: Mutex::default(),
            wakeup: Condvar::new(),
            unpublished: Mutex::new(UnpublishedImage {
                image: image.clone(),
                changes: MetadataChanges::default(),
                commit_position: None,
            }),
            brokers: Mutex::new(image.brokers_and_features()),
            image: ArcSwap::from_pointee(image),
            listener: Mutex::new(subscriber),
            has_deferred_work: watch::Sender::new(false),
            published_position: Watched::new(PublishedPosition::UpTo(nothing_published)),
        }
    }

    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.image.load_full()
    }

    pub(crate) fn borrow_image(&self) -> impl Deref<Target = Arc<MetadataImage>> {
        self.image.load()
    }

    /// Queues committed records from the quorum.
    pub(crate) fn enqueue(&self, committed: CommittedEntries) {
        self.update_brokers(&committed);

        let mut queue = self.queue.lock();
        queue.committed.push(committed);
        queue.is_new = true;
        queue.has_received_records = true;
        drop(queue);

        self.wakeup.notify_one();
    }

    fn update_brokers(&self, committed: &CommittedEntries) {
        if committed.is_snapshot
            && let Some(snapshot) = &committed.image
        {
            *self.brokers.lock() = snapshot.brokers_and_features();
        }

        for entry in &committed.entries {
            if affects_brokers_or_features(&entry.record) {
                self.brokers
                    .lock()
                    .apply(&entry.record, &mut MetadataChanges::default());
            }
        }
    }

    /// Returns an image with only the brokers and feature levels, as of all records queued so far.
    pub(crate) fn latest_brokers(&self) -> MetadataImage {
        self.brokers.lock().clone()
    }

    /// Includes `topics` in the next published changes, even if no new record is committed.
    pub(crate) fn republish_topics(&self, topics: impl IntoIterator<Item = types::Uuid>) {
        for id in topics {
            self.unpublished.lock().changes.mark_topic(id);
        }

        self.queue.lock().is_new = true;
        self.wakeup.notify_one();
    }

    /// Returns whether a change has been published since startup, or is about to be.
    pub(crate) fn has_started_publishing(&self) -> bool {
        let queue = self.queue.lock();
        queue.is_open && queue.has_received_records
    }

    /// Enables publication of committed records.
    pub(crate) fn enable_publishing(&self) {
        let was_open = std::mem::replace(&mut self.queue.lock().is_open, true);
        if !was_open {
            self.wakeup.notify_one();
        }
    }

    /// Returns the image of all records queued so far, including unpublished ones.
    pub(crate) fn latest_image(&self) -> MetadataImage {
        self.apply_queued().image.clone()
    }

    /// Applies the queued records to the image.
    fn apply_queued(&self) -> MutexGuard<'_, UnpublishedImage> {
        let mut unpublished = self.unpublished.lock();
        let queued = std::mem::take(&mut self.queue.lock().committed);

        for committed in queued {
            unpublished.apply(committed);
        }
        unpublished
    }

    /// Publishes the queued records and completes the deferred work. Returns false if there was nothing to do.
    pub(crate) fn publish(&self) -> bool {
        let mut has_worked = false;
        while self.step() {
            has_worked = true;
        }
        has_worked
    }

    /// Publishes the queued records, and then runs one step of the deferred work. Returns false if there was nothing to
    /// do.
    pub(crate) fn step(&self) -> bool {
        let mut listener = self.listener.lock();
        let has_published = self.publish_queued(&mut **listener);
        if !listener.has_deferred_work() {
            return has_published;
        }

        listener.run_deferred_step(&self.image());
        self.has_deferred_work
            .send_replace(listener.has_deferred_work());
        true
    }

    /// Waits until the listener has no deferred work.
    pub(crate) async fn wait_for_deferred_work(&self) {
        let mut has_work = self.has_deferred_work.subscribe();
        // The result is never an error, because the channel's sender lives as long as `self`.
        drop(has_work.wait_for(|has_work| !*has_work).await);
    }

    /// Publishes the queued records. Returns false if there was nothing to publish.
    fn publish_queued(&self, listener: &mut dyn MetadataListener) -> bool {
        let mut queue = self.queue.lock();
        if !queue.is_open || !queue.is_new {
            return false;
        }
        queue.is_new = false;
        drop(queue);

        let mut unpublished = self.apply_queued();
        let commit_position = unpublished.commit_position.take();
        // `republish_topics` marks topics as changed without any new record.
        if commit_position.is_none() && unpublished.changes.topics.is_empty() {
            return false;
        }
        let image = unpublished.image.clone();
        let changes = std::mem::take(&mut unpublished.changes);
        drop(unpublished);

        listener.on_update(&image, &changes);
        self.has_deferred_work
            .send_replace(listener.has_deferred_work());
        self.image.store(Arc::new(image));

        // The waiting responses are released last, so that a client's next request sees the change.
        if let Some(commit_position) = commit_position {
            self.published_position
                .update(|position| *position = PublishedPosition::UpTo(commit_position));
        }
        true
    }

    /// Runs the publisher thread's loop until [`MetadataPublisher::close`] is called.
    pub(crate) fn run(&self) {
        loop {
            let mut queue = self.queue.lock();
            while !queue.is_new || !queue.is_open {
                if queue.is_closing {
                    return;
                }
                self.wakeup.wait(&mut queue);
            }
            drop(queue);

            self.publish();
        }
    }

    pub(crate) fn close(&self) {
        self.queue.lock().is_closing = true;
        self.wakeup.notify_one();
    }

    /// Fails the requests that are waiting for records from an epoch before `epoch`. Called when another controller
    /// takes over.
    pub(crate) fn fail_waiters_before_epoch(&self, epoch: LeaderEpoch) {
        self.published_position.update(|position| {
            if let PublishedPosition::UpTo(reached) = position {
                reached.epoch = reached.epoch.max(epoch);
            }
        });
    }

    /// Fails all waiting requests.
    pub(crate) fn fail_waiters(&self) {
        self.published_position
            .update(|position| *position = PublishedPosition::Failed);
    }

    pub(crate) async fn wait_for_commit(&self, awaited: AwaitedOffset) -> Result<(), ApiError> {
        self.published_position
            .wait_for(|position| position.commit_result(awaited))
            .await
    }
}

fn affects_brokers_or_features(record: &MetadataRecord<'_>) -> bool {
    matches!(
        record,
        MetadataRecord::RegisterBroker(_)
            | MetadataRecord::UnregisterBroker(_)
            | MetadataRecord::FenceBroker(_)
            | MetadataRecord::UnfenceBroker(_)
            | MetadataRecord::BrokerRegistrationChange(_)
            | MetadataRecord::FeatureLevel(_)
            | MetadataRecord::BeginTransaction(_)
            | MetadataRecord::EndTransaction(_)
            | MetadataRecord::AbortTransaction(_)
    )
}

#[cfg(test)]
mod tests {
    use super::{CommittedEntries, MetadataLogEntry, MetadataPublisher, PublishedPosition};
    use metadata::MetadataImage;
    use protocol::messages::register_broker_record::RegisterBrokerRecord;
    use types::{AwaitedOffset, ErrorCode, LeaderEpoch, Offset};

    fn awaited_offset(end: i64, epoch: i32) -> AwaitedOffset {
        AwaitedOffset {
            end: Offset(end),
            epoch: LeaderEpoch(epoch),
        }
    }

    #[test]
    fn committed_brokers_are_readable_while_records_are_being_applied() {
        let publisher =
            MetadataPublisher::new(MetadataImage::default(), Box::new(DeferredSteps(0)));
        let _applying = publisher.unpublished.lock();
        let record = RegisterBrokerRecord {
            broker_id: 1,
            ..RegisterBrokerRecord::default()
        }
        .into();
        let entries = vec![MetadataLogEntry {
            provenance: MetadataImage::default().provenance(),
            record,
        }];
        let commit_position = awaited_offset(1, 1);
        publisher.enqueue(CommittedEntries {
            entries,
            commit_position,
            image: None,
            is_snapshot: false,
        });
        assert_eq!(publisher.latest_brokers().brokers().count(), 1);
    }

    #[test]
    fn metadata_change_is_not_acknowledged_after_controller_failover() {
        let settles = |reached, requested| {
            let settled = PublishedPosition::UpTo(reached).commit_result(requested);
            settled.map(|done| done.map_err(|error| error.code))
        };
        assert_eq!(settles(awaited_offset(7, 2), awaited_offset(8, 2)), None);
        assert_eq!(
            settles(awaited_offset(8, 2), awaited_offset(8, 2)),
            Some(Ok(()))
        );
        // The published position is from an earlier controller's epoch, so it does not confirm the awaited records.
        assert_eq!(settles(awaited_offset(7, 1), awaited_offset(8, 2)), None);
        // The awaited offset is committed, but in a later epoch, so a new controller may have written different records
        // there.
        assert_eq!(
            settles(awaited_offset(9, 3), awaited_offset(8, 2)),
            Some(Err(ErrorCode::NotController))
        );
    }

    /// A listener that has the given number of deferred steps left.
    struct DeferredSteps(usize);

    impl super::MetadataListener for DeferredSteps {
        fn on_update(&mut self, _: &metadata::MetadataImage, _: &metadata::MetadataChanges) {}

        fn has_deferred_work(&self) -> bool {
            self.0 > 0
        }

        fn run_deferred_step(&mut self, _: &metadata::MetadataImage) {
            self.0 -= 1;
        }
    }

    #[test]
    fn deferred_work_continues_without_new_records() {
        let publisher =
            super::MetadataPublisher::new(Default::default(), Box::new(DeferredSteps(3)));
        assert!(publisher.step() && *publisher.has_deferred_work.borrow());
        assert!(publisher.publish() && !*publisher.has_deferred_work.borrow());
        assert!(!publisher.step());
    }
}
