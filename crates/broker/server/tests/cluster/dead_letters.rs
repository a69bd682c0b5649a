//! Dead-letter topics of share groups (KIP-1191) on a secured node.

use super::login::{SECURED, options, security};
use super::nodes::{Cluster, Quorum, SINGLE_NODE, until};
use super::shares::{from_the_start, member};
use crate::{PATIENCE, consume, create, produce, set_config};
use authorizer::{Acl, Filter, Operation, Pattern, Permission, ResourceType};
use client::{Admin, Client, ConfigResource, Fate, Isolation, Producer, ProducerOptions};
use test_util::Scratch;
use types::ErrorCode;

const TOPIC_NAME: &str = "errors.deadletterqueue.topic.name";
const COPY: &str = "errors.deadletterqueue.copy.record.enable";

async fn log_in(cluster: &Cluster, user: &str) -> Client {
    let options = options(security("SASL_SSL", "PLAIN", user, &format!("{user}-secret")));
    Client::connect(&cluster.bootstrap(), options).await.expect("the user logs in")
}

/// Starts a single node with TLS and SASL that has the topics `t` and `dlq.t`.
async fn start(name: &str, configs: &[(&'static str, &'static str)]) -> (Cluster, Client) {
    let protocols = [("listener.security.protocol.map", "PLAINTEXT:SASL_SSL")];
    let cluster =
        Cluster::of(name, 1, Quorum::Standalone, &[&SECURED[2..], &protocols, &SINGLE_NODE, configs].concat());
    let admin = log_in(&cluster, "node").await;
    create(&admin, "t", &[]).await.expect("the topic is created");
    create(&admin, "dlq.t", &[("errors.deadletterqueue.group.enable", "true")]).await.expect("the topic is created");
    from_the_start(&admin, "workers").await;
    (cluster, admin)
}

/// Produces one record and rejects it as a member of the group.
async fn reject(client: &Client, value: u32) {
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await.expect("a producer");
    produce(&producer, "t", value..value + 1).await;
    let mut member = member(client, "workers");
    let records = loop {
        let polled = tokio::time::timeout(PATIENCE, member.poll()).await.expect("in time").expect("it can be read");
        if let Some(records) = polled.into_iter().next() {
            break records;
        }
    };
    member.acknowledge(&records, Fate::Rejected);
    member.commit().await.expect("the rejection is written");
    member.leave().await.expect("it leaves");
}

fn allow(operation: Operation, kind: ResourceType, name: &str) -> Acl {
    let (principal, host, permission) = ("User:alice".into(), "*".into(), Permission::Allow);
    Acl { kind, name: name.into(), pattern: Pattern::Literal, principal, host, operation, permission }
}

/// The node used to send the records to itself in plaintext. It needs no credentials of its own for this.
#[tokio::test]
async fn single_node_with_tls_writes_dead_letter_records() {
    let (_cluster, admin) = start("dlq-tls", &[("sasl.mechanism.inter.broker.protocol", "GSSAPI")]).await;
    let group = ConfigResource::Group("workers".to_owned());
    set_config(&admin, &group, TOPIC_NAME, Some("dlq.t")).await.expect("the config is set");
    set_config(&admin, &group, COPY, Some("true")).await.expect("the config is set");
    reject(&admin, 7).await;
    assert_eq!(consume(&admin, "dlq.t", 1).await, [7]);
}

#[tokio::test]
async fn dead_letters_use_permissions_of_the_configuring_user() {
    let audit = Scratch::new("dlq-audit");
    let audit_log = audit.join("audit.log");
    let configs = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:node"),
        ("thalweg.audit.log", &*audit_log.display().to_string().leak()),
    ];
    let (cluster, root) = start("dlq-acls", &configs).await;
    let (admin, alice) = (Admin::new(root.clone()), log_in(&cluster, "alice").await);
    let grant = async |acl: Acl| admin.create_acls(&[acl]).await.expect("the ACL is created");
    let was_denied = async |operation: &str, topic: &str| {
        let log = std::fs::read_to_string(&audit_log).unwrap_or_default();
        let parts = ["User:alice", "DeadLetterQueue", "\"allowed\":false", operation, topic];
        log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
    };
    let group = ConfigResource::Group("workers".to_owned());
    grant(allow(Operation::AlterConfigs, ResourceType::Group, "workers")).await;
    let denied = set_config(&alice, &group, TOPIC_NAME, Some("dlq.t")).await.expect_err("WRITE is missing");
    assert_eq!(denied.code(), Some(ErrorCode::TopicAuthorizationFailed));

    grant(allow(Operation::Write, ResourceType::Topic, "dlq.t")).await;
    set_config(&alice, &group, TOPIC_NAME, Some("dlq.t")).await.expect("the config is set");
    set_config(&alice, &group, COPY, Some("true")).await.expect("the config is set");
    reject(&root, 1).await;
    until("the copy is denied without READ", async || was_denied("READ", "TOPIC:t").await).await;

    grant(allow(Operation::Read, ResourceType::Topic, "t")).await;
    reject(&root, 2).await;
    assert_eq!(consume(&root, "dlq.t", 1).await, [2]);

    admin.delete_acls(&Filter::EVERYTHING).await.expect("the ACLs are deleted");
    reject(&root, 3).await;
    until("the write is denied after the revocation", async || was_denied("WRITE", "TOPIC:dlq.t").await).await;
    assert_eq!(root.offset_range("dlq.t", 0, Isolation::ReadUncommitted).await.expect("the offsets"), (0, 1));
}
