//! Finds a cluster's SQL server by asking its brokers.
//!
//! Each broker reports the address from its own configuration, over the connection that the client already trusts with
//! its credentials. No permission is needed to read the address, and no user can write it.

use super::{ConfigLookup, SqlServer};
use crate::output::Failure;
use auth::Credentials;
use client::protocol::custom_tagged_fields::SQL_SERVER_TAG;
use client::protocol::messages::describe_cluster_request::DescribeClusterRequest;
use client::protocol::wire::UnknownTags;
use client::{BrokerNode, Channel, ChannelError, Client};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Uri;
use std::net::{IpAddr, UdpSocket};

/// The topic in which SQL servers store the catalog.
const CATALOG_TOPIC: &str = "_thalweg_sql";

/// The value of a broker's [`SQL_SERVER_TAG`].
struct BrokerReport {
    has_catalog: bool,
    /// Empty if the broker's node runs no SQL server.
    url: String,
}

/// The reason why the SQL server of one broker cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Unusable {
    #[error("broker {broker_id}: {reason}")]
    BrokerFailed { broker_id: i32, reason: String },
    #[error("broker {broker_id} reported {url} without TLS, so the URL cannot be trusted")]
    UntrustedReport { broker_id: i32, url: String },
    #[error("broker {broker_host} reported an invalid URL: {reason}")]
    InvalidUrl { broker_host: String, reason: String },
    #[error("{url} accepts connections only from {broker_host} itself")]
    RemoteLoopback { url: String, broker_host: String },
    #[error("{url} does not use TLS, so your credentials would be sent in cleartext")]
    Cleartext { url: String },
    #[error("{0}")]
    RequestFailed(String),
    #[error("{url} did not respond within {seconds} s")]
    TimedOut { url: String, seconds: u64 },
    #[error("{url} belongs to another cluster")]
    OtherCluster { url: String },
}

/// Returns the first SQL server of the cluster that responds and accepts `credentials`, or `None` if the cluster has
/// neither a SQL server nor a SQL catalog.
///
/// # Errors
///
/// Fails if the cluster has a SQL server or a catalog, but no server can be used. The message lists the reasons.
pub async fn find_server(
    client: &Client,
    config: ConfigLookup<'_>,
    credentials: Option<&Credentials>,
) -> Result<Option<SqlServer>, Failure> {
    let metadata = client.refresh_topics(&[CATALOG_TOPIC]).await?;
    let report = request_report(&client.any_channel().await?).await?;
    // The topic is invisible to a user who may not describe it, so Thalweg's brokers report whether it exists.
    let has_catalog = metadata.topics.contains_key(CATALOG_TOPIC)
        || report.as_ref().is_some_and(|report| report.has_catalog);
    if report.is_none() && !has_catalog {
        return Ok(None);
    }

    let cluster_id = metadata.cluster_id.as_deref().unwrap_or_default();
    let search = ServerSearch {
        client,
        cluster_id,
        has_catalog,
        config,
        credentials,
    };
    search.try_brokers(metadata.brokers.values()).await
}

impl ServerSearch<'_> {
    /// Asks all `brokers` concurrently, and returns the first usable server. Returns `None` if no broker reports a
    /// server and the cluster has no catalog. Otherwise fails with the reasons.
    async fn try_brokers(
        &self,
        brokers: impl Iterator<Item = &BrokerNode>,
    ) -> Result<Option<SqlServer>, Failure> {
        let mut attempts: FuturesUnordered<_> =
            brokers.map(|broker| self.try_broker(broker)).collect();

        let mut reasons = Vec::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(Some(server)) => return Ok(Some(server)),
                Ok(None) => {}
                Err(reason) => reasons.push(reason.to_string()),
            }
        }

        if reasons.is_empty() {
            if !self.has_catalog {
                return Ok(None);
            }
            reasons.push(format!(
                "the topic {CATALOG_TOPIC} exists, but no running broker was started with --sql"
            ));
        }

        // The attempts finish in any order. Sorting gives the same message every time.
        reasons.sort();
        Err(Failure::msg(format!(
            "cannot use the cluster's SQL server: {}",
            reasons.join("; ")
        )))
    }
}

/// Returns `None` if the broker is not a Thalweg node, or is too old to report its SQL server.
async fn request_report(channel: &Channel) -> Result<Option<BrokerReport>, ChannelError> {
    // Brokers before Kafka 2.8 do not support DescribeCluster.
    let Ok(version) = channel.negotiate_version::<DescribeClusterRequest>(0..=i16::MAX) else {
        return Ok(None);
    };

    let unknown_tags = UnknownTags::single(SQL_SERVER_TAG, Vec::new());
    let request = DescribeClusterRequest {
        unknown_tags,
        ..DescribeClusterRequest::default()
    };
    let frame = channel.send(&request, version).await?;
    let response = frame.decode()?;

    let value = response
        .unknown_tags
        .get(SQL_SERVER_TAG)
        .and_then(<[u8]>::split_first);
    Ok(value.map(|(flag, url)| BrokerReport {
        has_catalog: *flag != 0,
        url: String::from_utf8_lossy(url).into_owned(),
    }))
}

async fn server_url(client: &Client, broker: &BrokerNode) -> Result<Option<String>, ChannelError> {
    let channel = Channel::connect(&broker.address(), client.options().channel.clone()).await?;
    Ok(request_report(&channel)
        .await?
        .map(|report| report.url)
        .filter(|url| !url.is_empty()))
}

