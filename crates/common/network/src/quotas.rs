//! Connection quotas: limits on the number of connections in total and per address (KIP-402, `max.connections.per.ip`),
//! and on the connection creation rate (KIP-612).
//!
//! The connection counts are exact, because they are updated under a single lock whenever a connection opens or closes.

use channel::NameCache;
use parking_lot::Mutex;
use quota::{QuotaTable, Rate, RateWindow};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use types::MonotonicTime;

/// The number of IP addresses with a tracked connection creation rate at which the entries of idle addresses are
/// evicted.
const MAX_TRACKED_IPS: usize = 50_000;

/// The number of connections above `max.connections` that each other broker gets on a listener shared with clients. A
/// broker opens one connection for each kind of request.
const EXTRA_CONNECTIONS_PER_BROKER: usize = 16;

/// The kind of peers that a listener serves, which determines how its connections are limited (KIP-402).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerRole {
    /// Only clients connect. At `max.connections`, new connections wait.
    Client,
    /// The broker's only listener, which serves both clients and other brokers. At `max.connections`, connections from
    /// the addresses of other brokers are still admitted. Clients are rejected, because a waiting client would block
    /// the brokers behind it in the listen backlog. If there are no other brokers, clients wait.
    Shared,
    /// The inter-broker listener of a broker that has other listeners for clients. Its connections count toward
    /// `max.connections`, but neither that limit nor `max.connection.creation.rate` delays them.
    InterBroker,
    /// A controller listener. Its connections are counted separately from the broker's.
    Controller,
}

/// The connection limits of a node.
#[derive(Clone, Debug)]
pub struct QuotaLimits {
    /// `max.connections`, across all listeners. [`ListenerRole`] describes what happens at this limit.
    pub connections_max: usize,
    /// The advertised inter-broker host of each other broker.
    pub broker_hosts: Vec<String>,
    /// `max.connections.per.ip`. Further connections from that address are closed immediately.
    pub max_connections_per_ip: usize,
    /// The entries of `max.connections.per.ip.overrides` that name an IP address.
    pub per_ip_overrides: BTreeMap<IpAddr, usize>,
    /// The entries of `max.connections.per.ip.overrides` that name a host. An entry applies to each address of its host
    /// that is not in `per_ip_overrides`, once a lookup in the background has found that address.
    pub per_host_overrides: Vec<(String, usize)>,
    /// `max.connection.creation.rate`. Accepted connections wait while this rate is exceeded.
    pub creation_rate_max: f64,
    /// Per-address quotas on the connection creation rate. A connection that exceeds one is closed immediately.
    pub creation_rates: QuotaTable,
    /// The measurement window for both the node-wide and the per-address connection creation rates.
    pub window: RateWindow,
}

impl Default for QuotaLimits {
    /// Returns Kafka's defaults, which are unlimited.
    fn default() -> Self {
        Self {
            connections_max: i32::MAX as usize,
            broker_hosts: Vec::new(),
            max_connections_per_ip: i32::MAX as usize,
            per_ip_overrides: BTreeMap::new(),
            per_host_overrides: Vec::new(),
            creation_rate_max: f64::INFINITY,
            creation_rates: QuotaTable::default(),
            window: RateWindow {
                num_samples: 11,
                sample_ms: 1_000,
            },
        }
    }
}

/// Counts and limits the connections of a node. Shared by all its listeners.
#[derive(Debug)]
pub struct ConnectionQuotas {
    limits: Mutex<QuotaLimits>,
    broker_counts: Mutex<ConnectionCounts>,
    controller_counts: Mutex<ConnectionCounts>,
    slot_freed: Notify,
    started_at: Instant,
}

#[derive(Debug, Default)]
struct ConnectionCounts {
    total: usize,
    per_ip: BTreeMap<IpAddr, usize>,
    /// The node-wide connection creation rate. `creation_rates_by_ip` holds the rate of each IP address that has a
    /// quota.
    rate: Rate,
    creation_rates_by_ip: BTreeMap<IpAddr, Rate>,
}

