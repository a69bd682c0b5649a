//! Finds out which brokers are online by asking each of them.
//!
//! The controller's view is not enough: a dead broker stays unfenced until its session expires, and for as long as
//! there is no active controller.

use client::{Admin, BrokerNode, BrokerStatus, ClusterDescription, Error, LogDirDescription};
use futures_util::future::join_all;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long to wait for one broker, so that an unresponsive broker does not hold up a report.
pub const BROKER_TIMEOUT: Duration = Duration::from_secs(4);

/// One broker's responses.
#[derive(Debug)]
pub struct BrokerReport {
    /// The broker.
    pub node: BrokerNode,
    /// The broker's version and history.
    pub status: Result<BrokerStatus, NoResponse>,
    /// The log directories. Describing them requires the Describe permission on the cluster.
    pub log_dirs: Result<Vec<LogDirDescription>, NoResponse>,
}

/// Why a part of a [`BrokerReport`] is unknown.
#[derive(Clone, Debug)]
pub enum NoResponse {
    /// The broker was not asked, because it is fenced.
    Fenced,
    /// The broker did not respond within [`BROKER_TIMEOUT`].
    TimedOut,
    /// The request failed.
    Failed(Error),
}

impl fmt::Display for NoResponse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoResponse::Fenced => {
                formatter.write_str("the broker is fenced and does not serve requests")
            }
            NoResponse::TimedOut => write!(
                formatter,
                "the broker did not respond within {BROKER_TIMEOUT:?}"
            ),
            NoResponse::Failed(error) => error.fmt(formatter),
        }
    }
}

impl BrokerReport {
    /// Returns whether the broker is unfenced and has responded.
    #[must_use]
    pub fn is_online(&self) -> bool {
        self.status.is_ok()
    }

    /// Returns the broker's version. Apache Kafka reports none.
    #[must_use]
    pub fn version(&self) -> Option<&str> {
        self.status.as_ref().ok()?.version.as_deref()
    }
}

/// Queries all brokers of `cluster` concurrently, with their history of the last `history_ms`. Takes at most
/// [`BROKER_TIMEOUT`].
pub async fn query_brokers(
    admin: &Admin,
    cluster: &ClusterDescription,
    history_ms: i64,
) -> Vec<BrokerReport> {
    let brokers = cluster.brokers.iter();
    join_all(brokers.map(|(node, is_fenced)| query_broker(admin, node, *is_fenced, history_ms)))
        .await
}

async fn query_broker(
    admin: &Admin,
    node: &BrokerNode,
    is_fenced: bool,
    history_ms: i64,
) -> BrokerReport {
    let deadline = Instant::now() + BROKER_TIMEOUT;

    let status = if is_fenced {
        Err(NoResponse::Fenced)
    } else {
        request_until(deadline, admin.broker_status(node.id, history_ms)).await
    };
    let log_dirs = match &status {
        Ok(_) => request_until(deadline, admin.describe_log_dirs(node.id)).await,
        Err(reason) => Err(reason.clone()),
    };

    BrokerReport {
        node: node.clone(),
        status,
        log_dirs,
    }
}

async fn request_until<T>(
    deadline: Instant,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, NoResponse> {
    match timeout_at(deadline, request).await {
        Ok(response) => response.map_err(NoResponse::Failed),
        Err(_elapsed) => Err(NoResponse::TimedOut),
    }
}
