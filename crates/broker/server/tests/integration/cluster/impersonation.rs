//! Impersonation: who may use it, and that ACLs, quotas and the audit log then treat the connection as the user's.

use super::authentication::{SASL_PLAINTEXT_CONFIGS, client_options, client_security};
use super::nodes::{Cluster, wait_until};
use client::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use client::{Admin, Client};
use network::Channel;
use protocol::custom_tagged_fields::IDENTITY_TAG;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::delete_groups_request::DeleteGroupsRequest;
use protocol::messages::metadata_request::MetadataRequest;
use protocol::wire::UnknownTags;
use std::collections::BTreeMap;
use test_util::TempDir;
use types::ErrorCode;

/// Connects to broker 2, which forwards changes to the controller on node 1.
async fn connect_as(cluster: &Cluster, user: &str) -> Channel {
    let security = client_security("SASL_PLAINTEXT", "PLAIN", user, &format!("{user}-secret"));
    let servers = cluster.bootstrap_servers();
    let address = servers
        .split(',')
        .nth(1)
        .expect("the cluster should have two brokers");

    Channel::connect(address, client_options(security).channel)
        .await
        .expect("the user should authenticate")
}

pub(super) async fn impersonate(channel: &Channel, user: &str) -> i16 {
    let request = ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        unknown_tags: UnknownTags::single(
            IDENTITY_TAG,
            format!("192.0.2.7 User:{user}").into_bytes(),
        ),
        ..ApiVersionsRequest::default()
    };

    let frame = channel
        .send(&request, 3)
        .await
        .expect("the broker should respond");
    frame
        .decode()
        .expect("the response should be valid")
        .error_code
}

async fn create_topics(channel: &Channel, names: impl Iterator<Item = String>) -> Vec<i16> {
    let topics = names.map(|name| CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    });
    let request = CreateTopicsRequest {
        topics: topics.collect(),
        ..CreateTopicsRequest::default()
    };

    let frame = channel
        .send(&request, 7)
        .await
        .expect("the broker should respond");
    let response = frame.decode().expect("the response should be valid");
    response
        .topics
        .iter()
        .map(|topic| topic.error_code)
        .collect()
}

/// Asks to delete groups whose names add up to more than a user's share of the audit log's buffer. Returns whether any
/// deletion was refused for that reason.
async fn is_flood_refused(channel: &Channel) -> bool {
    let padding = "x".repeat(30_000);
    let names = (0..600).map(|number| format!("bob-{number}-{padding}").into());
    let request = DeleteGroupsRequest {
        groups_names: names.collect(),
        ..DeleteGroupsRequest::default()
    };

    let frame = channel
        .send(&request, 2)
        .await
        .expect("the broker should respond");
    let response = frame.decode().expect("the response should be valid");

    let mut codes = response.results.iter().map(|result| result.error_code);
    codes.any(|code| code == ErrorCode::RequestTimedOut.code())
}

fn allow_all(user: &str, resource_type: ResourceType, pattern: PatternType, name: &str) -> Acl {
    let codes = [
        resource_type.code(),
        pattern.code(),
        Operation::All.code(),
        Permission::Allow.code(),
    ];
    Acl::from_codes(codes, name, user, "*").expect("the ACL should be valid")
}

#[tokio::test]
async fn only_a_node_impersonates_and_then_has_the_acls_quotas_and_audit_lines_of_the_user() {
    let dir = TempDir::new("impersonation");
    let audit_log = dir.join("audit.log");
    let extra = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:node;User:ANONYMOUS"),
        (
            "thalweg.audit.log",
            &*audit_log.display().to_string().leak(),
        ),
    ];
    let cluster = Cluster::start_with(
        "impersonation",
        2,
        1,
        &[SASL_PLAINTEXT_CONFIGS, &extra].concat(),
    );
    cluster.wait_ready().await;

    let await_audit_line = async |parts: &[&str]| {
        wait_until(&format!("the audit log has {parts:?}"), async || {
            let log = std::fs::read_to_string(&audit_log).unwrap();
            log.lines()
                .any(|line| parts.iter().all(|part| line.contains(part)))
        })
        .await;
    };

    let security = client_security("SASL_PLAINTEXT", "PLAIN", "node", "node-secret");
    let client = Client::connect(&cluster.bootstrap_servers(), client_options(security)).await;
    let admin = Admin::new(client.unwrap());
    let acls = [
        allow_all(
            "User:alice",
            ResourceType::Cluster,
            PatternType::Literal,
            "kafka-cluster",
        ),
        allow_all(
            "User:bob",
            ResourceType::Topic,
            PatternType::Prefixed,
            "bob-",
        ),
        allow_all(
            "User:bob",
            ResourceType::Group,
            PatternType::Prefixed,
            "bob-",
        ),
    ];
    admin.create_acls(&acls).await.unwrap();

    let bob = connect_as(&cluster, "node").await;
    assert_eq!(impersonate(&bob, "bob").await, 0);
    wait_until("broker 2 has the ACLs", async || {
        create_topics(&bob, ["bob-first".to_owned()].into_iter()).await == [0]
    })
    .await;
    await_audit_line(&[
        "User:node",
        "CLUSTER:impersonation/User:bob",
        r#""allowed":true"#,
    ])
    .await;

    // An administrator is not a node, and an impersonated node is not one either.
    let refused = ErrorCode::ClusterAuthorizationFailed.code();
    assert_eq!(
        impersonate(&connect_as(&cluster, "alice").await, "node").await,
        refused
    );
    await_audit_line(&[
        "User:alice",
        "CLUSTER:impersonation/User:node",
        r#""allowed":false"#,
    ])
    .await;
    let nested = connect_as(&cluster, "node").await;
    assert_eq!(impersonate(&nested, "node").await, 0);
    assert_eq!(impersonate(&nested, "bob").await, refused);

    let both = [
        r#""principal":"User:bob""#,
        r#""host":"192.0.2.7""#,
        r#""impersonator":"User:node""#,
    ];
    let denied = create_topics(&bob, ["foreign".to_owned()].into_iter()).await;
    assert_eq!(denied, [ErrorCode::TopicAuthorizationFailed.code()]);
    await_audit_line(&[&both[..], &["TOPIC:foreign"]].concat()).await;

    // The controller describes each change of a forwarded request, however many there are.
    let created = create_topics(&bob, (1..=22).map(|number| format!("bob-{number}"))).await;
    assert_eq!(created, [0; 22]);
    await_audit_line(&[&both[..], &["created topic bob-22 "]].concat()).await;

    // While the file is unwritable, a user's changes are refused, but not those of a node.
    while std::fs::create_dir(&audit_log).is_err() {
        std::fs::remove_file(&audit_log).unwrap();
    }
    assert!(is_flood_refused(&bob).await);
    assert!(!is_flood_refused(&connect_as(&cluster, "node").await).await);

    let entity = vec![("user".to_owned(), Some("bob".to_owned()))];
    let quota = BTreeMap::from([("request_percentage".to_owned(), Some(0.001))]);
    admin.alter_quotas(&entity, &quota).await.unwrap();
    wait_until("bob's quota throttles the connection", async || {
        let frame = bob.send(&MetadataRequest::default(), 9).await.unwrap();
        frame.decode().unwrap().throttle_time_ms > 0
    })
    .await;
}
