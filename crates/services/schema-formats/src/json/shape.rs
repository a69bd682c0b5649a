//! Reduces a subschema to the shape in which it is compared: a single type, a list of values, or a combination.

use super::Schema;
use crate::parsing::Invalid;
use crate::text::decoded;
use serde_json::{Map, Value as Json};

/// A subschema in one of the documents.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    pub(super) document: usize,
    pub(super) json: &'a Json,
}

/// The types that `type` can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Null,
    Boolean,
    Integer,
    Number,
    String,
    Array,
    Object,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Combination {
    All,
    Any,
    One,
}

#[derive(Clone, Debug)]
pub(super) enum Shape<'a> {
    /// `true` or `{}`: every value.
    Any,
    /// `false`: no value.
    Never,
    /// A single type. Its limits are in the attributes.
    Typed(Type, Place<'a>, &'a Map<String, Json>),
    Const(&'a Json),
    Enum(&'a [Json]),
    Not(Place<'a>),
    Combined(Combination, Vec<Part<'a>>),
}

/// A part of a combination: either a subschema or one keyword of the enclosing schema.
#[derive(Clone, Debug)]
pub(super) enum Part<'a> {
    Whole(Place<'a>),
    Keyword(Shape<'a>),
}

const TYPES: [(&str, Type); 7] = [
    ("null", Type::Null),
    ("boolean", Type::Boolean),
    ("integer", Type::Integer),
    ("number", Type::Number),
    ("string", Type::String),
    ("array", Type::Array),
    ("object", Type::Object),
];

/// The keywords that imply a type when `type` is missing.
const MEANT: [(Type, &[&str]); 4] = [
    (
        Type::Object,
        &[
            "properties",
            "required",
            "additionalProperties",
            "patternProperties",
            "minProperties",
            "maxProperties",
            "dependencies",
            "dependentRequired",
            "dependentSchemas",
            "propertyNames",
        ],
    ),
    (Type::Array, &["items", "prefixItems", "additionalItems", "minItems", "maxItems", "uniqueItems", "contains"]),
    (Type::String, &["minLength", "maxLength", "pattern"]),
    (Type::Number, &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"]),
];

const COMBINATIONS: [(&str, Combination); 3] =
    [("allOf", Combination::All), ("anyOf", Combination::Any), ("oneOf", Combination::One)];

/// Maximum length of a `$ref` chain.
const REFERENCES_MAX: usize = 100;

impl<'a> Place<'a> {
    pub(super) fn inside(self, json: &'a Json) -> Place<'a> {
        Place { json, ..self }
    }
}

impl Schema {
    pub(super) fn root(&self) -> Place<'_> {
        Place { document: 0, json: &self.documents[0].json }
    }

    /// Returns the shape of a subschema. References were validated during parsing.
    pub(super) fn shape<'a>(&'a self, place: Place<'a>) -> Shape<'a> {
        let place = self.follow(place).unwrap_or(place);
        let object = match place.json {
            Json::Bool(false) => return Shape::Never,
            Json::Object(object) => object,
            _ => return Shape::Any,
        };
        let mut parts = Vec::new();
        if let Some(types) = types(place, object) {
            parts.push(Part::Keyword(types));
        }
        if let Some(Json::Array(values)) = object.get("enum") {
            parts.push(Part::Keyword(Shape::Enum(values)));
        }
        if let Some(value) = object.get("const") {
            parts.push(Part::Keyword(Shape::Const(value)));
        }
        if let Some(inner) = object.get("not") {
            parts.push(Part::Keyword(Shape::Not(place.inside(inner))));
        }
        for (keyword, combination) in COMBINATIONS {
            if let Some(Json::Array(inner)) = object.get(keyword) {
                let inner = inner.iter().map(|json| Part::Whole(place.inside(json))).collect();
                parts.push(Part::Keyword(Shape::Combined(combination, inner)));
            }
        }
        match parts.len() {
            0 => Shape::Any,
            1 => match parts.remove(0) {
                Part::Keyword(shape) => shape,
                Part::Whole(place) => self.shape(place),
            },
            _ => Shape::Combined(Combination::All, parts),
        }
    }

    pub(super) fn part<'a>(&'a self, part: &Part<'a>) -> Shape<'a> {
        match part {
            Part::Whole(place) => self.shape(*place),
            Part::Keyword(shape) => shape.clone(),
        }
    }

    /// Follows `$ref` to the schema that it names.
    pub(super) fn follow<'a>(&'a self, mut place: Place<'a>) -> Result<Place<'a>, Invalid> {
        for _ in 0..REFERENCES_MAX {
            let Some(Json::String(reference)) = place.json.get("$ref") else { return Ok(place) };
            place = self.referred(place.document, reference)?;
        }
        Err(Invalid("a $ref refers to itself".to_owned()))
    }

    fn referred(&self, from: usize, reference: &str) -> Result<Place<'_>, Invalid> {
        let (name, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let is_meant = |document: &super::Document| {
            document.name == name || document.json.get("$id").and_then(Json::as_str) == Some(name)
        };
        let document = match name {
            "" => Some(from),
            _ => self.documents.iter().position(is_meant).or_else(|| self.ends_with(name)),
        };
        let document = document.ok_or_else(|| Invalid(format!("cannot resolve $ref: no reference is named {name}")))?;
        let root = &self.documents[document].json;
        let json = match fragment {
            "" => Some(root),
            _ if fragment.starts_with('/') => root.pointer(&decoded(fragment)),
            anchor => anchored(root, anchor),
        };
        json.map(|json| Place { document, json })
            .ok_or_else(|| Invalid(format!("there is nothing at {reference}, which is the target of a $ref")))
    }

    /// Finds a document by suffix. A `$ref` that was resolved against `$id` ends with the reference's name.
    fn ends_with(&self, name: &str) -> Option<usize> {
        let is_meant = |document: &super::Document| {
            !document.name.is_empty() && name.ends_with(&format!("/{}", document.name.trim_start_matches('/')))
        };
        self.documents.iter().position(is_meant)
    }
}

fn types<'a>(place: Place<'a>, object: &'a Map<String, Json>) -> Option<Shape<'a>> {
    let known = |name: &str| TYPES.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
    let kinds: Vec<Type> = match object.get("type") {
        Some(Json::String(name)) => known(name).into_iter().collect(),
        Some(Json::Array(names)) => names.iter().filter_map(Json::as_str).filter_map(known).collect(),
        _ => {
            let is_meant = |keywords: &[&str]| keywords.iter().any(|keyword| object.contains_key(*keyword));
            let meant: Vec<Type> =
                MEANT.iter().filter(|(_, keywords)| is_meant(keywords)).map(|(kind, _)| *kind).collect();
            return match meant.as_slice() {
                [] => None,
                [kind] => Some(Shape::Typed(*kind, place, object)),
                _ => Some(combined(Combination::All, &meant, place, object)),
            };
        }
    };
    match kinds.as_slice() {
        [kind] => Some(Shape::Typed(*kind, place, object)),
        _ => Some(combined(Combination::Any, &kinds, place, object)),
    }
}

fn combined<'a>(how: Combination, kinds: &[Type], place: Place<'a>, object: &'a Map<String, Json>) -> Shape<'a> {
    Shape::Combined(how, kinds.iter().map(|kind| Part::Keyword(Shape::Typed(*kind, place, object))).collect())
}

fn anchored<'a>(json: &'a Json, anchor: &str) -> Option<&'a Json> {
    let is_it = |name: &str| json.get(name).and_then(Json::as_str).map(|id| id.trim_start_matches('#')) == Some(anchor);
    if is_it("$anchor") || is_it("$id") {
        return Some(json);
    }
    match json {
        Json::Array(items) => items.iter().find_map(|item| anchored(item, anchor)),
        Json::Object(object) => object.values().find_map(|value| anchored(value, anchor)),
        _ => None,
    }
}

/// Rejects schemas that no validator could use: unknown types, keywords with the wrong value type, and dangling
/// references.
pub(super) fn check(schema: &Schema) -> Result<(), Invalid> {
    for document in 0..schema.documents.len() {
        check_place(schema, Place { document, json: &schema.documents[document].json })?;
    }
    Ok(())
}

fn check_place(schema: &Schema, place: Place<'_>) -> Result<(), Invalid> {
    let object = match place.json {
        Json::Bool(_) => return Ok(()),
        Json::Object(object) => object,
        other => return Err(Invalid(format!("a schema must be an object, true or false, not {other}"))),
    };
    if object.get("$ref").is_some_and(Json::is_string) {
        schema.follow(place)?;
    }
    check_types(object)?;
    check_limits(object)?;
    for (keyword, value) in object {
        match (keyword.as_str(), value) {
            (
                "properties" | "patternProperties" | "definitions" | "$defs" | "dependentSchemas",
                Json::Object(inner),
            ) => {
                inner.values().try_for_each(|json| check_place(schema, place.inside(json)))?;
            }
            ("allOf" | "anyOf" | "oneOf" | "prefixItems", Json::Array(inner)) | ("items", Json::Array(inner)) => {
                inner.iter().try_for_each(|json| check_place(schema, place.inside(json)))?;
            }
            (
                "items"
                | "additionalItems"
                | "additionalProperties"
                | "not"
                | "contains"
                | "propertyNames"
                | "if"
                | "then"
                | "else",
                json,
            ) => check_place(schema, place.inside(json))?,
            ("properties" | "patternProperties" | "definitions" | "$defs" | "allOf" | "anyOf" | "oneOf", other) => {
                return Err(Invalid(format!("{keyword} is {other}")));
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_types(object: &Map<String, Json>) -> Result<(), Invalid> {
    let is_known = |name: &Json| TYPES.iter().any(|(known, _)| name.as_str() == Some(known));
    match object.get("type") {
        None => Ok(()),
        Some(Json::Array(names)) if names.iter().all(is_known) => Ok(()),
        Some(name) if is_known(name) => Ok(()),
        Some(other) => Err(Invalid(format!("there is no type {other}"))),
    }
}

fn check_limits(object: &Map<String, Json>) -> Result<(), Invalid> {
    let is_number = ["minimum", "maximum", "multipleOf"];
    let is_count = ["minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"];
    let wrong = |keyword: &&&str| match object.get(**keyword) {
        None => false,
        Some(value) if is_number.contains(*keyword) => !value.is_number(),
        Some(value) => value.as_f64().is_none_or(|value| value < 0.0 || value.fract() != 0.0),
    };
    match is_number.iter().chain(&is_count).find(wrong) {
        None => Ok(()),
        Some(keyword) => Err(Invalid(format!("{keyword} is {}", object[*keyword]))),
    }
}
