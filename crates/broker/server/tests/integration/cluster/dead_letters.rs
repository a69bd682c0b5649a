//! Dead-letter topics of share groups (KIP-1191) on a secured node.

use super::authentication::{SASL_SSL_CONFIGS, client_options, client_security};
use super::nodes::{Cluster, QuorumLayout, SINGLE_NODE_CONFIGS, wait_until};
use super::share_groups::{new_share_consumer, set_offset_reset_earliest};
use crate::cluster::{WAIT_TIMEOUT, consume_values, create, produce, set_config};
use authorizer::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use client::{
    AcknowledgeType, Admin, Client, ConfigResource, Consumer, ConsumerOptions, Isolation, Producer,
    ProducerOptions, ProducerRecord, Start,
};
use record::Header;
use std::ops::ControlFlow;
use test_util::TempDir;
use types::ErrorCode;

const TOPIC_NAME: &str = "errors.deadletterqueue.topic.name";
const COPY_RECORD_CONFIG: &str = "errors.deadletterqueue.copy.record.enable";

async fn connect_as(cluster: &Cluster, user: &str) -> Client {
    let options = client_options(client_security(
        "SASL_SSL",
        "PLAIN",
        user,
        &format!("{user}-secret"),
    ));
    Client::connect(&cluster.bootstrap_servers(), options)
        .await
        .expect("the user should authenticate")
}

/// Starts a single node with TLS and SASL that has the topics `t` and `dlq.t`.
async fn start_secured_node(
    name: &str,
    configs: &[(&'static str, &'static str)],
) -> (Cluster, Client) {
    let protocols = [("listener.security.protocol.map", "PLAINTEXT:SASL_SSL")];
    let cluster = Cluster::start_with_quorum(
        name,
        1,
        QuorumLayout::Standalone,
        &[
            &SASL_SSL_CONFIGS[2..],
            &protocols,
            &SINGLE_NODE_CONFIGS,
            configs,
        ]
        .concat(),
    );
    let admin = connect_as(&cluster, "node").await;
    create(&admin, "t", &[])
        .await
        .expect("the topic should be created");
    create(
        &admin,
        "dlq.t",
        &[("errors.deadletterqueue.group.enable", "true")],
    )
    .await
    .expect("the topic should be created");
    set_offset_reset_earliest(&admin, "workers").await;
    (cluster, admin)
}

/// Produces one record and rejects it as a member of the group.
async fn produce_and_reject(client: &Client, value: u32) {
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, "t", value..value + 1).await;
    reject_next(client).await;
}

/// Rejects the next records as a member of the group.
async fn reject_next(client: &Client) {
    let mut member = new_share_consumer(client, "workers");
    let records = loop {
        let polled = tokio::time::timeout(WAIT_TIMEOUT, member.poll())
            .await
            .expect("the poll should not time out")
            .expect("the poll should succeed");
        if let Some(records) = polled.into_iter().next() {
            break records;
        }
    };
    member.acknowledge(&records, AcknowledgeType::Rejected);
    member
        .commit()
        .await
        .expect("the rejection should be committed");
    member
        .leave()
        .await
        .expect("the member should leave the group");
}

fn allow_alice_acl(operation: Operation, resource_type: ResourceType, name: &str) -> Acl {
    let (principal, host, permission) = ("User:alice".into(), "*".into(), Permission::Allow);
    Acl {
        resource_type,
        name: name.into(),
        pattern: PatternType::Literal,
        principal,
        host,
        operation,
        permission,
    }
}

