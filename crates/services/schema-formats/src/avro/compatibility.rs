//! Checks whether a reader schema can read all data written with a writer schema. The check follows the "Schema
//! Resolution" rules of the Avro specification. As in Avro's Java library, it compares only the two schemas and does
//! not look at any data.

use super::schema::{Field, MAX_DEPTH, Name, NamedType, NamedTypeBody, Schema, TypeKind, TypeNode};
use crate::incompatibility::{Incompatibility, ReaderWriterLabels};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of reported incompatibilities. Without a limit, a type that is used in many places would have its
/// incompatibilities repeated for every use.
const MAX_DIFFERENCES: usize = 50;

pub(crate) fn find_incompatibilities(
    reader: &Schema,
    writer: &Schema,
    labels: ReaderWriterLabels,
) -> Vec<Incompatibility> {
    let mut check = CompatibilityChecker {
        reader,
        writer,
        labels,
        cache: BTreeMap::new(),
        depth: 0,
        differences: Vec::new(),
    };
    check.check_nodes(&reader.root, &writer.root, "/");
    check.differences
}

struct CompatibilityChecker<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    labels: ReaderWriterLabels,
    /// Cached results for the pairs of named types compared so far. A pair that is still being compared counts as
    /// compatible, so that the comparison of recursive types terminates.
    cache: BTreeMap<(usize, usize), Vec<Incompatibility>>,
    /// The current nesting depth of named types.
    depth: usize,
    differences: Vec<Incompatibility>,
}

