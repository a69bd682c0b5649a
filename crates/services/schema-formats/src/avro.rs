//! Avro schemas, compatibility checks and binary encoding.
//!
//! This is a custom implementation because the `apache-avro` crate disagrees with Avro's Java library on 25 of the 85
//! schema pairs in `testdata/avro-pairs.jsonl`. The crate uses a field's default even when an alias matches a field of
//! the writer schema, and chooses between two types by structure instead of by name. The crate also drops attributes
//! that must be kept in a registered schema's text.

mod compatibility;
mod decode;
mod encode;
mod logical_type;
mod parse;
mod print;
mod resolve;
mod sample;
mod value;

use crate::parsing::{ReferencedSchema, ValidationError};
pub(crate) use compatibility::find_incompatibilities;
pub(crate) use sample::sample;
use serde_json::{Map, Value as Json};
pub use value::{JsonForm, Value};

/// Maximum nesting depth of values. Each level of a recursive type can be encoded in one byte, so without a limit a
/// small input could overflow the stack.
const MAX_DEPTH: usize = 100;

/// A parsed Avro schema, including the named types that it defines and those that it imports from referenced schemas.
#[derive(Clone, Debug)]
pub struct Schema {
    names: Vec<NamedType>,
    /// The number of types at the start of `names` that were imported from referenced schemas.
    imported_type_count: usize,
    root: TypeNode,
}

/// A type as it appears at one place in a schema, together with the custom attributes specified at that place.
#[derive(Clone, Debug)]
struct TypeNode {
    kind: TypeKind,
    attributes: Map<String, Json>,
}

#[derive(Clone, Debug)]
enum TypeKind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(Box<TypeNode>),
    Map(Box<TypeNode>),
    Union(Vec<TypeNode>),
    /// A reference to a named type, as an index into [`Schema::names`]. The indirection allows types to be recursive.
    Named(usize),
}

#[derive(Clone, Debug)]
struct NamedType {
    name: Name,
    doc: Option<String>,
    aliases: Vec<Name>,
    attributes: Map<String, Json>,
    body: NamedTypeBody,
}

#[derive(Clone, Debug)]
enum NamedTypeBody {
    Record {
        is_error: bool,
        fields: Vec<Field>,
    },
    Enum {
        symbols: Vec<String>,
        default: Option<String>,
    },
    Fixed {
        size: usize,
    },
}

#[derive(Clone, Debug)]
struct Field {
    name: String,
    doc: Option<String>,
    node: TypeNode,
    default: Option<Json>,
    /// The field's sort order: `descending` or `ignore`. `None` means the default, ascending.
    order: Option<String>,
    aliases: Vec<String>,
    attributes: Map<String, Json>,
}

/// The name of a type, with its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    namespace: Option<String>,
    name: String,
}

impl Name {
    /// Parses a name within the namespace `space`. A dotted name specifies its own namespace.
    fn new(text: &str, space: Option<&str>) -> Name {
        match text.rsplit_once('.') {
            Some((space, name)) => Name {
                namespace: non_empty(space),
                name: name.to_owned(),
            },
            None => Name {
                namespace: space.and_then(non_empty),
                name: text.to_owned(),
            },
        }
    }

    fn full_name(&self) -> String {
        match &self.namespace {
            Some(space) => format!("{space}.{}", self.name),
            None => self.name.clone(),
        }
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl Schema {
    /// Parses a schema. It may refer to the types in `imports` by name.
    ///
    /// # Errors
    /// Returns an error if the text is not a valid Avro schema.
    pub fn parse(text: &str, imports: &[ReferencedSchema]) -> Result<Schema, ValidationError> {
        parse::parse(text, imports)
    }

    /// Returns the schema as Avro's Java library prints it, which is the form that registries store.
    #[must_use]
    pub fn to_text(&self) -> String {
        print::print(self, print::PrintStyle::Registered)
    }

    /// Returns the schema text with custom attributes sorted by name.
    #[must_use]
    pub fn to_normalized_text(&self) -> String {
        print::print(self, print::PrintStyle::Normalized)
    }

    /// Returns the schema text with each referenced type inlined at its first use.
    #[must_use]
    pub fn to_resolved_text(&self) -> String {
        print::print(self, print::PrintStyle::Resolved)
    }

    /// Decodes one value that was written with this schema.
    ///
    /// # Errors
    /// Returns an error if the bytes are not exactly one valid value.
    pub fn decode(&self, bytes: &[u8]) -> Result<Value, ValidationError> {
        decode::decode(self, bytes)
    }

    /// Resolves a value written with `writer` to this schema. Matches fields by name or alias, fills in defaults for
    /// missing fields, and promotes numbers.
    ///
    /// # Errors
    /// Returns an error if this schema cannot represent the value.
    pub fn resolve(&self, writer: &Schema, value: Value) -> Result<Value, ValidationError> {
        resolve::resolve(self, writer, value)
    }

    /// Encodes a JSON value in Avro's binary encoding. Regardless of `form`, a union value may be given bare, as in
    /// `"x"`, or tagged with its type, as in `{"string": "x"}`.
    ///
    /// # Errors
    /// Returns an error if the JSON does not match the schema.
    pub fn encode(&self, json: &Json, form: JsonForm) -> Result<Vec<u8>, ValidationError> {
        encode::encode(self, json, form)
    }

    /// Converts a value to JSON.
    #[must_use]
    pub fn to_json(&self, value: &Value, form: JsonForm) -> Json {
        value::to_json(self, &self.root, value, form)
    }

    /// Returns whether the schema is just the primitive type `bytes`. Records with this schema contain the bytes
    /// without Avro's length prefix.
    #[must_use]
    pub fn is_plain_bytes(&self) -> bool {
        matches!(self.root.kind, TypeKind::Bytes)
    }
}

impl TypeNode {
    /// Creates a node without custom attributes.
    fn plain(kind: TypeKind) -> TypeNode {
        TypeNode {
            kind,
            attributes: Map::new(),
        }
    }

    /// Returns the type name used in error messages and as the JSON tag of a union branch.
    fn name(&self, schema: &Schema) -> String {
        match &self.kind {
            TypeKind::Null => "null".to_owned(),
            TypeKind::Boolean => "boolean".to_owned(),
            TypeKind::Int => "int".to_owned(),
            TypeKind::Long => "long".to_owned(),
            TypeKind::Float => "float".to_owned(),
            TypeKind::Double => "double".to_owned(),
            TypeKind::Bytes => "bytes".to_owned(),
            TypeKind::String => "string".to_owned(),
            TypeKind::Array(_) => "array".to_owned(),
            TypeKind::Map(_) => "map".to_owned(),
            TypeKind::Union(_) => "union".to_owned(),
            TypeKind::Named(index) => schema.names[*index].name.full_name(),
        }
    }
}

#[cfg(test)]
mod tests;