/// Regression test: a node with a TLS listener sent dead-letter records to itself in plaintext. The node must be able
/// to write these records without having SASL credentials of its own.
#[tokio::test]
async fn single_node_with_tls_writes_dead_letter_records() {
    let (_cluster, admin) = start_secured_node(
        "dlq-tls",
        &[("sasl.mechanism.inter.broker.protocol", "GSSAPI")],
    )
    .await;
    let group = ConfigResource::Group("workers".to_owned());
    set_config(&admin, &group, TOPIC_NAME, Some("dlq.t"))
        .await
        .expect("the config should be set");
    set_config(&admin, &group, COPY_RECORD_CONFIG, Some("true"))
        .await
        .expect("the config should be set");
    produce_and_reject(&admin, 7).await;
    assert_eq!(consume_values(&admin, "dlq.t", 1).await, [7]);
}

/// Starts a node whose group copies its dead letters to `dlq.t`.
async fn start_copying_node(
    name: &str,
    configs: &[(&'static str, &'static str)],
) -> (Cluster, Client) {
    let (cluster, client) = start_secured_node(name, configs).await;
    let group = ConfigResource::Group("workers".to_owned());
    set_config(&client, &group, TOPIC_NAME, Some("dlq.t"))
        .await
        .expect("the config should be set");
    set_config(&client, &group, COPY_RECORD_CONFIG, Some("true"))
        .await
        .expect("the config should be set");
    (cluster, client)
}

/// Produces and rejects a record with `headers`. Returns the headers of its dead letter as `key=value`.
async fn dead_letter_headers(client: &Client, headers: &[Header<'_>]) -> Vec<String> {
    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    let record = ProducerRecord {
        headers,
        ..ProducerRecord::default()
    };
    producer
        .send("t", &record)
        .await
        .expect("the record should be buffered")
        .wait()
        .await
        .expect("the record should be acknowledged");
    reject_next(client).await;

    let mut consumer = Consumer::new(client.clone(), ConsumerOptions::default());
    consumer
        .assign("dlq.t", 0, Start::Earliest)
        .await
        .expect("the partition should exist");
    let read = async {
        loop {
            if let Some(records) = consumer
                .poll()
                .await
                .expect("the poll should succeed")
                .into_iter()
                .next()
            {
                return records;
            }
        }
    };
    let records = tokio::time::timeout(WAIT_TIMEOUT, read)
        .await
        .expect("the dead letter should arrive");

    let mut found = Vec::new();
    let mut visit = |record: &record::RecordView<'_>| {
        for (key, value) in record.headers() {
            let value = value.map_or("null".into(), String::from_utf8_lossy);
            found.push(format!("{key}={value}"));
        }
        ControlFlow::Continue(())
    };
    records
        .for_each(&mut visit)
        .expect("the records should decode");
    found
}

#[tokio::test]
async fn dead_letter_keeps_the_headers_of_its_record() {
    let (_cluster, client) = start_copying_node("dlq-headers", &[]).await;
    let headers = [
        ("trace", Some("1")),
        ("__dlq.errors.topic", Some("earlier")),
        ("trace", None),
    ];
    let headers = headers.map(|(key, value)| Header {
        key,
        value: value.map(str::as_bytes),
    });

    let found = dead_letter_headers(&client, &headers).await;
    assert_eq!(
        found[..3],
        ["trace=1", "trace=null", "__dlq.errors.topic=t"]
    );
    assert_eq!(found.len(), 8, "{found:?}");
}

#[tokio::test]
async fn dead_letter_that_is_too_large_still_names_its_source() {
    let (_cluster, client) = start_copying_node("dlq-large", &[]).await;
    let topic = ConfigResource::Topic("dlq.t".to_owned());
    set_config(&client, &topic, "max.message.bytes", Some("1000"))
        .await
        .unwrap();
    let large = Header {
        key: "large",
        value: Some(&[0; 2_000]),
    };

    let found = dead_letter_headers(&client, &[large]).await;
    assert_eq!(
        found[..3],
        [
            "__dlq.errors.topic=t",
            "__dlq.errors.partition=0",
            "__dlq.errors.offset=0"
        ]
    );
}

