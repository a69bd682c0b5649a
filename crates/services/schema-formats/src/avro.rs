//! Avro: schemas, their compatibility, and data in its binary encoding.
//!
//! The crate apache-avro reads 25 of the 85 pairs of schemas in `testdata/avro-pairs.jsonl` unlike Avro's Java library:
//! it takes a default where an alias names the written field, or one of two types by structure instead of by name. It
//! does not keep the attributes that make up a registered text either. So the model is our own.

mod compatibility;
mod decimal;
mod decode;
mod encode;
mod logical;
mod parse;
mod print;
mod resolve;
mod value;

use crate::parsing::{Import, Invalid};
pub(crate) use compatibility::differences;
use serde_json::{Map, Value as Json};
pub use value::{Form, Value};

/// Values may be nested so deep. Each level of a recursive type takes a byte, so that data alone could fill any stack.
const DEPTH_MAX: usize = 100;

/// A schema, with the named types of it and of all that it refers to.
#[derive(Clone, Debug)]
pub struct Schema {
    names: Vec<Named>,
    /// The first so many named types come from references.
    imported: usize,
    root: Node,
}

/// A type in its place, with the attributes that Avro gives no meaning.
#[derive(Clone, Debug)]
struct Node {
    kind: Kind,
    attributes: Map<String, Json>,
}

#[derive(Clone, Debug)]
enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(Box<Node>),
    Map(Box<Node>),
    Union(Vec<Node>),
    /// By its place in [`Schema::names`], so that a type may contain itself.
    Named(usize),
}

#[derive(Clone, Debug)]
struct Named {
    name: Name,
    doc: Option<String>,
    aliases: Vec<Name>,
    attributes: Map<String, Json>,
    body: Body,
}

#[derive(Clone, Debug)]
enum Body {
    Record { is_error: bool, fields: Vec<Field> },
    Enum { symbols: Vec<String>, default: Option<String> },
    Fixed { size: usize },
}

#[derive(Clone, Debug)]
struct Field {
    name: String,
    doc: Option<String>,
    node: Node,
    default: Option<Json>,
    /// `descending` or `ignore`; ascending is the default.
    order: Option<String>,
    aliases: Vec<String>,
    attributes: Map<String, Json>,
}

/// The name of a type, with its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    space: Option<String>,
    name: String,
}

impl Name {
    /// A name as it is written inside a namespace: one with dots brings its own.
    fn new(text: &str, space: Option<&str>) -> Name {
        match text.rsplit_once('.') {
            Some((space, name)) => Name { space: some(space), name: name.to_owned() },
            None => Name { space: space.and_then(some), name: text.to_owned() },
        }
    }

    fn full(&self) -> String {
        match &self.space {
            Some(space) => format!("{space}.{}", self.name),
            None => self.name.clone(),
        }
    }
}

fn some(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl Schema {
    /// Parses a schema. The types of `imports` may be used by their names.
    ///
    /// # Errors
    /// When the text is no Avro schema.
    pub fn parse(text: &str, imports: &[Import]) -> Result<Schema, Invalid> {
        parse::parse(text, imports)
    }

    /// The schema as Avro's Java library prints it, which is how registries keep it.
    #[must_use]
    pub fn text(&self) -> String {
        print::print(self, print::Style::Kept)
    }

    /// The same with attributes of no meaning in the order of their names.
    #[must_use]
    pub fn normalized(&self) -> String {
        print::print(self, print::Style::Normalized)
    }

    /// The same with the types of all references written out where they are used first.
    #[must_use]
    pub fn resolved(&self) -> String {
        print::print(self, print::Style::Resolved)
    }

    /// Reads one value that was written under this schema.
    ///
    /// # Errors
    /// When the bytes are not one.
    pub fn decode(&self, bytes: &[u8]) -> Result<Value, Invalid> {
        decode::decode(self, bytes)
    }

    /// Turns a value that `writer` wrote into one of this schema: fields by name or alias, defaults for those that were
    /// not written, numbers as the wider type.
    ///
    /// # Errors
    /// When this schema has no place for the value.
    pub fn resolve(&self, writer: &Schema, value: Value) -> Result<Value, Invalid> {
        resolve::resolve(self, writer, value)
    }

    /// Writes JSON as Avro. In each form the value of a union may be bare or not.
    ///
    /// # Errors
    /// When it does not fit the schema.
    pub fn encode(&self, json: &Json, form: Form) -> Result<Vec<u8>, Invalid> {
        encode::encode(self, json, form)
    }

    /// A value as JSON.
    #[must_use]
    pub fn to_json(&self, value: &Value, form: Form) -> Json {
        value::to_json(self, &self.root, value, form)
    }

    /// Whether the whole schema is `bytes`: such records hold the bytes without their length.
    #[must_use]
    pub fn is_plain_bytes(&self) -> bool {
        matches!(self.root.kind, Kind::Bytes)
    }
}

impl Node {
    /// The type's name in error messages and in the JSON of unions.
    fn name(&self, schema: &Schema) -> String {
        match &self.kind {
            Kind::Null => "null".to_owned(),
            Kind::Boolean => "boolean".to_owned(),
            Kind::Int => "int".to_owned(),
            Kind::Long => "long".to_owned(),
            Kind::Float => "float".to_owned(),
            Kind::Double => "double".to_owned(),
            Kind::Bytes => "bytes".to_owned(),
            Kind::String => "string".to_owned(),
            Kind::Array(_) => "array".to_owned(),
            Kind::Map(_) => "map".to_owned(),
            Kind::Union(_) => "union".to_owned(),
            Kind::Named(index) => schema.names[*index].name.full(),
        }
    }
}

#[cfg(test)]
mod tests;
