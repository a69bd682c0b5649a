//! Client quota enforcement (KIP-219). A response is sent immediately with a throttle time, and the connection is then
//! muted until that time has passed.
//! A Fetch response counts against the quota only after it is built, so a consumer always receives at least its first
//! batch. The request time quota counts the time for which a request occupies its event loop, but not time spent
//! waiting. If no quotas are configured, enforcement costs only one flag check. A client to which no quota applies
//! takes no lock that other event loops use.

use crate::request::caller::Caller;
use crate::request::identity::Identity;
use config::{NodeConfig, keys};
use metadata::{MetadataImage, QuotaEntity};
use network::{ConnectionThrottle, OutgoingResponse, Reply};
use node_context::{ShardedRwLock, quota_window};
use parking_lot::Mutex;
use protocol::ApiKey;
use quota::{EffectiveQuota, Entity, EntityKind, QuotaMeters, QuotaTable, QuotaType};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use telemetry::Metrics;
use types::{ApiError, Clock, ErrorCode, MonotonicTime};

/// The APIs that count against the `controller_mutation_rate` quota. Each is paired with the first version in which
/// clients handle THROTTLING_QUOTA_EXCEEDED (KIP-599). Requests with an older version are always executed, and the
/// client is throttled afterward.
const CONTROLLER_MUTATION_APIS: [(ApiKey, i16); 3] = [
    (ApiKey::CreateTopics, 6),
    (ApiKey::DeleteTopics, 5),
    (ApiKey::CreatePartitions, 3),
];

/// Client quotas and their usage on this node.
pub struct ClientQuotaManager {
    is_enabled: AtomicBool,
    table: ShardedRwLock<QuotaTable>,
    /// The quotas that are in `table`.
    applied: Mutex<MetadataImage>,
    meters: Mutex<QuotaMeters>,
}

/// Returns the quotas of IP addresses.
pub fn ip_quotas(image: &MetadataImage) -> QuotaTable {
    let mut table = QuotaTable::default();
    for entity in image.quota_entities_of(EntityKind::Ip.name()) {
        load_quotas(&mut table, image, entity);
    }

    table
}

/// Replaces the quotas of one entity with those in `image`.
fn load_quotas(table: &mut QuotaTable, image: &MetadataImage, entity: &QuotaEntity) {
    let parts = entity
        .iter()
        .map(|(kind, name)| Some((EntityKind::from_name(kind)?, name.clone())));

    // Skip quotas with an unknown entity type, which another software version may have written. They cannot match
    // any client of this node.
    let Some(parts) = parts.collect::<Option<Entity>>() else {
        return;
    };

    table.remove(&parts);
    for (name, value) in image.entity_quotas(entity) {
        table.set(&parts, name, value);
    }
}

impl ClientQuotaManager {
    /// Creates a quota manager with no quotas.
    pub fn new(config: &NodeConfig) -> Self {
        let meters = QuotaMeters::new(
            quota_window(
                config,
                keys::QUOTA_WINDOW_NUM,
                keys::QUOTA_WINDOW_SIZE_SECONDS,
            ),
            quota_window(
                config,
                keys::CONTROLLER_QUOTA_WINDOW_NUM,
                keys::CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS,
            ),
        );
        Self {
            is_enabled: AtomicBool::new(false),
            table: ShardedRwLock::new(QuotaTable::default()),
            applied: Mutex::default(),
            meters: Mutex::new(meters),
        }
    }

    /// Applies the quotas in `image`.
    pub fn on_metadata_update(&self, image: &MetadataImage) {
        let has_quotas = image.quota_entities().next().is_some();
        self.is_enabled.store(has_quotas, Ordering::Release);

        let mut applied = self.applied.lock();
        let mut table = self.table.write();
        for entity in image.quotas_changed_since(&applied) {
            load_quotas(&mut table, image, entity);
        }
        *applied = image.only_quotas();
    }

    fn client_quota(&self, quota: QuotaType, identity: &Identity) -> Option<EffectiveQuota> {
        self.table.read().client_quota(
            quota,
            identity.principal.as_borrowed().name,
            &identity.client_id,
        )
    }

    /// Records a client's usage and returns its throttle time.
    fn record(
        &self,
        now: MonotonicTime,
        quota: QuotaType,
        identity: &Identity,
        amount: f64,
    ) -> Duration {
        let Some(limit) = self.client_quota(quota, identity) else {
            return Duration::ZERO;
        };
        self.meters.lock().record(now, quota, limit, amount)
    }

