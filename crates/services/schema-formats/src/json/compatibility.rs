//! Checks whether every value that the writer schema allows is valid under the reader schema.

mod array;
mod limits;
mod object;

use super::Schema;
use super::shape::{Combination, CombinationPart, SchemaShape, Subschema, Type};
use crate::incompatibility::{Incompatibility, ReaderWriterLabels};
use std::collections::BTreeMap;

/// Maximum comparison depth. References allow a small schema to nest very deeply.
const MAX_DEPTH: usize = 150;
/// Maximum number of subschema comparisons. The limit is needed because the subschemas of `anyOf`, `oneOf` and `allOf`
/// are compared pairwise.
const MAX_COMPARISONS: usize = 1_000_000;
const MAX_DIFFERENCES: usize = 50;

pub(crate) fn find_incompatibilities(
    reader: &Schema,
    writer: &Schema,
    role_labels: ReaderWriterLabels,
) -> Vec<Incompatibility> {
    let comparisons_left = MAX_COMPARISONS;
    let mut check = CompatibilityChecker {
        reader,
        writer,
        role_labels,
        result_cache: BTreeMap::new(),
        depth: 0,
        comparisons_left,
        incompatibilities: Vec::new(),
    };
    check.compare_subschemas(reader.root(), writer.root(), "#/");
    check.incompatibilities
}

struct CompatibilityChecker<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    role_labels: ReaderWriterLabels,
    /// Cached results for the schema pairs compared so far, keyed by their memory addresses. A pair that is still being
    /// compared counts as compatible, so that the comparison of recursive schemas terminates.
    result_cache: BTreeMap<(usize, usize), Vec<Incompatibility>>,
    depth: usize,
    comparisons_left: usize,
    incompatibilities: Vec<Incompatibility>,
}

impl<'a> CompatibilityChecker<'a> {
    fn compare_subschemas(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, path: &str) {
        let key = (
            std::ptr::from_ref(reader.json).addr(),
            std::ptr::from_ref(writer.json).addr(),
        );
        if let Some(known) = self.result_cache.get(&key) {
            let capacity = MAX_DIFFERENCES
                .saturating_sub(self.incompatibilities.len())
                .max(1);
            self.incompatibilities
                .extend(known.iter().take(capacity).cloned());
            return;
        }
        self.result_cache.insert(key, Vec::new());
        let before = self.incompatibilities.len();
        let (new, old) = (self.reader.shape(reader), self.writer.shape(writer));
        self.compare_shapes(&new, &old, path);
        self.result_cache
            .insert(key, self.incompatibilities[before..].to_vec());
    }

    fn compare_shapes(&mut self, new: &SchemaShape<'a>, old: &SchemaShape<'a>, path: &str) {
        if self.depth > MAX_DEPTH || self.comparisons_left == 0 {
            return self.add_incompatibility(
                "TOO_LARGE_TO_COMPARE",
                path,
                "is nested too deeply or has too many combinations",
            );
        }
        self.depth += 1;
        self.comparisons_left -= 1;
        self.compare_shapes_unguarded(new, old, path);
        self.depth -= 1;
    }

