//! Authentication between nodes and from clients.
//!
//! The tests use the localhost certificate in `crates/security/auth/testdata/stores`.

use super::nodes::Cluster;
use crate::cluster::{WAIT_TIMEOUT, consume_values, create_topic, produce};
use auth::{Credentials, Mechanism, SaslClient, ScramHash};
use client::acl::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use client::{
    Admin, Client, ClientOptions, ConfigResource, NewTopic, PoolId, Producer, ProducerOptions,
};
use network::{Channel, ChannelError, ChannelOptions, ClientSecurity};
use protocol::frame;
use protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialUpsertion,
};
use protocol::messages::metadata_request::MetadataRequest;
use protocol::messages::restore_metadata_request::RestoreMetadataRequest;
use protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use protocol::messages::streams_group_heartbeat_request::{
    KeyValue, StreamsGroupHeartbeatRequest, Subtopology, TopicInfo, Topology,
};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use types::ErrorCode;

pub(crate) const KEYSTORE_PATH: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../security/auth/testdata/stores/node.p12"
);
pub(crate) const TRUSTSTORE_PATH: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../security/auth/testdata/stores/trust.jks"
);
pub(crate) const PLAIN_JAAS_CONFIG: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"node\" \
                     password=\"node-secret\" user_node=\"node-secret\" user_alice=\"alice-secret\";";

/// SASL for clients and brokers, mutual TLS for controllers, and TLS on all listeners.
pub(crate) const SASL_SSL_CONFIGS: &[(&str, &str)] = &[
    (
        "listener.security.protocol.map",
        "PLAINTEXT:SASL_SSL,CONTROLLER:SSL",
    ),
    ("listener.name.controller.ssl.client.auth", "required"),
    ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256"),
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ("sasl.jaas.config", PLAIN_JAAS_CONFIG),
    ("ssl.keystore.location", KEYSTORE_PATH),
    ("ssl.keystore.password", "secret"),
    ("ssl.truststore.location", TRUSTSTORE_PATH),
    ("ssl.truststore.password", "secret"),
];

/// SASL without TLS, for tests that inspect the exchange step by step or need no key store.
pub(crate) const SASL_PLAINTEXT_CONFIGS: &[(&str, &str)] = &[
    (
        "listener.security.protocol.map",
        "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    ),
    ("sasl.enabled.mechanisms", "PLAIN"),
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ("sasl.jaas.config", PLAIN_JAAS_CONFIG),
    ("connections.max.reauth.ms", "3600000"),
    ("connection.failed.authentication.delay.ms", "250"),
];

pub(crate) fn client_security(
    protocol: &str,
    mechanism: &str,
    user: &str,
    password: &str,
) -> Arc<ClientSecurity> {
    let value = |name: &str| {
        Some(match name {
            "security.protocol" => protocol.to_owned(),
            "sasl.mechanism" => mechanism.to_owned(),
            "sasl.jaas.config" => {
                format!("Module required username=\"{user}\" password=\"{password}\";")
            }
            "ssl.truststore.location" => TRUSTSTORE_PATH.to_owned(),
            _ => return None,
        })
    };
    ClientSecurity::read(&value)
        .expect("the security configs should be valid")
        .expect("TLS or SASL should be enabled")
}

pub(crate) fn client_options(security: Arc<ClientSecurity>) -> ClientOptions {
    let channel = ChannelOptions {
        security: Some(security),
        ..ChannelOptions::default()
    };
    ClientOptions {
        channel,
        ..ClientOptions::default()
    }
}

async fn scram_user(client: &Client, name: &str, password: &str) {
    let rounds = NonZeroU32::new(4096).expect("4096 is not zero");
    let salted = ScramHash::Sha256.salted_password(password, b"salt", rounds);
    let user = ScramCredentialUpsertion {
        name: name.into(),
        mechanism: 1,
        iterations: 4096,
        salt: b"salt"[..].into(),
        salted_password: salted.into(),
        ..ScramCredentialUpsertion::default()
    };
    let request = AlterUserScramCredentialsRequest {
        upsertions: vec![user],
        ..AlterUserScramCredentialsRequest::default()
    };
    let channel = client
        .controller_channel()
        .await
        .expect("the client should connect to the controller");
    let frame = client
        .send(&channel, &request)
        .await
        .expect("the request should get a response");
    assert_eq!(
        frame.decode().expect("the response should decode").results[0].error_code,
        0
    );
}

#[tokio::test]
async fn nodes_and_clients_authenticate_over_tls() {
    let mut cluster = Cluster::start_with("login-tls", 3, 3, SASL_SSL_CONFIGS);
    cluster.wait_ready().await;
    let alice = client_options(client_security(
        "SASL_SSL",
        "PLAIN",
        "alice",
        "alice-secret",
    ));
    let bootstrap = cluster.bootstrap_servers();
    let connect = Client::connect(&bootstrap, alice);
    let client = tokio::time::timeout(WAIT_TIMEOUT, connect)
        .await
        .expect("the operation should not time out")
        .expect("alice should authenticate");
    create_topic(&client, "t", 1).await;
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, "t", 0..10).await;
    cluster.kill(1).await;
    produce(&producer, "t", 10..20).await;
    assert_eq!(
        consume_values(&client, "t", 20).await,
        (0..20).collect::<Vec<_>>()
    );

    // A user created through one node can authenticate on all nodes.
    scram_user(&client, "bob", "bob-secret").await;
    let bob = client_options(client_security(
        "SASL_SSL",
        "SCRAM-SHA-256",
        "bob",
        "bob-secret",
    ));
    let client = Client::connect(&cluster.bootstrap_servers(), bob)
        .await
        .expect("bob should authenticate");
    for node in [2, 3] {
        super::nodes::wait_until("bob can authenticate on the node", async || {
            client.channel(PoolId::SHARED, node).await.is_ok()
        })
        .await;
    }
    // DescribeConfigs never returns the value of a sensitive config (attack S45 in `docs/internals/attacks.md`).
    let described = Admin::new(client)
        .describe_configs(&ConfigResource::Broker(Some(2)))
        .await;
    let described = described.expect("DescribeConfigs should succeed");
    let password = described
        .iter()
        .find(|entry| entry.name == "ssl.keystore.password");
    assert_eq!(password.expect("the config should be listed").value, None);
}

