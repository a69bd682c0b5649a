//! Parses Avro schema text. The JSON parser bounds the nesting depth.

use super::schema::{Field, Name, NamedType, NamedTypeBody, Schema, TypeKind, TypeNode};
use crate::parsing::{ReferencedSchema, ValidationError};
use serde_json::{Map, Value as Json};
use std::collections::{BTreeMap, BTreeSet};

/// Attribute names that Avro reserves in type definitions. If one of them appears on a type to which it does not apply,
/// the parser drops the attribute.
const RESERVED_TYPE_ATTRIBUTES: [&str; 10] = [
    "doc",
    "fields",
    "items",
    "name",
    "namespace",
    "size",
    "symbols",
    "values",
    "type",
    "aliases",
];
const RESERVED_FIELD_ATTRIBUTES: [&str; 6] = ["default", "doc", "name", "order", "type", "aliases"];

type Object = Map<String, Json>;

pub(super) fn parse(text: &str, imports: &[ReferencedSchema]) -> Result<Schema, ValidationError> {
    let mut parser = Parser::default();
    for import in imports {
        let json = parse_json(&import.text)?;
        parser
            .parse_node(&json, None)
            .map_err(ValidationError::from)
            .map_err(|ValidationError(reason)| {
                ValidationError(format!("in reference {}: {reason}", import.name))
            })?;
    }

    let imported_type_count = parser.names.len();
    let root = parser.parse_node(&parse_json(text)?, None)?;

    let names = parser
        .names
        .into_iter()
        .map(|named| named.expect("every named type should be complete after parsing"))
        .collect();
    Ok(Schema {
        names,
        imported_type_count,
        root,
        write_rule: None,
    })
}

fn parse_json(text: &str) -> Result<Json, ValidationError> {
    serde_json::from_str(text)
        .map_err(|error| ValidationError(format!("the schema is not valid JSON: {error}")))
}

/// The reason why a type is invalid.
enum ParseError {
    /// The message already refers to a field.
    Field(String),
    /// The message does not say which field has the type.
    Type(String),
}

impl ParseError {
    /// Adds a field's name to the message, unless it already refers to a field.
    fn with_field_name(self, name: &str) -> ParseError {
        match self {
            ParseError::Field(reason) => ParseError::Field(reason),
            ParseError::Type(reason) => ParseError::Field(format!("{reason} (field {name})")),
        }
    }
}

impl From<ValidationError> for ParseError {
    fn from(ValidationError(reason): ValidationError) -> Self {
        ParseError::Type(reason)
    }
}

impl From<ParseError> for ValidationError {
    fn from(error: ParseError) -> Self {
        let (ParseError::Field(reason) | ParseError::Type(reason)) = error;
        ValidationError(reason)
    }
}

#[derive(Default)]
struct Parser {
    /// The named types. An entry is reserved as `None` while the type's fields are being parsed, so that the fields can
    /// refer to the type recursively.
    names: Vec<Option<NamedType>>,
    index_by_name: BTreeMap<String, usize>,
}

impl Parser {
    fn parse_node(&mut self, json: &Json, space: Option<&str>) -> Result<TypeNode, ParseError> {
        match json {
            Json::String(name) => Ok(self.resolve_name(name, space)?),
            Json::Array(branches) => self.parse_union(branches, space),
            Json::Object(object) => self.parse_object(object, space),
            _ => Err(ValidationError(format!("Schema not yet supported: {json}")).into()),
        }
    }

    /// Resolves the name of a primitive type, or of a named type that was declared earlier.
    fn resolve_name(&self, text: &str, space: Option<&str>) -> Result<TypeNode, ValidationError> {
        if let Some(kind) = parse_primitive(text) {
            return Ok(TypeNode::plain(kind));
        }

        let full_name = Name::new(text, space).full_name();
        // An unqualified name may also refer to a type in the null namespace.
        let index = self
            .index_by_name
            .get(&full_name)
            .or_else(|| self.index_by_name.get(text));

        match index {
            Some(index) => Ok(TypeNode::plain(TypeKind::Named(*index))),
            None => Err(ValidationError(format!("Undefined schema: {full_name}"))),
        }
    }

    fn parse_union(
        &mut self,
        branches: &[Json],
        space: Option<&str>,
    ) -> Result<TypeNode, ParseError> {
        let branches = branches
            .iter()
            .map(|branch| self.parse_node(branch, space))
            .collect::<Result<Vec<_>, _>>()?;
        check_union_branches(&branches)?;

        Ok(TypeNode::plain(TypeKind::Union(branches)))
    }

