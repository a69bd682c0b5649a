//! Converts an Avro schema to a `SchemaShape`, which describes its structure in SQL types.

use crate::formats::shape::traversal::{SchemaTraversal, numeric_attribute};
use crate::formats::shape::tree::{Field, SchemaShape, decimal_shape};
use crate::types::Type;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Converts an Avro schema to a `SchemaShape`. References to other schemas must already be resolved.
pub(super) fn from_avro(schema: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    NamedTypes::default().node_shape(schema, "", walk)
}

/// The named types defined so far, by full name.
#[derive(Default)]
struct NamedTypes<'a>(BTreeMap<String, &'a Json>);

impl<'a> NamedTypes<'a> {
    /// Converts an Avro type, which is a name, a union (an array) or a definition (an object). A name without a
    /// namespace belongs to `namespace`.
    fn node_shape(
        &mut self,
        node: &'a Json,
        namespace: &str,
        walk: &mut SchemaTraversal,
    ) -> SchemaShape {
        match node {
            Json::String(name) => {
                if let Some(ty) = primitive_type(name) {
                    return SchemaShape::Scalar(ty);
                }

                let full = full_name(name, namespace);
                match self.0.get(&full).copied() {
                    Some(definition) => self.named_type_shape(definition, full, walk),
                    None => SchemaShape::Json,
                }
            }
            Json::Array(union) => self.union_shape(union, namespace, walk),
            _ => match node["name"].as_str() {
                Some(name) => {
                    let namespace = node["namespace"].as_str().unwrap_or(namespace);
                    self.named_type_shape(node, full_name(name, namespace), walk)
                }
                None => walk.enter(None, |walk| self.complex_type_shape(node, namespace, walk)),
            },
        }
    }

    /// Converts an Avro union to a `SchemaShape`. Visits every branch, because a branch may define a named type that
    /// later fields use.
    fn union_shape(
        &mut self,
        branches: &'a [Json],
        namespace: &str,
        walk: &mut SchemaTraversal,
    ) -> SchemaShape {
        let branches = branches.iter().filter(|branch| *branch != "null");
        let mut shapes: Vec<SchemaShape> = branches
            .map(|branch| self.node_shape(branch, namespace, walk))
            .collect();

        if shapes.len() == 1 {
            shapes.remove(0)
        } else {
            SchemaShape::Json
        }
    }

    fn named_type_shape(
        &mut self,
        node: &'a Json,
        full: String,
        walk: &mut SchemaTraversal,
    ) -> SchemaShape {
        self.0.insert(full.clone(), node);
        let namespace = full.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        walk.enter(Some(&full), |walk| {
            self.complex_type_shape(node, namespace, walk)
        })
    }

    /// Converts an Avro type that is declared as a JSON object to a `SchemaShape`.
    fn complex_type_shape(
        &mut self,
        node: &'a Json,
        namespace: &str,
        walk: &mut SchemaTraversal,
    ) -> SchemaShape {
        match (node["type"].as_str(), node["logicalType"].as_str()) {
            (Some("bytes" | "fixed"), Some("decimal")) => decimal_shape(
                numeric_attribute(node, "precision"),
                numeric_attribute(node, "scale").unwrap_or(0),
            ),
            (Some("int"), Some("date")) => SchemaShape::Scalar(Type::Date),
            (Some("int"), Some("time-millis")) => SchemaShape::Scalar(Type::Time),
            (Some("long"), Some("timestamp-millis")) => SchemaShape::Scalar(Type::Timestamp),
            (Some("fixed"), _) => SchemaShape::Scalar(Type::Bytes),
            (Some("enum"), _) => SchemaShape::Scalar(Type::String),
            (Some("array"), _) => {
                SchemaShape::Array(Box::new(self.node_shape(&node["items"], namespace, walk)))
            }
            (Some("map"), _) => SchemaShape::Map(
                Type::String,
                Box::new(self.node_shape(&node["values"], namespace, walk)),
            ),
            (Some("record" | "error"), _) => {
                let fields = node["fields"].as_array().into_iter().flatten();
                SchemaShape::Record(
                    fields
                        .map(|field| self.convert_field(field, namespace, walk))
                        .collect(),
                )
            }
            // The object wraps another type, as in `{"type": "long"}`. Any other logical type is ignored.
            _ => self.node_shape(&node["type"], namespace, walk),
        }
    }

    fn convert_field(
        &mut self,
        field: &'a Json,
        namespace: &str,
        walk: &mut SchemaTraversal,
    ) -> Field {
        let node = &field["type"];
        let is_nullable = match node.as_array() {
            Some(branches) => branches.iter().any(|branch| branch == "null"),
            None => node == "null",
        };
        walk.node_count += 1;

        Field {
            name: field["name"].as_str().unwrap_or_default().to_owned(),
            shape: self.node_shape(node, namespace, walk),
            is_nullable,
            has_default: field.get("default").is_some(),
        }
    }
}

fn primitive_type(name: &str) -> Option<Type> {
    Some(match name {
        "boolean" => Type::Boolean,
        "int" => Type::Int,
        "long" => Type::BigInt,
        "float" | "double" => Type::Double,
        "bytes" => Type::Bytes,
        "string" => Type::String,
        _ => return None,
    })
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}