/// The reason why a new connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("its address has reached max.connections.per.ip")]
    ConnectionsPerIp,
    #[error("its address has exceeded its connection_creation_rate quota")]
    CreationRatePerIp,
    #[error("the broker has reached max.connections")]
    Connections,
    #[error(
        "too few file descriptors are left ({connections} connections are open, and the limit on open files \
     is {limit}); raise the limit"
    )]
    Descriptors { connections: usize, limit: usize },
}

impl ConnectionQuotas {
    /// Creates the quotas with no connections counted.
    #[must_use]
    pub fn new(limits: QuotaLimits) -> Arc<Self> {
        limits.prefetch_override_hosts();

        Arc::new(Self {
            limits: Mutex::new(limits),
            broker_counts: Mutex::default(),
            controller_counts: Mutex::default(),
            slot_freed: Notify::new(),
            started_at: Instant::now(),
        })
    }

    /// Updates the limits, which are dynamic configs. Open connections stay open.
    pub fn set_limits(&self, limits: QuotaLimits) {
        limits.prefetch_override_hosts();
        *self.limits.lock() = limits;
        self.slot_freed.notify_waiters();
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn connection_count(&self) -> usize {
        let broker_total = self.broker_counts.lock().total;
        broker_total + self.controller_counts.lock().total
    }

    /// Returns whether `ip` is an address of another broker.
    pub(crate) fn is_broker_address(&self, ip: IpAddr) -> bool {
        self.limits.lock().is_broker_address(ip)
    }

    fn counts(&self, role: ListenerRole) -> &Mutex<ConnectionCounts> {
        if role == ListenerRole::Controller {
            &self.controller_counts
        } else {
            &self.broker_counts
        }
    }

    /// Returns a permit for a new connection from `remote`, waiting first if the node is at its connection limit.
    /// If the connection must be closed, returns the reason.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        remote: SocketAddr,
        role: ListenerRole,
    ) -> Result<ConnectionPermit, Rejection> {
        let ip = remote.ip().to_canonical();

        loop {
            // Subscribe before the check, so that no freed slot falls between the two.
            let slot_freed = self.slot_freed.notified();
            tokio::pin!(slot_freed);
            slot_freed.as_mut().enable();

            match self.try_admit(ip, role) {
                AdmissionDecision::Admitted => {
                    return Ok(ConnectionPermit {
                        quotas: Arc::clone(self),
                        ip,
                        role,
                    });
                }
                AdmissionDecision::Rejected(reason) => return Err(reason),
                AdmissionDecision::NodeAtLimit => slot_freed.await,
                AdmissionDecision::Throttled(wait) => tokio::time::sleep(wait).await,
            }
        }
    }

    /// Checks a new connection against every limit, and counts it if it is admitted.
    fn try_admit(&self, ip: IpAddr, role: ListenerRole) -> AdmissionDecision {
        let limits = self.limits.lock();
        let mut counts = self.counts(role).lock();

        let from_ip = counts.per_ip.get(&ip).copied().unwrap_or(0);
        if from_ip >= limits.max_connections_from(ip) {
            return AdmissionDecision::Rejected(Rejection::ConnectionsPerIp);
        }

        let now = MonotonicTime(0).plus(self.started_at.elapsed());
        let ip_quota = limits.creation_rates.ip_quota(&ip.to_string());
        if let Some(quota) = ip_quota {
            let ip_rate = counts.creation_rate(now, limits.window, ip);
            if !ip_rate.throttle_time(now, limits.window, quota).is_zero() {
                return AdmissionDecision::Rejected(Rejection::CreationRatePerIp);
            }
        }

        if role != ListenerRole::InterBroker {
            if let Some(refusal) = limits.check_connections_max(ip, role, counts.total, from_ip) {
                return refusal;
            }
            if let Err(wait) = counts.try_record_creation(now, &limits) {
                return AdmissionDecision::Throttled(wait);
            }
        }

        // Only now does the connection count toward its address's rate, because one that has to wait passes
        // through this function again.
        if ip_quota.is_some() {
            counts
                .creation_rate(now, limits.window, ip)
                .record(now, limits.window, 1.0);
        }
        counts.total += 1;
        counts.per_ip.insert(ip, from_ip + 1);
        AdmissionDecision::Admitted
    }
}

