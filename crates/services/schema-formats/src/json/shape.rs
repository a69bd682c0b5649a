//! Reduces a JSON subschema to the form used in compatibility checks: a single type, a list of values, or a combination
//! (`anyOf`, `oneOf` or `allOf`).

use super::Schema;
use crate::parsing::ValidationError;
use crate::text::percent_decode;
use serde_json::{Map, Value as Json};

/// A subschema, with the index of the document that contains it: either the schema itself or one that it references.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subschema<'a> {
    pub(super) document_index: usize,
    pub(super) json: &'a Json,
}

/// The values that JSON Schema's `type` keyword can have.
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
#[expect(
    clippy::enum_variant_names,
    reason = "these are the keywords of JSON Schema"
)]
pub(super) enum Combination {
    AllOf,
    AnyOf,
    OneOf,
}

#[derive(Clone, Debug)]
pub(super) enum SchemaShape<'a> {
    /// `true` or `{}`: every value.
    Any,
    /// `false`: no value.
    Never,
    /// A single JSON type. The map holds the subschema's keywords, which may constrain the values further.
    Typed(Type, Subschema<'a>, &'a Map<String, Json>),
    Const(&'a Json),
    Enum(&'a [Json]),
    Not(Subschema<'a>),
    Combined(Combination, Vec<CombinationPart<'a>>),
}

/// One member of an `anyOf`, `oneOf` or `allOf` combination. A member is either a subschema or a constraint derived
/// from one keyword, such as `type`, of the enclosing schema.
#[derive(Clone, Debug)]
pub(super) enum CombinationPart<'a> {
    Schema(Subschema<'a>),
    Keyword(SchemaShape<'a>),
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
const TYPE_IMPLYING_KEYWORDS: [(Type, &[&str]); 4] = [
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
    (
        Type::Array,
        &[
            "items",
            "prefixItems",
            "additionalItems",
            "minItems",
            "maxItems",
            "uniqueItems",
            "contains",
        ],
    ),
    (Type::String, &["minLength", "maxLength", "pattern"]),
    (
        Type::Number,
        &[
            "minimum",
            "maximum",
            "exclusiveMinimum",
            "exclusiveMaximum",
            "multipleOf",
        ],
    ),
];

const COMBINATIONS: [(&str, Combination); 3] = [
    ("allOf", Combination::AllOf),
    ("anyOf", Combination::AnyOf),
    ("oneOf", Combination::OneOf),
];

/// Maximum length of a `$ref` chain.
const MAX_REF_CHAIN: usize = 100;

impl<'a> Subschema<'a> {
    pub(super) fn child(self, json: &'a Json) -> Subschema<'a> {
        Subschema { json, ..self }
    }
}

impl Schema {
    pub(super) fn root(&self) -> Subschema<'_> {
        Subschema {
            document_index: 0,
            json: &self.documents[0].json,
        }
    }

    /// Reduces a subschema to the simplified form (`SchemaShape`) that compatibility checks use. Following `$ref`
    /// cannot fail here, because references were validated during parsing.
    pub(super) fn shape<'a>(&'a self, subschema: Subschema<'a>) -> SchemaShape<'a> {
        let subschema = self.follow_refs(subschema).unwrap_or(subschema);
        let object = match subschema.json {
            Json::Bool(false) => return SchemaShape::Never,
            Json::Object(object) => object,
            _ => return SchemaShape::Any,
        };
        let mut parts = Vec::new();
        if let Some(types) = shape_from_types(subschema, object) {
            parts.push(CombinationPart::Keyword(types));
        }
        if let Some(Json::Array(values)) = object.get("enum") {
            parts.push(CombinationPart::Keyword(SchemaShape::Enum(values)));
        }
        if let Some(value) = object.get("const") {
            parts.push(CombinationPart::Keyword(SchemaShape::Const(value)));
        }
        if let Some(inner) = object.get("not") {
            parts.push(CombinationPart::Keyword(SchemaShape::Not(
                subschema.child(inner),
            )));
        }
        for (keyword, combination) in COMBINATIONS {
            if let Some(Json::Array(inner)) = object.get(keyword) {
                let inner = inner
                    .iter()
                    .map(|json| CombinationPart::Schema(subschema.child(json)))
                    .collect();
                parts.push(CombinationPart::Keyword(SchemaShape::Combined(
                    combination,
                    inner,
                )));
            }
        }
        match parts.len() {
            0 => SchemaShape::Any,
            1 => match parts.remove(0) {
                CombinationPart::Keyword(shape) => shape,
                CombinationPart::Schema(subschema) => self.shape(subschema),
            },
            _ => SchemaShape::Combined(Combination::AllOf, parts),
        }
    }

    pub(super) fn part_shape<'a>(&'a self, part: &CombinationPart<'a>) -> SchemaShape<'a> {
        match part {
            CombinationPart::Schema(subschema) => self.shape(*subschema),
            CombinationPart::Keyword(shape) => shape.clone(),
        }
    }

    /// Follows `$ref` to the schema that it names.
    pub(super) fn follow_refs<'a>(
        &'a self,
        mut subschema: Subschema<'a>,
    ) -> Result<Subschema<'a>, ValidationError> {
        for _ in 0..MAX_REF_CHAIN {
            let Some(Json::String(reference)) = subschema.json.get("$ref") else {
                return Ok(subschema);
            };
            subschema = self.resolve_ref(subschema.document_index, reference)?;
        }
        Err(ValidationError("a $ref refers to itself".to_owned()))
    }

    pub(super) fn resolve_ref(
        &self,
        from: usize,
        reference: &str,
    ) -> Result<Subschema<'_>, ValidationError> {
        let (name, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let is_match = |document_index: &super::Document| {
            document_index.name == name
                || document_index.json.get("$id").and_then(Json::as_str) == Some(name)
        };
        let document_index = match name {
            "" => Some(from),
            _ => self
                .documents
                .iter()
                .position(is_match)
                .or_else(|| self.find_document_by_suffix(name)),
        };
        let document_index = document_index.ok_or_else(|| {
            ValidationError(format!(
                "cannot resolve $ref: the schema has no reference named {name}"
            ))
        })?;
        let root = &self.documents[document_index].json;
        let json = match fragment {
            "" => Some(root),
            _ if fragment.starts_with('/') => root.pointer(&percent_decode(fragment)),
            anchor => find_anchor(root, anchor),
        };
        json.map(|json| Subschema {
            document_index,
            json,
        })
        .ok_or_else(|| ValidationError(format!("cannot resolve $ref: {reference} does not exist")))
    }

    /// Returns the index of the document whose name is a suffix of the `$ref` target `name`. An exact match is not
    /// enough, because resolving a `$ref` against `$id` puts a base URI in front of the document name.
    fn find_document_by_suffix(&self, name: &str) -> Option<usize> {
        let is_match = |document: &super::Document| {
            !document.name.is_empty()
                && name.ends_with(&format!("/{}", document.name.trim_start_matches('/')))
        };
        self.documents.iter().position(is_match)
    }
}

fn shape_from_types<'a>(
    subschema: Subschema<'a>,
    object: &'a Map<String, Json>,
) -> Option<SchemaShape<'a>> {
    let known = |name: &str| {
        TYPES
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, kind)| *kind)
    };
    let kinds: Vec<Type> = match object.get("type") {
        Some(Json::String(name)) => known(name).into_iter().collect(),
        Some(Json::Array(names)) => names
            .iter()
            .filter_map(Json::as_str)
            .filter_map(known)
            .collect(),
        _ => {
            let is_match =
                |keywords: &[&str]| keywords.iter().any(|keyword| object.contains_key(*keyword));
            let implied: Vec<Type> = TYPE_IMPLYING_KEYWORDS
                .iter()
                .filter(|(_, keywords)| is_match(keywords))
                .map(|(kind, _)| *kind)
                .collect();
            return match implied.as_slice() {
                [] => None,
                [kind] => Some(SchemaShape::Typed(*kind, subschema, object)),
                _ => Some(combine_types(
                    Combination::AllOf,
                    &implied,
                    subschema,
                    object,
                )),
            };
        }
    };
    match kinds.as_slice() {
        [kind] => Some(SchemaShape::Typed(*kind, subschema, object)),
        _ => Some(combine_types(Combination::AnyOf, &kinds, subschema, object)),
    }
}

