//! Validates a value against a JSON Schema.
//!
//! This is a custom validator because users supply both schemas and values, so the work per validation must be limited.
//! The `jsonschema` crate (0.68) has no such limit, and one small request could occupy a service's thread for hours.
//!
//! Like most validators, this module does not check `format`. Any other unsupported keyword is an error, so that no
//! value passes unchecked.

use super::schema::Schema;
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
/// How far a quotient may be from an integer and still satisfy `multipleOf`.
const MULTIPLE_OF_TOLERANCE: f64 = 1e-9;

type Object = Map<String, Json>;
type JsonValidationResult = Result<(), Rejection>;

/// Why a value is not accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    /// The value violates the schema.
    #[error("{0}")]
    Mismatch(String),
    /// The validator cannot tell whether the value matches, because of a limit or of a schema that it cannot apply.
    #[error("{0}")]
    Undecided(String),
}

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
            return Err(Rejection::Undecided(
                "validation exceeded the limit on nesting depth or number of steps".to_owned(),
            ));
        }

        self.depth += 1;
        self.steps_left -= 1;
        let checked = self.check_keywords(subschema, value, at);
        self.depth -= 1;
        checked
    }

    /// Returns whether a value matches a subschema. Fails if that is undecided, which must not count as a mismatch:
    /// under a keyword such as `not`, the value would pass unchecked.
    fn matches(
        &mut self,
        subschema: Subschema<'a>,
        value: &Json,
        at: &str,
    ) -> Result<bool, Rejection> {
        match self.validate_value(subschema, value, at) {
            Ok(()) => Ok(true),
            Err(Rejection::Mismatch(_)) => Ok(false),
            Err(undecided @ Rejection::Undecided(_)) => Err(undecided),
        }
    }

    /// Checks a value against every keyword of a subschema. `at` is the value's JSON pointer, for error messages.
    fn check_keywords(
        &mut self,
        subschema: Subschema<'a>,
        value: &Json,
        at: &str,
    ) -> JsonValidationResult {
        let subschema = self
            .schema
            .follow_refs(subschema)
            .map_err(|invalid| Rejection::Undecided(invalid.0))?;
        let schema = match subschema.json {
            Json::Bool(true) => return Ok(()),
            Json::Object(schema) => schema,
            _ => {
                return Err(Rejection::Mismatch(format!(
                    "{} is not allowed",
                    path_label(at)
                )));
            }
        };

        check_supported(schema)?;
        check_type(schema, value, at)?;
        check_allowed_values(schema, value, at)?;

        match value {
            Json::Number(number) => check_number(schema, number.as_f64().unwrap_or_default(), at)?,
            Json::String(text) => check_text(schema, text, at)?,
            Json::Array(items) => self.check_array(subschema, schema, items, at)?,
            Json::Object(object) => self.check_object(subschema, schema, object, at)?,
            Json::Null | Json::Bool(_) => {}
        }

        self.check_combinations(subschema, schema, value, at)
    }

    /// Checks the keywords that apply other subschemas to the same value: `allOf`, `anyOf`, `oneOf`, `not` and `if`.
    fn check_combinations(
        &mut self,
        subschema: Subschema<'a>,
        schema: &'a Object,
        value: &Json,
        at: &str,
    ) -> JsonValidationResult {
        if let Some(Json::Array(parts)) = schema.get("allOf") {
            for part in parts {
                self.validate_value(subschema.child(part), value, at)?;
            }
        }

        for keyword in ["anyOf", "oneOf"] {
            if let Some(Json::Array(parts)) = schema.get(keyword) {
                self.check_alternatives(subschema, keyword, parts, value, at)?;
            }
        }

        if let Some(excluded) = schema.get("not") {
            let is_match = self.matches(subschema.child(excluded), value, at)?;
            if is_match {
                return Err(Rejection::Mismatch(format!(
                    "{} matches the schema excluded by `not`",
                    path_label(at)
                )));
            }
        }

        if let Some(condition) = schema.get("if") {
            let is_match = self.matches(subschema.child(condition), value, at)?;
            let branch = if is_match { "then" } else { "else" };
            if let Some(branch) = schema.get(branch) {
                self.validate_value(subschema.child(branch), value, at)?;
            }
        }

        Ok(())
    }

    /// Checks that a value matches at least one of the `parts` of `anyOf`, or exactly one of those of `oneOf`.
    fn check_alternatives(
        &mut self,
        subschema: Subschema<'a>,
        keyword: &str,
        parts: &'a [Json],
        value: &Json,
        at: &str,
    ) -> JsonValidationResult {
        let mut match_count = 0;
        let mut last_reason = String::new();
        let mut undecided = None;
        for part in parts {
            match self.validate_value(subschema.child(part), value, at) {
                Ok(()) => match_count += 1,
                Err(Rejection::Mismatch(reason)) => last_reason = reason,
                Err(Rejection::Undecided(reason)) => undecided = Some(reason),
            }
        }

        // One match satisfies `anyOf`, whatever the outcome of its other parts.
        if keyword == "anyOf" && match_count > 0 {
            return Ok(());
        }
        // An undecided part might match, so the number of matches is unknown.
        if let Some(reason) = undecided {
            return Err(Rejection::Undecided(reason));
        }

        let label = path_label(at);
        if match_count == 0 {
            return Err(Rejection::Mismatch(format!(
                "{label} matches no subschema of {keyword}: {last_reason}"
            )));
        }
        if match_count > 1 {
            return Err(Rejection::Mismatch(format!(
                "{label} matches more than one subschema of oneOf"
            )));
        }

        Ok(())
    }

    /// Checks an array's length, the uniqueness and the schemas of its items, and `contains`.
    fn check_array(
        &mut self,
        subschema: Subschema<'a>,
        schema: &'a Object,
        items: &[Json],
        at: &str,
    ) -> JsonValidationResult {
        check_count(schema, ["minItems", "maxItems"], items.len(), "items", at)?;
        check_unique_items(schema, items, at)?;

        let (leading, rest) = item_schemas(schema);
        for (index, item) in items.iter().enumerate() {
            if let Some(expected) = leading.get(index).or(rest) {
                self.validate_value(subschema.child(expected), item, &format!("{at}/{index}"))?;
            }
        }

        if let Some(expected) = schema.get("contains") {
            let mut match_count = 0;
            for item in items {
                let is_match = self.matches(subschema.child(expected), item, at)?;
                if is_match {
                    match_count += 1;
                }
            }
            check_contains_count(schema, match_count, at)?;
        }

        Ok(())
    }

    /// Checks an object's size, its required properties, the name and value of each property, and its dependencies.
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
        check_required(schema.get("required"), object, at)?;

        for (name, value) in object {
            let at = format!("{at}/{name}");
            if let Some(names) = schema.get("propertyNames") {
                self.validate_value(subschema.child(names), &Json::from(name.as_str()), &at)?;
            }
            for expected in property_schemas(schema, name)? {
                self.validate_value(subschema.child(expected), value, &at)?;
            }
        }

        for dependency in triggered_dependencies(schema, object) {
            // A dependency is either a list of required properties or a schema for the whole object.
            if dependency.is_array() {
                check_required(Some(dependency), object, at)?;
            } else {
                self.validate_value(
                    subschema.child(dependency),
                    &Json::Object(object.clone()),
                    at,
                )?;
            }
        }

        Ok(())
    }
}

