use crate::ReaderWriterLabels;
use crate::json::{Schema, find_incompatibilities};
use serde_json::{Map, Value as Json, json};

const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";

/// Parses a schema, which follows draft 2020-12 unless it declares another.
pub(super) fn parse(schema: &Json) -> Schema {
    let mut schema = schema.clone();
    if let Json::Object(keywords) = &mut schema {
        keywords
            .entry("$schema")
            .or_insert(json!("https://json-schema.org/draft/2020-12/schema"));
    }

    Schema::parse(&schema.to_string(), &[]).expect("the schema should parse")
}

/// Returns the reasons why `new` cannot read what `old` allows.
pub(super) fn reasons(old: &Json, new: &Json) -> String {
    let found = find_incompatibilities(&parse(new), &parse(old), ReaderWriterLabels::BACKWARD);

    found.iter().map(ToString::to_string).collect()
}

fn with(schema: &Json, added: &Json) -> Json {
    let keywords = [schema, added]
        .into_iter()
        .filter_map(Json::as_object)
        .flatten();

    keywords
        .map(|(name, value)| (name, value.clone()))
        .collect()
}

/// Returns a schema of eight kinds of nodes, each of which may have children of any kind.
fn tree(leaf: &Json) -> Json {
    let children = json!({"oneOf": Vec::from_iter((0..8).map(|kind| json!({"$ref": format!("#/$defs/n{kind}")})))});
    let node = |kind: usize| {
        let value = if kind == 7 { leaf } else { &Json::Bool(true) };
        let properties =
            json!({"kind": {"const": kind}, "left": children, "right": children, "value": value});
        (
            format!("n{kind}"),
            json!({"type": "object", "required": ["kind"], "properties": properties}),
        )
    };

    json!({"$ref": "#/$defs/n0", "$defs": Map::from_iter((0..8).map(node))})
}

#[test]
fn breaking_change_is_named() {
    let text = json!({"type": "string"});
    let closed = json!({"properties": {"a": text, "b": text}, "unevaluatedProperties": false});
    let base = json!({"$defs": {"base": {"type": "object"}}, "$ref": "#/$defs/base"});
    let event = |name: &str| json!({"type": "object", "properties": {name: text}});

    #[rustfmt::skip] // the old schema, the new one, a value that only the old one accepts, and a part of the reason
    let cases = [
        (closed.clone(), with(&closed, &json!({"properties": {"a": text}})), json!({"b": ""}), "unevaluatedProperties"),
        (json!({}), json!({"unevaluatedProperties": false}), json!({"a": 1}), "#/unevaluatedProperties"),
        (json!({}), json!({"unevaluatedItems": false}), json!([1]), "#/unevaluatedItems"),
        (base.clone(), with(&base, &json!({"required": ["a"]})), json!({}), "#/required/a"),
        (json!({"patternProperties": {"^a": text}}), json!({"patternProperties": {"^a": false}}),
            json!({"a": ""}), "^a"),
        (json!({}), json!({"if": {"required": ["a"]}, "then": {"required": ["b"]}}), json!({"a": 1}), "#/if"),
        (json!({}), json!({"propertyNames": {"maxLength": 1}}), json!({"ab": 1}), "#/propertyNames"),
        (json!({"contains": text}), json!({"contains": text, "minContains": 2}), json!([""]), "#/contains"),
        (json!({"oneOf": [event("a")]}), json!({"oneOf": [event("a"), event("b")]}), json!({}), "#/oneOf"),
        (json!({"required": ["a"]}), json!({"required": ["a"], "type": "object"}), json!(1), "TYPE_CHANGED"),
        (json!({"maximum": i64::MAX}), json!({"maximum": i64::MAX - 1}), json!(i64::MAX), "MAXIMUM_DECREASED"),
        (json!({"enum": ["a", "bc"]}), json!({"maxLength": 1}), json!("bc"), "the value \"bc\""),
        (tree(&json!(true)), tree(&text), json!({"kind": 0, "left": {"kind": 7, "value": 1}}), "/value"),
    ];

    for (old, new, value, reason) in cases {
        assert_eq!(parse(&old).validate(&value), Ok(()), "{old}");
        assert!(parse(&new).validate(&value).is_err(), "{new}");

        let found = reasons(&old, &new);
        assert!(found.contains(reason), "{old} to {new}: {found}");
    }
}