fn combine_types<'a>(
    combination: Combination,
    kinds: &[Type],
    subschema: Subschema<'a>,
    object: &'a Map<String, Json>,
) -> SchemaShape<'a> {
    SchemaShape::Combined(
        combination,
        kinds
            .iter()
            .map(|kind| CombinationPart::Keyword(SchemaShape::Typed(*kind, subschema, object)))
            .collect(),
    )
}

fn find_anchor<'a>(json: &'a Json, anchor: &str) -> Option<&'a Json> {
    let is_match = |name: &str| {
        json.get(name)
            .and_then(Json::as_str)
            .map(|id| id.trim_start_matches('#'))
            == Some(anchor)
    };
    if is_match("$anchor") || is_match("$id") {
        return Some(json);
    }
    match json {
        Json::Array(items) => items.iter().find_map(|item| find_anchor(item, anchor)),
        Json::Object(object) => object.values().find_map(|value| find_anchor(value, anchor)),
        _ => None,
    }
}

/// Rejects schemas that no validator could use: unknown types, keywords with the wrong value type, and dangling
/// references.
pub(super) fn check_well_formed(schema: &Schema) -> Result<(), ValidationError> {
    for document_index in 0..schema.documents.len() {
        check_subschema(
            schema,
            Subschema {
                document_index,
                json: &schema.documents[document_index].json,
            },
        )?;
    }
    Ok(())
}

