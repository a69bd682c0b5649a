//! Intercepts a node's connections to other nodes, so that tests can observe, capture and drop messages.

use super::nodes::Cluster;
use network::{
    ExitWatchGuard, PeerAddress, PeerError, PeerExitCallback, PeerOptions, PeerRequest,
    PeerTransport, ResponseBody, ResponseCallback, SocketPeerTransport,
};
use parking_lot::Mutex;
use protocol::ApiKey;
use std::collections::BTreeSet;
use std::sync::Arc;
use thalweg_server::{NodeEnvironment, PeerConnections};
use tokio::sync::mpsc;

/// A connection pool that records its destinations and can drop fetch responses.
#[derive(Debug)]
pub(crate) struct InterceptingPeerTransport {
    sockets: Arc<SocketPeerTransport>,
    destinations: Mutex<BTreeSet<String>>,
    drop_filter: Arc<Mutex<FetchDropFilter>>,
    interceptor: Arc<Mutex<Option<RequestInterceptor>>>,
    /// The API of the next request whose connection breaks after the other node has responded.
    lost_response: Arc<Mutex<Option<ApiKey>>>,
}

/// Selects the fetch responses to drop.
#[derive(Debug, Default)]
pub(crate) enum FetchDropFilter {
    #[default]
    Nothing,
    All,
    /// Responses that contain these bytes.
    Containing(Vec<u8>),
}

/// Intercepts the next request with this API key. Instead of being sent, the request is handed to the test through the
/// channel.
type RequestInterceptor = (ApiKey, mpsc::Sender<ResponseCallback>);

/// Starts a node and intercepts all of its connections to other nodes. Returns the connection pool that the node uses
/// for the metadata quorum. The pools share their fault settings, so a fault injected through the returned pool affects
/// all of them.
pub(crate) fn start_intercepted(
    cluster: &mut Cluster,
    node: i32,
) -> Arc<InterceptingPeerTransport> {
    let sockets = SocketPeerTransport::new_lazy(node.to_string(), PeerOptions::default());
    let (lost, trap, lost_response) = (Arc::default(), Arc::default(), Arc::default());
    let new_pool = || {
        let sockets = sockets.with_separate_connections(node.to_string(), PeerOptions::default());
        Arc::new(InterceptingPeerTransport {
            sockets,
            destinations: Mutex::default(),
            drop_filter: Arc::clone(&lost),
            interceptor: Arc::clone(&trap),
            lost_response: Arc::clone(&lost_response),
        })
    };
    let quorum = new_pool();
    let connections = PeerConnections {
        quorum: Arc::clone(&quorum) as _,
        heartbeats: new_pool(),
        controller: new_pool(),
        forwarded_requests: new_pool(),
        replicas: new_pool(),
        transactions: new_pool(),
        markers: new_pool(),
        share_state: new_pool(),
        metrics_queries: new_pool(),
        liveness_probes: new_pool(),
        epochs: new_pool(),
    };
    cluster.start_node_in_env(
        node,
        NodeEnvironment {
            peer_connections: Some(connections),
            ..NodeEnvironment::real()
        },
    );
    quorum
}

impl InterceptingPeerTransport {
    pub(crate) fn intercept_next(&self, key: ApiKey) -> mpsc::Receiver<ResponseCallback> {
        let (sender, caught) = mpsc::channel(1);
        *self.interceptor.lock() = Some((key, sender));
        caught
    }

    pub(crate) fn lose_next_response(&self, key: ApiKey) {
        *self.lost_response.lock() = Some(key);
    }

    pub(crate) fn set_drop_filter(&self, lost: FetchDropFilter) {
        *self.drop_filter.lock() = lost;
    }

    /// Returns the addresses that this pool has sent requests to or watched.
    pub(crate) fn destinations(&self) -> BTreeSet<String> {
        self.destinations.lock().clone()
    }
}

/// Returns whether an AssignReplicasToDirs request assigns nothing, and only carries one of a broker's reports.
fn is_report(request: &PeerRequest) -> bool {
    use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
    use protocol::wire::{Decode, Reader};

    if request.key != ApiKey::AssignReplicasToDirs {
        return false;
    }

    let decoded =
        AssignReplicasToDirsRequest::decode(&mut Reader::new(&request.body), request.version);
    decoded
        .expect("the request should decode")
        .directories
        .is_empty()
}

impl FetchDropFilter {
    fn should_drop(&self, outcome: &Result<ResponseBody, PeerError>) -> bool {
        match self {
            FetchDropFilter::Nothing => false,
            FetchDropFilter::All => true,
            FetchDropFilter::Containing(bytes) => outcome
                .as_ref()
                .is_ok_and(|body| body.windows(bytes.len()).any(|part| part == bytes)),
        }
    }
}

impl PeerTransport for InterceptingPeerTransport {
    fn send(&self, to: &PeerAddress, request: PeerRequest, on_response: ResponseCallback) {
        self.destinations.lock().insert(to.to_string());
        if let Some((_, test)) = self
            .interceptor
            .lock()
            .take_if(|(key, _)| *key == request.key && !is_report(&request))
        {
            return test
                .try_send(on_response)
                .expect("the test should be waiting for the request");
        }
        if self
            .lost_response
            .lock()
            .take_if(|key| *key == request.key)
            .is_some()
        {
            let broken = Err(PeerError::Disconnected(
                "the connection was reset".to_owned(),
            ));
            return self
                .sockets
                .send(to, request, Box::new(move |_| on_response(broken)));
        }
        let (is_fetch, lost) = (request.key == ApiKey::Fetch, Arc::clone(&self.drop_filter));
        let pass = move |outcome| {
            let is_lost = is_fetch && lost.lock().should_drop(&outcome);
            on_response(if is_lost {
                Err(PeerError::TimedOut)
            } else {
                outcome
            });
        };
        self.sockets.send(to, request, Box::new(pass));
    }

    fn watch_for_exit(
        &self,
        address: &PeerAddress,
        on_refused: PeerExitCallback,
    ) -> ExitWatchGuard {
        self.destinations.lock().insert(address.to_string());
        self.sockets.watch_for_exit(address, on_refused)
    }
}
