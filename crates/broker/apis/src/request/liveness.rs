//! Delays responses that list brokers while one of those brokers seems to have died.
//!
//! When a broker dies, its clients immediately ask another broker for the new leader, before one can have been elected.
//! A response that still lists the dead broker would stall the client, because librdkafka waits a second or two before
//! it asks again.
//!
//! Each broker therefore keeps an idle connection to every other unfenced broker, which closes at the same moment as
//! the clients' connections. The other broker is then suspect until it accepts a new connection, the controller fences
//! it, or `SUSPICION_TIMEOUT` has passed. Responses wait only while a broker is suspect, and cause no traffic between
//! brokers. A broker that merely stops responding is not suspect; it is fenced when its session times out.

use crate::Broker;
use crate::request::caller::Caller;
use network::Reply;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a response waits for the controller to fence a suspect broker. The wait is limited because the controller
/// may have died along with the broker.
const FENCING_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which the suspects are checked while responses are waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns whether there are other unfenced brokers that clients may be directed to.
pub fn has_other_brokers(broker: &Broker) -> bool {
    let image = broker.context.quorum.borrow_image();
    image
        .brokers()
        .any(|other| other.node() != broker.context.node_id && !other.is_fenced())
}

/// Returns whether a response that lists brokers should be sent with [`reply_without_suspects`].
pub(crate) fn has_suspect_brokers(broker: &Broker) -> bool {
    broker
        .broker_watches
        .has_suspects(&broker.context.quorum.borrow_image())
}

/// Calls `respond` once no broker is suspect, or after [`FENCING_TIMEOUT`].
pub(crate) fn reply_without_suspects(
    broker: &Arc<Broker>,
    caller: &Caller,
    respond: impl FnOnce(&Arc<Broker>, &Caller) -> Reply + 'static,
) -> Reply {
    let broker = Arc::clone(broker);
    let caller = caller.clone();

    Reply::Blocking(Box::pin(async move {
        // After the timeout, an outdated response is better than none.
        let _in_time = caller
            .timers()
            .timeout(FENCING_TIMEOUT, wait_for_no_suspects(&broker))
            .await;
        respond(&broker, &caller)
    }))
}

async fn wait_for_no_suspects(broker: &Arc<Broker>) {
    let watches = &broker.broker_watches;

    loop {
        // Subscribe before the check, so that no notification is lost in between.
        let notified = watches.no_suspects.notified();
        if !has_suspect_brokers(broker) {
            return;
        }

        let was_polling = watches.is_polling.swap(true, Ordering::AcqRel);
        if !was_polling {
            tokio::task::spawn_local(poll_suspects(Arc::clone(broker)));
        }

        notified.await;
    }
}

async fn poll_suspects(broker: Arc<Broker>) {
    while has_suspect_brokers(&broker) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let watches = &broker.broker_watches;
    watches.is_polling.store(false, Ordering::Release);
    watches.no_suspects.notify_waiters();
}