impl CompatibilityChecker<'_> {
    /// Checks that the type `reader` can read every value of the type `writer`.
    fn check_nodes(&mut self, reader: &TypeNode, writer: &TypeNode, path: &str) {
        match (&reader.kind, &writer.kind) {
            (TypeKind::Union(_), TypeKind::Union(branches)) => {
                for (index, branch) in branches.iter().enumerate() {
                    self.check_union_branch(reader, branch, &child_path(path, index));
                }
            }
            (_, TypeKind::Union(branches)) => {
                for branch in branches {
                    self.check_nodes(reader, branch, path);
                }
            }
            (TypeKind::Union(_), _) => self.check_union_branch(reader, writer, path),
            (TypeKind::Array(reader), TypeKind::Array(writer)) => {
                self.check_nodes(reader, writer, &child_path(path, "items"))
            }
            (TypeKind::Map(reader), TypeKind::Map(writer)) => {
                self.check_nodes(reader, writer, &child_path(path, "values"))
            }
            (TypeKind::Named(reader), TypeKind::Named(writer)) => {
                self.check_named(*reader, *writer, path)
            }
            _ if can_read(&reader.kind, &writer.kind) => {}
            _ => self.report_type_mismatch(reader, writer, path),
        }
    }

    /// Checks that the reader's union has a branch for the writer's type.
    fn check_union_branch(&mut self, union: &TypeNode, writer: &TypeNode, path: &str) {
        let TypeKind::Union(branches) = &union.kind else {
            return;
        };

        // One branch that adds no difference is enough. Discard the differences of the branches that fail.
        let before = self.differences.len();
        for branch in branches {
            self.check_nodes(branch, writer, path);
            if self.differences.len() == before {
                return;
            }
            self.differences.truncate(before);
        }

        let description = format!(
            "The {} schema is missing a type inside a union field at path '{path}' in the {} schema",
            self.labels.reader, self.labels.writer
        );
        let detail = format!(
            "reader union lacking writer type: {}",
            type_label(self.writer, writer)
        );
        self.add_difference("MISSING_UNION_BRANCH", path, description, detail);
    }

    /// Compares two named types, given by their indexes, or repeats the cached result for that pair.
    fn check_named(&mut self, reader: usize, writer: usize, path: &str) {
        if let Some(cached) = self.cache.get(&(reader, writer)) {
            // Report at least one cached difference even if the limit has been reached. Otherwise the caller would
            // treat this incompatible type as compatible.
            let capacity = MAX_DIFFERENCES
                .saturating_sub(self.differences.len())
                .max(1);
            self.differences
                .extend(cached.iter().take(capacity).cloned());
            return;
        }

        if self.depth > MAX_DEPTH {
            let description =
                format!("The types at path '{path}' are nested more than {MAX_DEPTH} levels deep");
            return self.add_difference(
                "NESTED_TOO_DEEP",
                path,
                description,
                format!("{MAX_DEPTH}"),
            );
        }

        // Assume that the pair is compatible while it is being compared, so that recursive types terminate.
        self.cache.insert((reader, writer), Vec::new());
        let before = self.differences.len();
        self.depth += 1;
        self.check_definitions(&self.reader.names[reader], &self.writer.names[writer], path);
        self.depth -= 1;

        self.cache
            .insert((reader, writer), self.differences[before..].to_vec());
    }

    /// Compares the definitions of two named types, which must have the same kind and matching names.
    fn check_definitions(&mut self, reader: &NamedType, writer: &NamedType, path: &str) {
        let is_same_kind = kind_name(reader) == kind_name(writer);
        if is_same_kind && !names_match(reader, &writer.name) {
            return self.report_name_mismatch(&writer.name, path);
        }

        match (&reader.body, &writer.body) {
            (
                NamedTypeBody::Record { fields, .. },
                NamedTypeBody::Record {
                    fields: written, ..
                },
            ) => {
                let written: BTreeMap<&String, &Field> =
                    written.iter().map(|field| (&field.name, field)).collect();
                for (index, field) in fields.iter().enumerate() {
                    let field_path = child_path(&child_path(path, "fields"), index);
                    self.check_field(field, &written, &field_path);
                }
            }
            (
                NamedTypeBody::Enum { symbols, default },
                NamedTypeBody::Enum {
                    symbols: written, ..
                },
            ) => {
                // The reader's default replaces any symbol that the reader lacks.
                if default.is_none() {
                    self.check_symbols(symbols, written, path);
                }
            }
            (NamedTypeBody::Fixed { size }, NamedTypeBody::Fixed { size: written }) => {
                self.check_fixed_size(*size, *written, path);
            }
            _ => self.report_kind_mismatch(kind_name(reader), kind_name(writer), path),
        }
    }

    /// Checks that the reader's enum has every symbol of the writer's.
    fn check_symbols(&mut self, symbols: &[String], written: &[String], path: &str) {
        let symbols: BTreeSet<&String> = symbols.iter().collect();
        let missing: Vec<&str> = written
            .iter()
            .filter(|symbol| !symbols.contains(symbol))
            .map(String::as_str)
            .collect();
        if missing.is_empty() {
            return;
        }

        let ReaderWriterLabels { reader, writer } = self.labels;
        let path = child_path(path, "symbols");
        let description = format!(
            "The {reader} schema is missing enum symbols '{missing:?}' at path '{path}' in the {writer} schema"
        );
        let detail = format!("[{}]", missing.join(", "));
        self.add_difference("MISSING_ENUM_SYMBOLS", &path, description, detail);
    }

    fn check_fixed_size(&mut self, size: usize, written: usize, path: &str) {
        if size == written {
            return;
        }

        let ReaderWriterLabels { reader, writer } = self.labels;
        let path = child_path(path, "size");
        let description = format!(
            "The size of FIXED type field at path '{path}' in the {reader} schema does not match \
             with the {writer} schema"
        );
        let detail = format!("expected: {written}, found: {size}");
        self.add_difference("FIXED_SIZE_MISMATCH", &path, description, detail);
    }

    /// Checks that a reader field has exactly one compatible writer field, by name or alias, or else a default.
    fn check_field(&mut self, field: &Field, writers: &BTreeMap<&String, &Field>, path: &str) {
        let names: BTreeSet<&String> = field.aliases.iter().chain([&field.name]).collect();
        let mut candidates = names.iter().filter_map(|name| writers.get(name));

        let Some(writer) = candidates.next() else {
            if field.default.is_none() {
                self.report_missing_default(field, path);
            }
            return;
        };
        if candidates.next().is_some() {
            return self.report_ambiguous_field(field, path);
        }

        self.check_nodes(&field.node, &writer.node, &child_path(path, "type"));
    }

    fn report_ambiguous_field(&mut self, field: &Field, path: &str) {
        let description = format!(
            "The field '{}' at path '{path}' in the {} schema matches more than one field of the {} schema",
            field.name, self.labels.reader, self.labels.writer
        );
        self.add_difference(
            "READER_FIELD_AMBIGUOUS",
            path,
            description,
            field.name.clone(),
        );
    }

    fn report_missing_default(&mut self, field: &Field, path: &str) {
        let description = format!(
            "The field '{}' at path '{path}' in the {} schema has no default value and is missing in the {} schema",
            field.name, self.labels.reader, self.labels.writer
        );
        self.add_difference(
            "READER_FIELD_MISSING_DEFAULT_VALUE",
            path,
            description,
            field.name.clone(),
        );
    }

    fn report_name_mismatch(&mut self, writer: &Name, path: &str) {
        let description = format!(
            "The name of the schema has changed (path '{}')",
            child_path(path, "name")
        );
        let detail = format!("expected: {}", writer.full_name());
        self.add_difference("NAME_MISMATCH", path, description, detail);
    }

    fn report_type_mismatch(&mut self, reader: &TypeNode, writer: &TypeNode, path: &str) {
        self.report_kind_mismatch(
            &type_label(self.reader, reader),
            &type_label(self.writer, writer),
            path,
        );
    }

    fn report_kind_mismatch(&mut self, reader: &str, writer: &str, path: &str) {
        let ReaderWriterLabels {
            reader: new,
            writer: old,
        } = self.labels;
        let description = format!(
            "The type (path '{path}') of a field in the {new} schema does not match with the {old} schema"
        );
        let detail = format!("reader type: {reader} not compatible with writer type: {writer}");
        self.add_difference("TYPE_MISMATCH", path, description, detail);
    }

    fn add_difference(
        &mut self,
        reason: &'static str,
        path: &str,
        description: String,
        detail: String,
    ) {
        self.differences.push(Incompatibility {
            reason,
            path: path.to_owned(),
            description,
            detail: Some(detail),
        });
    }
}

