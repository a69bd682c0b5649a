//! A cache of host name lookups, so that a slow or failed name server does not prevent connections.
//!
//! The system resolver blocks, so lookups run on their own threads, at most one for each name. A lookup continues when
//! its caller gives up, and the next caller uses the result.
//!
//! The system resolver does not report TTLs. A name is therefore looked up again whenever it is needed and its last
//! lookup is older than [`MAX_RESULT_AGE`]. If the name server is slow or fails, the previous addresses are used, as in
//! RFC 8767.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

/// How long the result of a lookup, successful or not, is used without a new lookup.
const MAX_RESULT_AGE: Duration = Duration::from_secs(1);
/// How long a caller waits for a lookup if earlier addresses are cached. A healthy name server responds sooner, so a
/// changed address is used immediately.
const REFRESH_WAIT: Duration = Duration::from_millis(50);
/// How long a caller waits for a lookup if no address is cached.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long cached addresses are used while all lookups of their name fail.
const MAX_FAILURE_TIME: Duration = Duration::from_secs(3600);
/// A lookup that takes longer than this is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);
const MAX_NAMES: usize = 4096;
const MAX_LOOKUP_THREADS: usize = 16;
/// Maximum number of cached addresses per name.
pub(crate) const MAX_ADDRESSES: usize = 32;

/// A blocking function that returns the addresses of a host name. Their ports are ignored.
type Lookup = Box<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// The cached addresses of host names.
pub struct NameCache {
    lookup: Lookup,
    state: Mutex<CacheState>,
}

#[derive(Default)]
struct CacheState {
    names: BTreeMap<String, CachedName>,
    /// The names that wait for a lookup thread. Each is also in `names`.
    queue: VecDeque<String>,
    threads: usize,
}

#[derive(Default)]
struct CachedName {
    /// The addresses in the order in which to try them.
    addresses: Vec<SocketAddr>,
    /// The latest error, and the time since which all lookups have failed.
    failure: Option<(String, Instant)>,
    finished_at: Option<Instant>,
    /// The start of the lookup in progress, and a sender that is dropped when that lookup finishes.
    in_progress: Option<(Instant, watch::Sender<()>)>,
}

impl NameCache {
    /// Returns the process's cache of the system resolver.
    pub fn system() -> &'static Arc<NameCache> {
        static SYSTEM: LazyLock<Arc<NameCache>> = LazyLock::new(|| {
            NameCache::new(Box::new(|host| Ok((host, 0).to_socket_addrs()?.collect())))
        });
        &SYSTEM
    }

    pub(crate) fn new(lookup: Lookup) -> Arc<NameCache> {
        Arc::new(NameCache {
            lookup,
            state: Mutex::default(),
        })
    }

    /// Returns at least one address of `host`, which is a name or an IP address. The ports are unspecified.
    ///
    /// # Errors
    ///
    /// Fails if the lookup fails or times out, and no earlier addresses are cached.
    pub async fn resolve(self: &Arc<Self>, host: &str) -> io::Result<Vec<SocketAddr>> {
        if let Some(ip) = parse_ip(host) {
            return Ok(vec![SocketAddr::new(ip, 0)]);
        }

        if let Some((mut finished, deadline)) = self.refresh(host)? {
            // The cache entry shows whether the lookup finished in time.
            let _in_time = tokio::time::timeout_at(deadline, finished.changed()).await;
        }

        match self.state.lock().names.get(host) {
            Some(name) if !name.addresses.is_empty() => Ok(name.addresses.clone()),
            Some(CachedName {
                failure: Some((reason, _)),
                ..
            }) => Err(io::Error::other(reason.clone())),
            _ => Err(io::Error::other(format!(
                "the lookup of {host} timed out after {} s; check the name servers in /etc/resolv.conf",
                LOOKUP_TIMEOUT.as_secs()
            ))),
        }
    }

    /// Returns whether `ip` is a cached address of `host`. Starts a lookup if one is due, but does not wait for it.
    pub fn has_address(self: &Arc<Self>, host: &str, ip: IpAddr) -> bool {
        if let Some(literal) = parse_ip(host) {
            return literal == ip;
        }

        self.prefetch(host);
        self.state
            .lock()
            .names
            .get(host)
            .is_some_and(|name| name.addresses.iter().any(|address| address.ip() == ip))
    }

    /// Starts a lookup of the name `host` if one is due, but does not wait for it.
    pub fn prefetch(self: &Arc<Self>, host: &str) {
        // If no lookup can start, the cached addresses stay in use and the next call tries again.
        let _lookup = self.refresh(host);
    }

    /// Records whether a connection to one address of `host` worked. The address is then tried first if it did, and
    /// last if it did not.
    pub(crate) fn record_outcome(&self, host: &str, ip: IpAddr, has_worked: bool) {
        if let Some(name) = self.state.lock().names.get_mut(host) {
            // The sort is stable, and puts `false` first.
            name.addresses.sort_by_key(|address| {
                if has_worked {
                    address.ip() != ip
                } else {
                    address.ip() == ip
                }
            });
        }
    }

    /// Starts a lookup if one is due. If a lookup is in progress, returns a receiver that closes when it finishes, and
    /// the time until which to wait for that.
    fn refresh(self: &Arc<Self>, host: &str) -> io::Result<Option<(watch::Receiver<()>, Instant)>> {
        let mut state = self.state.lock();
        let now = Instant::now();

        let is_current = state
            .names
            .get(host)
            .is_some_and(|name| name.is_current(now));
        if !is_current {
            self.start_lookup(&mut state, host, now)?;
        }

        let name = &state.names[host];
        let Some((started_at, finished)) = &name.in_progress else {
            return Ok(None);
        };

        // Cached addresses are a usable fallback, so a slow lookup delays callers only briefly. Callers that
        // arrive later do not wait for it at all.
        let deadline = if name.addresses.is_empty() {
            now + LOOKUP_TIMEOUT
        } else {
            *started_at + REFRESH_WAIT
        };
        Ok(Some((finished.subscribe(), deadline)))
    }

    /// Queues a lookup of `host`, and starts another lookup thread unless the limit is reached.
    fn start_lookup(
        self: &Arc<Self>,
        state: &mut CacheState,
        host: &str,
        now: Instant,
    ) -> io::Result<()> {
        state.make_room_for(host)?;

        if state.threads < MAX_LOOKUP_THREADS {
            let cache = Arc::clone(self);
            std::thread::Builder::new()
                .name("name-lookup".to_owned())
                .spawn(move || cache.run_lookups())?;
            state.threads += 1;
        }

        let name = state.names.entry(host.to_owned()).or_default();
        name.in_progress = Some((now, watch::Sender::new(())));
        state.queue.push_back(host.to_owned());
        Ok(())
    }

    /// Looks up queued names until none is left.
    fn run_lookups(&self) {
        let mut state = self.state.lock();
        while let Some(host) = state.queue.pop_front() {
            let result = parking_lot::MutexGuard::unlocked(&mut state, || (self.lookup)(&host));
            let name = state
                .names
                .get_mut(&host)
                .expect("a name is not evicted during its lookup");
            name.finish_lookup(&host, result, Instant::now());
        }
        state.threads -= 1;
    }
}