impl ConnectionCounts {
    /// Counts a connection toward `max.connection.creation.rate`. If that rate is exceeded, returns the time to wait.
    fn try_record_creation(
        &mut self,
        now: MonotonicTime,
        limits: &QuotaLimits,
    ) -> Result<(), Duration> {
        if !limits.creation_rate_max.is_finite() {
            return Ok(());
        }

        let wait = self
            .rate
            .throttle_time(now, limits.window, limits.creation_rate_max);
        if !wait.is_zero() {
            return Err(wait);
        }

        self.rate.record(now, limits.window, 1.0);
        Ok(())
    }
}

impl QuotaLimits {
    fn prefetch_override_hosts(&self) {
        for (host, _) in &self.per_host_overrides {
            NameCache::system().prefetch(host);
        }
    }

    fn max_connections_from(&self, ip: IpAddr) -> usize {
        if let Some(max) = self.per_ip_overrides.get(&ip) {
            return *max;
        }

        for (host, max) in &self.per_host_overrides {
            if NameCache::system().has_address(host, ip) {
                return *max;
            }
        }

        self.max_connections_per_ip
    }

    /// Returns what happens to a connection that `max.connections` keeps out, or `None` if it may open. `total`
    /// connections are open, `from_ip` of them from `ip`.
    fn check_connections_max(
        &self,
        ip: IpAddr,
        role: ListenerRole,
        total: usize,
        from_ip: usize,
    ) -> Option<AdmissionDecision> {
        if total < self.connections_max {
            return None;
        }

        // On a listener shared with other brokers, a waiting client would block the brokers behind it in the
        // listen backlog. There, a connection is admitted or rejected immediately.
        let is_shared_with_brokers = role == ListenerRole::Shared && !self.broker_hosts.is_empty();
        if !is_shared_with_brokers {
            Some(AdmissionDecision::NodeAtLimit)
        } else if self.admits_extra_broker_connection(ip, total, from_ip) {
            None
        } else {
            Some(AdmissionDecision::Rejected(Rejection::Connections))
        }
    }

    /// Returns whether `ip` is another broker that may connect although the `total` connections have reached
    /// `max.connections`. `from_ip` of them are from `ip`.
    fn admits_extra_broker_connection(&self, ip: IpAddr, total: usize, from_ip: usize) -> bool {
        let extra_max = EXTRA_CONNECTIONS_PER_BROKER * self.broker_hosts.len();

        // The second condition admits a broker while clients exceed a limit that was just lowered.
        let has_capacity =
            total - self.connections_max < extra_max || from_ip < EXTRA_CONNECTIONS_PER_BROKER;
        has_capacity && self.is_broker_address(ip)
    }

    fn is_broker_address(&self, ip: IpAddr) -> bool {
        self.broker_hosts
            .iter()
            .any(|host| NameCache::system().has_address(host, ip))
    }
}

impl ConnectionCounts {
    fn creation_rate(&mut self, now: MonotonicTime, window: RateWindow, ip: IpAddr) -> &mut Rate {
        if self.creation_rates_by_ip.len() >= MAX_TRACKED_IPS {
            self.creation_rates_by_ip
                .retain(|_, rate| !rate.is_idle(now, window));
        }
        self.creation_rates_by_ip.entry(ip).or_default()
    }
}

enum AdmissionDecision {
    Admitted,
    Rejected(Rejection),
    NodeAtLimit,
    Throttled(Duration),
}

/// A permit that counts one connection toward the connection limits until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    quotas: Arc<ConnectionQuotas>,
    ip: IpAddr,
    role: ListenerRole,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.quotas.counts(self.role).lock();
        counts.total -= 1;
        if let Some(count) = counts.per_ip.get_mut(&self.ip) {
            *count -= 1;
            if *count == 0 {
                counts.per_ip.remove(&self.ip);
            }
        }

        drop(counts);
        self.quotas.slot_freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
