//! Dynamic broker configuration (KIP-226).

use super::authentication::{
    PLAIN_JAAS_CONFIG, SASL_PLAINTEXT_CONFIGS, SASL_SSL_CONFIGS, client_options, client_security,
};
use super::nodes::{Cluster, wait_until};
use client::{Admin, Client, ConfigResource, NewTopic, Producer, ProducerOptions};
use network::{Channel, ChannelOptions};
use std::collections::BTreeMap;
use types::ErrorCode;

const NODE_1_RESOURCE: ConfigResource = ConfigResource::Broker(Some(1));

async fn alter_broker_config(
    admin: &Admin,
    name: &str,
    value: Option<&str>,
) -> Result<(), ErrorCode> {
    let changes = BTreeMap::from([(name.to_owned(), value.map(str::to_owned))]);
    let altered = admin.alter_configs(&NODE_1_RESOURCE, &changes).await;
    altered.map_err(|error| error.code().unwrap_or_else(|| panic!("{error}")))
}

#[tokio::test]
async fn dynamic_security_config_changes_apply_to_new_connections() {
    let mut cluster = Cluster::start_with("settings", 1, 1, SASL_SSL_CONFIGS);
    cluster.wait_ready().await;
    let bootstrap = cluster.bootstrap_servers();
    let connect = async |user: &str| {
        Client::connect(
            &bootstrap,
            client_options(client_security("SASL_SSL", "PLAIN", user, "s3cret")),
        )
        .await
    };
    let alice = client_options(client_security(
        "SASL_SSL",
        "PLAIN",
        "alice",
        "alice-secret",
    ));
    let admin = Admin::new(
        Client::connect(&bootstrap, alice)
            .await
            .expect("alice should authenticate"),
    );
    assert!(connect("carol").await.is_err());

    // Add another user, whose password must stay hidden.
    let users = format!(
        "{} user_carol=\"s3cret\";",
        PLAIN_JAAS_CONFIG.trim_end_matches(';')
    );
    let name = "listener.name.plaintext.plain.sasl.jaas.config";
    assert_eq!(
        alter_broker_config(&admin, name, Some(&users)).await,
        Ok(())
    );
    wait_until("carol can authenticate", async || {
        connect("carol").await.is_ok()
    })
    .await;
    let described = admin
        .describe_configs(&NODE_1_RESOURCE)
        .await
        .expect("DescribeConfigs should succeed");
    let entry = described
        .iter()
        .find(|entry| entry.name == name)
        .expect("the config should be listed");
    assert!(entry.sensitive && entry.value.is_none(), "S45: {entry:?}");

    // Invalid values are rejected and change nothing.
    for (name, value) in [
        ("listener.name.plaintext.ssl.keystore.location", "/none"),
        ("listener.name.plaintext.plain.sasl.jaas.config", "nonsense"),
        ("listener.name.plaintext.sasl.enabled.mechanisms", "GSSAPI"),
        ("listener.name.nowhere.ssl.client.auth", "none"),
        ("listener.name.plaintext.max.connections", "5"),
        ("ssl.keystore.location", "/none"),
        ("delegation.token.secret.key", "key"),
    ] {
        assert_eq!(
            alter_broker_config(&admin, name, Some(value)).await,
            Err(ErrorCode::InvalidRequest),
            "{name}={value}"
        );
    }
    assert!(connect("carol").await.is_ok());
    // This config change is accepted, as it is in Kafka, because librdkafka's test `0081-admin` requires it.
    assert_eq!(
        alter_broker_config(
            &admin,
            "sasl.kerberos.min.time.before.relogin",
            Some("58000")
        )
        .await,
        Ok(())
    );

    // Client certificates are required from now on, including after a restart.
    assert_eq!(
        alter_broker_config(
            &admin,
            "listener.name.plaintext.ssl.client.auth",
            Some("required")
        )
        .await,
        Ok(())
    );
    wait_until("clients without a certificate are rejected", async || {
        connect("carol").await.is_err()
    })
    .await;
    cluster.kill(1).await;
    cluster.start_node(1);
    cluster.wait_ready().await;
    assert!(connect("carol").await.is_err());
}