impl CacheState {
    /// Evicts the name with the oldest lookup if the cache is full and does not contain `host`.
    fn make_room_for(&mut self, host: &str) -> io::Result<()> {
        if self.names.len() < MAX_NAMES || self.names.contains_key(host) {
            return Ok(());
        }

        let idle = self
            .names
            .iter()
            .filter(|(_, name)| name.in_progress.is_none());
        let oldest = idle
            .min_by_key(|(_, name)| name.finished_at)
            .map(|(host, _)| host.clone());
        let oldest = oldest
            .ok_or_else(|| io::Error::other(format!("{MAX_NAMES} name lookups are in progress")))?;

        self.names.remove(&oldest);
        Ok(())
    }
}

impl CachedName {
    /// Returns whether a lookup is in progress or has finished recently.
    fn is_current(&self, now: Instant) -> bool {
        let is_fresh = self
            .finished_at
            .is_some_and(|finished_at| now < finished_at + MAX_RESULT_AGE);
        self.in_progress.is_some() || is_fresh
    }

    /// Stores the result of a lookup, and wakes the callers that wait for it.
    fn finish_lookup(&mut self, host: &str, result: io::Result<Vec<SocketAddr>>, now: Instant) {
        let elapsed = match self.in_progress.take() {
            Some((started_at, _)) => now - started_at,
            None => Duration::ZERO,
        };
        self.finished_at = Some(now);

        match result {
            Ok(addresses) if addresses.is_empty() => {
                self.record_failure(host, format!("{host} has no address"), now)
            }
            Ok(addresses) => {
                self.replace_addresses(addresses);
                if elapsed >= SLOW_LOOKUP {
                    tracing::warn!(
                        host,
                        ?elapsed,
                        "slow name lookup; check the name servers in /etc/resolv.conf"
                    );
                }
            }
            Err(error) => self.record_failure(host, error.to_string(), now),
        }
    }

    fn replace_addresses(&mut self, mut addresses: Vec<SocketAddr>) {
        // Keep the order that earlier connections have established, and add new addresses at the end.
        addresses.sort_by_key(|new| {
            self.addresses
                .iter()
                .position(|old| old == new)
                .unwrap_or(usize::MAX)
        });
        addresses.truncate(MAX_ADDRESSES);

        self.addresses = addresses;
        self.failure = None;
    }

    /// Records a failed lookup. The cached addresses stay in use until lookups have failed for [`MAX_FAILURE_TIME`].
    fn record_failure(&mut self, host: &str, reason: String, now: Instant) {
        let failing_since = self.failure.as_ref().map_or(now, |(_, since)| *since);
        if now - failing_since >= MAX_FAILURE_TIME {
            self.addresses.clear();
        }

        // Without cached addresses, the caller receives the error and reports it.
        if !self.addresses.is_empty() {
            tracing::warn!(
                host,
                reason,
                "name lookup failed; using the cached addresses"
            );
        }
        self.failure = Some((reason, failing_since));
    }
}

/// Parses an IP address, which may be in brackets.
fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[')
        .trim_end_matches(']')
        .parse()
        .ok()
}

#[cfg(test)]
mod tests;
