//! Checks whether every value that the writer schema allows is valid under the reader schema.

mod array;
mod limits;
mod object;

use super::schema::Schema;
use super::shape::{Combination, CombinationPart, SchemaShape, Subschema, Type, TypedSchema};
use crate::incompatibility::{Incompatibility, ReaderWriterLabels};
use serde_json::Value as Json;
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
    /// Compares two subschemas, or repeats the cached result if they have been compared before.
    fn compare_subschemas(&mut self, reader: Subschema<'a>, writer: Subschema<'a>, path: &str) {
        let key = (
            std::ptr::from_ref(reader.json).addr(),
            std::ptr::from_ref(writer.json).addr(),
        );
        if let Some(cached) = self.result_cache.get(&key) {
            // At least one is reported even at the limit, because callers detect a mismatch by the growth of the list.
            let capacity = MAX_DIFFERENCES
                .saturating_sub(self.incompatibilities.len())
                .max(1);
            self.incompatibilities
                .extend(cached.iter().take(capacity).cloned());
            return;
        }

        // Assume that the pair is compatible while it is being compared, so that a recursive `$ref`
        // terminates.
        self.result_cache.insert(key, Vec::new());
        let before = self.incompatibilities.len();

        let new = self.reader.shape(reader);
        let old = self.writer.shape(writer);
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

    /// Compares the reader's shape `new` with the writer's shape `old`, without checking the limits on work.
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
            (SchemaShape::Typed(reader, new), SchemaShape::Typed(writer, old))
                if can_read(*reader, *writer) =>
            {
                self.compare_typed(*reader, new, old, path)
            }
            (SchemaShape::Typed(Type::Integer, ..), SchemaShape::Typed(Type::Number, ..)) => {
                self.add_incompatibility("TYPE_NARROWED", path, "has a narrower type");
            }
            (SchemaShape::Enum(new), SchemaShape::Enum(old)) => self.compare_enums(new, old, path),
            (SchemaShape::Const(new), SchemaShape::Const(old)) if new == old => {}
            (SchemaShape::Not(new), SchemaShape::Not(old)) => {
                self.compare_negations(*new, *old, path)
            }
            _ => self.add_incompatibility("TYPE_CHANGED", path, "has a different type"),
        }
    }

    /// Compares the keywords of two schemas whose types are compatible. `reader_type` is the type of `new`.
    fn compare_typed(
        &mut self,
        reader_type: Type,
        new: &TypedSchema<'a>,
        old: &TypedSchema<'a>,
        path: &str,
    ) {
        match reader_type {
            Type::String => self.check_string(new.keywords, old.keywords, path),
            Type::Integer | Type::Number => self.check_number(new.keywords, old.keywords, path),
            Type::Array => self.check_array(new, old, path),
            Type::Object => self.check_object(new, old, path),
            Type::Null | Type::Boolean => {}
        }
    }

    fn compare_enums(&mut self, new: &[Json], old: &[Json], path: &str) {
        if old.iter().all(|value| new.contains(value)) {
            return;
        }

        let is_narrower = new.iter().all(|value| old.contains(value));
        let reason = if is_narrower {
            "ENUM_ARRAY_NARROWED"
        } else {
            "ENUM_ARRAY_CHANGED"
        };
        self.add_incompatibility(reason, path, "is missing enum values");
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
        // An `allOf` accepts a value only if every part does.
        if combination == Combination::AllOf {
            for part in parts {
                let new = self.reader.part_shape(part);
                self.compare_shapes(&new, old, path);
            }
            return;
        }

        // For `anyOf` and `oneOf`, one part that can read is enough.
        for part in parts {
            let new = self.reader.part_shape(part);
            if self.is_shape_readable(&new, old, path) {
                return;
            }
        }
        self.add_incompatibility(
            "TYPE_CHANGED",
            path,
            "accepts none of the previously allowed types",
        );
    }

    /// Checks a reader schema that has a single type against a writer schema that uses `anyOf`, `oneOf` or `allOf`.
    fn compare_combined_writer(
        &mut self,
        new: &SchemaShape<'a>,
        combination: Combination,
        parts: &[CombinationPart<'a>],
        path: &str,
    ) {
        let is_readable = if combination == Combination::AllOf {
            // A value of an `allOf` satisfies every part, so it is enough that the reader can read one of them.
            parts.iter().any(|part| {
                let old = self.writer.part_shape(part);
                self.is_shape_readable(new, &old, path)
            })
        } else {
            self.are_all_parts_readable(new, parts, path)
        };

        if !is_readable {
            self.add_incompatibility("TYPE_CHANGED", path, "has a different type");
        }
    }

    /// Returns whether `new` accepts all values of each of the writer's `parts`, without reporting incompatibilities.
    fn are_all_parts_readable(
        &mut self,
        new: &SchemaShape<'a>,
        parts: &[CombinationPart<'a>],
        path: &str,
    ) -> bool {
        let before = self.incompatibilities.len();
        for part in parts {
            let old = self.writer.part_shape(part);
            self.compare_shapes(new, &old, path);
        }

        let are_readable = self.incompatibilities.len() == before;
        self.incompatibilities.truncate(before);
        are_readable
    }

    /// Returns whether `new` accepts all values of `old`, without reporting the incompatibilities.
    fn is_shape_readable(
        &mut self,
        new: &SchemaShape<'a>,
        old: &SchemaShape<'a>,
        path: &str,
    ) -> bool {
        let before = self.incompatibilities.len();
        self.compare_shapes(new, old, path);

        let is_readable = self.incompatibilities.len() == before;
        self.incompatibilities.truncate(before);
        is_readable
    }

    /// Compares a reader schema and a writer schema that both use `anyOf`, `oneOf` or `allOf`.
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

        if reader == Combination::AllOf && new.len() > old.len() {
            return self.add_incompatibility(
                "PRODUCT_TYPE_EXTENDED",
                path,
                "has more allOf constraints",
            );
        }
        if writer != Combination::AllOf && new.len() < old.len() {
            return self.add_incompatibility("SUM_TYPE_NARROWED", path, "has fewer branches");
        }

        // A value of an old `allOf` satisfies all old parts, so each new `allOf` part needs a partner, but
        // one branch of a new `anyOf` is enough. Otherwise, the value may come from any old branch.
        let required_pairs = match (writer, reader) {
            (Combination::AllOf, Combination::AllOf) => new.len(),
            (Combination::AllOf, _) => 1,
            (Combination::AnyOf | Combination::OneOf, _) => old.len(),
        };
        if self.max_matching(new, old) < required_pairs {
            self.add_incompatibility(
                "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
                path,
                "has a branch that does not match any old one",
            );
        }
    }

    /// Pairs each new subschema with a different old subschema that it can read, and returns the largest possible
    /// number of pairs. This is a maximum bipartite matching, computed with augmenting paths.
    fn max_matching(&mut self, new: &[CombinationPart<'a>], old: &[CombinationPart<'a>]) -> usize {
        let before = self.incompatibilities.len();
        let mut readers_of = vec![Vec::new(); old.len()];

        for (old_index, old_part) in old.iter().enumerate() {
            for (new_index, new_part) in new.iter().enumerate() {
                let new_shape = self.reader.part_shape(new_part);
                let old_shape = self.writer.part_shape(old_part);
                self.compare_shapes(&new_shape, &old_shape, "#");

                if self.incompatibilities.len() == before {
                    readers_of[old_index].push(new_index);
                }
                self.incompatibilities.truncate(before);
            }
        }

        count_pairs(&readers_of, new.len())
    }

    fn add_incompatibility(&mut self, reason: &'static str, path: &str, detail: &str) {
        let ReaderWriterLabels { reader, writer } = self.role_labels;
        let is_comparative = ["more", "narrower", "fewer"]
            .iter()
            .any(|word| detail.contains(word));

        let description = if is_comparative {
            format!("The {reader} schema {detail} at path '{path}' than the {writer} schema")
        } else {
            format!("The {reader} schema {detail} at path '{path}', unlike the {writer} schema")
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

/// Returns the size of a maximum matching. `readers_of` lists, for each old subschema, the new ones that can read it.
fn count_pairs(readers_of: &[Vec<usize>], new_count: usize) -> usize {
    let mut partner = vec![None; new_count];
    for old in 0..readers_of.len() {
        find_augmenting_path(old, readers_of, &mut partner, &mut vec![false; new_count]);
    }

    partner.iter().flatten().count()
}

/// Pairs the subschema `old` with a new one, moving other pairs if necessary. Returns whether that was possible.
///
/// This is one step of Kuhn's algorithm for bipartite matching. `readers_of[old]` lists the new subschemas that can
/// read `old`, `partner[new]` is the old one that `new` is paired with, and `tried` marks the new ones already visited.
fn find_augmenting_path(
    old: usize,
    readers_of: &[Vec<usize>],
    partner: &mut [Option<usize>],
    tried: &mut [bool],
) -> bool {
    for &new in &readers_of[old] {
        if tried[new] {
            continue;
        }
        tried[new] = true;

        let is_free = match partner[new] {
            None => true,
            Some(other) => find_augmenting_path(other, readers_of, partner, tried),
        };
        if is_free {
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
