//! Compatibility of limits on numbers, strings and sizes. Adding or tightening a limit is incompatible, because it
//! rejects values that the old schema allowed.

use super::{CompatibilityChecker, child_path};
use serde_json::{Map, Value as Json};
use std::cmp::Ordering;

type Object = Map<String, Json>;

/// A JSON Schema keyword that sets a limit, the error type reported when the limit is added, and the error type
/// reported when it is tightened.
type LimitKeyword = (&'static str, &'static str, &'static str);

const STRING_UPPER_LIMITS: &[LimitKeyword] =
    &[("maxLength", "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED")];
const STRING_LOWER_LIMITS: &[LimitKeyword] =
    &[("minLength", "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED")];
const NUMBER_UPPER_LIMITS: &[LimitKeyword] = &[
    ("maximum", "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    (
        "exclusiveMaximum",
        "EXCLUSIVE_MAXIMUM_ADDED",
        "EXCLUSIVE_MAXIMUM_DECREASED",
    ),
];
const NUMBER_LOWER_LIMITS: &[LimitKeyword] = &[
    ("minimum", "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    (
        "exclusiveMinimum",
        "EXCLUSIVE_MINIMUM_ADDED",
        "EXCLUSIVE_MINIMUM_INCREASED",
    ),
];
pub(super) const ARRAY_UPPER_LIMITS: &[LimitKeyword] =
    &[("maxItems", "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED")];
pub(super) const ARRAY_LOWER_LIMITS: &[LimitKeyword] =
    &[("minItems", "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED")];
pub(super) const OBJECT_UPPER_LIMITS: &[LimitKeyword] = &[(
    "maxProperties",
    "MAX_PROPERTIES_ADDED",
    "MAX_PROPERTIES_DECREASED",
)];
pub(super) const OBJECT_LOWER_LIMITS: &[LimitKeyword] = &[(
    "minProperties",
    "MIN_PROPERTIES_ADDED",
    "MIN_PROPERTIES_INCREASED",
)];

impl CompatibilityChecker<'_> {
    pub(super) fn check_string(&mut self, new: &Object, old: &Object, path: &str) {
        self.check_limits(STRING_LOWER_LIMITS, STRING_UPPER_LIMITS, new, old, path);
        match (new.get("pattern"), old.get("pattern")) {
            (Some(_), None) => self.add_incompatibility(
                "PATTERN_ADDED",
                &child_path(path, "pattern"),
                "has a new pattern",
            ),
            (Some(new), Some(old)) if new != old => {
                self.add_incompatibility(
                    "PATTERN_CHANGED",
                    &child_path(path, "pattern"),
                    "has a different pattern",
                );
            }
            _ => {}
        }
    }

    pub(super) fn check_number(&mut self, new: &Object, old: &Object, path: &str) {
        self.check_limits(NUMBER_LOWER_LIMITS, NUMBER_UPPER_LIMITS, new, old, path);

        let factor = |object: &Object| object.get("multipleOf").and_then(Json::as_f64);
        let path = child_path(path, "multipleOf");
        match (factor(new), factor(old)) {
            (Some(_), None) => {
                self.add_incompatibility("MULTIPLE_OF_ADDED", &path, "has a new multipleOf")
            }
            // Skip the divisibility check if `multipleOf` is unchanged. Otherwise, a schema with `multipleOf: 0`, which
            // is invalid but occurs in practice, would be reported as incompatible with itself.
            (Some(new), Some(old)) if new != old && old % new != 0.0 => {
                let reason = if new % old == 0.0 {
                    "MULTIPLE_OF_EXPANDED"
                } else {
                    "MULTIPLE_OF_CHANGED"
                };
                self.add_incompatibility(reason, &path, "has a different multipleOf");
            }
            _ => {}
        }
    }

    pub(super) fn check_limits(
        &mut self,
        lower: &[LimitKeyword],
        upper: &[LimitKeyword],
        new: &Object,
        old: &Object,
        path: &str,
    ) {
        for limit in lower {
            self.check_limit(limit, Ordering::Greater, new, old, path);
        }
        for limit in upper {
            self.check_limit(limit, Ordering::Less, new, old, path);
        }
    }

    /// Reports a limit that is new or tighter. `tighter` is how a tighter limit compares with the old one.
    fn check_limit(
        &mut self,
        limit: &LimitKeyword,
        tighter: Ordering,
        new: &Object,
        old: &Object,
        path: &str,
    ) {
        let (keyword, added_reason, tightened_reason) = limit;
        let Some(new_limit) = numeric_limit(new, keyword) else {
            return;
        };

        let path = child_path(path, keyword);
        match numeric_limit(old, keyword) {
            None => self.add_incompatibility(added_reason, &path, &format!("has a new {keyword}")),
            Some(old_limit) if new_limit.partial_cmp(&old_limit) == Some(tighter) => {
                self.add_incompatibility(
                    tightened_reason,
                    &path,
                    &format!("has a stricter {keyword}"),
                );
            }
            Some(_) => {}
        }
    }
}

fn numeric_limit(object: &Object, keyword: &str) -> Option<f64> {
    let limit = match keyword {
        "exclusiveMinimum" => "minimum",
        "exclusiveMaximum" => "maximum",
        _ => keyword,
    };
    match object.get(keyword) {
        // In draft 4, `exclusiveMinimum` and `exclusiveMaximum` are booleans, and the limit itself is in `minimum` or
        // `maximum`.
        Some(Json::Bool(true)) => object.get(limit).and_then(Json::as_f64),
        value => value.and_then(Json::as_f64),
    }
}

#[cfg(test)]
mod tests {
    use crate::{ReaderWriterLabels, Schema, SchemaType};

    /// Regression test: a schema with a `multipleOf` of 0 or 0.1 was reported as incompatible with itself, so it could
    /// not be registered again with only a changed description.
    #[test]
    fn schema_with_zero_or_fractional_multiple_of_is_compatible_with_itself() {
        for text in [
            r#"{"type":"integer","multipleOf":0}"#,
            r#"{"type":"number","multipleOf":0.1}"#,
        ] {
            let schema =
                Schema::parse(SchemaType::Json, text, &[]).expect("the schema should parse");
            assert_eq!(
                schema.find_incompatibilities(&schema, ReaderWriterLabels::BACKWARD),
                Some(Vec::new()),
                "{text}"
            );
        }
    }
}
