//! Validates a value against a JSON Schema.
//!
//! This is a custom validator because users supply both schemas and values, so the work per validation must be limited.
//! The `jsonschema` crate (0.68) has no such limit, and one small request could occupy a service's thread for hours.
//!
//! Like most validators, this module does not check `format`. Any other unsupported keyword is an error, so that no
//! value passes unchecked.

use super::Schema;
use super::shape::Subschema;
use serde_json::{Map, Value as Json};

/// Maximum nesting depth of schemas and values.
const MAX_DEPTH: usize = 150;
/// Maximum number of validation steps. The limit is needed because every branch of `anyOf`, `oneOf` and `allOf` is
/// tried in turn.
const MAX_STEPS: usize = 1_000_000;
const UNSUPPORTED_KEYWORDS: [&str; 4] = [
    "unevaluatedProperties",
    "unevaluatedItems",
    "$dynamicRef",
    "$recursiveRef",
];

type Object = Map<String, Json>;
type JsonValidationResult = Result<(), String>;

pub(super) fn validate(schema: &Schema, value: &Json) -> JsonValidationResult {
    Validator {
        schema,
        depth: 0,
        steps_left: MAX_STEPS,
    }
    .validate_value(schema.root(), value, "")
}

struct Validator<'a> {
    schema: &'a Schema,
    depth: usize,
    steps_left: usize,
}

impl<'a> Validator<'a> {
    fn validate_value(
        &mut self,
        subschema: Subschema<'a>,
        value: &Json,
        at: &str,
    ) -> JsonValidationResult {
        if self.depth > MAX_DEPTH || self.steps_left == 0 {
            return Err(
                "validation exceeded the limit on nesting depth or number of steps".to_owned(),
            );
        }
        self.depth += 1;
        self.steps_left -= 1;
        let checked = self.check_keywords(subschema, value, at);
        self.depth -= 1;
        checked
    }

    fn check_keywords(
        &mut self,
        subschema: Subschema<'a>,
        value: &Json,
        at: &str,
    ) -> JsonValidationResult {
        let subschema = self
            .schema
            .follow_refs(subschema)
            .map_err(|invalid| invalid.0)?;
        let schema = match subschema.json {
            Json::Bool(true) => return Ok(()),
            Json::Object(schema) => schema,
            _ => return Err(format!("{} is not allowed", path_label(at))),
        };
        if let Some(keyword) = UNSUPPORTED_KEYWORDS
            .iter()
            .find(|keyword| schema.contains_key(**keyword))
        {
            return Err(format!(
                "the schema uses {keyword}, which the validator does not support"
            ));
        }
        check_type(schema, value, at)?;
        if schema
            .get("enum")
            .and_then(Json::as_array)
            .is_some_and(|values| !values.iter().any(|one| json_equal(one, value)))
        {
            return Err(format!("{} is not one of the enum values", path_label(at)));
        }
        if schema
            .get("const")
            .is_some_and(|one| !json_equal(one, value))
        {
            return Err(format!("{} must be {}", path_label(at), schema["const"]));
        }
        match value {
            Json::Number(number) => check_number(schema, number.as_f64().unwrap_or_default(), at)?,
            Json::String(text) => check_text(schema, text, at)?,
            Json::Array(items) => self.check_array(subschema, schema, items, at)?,
            Json::Object(object) => self.check_object(subschema, schema, object, at)?,
            Json::Null | Json::Bool(_) => {}
        }
        self.check_combinations(subschema, schema, value, at)
    }

