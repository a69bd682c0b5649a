//! Processes the acknowledgements of acquired records in a ShareAcknowledge or ShareFetch.

use super::check_place;
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use coordinator_runtime::shares::{Held, persist};
use metadata::MetadataImage;
use share_coordinator::Key;
use share_coordinator::partition::Acknowledgement;
use share_coordinator::sessions::Place;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use types::{ErrorCode, Refusal};

/// The highest acknowledge type other than lock renewal.
const REJECT: i8 = 3;
const RENEW: i8 = 4;
/// The first version that supports lock renewal.
const RENEW_SINCE: i16 = 2;

/// The outcome of the acknowledgements for each partition.
pub(super) type AcknowledgeResults = BTreeMap<Place, Result<(), Refusal>>;

/// Acknowledgements, some of which are still being persisted.
pub(super) struct PendingShareAcks {
    told: AcknowledgeResults,
    writes: Vec<(Place, oneshot::Receiver<Result<(), Refusal>>)>,
}

/// The acknowledging member and its request context.
pub(super) struct AcknowledgingMember<'a> {
    pub(super) coordinators: &'a Arc<Coordinators>,
    pub(super) caller: &'a Caller,
    pub(super) image: &'a MetadataImage,
    pub(super) group: &'a Arc<str>,
    pub(super) member: &'a Arc<str>,
    /// Whether the request is flagged as a lock renewal.
    pub(super) is_renewal: bool,
}

impl AcknowledgingMember<'_> {
    /// Applies the acknowledgements. They are persisted whether or not the client waits for the response.
    pub(super) fn say(&self, said: impl Iterator<Item = (Place, Vec<Acknowledgement>)>) -> PendingShareAcks {
        let mut settling = PendingShareAcks { told: AcknowledgeResults::new(), writes: Vec::new() };
        let (mut silent, mut is_silent) = (Vec::new(), true);
        for (place, batches) in said {
            match self.say_of(place, &batches) {
                Ok(Some(write)) => {
                    settling.writes.push((place, write));
                    is_silent = false;
                }
                Ok(None) if batches.is_empty() => silent.push(place),
                Ok(None) => {
                    settling.told.insert(place, Ok(()));
                    is_silent = false;
                }
                Err(refusal) => {
                    is_silent &= refusal.code != ErrorCode::InvalidRecordState;
                    settling.told.insert(place, Err(refusal));
                }
            }
        }
        // As in Kafka, a partition without acknowledgements gets a result only if other partitions have some.
        settling.told.extend(silent.into_iter().filter(|_| !is_silent).map(|place| (place, Ok(()))));
        settling
    }

    fn say_of(
        &self,
        place: Place,
        batches: &[Acknowledgement],
    ) -> Result<Option<oneshot::Receiver<Result<(), Refusal>>>, Refusal> {
        let coordinators = self.coordinators;
        if self.image.topics().by_id(place.0).is_some() {
            self.check(batches)?;
        }
        check_place(self.caller, self.image, place)?;
        if batches.is_empty() {
            return Ok(None);
        }
        let key = Key { group: Arc::clone(self.group), topic: place.0, partition: place.1 };
        let not_here = || Refusal::new(ErrorCode::UnknownTopicOrPartition, "");
        let held: Arc<Held> = coordinators.shares.known(&key).ok_or_else(not_here)?;
        let limits = coordinators.shares.settings(self.image, self.group).limits;
        let now = coordinators.context.clock.monotonic();
        let said = held.with(coordinators, |share| (share.acknowledge(now, &limits, self.member, batches), false))?;
        // While the share partition is loading, no records have been acquired from this leader.
        let never_delivered = || Refusal::new(ErrorCode::InvalidRecordState, "these records were never delivered");
        let write = said.ok_or_else(never_delivered)??;
        let records = batches.iter().map(|batch| batch.last.abs_diff(batch.first) + 1);
        coordinators.context.metrics.shares.acknowledgements.add(records.sum());
        Ok(write.map(|write| {
            let (tell, told) = oneshot::channel();
            let coordinators = Arc::clone(coordinators);
            tokio::task::spawn_local(async move {
                // The client may have disconnected in the meantime.
                let _gone = tell.send(persist(&coordinators, &held, write).await);
            });
            told
        }))
    }

    fn check(&self, batches: &[Acknowledgement]) -> Result<(), Refusal> {
        let highest = if self.caller.version() >= RENEW_SINCE { RENEW } else { REJECT };
        share_coordinator::check_offsets(batches.iter().flat_map(|batch| [batch.first, batch.last]))?;
        let mut before = -1;
        let is_valid = batches.iter().all(|batch| {
            let count = i64::try_from(batch.said.len()).unwrap_or(i64::MAX);
            let is_after = batch.first >= before && batch.first <= batch.last;
            before = batch.last;
            is_after
                && (count == 1 || (count > 1 && batch.last - batch.first == count - 1))
                && batch.said.iter().all(|said| (0..=highest).contains(said) && (*said != RENEW || self.is_renewal))
        });
        if is_valid { Ok(()) } else { Err(Refusal::new(ErrorCode::InvalidRequest, "")) }
    }
}

impl PendingShareAcks {
    /// Waits until all acknowledgements are persisted.
    pub(super) async fn done(self) -> AcknowledgeResults {
        let mut told = self.told;
        for (place, write) in self.writes {
            let gone = || Err(Refusal::new(ErrorCode::UnknownServerError, "the node is shutting down"));
            told.insert(place, write.await.unwrap_or_else(|_| gone()));
        }
        told
    }
}