/// Starts a node that requires SASL, and opens an unauthenticated connection to it.
async fn connect_unauthenticated(name: &str) -> (Cluster, Channel) {
    let cluster = Cluster::start_with(name, 1, 1, SASL_PLAINTEXT_CONFIGS);
    cluster.wait_ready().await;
    let channel = Channel::connect(&cluster.bootstrap_servers(), ChannelOptions::default()).await;
    (
        cluster,
        channel.expect("ApiVersions should not require authentication"),
    )
}

pub(crate) async fn handshake(channel: &Channel, mechanism: &str) -> ErrorCode {
    let request = SaslHandshakeRequest {
        mechanism: mechanism.into(),
    };
    let frame = channel
        .send(&request, 1)
        .await
        .expect("the request should get a response");
    ErrorCode::from_code(
        frame
            .decode()
            .expect("the response should decode")
            .error_code,
    )
    .expect("the error code should be known")
}

/// Sends SaslAuthenticate and returns the error code, error message and session lifetime.
async fn authenticate(channel: &Channel, message: &[u8]) -> (ErrorCode, Option<String>, i64) {
    let request = SaslAuthenticateRequest {
        auth_bytes: message.into(),
        ..SaslAuthenticateRequest::default()
    };
    let frame = channel
        .send(&request, 2)
        .await
        .expect("the request should get a response");
    let response = frame.decode().expect("the response should decode");
    let code = ErrorCode::from_code(response.error_code).expect("the error code should be known");
    (
        code,
        response.error_message.map(|text| text.into_owned()),
        response.session_lifetime_ms,
    )
}

async fn send_metadata_request(channel: &Channel) -> Result<(), ChannelError> {
    channel.send(&MetadataRequest::default(), 9).await.map(drop)
}

const ALICE_PLAIN_TOKEN: &[u8] = b"\0alice\0alice-secret";