    fn check_combinations(
        &mut self,
        subschema: Subschema<'a>,
        schema: &'a Object,
        value: &Json,
        at: &str,
    ) -> JsonValidationResult {
        let parts = |keyword: &str| schema.get(keyword).and_then(Json::as_array);
        for part in parts("allOf").into_iter().flatten() {
            self.validate_value(subschema.child(part), value, at)?;
        }
        for (keyword, is_one) in [("anyOf", false), ("oneOf", true)] {
            let Some(parts) = parts(keyword) else {
                continue;
            };
            let mut fitting = 0;
            let mut message = String::new();
            for part in parts {
                match self.validate_value(subschema.child(part), value, at) {
                    Ok(()) => fitting += 1,
                    Err(reason) => message = reason,
                }
            }
            match fitting {
                0 => {
                    return Err(format!(
                        "{} matches no subschema of {keyword}: {message}",
                        path_label(at)
                    ));
                }
                2.. if is_one => {
                    return Err(format!(
                        "{} matches more than one subschema of oneOf",
                        path_label(at)
                    ));
                }
                _ => {}
            }
        }
        if schema.get("not").is_some_and(|inner| {
            self.validate_value(subschema.child(inner), value, at)
                .is_ok()
        }) {
            return Err(format!(
                "{} matches the schema excluded by `not`",
                path_label(at)
            ));
        }
        if let Some(condition) = schema.get("if") {
            let branch = if self
                .validate_value(subschema.child(condition), value, at)
                .is_ok()
            {
                "then"
            } else {
                "else"
            };
            if let Some(branch) = schema.get(branch) {
                self.validate_value(subschema.child(branch), value, at)?;
            }
        }
        Ok(())
    }

    fn check_array(
        &mut self,
        subschema: Subschema<'a>,
        schema: &'a Object,
        items: &[Json],
        at: &str,
    ) -> JsonValidationResult {
        check_count(schema, ["minItems", "maxItems"], items.len(), "items", at)?;
        let is_repeated = |(index, item): (usize, &Json)| {
            items[..index].iter().any(|other| json_equal(other, item))
        };
        if schema.get("uniqueItems") == Some(&Json::Bool(true))
            && items.iter().enumerate().any(is_repeated)
        {
            return Err(format!("{} has duplicate items", path_label(at)));
        }
        let (first, rest) = match (schema.get("prefixItems"), schema.get("items")) {
            (Some(Json::Array(first)), rest) => (first.as_slice(), rest),
            (_, Some(Json::Array(first))) => (first.as_slice(), schema.get("additionalItems")),
            (_, rest) => (&[][..], rest),
        };
        for (index, item) in items.iter().enumerate() {
            if let Some(expected) = first.get(index).or(rest) {
                self.validate_value(subschema.child(expected), item, &format!("{at}/{index}"))?;
            }
        }
        if let Some(expected) = schema.get("contains") {
            let count = items
                .iter()
                .filter(|item| {
                    self.validate_value(subschema.child(expected), item, at)
                        .is_ok()
                })
                .count();
            let limit = |keyword: &str| {
                schema
                    .get(keyword)
                    .and_then(Json::as_u64)
                    .and_then(|n| usize::try_from(n).ok())
            };
            if count < limit("minContains").unwrap_or(1)
                || limit("maxContains").is_some_and(|max| count > max)
            {
                return Err(format!(
                    "{} has {count} items matching `contains`, outside the allowed range",
                    path_label(at)
                ));
            }
        }
        Ok(())
    }

    fn check_object(
        &mut self,
        subschema: Subschema<'a>,
        schema: &'a Object,
        object: &Object,
        at: &str,
    ) -> JsonValidationResult {
        check_count(
            schema,
            ["minProperties", "maxProperties"],
            object.len(),
            "properties",
            at,
        )?;
        let part = |keyword: &str| schema.get(keyword).and_then(Json::as_object);
        check_required(schema.get("required"), object, at)?;
        for (name, value) in object {
            let at = format!("{at}/{name}");
            if let Some(names) = schema.get("propertyNames") {
                self.validate_value(subschema.child(names), &Json::from(name.as_str()), &at)?;
            }
            let patterns = part("patternProperties").into_iter().flatten();
            let declared = part("properties").and_then(|properties| properties.get(name));
            let mut expected: Vec<&Json> = declared.into_iter().collect();
            for (pattern, inner) in patterns {
                if is_match(pattern, name)? {
                    expected.push(inner);
                }
            }
            if expected.is_empty() {
                expected.extend(schema.get("additionalProperties"));
            }
            for inner in expected {
                self.validate_value(subschema.child(inner), value, &at)?;
            }
        }
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (_, expected) in part(keyword)
                .into_iter()
                .flatten()
                .filter(|(name, _)| object.contains_key(*name))
            {
                match expected {
                    Json::Array(_) => check_required(Some(expected), object, at)?,
                    inner => self.validate_value(
                        subschema.child(inner),
                        &Json::Object(object.clone()),
                        at,
                    )?,
                }
            }
        }
        Ok(())
    }
}