#[tokio::test]
async fn internal_clients_use_a_password_that_is_changed_at_run_time() {
    let mut cluster = Cluster::start_with("own-password", 1, 1, SASL_PLAINTEXT_CONFIGS);
    cluster.wait_ready().await;
    let (address, security) = cluster.internal_client_config(1);
    let options = client_options(security.expect("the listener should use SASL"));
    let admin = Admin::new(
        Client::connect(&address, options.clone())
            .await
            .expect("the node should authenticate"),
    );
    let renewed = PLAIN_JAAS_CONFIG.replace("node-secret", "renewed");
    let name = "listener.name.plaintext.plain.sasl.jaas.config";
    assert_eq!(
        alter_broker_config(&admin, name, Some(&renewed)).await,
        Ok(())
    );
    let outdated = client_options(client_security(
        "SASL_PLAINTEXT",
        "PLAIN",
        "node",
        "node-secret",
    ));
    wait_until("the old password is rejected", async || {
        Client::connect(&address, outdated.clone()).await.is_err()
    })
    .await;
    Client::connect(&address, options)
        .await
        .expect("the node's client should use the new password");
}

/// Covers KIP-402.
#[tokio::test]
async fn other_nodes_can_connect_while_clients_hold_max_connections() {
    let configs = &[
        ("max.connections", "1"),
        ("inter.broker.listener.name", "INTERNAL"),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
    ];
    let cluster = Cluster::start_with("full-listener", 1, 1, configs);
    cluster.wait_ready().await;
    let mut open = Vec::new();
    for address in [
        cluster.bootstrap_servers(),
        cluster.inter_broker_addresses(),
        cluster.controller_address(1),
    ] {
        open.push(
            Channel::connect(&address, ChannelOptions::default())
                .await
                .expect("the node should respond"),
        );
    }
    assert!(open.iter().all(|channel| !channel.is_closed()));
}

/// As in Apache Kafka 4.4.0: while the only log directory is cordoned, CreateTopics and CreatePartitions fail with
/// INVALID_REPLICATION_FACTOR, and producing still works (KIP-1066).
#[tokio::test]
async fn cordoned_log_dir_accepts_records_but_no_new_partitions() {
    let cluster = Cluster::start("cordoned", 1);
    cluster.wait_ready().await;
    let admin = Admin::new(crate::cluster::connect_client(&cluster).await);
    let topic = |name: &str| NewTopic {
        name: name.to_owned(),
        ..NewTopic::default()
    };
    admin
        .create_topic(&topic("t"), false)
        .await
        .expect("the topic should be created");
    let create_error = async || {
        admin
            .create_topic(&topic("u"), true)
            .await
            .err()
            .map(|error| error.code())
    };
    let expected_error = Some(Some(ErrorCode::InvalidReplicationFactor));

    assert_eq!(
        alter_broker_config(&admin, "cordoned.log.dirs", Some("*")).await,
        Ok(())
    );
    wait_until(
        "the controller knows that the log directory is cordoned",
        async || create_error().await == expected_error,
    )
    .await;
    assert_eq!(
        admin
            .create_partitions("t", 2, false)
            .await
            .err()
            .map(|error| error.code()),
        expected_error
    );
    let producer = Producer::new(admin.client().clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    crate::cluster::produce(&producer, "t", 0..2).await;
    assert_eq!(
        crate::cluster::consume_values(admin.client(), "t", 2).await,
        [0, 1]
    );

    assert_eq!(
        alter_broker_config(&admin, "cordoned.log.dirs", None).await,
        Ok(())
    );
    wait_until("topics can be created again", async || {
        create_error().await.is_none()
    })
    .await;
}