/// A client gets no information until it has authenticated with an enabled mechanism.
/// Covers attacks S11, S33 of `docs/internals/attacks.md`.
#[tokio::test]
async fn unauthenticated_client_gets_no_data() {
    let (cluster, channel) = connect_unauthenticated("login-stranger").await;
    assert!(matches!(
        send_metadata_request(&channel).await,
        Err(ChannelError::Closed { .. })
    ));
    let connect = async || {
        Channel::connect(&cluster.bootstrap_servers(), ChannelOptions::default())
            .await
            .expect("the connection should open")
    };
    let channel = connect().await;
    assert_eq!(
        handshake(&channel, "SCRAM-SHA-512").await,
        ErrorCode::UnsupportedSaslMechanism
    );
    assert!(send_metadata_request(&channel).await.is_err());
    // Neither a handshake alone nor SaslAuthenticate without a handshake authenticates the client.
    let channel = connect().await;
    assert_eq!(handshake(&channel, "PLAIN").await, ErrorCode::None);
    assert!(send_metadata_request(&channel).await.is_err());
    let channel = connect().await;
    assert_eq!(
        authenticate(&channel, ALICE_PLAIN_TOKEN).await.0,
        ErrorCode::IllegalSaslState
    );
    assert!(send_metadata_request(&channel).await.is_err());
    // Before authentication, frames are limited to the size that a SASL exchange needs (attack S01 in
    // `docs/internals/attacks.md`).
    let mut stream = TcpStream::connect(cluster.bootstrap_servers())
        .await
        .expect("the node should accept connections");
    stream.write_i32(600_000).await.expect("writes");
    assert_eq!(stream.read(&mut [0; 1]).await.unwrap_or(0), 0);
}

/// A wrong password and an unknown user get the same delayed response (KIP-306).
/// Covers attack S26 of `docs/internals/attacks.md`.
#[tokio::test]
async fn wrong_password_and_unknown_user_get_the_same_delayed_error() {
    let (cluster, _) = connect_unauthenticated("login-guesses").await;
    for guess in [&b"\0alice\0wrong"[..], b"\0carol\0alice-secret"] {
        let channel = Channel::connect(&cluster.bootstrap_servers(), ChannelOptions::default())
            .await
            .expect("the connection should open");
        assert_eq!(handshake(&channel, "PLAIN").await, ErrorCode::None);
        let started = tokio::time::Instant::now();
        let (code, text, _) = authenticate(&channel, guess).await;
        assert!(
            started.elapsed() >= Duration::from_millis(250),
            "the response should take at least the configured delay"
        );
        assert_eq!(code, ErrorCode::SaslAuthenticationFailed);
        assert_eq!(
            text.as_deref(),
            Some("Authentication failed: Invalid username or password")
        );
        assert!(
            send_metadata_request(&channel).await.is_err(),
            "the connection should be closed"
        );
    }
}

/// A connection may re-authenticate (KIP-368), but not as a different principal.
/// Covers attack S32 of `docs/internals/attacks.md`.
#[tokio::test]
async fn reauthentication_cannot_change_principal() {
    let (_cluster, channel) = connect_unauthenticated("login-again").await;
    for _ in 0..2 {
        assert_eq!(handshake(&channel, "PLAIN").await, ErrorCode::None);
        let (code, _, lifetime_ms) = authenticate(&channel, ALICE_PLAIN_TOKEN).await;
        assert_eq!((code, lifetime_ms), (ErrorCode::None, 3_600_000));
        send_metadata_request(&channel)
            .await
            .expect("the authenticated client should be served");
    }
    assert_eq!(
        authenticate(&channel, ALICE_PLAIN_TOKEN).await.0,
        ErrorCode::IllegalSaslState
    );
    assert_eq!(handshake(&channel, "PLAIN").await, ErrorCode::None);
    let (code, text, _) = authenticate(&channel, b"\0node\0node-secret").await;
    assert_eq!(code, ErrorCode::SaslAuthenticationFailed);
    assert!(text.is_some_and(|text| text.contains("Cannot change principals")));
    assert!(send_metadata_request(&channel).await.is_err());
}

/// Kafka 4.4.0 rejects a re-authentication within one second of the previous one (ILLEGAL_SASL_STATE). Thalweg accepts
/// it, because kafkajs re-authenticates before every request when the session lifetime is shorter than 10 s.
#[tokio::test]
async fn rapid_reauthentication_is_accepted_unlike_in_kafka_4_4_0() {
    let (_cluster, channel) = connect_unauthenticated("login-early").await;
    for _ in 0..5 {
        assert_eq!(handshake(&channel, "PLAIN").await, ErrorCode::None);
        assert_eq!(
            authenticate(&channel, ALICE_PLAIN_TOKEN).await.0,
            ErrorCode::None
        );
        send_metadata_request(&channel)
            .await
            .expect("the authenticated client should be served");
    }
}