fn check_supported(schema: &Object) -> JsonValidationResult {
    for keyword in UNSUPPORTED_KEYWORDS {
        if schema.contains_key(keyword) {
            return Err(Rejection::Undecided(format!(
                "the schema uses {keyword}, which the validator does not support"
            )));
        }
    }

    Ok(())
}

/// Checks `enum` and `const`.
fn check_allowed_values(schema: &Object, value: &Json, at: &str) -> JsonValidationResult {
    if let Some(Json::Array(allowed)) = schema.get("enum")
        && !allowed.iter().any(|allowed| json_equal(allowed, value))
    {
        return Err(Rejection::Mismatch(format!(
            "{} is not one of the enum values",
            path_label(at)
        )));
    }

    if let Some(constant) = schema.get("const")
        && !json_equal(constant, value)
    {
        return Err(Rejection::Mismatch(format!(
            "{} must be {constant}",
            path_label(at)
        )));
    }

    Ok(())
}

fn check_unique_items(schema: &Object, items: &[Json], at: &str) -> JsonValidationResult {
    if schema.get("uniqueItems") != Some(&Json::Bool(true)) {
        return Ok(());
    }

    for (index, item) in items.iter().enumerate() {
        if items[..index].iter().any(|other| json_equal(other, item)) {
            return Err(Rejection::Mismatch(format!(
                "{} has duplicate items",
                path_label(at)
            )));
        }
    }

    Ok(())
}