#[tokio::test]
async fn dead_letter_waits_until_its_topic_is_corrected() {
    let metrics = [("thalweg.metrics.listen", "127.0.0.1:0")];
    let mistakes = [
        ("errors.deadletterqueue.group.enable", "false", "true"),
        ("max.message.bytes", "100", "1000"),
    ];

    for (name, wrong, right) in mistakes {
        let (cluster, client) = start_copying_node(&format!("dlq-{wrong}"), &metrics).await;
        let topic = ConfigResource::Topic("dlq.t".to_owned());
        set_config(&client, &topic, name, Some(wrong))
            .await
            .expect("the config should be set");

        produce_and_reject(&client, 7).await;
        wait_until("a write has failed", async || {
            let metrics = cluster.scrape_all_metrics().await;
            let series = "thalweg_share_dead_letters_total{outcome=\"failed\"} ";
            let count = metrics.lines().find_map(|line| line.strip_prefix(series));
            count.is_some_and(|count| count != "0")
        })
        .await;

        set_config(&client, &topic, name, Some(right))
            .await
            .expect("the config should be set");
        assert_eq!(consume_values(&client, "dlq.t", 1).await, [7], "{name}");
    }
}

#[tokio::test]
async fn dead_letter_writes_use_the_acls_of_the_user_who_set_the_dead_letter_topic() {
    let audit = TempDir::new("dlq-audit");
    let audit_log = audit.join("audit.log");
    let configs = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:node"),
        (
            "thalweg.audit.log",
            &*audit_log.display().to_string().leak(),
        ),
    ];
    let (cluster, root) = start_secured_node("dlq-acls", &configs).await;
    let (admin, alice) = (
        Admin::new(root.clone()),
        connect_as(&cluster, "alice").await,
    );
    let grant = async |acl: Acl| {
        admin
            .create_acls(&[acl])
            .await
            .expect("the ACL should be created")
    };
    let was_denied = async |operation: &str, topic: &str| {
        let log = std::fs::read_to_string(&audit_log).unwrap_or_default();
        let parts = [
            "User:alice",
            "DeadLetterQueue",
            "\"allowed\":false",
            operation,
            topic,
        ];
        log.lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    };
    let group = ConfigResource::Group("workers".to_owned());
    grant(allow_alice_acl(
        Operation::AlterConfigs,
        ResourceType::Group,
        "workers",
    ))
    .await;
    let denied = set_config(&alice, &group, TOPIC_NAME, Some("dlq.t"))
        .await
        .expect_err("the change should be denied without WRITE");
    assert_eq!(denied.code(), Some(ErrorCode::TopicAuthorizationFailed));

    grant(allow_alice_acl(
        Operation::Write,
        ResourceType::Topic,
        "dlq.t",
    ))
    .await;
    set_config(&alice, &group, TOPIC_NAME, Some("dlq.t"))
        .await
        .expect("the config should be set");
    set_config(&alice, &group, COPY_RECORD_CONFIG, Some("true"))
        .await
        .expect("the config should be set");
    produce_and_reject(&root, 1).await;
    wait_until("the dead-letter copy is denied without READ", async || {
        was_denied("READ", "TOPIC:t").await
    })
    .await;

    grant(allow_alice_acl(Operation::Read, ResourceType::Topic, "t")).await;
    produce_and_reject(&root, 2).await;
    let mut values = consume_values(&root, "dlq.t", 2).await;
    values.sort_unstable();
    assert_eq!(values, [1, 2], "the denied record should have waited");

    admin
        .delete_acls(&AclFilter::MATCH_ALL)
        .await
        .expect("the ACLs should be deleted");
    produce_and_reject(&root, 3).await;
    wait_until("the write is denied after the revocation", async || {
        was_denied("WRITE", "TOPIC:dlq.t").await
    })
    .await;
    assert_eq!(
        root.offset_range("dlq.t", 0, Isolation::ReadUncommitted)
            .await
            .expect("the offsets should be listed"),
        (0, 2)
    );
}