    /// Returns whether any quota is configured.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Acquire)
    }

    /// Returns the maximum number of record bytes in one response to this consumer, which is one second's worth of its
    /// quota. A larger response would get the consumer throttled for several seconds.
    pub(crate) fn max_response_bytes(&self, caller: &Caller) -> usize {
        if !self.is_enabled() {
            return usize::MAX;
        }
        self.client_quota(QuotaType::ConsumerByteRate, caller.identity())
            .map_or(usize::MAX, |limit| limit.quota as usize)
    }

    /// Charges the caller's quota for the partitions that it creates or deletes in one topic. Called on the active
    /// controller, because the quota is cluster-wide.
    ///
    /// # Errors
    /// Returns THROTTLING_QUOTA_EXCEEDED, and charges nothing, if earlier mutations have exhausted the quota.
    pub(crate) fn charge_mutations(
        &self,
        caller: &Caller,
        now: MonotonicTime,
        partitions: usize,
    ) -> Result<(), ApiError> {
        if !self.is_enabled() || caller.is_node() {
            return Ok(());
        }
        let Some(limit) = self.client_quota(QuotaType::ControllerMutationRate, caller.identity())
        else {
            return Ok(());
        };

        // Older request versions do not know the error, so their clients are only throttled afterward (KIP-599).
        let client_handles_error = strict_mutation_quota_min_version(caller.api_key())
            .is_some_and(|min_version| caller.version() >= min_version);

        let mut meters = self.meters.lock();
        let throttle_time = meters.mutation_throttle_time(now, limit.clone());
        if client_handles_error && !throttle_time.is_zero() {
            let reason = format!(
                "controller_mutation_rate quota exceeded; throttled for {} ms",
                throttle_time.as_millis()
            );
            return Err(ApiError::new(ErrorCode::ThrottlingQuotaExceeded, reason));
        }

        meters.record_mutations(now, limit, partitions as f64);
        Ok(())
    }
}

/// The node's components that measure and charge a request. Each event loop has its own instance, so a delayed request
/// can hold it without updating a reference count that all event loops share.
pub(crate) struct RequestAccounting {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) quotas: Arc<ClientQuotaManager>,
}

/// The quota usage of one request.
pub(crate) struct QuotaUsage {
    pub(crate) accounting: Rc<RequestAccounting>,
    pub(crate) identity: Arc<Identity>,
    pub connection_throttle: ConnectionThrottle,
    pub key: ApiKey,
    /// The throttle time incurred by the size of a Produce request, counted from when the request arrived.
    pub(crate) produce_throttle_time: Duration,
    /// The time the request has occupied its event loop.
    pub busy_time: Duration,
}

impl QuotaUsage {
    /// Counts the bytes of a Produce request against the client's quota as soon as the request arrives. The response
    /// has to wait for the disk. If the bytes were counted only then, further requests on the connection could exceed
    /// the quota in the meantime.
    pub(crate) fn charge_produced_bytes(&mut self, now: MonotonicTime, bytes: usize) {
        self.produce_throttle_time = self.accounting.quotas.record(
            now,
            QuotaType::ProducerByteRate,
            &self.identity,
            bytes as f64,
        );
        if !self.produce_throttle_time.is_zero() {
            self.connection_throttle.extend(self.produce_throttle_time);
        }
    }

    /// Counts the request against the client's quotas once its response is ready, and throttles the client if a quota
    /// is exceeded.
    pub(crate) fn apply_to(mut self, reply: Reply) -> Reply {
        match reply {
            Reply::Ready(mut outgoing) => {
                self.charge_and_throttle(Some(&mut outgoing));
                Reply::Ready(outgoing)
            }
            Reply::NoResponse => {
                self.charge_and_throttle(None);
                Reply::NoResponse
            }

            Reply::Deferred(pending) => Reply::Deferred(Box::pin(async move {
                let mut response = self.track_busy_time(pending).await;
                if let Some(outgoing) = &mut response {
                    self.charge_and_throttle(Some(outgoing));
                }
                response
            })),
            Reply::Blocking(undecided) => Reply::Blocking(Box::pin(async move {
                let reply = self.track_busy_time(undecided).await;
                self.apply_to(reply)
            })),

            // The connection is closing, so there is no client left to throttle.
            closing @ (Reply::RespondAndClose(..) | Reply::Close(_)) => closing,
        }
    }

