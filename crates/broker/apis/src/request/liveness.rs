//! Delays responses that list brokers until those brokers are known to be alive.
//! When a broker dies, its clients immediately ask another broker for the new leader, before one can have been elected.
//! A response that still lists the dead broker would stall the client, because librdkafka waits a second or two before
//! it asks again.
//! The response therefore waits for a liveness probe of every other broker. If a probe fails, the response also waits
//! for the controller to decide whether to fence that broker. Requests that arrive in the meantime share the next round
//! of probes.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::reply_to::await_response;
use network::{PeerAddress, PeerError, PeerRequest, Reply};
use parking_lot::Mutex;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant};

/// The liveness probe timeout. A broker that does not answer in time is assumed to be alive. If it is in fact dead, it
/// is fenced when its session times out.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long to wait for the controller to fence a broker that failed its liveness probe. The wait is limited because
/// the controller may have died along with the broker.
const FENCING_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay between rounds of liveness probes while waiting for the controller to fence a dead broker.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// The requests that are waiting for liveness probes.
#[derive(Default)]
pub struct LivenessProbes(Mutex<ProbeWaiters>);

#[derive(Default)]
struct ProbeWaiters {
    is_running: bool,
    waiters: Vec<oneshot::Sender<()>>,
}

impl LivenessProbes {
    /// Registers a request to wait for the next round of liveness probes, meaning one that starts after this call.
    /// Returns a receiver that fires when the round ends, and a flag that is `true` if the caller must start the round
    /// itself.
    fn register_waiter(&self) -> (oneshot::Receiver<()>, bool) {
        let (tx, is_over) = oneshot::channel();
        let mut rounds = self.0.lock();
        rounds.waiters.push(tx);
        (is_over, !std::mem::replace(&mut rounds.is_running, true))
    }

    /// Takes the requests that are waiting for the next round of liveness probes, or returns `None` if there are none.
    fn take_next_waiters(&self) -> Option<Vec<oneshot::Sender<()>>> {
        let mut rounds = self.0.lock();
        rounds.is_running = !rounds.waiters.is_empty();
        rounds.is_running.then(|| std::mem::take(&mut rounds.waiters))
    }
}

/// Returns whether there are other unfenced brokers that clients may be directed to.
pub fn has_other_brokers(broker: &Broker) -> bool {
    let image = broker.context.quorum.borrow_image();
    image.brokers().any(|other| other.node() != broker.context.node_id && !other.is_fenced())
}

/// Calls `respond` once every broker that the response may name is known to be alive.
pub(crate) fn reply_after_probes(
    broker: &Arc<Broker>,
    caller: &Caller,
    respond: impl FnOnce(&Arc<Broker>, &Caller) -> Reply + 'static,
) -> Reply {
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let (is_over, is_first) = broker.liveness_probes.register_waiter();
        if is_first {
            tokio::task::spawn_local(run_probes(Arc::clone(&broker)));
        }
        // Respond even if the probes time out, because waiting longer would yield no new information about the brokers.
        let _in_time = caller.timers().timeout(2 * FENCING_TIMEOUT, is_over).await;
        let reply = respond(&broker, &caller);
        await_response(&caller, reply).await
    }))
}

/// Runs probe rounds for as long as requests are waiting.
async fn run_probes(broker: Arc<Broker>) {
    while let Some(waiting) = broker.liveness_probes.take_next_waiters() {
        let deadline = Instant::now() + FENCING_TIMEOUT;
        while !all_brokers_alive(&broker).await && Instant::now() < deadline {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        for waiter in waiting {
            let _ignored = waiter.send(());
        }
    }
}

/// Probes every other unfenced broker in the latest metadata and returns whether all appear alive.
async fn all_brokers_alive(broker: &Broker) -> bool {
    let image = broker.context.image();
    let others = image.brokers().filter(|other| other.node() != broker.context.node_id && !other.is_fenced());
    let probes: Vec<_> = others
        .filter_map(|other| {
            let (host, port) = other.endpoint(&broker.context.inter_broker_listener)?;
            let request = PeerRequest::new(&ApiVersionsRequest::default(), 0, PROBE_TIMEOUT).ok()?;
            let (tx, rx) = oneshot::channel();
            let address = PeerAddress { host: host.to_owned(), port };
            broker.context.peers.liveness_probes.send(
                &address,
                request,
                Box::new(|outcome| drop(tx.send(outcome.err()))),
            );
            Some(rx)
        })
        .collect();
    let mut all_live = true;
    for probe in probes {
        all_live &= !matches!(probe.await, Ok(Some(PeerError::PeerExited | PeerError::Disconnected(_))));
    }
    all_live
}