/// Returns whether a value of the primitive type `writer` can be read as `reader`.
fn can_read(reader: &TypeKind, writer: &TypeKind) -> bool {
    match writer {
        TypeKind::Null => matches!(reader, TypeKind::Null),
        TypeKind::Boolean => matches!(reader, TypeKind::Boolean),
        TypeKind::Int => matches!(
            reader,
            TypeKind::Int | TypeKind::Long | TypeKind::Float | TypeKind::Double
        ),
        TypeKind::Long => matches!(reader, TypeKind::Long | TypeKind::Float | TypeKind::Double),
        TypeKind::Float => matches!(reader, TypeKind::Float | TypeKind::Double),
        TypeKind::Double => matches!(reader, TypeKind::Double),
        TypeKind::Bytes | TypeKind::String => matches!(reader, TypeKind::Bytes | TypeKind::String),
        TypeKind::Array(_) | TypeKind::Map(_) | TypeKind::Union(_) | TypeKind::Named(_) => false,
    }
}

/// Returns whether two named types match: either their unqualified names are equal, or one of the reader's aliases
/// equals the writer's full name.
pub(super) fn names_match(reader: &NamedType, writer: &Name) -> bool {
    reader.name.name == writer.name || reader.aliases.contains(writer)
}

fn kind_name(named: &NamedType) -> &'static str {
    match named.body {
        NamedTypeBody::Record { .. } => "RECORD",
        NamedTypeBody::Enum { .. } => "ENUM",
        NamedTypeBody::Fixed { .. } => "FIXED",
    }
}

fn type_label(schema: &Schema, node: &TypeNode) -> String {
    match &node.kind {
        TypeKind::Named(index) => kind_name(&schema.names[*index]).to_owned(),
        _ => node.name(schema).to_ascii_uppercase(),
    }
}

fn child_path(path: &str, part: impl std::fmt::Display) -> String {
    format!("{}/{part}", path.trim_end_matches('/'))
}
