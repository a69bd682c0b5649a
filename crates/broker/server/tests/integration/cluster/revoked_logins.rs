//! Open connections end with the credentials that they logged in with, unless they belong to a node.
//!
//! Covers attack S51 of `docs/internals/attacks.md`.

use super::authentication::{
    SASL_PLAINTEXT_CONFIGS, SASL_SSL_CONFIGS, client_options, client_security, scram_login,
};
use super::impersonation::impersonate;
use super::nodes::{Cluster, wait_until};
use super::tokens::{create_token, token_credentials};
use auth::{Credentials, ScramHash, Secret};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Admin, Client};
use network::{Channel, ChannelError, ChannelOptions, ClientSecurity};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::metadata_request::MetadataRequest;
use std::sync::Arc;

const SCRAM: &str = "SCRAM-SHA-256";
const NO_GRACE: (&str, &str) = ("thalweg.sasl.password.change.grace.ms", "0");

/// Starts a cluster whose only listener is shared by nodes and clients, and creates `users` with the password `old`.
async fn start(
    name: &str,
    nodes: i32,
    extra: &[(&'static str, &'static str)],
    users: &[&str],
) -> (Cluster, Admin) {
    let configs = [
        ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256"),
        ("delegation.token.secret.key", "key"),
    ];
    let configs = [SASL_PLAINTEXT_CONFIGS, &configs, extra].concat();
    let cluster = Cluster::start_with(name, nodes, 1, &configs);
    cluster.wait_ready().await;

    let alice = client_security("SASL_PLAINTEXT", "PLAIN", "alice", "alice-secret");
    let admin = Admin::new(connect_client(&cluster, alice).await);
    for user in users {
        set_password(&admin, user, "old").await;
    }
    (cluster, admin)
}

fn scram(user: &str, password: &str) -> Arc<ClientSecurity> {
    client_security("SASL_PLAINTEXT", SCRAM, user, password)
}

async fn connect_client(cluster: &Cluster, security: Arc<ClientSecurity>) -> Client {
    let client = Client::connect(&cluster.bootstrap_servers(), client_options(security)).await;
    client.expect("the client should log in")
}

/// Connects to the last broker, which is not the controller if there are several.
async fn try_connect(
    cluster: &Cluster,
    security: &Arc<ClientSecurity>,
) -> Result<Channel, ChannelError> {
    let servers = cluster.bootstrap_servers();
    let address = servers.rsplit(',').next().expect("there is a broker");

    Channel::connect(address, client_options(Arc::clone(security)).channel).await
}

async fn connect(cluster: &Cluster, security: &Arc<ClientSecurity>) -> Channel {
    let is_accepted = async || try_connect(cluster, security).await.is_ok();
    wait_until("the broker accepts the login", is_accepted).await;

    let channel = try_connect(cluster, security).await;
    channel.expect("the login should still be valid")
}

async fn set_password(admin: &Admin, user: &str, password: &str) {
    let result = admin.set_scram_password(user, ScramHash::Sha256, password);
    result.await.expect("the password should be set");
}

async fn delete_user(admin: &Admin, user: &str) {
    let result = admin.delete_scram_credential(user, ScramHash::Sha256);
    result.await.expect("the user should be deleted");
}

async fn is_served(channel: &Channel) -> bool {
    channel.send(&MetadataRequest::default(), 9).await.is_ok()
}

/// Waits until the broker closes a connection on which nothing is sent.
async fn wait_until_closed(description: &str, channel: &Channel) {
    wait_until(description, async || channel.is_closed()).await;
}

