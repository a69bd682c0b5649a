//! Checks whether a reader schema can read everything that a writer schema allows. Follows "Schema Resolution" in the
//! Avro specification, as Avro's Java library checks it without seeing any data.

use super::{Body, DEPTH_MAX, Field, Kind, Name, Named, Node, Schema};
use crate::difference::{Difference, Roles};
use std::collections::BTreeMap;

/// Maximum number of reported incompatibilities. A widely used type would otherwise repeat its own.
const DIFFERENCES_MAX: usize = 50;

pub(crate) fn differences(reader: &Schema, writer: &Schema, roles: Roles) -> Vec<Difference> {
    let mut check = Check { reader, writer, roles, known: BTreeMap::new(), depth: 0, found: Vec::new() };
    check.nodes(&reader.root, &writer.root, "/");
    check.found
}

struct Check<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    roles: Roles,
    /// Results for the pairs of named types compared so far. A pair in progress counts as compatible, so that recursive
    /// types terminate.
    known: BTreeMap<(usize, usize), Vec<Difference>>,
    /// The current nesting depth of named types.
    depth: usize,
    found: Vec<Difference>,
}

impl Check<'_> {
    fn nodes(&mut self, reader: &Node, writer: &Node, path: &str) {
        match (&reader.kind, &writer.kind) {
            (Kind::Union(_), Kind::Union(branches)) => {
                for (index, branch) in branches.iter().enumerate() {
                    self.branch(reader, branch, &inside(path, index));
                }
            }
            (_, Kind::Union(branches)) => branches.iter().for_each(|branch| self.nodes(reader, branch, path)),
            (Kind::Union(_), _) => self.branch(reader, writer, path),
            (Kind::Array(reader), Kind::Array(writer)) => self.nodes(reader, writer, &inside(path, "items")),
            (Kind::Map(reader), Kind::Map(writer)) => self.nodes(reader, writer, &inside(path, "values")),
            (Kind::Named(reader), Kind::Named(writer)) => self.named(*reader, *writer, path),
            _ if reads(&reader.kind, &writer.kind) => {}
            _ => self.type_mismatch(reader, writer, path),
        }
    }

    /// Checks that the reader's union has a branch for the writer's type.
    fn branch(&mut self, union: &Node, writer: &Node, path: &str) {
        let Kind::Union(branches) = &union.kind else { return };
        let before = self.found.len();
        for branch in branches {
            self.nodes(branch, writer, path);
            if self.found.len() == before {
                return;
            }
            self.found.truncate(before);
        }
        let description = format!(
            "The {} schema is missing a type inside a union field at path '{path}' in the {} schema",
            self.roles.reader, self.roles.writer
        );
        let detail = format!("reader union lacking writer type: {}", shown(self.writer, writer));
        self.add("MISSING_UNION_BRANCH", path, description, detail);
    }

    fn named(&mut self, reader: usize, writer: usize, path: &str) {
        if let Some(known) = self.known.get(&(reader, writer)) {
            // Add at least one, or an incompatible type would appear compatible.
            let room = DIFFERENCES_MAX.saturating_sub(self.found.len()).max(1);
            self.found.extend(known.iter().take(room).cloned());
            return;
        }
        if self.depth > DEPTH_MAX {
            let description = format!("The types at path '{path}' are nested more than {DEPTH_MAX} levels deep");
            return self.add("NESTED_TOO_DEEP", path, description, format!("{DEPTH_MAX}"));
        }
        self.known.insert((reader, writer), Vec::new());
        let before = self.found.len();
        self.depth += 1;
        self.definitions(&self.reader.names[reader], &self.writer.names[writer], path);
        self.depth -= 1;
        self.known.insert((reader, writer), self.found[before..].to_vec());
    }

    fn definitions(&mut self, reader: &Named, writer: &Named, path: &str) {
        let Roles { reader: new, writer: old } = self.roles;
        match (&reader.body, &writer.body) {
            (Body::Record { .. }, Body::Record { .. })
            | (Body::Enum { .. }, Body::Enum { .. })
            | (Body::Fixed { .. }, Body::Fixed { .. })
                if !is_named_alike(reader, &writer.name) =>
            {
                let description = format!("The name of the schema has changed (path '{}')", inside(path, "name"));
                self.add("NAME_MISMATCH", path, description, format!("expected: {}", writer.name.full()));
            }
            (Body::Record { fields: readers, .. }, Body::Record { fields: writers, .. }) => {
                for (index, field) in readers.iter().enumerate() {
                    self.field(field, writers, &inside(&inside(path, "fields"), index));
                }
            }
            (Body::Enum { symbols, default }, Body::Enum { symbols: written, .. }) => {
                let missing: Vec<&str> =
                    written.iter().filter(|symbol| !symbols.contains(symbol)).map(String::as_str).collect();
                if !missing.is_empty() && default.is_none() {
                    let path = inside(path, "symbols");
                    let description = format!(
                        "The {new} schema is missing enum symbols '{missing:?}' at path '{path}' in the {old} schema"
                    );
                    self.add("MISSING_ENUM_SYMBOLS", &path, description, format!("[{}]", missing.join(", ")));
                }
            }
            (Body::Fixed { size }, Body::Fixed { size: written }) if size != written => {
                let path = inside(path, "size");
                let description = format!(
                    "The size of FIXED type field at path '{path}' in the {new} schema does not match with the {old} schema"
                );
                self.add("FIXED_SIZE_MISMATCH", &path, description, format!("expected: {written}, found: {size}"));
            }
            (Body::Fixed { .. }, Body::Fixed { .. }) => {}
            _ => self.kind_mismatch(kind_of(reader), kind_of(writer), path),
        }
    }

    fn field(&mut self, field: &Field, writers: &[Field], path: &str) {
        let is_meant = |writer: &&Field| writer.name == field.name || field.aliases.contains(&writer.name);
        let mut written = writers.iter().filter(is_meant);
        match (written.next(), written.next()) {
            (Some(writer), None) => self.nodes(&field.node, &writer.node, &inside(path, "type")),
            (Some(_), Some(_)) => {
                let description = format!(
                    "The field '{}' at path '{path}' in the {} schema matches more than one field of the {} schema",
                    field.name, self.roles.reader, self.roles.writer
                );
                self.add("READER_FIELD_AMBIGUOUS", path, description, field.name.clone());
            }
            (None, _) if field.default.is_none() => {
                let description = format!(
                    "The field '{}' at path '{path}' in the {} schema has no default value and is missing in the {} schema",
                    field.name, self.roles.reader, self.roles.writer
                );
                self.add("READER_FIELD_MISSING_DEFAULT_VALUE", path, description, field.name.clone());
            }
            (None, _) => {}
        }
    }

    fn type_mismatch(&mut self, reader: &Node, writer: &Node, path: &str) {
        self.kind_mismatch(&shown(self.reader, reader), &shown(self.writer, writer), path);
    }

    fn kind_mismatch(&mut self, reader: &str, writer: &str, path: &str) {
        let Roles { reader: new, writer: old } = self.roles;
        let description =
            format!("The type (path '{path}') of a field in the {new} schema does not match with the {old} schema");
        let detail = format!("reader type: {reader} not compatible with writer type: {writer}");
        self.add("TYPE_MISMATCH", path, description, detail);
    }

    fn add(&mut self, reason: &'static str, path: &str, description: String, detail: String) {
        self.found.push(Difference { reason, path: path.to_owned(), description, detail: Some(detail) });
    }
}

