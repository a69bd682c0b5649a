//! Checks whether every value that the writer schema allows is valid under the reader schema.

mod array;
mod limits;
mod object;

use super::Schema;
use super::shape::{Combination, Part, Place, Shape, Type};
use crate::difference::{Difference, Roles};
use std::collections::BTreeMap;

/// Maximum comparison depth. References allow a small schema to nest very deeply.
const DEPTH_MAX: usize = 150;
/// Maximum number of comparisons. The subschemas of combinations are compared pairwise.
const COMPARISONS_MAX: usize = 1_000_000;
const DIFFERENCES_MAX: usize = 50;

pub(crate) fn differences(reader: &Schema, writer: &Schema, roles: Roles) -> Vec<Difference> {
    let comparisons_left = COMPARISONS_MAX;
    let mut check =
        Check { reader, writer, roles, known: BTreeMap::new(), depth: 0, comparisons_left, found: Vec::new() };
    check.places(reader.root(), writer.root(), "#/");
    check.found
}

struct Check<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    roles: Roles,
    /// Results for the schema pairs compared so far, keyed by address. A pair in progress counts as compatible, so that
    /// recursive schemas terminate.
    known: BTreeMap<(usize, usize), Vec<Difference>>,
    depth: usize,
    comparisons_left: usize,
    found: Vec<Difference>,
}

impl<'a> Check<'a> {
    fn places(&mut self, reader: Place<'a>, writer: Place<'a>, path: &str) {
        let key = (std::ptr::from_ref(reader.json).addr(), std::ptr::from_ref(writer.json).addr());
        if let Some(known) = self.known.get(&key) {
            let room = DIFFERENCES_MAX.saturating_sub(self.found.len()).max(1);
            self.found.extend(known.iter().take(room).cloned());
            return;
        }
        self.known.insert(key, Vec::new());
        let before = self.found.len();
        let (new, old) = (self.reader.shape(reader), self.writer.shape(writer));
        self.shapes(&new, &old, path);
        self.known.insert(key, self.found[before..].to_vec());
    }

    fn shapes(&mut self, new: &Shape<'a>, old: &Shape<'a>, path: &str) {
        if self.depth > DEPTH_MAX || self.comparisons_left == 0 {
            return self.add("TOO_LARGE_TO_COMPARE", path, "is nested too deeply or has too many combinations");
        }
        self.depth += 1;
        self.comparisons_left -= 1;
        self.compare(new, old, path);
        self.depth -= 1;
    }

    fn compare(&mut self, new: &Shape<'a>, old: &Shape<'a>, path: &str) {
        match (new, old) {
            (Shape::Any, _) | (_, Shape::Never) => {}
            (Shape::Combined(reader, new), Shape::Combined(writer, old)) => {
                self.combinations(*reader, new, *writer, old, path);
            }
            (Shape::Combined(how, parts), old) => self.split_up(*how, parts, old, path),
            (new, Shape::Combined(how, parts)) => self.merged(new, *how, parts, path),
            (Shape::Typed(reader, new_at, new), Shape::Typed(writer, old_at, old)) if reads(*reader, *writer) => {
                match reader {
                    Type::String => self.string(new, old, path),
                    Type::Integer | Type::Number => self.number(new, old, path),
                    Type::Array => self.array((*new_at, new), (*old_at, old), path),
                    Type::Object => self.object((*new_at, new), (*old_at, old), path),
                    Type::Null | Type::Boolean => {}
                }
            }
            (Shape::Typed(Type::Integer, ..), Shape::Typed(Type::Number, ..)) => {
                self.add("TYPE_NARROWED", path, "has a narrower type");
            }
            (Shape::Enum(new), Shape::Enum(old)) => {
                if !old.iter().all(|value| new.contains(value)) {
                    let is_narrower = new.iter().all(|value| old.contains(value));
                    let reason = if is_narrower { "ENUM_ARRAY_NARROWED" } else { "ENUM_ARRAY_CHANGED" };
                    self.add(reason, path, "is missing enum values");
                }
            }
            (Shape::Const(new), Shape::Const(old)) if new == old => {}
            (Shape::Not(new), Shape::Not(old)) => self.negations(*new, *old, path),
            _ => self.add("TYPE_CHANGED", path, "has a different type"),
        }
    }

    /// Compares two `not` schemas with the sides swapped: the reader may exclude fewer values, but not more.
    fn negations(&mut self, new: Place<'a>, old: Place<'a>, path: &str) {
        let mut turned = Check {
            reader: self.writer,
            writer: self.reader,
            roles: self.roles,
            known: BTreeMap::new(),
            depth: self.depth,
            comparisons_left: self.comparisons_left,
            found: Vec::new(),
        };
        turned.places(old, new, path);
        self.comparisons_left = turned.comparisons_left;
        if !turned.found.is_empty() {
            self.add("NOT_TYPE_EXTENDED", path, "excludes more values");
        }
    }

