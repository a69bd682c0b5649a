//! The optional metrics and health listener (`thalweg.metrics.listen`). All requests are read-only (see attack S49 in
//! `docs/internals/attacks.md`).
//!
//! | path | returns 503 when |
//! |---|---|
//! | `/metrics` | never |
//! | `/healthz` | a log directory is offline |
//! | `/healthz/services` | a service process is down |
//! | `/readyz` | the node does not serve clients, or the cluster has too few brokers to create the offsets topic |
//! | `/readyz/in-sync` | the node does not serve clients, or is missing from an ISR, or is a controller that has not become a voter |
//!
//! `/readyz/in-sync` never waits for another broker to start, because an orchestrator may start that broker only after
//! this one is ready.
//!
//! `/healthz` lists a failed service process but does not return 503 for it, because that must not get the broker
//! restarted.
//!
//! The listener has its own thread and starts before the broker, because crash recovery can take a long time.

use super::metrics_scrape;
use crate::node::group_availability::groups_unavailable_reason;
use crate::node::start_error::StartError;
use apis::Broker;
use axum::Router;
use axum::extract::State;
use axum::http::{Method, header};
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use axum::routing::get;
use http_server::{
    Body, ListenError, Listener, ListenerLimits, ListenerOptions, Request, Response, RunningService,
};
use log_dirs::RecoveryProgress;
use node_context::NodeContext;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use telemetry::ServiceStatus;

/// The maximum number of connections to the metrics listener. A small limit is enough, because each scraper or health
/// probe opens only one connection at a time.
const CONNECTIONS_MAX: usize = 64;
const MAX_CONNECTIONS_PER_IP: usize = 16;

/// The node state that the metrics listener reports: the recovery progress during startup, and the running broker
/// afterward.
pub(crate) struct MonitoredNode {
    recovery_progress: Arc<RecoveryProgress>,
    pub(crate) broker: OnceLock<Arc<Broker>>,
    pub(crate) services: Mutex<Vec<Box<dyn Fn() -> ServiceStatus + Send + Sync>>>,
}

/// Starts the metrics listener on `address`. It runs until the returned service is dropped. Does nothing if `address`
/// is empty.
pub(super) fn start_metrics_listener(
    address: &str,
    node: Arc<MonitoredNode>,
) -> Result<Option<RunningService>, StartError> {
    if address.is_empty() {
        return Ok(None);
    }

    let listener = Listener::open(address, &listener_options()).map_err(listen_error)?;
    let serve = move |listener| http_server::serve(listener, router(node));
    let service = RunningService::start("observation", listener.allowing_any_host(), serve)
        .map_err(StartError::Threads)?;
    Ok(Some(service))
}

/// Checks `address` as [`start_metrics_listener`] does, without binding it.
pub(super) fn check_address(address: &str) -> Result<(), StartError> {
    if address.is_empty() {
        return Ok(());
    }

    Listener::check(address, &listener_options()).map_err(listen_error)
}

fn listener_options() -> ListenerOptions {
    let limits = ListenerLimits {
        connections: CONNECTIONS_MAX,
        max_connections_per_address: MAX_CONNECTIONS_PER_IP,
        ..ListenerLimits::default()
    };
    // Allow unauthenticated connections from other machines. The listener does not need to check this itself, because
    // config validation has already checked which ports other machines can reach.
    ListenerOptions {
        allow_unauthenticated_remote: true,
        limits,
        ..ListenerOptions::default()
    }
}

fn listen_error(error: ListenError) -> StartError {
    match error {
        ListenError::Bind(address, source) | ListenError::Address(address, source) => {
            StartError::Bind {
                listener: "thalweg.metrics.listen".into(),
                address,
                source,
            }
        }
        error => StartError::Configuration(format!("thalweg.metrics.listen: {error}")),
    }
}

impl MonitoredNode {
    pub(crate) fn new(recovery_progress: Arc<RecoveryProgress>) -> MonitoredNode {
        MonitoredNode {
            recovery_progress,
            broker: OnceLock::new(),
            services: Mutex::default(),
        }
    }

    fn service_statuses(&self) -> Vec<ServiceStatus> {
        self.services.lock().iter().map(|status| status()).collect()
    }

    /// Returns the broker if it serves clients, and a 503 response otherwise.
    fn ready_broker(&self) -> Result<&Broker, Response> {
        let Some(broker) = self.broker.get() else {
            return Err(Response::text(503, &self.recovery_progress.status_line()));
        };

        if broker.context.wants_fencing() {
            return Err(Response::text(503, "a disk has stalled"));
        }
        if !broker.context.is_ready() {
            return Err(Response::text(503, "not ready"));
        }

        Ok(broker)
    }
}

fn router(node: Arc<MonitoredNode>) -> Router {
    let not_found = async || {
        let paths = "try /metrics, /healthz, /healthz/services, /readyz or /readyz/in-sync";
        Response::text(404, paths)
    };

    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(health))
        .route("/healthz/services", get(service_health))
        .route("/readyz", get(readiness))
        .route("/readyz/in-sync", get(in_sync_readiness))
        .fallback(not_found)
        .layer(from_fn(serve_one_get))
        .with_state(node)
}

