//! Connections to a broker that is starting, and the APIs that a broker advertises.

use super::nodes::{Cluster, QuorumLayout, features_at};
use crate::cluster::{connect_client, set_config};
use client::ConfigResource;
use metadata::MetadataVersion;
use protocol::ApiKey;
use std::io::ErrorKind;
use tokio::net::TcpStream;

/// A starting broker must refuse connections instead of accepting and then closing them, because franz-go interprets
/// the latter as a TLS mismatch and fails its buffered records.
#[tokio::test]
async fn a_broker_refuses_connections_until_it_has_joined_its_cluster() {
    let mut cluster = Cluster::format(
        "starting",
        3,
        QuorumLayout::Static(3),
        &[],
        features_at(MetadataVersion::LATEST),
    );
    cluster.start_node(1);
    let bootstrap = cluster.bootstrap_servers();
    let address = bootstrap
        .split(',')
        .next()
        .expect("the bootstrap list should not be empty");
    TcpStream::connect(cluster.controller_address(1))
        .await
        .expect("the controller should accept connections");
    assert_eq!(
        TcpStream::connect(address)
            .await
            .expect_err("the broker should refuse connections without a quorum")
            .kind(),
        ErrorKind::ConnectionRefused
    );
    cluster.start_node(2);
    let options = network::ChannelOptions::default();
    let mut attempts = tokio::time::interval(std::time::Duration::from_millis(1));
    while let Err(error) = network::Channel::connect(address, options.clone()).await {
        assert!(
            matches!(
                error,
                network::ChannelError::Connect {
                    is_connection_refused: true,
                    ..
                }
            ),
            "{error}"
        );
        attempts.tick().await;
    }
}

/// The client telemetry APIs (KIP-714) are hidden while there is no subscription, because librdkafka logs a line
/// whenever a broker advertises them.
#[tokio::test]
async fn telemetry_is_advertised_only_while_a_subscription_exists() {
    let cluster = Cluster::start("telemetry", 1);
    let is_advertised = async || {
        let channel = connect_client(&cluster)
            .await
            .any_channel()
            .await
            .expect("the connection should open");
        [ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry]
            .map(|key| channel.broker_versions(key).is_some())
    };
    assert_eq!(is_advertised().await, [false; 2]);
    let (admin, subscription) = (
        connect_client(&cluster).await,
        ConfigResource::ClientMetrics("all".to_owned()),
    );
    set_config(&admin, &subscription, "metrics", Some("*"))
        .await
        .expect("the subscription should be created");
    assert_eq!(is_advertised().await, [true; 2]);
    set_config(&admin, &subscription, "metrics", None)
        .await
        .expect("the subscription should be deleted");
    assert_eq!(is_advertised().await, [false; 2]);
}