fn check_subschema(schema: &Schema, subschema: Subschema<'_>) -> Result<(), ValidationError> {
    let object = match subschema.json {
        Json::Bool(_) => return Ok(()),
        Json::Object(object) => object,
        other => {
            return Err(ValidationError(format!(
                "a schema must be an object, true or false, not {other}"
            )));
        }
    };
    if object.get("$ref").is_some_and(Json::is_string) {
        schema.follow_refs(subschema)?;
    }
    check_types(object)?;
    check_limits(object)?;
    for (keyword, value) in object {
        match (keyword.as_str(), value) {
            (
                "properties" | "patternProperties" | "definitions" | "$defs" | "dependentSchemas",
                Json::Object(inner),
            ) => {
                inner
                    .values()
                    .try_for_each(|json| check_subschema(schema, subschema.child(json)))?;
            }
            ("allOf" | "anyOf" | "oneOf" | "prefixItems", Json::Array(inner))
            | ("items", Json::Array(inner)) => {
                inner
                    .iter()
                    .try_for_each(|json| check_subschema(schema, subschema.child(json)))?;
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
            ) => check_subschema(schema, subschema.child(json))?,
            (
                "properties" | "patternProperties" | "definitions" | "$defs" | "allOf" | "anyOf"
                | "oneOf",
                other,
            ) => {
                return Err(ValidationError(format!("{keyword} is {other}")));
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_types(object: &Map<String, Json>) -> Result<(), ValidationError> {
    let is_known = |name: &Json| TYPES.iter().any(|(known, _)| name.as_str() == Some(known));
    match object.get("type") {
        None => Ok(()),
        Some(Json::Array(names)) if names.iter().all(is_known) => Ok(()),
        Some(name) if is_known(name) => Ok(()),
        Some(other) => Err(ValidationError(format!("unknown type {other}"))),
    }
}

fn check_limits(object: &Map<String, Json>) -> Result<(), ValidationError> {
    let is_number = ["minimum", "maximum", "multipleOf"];
    let is_count = [
        "minLength",
        "maxLength",
        "minItems",
        "maxItems",
        "minProperties",
        "maxProperties",
    ];
    let is_invalid = |keyword: &&&str| match object.get(**keyword) {
        None => false,
        Some(value) if is_number.contains(*keyword) => !value.is_number(),
        Some(value) => value
            .as_f64()
            .is_none_or(|value| value < 0.0 || value.fract() != 0.0),
    };
    match is_number.iter().chain(&is_count).find(is_invalid) {
        None => Ok(()),
        Some(keyword) => Err(ValidationError(format!(
            "{keyword} is {}",
            object[*keyword]
        ))),
    }
}