/// Authenticates a connection with SCRAM. Returns the session lifetime or the error.
pub(crate) async fn scram_login(
    channel: &Channel,
    credentials: &Credentials,
) -> Result<i64, ErrorCode> {
    assert_eq!(handshake(channel, "SCRAM-SHA-256").await, ErrorCode::None);
    let mut login = SaslClient::new(Mechanism::Scram(ScramHash::Sha256), credentials, "n0nce")
        .expect("the SCRAM exchange should start");
    let mut auth_bytes = login.first_message();
    loop {
        let request = SaslAuthenticateRequest {
            auth_bytes: auth_bytes.into(),
            ..SaslAuthenticateRequest::default()
        };
        let frame = channel
            .send(&request, 2)
            .await
            .expect("the request should get a response");
        let response = frame.decode().expect("the response should decode");
        if response.error_code != 0 {
            return Err(
                ErrorCode::from_code(response.error_code).expect("the error code should be known")
            );
        }
        match login
            .respond(&response.auth_bytes)
            .expect("the server's SCRAM message should be valid")
        {
            Some(next) => auth_bytes = next,
            None => return Ok(response.session_lifetime_ms),
        }
    }
}

/// After SaslHandshake v0, SASL tokens are sent as bare size-prefixed frames, as clients did before Kafka 1.0.
#[tokio::test]
async fn sasl_handshake_v0_uses_raw_tokens() {
    let (cluster, _) = connect_unauthenticated("login-bare").await;
    let mut stream = TcpStream::connect(cluster.bootstrap_servers())
        .await
        .expect("the node should accept connections");
    let request = SaslHandshakeRequest {
        mechanism: "PLAIN".into(),
    };
    let handshake = frame::encode_request(protocol::ApiKey::SaslHandshake, 0, 1, None, &request);
    stream
        .write_all(&handshake.expect("the request should encode"))
        .await
        .expect("writes");
    let size = stream.read_i32().await.expect("a response should arrive");
    let mut response = vec![0; usize::try_from(size).expect("the size should not be negative")];
    stream
        .read_exact(&mut response)
        .await
        .expect("the whole response should arrive");
    assert_eq!(response[4..6], [0, 0], "the handshake should succeed");
    stream
        .write_i32(i32::try_from(ALICE_PLAIN_TOKEN.len()).expect("short"))
        .await
        .expect("writes");
    stream.write_all(ALICE_PLAIN_TOKEN).await.expect("writes");
    assert_eq!(
        stream
            .read_i32()
            .await
            .expect("an empty SASL token should arrive"),
        0
    );
    let request = frame::encode_request(
        protocol::ApiKey::Metadata,
        9,
        2,
        None,
        &MetadataRequest::default(),
    );
    stream
        .write_all(&request.expect("the request should encode"))
        .await
        .expect("writes");
    assert!(
        stream
            .read_i32()
            .await
            .expect("the authenticated client should be served")
            > 0
    );
}

