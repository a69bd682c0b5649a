//! Delegation tokens in a cluster. A token created on one node is valid on all, and grants only its owner's
//! permissions.

use super::authentication::{client_options, client_security, scram_login};
use super::nodes::{Cluster, wait_until};
use auth::{Credentials, Secret};
use authorizer::{Operation, ResourceType};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Client, PoolId};
use network::{Channel, ChannelOptions, ClientSecurity};
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::create_delegation_token_request::CreateDelegationTokenRequest;
use protocol::messages::create_delegation_token_response::CreateDelegationTokenResponse;
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::messages::describe_delegation_token_request::{
    DescribeDelegationTokenOwner, DescribeDelegationTokenRequest,
};
use protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::ErrorCode;

const NODE_AND_ALICE_JAAS_CONFIG: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"node\" \
                     password=\"node-secret\" user_node=\"node-secret\" user_alice=\"alice-secret\";";
const JAAS_CONFIG: &str = "PlainLoginModule required username=\"node\" password=\"node-secret\" \
                         user_node=\"node-secret\" user_alice=\"alice-secret\" user_bob=\"bob-secret\";";
const SASL_CONFIGS: &[(&str, &str)] = &[
    (
        "listener.security.protocol.map",
        "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    ),
    (
        "sasl.enabled.mechanisms",
        "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    ),
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ("sasl.jaas.config", NODE_AND_ALICE_JAAS_CONFIG),
    ("delegation.token.secret.key", "key"),
    ("connection.failed.authentication.delay.ms", "0"),
];

pub(super) async fn create_token(
    client: &Client,
    node: i32,
) -> CreateDelegationTokenResponse<'static> {
    let channel = client
        .channel(PoolId::SHARED, node)
        .await
        .expect("the connection should open");
    let request = CreateDelegationTokenRequest {
        owner_principal_name: None,
        ..CreateDelegationTokenRequest::default()
    };
    client
        .send(&channel, &request)
        .await
        .expect("the request should get a response")
        .decode()
        .expect("the response should decode")
        .into_owned()
}

pub(super) fn token_credentials(mechanism: &str, id: &str, secret: &str) -> Arc<ClientSecurity> {
    let value = |name: &str| {
        Some(match name {
            "security.protocol" => "SASL_PLAINTEXT".to_owned(),
            "sasl.mechanism" => mechanism.to_owned(),
            "sasl.jaas.config" => {
                format!(
                    "Module required username=\"{id}\" password=\"{secret}\" tokenauth=\"true\";"
                )
            }
            _ => return None,
        })
    };
    ClientSecurity::read(&value)
        .expect("the security configs should be valid")
        .expect("TLS or SASL should be enabled")
}

/// A token authenticates as its owner on every node until it expires. It cannot create other tokens, and is useless
/// without its secret.
/// Covers attack S36 of `docs/internals/attacks.md`.
#[tokio::test]
async fn delegation_token_authenticates_on_every_node_until_it_expires() {
    let cluster = Cluster::start_with("tokens", 3, 3, SASL_CONFIGS);
    cluster.wait_ready().await;
    let bootstrap = cluster.bootstrap_servers();
    let alice = client_options(client_security(
        "SASL_PLAINTEXT",
        "PLAIN",
        "alice",
        "alice-secret",
    ));
    let alice = Client::connect(&bootstrap, alice)
        .await
        .expect("alice should authenticate");
    // Create a token through each node. The two nodes that are not the active controller must forward the request with
    // alice's principal.
    let mut tokens = Vec::new();
    for node in 1..=3 {
        let token = create_token(&alice, node).await;
        assert_eq!((token.error_code, &*token.principal_name), (0, "alice"));
        tokens.push((
            token.token_id.to_string(),
            STANDARD.encode(&token.hmac),
            token.hmac.to_vec(),
        ));
    }
    let (id, secret, hmac) = &tokens[0];
    let mut client = None;
    for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let connect = async || {
            Client::connect(
                &bootstrap,
                client_options(token_credentials(mechanism, id, secret)),
            )
            .await
        };
        wait_until("the token is accepted", async || connect().await.is_ok()).await;
        client = connect().await.ok();
    }
    let client = client.expect("the token is accepted");
    for node in 1..=3 {
        wait_until("every node accepts the token", async || {
            client.channel(PoolId::SHARED, node).await.is_ok()
        })
        .await;
        assert_eq!(
            create_token(&client, node).await.error_code,
            ErrorCode::DelegationTokenRequestNotAllowed.code()
        );
    }
    for (id, secret) in [
        (&**id, "guess"),
        ("unknown", &**secret),
        (&*tokens[1].0, &**secret),
    ] {
        let bad_login = Client::connect(
            &bootstrap,
            client_options(token_credentials("SCRAM-SHA-256", id, secret)),
        )
        .await;
        assert!(bad_login.is_err(), "{id} with {secret}");
    }
    // The token is not valid as an ordinary user name and password.
    let as_user = client_options(client_security(
        "SASL_PLAINTEXT",
        "SCRAM-SHA-256",
        id,
        secret,
    ));
    assert!(Client::connect(&bootstrap, as_user).await.is_err());

    let channel = alice
        .channel(PoolId::SHARED, 2)
        .await
        .expect("the connection should open");
    let described = DescribeDelegationTokenRequest {
        owners: None,
        ..DescribeDelegationTokenRequest::default()
    };
    let seen = async || {
        let frame = alice
            .send(&channel, &described)
            .await
            .expect("the request should get a response");
        frame
            .decode()
            .expect("the response should decode")
            .tokens
            .len()
    };
    wait_until("the node lists all three tokens", async || {
        seen().await == 3
    })
    .await;
    let at_once = ExpireDelegationTokenRequest {
        hmac: hmac.into(),
        expiry_time_period_ms: -1,
        ..Default::default()
    };
    let frame = alice
        .send(&channel, &at_once)
        .await
        .expect("the request should get a response");
    assert_eq!(
        frame
            .decode()
            .expect("the response should decode")
            .error_code,
        0
    );
    wait_until("the node lists the two remaining tokens", async || {
        seen().await == 2
    })
    .await;
    wait_until("the expired token is rejected", async || {
        Client::connect(
            &bootstrap,
            client_options(token_credentials("SCRAM-SHA-256", id, secret)),
        )
        .await
        .is_err()
    })
    .await;
}

