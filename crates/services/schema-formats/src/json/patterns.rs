//! The regular expressions of a graph, and the options with which the library compiles them.
//!
//! The engine needs linear time, so it has no lookarounds and backreferences.

use super::graph::Graph;
use jsonschema::{Draft, PatternCache, PatternOptions, ValidationOptions};
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum memory of one compiled pattern. This is the engine's default.
const MAX_PATTERN_BYTES: usize = 10 << 20;
/// The memory that the patterns of a graph share equally.
const MAX_TOTAL_BYTES: usize = 128 << 20;

pub(super) struct Patterns {
    cache: PatternCache,
    size_limit_bytes: usize,
    /// A validator with only the keyword `pattern`, or `None` if the pattern is not supported.
    compiled: BTreeMap<String, Option<jsonschema::Validator>>,
}

impl Patterns {
    pub(super) fn new(graph: &Graph) -> Patterns {
        let mut distinct = BTreeSet::new();
        for node in graph.nodes() {
            distinct.extend(node.assertions.get("pattern").and_then(Json::as_str));
            distinct.extend(node.named("patternProperties").keys().map(String::as_str));
        }

        Patterns {
            cache: PatternCache::new(),
            size_limit_bytes: MAX_PATTERN_BYTES.min(MAX_TOTAL_BYTES / distinct.len().max(1)),
            compiled: BTreeMap::new(),
        }
    }

    /// Returns the options for a validator that uses these patterns.
    pub(super) fn options(&self) -> ValidationOptions<'static> {
        let engine = PatternOptions::regex()
            .size_limit(self.size_limit_bytes)
            .dfa_size_limit(self.size_limit_bytes);

        jsonschema::options()
            .with_draft(Draft::Draft202012)
            .offline()
            .with_pattern_options(engine)
            .with_pattern_cache(self.cache.clone())
    }

    pub(super) fn is_supported(&mut self, pattern: &str) -> bool {
        self.is_match(pattern, "").is_some()
    }

    /// Returns whether `text` matches, or `None` if the pattern is not supported.
    pub(super) fn is_match(&mut self, pattern: &str, text: &str) -> Option<bool> {
        if !self.compiled.contains_key(pattern) {
            let validator = self.options().build(&json!({"pattern": pattern}));
            self.compiled.insert(pattern.to_owned(), validator.ok());
        }

        let validator = self.compiled[pattern].as_ref()?;
        Some(validator.is_valid(&Json::from(text)))
    }
}