fn check_type(schema: &Object, value: &Json, at: &str) -> JsonValidationResult {
    let is = |name: &Json| match (name.as_str().unwrap_or_default(), value) {
        ("null", Json::Null) | ("boolean", Json::Bool(_)) | ("number", Json::Number(_)) => true,
        ("integer", Json::Number(number)) => {
            !number.is_f64() || number.as_f64().is_some_and(|n| n.fract() == 0.0)
        }
        ("string", Json::String(_)) | ("array", Json::Array(_)) | ("object", Json::Object(_)) => {
            true
        }
        _ => false,
    };
    match schema.get("type") {
        None => Ok(()),
        Some(Json::Array(names)) if names.iter().any(is) => Ok(()),
        Some(name) if is(name) => Ok(()),
        Some(expected) => Err(format!("{} must be {expected}", path_label(at))),
    }
}

fn check_number(schema: &Object, number: f64, at: &str) -> JsonValidationResult {
    let limit = |keyword: &str| schema.get(keyword).and_then(Json::as_f64);
    let is_exclusive = |keyword: &str| schema.get(keyword) == Some(&Json::Bool(true));
    let violations = [
        (
            "minimum",
            limit("minimum").is_some_and(|min| {
                number < min || (number == min && is_exclusive("exclusiveMinimum"))
            }),
        ),
        (
            "maximum",
            limit("maximum").is_some_and(|max| {
                number > max || (number == max && is_exclusive("exclusiveMaximum"))
            }),
        ),
        (
            "exclusiveMinimum",
            limit("exclusiveMinimum").is_some_and(|min| number <= min),
        ),
        (
            "exclusiveMaximum",
            limit("exclusiveMaximum").is_some_and(|max| number >= max),
        ),
        (
            "multipleOf",
            limit("multipleOf").is_some_and(|factor| (number / factor).fract().abs() > 1e-9),
        ),
    ];
    match violations.iter().find(|(_, is_violated)| *is_violated) {
        None => Ok(()),
        Some((keyword, _)) => Err(format!(
            "{} violates {keyword} {}",
            path_label(at),
            schema[*keyword]
        )),
    }
}

fn check_text(schema: &Object, text: &str, at: &str) -> JsonValidationResult {
    check_count(
        schema,
        ["minLength", "maxLength"],
        text.chars().count(),
        "characters",
        at,
    )?;
    match schema.get("pattern").and_then(Json::as_str) {
        Some(pattern) if !is_match(pattern, text)? => {
            Err(format!("{} does not match {pattern}", path_label(at)))
        }
        _ => Ok(()),
    }
}

fn check_count(
    schema: &Object,
    [min, max]: [&str; 2],
    count: usize,
    unit: &str,
    at: &str,
) -> JsonValidationResult {
    let limit = |keyword: &str| schema.get(keyword).and_then(Json::as_f64);
    match limit(min).is_some_and(|min| (count as f64) < min)
        || limit(max).is_some_and(|max| count as f64 > max)
    {
        true => Err(format!("{} has {count} {unit}", path_label(at))),
        false => Ok(()),
    }
}

fn check_required(names: Option<&Json>, object: &Object, at: &str) -> JsonValidationResult {
    let mut names = names
        .and_then(Json::as_array)
        .into_iter()
        .flatten()
        .filter_map(Json::as_str);
    match names.find(|name| !object.contains_key(*name)) {
        None => Ok(()),
        Some(name) => Err(format!("{} is missing {name}", path_label(at))),
    }
}

fn is_match(pattern: &str, text: &str) -> Result<bool, String> {
    let pattern = regex::Regex::new(pattern)
        .map_err(|error| format!("the schema's pattern is invalid or unsupported: {error}"))?;
    Ok(pattern.is_match(text))
}

/// Compares two values. JSON Schema has one number type, so 1 equals 1.0.
fn json_equal(one: &Json, other: &Json) -> bool {
    match (one, other) {
        (Json::Number(a), Json::Number(b)) => a == b || a.as_f64() == b.as_f64(),
        (Json::Array(a), Json::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| json_equal(a, b))
        }
        (Json::Object(a), Json::Object(b)) => {
            a.len() == b.len()
                && a.iter()
                    .all(|(name, a)| b.get(name).is_some_and(|b| json_equal(a, b)))
        }
        _ => one == other,
    }
}

fn path_label(at: &str) -> &str {
    if at.is_empty() { "the value" } else { at }
}