/// As in Kafka 4.4.0, a token-authenticated session expires with the token, even with `connections.max.reauth.ms=0`.
#[tokio::test]
async fn token_authenticated_session_expires_with_the_token() {
    let cluster = Cluster::start_with("token-ends", 1, 1, SASL_CONFIGS);
    cluster.wait_ready().await;
    let alice = client_options(client_security(
        "SASL_PLAINTEXT",
        "PLAIN",
        "alice",
        "alice-secret",
    ));
    let alice = Client::connect(&cluster.bootstrap_servers(), alice)
        .await
        .expect("alice should authenticate");
    let channel = alice
        .channel(PoolId::SHARED, 1)
        .await
        .expect("the connection should open");
    let short = CreateDelegationTokenRequest {
        max_lifetime_ms: 3_600_000,
        ..CreateDelegationTokenRequest::default()
    };
    let frame = alice
        .send(&channel, &short)
        .await
        .expect("the request should get a response");
    let token = frame
        .decode()
        .expect("the response should decode")
        .into_owned();
    let channel = Channel::connect(&cluster.bootstrap_servers(), ChannelOptions::default())
        .await
        .expect("the connection should open");
    let (user, password) = (
        token.token_id.to_string(),
        Secret::new(STANDARD.encode(&token.hmac)),
    );
    let lifetime_ms = scram_login(
        &channel,
        &Credentials::Password {
            user,
            password,
            is_token: true,
        },
    )
    .await;
    let lifetime_ms = lifetime_ms.expect("the token should be accepted");
    assert!(
        (3_000_000..=3_600_000).contains(&lifetime_ms),
        "{lifetime_ms}"
    );
}

/// Alice's ACLs on other users' tokens, as `(type, name, operation)`. A `!` before the operation means deny.
type TokenAcls<'a> = &'a [(ResourceType, &'a str, &'a str)];