    fn compare_shapes_unguarded(
        &mut self,
        new: &SchemaShape<'a>,
        old: &SchemaShape<'a>,
        path: &str,
    ) {
        match (new, old) {
            (SchemaShape::Any, _) | (_, SchemaShape::Never) => {}
            (SchemaShape::Combined(reader, new), SchemaShape::Combined(writer, old)) => {
                self.compare_combinations(*reader, new, *writer, old, path);
            }
            (SchemaShape::Combined(combination, parts), old) => {
                self.compare_combined_reader(*combination, parts, old, path)
            }
            (new, SchemaShape::Combined(combination, parts)) => {
                self.compare_combined_writer(new, *combination, parts, path)
            }
            (SchemaShape::Typed(reader, new_at, new), SchemaShape::Typed(writer, old_at, old))
                if can_read(*reader, *writer) =>
            {
                match reader {
                    Type::String => self.check_string(new, old, path),
                    Type::Integer | Type::Number => self.check_number(new, old, path),
                    Type::Array => self.check_array((*new_at, new), (*old_at, old), path),
                    Type::Object => self.check_object((*new_at, new), (*old_at, old), path),
                    Type::Null | Type::Boolean => {}
                }
            }
            (SchemaShape::Typed(Type::Integer, ..), SchemaShape::Typed(Type::Number, ..)) => {
                self.add_incompatibility("TYPE_NARROWED", path, "has a narrower type");
            }
            (SchemaShape::Enum(new), SchemaShape::Enum(old)) => {
                if !old.iter().all(|value| new.contains(value)) {
                    let is_narrower = new.iter().all(|value| old.contains(value));
                    let reason = if is_narrower {
                        "ENUM_ARRAY_NARROWED"
                    } else {
                        "ENUM_ARRAY_CHANGED"
                    };
                    self.add_incompatibility(reason, path, "is missing enum values");
                }
            }
            (SchemaShape::Const(new), SchemaShape::Const(old)) if new == old => {}
            (SchemaShape::Not(new), SchemaShape::Not(old)) => {
                self.compare_negations(*new, *old, path)
            }
            _ => self.add_incompatibility("TYPE_CHANGED", path, "has a different type"),
        }
    }

    /// Compares the `not` subschemas of the reader and the writer. Their roles are swapped for this comparison, because
    /// the reader may exclude fewer values than the writer, but not more.
    fn compare_negations(&mut self, new: Subschema<'a>, old: Subschema<'a>, path: &str) {
        let mut turned = CompatibilityChecker {
            reader: self.writer,
            writer: self.reader,
            role_labels: self.role_labels,
            result_cache: BTreeMap::new(),
            depth: self.depth,
            comparisons_left: self.comparisons_left,
            incompatibilities: Vec::new(),
        };
        turned.compare_subschemas(old, new, path);
        self.comparisons_left = turned.comparisons_left;
        if !turned.incompatibilities.is_empty() {
            self.add_incompatibility("NOT_TYPE_EXTENDED", path, "excludes more values");
        }
    }

