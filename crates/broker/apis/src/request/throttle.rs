//! Quotas as requests meet them (KIP-219): each request is answered at once, with the time that its client should wait,
//! and the client's connection is not read before that is over.
//!
//! The answer to a Fetch counts once it is there, so the first batch always gets through. Time counts while a request
//! holds its event loop, not while it waits. A node without quotas pays one look at a flag.

use crate::Broker;
use crate::request::caller::{Caller, Identity};
use config::NodeConfig;
use metadata::MetadataImage;
use network::{Mute, Outgoing, Reply};
use node_context::quota_window;
use parking_lot::Mutex;
use protocol::ApiKey;
use quota::{Entity, EntityKind, Meters, Quota, Table};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::{ErrorCode, Monotonic, Refusal};

/// The requests whose partitions count against `controller_mutation_rate`, and the first version of each whose clients
/// know what to do when they are refused for it (KIP-599). Older ones only wait afterwards.
const MUTATIONS: [(ApiKey, i16); 3] =
    [(ApiKey::CreateTopics, 6), (ApiKey::DeleteTopics, 5), (ApiKey::CreatePartitions, 3)];

/// The quotas of clients, and their counts on this node.
pub struct Throttle {
    is_on: AtomicBool,
    meters: Mutex<Meters>,
}

/// The quotas of a cluster.
pub fn table(image: &MetadataImage) -> Table {
    let mut table = Table::default();
    for entity in image.quota_entities() {
        let parts = entity.iter().map(|(kind, name)| Some((EntityKind::named(kind)?, name.clone())));
        // A kind that only another version knows fits nobody here.
        let Some(parts) = parts.collect::<Option<Entity>>() else { continue };
        image.quotas_of(entity).for_each(|(name, value)| table.set(&parts, name, value));
    }
    table
}

impl Throttle {
    /// There are no quotas yet.
    pub fn new(config: &NodeConfig) -> Self {
        let meters = Meters::new(quota_window(config, ""), quota_window(config, "controller."));
        Self { is_on: AtomicBool::new(false), meters: Mutex::new(meters) }
    }

    /// Follows the quotas of the cluster.
    pub fn publish(&self, image: &MetadataImage) {
        self.is_on.store(image.quota_entities().next().is_some(), Ordering::Release);
        self.meters.lock().set_table(table(image));
    }

    /// Whether anybody has a quota.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// The most bytes of records that one answer to a consumer should have: a second's worth of its quota. More would
    /// keep it waiting for seconds after each answer.
    pub(crate) fn answer_bytes_max(&self, caller: &Caller) -> usize {
        if !self.is_on() {
            return usize::MAX;
        }
        let (user, client_id) = (caller.principal().name, caller.client_id());
        let each_second = self.meters.lock().each_second(Quota::ConsumerByteRate, user, client_id);
        each_second.map_or(usize::MAX, |bytes| bytes as usize)
    }

    /// Counts partitions that the caller makes or deletes, of one topic of its request. Asked where the active
    /// controller is: it is one quota for the cluster.
    ///
    /// # Errors
    /// THROTTLING_QUOTA_EXCEEDED, when earlier ones have used it up, and nothing is counted.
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

/// One request, as the quotas of its client count it.
pub(crate) struct Charge {
    pub broker: Arc<Broker>,
    pub(crate) identity: Arc<Identity>,
    pub mute: Mute,
    pub key: ApiKey,
    /// The wait for the bytes of a Produce. It began when they arrived.
    pub(crate) for_produced: Duration,
    /// How long it has held its event loop.
    pub work: Duration,
}

impl Charge {
    /// Counts the bytes of a Produce as they arrive. Its answer waits for the disk, and until then the connection's
    /// next requests would be taken beyond the quota.
    pub(crate) fn count_produced(&mut self, now: Monotonic, bytes: usize) {
        let (user, client_id) = (self.identity.principal.borrowed().name, self.identity.client_id.as_str());
        let meters = &self.broker.throttle.meters;
        self.for_produced = meters.lock().record(now, Quota::ProducerByteRate, user, client_id, bytes as f64);
        if !self.for_produced.is_zero() {
            self.mute.extend(self.for_produced);
        }
    }

    /// Counts the request once its answer is there, and lets the client wait for that.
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
            // The connection ends, and nobody is left to wait.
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

    fn settle(&self, answer: Option<&mut Outgoing>) {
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