#[test]
fn harmless_change_is_compatible() {
    let text = json!({"type": "string"});
    let only_null = json!({"type": "null"});
    let letters = json!({"type": "string", "enum": ["a", "b"]});
    let closed = json!({"allOf": [{"properties": {"a": text}}], "unevaluatedProperties": false});
    let opaque = json!({"if": {"required": ["x"]}, "then": {"properties": {"y": text}}, "unevaluatedProperties": false,
        "oneOf": [{"properties": {"z": text}}, {"minProperties": 2}], "contains": text, "unevaluatedItems": false,
        "patternProperties": {"^x-": {"pattern": "(?=a)"}}, "not": {"required": ["q"]}, "multipleOf": 0.1});
    let event = |kind: &str| json!({"type": "object", "required": ["kind"], "properties": {"kind": {"const": kind}}});
    let draft_7 = json!({"$schema": DRAFT_7, "type": "object"});

    #[rustfmt::skip] // the old schema and the new one
    let cases = [
        (tree(&text), with(&tree(&text), &json!({"title": "Tree"}))),
        (tree(&text), tree(&json!({"type": ["string", "null"]}))),
        (json!({"const": "a"}), json!({"enum": ["a", "b"]})),
        (letters.clone(), json!({"type": ["string", "null"], "enum": ["a", "b", null]})),
        (letters.clone(), json!({"oneOf": [only_null, letters]})),
        (json!({"type": ["string", "null"]}), json!({"anyOf": [only_null, text]})),
        (json!({"oneOf": [only_null, text]}), json!({"type": ["string", "null"]})),
        (closed.clone(), with(&closed, &json!({"properties": {"b": text}, "dependentRequired": {"b": ["a"]}}))),
        (opaque.clone(), with(&opaque, &json!({"properties": {"new": text}}))),
        (json!({"oneOf": [event("a"), event("b")]}), json!({"oneOf": [event("c"), event("b"), event("a")]})),
        (json!({"not": text}),
            json!({"$defs": {"t": with(&text, &json!({"default": ""}))}, "not": {"$ref": "#/$defs/t"}})),
        (text.clone(), with(&text, &json!({"format": "uuid", "contentEncoding": "base64", "x-owner": "me"}))),
        (draft_7.clone(), with(&draft_7, &json!({"unevaluatedProperties": false, "dependentRequired": {"a": ["b"]}}))),
        (json!({"multipleOf": 0}), json!({"multipleOf": 0, "title": "invalid, but it occurs"})),
        (json!({"$schema": DRAFT_7, "items": [text], "additionalItems": false}),
            json!({"prefixItems": [text, only_null]})),
    ];

    for (old, new) in cases {
        assert_eq!(reasons(&old, &new), "", "{old} to {new}");
    }
}

#[test]
fn default_does_not_count_in_a_subschema_that_is_only_tested() {
    let with_default = json!({"properties": {"a": {"default": 1}}, "required": ["a"]});

    let found = reasons(
        &json!({"not": with_default}),
        &json!({"not": {"type": "object"}}),
    );

    assert!(found.contains("NOT_TYPE_EXTENDED"), "{found}");
}

#[test]
fn event_type_can_be_added_to_hundreds() {
    let event = |kind| json!({"type": "object", "required": ["kind"], "properties": {"kind": {"const": kind}}});
    let events = |count| json!({"oneOf": Vec::from_iter((0..count).map(event))});

    assert_eq!(reasons(&events(300), &events(301)), "");
}

#[test]
fn change_behind_a_long_chain_of_references_is_refused() {
    let chain = |last: &str| {
        let link = |index: usize| {
            (
                index.to_string(),
                json!({"items": {"$ref": format!("#/$defs/{}", index + 1)}}),
            )
        };
        let mut definitions = Map::from_iter((0..200).map(link));
        definitions.insert("200".to_owned(), json!({"type": last}));
        json!({"$ref": "#/$defs/0", "$defs": definitions})
    };

    assert!(reasons(&chain("integer"), &chain("number")).contains("TOO_LARGE_TO_COMPARE"));
    assert_eq!(
        reasons(
            &chain("integer"),
            &with(&chain("integer"), &json!({"title": "T"}))
        ),
        ""
    );
}
