//! Intercepts a node's connections to other nodes, so that tests can observe, capture and drop messages.

use super::nodes::Cluster;
use network::{Address, Answered, Gone, Outbound, PeerError, PeerTransport, ResponseBody, SocketPeerTransport, Watch};
use parking_lot::Mutex;
use protocol::ApiKey;
use std::collections::BTreeSet;
use std::sync::Arc;
use thalweg_server::{Environment, PeerConnections};
use tokio::sync::mpsc;

/// A connection pool that records its destinations and can drop fetch responses.
#[derive(Debug)]
pub(crate) struct InterceptingPeers {
    sockets: Arc<SocketPeerTransport>,
    asked: Mutex<BTreeSet<String>>,
    lost: Arc<Mutex<FetchDropFilter>>,
    trap: Arc<Mutex<Option<RequestInterceptor>>>,
}

/// Selects the fetch responses to drop.
#[derive(Debug, Default)]
pub(crate) enum FetchDropFilter {
    #[default]
    Nothing,
    All,
    /// Responses that contain these bytes.
    With(Vec<u8>),
}

/// Hands the next request of an API to the test instead of sending it.
type RequestInterceptor = (ApiKey, mpsc::Sender<Answered>);

/// Starts a node with intercepted connection pools. Returns the quorum pool; faults set on it apply to all pools.
pub(crate) fn run_tapped(cluster: &mut Cluster, node: i32) -> Arc<InterceptingPeers> {
    let sockets = SocketPeerTransport::on_demand(node.to_string(), None);
    let (lost, trap) = (Arc::default(), Arc::default());
    let lane = || {
        let sockets = sockets.beside(node.to_string(), None);
        Arc::new(InterceptingPeers {
            sockets,
            asked: Mutex::default(),
            lost: Arc::clone(&lost),
            trap: Arc::clone(&trap),
        })
    };
    let quorum = lane();
    let lanes = PeerConnections {
        quorum: Arc::clone(&quorum) as _,
        heartbeats: lane(),
        controller: lane(),
        forwarded: lane(),
        replicas: lane(),
        transactions: lane(),
        markers: lane(),
        shares: lane(),
        observation: lane(),
        signs: lane(),
        epochs: lane(),
    };
    cluster.run_in(node, Environment { lanes: Some(lanes), ..Environment::real() });
    quorum
}

impl InterceptingPeers {
    pub(crate) fn catch_next(&self, key: ApiKey) -> mpsc::Receiver<Answered> {
        let (sender, caught) = mpsc::channel(1);
        *self.trap.lock() = Some((key, sender));
        caught
    }

    pub(crate) fn lose(&self, lost: FetchDropFilter) {
        *self.lost.lock() = lost;
    }

    /// Returns the addresses that this pool has sent requests to.
    pub(crate) fn asked(&self) -> BTreeSet<String> {
        self.asked.lock().clone()
    }
}

impl FetchDropFilter {
    fn includes(&self, outcome: &Result<ResponseBody, PeerError>) -> bool {
        match self {
            FetchDropFilter::Nothing => false,
            FetchDropFilter::All => true,
            FetchDropFilter::With(bytes) => {
                outcome.as_ref().is_ok_and(|body| body.windows(bytes.len()).any(|part| part == bytes))
            }
        }
    }
}

impl PeerTransport for InterceptingPeers {
    fn ask(&self, to: &Address, request: Outbound, answered: Answered) {
        self.asked.lock().insert(to.to_string());
        if let Some((_, test)) = self.trap.lock().take_if(|(key, _)| *key == request.key) {
            return test.try_send(answered).expect("the test waits for it");
        }
        let (is_fetch, lost) = (request.key == ApiKey::Fetch, Arc::clone(&self.lost));
        let pass = move |outcome| {
            let is_lost = is_fetch && lost.lock().includes(&outcome);
            answered(if is_lost { Err(PeerError::Silent) } else { outcome });
        };
        self.sockets.ask(to, request, Box::new(pass));
    }

    fn watch(&self, address: &Address, gone: Gone) -> Watch {
        self.sockets.watch(address, gone)
    }
}