    /// Compares a single writer type with a reader combination.
    fn split_up(&mut self, how: Combination, parts: &[Part<'a>], old: &Shape<'a>, path: &str) {
        let before = self.found.len();
        for part in parts {
            let new = self.reader.part(part);
            self.shapes(&new, old, path);
            match how {
                Combination::All => {}
                Combination::Any | Combination::One if self.found.len() == before => return,
                Combination::Any | Combination::One => self.found.truncate(before),
            }
        }
        if how != Combination::All {
            self.add("TYPE_CHANGED", path, "has none of the old types");
        }
    }

    /// Compares a writer combination with a single reader type.
    fn merged(&mut self, new: &Shape<'a>, how: Combination, parts: &[Part<'a>], path: &str) {
        let before = self.found.len();
        for part in parts {
            let old = self.writer.part(part);
            self.shapes(new, &old, path);
            if how == Combination::All {
                if self.found.len() == before {
                    return;
                }
                self.found.truncate(before);
            }
        }
        if how == Combination::All || self.found.len() > before {
            self.found.truncate(before);
            self.add("TYPE_CHANGED", path, "has a different type");
        }
    }

    fn combinations(
        &mut self,
        reader: Combination,
        new: &[Part<'a>],
        writer: Combination,
        old: &[Part<'a>],
        path: &str,
    ) {
        // A value that matches `oneOf` or `allOf` also matches `anyOf`. No other change of combinator is guaranteed to
        // be safe.
        if reader != writer && reader != Combination::Any {
            return self.add("COMBINED_TYPE_CHANGED", path, "uses a different kind of combination");
        }
        let (reason, what) = match writer {
            Combination::All if reader == Combination::All && new.len() > old.len() => {
                return self.add("PRODUCT_TYPE_EXTENDED", path, "demands more");
            }
            Combination::Any | Combination::One if new.len() < old.len() => {
                return self.add("SUM_TYPE_NARROWED", path, "has fewer branches");
            }
            _ => ("COMBINED_TYPE_SUBSCHEMAS_CHANGED", "has a branch that does not match any old one"),
        };
        let wanted = match (writer, reader) {
            (Combination::All, Combination::All) => new.len(),
            (Combination::All, _) => 1,
            (Combination::Any | Combination::One, _) => old.len(),
        };
        if self.matched(new, old) < wanted {
            self.add(reason, path, what);
        }
    }

    /// Returns the size of a maximum matching between new and old subschemas in which each new one can read its old
    /// one. Uses augmenting paths.
    fn matched(&mut self, new: &[Part<'a>], old: &[Part<'a>]) -> usize {
        let before = self.found.len();
        let mut fits = vec![Vec::new(); old.len()];
        for (index, old) in old.iter().enumerate() {
            for (other, new) in new.iter().enumerate() {
                let (new, old) = (self.reader.part(new), self.writer.part(old));
                self.shapes(&new, &old, "#");
                if self.found.len() == before {
                    fits[index].push(other);
                }
                self.found.truncate(before);
            }
        }
        let mut partner = vec![None; new.len()];
        (0..old.len()).filter(|index| pair(*index, &fits, &mut partner, &mut vec![false; new.len()])).count()
    }

    fn add(&mut self, reason: &'static str, path: &str, what: &str) {
        let Roles { reader, writer } = self.roles;
        let description = format!("The {reader} schema {what} at path '{path}' than the {writer} schema");
        let description = match what.contains("more") || what.contains("narrower") || what.contains("fewer") {
            true => description,
            false => format!("The {reader} schema {what} at path '{path}', unlike the {writer} schema"),
        };
        self.add_described(reason, path, description);
    }

    fn add_described(&mut self, reason: &'static str, path: &str, description: String) {
        self.found.push(Difference { reason, path: path.to_owned(), description, detail: None });
    }
}

fn pair(old: usize, fits: &[Vec<usize>], partner: &mut [Option<usize>], tried: &mut [bool]) -> bool {
    for &new in &fits[old] {
        if !std::mem::replace(&mut tried[new], true)
            && partner[new].is_none_or(|other| pair(other, fits, partner, tried))
        {
            partner[new] = Some(old);
            return true;
        }
    }
    false
}

fn reads(reader: Type, writer: Type) -> bool {
    reader == writer || (reader, writer) == (Type::Number, Type::Integer)
}

fn inside(path: &str, part: impl std::fmt::Display) -> String {
    format!("{}/{part}", path.trim_end_matches('/'))
}