    /// Checks a reader schema that uses `anyOf`, `oneOf` or `allOf` against a writer schema that has a single type.
    fn compare_combined_reader(
        &mut self,
        combination: Combination,
        parts: &[CombinationPart<'a>],
        old: &SchemaShape<'a>,
        path: &str,
    ) {
        let before = self.incompatibilities.len();
        for part in parts {
            let new = self.reader.part_shape(part);
            self.compare_shapes(&new, old, path);
            match combination {
                Combination::AllOf => {}
                Combination::AnyOf | Combination::OneOf
                    if self.incompatibilities.len() == before =>
                {
                    return;
                }
                Combination::AnyOf | Combination::OneOf => self.incompatibilities.truncate(before),
            }
        }
        if combination != Combination::AllOf {
            self.add_incompatibility(
                "TYPE_CHANGED",
                path,
                "accepts none of the previously allowed types",
            );
        }
    }

    /// Checks a reader schema that has a single type against a writer schema that uses `anyOf`, `oneOf` or `allOf`.
    fn compare_combined_writer(
        &mut self,
        new: &SchemaShape<'a>,
        combination: Combination,
        parts: &[CombinationPart<'a>],
        path: &str,
    ) {
        let before = self.incompatibilities.len();
        for part in parts {
            let old = self.writer.part_shape(part);
            self.compare_shapes(new, &old, path);
            if combination == Combination::AllOf {
                if self.incompatibilities.len() == before {
                    return;
                }
                self.incompatibilities.truncate(before);
            }
        }
        if combination == Combination::AllOf || self.incompatibilities.len() > before {
            self.incompatibilities.truncate(before);
            self.add_incompatibility("TYPE_CHANGED", path, "has a different type");
        }
    }

    fn compare_combinations(
        &mut self,
        reader: Combination,
        new: &[CombinationPart<'a>],
        writer: Combination,
        old: &[CombinationPart<'a>],
        path: &str,
    ) {
        // Changing `oneOf` or `allOf` to `anyOf` is safe, because any value that matched before still matches. No other
        // change between these keywords is guaranteed to be safe.
        if reader != writer && reader != Combination::AnyOf {
            return self.add_incompatibility(
                "COMBINED_TYPE_CHANGED",
                path,
                "uses a different combining keyword (anyOf, oneOf or allOf)",
            );
        }
        let (reason, description) = match writer {
            Combination::AllOf if reader == Combination::AllOf && new.len() > old.len() => {
                return self.add_incompatibility(
                    "PRODUCT_TYPE_EXTENDED",
                    path,
                    "has more allOf constraints",
                );
            }
            Combination::AnyOf | Combination::OneOf if new.len() < old.len() => {
                return self.add_incompatibility("SUM_TYPE_NARROWED", path, "has fewer branches");
            }
            _ => (
                "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
                "has a branch that does not match any old one",
            ),
        };
        let required = match (writer, reader) {
            (Combination::AllOf, Combination::AllOf) => new.len(),
            (Combination::AllOf, _) => 1,
            (Combination::AnyOf | Combination::OneOf, _) => old.len(),
        };
        if self.max_matching(new, old) < required {
            self.add_incompatibility(reason, path, description);
        }
    }

    /// Pairs each new subschema with a different old subschema that it can read, and returns the largest possible
    /// number of pairs. This is a maximum bipartite matching, computed with augmenting paths.
    fn max_matching(&mut self, new: &[CombinationPart<'a>], old: &[CombinationPart<'a>]) -> usize {
        let before = self.incompatibilities.len();
        let mut fits = vec![Vec::new(); old.len()];
        for (index, old) in old.iter().enumerate() {
            for (other, new) in new.iter().enumerate() {
                let (new, old) = (self.reader.part_shape(new), self.writer.part_shape(old));
                self.compare_shapes(&new, &old, "#");
                if self.incompatibilities.len() == before {
                    fits[index].push(other);
                }
                self.incompatibilities.truncate(before);
            }
        }
        let mut partner = vec![None; new.len()];
        (0..old.len())
            .filter(|index| {
                find_augmenting_path(*index, &fits, &mut partner, &mut vec![false; new.len()])
            })
            .count()
    }

    fn add_incompatibility(&mut self, reason: &'static str, path: &str, detail: &str) {
        let ReaderWriterLabels { reader, writer } = self.role_labels;
        let description =
            format!("The {reader} schema {detail} at path '{path}' than the {writer} schema");
        let description = match detail.contains("more")
            || detail.contains("narrower")
            || detail.contains("fewer")
        {
            true => description,
            false => {
                format!("The {reader} schema {detail} at path '{path}', unlike the {writer} schema")
            }
        };
        self.add_described(reason, path, description);
    }

    fn add_described(&mut self, reason: &'static str, path: &str, description: String) {
        self.incompatibilities.push(Incompatibility {
            reason,
            path: path.to_owned(),
            description,
            detail: None,
        });
    }
}

fn find_augmenting_path(
    old: usize,
    fits: &[Vec<usize>],
    partner: &mut [Option<usize>],
    tried: &mut [bool],
) -> bool {
    for &new in &fits[old] {
        if !std::mem::replace(&mut tried[new], true)
            && partner[new].is_none_or(|other| find_augmenting_path(other, fits, partner, tried))
        {
            partner[new] = Some(old);
            return true;
        }
    }
    false
}

fn can_read(reader: Type, writer: Type) -> bool {
    reader == writer || (reader, writer) == (Type::Number, Type::Integer)
}

fn child_path(path: &str, part: impl std::fmt::Display) -> String {
    format!("{}/{part}", path.trim_end_matches('/'))
}
