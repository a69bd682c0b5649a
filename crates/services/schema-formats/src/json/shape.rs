//! Reduces a JSON subschema to the form used in compatibility checks: a single type, a list of values, or a combination
//! (`anyOf`, `oneOf` or `allOf`).

use super::schema::Schema;
use crate::parsing::ValidationError;
use crate::text::percent_decode;
use serde_json::{Map, Value as Json};

/// A subschema, with the index of the document that contains it: either the schema itself or one that it references.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subschema<'a> {
    pub(super) document_index: usize,
    pub(super) json: &'a Json,
}

/// A subschema that is a JSON object, with its keywords.
#[derive(Clone, Copy, Debug)]
pub(super) struct TypedSchema<'a> {
    subschema: Subschema<'a>,
    pub(super) keywords: &'a Map<String, Json>,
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
    /// A single JSON type. The subschema's keywords may constrain the values further.
    Typed(Type, TypedSchema<'a>),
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

const SIZE_LIMIT_KEYWORDS: [&str; 6] = [
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "minProperties",
    "maxProperties",
];

/// Maximum length of a `$ref` chain.
const MAX_REF_CHAIN: usize = 100;

impl<'a> Subschema<'a> {
    pub(super) fn child(self, json: &'a Json) -> Subschema<'a> {
        Subschema { json, ..self }
    }
}

impl<'a> TypedSchema<'a> {
    pub(super) fn child(&self, json: &'a Json) -> Subschema<'a> {
        self.subschema.child(json)
    }

    /// Returns the subschema that is the value of a keyword.
    pub(super) fn keyword(&self, name: &str) -> Option<Subschema<'a>> {
        self.keywords.get(name).map(|json| self.child(json))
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
        let keywords = match subschema.json {
            Json::Bool(false) => return SchemaShape::Never,
            Json::Object(object) => object,
            _ => return SchemaShape::Any,
        };

        let mut shapes = keyword_shapes(TypedSchema {
            subschema,
            keywords,
        });
        match shapes.len() {
            0 => SchemaShape::Any,
            1 => shapes.remove(0),
            _ => {
                let parts = shapes.into_iter().map(CombinationPart::Keyword).collect();
                SchemaShape::Combined(Combination::AllOf, parts)
            }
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

    /// Resolves one `$ref` that appears in the document with the index `from`.
    pub(super) fn resolve_ref(
        &self,
        from: usize,
        reference: &str,
    ) -> Result<Subschema<'_>, ValidationError> {
        let (name, fragment) = reference.split_once('#').unwrap_or((reference, ""));

        let document_index = match name {
            "" => from,
            _ => self.find_document(name)?,
        };

        let root = &self.documents[document_index].json;
        let json = match fragment {
            "" => Some(root),
            _ if fragment.starts_with('/') => root.pointer(&percent_decode(fragment)),
            anchor => find_anchor(root, anchor),
        };

        match json {
            Some(json) => Ok(Subschema {
                document_index,
                json,
            }),
            None => Err(ValidationError(format!(
                "cannot resolve $ref: {reference} does not exist"
            ))),
        }
    }

    /// Returns the index of the document with this name or `$id`, or else of one whose name is a suffix of `name`.
    fn find_document(&self, name: &str) -> Result<usize, ValidationError> {
        let exact = self.documents.iter().position(|document| {
            document.name == name || document.json["$id"].as_str() == Some(name)
        });

        exact
            .or_else(|| self.find_document_by_suffix(name))
            .ok_or_else(|| {
                ValidationError(format!(
                    "cannot resolve $ref: the schema has no reference named {name}"
                ))
            })
    }

    /// Returns the index of the document whose name is a suffix of the `$ref` target `name`. An exact match is not
    /// enough, because resolving a `$ref` against `$id` puts a base URI in front of the document name.
    fn find_document_by_suffix(&self, name: &str) -> Option<usize> {
        let is_match = |document: &super::schema::Document| {
            !document.name.is_empty()
                && name.ends_with(&format!("/{}", document.name.trim_start_matches('/')))
        };
        self.documents.iter().position(is_match)
    }
}

/// Returns one shape for each keyword that constrains the values. A value must match all of them.
fn keyword_shapes(schema: TypedSchema<'_>) -> Vec<SchemaShape<'_>> {
    let mut shapes = Vec::from_iter(shape_from_types(schema));

    if let Some(Json::Array(values)) = schema.keywords.get("enum") {
        shapes.push(SchemaShape::Enum(values));
    }
    if let Some(value) = schema.keywords.get("const") {
        shapes.push(SchemaShape::Const(value));
    }
    if let Some(excluded) = schema.keyword("not") {
        shapes.push(SchemaShape::Not(excluded));
    }

    for (keyword, combination) in COMBINATIONS {
        if let Some(Json::Array(members)) = schema.keywords.get(keyword) {
            let parts = members
                .iter()
                .map(|json| CombinationPart::Schema(schema.child(json)))
                .collect();
            shapes.push(SchemaShape::Combined(combination, parts));
        }
    }

    shapes
}

/// Returns the shape of the types that a schema declares or implies, or `None` if it has none.
fn shape_from_types(schema: TypedSchema<'_>) -> Option<SchemaShape<'_>> {
    let names = match schema.keywords.get("type") {
        Some(name @ Json::String(_)) => std::slice::from_ref(name),
        Some(Json::Array(names)) => names.as_slice(),
        _ => return shape_from_implied_types(schema),
    };

    let declared: Vec<Type> = names.iter().filter_map(parse_type).collect();
    Some(combine_types(Combination::AnyOf, &declared, schema))
}

fn shape_from_implied_types(schema: TypedSchema<'_>) -> Option<SchemaShape<'_>> {
    let mut implied = Vec::new();
    for (kind, keywords) in TYPE_IMPLYING_KEYWORDS {
        if keywords
            .iter()
            .any(|keyword| schema.keywords.contains_key(*keyword))
        {
            implied.push(kind);
        }
    }
    if implied.is_empty() {
        return None;
    }

    Some(combine_types(Combination::AllOf, &implied, schema))
}

fn parse_type(name: &Json) -> Option<Type> {
    let name = name.as_str()?;
    let (_, kind) = TYPES.iter().find(|(type_name, _)| *type_name == name)?;
    Some(*kind)
}

/// Returns the combination of `kinds`, or the plain type if there is exactly one.
fn combine_types<'a>(
    combination: Combination,
    kinds: &[Type],
    schema: TypedSchema<'a>,
) -> SchemaShape<'a> {
    if let [kind] = kinds {
        return SchemaShape::Typed(*kind, schema);
    }

    let parts = kinds
        .iter()
        .map(|kind| CombinationPart::Keyword(SchemaShape::Typed(*kind, schema)));
    SchemaShape::Combined(combination, parts.collect())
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

/// Checks that a subschema and all subschemas in it are well formed.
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
        for child in keyword_subschemas(keyword, value)? {
            check_subschema(schema, subschema.child(child))?;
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

fn check_types(object: &Map<String, Json>) -> Result<(), ValidationError> {
    let is_known = |name: &Json| parse_type(name).is_some();
    match object.get("type") {
        None => Ok(()),
        Some(Json::Array(names)) if names.iter().all(is_known) => Ok(()),
        Some(name) if is_known(name) => Ok(()),
        Some(other) => Err(ValidationError(format!("unknown type {other}"))),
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

fn is_count(value: &Json) -> bool {
    value
        .as_f64()
        .is_some_and(|value| value >= 0.0 && value.fract() == 0.0)
}
