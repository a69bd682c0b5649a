//! Rejects schemas that no validator could use: unknown types, keywords with the wrong value type, and dangling
//! references.
//!
//! Stored schemas pass through this check whenever data is read, so it must never become stricter.

use super::references::{MAX_REF_CHAIN, Resolver, Subschema};
use super::schema::Schema;
use super::types::Types;
use crate::parsing::ValidationError;
use serde_json::{Map, Value as Json};

pub(super) const SIZE_LIMIT_KEYWORDS: [&str; 6] = [
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "minProperties",
    "maxProperties",
];

pub(super) fn check_well_formed(schema: &Schema) -> Result<(), ValidationError> {
    let resolver = Resolver::new(schema);

    for document in resolver.documents() {
        check_subschema(&resolver, *document)?;
    }
    Ok(())
}

/// Checks that a subschema and all subschemas in it are well formed.
fn check_subschema<'a>(
    resolver: &Resolver<'a>,
    subschema: Subschema<'a>,
) -> Result<(), ValidationError> {
    let object = match subschema.json {
        Json::Bool(_) => return Ok(()),
        Json::Object(object) => object,
        other => {
            return Err(ValidationError(format!(
                "a schema must be an object, true or false, not {other}"
            )));
        }
    };

    check_reference(resolver, subschema)?;
    check_types(object)?;
    check_limits(object)?;

    for (keyword, value) in object {
        for child in keyword_subschemas(keyword, value)? {
            check_subschema(resolver, resolver.locate(subschema.resource, child))?;
        }
    }

    Ok(())
}

/// Returns the subschemas in the `value` of a keyword. Fails if the keyword needs a map or list, and has another value.
fn keyword_subschemas<'j>(
    keyword: &str,
    value: &'j Json,
) -> Result<Vec<&'j Json>, ValidationError> {
    let malformed = || ValidationError(format!("{keyword} is {value}"));

    Ok(match keyword {
        "properties" | "patternProperties" | "definitions" | "$defs" => {
            value.as_object().ok_or_else(malformed)?.values().collect()
        }
        "allOf" | "anyOf" | "oneOf" => value.as_array().ok_or_else(malformed)?.iter().collect(),
        "dependentSchemas" => match value {
            Json::Object(schemas) => schemas.values().collect(),
            _ => Vec::new(),
        },
        "prefixItems" => match value {
            Json::Array(schemas) => schemas.iter().collect(),
            _ => Vec::new(),
        },
        "items" => match value {
            Json::Array(schemas) => schemas.iter().collect(),
            single => vec![single],
        },
        "additionalItems"
        | "additionalProperties"
        | "not"
        | "contains"
        | "propertyNames"
        | "if"
        | "then"
        | "else" => vec![value],
        _ => Vec::new(),
    })
}

/// Checks that the chain of references that starts at a subschema has an end.
fn check_reference<'a>(
    resolver: &Resolver<'a>,
    mut subschema: Subschema<'a>,
) -> Result<(), ValidationError> {
    for _ in 0..MAX_REF_CHAIN {
        let Some(Json::String(reference)) = subschema.json.get("$ref") else {
            return Ok(());
        };
        subschema = resolver.resolve(subschema, reference)?;
    }

    Err(ValidationError("a $ref refers to itself".to_owned()))
}

fn check_types(object: &Map<String, Json>) -> Result<(), ValidationError> {
    match object.get("type") {
        Some(names) if Types::parse(names).is_none() => {
            Err(ValidationError(format!("unknown type {names}")))
        }
        _ => Ok(()),
    }
}

/// Checks that limits on numbers are numbers, and that limits on sizes are non-negative integers.
fn check_limits(object: &Map<String, Json>) -> Result<(), ValidationError> {
    for keyword in ["minimum", "maximum", "multipleOf"] {
        if let Some(value) = object.get(keyword)
            && !value.is_number()
        {
            return Err(ValidationError(format!("{keyword} is {value}")));
        }
    }

    for keyword in SIZE_LIMIT_KEYWORDS {
        if let Some(value) = object.get(keyword)
            && !is_count(value)
        {
            return Err(ValidationError(format!("{keyword} is {value}")));
        }
    }

    Ok(())
}

pub(super) fn is_count(value: &Json) -> bool {
    value
        .as_f64()
        .is_some_and(|value| value >= 0.0 && value.fract() == 0.0)
}
