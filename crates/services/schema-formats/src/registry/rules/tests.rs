use crate::avro::JsonForm;
use crate::registry::test_registry::{TestRegistry, avro_record};
use crate::registry::{Record, RuleSet, SubjectOwner};
use serde_json::{Value as Json, json};

fn encryption() -> Json {
    let rule = json!({"name": "encrypt-pii", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT",
        "tags": ["PII"], "params": {"encrypt.kek.name": "kek"}});

    json!({"domainRules": [rule]})
}

fn tags() -> Json {
    json!({"tags": {"R.ssn": ["PII"]}})
}

/// Returns a registry whose subject `s` has one version, with ID 1, that encrypts a field.
fn encrypting_registry() -> TestRegistry {
    let mut registry = TestRegistry::default();
    let body =
        json!({"schema": avro_record(&["ssn"]), "metadata": tags(), "ruleSet": encryption()});

    assert_eq!(registry.register("s", &body)["ruleSet"], encryption());
    registry
}

#[test]
fn rules_are_returned_by_every_lookup() {
    let mut registry = encrypting_registry();
    let plain = json!({"schema": avro_record(&["ssn"]), "metadata": tags()});
    assert_eq!(registry.register("plain", &plain)["id"], 2);

    assert_eq!(registry.register("s", &plain)["id"], 1);
    assert_eq!(
        registry.send("POST /subjects/s", &plain)["ruleSet"],
        encryption()
    );
    assert_eq!(
        registry.call("GET /subjects/s/versions/latest")["ruleSet"],
        encryption()
    );

    let listed = registry.call("GET /schemas?ruleType=ENCRYPT");
    assert_eq!(listed.as_array().map(Vec::len), Some(1));
    assert_eq!(listed[0]["ruleSet"], encryption());

    registry.call("DELETE /subjects/s/versions/1");
    registry.compact_and_restart();
    assert_eq!(registry.call("GET /schemas/ids/1")["ruleSet"], encryption());
}

#[test]
fn spelling_out_defaults_adds_no_version() {
    let mut registry = encrypting_registry();
    let mut rules = encryption();
    rules["migrationRules"] = json!([]);
    rules["domainRules"][0]["disabled"] = json!(false);
    rules["domainRules"][0]["doc"] = Json::Null;

    let body = json!({"schema": avro_record(&["ssn"]), "ruleSet": rules});

    assert_eq!(registry.register("s", &body)["version"], 1);
}

#[test]
fn new_version_keeps_rules_and_tags_until_they_are_removed() {
    let mut registry = encrypting_registry();
    let metadata = json!({"properties": {"major": "2"}});
    let body = json!({"schema": avro_record(&["ssn", "name"]), "metadata": metadata});

    for _ in 0..2 {
        let second = registry.register("s", &body);
        assert_eq!(second["version"], 2);
        assert_eq!(second["ruleSet"], encryption());
        assert_eq!(second["metadata"]["tags"], tags()["tags"]);
    }

    let tag = json!({"schemaEntity": {"entityPath": "R.name"}, "tags": ["PII"]});
    let third = registry.send(
        "POST /subjects/s/versions/2/tags",
        &json!({"tagsToAdd": [tag]}),
    );
    assert_eq!(third["ruleSet"], encryption());

    let fourth = registry.register("s", &json!({"ruleSet": {}}));
    assert_eq!(fourth["version"], 4);
    assert_eq!(fourth["ruleSet"], Json::Null);
}

#[test]
fn request_without_text_adds_rules_or_metadata_to_the_latest_schema() {
    let mut registry = TestRegistry::default();
    registry.register("s", &json!({"schema": avro_record(&["ssn"])}));

    assert_eq!(
        registry.register("s", &json!({"metadata": tags()}))["version"],
        2
    );

    for _ in 0..2 {
        let third = registry.register("s", &json!({"ruleSet": encryption()}));
        assert_eq!(third["version"], 3);
        assert_eq!(third["schema"], avro_record(&["ssn"]));
        assert_eq!(third["metadata"], tags());
        assert_eq!(third["ruleSet"], encryption());
    }
}