    /// Parses a type that is written as a JSON object with a `type` attribute.
    fn parse_object(
        &mut self,
        object: &Object,
        space: Option<&str>,
    ) -> Result<TypeNode, ParseError> {
        let type_name = type_attribute(object)?;

        let kind = match type_name {
            "array" => {
                let items = required_attribute(object, "items")?;
                TypeKind::Array(Box::new(self.parse_node(items, space)?))
            }
            "map" => {
                let values = required_attribute(object, "values")?;
                TypeKind::Map(Box::new(self.parse_node(values, space)?))
            }
            "record" | "error" | "enum" | "fixed" => {
                return self.parse_named(type_name, object, space);
            }
            _ => match parse_primitive(type_name) {
                Some(primitive) => primitive,
                None => {
                    return self
                        .resolve_name(type_name, space)
                        .map_err(|_| missing_type_error().into());
                }
            },
        };

        Ok(TypeNode {
            kind,
            attributes: custom_attributes(object, &RESERVED_TYPE_ATTRIBUTES),
        })
    }

    /// Parses the definition of a record, error, enum or fixed type, and returns a reference to it.
    fn parse_named(
        &mut self,
        kind: &str,
        object: &Object,
        space: Option<&str>,
    ) -> Result<TypeNode, ParseError> {
        let name = parse_type_name(kind, object, space)?;
        // Declare the name before parsing the body, because a record's fields may refer to the record.
        let index = self.declare(&name)?;

        let body = match kind {
            "enum" => parse_enum(object)?,
            "fixed" => parse_fixed(object)?,
            _ => NamedTypeBody::Record {
                is_error: kind == "error",
                fields: self.parse_fields(object, name.namespace.as_deref())?,
            },
        };

        let aliases = string_list(object, "aliases")?
            .iter()
            .map(|alias| Name::new(alias, name.namespace.as_deref()))
            .collect();
        let mut attributes = custom_attributes(object, &RESERVED_TYPE_ATTRIBUTES);
        // An enum's default is stored in `body`, so it is not a custom attribute.
        if kind == "enum" {
            attributes.shift_remove("default");
        }
        let doc = string_attribute(object, "doc")?.map(str::to_owned);

        self.names[index] = Some(NamedType {
            name,
            doc,
            aliases,
            attributes,
            body,
        });
        Ok(TypeNode::plain(TypeKind::Named(index)))
    }

    /// Reserves the index of a named type, so that its fields can refer to it.
    fn declare(&mut self, name: &Name) -> Result<usize, ValidationError> {
        let index = self.names.len();
        let previous = self.index_by_name.insert(name.full_name(), index);
        if previous.is_some() {
            return Err(ValidationError(format!(
                "Can't redefine: {}",
                name.full_name()
            )));
        }

        self.names.push(None);
        Ok(index)
    }

    fn parse_fields(
        &mut self,
        object: &Object,
        space: Option<&str>,
    ) -> Result<Vec<Field>, ParseError> {
        let Some(Json::Array(items)) = object.get("fields") else {
            return Err(ValidationError("Record has no fields".to_owned()).into());
        };

        let mut fields: Vec<Field> = Vec::with_capacity(items.len());
        let mut names = BTreeSet::new();
        for item in items {
            let Json::Object(item) = item else {
                return Err(ParseError::Field(format!(
                    "a field is not a JSON object: {item}"
                )));
            };

            let field = self.parse_field(item, space)?;
            if !names.insert(field.name.clone()) {
                return Err(ParseError::Field(format!(
                    "Duplicate field {} in record",
                    field.name
                )));
            }
            fields.push(field);
        }

        Ok(fields)
    }

    fn parse_field(&mut self, object: &Object, space: Option<&str>) -> Result<Field, ParseError> {
        let name = string_attribute(object, "name")?
            .ok_or_else(|| ParseError::Field("No field name".to_owned()))?;
        check_name(name)?;

        let Some(field_type) = object.get("type") else {
            return Err(ParseError::Field(format!("No field type: {name}")));
        };
        let node = self
            .parse_node(field_type, space)
            .map_err(|error| error.with_field_name(name))?;
        let order = parse_order(object, name)?;

        Ok(Field {
            name: name.to_owned(),
            doc: string_attribute(object, "doc")?.map(str::to_owned),
            node,
            default: object.get("default").cloned(),
            order,
            aliases: string_list(object, "aliases")?,
            attributes: custom_attributes(object, &RESERVED_FIELD_ATTRIBUTES),
        })
    }
}

/// Rejects a union that directly contains another union, or the same type twice.
fn check_union_branches(branches: &[TypeNode]) -> Result<(), ValidationError> {
    let mut seen = BTreeSet::new();

    for branch in branches {
        let name = match &branch.kind {
            TypeKind::Union(_) => return Err(ValidationError("Nested union".to_owned())),
            TypeKind::Named(index) => format!("type {index}"),
            other => format!("{:?}", std::mem::discriminant(other)),
        };
        if !seen.insert(name) {
            return Err(ValidationError(
                "Duplicate in union: each type may appear only once".to_owned(),
            ));
        }
    }

    Ok(())
}

