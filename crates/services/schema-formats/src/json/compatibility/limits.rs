//! Compatibility of limits on numbers, strings and sizes. Adding or tightening a limit is incompatible, because it
//! rejects values that the old schema allowed.

use super::case::Case;
use super::{CompatibilityChecker, child_path};
use crate::json::graph::Node;
use crate::json::types::Types;
use serde_json::Value as Json;
use std::cmp::Ordering::{self, Greater, Less};

/// A keyword that sets a limit.
struct Limit {
    keyword: &'static str,
    applies_to: Types,
    /// How a stricter limit compares with a looser one.
    stricter: Ordering,
    /// The error types for a limit that is new, and for one that is stricter.
    reasons: [&'static str; 2],
}

const fn limit(
    keyword: &'static str,
    applies_to: Types,
    stricter: Ordering,
    reasons: [&'static str; 2],
) -> Limit {
    Limit {
        keyword,
        applies_to,
        stricter,
        reasons,
    }
}

#[rustfmt::skip] // one limit per line
const LIMITS: [Limit; 10] = [
    limit("minLength", Types::STRING, Greater, ["MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"]),
    limit("maxLength", Types::STRING, Less, ["MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"]),
    limit("minimum", Types::NUMBER, Greater, ["MINIMUM_ADDED", "MINIMUM_INCREASED"]),
    limit("maximum", Types::NUMBER, Less, ["MAXIMUM_ADDED", "MAXIMUM_DECREASED"]),
    limit("exclusiveMinimum", Types::NUMBER, Greater, ["EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"]),
    limit("exclusiveMaximum", Types::NUMBER, Less, ["EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"]),
    limit("minItems", Types::ARRAY, Greater, ["MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"]),
    limit("maxItems", Types::ARRAY, Less, ["MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"]),
    limit("minProperties", Types::OBJECT, Greater, ["MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"]),
    limit("maxProperties", Types::OBJECT, Less, ["MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"]),
];

impl CompatibilityChecker<'_> {
    pub(super) fn check_limits(&mut self, reader: &Node, case: &Case, path: &str) {
        for limit in LIMITS
            .iter()
            .filter(|limit| case.types().overlaps(limit.applies_to))
        {
            if let Some(value) = reader.assertions.get(limit.keyword) {
                self.check_limit(limit, value, case, path);
            }
        }

        if let Some(pattern) = reader.assertions.get("pattern")
            && case.types().contains(Types::STRING)
        {
            self.check_string_pattern(pattern, case, &child_path(path, "pattern"));
        }
        if let Some(factor) = reader.assertions.get("multipleOf")
            && case.types().overlaps(Types::NUMBER)
        {
            self.check_multiple_of(factor, case, &child_path(path, "multipleOf"));
        }
    }

    fn check_limit(&mut self, limit: &Limit, value: &Json, case: &Case, path: &str) {
        let Limit {
            keyword, stricter, ..
        } = *limit;
        let written = |keyword| case.assertions(self.graph, keyword);
        let is_as_strict = |old: &Json| compare(value, old) != stricter;
        let is_stricter = |old: &Json| compare(old, value) == stricter;

        let is_implied = written(keyword).any(is_as_strict)
            || match keyword {
                "minimum" => written("exclusiveMinimum").any(is_as_strict),
                "maximum" => written("exclusiveMaximum").any(is_as_strict),
                "exclusiveMinimum" => written("minimum").any(is_stricter),
                "exclusiveMaximum" => written("maximum").any(is_stricter),
                _ => stricter == Greater && value.as_f64() == Some(0.0),
            };
        if is_implied {
            return;
        }

        let [added, tightened] = limit.reasons;
        let path = child_path(path, keyword);
        if written(keyword).next().is_none() {
            self.add_incompatibility(added, &path, &format!("has a new {keyword}"));
        } else {
            self.add_incompatibility(tightened, &path, &format!("has a stricter {keyword}"));
        }
    }

    fn check_string_pattern(&mut self, pattern: &Json, case: &Case, path: &str) {
        let written = Vec::from_iter(case.assertions(self.graph, "pattern"));

        if written.is_empty() {
            self.add_incompatibility("PATTERN_ADDED", path, "has a new pattern");
        } else if !written.contains(&pattern) {
            self.add_incompatibility("PATTERN_CHANGED", path, "has a different pattern");
        }
    }

    fn check_multiple_of(&mut self, factor: &Json, case: &Case, path: &str) {
        let written = Vec::from_iter(case.assertions(self.graph, "multipleOf"));
        let has_only_integers = !case.types().contains(Types::FRACTION);
        if written.iter().any(|old| is_multiple(old, factor))
            || (has_only_integers && is_multiple(&Json::from(1), factor))
        {
            return;
        }

        if written.is_empty() {
            self.add_incompatibility("MULTIPLE_OF_ADDED", path, "has a new multipleOf");
        } else if written.iter().any(|old| is_multiple(factor, old)) {
            self.add_incompatibility("MULTIPLE_OF_EXPANDED", path, "has a different multipleOf");
        } else {
            self.add_incompatibility("MULTIPLE_OF_CHANGED", path, "has a different multipleOf");
        }
    }
}

/// Compares two numbers. Large integers that differ can be equal as floats, so they are compared as integers too.
fn compare(one: &Json, other: &Json) -> Ordering {
    let key = |number: &Json| {
        let float = number.as_f64().expect("a limit is a number");
        (float, as_integer(number).unwrap_or(float as i128))
    };

    key(one).partial_cmp(&key(other)).expect("JSON has no NaN")
}

fn is_multiple(number: &Json, factor: &Json) -> bool {
    if let (Some(number), Some(factor)) = (as_integer(number), as_integer(factor)) {
        return number % factor == 0;
    }

    number
        .as_f64()
        .zip(factor.as_f64())
        .is_some_and(|(number, factor)| number % factor == 0.0)
}

fn as_integer(number: &Json) -> Option<i128> {
    number.as_number()?.as_i128()
}