#[tokio::test]
async fn restoring_passwords_needs_alter_on_the_cluster() {
    let authorizer = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:node;User:ANONYMOUS"),
    ];
    let configs = [SASL_PLAINTEXT_CONFIGS, &authorizer].concat();
    let cluster = Cluster::start_with("restore-password", 1, 1, &configs);
    cluster.wait_ready().await;

    let connect = async |user: &str| {
        let security = client_security("SASL_PLAINTEXT", "PLAIN", user, &format!("{user}-secret"));
        let client = Client::connect(&cluster.bootstrap_servers(), client_options(security)).await;
        Admin::new(client.expect("the user should authenticate"))
    };
    let node = connect("node").await;
    let alice = connect("alice").await;
    let allow = async |operation: Operation| {
        let codes = [
            ResourceType::Cluster.code(),
            PatternType::Literal.code(),
            operation.code(),
            Permission::Allow.code(),
        ];
        let acl = Acl::from_codes(codes, "kafka-cluster", "User:alice", "*")
            .expect("the ACL should be valid");
        node.create_acls(&[acl])
            .await
            .expect("the ACL should be created");
    };
    let request = RestoreMetadataRequest::default();

    allow(Operation::ClusterAction).await;
    allow(Operation::Describe).await;
    super::nodes::wait_until("the ACLs apply", async || {
        alice.acls(&AclFilter::MATCH_ALL).await.is_ok()
    })
    .await;
    let refused = alice
        .restore_metadata(&request)
        .await
        .map_err(|error| error.code());
    assert_eq!(refused, Err(Some(ErrorCode::ClusterAuthorizationFailed)));

    allow(Operation::Alter).await;
    super::nodes::wait_until("alice may restore", async || {
        alice.restore_metadata(&request).await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn streams_group_cannot_create_a_topic_that_stops_backups() {
    let extra = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:node;User:ANONYMOUS"),
        ("offsets.topic.num.partitions", "1"),
        ("offsets.topic.replication.factor", "1"),
    ];
    let cluster = Cluster::start_with(
        "streams-restore-source",
        1,
        1,
        &[SASL_PLAINTEXT_CONFIGS, &extra].concat(),
    );
    cluster.wait_ready().await;

    let connect = async |user: &str| {
        let security = client_security("SASL_PLAINTEXT", "PLAIN", user, &format!("{user}-secret"));
        Client::connect(&cluster.bootstrap_servers(), client_options(security))
            .await
            .unwrap()
    };
    let node = Admin::new(connect("node").await);
    let alice = connect("alice").await;

    let acls = [ResourceType::Topic, ResourceType::Group].map(|kind| {
        let codes = [
            kind.code(),
            PatternType::Prefixed.code(),
            Operation::All.code(),
            Permission::Allow.code(),
        ];
        Acl::from_codes(codes, "a-", "User:alice", "*").unwrap()
    });
    node.create_acls(&acls).await.unwrap();

    let input = NewTopic {
        name: "a-in".to_owned(),
        ..NewTopic::default()
    };
    node.create_topic(&input, false).await.unwrap();
    node.group_offsets("a-app", client::Isolation::ReadUncommitted)
        .await
        .unwrap();

    let changelog = TopicInfo {
        name: "a-changelog".into(),
        topic_configs: vec![KeyValue {
            key: "thalweg.remote.log.restore.source".into(),
            value: "backup:MkU3OEVBNTcwNTJENDM2Qg@1".into(),
            ..KeyValue::default()
        }],
        ..TopicInfo::default()
    };
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["a-in".into()],
        state_changelog_topics: vec![changelog],
        ..Subtopology::default()
    };
    let join = StreamsGroupHeartbeatRequest {
        group_id: "a-app".into(),
        member_id: "member".into(),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology {
            subtopologies: vec![subtopology],
            ..Topology::default()
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some("process".into()),
        client_tags: Some(Vec::new()),
        ..StreamsGroupHeartbeatRequest::default()
    };

    let channel = alice.any_channel().await.unwrap();
    super::nodes::wait_until("the creation is refused", async || {
        let frame = channel.send(&join, 0).await.unwrap();
        let mut statuses = frame.decode().unwrap().status.into_iter().flatten();

        statuses.any(|status| status.status_detail.contains("Unauthorized"))
    })
    .await;
}

/// Returns why a node with a SASL listener and these `configs` refuses to start.
fn sasl_config_error(configs: &str) -> String {
    let properties = config::Properties::parse(&format!(
        "process.roles=broker,controller\nnode.id=1\nlog.dirs=/d\nlisteners=SASL_PLAINTEXT://localhost:9092\n\
         inter.broker.listener.name=SASL_PLAINTEXT\n{configs}"
    ));

    match config::NodeConfig::from_properties(&properties) {
        Ok(loaded) => {
            apis::authentication::Authentication::new(&std::sync::Arc::new(loaded.config))
                .expect_err("the settings should be refused")
                .to_string()
        }
        Err(errors) => format!("{errors:?}"),
    }
}

/// Kafka accepts unsigned tokens with either of these configurations.
#[test]
fn oauthbearer_has_no_unsecured_mode() {
    let enabled = "sasl.enabled.mechanisms=OAUTHBEARER\n\
        sasl.oauthbearer.expected.audience=a\nsasl.oauthbearer.expected.issuer=i";
    let error = sasl_config_error(enabled);
    assert!(error.contains("signing keys"), "{error}");

    let error = sasl_config_error(&format!(
        "{enabled}\nlistener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class=\
         org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"
    ));
    assert!(error.contains("cannot load Java classes"), "{error}");
}

#[test]
fn error_about_a_malformed_jaas_config_omits_its_passwords() {
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    for malformed in [
        "user_a=\"hunter2\"".to_owned(),
        format!("{module} hunter2;"),
        format!("{module} required hunter2;"),
        format!("{module} required user_a=\"hunter2;"),
        format!("{module} required user_a=\"hunter2\""),
    ] {
        let error = sasl_config_error(&format!(
            "sasl.enabled.mechanisms=PLAIN\nlistener.name.sasl_plaintext.plain.sasl.jaas.config={malformed}"
        ));
        assert!(error.contains("sasl.jaas.config"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}
