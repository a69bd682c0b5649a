//! Tests that a schema ID keeps its meaning.

use crate::data::SchemaRecordDecoder;
use crate::registry::test_registry::{TestRegistry, avro_record};
use crate::registry::{Guid, Record};
use serde_json::{Value as Json, json};

fn schema(field: &str) -> Json {
    json!({"schema": avro_record(&[field])})
}

/// Registers `common` with ID 1 and `user`, which references it, with ID 2, and soft-deletes both.
fn deleted_reference() -> TestRegistry {
    let mut registry = TestRegistry::default();
    registry.register("common", &schema("a"));

    let references = json!([{"name": "R", "subject": "common", "version": 1}]);
    let user = json!({"schema": r#"["null","R"]"#, "references": references});
    assert_eq!(registry.register("user", &user)["id"], 2);

    registry.call("DELETE /subjects/user");
    registry.call("DELETE /subjects/common");
    registry
}

fn is_readable(registry: &TestRegistry, id: i32) -> bool {
    let state = &registry.state;
    let version = state.schema_by_id(id, None);

    version.is_ok_and(|version| state.parse_version_schema(version).is_ok())
}

#[test]
fn permanently_deleted_id_is_not_assigned_again_after_compaction() {
    for context in ["", ":.team:"] {
        for deleted in ["clicks", "clicks/versions/1"] {
            let mut registry = TestRegistry::default();
            registry.register(&format!("{context}kept"), &schema("name"));
            registry.register(&format!("{context}clicks"), &schema("count"));
            registry.call(&format!("DELETE /subjects/{context}{deleted}"));
            registry.call(&format!(
                "DELETE /subjects/{context}{deleted}?permanent=true"
            ));

            registry.compact_and_restart();

            let new = registry.register(&format!("{context}salaries"), &schema("salary"));
            assert_eq!(new["id"], 3, "{context}{deleted}");
        }
    }
}

#[test]
fn id_that_an_import_replaced_is_not_assigned_again() {
    let mut registry = TestRegistry::default();
    registry.send("PUT /mode/s", &json!({"mode": "IMPORT"}));
    for (id, field) in [(9, "old"), (4, "new")] {
        let body = json!({"schema": avro_record(&[field]), "id": id, "version": 1});
        assert_eq!(registry.register("s", &body)["id"], id);
    }

    registry.compact_and_restart();

    assert_eq!(registry.register("other", &schema("other"))["id"], 10);
}

#[test]
fn id_that_an_earlier_release_deleted_is_stored_with_the_next_change() {
    let mut registry = TestRegistry::default();
    registry.register("s", &schema("old"));
    registry.append(vec![Record {
        key: r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#.to_owned(),
        value: None,
    }]);
    registry.send("PUT /config", &json!({"compatibility": "FULL"}));

    for method in ["PUT", "DELETE"] {
        let response = registry.call(&format!("{method} /config/__thalweg_highest_ids"));
        assert_eq!(response["error_code"], 42205);
    }
    registry.compact_and_restart();

    assert_eq!(registry.register("s", &schema("new"))["id"], 2);
}

#[test]
fn registering_a_deleted_schema_again_keeps_the_version_that_is_referenced() {
    let mut registry = deleted_reference();

    assert_eq!(registry.register("common", &schema("a"))["version"], 2);

    assert!(is_readable(&registry, 2));
}

#[test]
fn registering_a_deleted_schema_again_keeps_its_other_id() {
    let mut registry = TestRegistry::default();
    let metadata = json!({"properties": {"owner": "sales"}});
    registry.register(
        "s",
        &json!({"schema": avro_record(&["a"]), "metadata": metadata}),
    );
    registry.call("DELETE /subjects/s");

    assert_eq!(registry.register("s", &schema("a"))["id"], 2);

    assert!(is_readable(&registry, 1));
}

#[test]
fn import_neither_clears_nor_replaces_a_version_that_is_referenced() {
    let mut registry = deleted_reference();
    let import = json!({"mode": "IMPORT"});
    assert_eq!(
        registry.send("PUT /mode/common", &import)["error_code"],
        42206
    );

    registry.send("PUT /mode/common?force=true", &import);
    let other = json!({"schema": avro_record(&["b"]), "id": 7, "version": 1});
    assert_eq!(registry.register("common", &other)["error_code"], 42206);

    assert!(is_readable(&registry, 2));
}

#[test]
fn write_that_lost_a_race_in_redpanda_is_ignored() {
    let write = |seq: i64, version: i32, field: &str| Record {
        key: json!({"keytype": "SCHEMA", "subject": "s", "version": version, "seq": seq})
            .to_string(),
        value: Some(json!({"id": version, "schema": avro_record(&[field])}).to_string()),
    };
    let mut registry = TestRegistry::default();

    registry.append(vec![
        write(0, 1, "won"),
        write(0, 1, "lost"),
        write(2, 2, "lost"),
    ]);
    assert_eq!(
        registry.call("GET /schemas/ids/1")["schema"],
        avro_record(&["won"])
    );
    assert_eq!(
        registry.call("GET /schemas/ids/2")["schema"],
        avro_record(&["lost"])
    );

    let tombstone = Record {
        value: None,
        ..write(2, 2, "lost")
    };
    registry.append(vec![tombstone]);
    assert!(!is_readable(&registry, 2));
}

#[test]
fn guid_of_another_context_does_not_select_the_schema_with_its_id() {
    let mut registry = TestRegistry::default();
    registry.register("salaries", &schema("salary"));
    let clicks = registry.register(":.team:clicks", &schema("count"));
    let guid = clicks["guid"]
        .as_str()
        .and_then(Guid::parse)
        .expect("a GUID");
    let header = [&[1], guid.0.to_be_bytes().as_slice()].concat();

    let split =
        SchemaRecordDecoder::new(registry.state).split_schema_and_payload(&[0], Some(&header));

    let error = split.expect_err("ID 1 of the default context is another schema");
    assert!(error.0.contains("not in the default context"), "{error}");
}