/// Returns whether a value of the primitive type `writer` can be read as `reader`.
fn reads(reader: &Kind, writer: &Kind) -> bool {
    match writer {
        Kind::Null => matches!(reader, Kind::Null),
        Kind::Boolean => matches!(reader, Kind::Boolean),
        Kind::Int => matches!(reader, Kind::Int | Kind::Long | Kind::Float | Kind::Double),
        Kind::Long => matches!(reader, Kind::Long | Kind::Float | Kind::Double),
        Kind::Float => matches!(reader, Kind::Float | Kind::Double),
        Kind::Double => matches!(reader, Kind::Double),
        Kind::Bytes | Kind::String => matches!(reader, Kind::Bytes | Kind::String),
        Kind::Array(_) | Kind::Map(_) | Kind::Union(_) | Kind::Named(_) => false,
    }
}

/// Returns whether two types match by unqualified name or by a fully qualified alias.
pub(super) fn is_named_alike(reader: &Named, writer: &Name) -> bool {
    reader.name.name == writer.name || reader.aliases.contains(writer)
}

fn kind_of(named: &Named) -> &'static str {
    match named.body {
        Body::Record { .. } => "RECORD",
        Body::Enum { .. } => "ENUM",
        Body::Fixed { .. } => "FIXED",
    }
}

fn shown(schema: &Schema, node: &Node) -> String {
    match &node.kind {
        Kind::Named(place) => kind_of(&schema.names[*place]).to_owned(),
        _ => node.name(schema).to_ascii_uppercase(),
    }
}

fn inside(path: &str, part: impl std::fmt::Display) -> String {
    format!("{}/{part}", path.trim_end_matches('/'))
}
