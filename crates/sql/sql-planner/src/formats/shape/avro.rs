//! Maps an Avro schema to a shape.

use super::{Field, Shape, Walk, decimal, number};
use crate::types::Type;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Returns the shape of `schema`, whose references to other schemas must already be resolved.
pub(super) fn shape(schema: &Json, walk: &mut Walk) -> Shape {
    Names::default().shape(schema, "", walk)
}

/// The named types defined so far, by full name.
#[derive(Default)]
struct Names<'a>(BTreeMap<String, &'a Json>);

impl<'a> Names<'a> {
    fn shape(&mut self, of: &'a Json, namespace: &str, walk: &mut Walk) -> Shape {
        match of {
            Json::String(name) => {
                let full = full_name(name, namespace);
                match (primitive(name), self.0.get(&full).copied()) {
                    (Some(of), _) => Shape::Scalar(of),
                    (None, Some(definition)) => self.named(definition, full, walk),
                    (None, None) => Shape::Json,
                }
            }
            Json::Array(union) => self.union(union, namespace, walk),
            _ => match of["name"].as_str() {
                Some(name) => self.named(of, full_name(name, of["namespace"].as_str().unwrap_or(namespace)), walk),
                None => walk.enter(None, |walk| self.complex(of, namespace, walk)),
            },
        }
    }

    /// Returns the shape of a union. Visits all branches, because they may define types that later fields use.
    fn union(&mut self, branches: &'a [Json], namespace: &str, walk: &mut Walk) -> Shape {
        let branches = branches.iter().filter(|branch| *branch != "null");
        let mut shapes: Vec<Shape> = branches.map(|branch| self.shape(branch, namespace, walk)).collect();
        if shapes.len() == 1 { shapes.remove(0) } else { Shape::Json }
    }

    fn named(&mut self, of: &'a Json, full: String, walk: &mut Walk) -> Shape {
        self.0.insert(full.clone(), of);
        let namespace = full.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        walk.enter(Some(&full), |walk| self.complex(of, namespace, walk))
    }

    /// Returns the shape of a type that is declared as a JSON object.
    fn complex(&mut self, of: &'a Json, namespace: &str, walk: &mut Walk) -> Shape {
        match (of["type"].as_str(), of["logicalType"].as_str()) {
            (Some("bytes" | "fixed"), Some("decimal")) => {
                decimal(number(of, "precision"), number(of, "scale").unwrap_or(0))
            }
            (Some("int"), Some("date")) => Shape::Scalar(Type::Date),
            (Some("int"), Some("time-millis")) => Shape::Scalar(Type::Time),
            (Some("long"), Some("timestamp-millis")) => Shape::Scalar(Type::Timestamp),
            (Some("fixed"), _) => Shape::Scalar(Type::Bytes),
            (Some("enum"), _) => Shape::Scalar(Type::String),
            (Some("array"), _) => Shape::Array(Box::new(self.shape(&of["items"], namespace, walk))),
            (Some("map"), _) => Shape::Map(Type::String, Box::new(self.shape(&of["values"], namespace, walk))),
            (Some("record" | "error"), _) => {
                let fields = of["fields"].as_array().into_iter().flatten();
                Shape::Record(fields.map(|field| self.field(field, namespace, walk)).collect())
            }
            _ => self.shape(&of["type"], namespace, walk),
        }
    }

    fn field(&mut self, field: &'a Json, namespace: &str, walk: &mut Walk) -> Field {
        let of = &field["type"];
        walk.parts += 1;
        Field {
            name: field["name"].as_str().unwrap_or_default().to_owned(),
            shape: self.shape(of, namespace, walk),
            is_nullable: of == "null" || of.as_array().is_some_and(|union| union.iter().any(|of| of == "null")),
            has_default: field.get("default").is_some(),
        }
    }
}

fn primitive(name: &str) -> Option<Type> {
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
    if name.contains('.') || namespace.is_empty() { name.to_owned() } else { format!("{namespace}.{name}") }
}
