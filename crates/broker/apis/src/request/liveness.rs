//! Delays responses that name brokers until those brokers are known to be alive.
//!
//! A client whose broker has died immediately asks another broker for the new leader, before one can have been elected.
//! A response that still names the dead broker would stall the client: librdkafka retries only a second or two later.
//! So the response waits for a liveness probe of each other broker, and for the controller's decision on any broker
//! that fails the probe. Requests that arrive in the meantime share the next round of probes.

use crate::Broker;
use crate::request::answer::awaited;
use crate::request::caller::Caller;
use network::{Address, Outbound, PeerError, Reply};
use parking_lot::Mutex;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant};

/// The liveness probe timeout. A broker that takes longer is assumed to be alive and is left to its session timeout.
const SIGN_TIMEOUT: Duration = Duration::from_millis(100);
/// How long to wait for the controller's decision on a dead broker. The controller may have died with it.
const DECISION_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay between probe rounds while the controller has not decided.
const PAUSE: Duration = Duration::from_millis(5);

/// The requests that are waiting for liveness probes.
#[derive(Default)]
pub struct LivenessProbes(Mutex<ProbeWaiters>);

#[derive(Default)]
struct ProbeWaiters {
    is_running: bool,
    waiting: Vec<oneshot::Sender<()>>,
}

impl LivenessProbes {
    /// Registers for a probe round that starts after this call. The flag is true if the caller must run the round.
    fn join(&self) -> (oneshot::Receiver<()>, bool) {
        let (told, is_over) = oneshot::channel();
        let mut rounds = self.0.lock();
        rounds.waiting.push(told);
        (is_over, !std::mem::replace(&mut rounds.is_running, true))
    }

    /// Takes the waiters for the next round, or returns `None` if there are none.
    fn next(&self) -> Option<Vec<oneshot::Sender<()>>> {
        let mut rounds = self.0.lock();
        rounds.is_running = !rounds.waiting.is_empty();
        rounds.is_running.then(|| std::mem::take(&mut rounds.waiting))
    }
}

/// Returns whether there are other unfenced brokers that clients may be directed to.
pub fn has_others(broker: &Broker) -> bool {
    let image = broker.context.quorum.borrowed_image();
    image.brokers().any(|other| other.node() != broker.context.node_id && !other.is_fenced())
}

/// Calls `answer` once every broker that the response may name is known to be alive.
pub(crate) fn once_settled(
    broker: &Arc<Broker>,
    caller: &Caller,
    answer: impl FnOnce(&Arc<Broker>, &Caller) -> Reply + 'static,
) -> Reply {
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        let (is_over, is_first) = broker.living.join();
        if is_first {
            tokio::task::spawn_local(run(Arc::clone(&broker)));
        }
        // A round that takes longer than this yields no new information.
        let _in_time = caller.timers().within(2 * DECISION_TIMEOUT, is_over).await;
        let reply = answer(&broker, &caller);
        awaited(&caller, reply).await
    }))
}

/// Runs probe rounds for as long as requests are waiting.
async fn run(broker: Arc<Broker>) {
    while let Some(waiting) = broker.living.next() {
        let deadline = Instant::now() + DECISION_TIMEOUT;
        while !all_live(&broker).await && Instant::now() < deadline {
            tokio::time::sleep(PAUSE).await;
        }
        for told in waiting {
            let _has_gone = told.send(());
        }
    }
}

/// Probes every other unfenced broker in the latest metadata and returns whether all appear alive.
async fn all_live(broker: &Broker) -> bool {
    let image = broker.context.image();
    let others = image.brokers().filter(|other| other.node() != broker.context.node_id && !other.is_fenced());
    let signs: Vec<_> = others
        .filter_map(|other| {
            let (host, port) = other.endpoint(&broker.context.inter_broker_listener)?;
            let request = Outbound::new(&ApiVersionsRequest::default(), 0, SIGN_TIMEOUT).ok()?;
            let (answered, answer) = oneshot::channel();
            let address = Address { host: host.to_owned(), port };
            broker.context.lanes.signs.ask(&address, request, Box::new(|outcome| drop(answered.send(outcome.err()))));
            Some(answer)
        })
        .collect();
    let mut all_live = true;
    for sign in signs {
        all_live &= !matches!(sign.await, Ok(Some(PeerError::Gone | PeerError::Broken(_))));
    }
    all_live
}