#[tokio::test]
async fn deleted_user_loses_idle_waiting_delegated_and_impersonated_connections() {
    let (cluster, admin) = start("revoked-deleted", 1, &[], &["bob", "carol"]).await;
    super::create(admin.client(), "t", &[])
        .await
        .expect("the topic should be created");

    let bob = scram("bob", "old");
    let idle = connect(&cluster, &bob).await;
    let other_user = connect(&cluster, &scram("carol", "old")).await;

    let token = create_token(&connect_client(&cluster, Arc::clone(&bob)).await, 1).await;
    let token = token_credentials(SCRAM, &token.token_id, &STANDARD.encode(&token.hmac));
    let delegated = connect(&cluster, &token).await;

    let node = client_security("SASL_PLAINTEXT", "PLAIN", "node", "node-secret");
    let impersonated = connect(&cluster, &node).await;
    assert_eq!(impersonate(&impersonated, "bob").await, 0);

    let partition = FetchPartition {
        partition_max_bytes: 1024,
        ..FetchPartition::default()
    };
    let endless_fetch = FetchRequest {
        max_wait_ms: i32::MAX,
        min_bytes: 1,
        topics: vec![FetchTopic {
            topic: "t".into(),
            partitions: vec![partition],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let waiting = connect(&cluster, &bob).await;
    let (fetched, ()) = tokio::join!(waiting.send(&endless_fetch, 11), delete_user(&admin, "bob"));
    assert!(matches!(fetched, Err(ChannelError::Closed { .. })));

    wait_until_closed("the idle connection ends", &idle).await;
    wait_until_closed("the token's connection ends", &delegated).await;
    wait_until_closed("the impersonation ends", &impersonated).await;
    assert!(try_connect(&cluster, &token).await.is_err());
    assert!(is_served(&other_user).await);

    // A user who deletes itself still gets the response.
    let carol = connect_client(&cluster, scram("carol", "old")).await;
    delete_user(&Admin::new(carol), "carol").await;
}

#[tokio::test]
async fn new_password_leaves_a_grace_period_unless_the_logins_are_revoked() {
    let (cluster, admin) = start("revoked-leak", 2, &[], &["bob"]).await;
    let old = connect(&cluster, &scram("bob", "old")).await;

    set_password(&admin, "bob", "new").await;
    connect(&cluster, &scram("bob", "new")).await;
    assert!(is_served(&old).await);

    let token = create_token(&connect_client(&cluster, scram("bob", "new")).await, 2).await;
    let token = token_credentials(SCRAM, &token.token_id, &STANDARD.encode(&token.hmac));
    assert!(try_connect(&cluster, &token).await.is_ok());

    let revoked = admin.revoke_scram_logins("bob", ScramHash::Sha256, "newest");
    revoked.await.expect("the logins should be revoked");

    wait_until_closed("the old connection ends", &old).await;
    assert!(is_served(&connect(&cluster, &scram("bob", "newest")).await).await);
    assert!(try_connect(&cluster, &token).await.is_err());
}

#[tokio::test]
async fn grace_period_ends_the_connections_of_clients_but_not_of_nodes() {
    let users = ["bob", "node", "peer"];
    let (cluster, admin) = start("revoked-grace", 1, &[NO_GRACE], &users).await;
    let bob = connect(&cluster, &scram("bob", "old")).await;
    let node = connect(&cluster, &scram("node", "old")).await;

    let peer = connect(&cluster, &scram("peer", "old")).await;
    let follower_fetch = FetchRequest {
        replica_id: 2,
        ..FetchRequest::default()
    };
    peer.send(&follower_fetch, 11)
        .await
        .expect("the broker should respond");

    delete_user(&admin, "node").await;
    set_password(&admin, "peer", "new").await;
    set_password(&admin, "bob", "new").await;

    wait_until_closed("the grace period ends", &bob).await;
    assert!(is_served(&node).await && is_served(&peer).await);

    // Not even a node can re-authenticate with the old password.
    let options = ChannelOptions::default();
    let channel = Channel::connect(&cluster.bootstrap_servers(), options).await;
    let channel = channel.expect("the connection should open");
    let password = |password: &str| Credentials::Password {
        user: "peer".into(),
        password: Secret::new(password),
        is_token: false,
    };
    assert_eq!(scram_login(&channel, &password("new")).await, Ok(3_600_000));
    assert!(scram_login(&channel, &password("old")).await.is_err());
    assert!(!is_served(&channel).await);
}

#[tokio::test]
async fn deleted_scram_user_loses_a_plain_login_too() {
    let configs = [
        SASL_SSL_CONFIGS,
        &[("thalweg.sasl.plain.scram.enable", "true")],
    ]
    .concat();
    let cluster = Cluster::start_with("revoked-plain", 1, 1, &configs);
    cluster.wait_ready().await;
    let alice = client_security("SASL_SSL", "PLAIN", "alice", "alice-secret");
    let admin = Admin::new(connect_client(&cluster, alice).await);
    set_password(&admin, "bob", "old").await;
    let bob = connect(
        &cluster,
        &client_security("SASL_SSL", "PLAIN", "bob", "old"),
    )
    .await;

    delete_user(&admin, "bob").await;

    wait_until_closed("the idle connection ends", &bob).await;
}
