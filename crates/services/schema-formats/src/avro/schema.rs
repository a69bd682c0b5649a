//! The parsed form of an Avro schema.

use crate::write_rule::WriteRule;
use serde_json::{Map, Value as Json};

/// Maximum nesting depth of values. Each level of a recursive type can be encoded in one byte, so without a limit a
/// small input could overflow the stack.
pub(super) const MAX_DEPTH: usize = 100;

/// A parsed Avro schema, including the named types that it defines and those that it imports from referenced schemas.
#[derive(Clone, Debug)]
pub struct Schema {
    pub(super) names: Vec<NamedType>,
    /// The number of types at the start of `names` that were imported from referenced schemas.
    pub(super) imported_type_count: usize,
    pub(super) root: TypeNode,
    pub(crate) write_rule: Option<WriteRule>,
}

/// A type as it appears at one place in a schema, together with the custom attributes specified at that place.
#[derive(Clone, Debug)]
pub(super) struct TypeNode {
    pub(super) kind: TypeKind,
    pub(super) attributes: Map<String, Json>,
}

#[derive(Clone, Debug)]
pub(super) enum TypeKind {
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
pub(super) struct NamedType {
    pub(super) name: Name,
    pub(super) doc: Option<String>,
    pub(super) aliases: Vec<Name>,
    pub(super) attributes: Map<String, Json>,
    pub(super) body: NamedTypeBody,
}

#[derive(Clone, Debug)]
pub(super) enum NamedTypeBody {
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
pub(super) struct Field {
    pub(super) name: String,
    pub(super) doc: Option<String>,
    pub(super) node: TypeNode,
    pub(super) default: Option<Json>,
    /// The field's sort order: `descending` or `ignore`. `None` means the default, ascending.
    pub(super) order: Option<String>,
    pub(super) aliases: Vec<String>,
    pub(super) attributes: Map<String, Json>,
}

/// The name of a type, with its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) namespace: Option<String>,
    pub(super) name: String,
}

impl Name {
    /// Parses a name within the namespace `space`. A dotted name specifies its own namespace.
    pub(super) fn new(text: &str, space: Option<&str>) -> Name {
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

    pub(super) fn full_name(&self) -> String {
        match &self.namespace {
            Some(space) => format!("{space}.{}", self.name),
            None => self.name.clone(),
        }
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl TypeNode {
    /// Creates a node without custom attributes.
    pub(super) fn plain(kind: TypeKind) -> TypeNode {
        TypeNode {
            kind,
            attributes: Map::new(),
        }
    }

    /// Returns the type name used in error messages and as the JSON tag of a union branch.
    pub(super) fn name(&self, schema: &Schema) -> String {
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