async fn replace_token_acls(admin: &Client, acls: TokenAcls<'_>) {
    let channel = admin
        .channel(PoolId::SHARED, 1)
        .await
        .expect("the connection should open");
    let all = DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: None,
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
        ..DeleteAclsFilter::default()
    };
    let request = DeleteAclsRequest {
        filters: vec![all],
        ..DeleteAclsRequest::default()
    };
    let frame = admin
        .send(&channel, &request)
        .await
        .expect("the request should get a response");
    assert_eq!(
        frame
            .decode()
            .expect("the response should decode")
            .filter_results[0]
            .error_code,
        0
    );
    let creation = |(kind, name, operation): &(ResourceType, &str, &str)| {
        let denied = operation.strip_prefix('!');
        let required = denied.unwrap_or(operation);
        let operation = Operation::ALL
            .iter()
            .find(|one| one.name() == required)
            .expect("the operation name should be valid");
        AclCreation {
            resource_type: kind.code(),
            resource_name: (*name).to_owned().into(),
            resource_pattern_type: 3,
            principal: "User:alice".into(),
            host: "*".into(),
            operation: operation.code(),
            permission_type: if denied.is_some() { 2 } else { 3 },
            ..AclCreation::default()
        }
    };
    let request = CreateAclsRequest {
        creations: acls.iter().map(creation).collect(),
        ..CreateAclsRequest::default()
    };
    let frame = admin
        .send(&channel, &request)
        .await
        .expect("the request should get a response");
    assert!(
        frame
            .decode()
            .expect("the response should decode")
            .results
            .iter()
            .all(|result| result.error_code == 0)
    );
}

async fn create_token_for(client: &Client, owner: &'static str) -> (ErrorCode, String, Vec<u8>) {
    let channel = client
        .channel(PoolId::SHARED, 1)
        .await
        .expect("the connection should open");
    let request = CreateDelegationTokenRequest {
        owner_principal_type: Some("User".into()),
        owner_principal_name: Some(owner.into()),
        ..CreateDelegationTokenRequest::default()
    };
    let frame = client
        .send(&channel, &request)
        .await
        .expect("the request should get a response");
    let token = frame.decode().expect("the response should decode");
    let code = ErrorCode::from_code(token.error_code).expect("the error code should be known");
    (code, token.token_id.to_string(), token.hmac.to_vec())
}

/// Returns the distinct owners of the tokens that a client can describe.
async fn visible_token_owners(client: &Client, owner_filter: Option<&'static str>) -> String {
    let channel = client
        .channel(PoolId::SHARED, 1)
        .await
        .expect("the connection should open");
    let owner = |name: &'static str| DescribeDelegationTokenOwner {
        principal_type: "User".into(),
        principal_name: name.into(),
        ..DescribeDelegationTokenOwner::default()
    };
    let owners = owner_filter.map(|name| vec![owner(name)]);
    let request = DescribeDelegationTokenRequest {
        owners,
        ..DescribeDelegationTokenRequest::default()
    };
    let frame = client
        .send(&channel, &request)
        .await
        .expect("the request should get a response");
    let response = frame.decode().expect("the response should decode");
    assert_eq!(response.error_code, 0);
    let owners: BTreeSet<String> = response
        .tokens
        .iter()
        .map(|token| token.principal_name.to_string())
        .collect();
    owners.into_iter().collect::<Vec<_>>().join(",")
}