#[test]
fn configured_rules_surround_those_of_the_request() {
    let rules = |names: &[&str], expr: &str| {
        let rules: Json = names
            .iter()
            .map(|name| json!({"name": name, "expr": expr}))
            .collect();
        json!({"domainRules": rules})
    };
    let mut registry = TestRegistry::default();
    registry.send(
        "PUT /config",
        &json!({"defaultRuleSet": rules(&["a", "b"], "default")}),
    );
    registry.send(
        "PUT /config/s",
        &json!({"overrideRuleSet": rules(&["c"], "override")}),
    );

    let schema = avro_record(&["ssn"]);
    let version = registry.register(
        "s",
        &json!({"schema": schema, "ruleSet": rules(&["b", "c"], "own")}),
    );

    let expected = json!([{"name": "a", "expr": "default"}, {"name": "b", "expr": "own"},
        {"name": "c", "expr": "override"}]);
    assert_eq!(version["ruleSet"]["domainRules"], expected);
    assert_eq!(
        registry.register("s", &json!({"schema": schema}))["version"],
        1
    );
}

#[test]
fn what_cannot_be_stored_is_rejected() {
    for (field, value, code) in [
        ("ruleSet", json!("ENCRYPT"), 42210),
        ("ruleSet", json!({"domainRules": {"name": "a"}}), 42210),
        ("ruleSet", json!({"domainRules": [{"type": "CEL"}]}), 42210),
        (
            "ruleSet",
            json!({"domainRules": [{"name": "a"}, {"name": "a"}]}),
            42210,
        ),
        ("metadata", json!(["PII"]), 400),
        ("schemaTagsToAdd", json!([{"tags": ["PII"]}]), 42201),
    ] {
        let body = json!({"schema": avro_record(&[]), field: value});

        assert_eq!(
            TestRegistry::default().register("s", &body)["error_code"],
            code,
            "{body}"
        );
    }
}

#[test]
fn record_of_an_earlier_release_does_not_remove_the_rules_of_its_id() {
    let mut registry = encrypting_registry();
    let without_rules = |subject: &str| Record {
        key: json!({"keytype": "SCHEMA", "subject": subject, "version": 1}).to_string(),
        value: Some(
            json!({"id": 1, "schema": avro_record(&["ssn"]), "metadata": tags()}).to_string(),
        ),
    };

    registry.append(vec![without_rules("s"), without_rules("t")]);

    assert_eq!(
        registry.call("GET /subjects/s/versions/1")["ruleSet"],
        encryption()
    );
    assert_eq!(
        registry.call("GET /subjects/t/versions/1")["ruleSet"],
        encryption()
    );
}

#[test]
fn mirror_imports_rules() {
    let source = encrypting_registry();
    let mut copy = TestRegistry::default();

    copy.append(
        copy.state
            .plan_merge(&source.state, &|_| SubjectOwner::Source, 0),
    );

    assert_eq!(copy.call("GET /schemas/ids/1")["ruleSet"], encryption());
}

#[test]
fn only_enabled_rules_that_run_on_write_stop_a_writer() {
    for (rules, stops_writer) in [
        (json!({"domainRules": [{"name": "r"}]}), true),
        (
            json!({"domainRules": [{"name": "r", "mode": "WRITE"}]}),
            true,
        ),
        (
            json!({"encodingRules": [{"name": "r", "mode": "WRITEREAD"}]}),
            true,
        ),
        (
            json!({"domainRules": [{"name": "r", "mode": "READ"}]}),
            false,
        ),
        (
            json!({"domainRules": [{"name": "r", "disabled": true}]}),
            false,
        ),
        (
            json!({"migrationRules": [{"name": "r", "mode": "UPGRADE"}]}),
            false,
        ),
    ] {
        let write_rule = RuleSet::from_json(&rules).and_then(|rules| rules.write_rule());

        assert_eq!(write_rule.is_some(), stops_writer, "{rules}");
    }
}

#[test]
fn no_format_encodes_data_that_a_rule_would_encrypt() {
    let protobuf = r#"syntax = "proto3"; message R { string ssn = 1; }"#;
    let data = json!({"ssn": "078-05-1120"});

    for (kind, text) in [
        ("AVRO", &*avro_record(&["ssn"])),
        ("JSON", "{}"),
        ("PROTOBUF", protobuf),
    ] {
        let mut registry = TestRegistry::default();
        registry.register(
            "s",
            &json!({"schemaType": kind, "schema": text, "ruleSet": encryption()}),
        );
        let version = registry
            .state
            .schema_by_id(1, None)
            .expect("the schema is registered");
        let schema = registry
            .state
            .parse_version_schema(version)
            .expect("the schema is valid");

        for encoded in [
            schema.encode(&data, JsonForm::Avro),
            schema.encode_user_text(&data.to_string(), &[0]),
        ] {
            let error = encoded.expect_err("the field would be written in the clear");
            assert!(
                error.0.contains(r#""encrypt-pii" of type "ENCRYPT""#),
                "{kind}: {error}"
            );
        }
    }
}