/// Rejects all methods but GET, and closes the connection after the response.
async fn serve_one_get(request: axum::extract::Request, next: Next) -> impl IntoResponse {
    let response = if request.method() == Method::GET {
        next.run(request).await
    } else {
        Response::text(405, "only GET is supported").into_response()
    };

    ([(header::CONNECTION, "close")], response)
}

async fn metrics(State(node): State<Arc<MonitoredNode>>, request: Request) -> Response {
    if let Err(rejected) = request.set_authenticated(None) {
        return rejected.into();
    }

    let text = match node.broker.get() {
        Some(broker) => metrics_scrape::render_all(broker, &node.service_statuses()).await,
        None => metrics_scrape::render_metrics(node.recovery_progress.metrics()),
    };

    Response {
        status: 200,
        content_type: Some("text/plain; version=0.0.4".to_owned()),
        body: Body::from(text),
    }
}

async fn health(State(node): State<Arc<MonitoredNode>>) -> Response {
    let broker = node.broker.get();
    let problem = broker.and_then(|broker| broker.replica_manager.unhealthy_reason());

    health_report(problem.as_deref(), &node.service_statuses())
}

async fn service_health(State(node): State<Arc<MonitoredNode>>) -> Response {
    let services = node.service_statuses();
    let is_any_down = services.iter().any(|service| !service.is_up);

    health_report(is_any_down.then_some("a service is down"), &services)
}

fn health_report(problem: Option<&str>, services: &[ServiceStatus]) -> Response {
    let lines: String = services
        .iter()
        .map(|service| format!("\n{service}"))
        .collect();

    match problem {
        Some(problem) => Response::text(503, &format!("{problem}{lines}")),
        None => Response::text(200, &format!("ok{lines}")),
    }
}

async fn readiness(State(node): State<Arc<MonitoredNode>>) -> Result<Response, Response> {
    match groups_unavailable_reason(&node.ready_broker()?.context) {
        Some(reason) => Err(Response::text(503, &reason)),
        None => Ok(Response::text(200, "ready")),
    }
}

async fn in_sync_readiness(State(node): State<Arc<MonitoredNode>>) -> Result<Response, Response> {
    match out_of_sync_reason(&node.ready_broker()?.context) {
        Some(reason) => Err(Response::text(503, &reason)),
        None => Ok(Response::text(200, "ready")),
    }
}

/// Returns why the cluster cannot yet rely on this node while another one restarts, or `None` if it can.
///
/// Replicas that a reassignment is adding do not count, because their partitions are fully replicated without them.
/// Offline partitions do not count either, because a replica cannot catch up without a leader.
fn out_of_sync_reason(context: &NodeContext) -> Option<String> {
    // The quorum does not wait for a voter that the operator has removed. If the restarts did, two such nodes would
    // each block the other's restart without its controller role.
    if context.config.roles.controller && !context.quorum.has_been_voter() {
        return Some("not a voter of the metadata quorum".to_owned());
    }

    let image = context.image();
    let node = context.node_id;
    let mut out_of_sync: usize = 0;
    for (_, _, partition) in image.topics().partitions_on(&[node]) {
        let has_leader = partition.leader != types::NodeId::NONE;
        if has_leader && !partition.isr.contains(&node) && !partition.adding.contains(&node) {
            out_of_sync += 1;
        }
    }
    if out_of_sync == 0 {
        return None;
    }

    // The response names no partition, because this listener does not authenticate its clients.
    Some(format!("out-of-sync replicas: {out_of_sync}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    /// Covers attack S49 of `docs/internals/attacks.md`.
    #[tokio::test]
    async fn idle_connections_do_not_block_health_probes() {
        let (clock, metrics) = (crate::NodeEnvironment::real().clock, Arc::default());
        let observed = MonitoredNode::new(Arc::new(RecoveryProgress::new(clock, metrics)));
        let service = start_metrics_listener("127.0.0.1:0", Arc::new(observed))
            .expect("loopback")
            .expect("the listener should be running");
        let mut idle_connections = Vec::new();
        for _ in 0..2 * CONNECTIONS_MAX {
            idle_connections.push(
                TcpStream::connect(service.address())
                    .await
                    .expect("connects"),
            );
        }
        let mut probe = TcpStream::connect(service.address())
            .await
            .expect("connects");
        probe
            .write_all(b"GET /healthz HTTP/1.1\r\n\r\n")
            .await
            .expect("sends");
        let mut response = String::new();
        probe
            .read_to_string(&mut response)
            .await
            .expect("the probe should get a response");
        assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
        // The newest idle connection is still open. This shows that the health probe was served without waiting for the
        // idle connections to time out.
        let last = idle_connections.last().expect("many").try_read(&mut [0]);
        assert_eq!(
            last.map_err(|error| error.kind()),
            Err(std::io::ErrorKind::WouldBlock)
        );
        assert_eq!(
            idle_connections[0].read(&mut [0]).await.ok().unwrap_or(0),
            0,
            "the oldest connection should be closed"
        );
    }
}
