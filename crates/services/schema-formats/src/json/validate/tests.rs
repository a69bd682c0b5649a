use crate::ReferencedSchema;
use crate::json::Schema;
use serde_json::{Map, Value as Json, json};

const DRAFT_4: &str = "http://json-schema.org/draft-04/schema#";
const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";
const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";

fn parse(schema: &Json) -> Schema {
    Schema::parse(&schema.to_string(), &[]).expect("the schema should parse")
}

/// Returns the reason why a value is rejected, which is empty if it is not.
fn reason(schema: &Json, value: &Json) -> String {
    parse(schema)
        .validate(value)
        .err()
        .map(|error| error.0)
        .unwrap_or_default()
}

fn nested_arrays(depth: usize) -> Json {
    (0..depth).fold(json!(1), |inner, _| json!([inner]))
}

#[test]
fn keywords_apply_as_their_draft_says() {
    let sibling = |draft| json!({"$schema": draft, "$ref": "#/$defs/any", "$defs": {"any": {}}, "maximum": 1});
    let list = json!({"$id": "list", "items": {"$dynamicRef": "#item"}, "$defs": {"any": {"$dynamicAnchor": "item"}}});
    let strings = json!({"$schema": DRAFT_2020, "$id": "https://example.com/strings", "$ref": "list",
        "$defs": {"list": list, "item": {"$dynamicAnchor": "item", "type": "string"}}});

    #[rustfmt::skip] // a schema, a valid value and an invalid one
    let cases = [
        (json!({"multipleOf": 0.1}), json!(0.3), json!(0.35)),
        (json!({"const": i64::MAX}), json!(i64::MAX), json!(i64::MAX - 1)),
        (json!({"$schema": DRAFT_4, "minimum": 1, "exclusiveMinimum": true}), json!(2), json!(1)),
        (json!({"items": [{"type": "string"}], "additionalItems": false}), json!(["a"]), json!(["a", 1])),
        (json!({"prefixItems": [{"type": "string"}]}), json!(["a"]), json!([1])),
        (json!({"dependencies": {"a": ["b"], "b": {"maxProperties": 2}}}), json!({"b": 1}), json!({"a": 1})),
        (json!({"anyOf": [{"properties": {"a": true}}], "unevaluatedProperties": false}),
            json!({"a": 1}), json!({"b": 1})),
        (json!({"type": "string", "format": "date", "contentEncoding": "base64"}), json!("?"), json!(1)),
        (json!({"required": true, "$id": "not a URI", "title": 5, "type": "null"}), json!(null), json!(1)),
        (sibling(DRAFT_2020), json!(1), json!(2)),
        (strings, json!(["a"]), json!([1])),
    ];

    for (schema, valid, invalid) in cases {
        assert_eq!(reason(&schema, &valid), "", "{schema}");
        assert_ne!(reason(&schema, &invalid), "", "{schema}");
    }
    assert_eq!(reason(&sibling(DRAFT_7), &json!(2)), "");
}

#[test]
fn error_names_the_path_but_not_the_content() {
    let nullable = json!({"oneOf": [{"type": "null"}, {"type": "integer"}]});
    let order = json!({"required": ["id"], "properties": {"id": nullable, "tag": {"anyOf": [false, false]}}});
    let schema = json!({"items": order});

    assert_eq!(
        reason(&schema, &json!([{"id": "secret"}])),
        r#"/0/id is not of type "integer""#
    );
    assert_eq!(
        reason(&schema, &json!([{}])),
        r#"/0: "id" is a required property"#
    );
    assert_eq!(
        reason(&schema, &json!([{"id": 1, "tag": 1}])),
        "/0/tag matches no subschema of anyOf"
    );
}

#[test]
fn references_lead_only_to_subjects() {
    let schema = r#"{"$id": "https://example.com/orders/order.json", "$ref": "https://example.com/id.json"}"#;
    let id = ReferencedSchema {
        name: "id.json".to_owned(),
        text: r#"{"type": "integer"}"#.to_owned(),
    };

    let error = Schema::parse(schema, &[]).expect_err("nothing is fetched");
    assert!(error.0.contains("no reference named"), "{error}");

    let schema = Schema::parse(schema, &[id]).expect("the subject is referenced");
    assert_eq!(schema.validate(&json!(1)), Ok(()));
    assert!(schema.validate(&json!("1")).is_err());
}

#[test]
fn unsupported_pattern_fails_only_the_values_that_it_applies_to() {
    let schema = json!({"properties": {"a": {"not": {"pattern": "(?=x)"}}}});

    assert_eq!(reason(&schema, &json!({"b": "y"})), "");
    assert!(reason(&schema, &json!({"a": "y"})).contains("lookaround"));
}

#[test]
fn spent_budget_is_not_a_mismatch() {
    let branches = Vec::from_iter((0..50).map(|number| json!({"const": number})));
    let schema = parse(&json!({"not": {"items": {"anyOf": branches}}}));
    let validator = super::Validator::for_schema(&schema).expect("the schema should compile");
    let value = json!(vec![49; 100]);

    assert!(matches!(
        validator.is_valid(&value, &mut 100_000),
        Ok(false)
    ));
    assert!(matches!(
        validator.is_valid(&value, &mut 1_000),
        Err(super::Unchecked::TooManySteps)
    ));
}

#[test]
fn doubling_references_are_applied_once_or_refused() {
    let doubling = |keyword: &str, last: Json| {
        let link = |index: usize| {
            let next = json!({"$ref": format!("#/$defs/{}", index + 1)});
            (index.to_string(), json!({keyword: [next, next]}))
        };
        let mut definitions = Map::from_iter((0..60).map(link));
        definitions.insert("60".to_owned(), last);
        json!({"$schema": DRAFT_2020, "$ref": "#/$defs/0", "$defs": definitions})
    };

    assert_eq!(reason(&doubling("allOf", json!(true)), &json!(1)), "");
    assert!(reason(&doubling("anyOf", json!(false)), &json!(1)).contains("anyOf"));

    let mut closed = doubling("anyOf", json!(true));
    closed["unevaluatedProperties"] = json!(false);
    assert!(reason(&closed, &json!({"a": 1})).contains("depend on more than"));
}

#[test]
fn nesting_is_limited() {
    let nullable_list =
        json!({"oneOf": [{"type": "null"}, {"type": "array", "items": {"$ref": "#"}}]});
    assert!(reason(&nullable_list, &nested_arrays(127)).ends_with(r#"is not of type "array""#));
    assert!(reason(&nullable_list, &nested_arrays(129)).contains("nested more than 128 levels"));

    let endless = json!({"allOf": [{"$ref": "#"}]});
    assert!(reason(&endless, &json!(1)).contains("applies itself"));
}
