//! Tests the compatibility check and the validator with generated schemas and values, against the library on the text
//! of each schema.

use super::tests::{parse, reasons};
use serde_json::{Map, Value as Json, json};
use types::SeededRng;

const SEEDS: u64 = 400;
const VALUES_PER_SEED: usize = 60;
const NAMES: [&str; 3] = ["a", "b", "ab"];
const TYPES: [&str; 7] = [
    "null", "boolean", "integer", "number", "string", "array", "object",
];
const DRAFTS: [&str; 2] = [
    "http://json-schema.org/draft-07/schema#",
    "https://json-schema.org/draft/2020-12/schema",
];

struct Generator(SeededRng);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound as u64) as usize
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn value(&mut self, depth: usize) -> Json {
        let count = self.below(4);

        match self.below(if depth == 0 { 1 } else { 4 }) {
            0 => self.pick(&[
                json!(null),
                json!(true),
                json!(0),
                json!(1),
                json!(2),
                json!(1.5),
                json!("a"),
                json!("bb"),
            ]),
            1 => (0..count).map(|_| self.value(depth - 1)).collect(),
            _ => (0..count)
                .map(|_| (self.pick(&["a", "b", "ab", "c"]), self.value(depth - 1)))
                .collect(),
        }
    }

    /// Returns a schema. References are only for parts of the value, so that none applies itself to the same value.
    fn schema(&mut self, depth: usize) -> Json {
        if self.below(8) == 0 {
            return Json::Bool(self.below(3) == 0);
        }

        (0..=self.below(3)).map(|_| self.keyword(depth)).collect()
    }

    fn part(&mut self, depth: usize) -> Json {
        match self.below(8) {
            0 => json!({"$ref": self.pick(&["#", "#/definitions/shared"])}),
            1 => Json::Bool(false),
            _ => self.schema(depth),
        }
    }

    fn keyword(&mut self, depth: usize) -> (&'static str, Json) {
        let count = 1 + self.below(2);

        match self.below(if depth == 0 { 8 } else { 20 }) {
            0 | 1 => ("type", json!(self.pick(&TYPES))),
            2 => (
                "type",
                json!([self.pick(&TYPES[..4]), self.pick(&TYPES[4..])]),
            ),
            3 => {
                let mut values = vec![self.value(0), self.value(1)];
                values.dedup();
                ("enum", Json::Array(values))
            }
            4 => ("required", json!([self.pick(&NAMES)])),
            5 => (
                self.pick(&[
                    "minimum",
                    "maximum",
                    "exclusiveMinimum",
                    "exclusiveMaximum",
                    "multipleOf",
                ]),
                json!(count),
            ),
            6 => (
                self.pick(&[
                    "minLength",
                    "maxItems",
                    "minProperties",
                    "minContains",
                    "maxContains",
                ]),
                json!(count),
            ),
            7 => {
                let dependency = json!({self.pick(&NAMES): [self.pick(&NAMES)]});
                let pattern = json!(self.pick(&["^a", "b$"]));
                let constant = self.value(0);
                self.pick(&[
                    ("dependentRequired", dependency),
                    ("pattern", pattern),
                    ("const", constant),
                    ("uniqueItems", json!(true)),
                ])
            }
            8..=10 => (
                "properties",
                (0..count)
                    .map(|_| (self.pick(&NAMES), self.part(depth - 1)))
                    .collect(),
            ),
            11 => (
                "patternProperties",
                json!({self.pick(&["^a", "b$"]): self.part(depth - 1)}),
            ),
            12 | 13 => (
                self.pick(&["additionalProperties", "unevaluatedProperties"]),
                self.part(depth - 1),
            ),
            14 => (
                self.pick(&["items", "unevaluatedItems", "contains", "propertyNames"]),
                self.part(depth - 1),
            ),
            15 => (
                "prefixItems",
                (0..count).map(|_| self.part(depth - 1)).collect(),
            ),
            16 | 17 => (
                self.pick(&["allOf", "anyOf", "oneOf"]),
                (0..=count).map(|_| self.schema(depth - 1)).collect(),
            ),
            18 => (
                self.pick(&["not", "if", "if", "then", "else"]),
                self.schema(depth - 1),
            ),
            _ => (
                "dependentSchemas",
                json!({self.pick(&NAMES): self.schema(depth - 1)}),
            ),
        }
    }

    /// Adds, replaces or removes a keyword somewhere in a schema.
    fn change(&mut self, schema: &mut Json) {
        let locations = jsonschema::Draft::Draft202012.subresource_locations(schema);
        if !locations.is_empty() && self.below(2) == 0 {
            let (_, pointer) = self.pick(&locations);
            return self.change(schema.pointer_mut(&pointer).expect("the subschema exists"));
        }

        let Json::Object(keywords) = schema else {
            *schema = self.schema(1);
            return;
        };
        let removable = Vec::from_iter(
            keywords
                .keys()
                .filter(|name| !["$schema", "definitions"].contains(&name.as_str()))
                .cloned(),
        );
        if !removable.is_empty() && self.below(3) == 0 {
            keywords.shift_remove(&self.pick(&removable));
        } else {
            let (name, value) = self.keyword(1);
            keywords.insert(name.to_owned(), value);
        }
    }

    fn document(&mut self) -> Json {
        let mut keywords: Map<String, Json> = (0..4)
            .map(|_| self.keyword(2))
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        keywords.insert("$schema".to_owned(), json!(DRAFTS[self.below(4).min(1)]));
        keywords.insert("definitions".to_owned(), json!({"shared": self.schema(1)}));

        Json::Object(keywords)
    }
}

/// Returns which of the values a schema accepts, and checks that our validator agrees with the library.
fn accepted(schema: &Json, values: &[Json]) -> Vec<bool> {
    let library = jsonschema::options()
        .offline()
        .build(schema)
        .expect("the schema should be valid");
    let ours = parse(schema);

    let is_accepted = |value| {
        let is_valid = library.is_valid(value);
        assert_eq!(
            ours.validate(value).is_ok(),
            is_valid,
            "{schema} with {value}"
        );
        is_valid
    };
    values.iter().map(is_accepted).collect()
}

#[test]
fn compatible_schema_accepts_every_earlier_value() {
    let mut widening_changes = 0;
    let mut breaking_changes = 0;

    for seed in 0..SEEDS {
        let mut generator = Generator(SeededRng::new(seed));
        let first = generator.document();
        let mut second = first.clone();
        for _ in 0..=generator.below(2) {
            generator.change(&mut second);
        }

        let values = Vec::from_iter((0..VALUES_PER_SEED).map(|_| generator.value(2)));
        let versions = [&first, &second].map(|schema| (schema, accepted(schema, &values)));

        for [old, new] in [[0, 1], [1, 0]] {
            let (old, in_old) = &versions[old];
            let (new, in_new) = &versions[new];
            let is_compatible = reasons(old, new).is_empty();

            if let Some(lost) = (0..values.len()).find(|index| in_old[*index] && !in_new[*index]) {
                assert!(
                    !is_compatible,
                    "seed {seed}: {old} to {new} loses {}",
                    values[lost]
                );
                breaking_changes += 1;
            } else if is_compatible && in_old != in_new {
                widening_changes += 1;
            }
        }

        let mut titled = first.clone();
        titled["title"] = json!("T");
        assert_eq!(reasons(&first, &titled), "", "seed {seed}: {first}");
    }

    assert!(
        breaking_changes > SEEDS / 10,
        "only {breaking_changes} changes were breaking"
    );
    assert!(
        widening_changes > SEEDS / 20,
        "only {widening_changes} widening changes were accepted"
    );
}