/// Returns the schemas of an array's leading items, and the schema of all remaining items.
fn item_schemas(schema: &Object) -> (&[Json], Option<&Json>) {
    match (schema.get("prefixItems"), schema.get("items")) {
        (Some(Json::Array(leading)), rest) => (leading.as_slice(), rest),
        (_, Some(Json::Array(leading))) => (leading.as_slice(), schema.get("additionalItems")),
        (_, rest) => (&[], rest),
    }
}

/// Checks the number of items that match `contains` against `minContains` and `maxContains`.
fn check_contains_count(schema: &Object, count: u64, at: &str) -> JsonValidationResult {
    let min = schema
        .get("minContains")
        .and_then(Json::as_u64)
        .unwrap_or(1);
    let max = schema
        .get("maxContains")
        .and_then(Json::as_u64)
        .unwrap_or(u64::MAX);

    if count < min || count > max {
        return Err(Rejection::Mismatch(format!(
            "{} has {count} items matching `contains`, outside the allowed range",
            path_label(at)
        )));
    }

    Ok(())
}

/// Returns the schemas that apply to the property `name`: those that declare it or match it by pattern, or else
/// `additionalProperties`.
fn property_schemas<'a>(schema: &'a Object, name: &str) -> Result<Vec<&'a Json>, Rejection> {
    let mut schemas = Vec::new();
    if let Some(Json::Object(properties)) = schema.get("properties") {
        schemas.extend(properties.get(name));
    }

    if let Some(Json::Object(patterns)) = schema.get("patternProperties") {
        for (pattern, pattern_schema) in patterns {
            if is_match(pattern, name)? {
                schemas.push(pattern_schema);
            }
        }
    }

    if schemas.is_empty() {
        schemas.extend(schema.get("additionalProperties"));
    }
    Ok(schemas)
}

/// Returns the dependencies of the properties that `object` has. Each is a list of names or a schema.
fn triggered_dependencies<'a>(
    schema: &'a Object,
    object: &Object,
) -> impl Iterator<Item = &'a Json> {
    let keywords = ["dependencies", "dependentRequired", "dependentSchemas"];
    let dependencies = keywords
        .into_iter()
        .filter_map(|keyword| schema.get(keyword)?.as_object())
        .flatten();

    dependencies
        .filter(|(name, _)| object.contains_key(*name))
        .map(|(_, dependency)| dependency)
}

fn check_type(schema: &Object, value: &Json, at: &str) -> JsonValidationResult {
    match schema.get("type") {
        None => Ok(()),
        Some(Json::Array(names)) if names.iter().any(|name| has_type(value, name)) => Ok(()),
        Some(name) if has_type(value, name) => Ok(()),
        Some(expected) => Err(Rejection::Mismatch(format!(
            "{} must be {expected}",
            path_label(at)
        ))),
    }
}

fn has_type(value: &Json, type_name: &Json) -> bool {
    match type_name.as_str().unwrap_or_default() {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "number" => value.is_number(),
        "integer" => value.as_f64().is_some_and(|number| number.fract() == 0.0),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        _ => false,
    }
}

/// Checks a number against the schema's limits and `multipleOf`, and reports the first violation.
fn check_number(schema: &Object, number: f64, at: &str) -> JsonValidationResult {
    let Some(keyword) = violated_number_keyword(schema, number) else {
        return Ok(());
    };

    Err(Rejection::Mismatch(format!(
        "{} violates {keyword} {}",
        path_label(at),
        schema[keyword]
    )))
}