/// Parses and validates the name of a named type that is defined within the namespace `space`.
fn parse_type_name(
    kind: &str,
    object: &Object,
    space: Option<&str>,
) -> Result<Name, ValidationError> {
    let text = string_attribute(object, "name")?
        .ok_or_else(|| ValidationError(format!("No name in schema: {kind}")))?;
    let own_space = string_attribute(object, "namespace")?;
    let name = Name::new(text, own_space.or(space));

    check_name(&name.name)?;
    if let Some(namespace) = &name.namespace {
        namespace.split('.').try_for_each(check_name)?;
    }

    if name.namespace.is_none() && parse_primitive(&name.name).is_some() {
        return Err(ValidationError(format!(
            "Schemas may not be named after primitives: {}",
            name.name
        )));
    }

    Ok(name)
}

/// Parses the sort order of the field `name`. Returns `None` for the default, ascending.
fn parse_order(object: &Object, name: &str) -> Result<Option<String>, ParseError> {
    let Some(order) = string_attribute(object, "order")? else {
        return Ok(None);
    };

    let order = order.to_ascii_lowercase();
    match order.as_str() {
        "ascending" => Ok(None),
        "descending" | "ignore" => Ok(Some(order)),
        _ => Err(ParseError::Field(format!(
            "field {name} has an invalid order: {order}"
        ))),
    }
}

fn type_attribute(object: &Object) -> Result<&str, ValidationError> {
    match object.get("type") {
        Some(Json::String(name)) => Ok(name),
        Some(_) => Err(missing_type_error()),
        None => Err(ValidationError(format!(
            "No type: {}",
            Json::Object(object.clone())
        ))),
    }
}

fn required_attribute<'a>(object: &'a Object, name: &str) -> Result<&'a Json, ValidationError> {
    object
        .get(name)
        .ok_or_else(|| ValidationError(format!("no {name}: {}", Json::Object(object.clone()))))
}

fn missing_type_error() -> ValidationError {
    ValidationError(
        "A schema \"type\" MUST be a primitive type or one of \"enum\", \"fixed\", \"record\", \"error\", \"array\" or \
         \"map\"."
            .to_owned(),
    )
}

fn parse_enum(object: &Object) -> Result<NamedTypeBody, ValidationError> {
    if !object.get("symbols").is_some_and(Json::is_array) {
        return Err(ValidationError("Enum has no symbols".to_owned()));
    }

    let symbols = string_list(object, "symbols")?;
    let mut seen = BTreeSet::new();
    for symbol in &symbols {
        check_name(symbol)?;
        if !seen.insert(symbol) {
            return Err(ValidationError(format!("Duplicate enum symbol: {symbol}")));
        }
    }

    let default = string_attribute(object, "default")?.map(str::to_owned);
    if let Some(default) = &default
        && !symbols.contains(default)
    {
        return Err(ValidationError(format!(
            "The Enum Default: {default} is not in the enum symbol set"
        )));
    }

    Ok(NamedTypeBody::Enum { symbols, default })
}

fn parse_fixed(object: &Object) -> Result<NamedTypeBody, ValidationError> {
    let size = object
        .get("size")
        .and_then(Json::as_u64)
        .and_then(|size| i32::try_from(size).ok());
    let size = size.ok_or_else(|| ValidationError("Invalid or no size".to_owned()))?;
    Ok(NamedTypeBody::Fixed {
        size: size as usize,
    })
}

fn parse_primitive(name: &str) -> Option<TypeKind> {
    Some(match name {
        "null" => TypeKind::Null,
        "boolean" => TypeKind::Boolean,
        "int" => TypeKind::Int,
        "long" => TypeKind::Long,
        "float" => TypeKind::Float,
        "double" => TypeKind::Double,
        "bytes" => TypeKind::Bytes,
        "string" => TypeKind::String,
        _ => return None,
    })
}

fn check_name(name: &str) -> Result<(), ValidationError> {
    let mut chars = name.chars();
    let first = chars
        .next()
        .ok_or_else(|| ValidationError("Empty name".to_owned()))?;
    if !(first.is_alphabetic() || first == '_') {
        return Err(ValidationError(format!(
            "Illegal initial character: {name}"
        )));
    }
    if !chars.all(|c| c.is_alphanumeric() || c == '_') {
        return Err(ValidationError(format!("Illegal character in: {name}")));
    }

    Ok(())
}

fn string_attribute<'a>(
    object: &'a Object,
    name: &str,
) -> Result<Option<&'a str>, ValidationError> {
    match object.get(name) {
        None | Some(Json::Null) => Ok(None),
        Some(Json::String(text)) => Ok(Some(text)),
        Some(other) => Err(ValidationError(format!(
            "`{name}` is not a string: {other}"
        ))),
    }
}

fn string_list(object: &Object, name: &str) -> Result<Vec<String>, ValidationError> {
    let invalid = || ValidationError(format!("`{name}` is not a list of strings"));
    match object.get(name) {
        None => Ok(Vec::new()),
        Some(Json::Array(items)) => items
            .iter()
            .map(|item| item.as_str().map(str::to_owned).ok_or_else(invalid))
            .collect(),
        Some(_) => Err(invalid()),
    }
}

fn custom_attributes(object: &Object, known: &[&str]) -> Map<String, Json> {
    object
        .iter()
        .filter(|(name, _)| !known.contains(&name.as_str()))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect()
}