    async fn track_busy_time<T>(&mut self, mut work: Pin<Box<dyn Future<Output = T>>>) -> T {
        std::future::poll_fn(|cx| {
            let started = self.accounting.clock.monotonic();
            let polled = work.as_mut().poll(cx);
            self.busy_time += self.accounting.clock.monotonic().since(started);
            polled
        })
        .await
    }

    /// Counts the request against the client's quotas. If one is exceeded, mutes the connection and sets the throttle
    /// time in the response. Requests from other brokers are exempt.
    fn charge_and_throttle(&self, response: Option<&mut OutgoingResponse>) {
        if let Some(response) = &response
            && response.is_inter_broker
        {
            return;
        }

        let now = self.accounting.clock.monotonic();
        let busy_percentage = self.busy_time.as_secs_f64() * 100.0;
        let request_time_throttle = self.accounting.quotas.record(
            now,
            QuotaType::RequestPercentage,
            &self.identity,
            busy_percentage,
        );
        let api_throttle = self.charge_api_quota(now, response.as_deref());

        // The connection was already muted for the produced bytes when the request arrived.
        let mute_time = request_time_throttle.max(api_throttle);
        let throttle_time = mute_time.max(self.produce_throttle_time);
        if throttle_time.is_zero() {
            return;
        }

        self.accounting.metrics.throttled_requests.add(1);
        if !mute_time.is_zero() {
            self.connection_throttle.extend(mute_time);
        }
        if let Some(response) = response {
            response.raise_throttle_time(throttle_time);
        }
    }

    /// Returns the throttle time from the quota that is specific to the request's API, if there is one. A fetch is
    /// charged for the size of its response here, whereas the controller has already charged mutations.
    fn charge_api_quota(
        &self,
        now: MonotonicTime,
        response: Option<&OutgoingResponse>,
    ) -> Duration {
        let quotas = &self.accounting.quotas;

        if matches!(self.key, ApiKey::Fetch | ApiKey::ShareFetch) {
            let bytes = response.map_or(0, |response| response.wire_len());
            return quotas.record(
                now,
                QuotaType::ConsumerByteRate,
                &self.identity,
                bytes as f64,
            );
        }

        let is_mutation = CONTROLLER_MUTATION_APIS
            .iter()
            .any(|(api, _)| *api == self.key);
        if is_mutation
            && let Some(limit) =
                quotas.client_quota(QuotaType::ControllerMutationRate, &self.identity)
        {
            return quotas.meters.lock().mutation_throttle_time(now, limit);
        }

        Duration::ZERO
    }
}

/// Returns the version from which clients of `key` handle THROTTLING_QUOTA_EXCEEDED, or `None` if the API does not
/// count against the `controller_mutation_rate` quota.
fn strict_mutation_quota_min_version(key: ApiKey) -> Option<i16> {
    let (_, min_version) = CONTROLLER_MUTATION_APIS
        .iter()
        .find(|(api, _)| *api == key)?;
    Some(*min_version)
}

#[cfg(test)]
mod tests {
    use super::ClientQuotaManager;
    use crate::request::identity::{AuthenticationMethod, Identity, Principal};
    use quota::{Entity, EntityKind, QuotaType};
    use types::MonotonicTime;

    #[test]
    fn client_without_a_quota_does_not_lock_the_meters() {
        let file = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:9092\nlog.dirs=/d\n";
        let config = config::NodeConfig::from_properties(&config::Properties::parse(file))
            .expect("valid")
            .config;
        let quotas = ClientQuotaManager::new(&config);
        let entity = Entity::from([(EntityKind::User, Some("ann".to_owned()))]);
        quotas
            .table
            .write()
            .set(&entity, "producer_byte_rate", 100.0);
        let produce = |user: &str| {
            let identity = Identity {
                forwarded_attempt: None,
                impersonator: None,
                principal: Principal::user(user.to_owned()),
                auth_method: AuthenticationMethod::UserCredentials,
                client_id: String::new(),
                host: String::new(),
                address: [127, 0, 0, 1].into(),
                listener: "PLAINTEXT".into(),
                is_controller_listener: false,
            };
            quotas.record(
                MonotonicTime(0),
                QuotaType::ProducerByteRate,
                &identity,
                6_000.0,
            )
        };
        assert!(!produce("ann").is_zero());
        let _held_by_another_client = quotas.meters.lock();
        assert!(produce("bob").is_zero());
    }
}