/// The inputs of [`find_server`] that are the same for every broker.
struct ServerSearch<'a> {
    client: &'a Client,
    cluster_id: &'a str,
    has_catalog: bool,
    config: ConfigLookup<'a>,
    credentials: Option<&'a Credentials>,
}

impl ServerSearch<'_> {
    /// Returns the SQL server that `broker` reports, if any. A failed broker counts only if the cluster has a catalog.
    async fn try_broker(&self, broker: &BrokerNode) -> Result<Option<SqlServer>, Unusable> {
        match server_url(self.client, broker).await {
            Ok(Some(url)) => self.connect(&url, broker).await.map(Some),
            Err(error) if self.has_catalog => Err(Unusable::BrokerFailed {
                broker_id: broker.id,
                reason: error.to_string(),
            }),
            Ok(None) | Err(_) => Ok(None),
        }
    }

    /// Checks that the server that `broker` reported responds, and that it belongs to the cluster.
    async fn connect(
        &self,
        reported_url: &str,
        broker: &BrokerNode,
    ) -> Result<SqlServer, Unusable> {
        let options = self.client.options();
        let has_credentials = self.credentials.is_some();
        let is_broker_local = is_local(&broker.host);

        // Without TLS, anyone on the network can replace the URL. SCRAM would not have revealed the password to them.
        let security = options.channel.security.as_ref();
        let uses_tls = security.is_some_and(|security| security.uses_tls());
        if has_credentials && !uses_tls && !is_broker_local {
            return Err(Unusable::UntrustedReport {
                broker_id: broker.id,
                url: reported_url.to_owned(),
            });
        }

        let url = usable_url(reported_url, &broker.host, is_broker_local, has_credentials)?;
        let server = SqlServer::new(&url, self.config, self.credentials)
            .map_err(|failure| Unusable::RequestFailed(failure.into_message()))?;

        let Ok(response) = tokio::time::timeout(options.api_timeout, server.cluster_id()).await
        else {
            let seconds = options.api_timeout.as_secs();
            return Err(Unusable::TimedOut { url, seconds });
        };
        let server_cluster_id = response.map_err(|error| Unusable::RequestFailed(error.message))?;

        // A server reports an empty ID until it knows its cluster.
        if server_cluster_id.is_empty() || server_cluster_id == self.cluster_id {
            Ok(server)
        } else {
            Err(Unusable::OtherCluster { url })
        }
    }
}

/// Returns the URL at which this client reaches a reported server, unless a request to it could expose credentials.
fn usable_url(
    reported: &str,
    broker_host: &str,
    is_broker_local: bool,
    has_credentials: bool,
) -> Result<String, Unusable> {
    let uri = reported
        .parse::<Uri>()
        .map_err(|error| Unusable::InvalidUrl {
            broker_host: broker_host.to_owned(),
            reason: error.to_string(),
        })?;
    let scheme = uri.scheme_str().unwrap_or_default();
    let host = uri.host().unwrap_or_default();

    // A wildcard address does not identify a machine. The server runs on the broker's, so use that host.
    let listens_on_all_interfaces = parse_ip(host).is_some_and(|ip| ip.is_unspecified());
    let url = match uri.port_u16() {
        Some(port) if listens_on_all_interfaces => url_of(scheme, broker_host, port),
        _ => reported.to_owned(),
    };

    // On the client's machine, any user could be listening at the broker's loopback address.
    if is_loopback(host) && !is_broker_local {
        let broker_host = broker_host.to_owned();
        return Err(Unusable::RemoteLoopback { url, broker_host });
    }

    // A broker that is reached through a tunnel has a local address, but its SQL server does not.
    let is_server_local = is_broker_local && is_local(host);
    if has_credentials && scheme != "https" && !is_server_local {
        return Err(Unusable::Cleartext { url });
    }

    Ok(url)
}

/// Formats a URL, with an IPv6 address in brackets.
fn url_of(scheme: &str, host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("{scheme}://[{host}]:{port}")
    } else {
        format!("{scheme}://{host}:{port}")
    }
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Returns whether `host` is this machine. Only an address of this machine can be bound.
fn is_local(host: &str) -> bool {
    is_loopback(host) || UdpSocket::bind((host.trim_matches(['[', ']']), 0)).is_ok()
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || parse_ip(host).is_some_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::usable_url;

    #[test]
    fn server_on_all_interfaces_is_reached_at_the_brokers_host() {
        assert_eq!(
            usable_url("https://0.0.0.0:8088", "one", false, true).as_deref(),
            Ok("https://one:8088")
        );
        assert_eq!(
            usable_url("http://[::]:8088", "fd00::1", false, false).as_deref(),
            Ok("http://[fd00::1]:8088")
        );
        assert_eq!(
            usable_url("https://sql:8088", "one", false, true).as_deref(),
            Ok("https://sql:8088")
        );
    }

    #[test]
    fn credentials_go_neither_to_another_machines_loopback_address_nor_over_the_network_in_cleartext()
     {
        assert!(usable_url("http://127.0.0.1:8088", "one", true, true).is_ok());
        assert!(usable_url("https://localhost:8088", "one", false, true).is_err());
        assert!(usable_url("http://127.0.0.1:8088", "one", false, false).is_err());
        assert!(usable_url("http://0.0.0.0:8088", "one", false, true).is_err());
        assert!(usable_url("http://192.0.2.1:8088", "localhost", true, true).is_err());
    }
}