/// Checks that delegation token requests need the same ACLs as in Apache Kafka 4.4.0. Kafka's responses are recorded in
/// `tests/differential/authorization/kafka-4.4.0.tsv`. This test covers the token requests in that file. The
/// differential tests cover the other requests, which need no authentication.
///
/// Covers attack S38 of `docs/internals/attacks.md`.
#[tokio::test]
async fn token_create_and_describe_require_same_acls_as_kafka() {
    use ErrorCode::{DelegationTokenAuthorizationFailed as Denied, None as Allowed};
    use ResourceType::{DelegationToken as Token, User};
    let configs = [
        SASL_CONFIGS,
        &[
            (
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            ),
            ("super.users", "User:node;User:ANONYMOUS"),
            ("sasl.jaas.config", JAAS_CONFIG),
        ],
    ];
    let cluster = Cluster::start_with("token-rights", 1, 1, &configs.concat());
    cluster.wait_ready().await;
    let connect = async |user: &str| {
        let security = client_security("SASL_PLAINTEXT", "PLAIN", user, &format!("{user}-secret"));
        Client::connect(&cluster.bootstrap_servers(), client_options(security))
            .await
            .expect("the user should authenticate")
    };
    let (admin, alice, bob) = (
        connect("node").await,
        connect("alice").await,
        connect("bob").await,
    );
    for (acls, expected) in [
        (&[][..], Denied),
        (&[(User, "User:carol", "CREATE_TOKENS")], Allowed),
        (&[(User, "User:carol", "ALL")], Allowed),
        (&[(User, "User:bob", "CREATE_TOKENS")], Denied),
        (
            &[
                (User, "*", "CREATE_TOKENS"),
                (User, "User:carol", "!CREATE_TOKENS"),
            ],
            Denied,
        ),
        (&[(User, "*", "CREATE_TOKENS")], Allowed),
    ] {
        replace_token_acls(&admin, acls).await;
        assert_eq!(
            create_token_for(&alice, "carol").await.0,
            expected,
            "{acls:?}"
        );
        assert_eq!(create_token_for(&alice, "").await.0, Allowed);
    }
    assert_eq!(create_token_for(&admin, "").await.0, Allowed);
    let (_, id, hmac) = create_token_for(&bob, "").await;
    for (acls, all, bobs) in [
        (&[][..], "alice,carol", ""),
        (&[(Token, &*id, "DESCRIBE")], "alice,bob,carol", "bob"),
        (&[(Token, &*id, "ALL")], "alice,bob,carol", "bob"),
        (
            &[(User, "User:bob", "DESCRIBE_TOKENS")],
            "alice,bob,carol",
            "bob",
        ),
        (&[(User, "User:bob", "ALL")], "alice,bob,carol", "bob"),
        (&[(Token, "*", "DESCRIBE")], "alice,bob,carol,node", "bob"),
        (
            &[(Token, "*", "DESCRIBE"), (Token, &*id, "!DESCRIBE")],
            "alice,carol,node",
            "",
        ),
    ] {
        replace_token_acls(&admin, acls).await;
        assert_eq!(
            (
                &*visible_token_owners(&alice, None).await,
                &*visible_token_owners(&alice, Some("bob")).await
            ),
            (all, bobs),
            "{acls:?}"
        );
    }
    // Not even a super user can renew another user's token.
    let renew = RenewDelegationTokenRequest {
        hmac: hmac.into(),
        renew_period_ms: -1,
        ..Default::default()
    };
    for client in [&admin, &alice] {
        let channel = client
            .channel(PoolId::SHARED, 1)
            .await
            .expect("the connection should open");
        let frame = client
            .send(&channel, &renew)
            .await
            .expect("the request should get a response");
        let code = frame
            .decode()
            .expect("the response should decode")
            .error_code;
        assert_eq!(code, ErrorCode::DelegationTokenOwnerMismatch.code());
    }
}

/// Token size must be limited, because any user can create tokens and every node keeps them in memory.
#[tokio::test]
async fn the_size_of_a_token_is_limited() {
    let cluster = Cluster::start_with("token-size", 1, 1, SASL_CONFIGS);
    let alice = client_options(client_security(
        "SASL_PLAINTEXT",
        "PLAIN",
        "alice",
        "alice-secret",
    ));
    let admin = client::Admin::new(
        Client::connect(&cluster.bootstrap_servers(), alice)
            .await
            .expect("alice should authenticate"),
    );
    let renewers = |count: usize| {
        (0..count)
            .map(|number| format!("renewer-{number}"))
            .collect::<Vec<_>>()
    };
    admin
        .create_token(None, &renewers(20), None)
        .await
        .expect("a token with 20 renewers should be created");
    let rejected = admin
        .create_token(None, &renewers(10_000), None)
        .await
        .expect_err("a token with too many renewers should be rejected");
    assert_eq!(rejected.code(), Some(ErrorCode::PolicyViolation));
}
