//! Connection quotas: limits on the number of connections in total and per address (KIP-402, `max.connections.per.ip`),
//! and on the connection creation rate (KIP-612).
//!
//! The connection counts are exact, because they are updated under a single lock whenever a connection opens or closes.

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

/// The connection limits of a node.
#[derive(Clone, Debug)]
pub struct QuotaLimits {
    /// `max.connections`, across all listeners. At this limit, newly accepted connections wait until another connection
    /// closes.
    pub connections_max: usize,
    /// `max.connections.per.ip`. Further connections from that address are closed immediately.
    pub max_connections_per_ip: usize,
    /// `max.connections.per.ip.overrides`, with host names already resolved to IP addresses.
    pub per_ip_overrides: BTreeMap<IpAddr, usize>,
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
            max_connections_per_ip: i32::MAX as usize,
            per_ip_overrides: BTreeMap::new(),
            creation_rate_max: f64::INFINITY,
            creation_rates: QuotaTable::default(),
            window: RateWindow { num_samples: 11, sample_ms: 1_000 },
        }
    }
}

/// Counts and limits the connections of a node. Shared by all its listeners.
#[derive(Debug)]
pub struct ConnectionQuotas {
    limits: Mutex<QuotaLimits>,
    counts: Mutex<ConnectionCounts>,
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

impl ConnectionQuotas {
    /// Creates the quotas with no connections counted.
    #[must_use]
    pub fn new(limits: QuotaLimits) -> Arc<Self> {
        let (limits, counts) = (Mutex::new(limits), Mutex::new(ConnectionCounts::default()));
        Arc::new(Self { limits, counts, slot_freed: Notify::new(), started_at: Instant::now() })
    }

    /// Updates the limits, which are dynamic configs. Open connections stay open.
    pub fn set_limits(&self, limits: QuotaLimits) {
        *self.limits.lock() = limits;
        self.slot_freed.notify_waiters();
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn connection_count(&self) -> usize {
        self.counts.lock().total
    }

    /// Returns a permit for a new connection from `remote`, waiting first if the node is at its connection limit.
    /// Returns `None` if the connection would exceed a per-IP limit.
    pub(crate) async fn admit(self: &Arc<Self>, remote: SocketAddr) -> Option<ConnectionPermit> {
        let ip = remote.ip().to_canonical();
        loop {
            let closed = self.slot_freed.notified();
            tokio::pin!(closed);
            closed.as_mut().enable();
            match self.try_admit(ip) {
                AdmissionDecision::Admitted => return Some(ConnectionPermit { quotas: Arc::clone(self), ip }),
                AdmissionDecision::Rejected => return None,
                AdmissionDecision::NodeAtLimit => closed.await,
                AdmissionDecision::Throttled(wait) => tokio::time::sleep(wait).await,
            }
        }
    }

    fn try_admit(&self, ip: IpAddr) -> AdmissionDecision {
        let limits = self.limits.lock();
        let mut counts = self.counts.lock();
        let from_ip = counts.per_ip.get(&ip).copied().unwrap_or(0);
        if from_ip >= limits.per_ip_overrides.get(&ip).copied().unwrap_or(limits.max_connections_per_ip) {
            return AdmissionDecision::Rejected;
        }
        let now = MonotonicTime(0).plus(self.started_at.elapsed());
        let quota = limits.creation_rates.ip_quota(&ip.to_string());
        if let Some(quota) = quota
            && !counts.creation_rate(now, limits.window, ip).throttle_time(now, limits.window, quota).is_zero()
        {
            return AdmissionDecision::Rejected;
        }
        if counts.total >= limits.connections_max {
            return AdmissionDecision::NodeAtLimit;
        }
        if limits.creation_rate_max.is_finite() {
            let wait = counts.rate.throttle_time(now, limits.window, limits.creation_rate_max);
            if !wait.is_zero() {
                return AdmissionDecision::Throttled(wait);
            }
            counts.rate.record(now, limits.window, 1.0);
        }
        if quota.is_some() {
            counts.creation_rate(now, limits.window, ip).record(now, limits.window, 1.0);
        }
        counts.total += 1;
        counts.per_ip.insert(ip, from_ip + 1);
        AdmissionDecision::Admitted
    }
}

impl ConnectionCounts {
    fn creation_rate(&mut self, now: MonotonicTime, window: RateWindow, ip: IpAddr) -> &mut Rate {
        if self.creation_rates_by_ip.len() >= MAX_TRACKED_IPS {
            self.creation_rates_by_ip.retain(|_, rate| !rate.is_idle(now, window));
        }
        self.creation_rates_by_ip.entry(ip).or_default()
    }
}

enum AdmissionDecision {
    Admitted,
    Rejected,
    NodeAtLimit,
    Throttled(Duration),
}

/// A permit that counts one connection toward the connection limits until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    quotas: Arc<ConnectionQuotas>,
    ip: IpAddr,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.quotas.counts.lock();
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
