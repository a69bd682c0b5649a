//! The drafts of JSON Schema, and the validation keywords of each.

use serde_json::{Map, Value as Json};

/// The draft that a schema declares with `$schema`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
    /// No known draft. Generators omit `$schema` whichever draft they follow, so the keywords of all drafts apply.
    Undeclared,
}

impl Draft {
    /// Returns the draft that `schema` declares, or else this one.
    pub(super) fn or_declared_by(self, schema: &Json) -> Draft {
        match schema["$schema"]
            .as_str()
            .map(jsonschema::Draft::from_schema_uri)
        {
            Some(jsonschema::Draft::Draft4) => Draft::V4,
            Some(jsonschema::Draft::Draft6) => Draft::V6,
            Some(jsonschema::Draft::Draft7) => Draft::V7,
            Some(jsonschema::Draft::Draft201909) => Draft::V2019,
            Some(jsonschema::Draft::Draft202012) => Draft::V2020,
            _ => self,
        }
    }

    /// Returns whether `keyword` of `schema` takes effect. Before draft 2019-09, `$ref` hides all keywords next to it.
    pub(super) fn applies(self, schema: &Map<String, Json>, keyword: &str) -> bool {
        let hides_siblings = !matches!(self, Draft::V2019 | Draft::V2020);
        if hides_siblings && schema.get("$ref").is_some_and(Json::is_string) {
            return keyword == "$ref";
        }

        let drafts = match keyword {
            "id" => return self == Draft::V4,
            "dependencies" => Draft::V4..=Draft::V7,
            "additionalItems" => Draft::V4..=Draft::V2019,
            "const" | "contains" | "propertyNames" => Draft::V6..=Draft::V2020,
            "if" | "then" | "else" => Draft::V7..=Draft::V2020,
            "$recursiveRef" | "$recursiveAnchor" => Draft::V2019..=Draft::V2019,
            "dependentRequired" | "dependentSchemas" | "minContains" | "maxContains" => {
                Draft::V2019..=Draft::V2020
            }
            "unevaluatedItems" | "unevaluatedProperties" => Draft::V2019..=Draft::V2020,
            "prefixItems" | "$dynamicRef" | "$dynamicAnchor" => Draft::V2020..=Draft::V2020,
            _ => return true,
        };
        self == Draft::Undeclared || drafts.contains(&self)
    }
}

/// How the value of a keyword holds subschemas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holds {
    One,
    List,
    Named,
}

/// The keywords of draft 2020-12 that apply subschemas.
pub(super) const APPLICATORS: [(&str, Holds); 17] = [
    ("allOf", Holds::List),
    ("anyOf", Holds::List),
    ("oneOf", Holds::List),
    ("not", Holds::One),
    ("if", Holds::One),
    ("then", Holds::One),
    ("else", Holds::One),
    ("dependentSchemas", Holds::Named),
    ("properties", Holds::Named),
    ("patternProperties", Holds::Named),
    ("additionalProperties", Holds::One),
    ("unevaluatedProperties", Holds::One),
    ("propertyNames", Holds::One),
    ("prefixItems", Holds::List),
    ("items", Holds::One),
    ("unevaluatedItems", Holds::One),
    ("contains", Holds::One),
];

/// The applicators whose subschemas apply to the value itself, and not to a part of it.
pub(super) const IN_PLACE_APPLICATORS: [&str; 8] = [
    "allOf",
    "anyOf",
    "oneOf",
    "not",
    "if",
    "then",
    "else",
    "dependentSchemas",
];

/// The other keywords that hold subschemas: definitions, and the spellings of earlier drafts.
const OTHER_CONTAINERS: [(&str, Holds); 5] = [
    ("$defs", Holds::Named),
    ("definitions", Holds::Named),
    ("dependencies", Holds::Named),
    ("items", Holds::List),
    ("additionalItems", Holds::One),
];

/// Returns the subschemas with keywords that are written directly in `schema`, whatever its draft.
pub(super) fn subschemas(schema: &Json) -> Vec<&Json> {
    let mut found = Vec::new();

    for (keyword, holds) in APPLICATORS.into_iter().chain(OTHER_CONTAINERS) {
        match (holds, schema.get(keyword)) {
            (Holds::One, Some(one)) => found.push(one),
            (Holds::List, Some(Json::Array(list))) => found.extend(list),
            (Holds::Named, Some(Json::Object(named))) => found.extend(named.values()),
            _ => {}
        }
    }

    found.retain(|subschema| subschema.is_object());
    found
}
