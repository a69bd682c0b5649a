//! The optional metrics and health listener (`thalweg.metrics.listen`). All requests are read-only (see attack S49 in
//! `docs/internals/attacks.md`).
//!
//! | path | returns 503 when |
//! |---|---|
//! | `/metrics` | never |
//! | `/healthz` | a log directory is offline |
//! | `/healthz/services` | a service process is down |
//! | `/readyz` | the node does not serve clients |
//! | `/readyz/in-sync` | as `/readyz`, or the node is missing from an ISR or, as a controller, from the voters |
//!
//! `/healthz` lists a failed service process but does not return 503 for it, because that must not get the broker
//! restarted.
//!
//! The listener has its own thread and starts before the broker, because crash recovery can take a long time.

use super::{StartError, metrics_scrape};
use apis::Broker;
use http_server::{
    Body, ListenError, Listener, ListenerLimits, ListenerOptions, Request, Response,
    ResponseWithHeaders, RunningService,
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
    observed: Arc<MonitoredNode>,
) -> Result<Option<RunningService>, StartError> {
    if address.is_empty() {
        return Ok(None);
    }
    let limits = ListenerLimits {
        connections: CONNECTIONS_MAX,
        max_connections_per_address: MAX_CONNECTIONS_PER_IP,
        ..ListenerLimits::default()
    };
    // Allow unauthenticated connections from other machines. The listener does not need to check this itself, because
    // config validation has already checked which ports other machines can reach.
    let options = ListenerOptions {
        allow_unauthenticated_remote: true,
        limits,
        ..ListenerOptions::default()
    };
    let listener = Listener::open(address, &options).map_err(|error| match error {
        ListenError::Bind(address, source) | ListenError::Address(address, source) => {
            StartError::Bind {
                listener: "thalweg.metrics.listen".into(),
                address,
                source,
            }
        }
        error => StartError::Configuration(format!("thalweg.metrics.listen: {error}")),
    })?;
    let serve = move |listener| {
        http_server::serve(listener, move |request| {
            Arc::clone(&observed).respond(request)
        })
    };
    RunningService::start("observation", listener.allowing_any_host(), serve)
        .map(Some)
        .map_err(StartError::Threads)
}

impl MonitoredNode {
    pub(crate) fn new(recovery_progress: Arc<RecoveryProgress>) -> MonitoredNode {
        MonitoredNode {
            recovery_progress,
            broker: OnceLock::new(),
            services: Mutex::default(),
        }
    }

    async fn respond(self: Arc<Self>, mut request: Request) -> ResponseWithHeaders {
        let services: Vec<ServiceStatus> =
            self.services.lock().iter().map(|status| status()).collect();
        let report = |is_ok: bool, summary: &str| {
            let lines: String = services
                .iter()
                .map(|service| format!("\n{service}"))
                .collect();
            Response::text(if is_ok { 200 } else { 503 }, &format!("{summary}{lines}"))
        };
        let broker = self.broker.get();
        let response = match request.path.as_str() {
            _ if request.method != "GET" => Response::text(405, "only GET is supported"),
            "/metrics" => match request.set_authenticated(None) {
                Ok(()) => self.metrics_response(&services).await,
                Err(rejected) => rejected.into(),
            },
            "/healthz" => match broker.and_then(|broker| broker.replica_manager.unhealthy_reason())
            {
                None => report(true, "ok"),
                Some(reason) => report(false, &reason),
            },
            "/healthz/services" if services.iter().all(|service| service.is_up) => {
                report(true, "ok")
            }
            "/healthz/services" => report(false, "a service is down"),
            path @ ("/readyz" | "/readyz/in-sync") => match broker {
                Some(broker) if broker.context.wants_fencing() => {
                    Response::text(503, "a disk has stalled")
                }
                Some(broker) if broker.context.is_ready() => {
                    match (path != "/readyz")
                        .then(|| out_of_sync_reason(&broker.context))
                        .flatten()
                    {
                        Some(reason) => Response::text(503, &reason),
                        None => Response::text(200, "ready"),
                    }
                }
                Some(_) => Response::text(503, "not ready"),
                None => Response::text(503, &self.recovery_progress.status_line()),
            },
            _ => Response::text(
                404,
                "try /metrics, /healthz, /healthz/services, /readyz or /readyz/in-sync",
            ),
        };
        ResponseWithHeaders {
            response,
            headers: vec![("connection", "close".to_owned())],
        }
    }

    async fn metrics_response(&self, services: &[ServiceStatus]) -> Response {
        let text = match self.broker.get() {
            Some(broker) => metrics_scrape::render_all(broker, services).await,
            None => metrics_scrape::render_metrics(self.recovery_progress.metrics()),
        };
        Response {
            status: 200,
            content_type: Some("text/plain; version=0.0.4".to_owned()),
            body: Body::from(text),
        }
    }
}

/// Returns why the cluster cannot yet rely on this node while another one restarts, or `None` if it can.
///
/// Replicas that a reassignment is adding do not count, because their partitions are fully replicated without them.
/// Offline partitions do not count either, because a replica cannot catch up without a leader.
fn out_of_sync_reason(context: &NodeContext) -> Option<String> {
    if context.config.roles.controller && !context.quorum.is_voter() {
        return Some("not a voter of the metadata quorum".to_owned());
    }
    let (image, node) = (context.image(), context.node_id);
    let nodes = [node];
    let mut behind = image
        .topics()
        .partitions_on(&nodes)
        .filter(|(_, _, partition)| {
            partition.leader != types::NodeId::NONE
                && !partition.isr.contains(&node)
                && !partition.adding.contains(&node)
        });
    // The response names no partition, because this listener does not authenticate its clients.
    behind
        .next()
        .map(|_| format!("out-of-sync replicas: {}", 1 + behind.count()))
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
