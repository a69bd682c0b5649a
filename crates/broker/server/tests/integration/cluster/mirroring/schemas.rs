//! The schema registries of a mirror's two clusters.

use super::Site;
use super::verification::differences;
use crate::cluster::nodes::wait_until;
use client::MirrorChange;
use protocol::mirror::CutoverKind;
use schema_formats::registry::{NewSchema, RegistryChange};
use schema_registry::{SchemaSnapshot, SchemaStore, load_schemas};
use serde_json::json;
use std::collections::BTreeMap;

impl Site {
    /// Registers a record with one optional field, and returns its ID.
    async fn register(&self, subject: &str, field: &str) -> i32 {
        let fields = json!([{"name": field, "type": "int", "default": 0}]);
        let registration = RegistryChange::Register {
            subject: subject.to_owned(),
            schema: NewSchema {
                text: json!({"type": "record", "name": "R", "fields": fields}).to_string(),
                ..NewSchema::default()
            },
            normalize: false,
        };

        let store = SchemaStore::open(self.client.clone());
        let response = store.apply_change(registration).await;
        let id = response.expect("the schema should be registered")["id"].as_i64();
        id.expect("the response should have an ID") as i32
    }

    async fn live_ids(&self, subject: &str) -> Vec<i32> {
        let state = load_schemas(&self.client).await;
        let state = state.expect("the schemas should be readable");

        state
            .live_versions(subject)
            .map(|version| version.id)
            .collect()
    }

    async fn wait_for_ids(&self, subject: &str, ids: &[i32]) {
        let description = format!("{subject} has the IDs {ids:?}");

        wait_until(&description, async || self.live_ids(subject).await == ids).await;
    }
}

#[tokio::test]
async fn both_registries_assign_ids_during_a_cutover_by_topic_and_its_failback() {
    let source = Site::source("mirror-schemas", 1, &[]).await;
    let destination = Site::destination("mirror-schemas", 1, &[]).await;
    for topic in ["moves", "stays"] {
        source.create_with(topic, 0..1).await;
        source.register(&format!("{topic}-value"), topic).await;
    }
    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("moves", 1).await;
    destination.wait_for_ids("stays-value", &[2]).await;

    let selection = ["moves".to_owned()].into();
    destination
        .change(MirrorChange::CutoverTopics(
            CutoverKind::Promotion,
            selection,
        ))
        .await;
    wait_until("the registry is writable", async || {
        let owners = destination
            .admin
            .describe_topic_config(&["_schemas", "moves"], "thalweg.mirror.name");
        owners.await.unwrap().is_empty()
    })
    .await;

    let mut snapshot = SchemaSnapshot::default();
    snapshot.refresh(&destination.client).await.unwrap();
    assert!(snapshot.state.id_range().is_some() && !snapshot.has_foreign_writer);

    let here = destination.register("moves-value", "here").await;
    assert!(here > 100_000_000, "{here}");
    assert_eq!(source.register("stays-value", "there").await, 3);
    destination.wait_for_ids("stays-value", &[2, 3]).await;
    assert_eq!(destination.register("other", "next").await, here + 1);

    // The old cluster takes one topic back, and must not lose or reuse the IDs of the other.
    let settings = [("failback", "true"), ("topics.include", "moves,_schemas")];
    let mut all_settings =
        BTreeMap::from(settings.map(|(name, value)| (name.into(), value.into())));
    all_settings.insert(
        "bootstrap.servers".into(),
        destination.cluster.bootstrap_servers(),
    );
    let preview = source
        .admin
        .preview_mirror("m", &all_settings)
        .await
        .unwrap();
    let taken_over = Vec::from_iter(preview.partitions.iter().map(|one| &*one.topic));
    assert_eq!(taken_over, ["moves"]);

    source.mirror_from(&destination, &settings).await;
    source.wait_for_ids("moves-value", &[1, here]).await;
    let there = source.register("stays-value", "later").await;
    assert!(!(here..here + 1_000).contains(&there), "{there}");

    destination.cut_over(CutoverKind::Promotion).await;
    assert_eq!(destination.live_ids("stays-value").await, [2, 3, there]);
    assert_eq!(destination.register("other", "last").await, here + 2);
}

/// Regression test: the destination decoded mirrored records with its own schema of the same ID, without a warning.
#[tokio::test]
async fn topic_with_a_conflicting_schema_id_is_copied_only_if_the_operator_accepts_that() {
    let source = Site::source("mirror-schema-conflict", 1, &[]).await;
    let destination = Site::destination("mirror-schema-conflict", 1, &[]).await;
    source.create_with("t", 0..1).await;
    source.create_with("plain", 0..1).await;
    assert_eq!(source.register("t-value", "price").await, 1);
    assert_eq!(destination.register("people-value", "age").await, 1);

    destination
        .mirror_from(&source, &[("topics.include", "t,plain")])
        .await;
    destination.wait_for_offset("plain", 1).await;
    destination
        .wait_for_problem("schema ID 1 of subject t-value")
        .await;
    assert_eq!(
        differences(&destination.verify().await),
        ["topics:t", "schemas:t-value"]
    );

    destination
        .set("differences.accepted", "schemas:t-value")
        .await;
    destination.wait_for_offset("t", 1).await;
    let promoted = destination.cut_over(CutoverKind::Promotion).await;
    assert!(
        promoted
            .notes
            .iter()
            .any(|note| note.contains("wrong fields")),
        "{promoted:?}"
    );
    assert_eq!(destination.live_ids("people-value").await, [1]);
}
