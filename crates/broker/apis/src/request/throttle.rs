//! Client quota enforcement (KIP-219). Each response is sent immediately with a throttle time, and the connection is
//! muted until that time has passed.
//!
//! A Fetch response is counted once it is built, so the first batch always gets through. Request time counts while a
//! request occupies its event loop, not while it waits. Without quotas, the cost is one flag check.

use crate::Broker;
use crate::request::caller::{Caller, Identity};
use config::NodeConfig;
use metadata::MetadataImage;
use network::{Mute, OutgoingResponse, Reply};
use node_context::quota_window;
use parking_lot::Mutex;
use protocol::ApiKey;
use quota::{Entity, EntityKind, Quota, QuotaMeters, Table};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::{ErrorCode, Monotonic, Refusal};

/// The APIs whose partitions count against `controller_mutation_rate`, each with the first version whose clients handle
/// a quota error (KIP-599). Older versions are only throttled afterward.
const MUTATIONS: [(ApiKey, i16); 3] =
    [(ApiKey::CreateTopics, 6), (ApiKey::DeleteTopics, 5), (ApiKey::CreatePartitions, 3)];

/// Client quotas and their usage on this node.
pub struct Throttle {
    is_on: AtomicBool,
    meters: Mutex<QuotaMeters>,
}

/// Builds the quota table from the cluster metadata.
pub fn table(image: &MetadataImage) -> Table {
    let mut table = Table::default();
    for entity in image.quota_entities() {
        let parts = entity.iter().map(|(kind, name)| Some((EntityKind::named(kind)?, name.clone())));
        // An entity type known only to another version matches no client here.
        let Some(parts) = parts.collect::<Option<Entity>>() else { continue };
        image.quotas_of(entity).for_each(|(name, value)| table.set(&parts, name, value));
    }
    table
}

impl Throttle {
    /// Creates a throttle with no quotas.
    pub fn new(config: &NodeConfig) -> Self {
        let meters = QuotaMeters::new(quota_window(config, ""), quota_window(config, "controller."));
        Self { is_on: AtomicBool::new(false), meters: Mutex::new(meters) }
    }

    /// Applies the quotas in `image`.
    pub fn publish(&self, image: &MetadataImage) {
        self.is_on.store(image.quota_entities().next().is_some(), Ordering::Release);
        self.meters.lock().set_table(table(image));
    }

    /// Returns whether any quota is configured.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Returns the maximum record bytes for one response to a consumer: one second of its quota. More would throttle
    /// the consumer for several seconds after each response.
    pub(crate) fn answer_bytes_max(&self, caller: &Caller) -> usize {
        if !self.is_on() {
            return usize::MAX;
        }
        let (user, client_id) = (caller.principal().name, caller.client_id());
        let each_second = self.meters.lock().each_second(Quota::ConsumerByteRate, user, client_id);
        each_second.map_or(usize::MAX, |bytes| bytes as usize)
    }

    /// Charges the partitions that the caller creates or deletes for one topic of its request. Called on the active
    /// controller, because the quota is cluster-wide.
    ///
    /// # Errors
    /// Returns THROTTLING_QUOTA_EXCEEDED, and charges nothing, if earlier mutations have exhausted the quota.
    pub(crate) fn spend(&self, caller: &Caller, now: Monotonic, partitions: usize) -> Result<(), Refusal> {
        if !self.is_on() || caller.is_node() {
            return Ok(());
        }
        let (user, client_id) = (caller.principal().name, caller.client_id());
        let mut meters = self.meters.lock();
        let wait = meters.mutation_debt(now, user, client_id);
        let knows = |(key, since): &(ApiKey, i16)| *key == caller.key() && caller.version() >= *since;
        if !wait.is_zero() && MUTATIONS.iter().any(knows) {
            let why = format!("controller_mutation_rate quota exceeded; throttled for {} ms", wait.as_millis());
            return Err(Refusal::new(ErrorCode::ThrottlingQuotaExceeded, why));
        }
        meters.take_mutations(now, user, client_id, partitions as f64);
        Ok(())
    }
}

/// The quota usage of one request.
pub(crate) struct QuotaUsage {
    pub broker: Arc<Broker>,
    pub(crate) identity: Arc<Identity>,
    pub mute: Mute,
    pub key: ApiKey,
    /// The throttle time for the bytes of a Produce request, measured from their arrival.
    pub(crate) for_produced: Duration,
    /// The time the request has occupied its event loop.
    pub work: Duration,
}

impl QuotaUsage {
    /// Charges the bytes of a Produce request on arrival. Its response waits for the disk, and until then the
    /// connection's next requests would be accepted over the quota.
    pub(crate) fn count_produced(&mut self, now: Monotonic, bytes: usize) {
        let (user, client_id) = (self.identity.principal.borrowed().name, self.identity.client_id.as_str());
        let meters = &self.broker.throttle.meters;
        self.for_produced = meters.lock().record(now, Quota::ProducerByteRate, user, client_id, bytes as f64);
        if !self.for_produced.is_zero() {
            self.mute.extend(self.for_produced);
        }
    }

    /// Charges the request once its response is ready, and throttles the client accordingly.
    pub(crate) fn to(mut self, reply: Reply) -> Reply {
        match reply {
            Reply::Now(mut outgoing) => {
                self.settle(Some(&mut outgoing));
                Reply::Now(outgoing)
            }
            Reply::Nothing => {
                self.settle(None);
                Reply::Nothing
            }
            Reply::Later(pending) => Reply::Later(Box::pin(async move {
                let mut answer = self.timed(pending).await;
                if let Some(outgoing) = &mut answer {
                    self.settle(Some(outgoing));
                }
                answer
            })),
            Reply::Undecided(undecided) => Reply::Undecided(Box::pin(async move {
                let reply = self.timed(undecided).await;
                self.to(reply)
            })),
            // The connection is closing, so there is no client left to throttle.
            last @ (Reply::Last(..) | Reply::Close(_)) => last,
        }
    }

    async fn timed<T>(&mut self, mut work: Pin<Box<dyn Future<Output = T>>>) -> T {
        let clock = Arc::clone(&self.broker.context.clock);
        std::future::poll_fn(|cx| {
            let began = clock.monotonic();
            let polled = work.as_mut().poll(cx);
            self.work += clock.monotonic().since(began);
            polled
        })
        .await
    }

    fn settle(&self, answer: Option<&mut OutgoingResponse>) {
        if answer.as_ref().is_some_and(|answer| answer.is_for_node) {
            return;
        }
        let now = self.broker.context.clock.monotonic();
        let (user, client_id) = (self.identity.principal.borrowed().name, self.identity.client_id.as_str());
        let mut meters = self.broker.throttle.meters.lock();
        let mut count = |quota, amount| meters.record(now, quota, user, client_id, amount);
        let for_time = count(Quota::RequestPercentage, self.work.as_secs_f64() * 100.0);
        let for_rest = match self.key {
            ApiKey::Fetch | ApiKey::ShareFetch => {
                count(Quota::ConsumerByteRate, answer.as_ref().map_or(0, |answer| answer.wire_len()) as f64)
            }
            key if MUTATIONS.iter().any(|(mutation, _)| *mutation == key) => meters.mutation_debt(now, user, client_id),
            _ => Duration::ZERO,
        };
        drop(meters);
        let wait = for_time.max(for_rest);
        let told = wait.max(self.for_produced);
        if told.is_zero() {
            return;
        }
        self.broker.context.metrics.throttled.add(1);
        if !wait.is_zero() {
            self.mute.extend(wait);
        }
        if let Some(answer) = answer {
            answer.tell_throttle_time(told);
        }
    }
}
