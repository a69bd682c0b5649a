//! Connects a service to its cluster.

use client::{Client, ClientOptions};
use network::ClientSecurity;
use std::sync::Arc;
use std::time::Duration;

/// Backoff between attempts to connect to the cluster.
const CONNECT_RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// A cluster, and how to connect to it.
#[derive(Clone)]
pub struct ClusterConnectionConfig {
    /// The bootstrap servers.
    pub bootstrap: String,
    /// TLS and SASL settings; `None` for unauthenticated plaintext.
    pub security: Option<Arc<ClientSecurity>>,
}

/// Connects to a cluster, retrying until it is available.
pub async fn connect(cluster: ClusterConnectionConfig, client_id: &str) -> Client {
    connect_with_options(
        cluster,
        network::ChannelOptions {
            client_id: client_id.to_owned(),
            ..network::ChannelOptions::default()
        },
    )
    .await
}

/// Connects with custom `channel` options, retrying until the cluster is available. The security settings come from
/// `cluster`.
pub async fn connect_with_options(
    cluster: ClusterConnectionConfig,
    channel: network::ChannelOptions,
) -> Client {
    let client_id = channel.client_id.clone();
    let options = ClientOptions {
        channel: network::ChannelOptions {
            security: cluster.security,
            ..channel
        },
        api_timeout: crate::topic::REQUEST_TIMEOUT,
    };

    let mut has_logged = false;
    loop {
        match Client::connect(&cluster.bootstrap, options.clone()).await {
            Ok(client) => return client,
            Err(error) if !has_logged => {
                tracing::info!(%error, "{client_id} is waiting to connect to the cluster");
                has_logged = true;
            }
            Err(_) => {}
        }

        tokio::time::sleep(CONNECT_RETRY_BACKOFF).await;
    }
}