/// Returns the first numeric keyword of `schema` that `number` violates.
fn violated_number_keyword(schema: &Object, number: f64) -> Option<&'static str> {
    let limit = |keyword: &str| schema.get(keyword).and_then(Json::as_f64);
    // In draft 4, `exclusiveMinimum` and `exclusiveMaximum` are booleans that modify `minimum` and `maximum`.
    let is_exclusive = |keyword: &str| schema.get(keyword) == Some(&Json::Bool(true));

    if let Some(min) = limit("minimum")
        && (number < min || (number == min && is_exclusive("exclusiveMinimum")))
    {
        return Some("minimum");
    }
    if let Some(max) = limit("maximum")
        && (number > max || (number == max && is_exclusive("exclusiveMaximum")))
    {
        return Some("maximum");
    }

    if let Some(min) = limit("exclusiveMinimum")
        && number <= min
    {
        return Some("exclusiveMinimum");
    }
    if let Some(max) = limit("exclusiveMaximum")
        && number >= max
    {
        return Some("exclusiveMaximum");
    }

    if let Some(factor) = limit("multipleOf")
        && distance_to_integer(number / factor) > MULTIPLE_OF_TOLERANCE
    {
        return Some("multipleOf");
    }

    None
}

/// Returns the distance to the nearest integer. Rounding can leave a quotient on either side: 0.3 / 0.1 is below 3.
fn distance_to_integer(number: f64) -> f64 {
    (number - number.round()).abs()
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
        Some(pattern) if !is_match(pattern, text)? => Err(Rejection::Mismatch(format!(
            "{} does not match {pattern}",
            path_label(at)
        ))),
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
    let is_too_few = limit(min).is_some_and(|min| (count as f64) < min);
    let is_too_many = limit(max).is_some_and(|max| count as f64 > max);

    if is_too_few || is_too_many {
        return Err(Rejection::Mismatch(format!(
            "{} has {count} {unit}",
            path_label(at)
        )));
    }
    Ok(())
}

fn check_required(names: Option<&Json>, object: &Object, at: &str) -> JsonValidationResult {
    let mut names = names
        .and_then(Json::as_array)
        .into_iter()
        .flatten()
        .filter_map(Json::as_str);
    match names.find(|name| !object.contains_key(*name)) {
        None => Ok(()),
        Some(name) => Err(Rejection::Mismatch(format!(
            "{} is missing {name}",
            path_label(at)
        ))),
    }
}

fn is_match(pattern: &str, text: &str) -> Result<bool, Rejection> {
    let pattern = regex::Regex::new(pattern).map_err(|error| {
        Rejection::Undecided(format!(
            "the schema's pattern is invalid or unsupported: {error}"
        ))
    })?;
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

#[cfg(test)]
mod tests {
    use super::Schema;
    use serde_json::{Value as Json, json};

    fn accepts(schema: &Json, value: &Json) -> bool {
        let schema = Schema::parse(&schema.to_string(), &[]).expect("the schema should parse");
        schema.validate(value).is_ok()
    }

    #[test]
    fn multiple_of_tolerates_rounding_in_both_directions() {
        let schema = json!({"multipleOf": 0.1});

        assert!(accepts(&schema, &json!(0.3)));
        assert!(!accepts(&schema, &json!(0.35)));
    }

    #[test]
    fn undecided_subschema_is_not_a_mismatch() {
        let unsupported = json!({"unevaluatedProperties": false});
        for schema in [
            json!({"not": unsupported}),
            json!({"not": {"anyOf": [unsupported, false]}}),
            json!({"if": unsupported, "then": false}),
            json!({"oneOf": [unsupported, true]}),
            json!({"contains": unsupported, "minContains": 0, "maxContains": 0}),
        ] {
            assert!(!accepts(&schema, &json!([{}])), "{schema}");
        }

        assert!(accepts(&json!({"anyOf": [unsupported, true]}), &json!({})));
        assert!(accepts(&json!({"not": {"type": "string"}}), &json!({})));
    }
}
