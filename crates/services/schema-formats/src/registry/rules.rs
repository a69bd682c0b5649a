//! Data contract rules, such as field-level encryption. The registry stores and returns them, and clients run them.
//!
//! Rules are part of a schema's identity, like its metadata. Thalweg runs none, so its own writers refuse a schema with
//! a rule that applies on write.

use super::RegistryError;
use crate::schema::Schema;
use crate::text::write_json;
use crate::write_rule::WriteRule;
use serde_json::{Map, Value as Json};
use std::collections::BTreeSet;

/// The lists of rules that serializers and deserializers run on each record.
const RECORD_RULE_LISTS: [&str; 2] = ["domainRules", "encodingRules"];
/// All lists of rules. Migration rules convert between versions when a record is read.
const RULE_LISTS: [&str; 3] = ["migrationRules", "domainRules", "encodingRules"];

/// The `ruleSet` of a schema. Attributes that this registry does not know are kept for the clients that do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleSet(Box<Map<String, Json>>);

impl RuleSet {
    /// Reads a rule set as a registry has stored or returned it. Returns `None` if it is empty.
    #[must_use]
    pub fn from_json(json: &Json) -> Option<RuleSet> {
        let mut attributes = without_defaults(json.as_object()?);

        for list in RULE_LISTS {
            let Some(Json::Array(rules)) = attributes.get_mut(list) else {
                continue;
            };
            for rule in rules.iter_mut().filter_map(Json::as_object_mut) {
                *rule = without_defaults(rule);
            }
        }

        (!attributes.is_empty()).then(|| RuleSet(Box::new(attributes)))
    }

    /// Reads the rule set in a request's field `field`. The result may be empty.
    pub(super) fn from_request(field: &str, json: &Json) -> Result<RuleSet, RegistryError> {
        let invalid =
            |reason: String| RegistryError::new(42210, format!("Invalid {field}: {reason}"));

        if !json.is_object() {
            return Err(invalid("it must be an object".to_owned()));
        }

        for list in RULE_LISTS {
            let rules = match &json[list] {
                Json::Null => continue,
                Json::Array(rules) => rules,
                _ => return Err(invalid(format!("{list} must be a list of rules"))),
            };

            let mut names = BTreeSet::new();
            for rule in rules {
                let Some(name) = rule["name"].as_str() else {
                    return Err(invalid(format!("each rule in {list} needs a name")));
                };
                if !names.insert(name) {
                    return Err(invalid(format!("{list} has two rules named {name}")));
                }
            }
        }

        Ok(RuleSet::from_json(json).unwrap_or_default())
    }

    /// Converts the rule set to JSON.
    #[must_use]
    pub fn to_json(&self) -> Json {
        Json::Object(Map::clone(&self.0))
    }

    /// Returns the first enabled rule that applies when a record is written. A rule without a mode does.
    #[must_use]
    pub fn write_rule(&self) -> Option<WriteRule> {
        let mut rules = RECORD_RULE_LISTS.iter().flat_map(|list| self.rules(list));
        let rule = rules.find(|rule| rule["mode"] != "READ" && rule["disabled"] != true)?;

        let label = match rule["type"].as_str() {
            Some(_) => format!("{} of type {}", rule["name"], rule["type"]),
            None => rule["name"].to_string(),
        };
        Some(WriteRule(label.into()))
    }

    /// Returns whether a rule has this `type`, such as `ENCRYPT`.
    pub(super) fn has_type(&self, rule_type: &str) -> bool {
        let mut rules = RULE_LISTS.iter().flat_map(|list| self.rules(list));

        rules.any(|rule| rule["type"] == rule_type)
    }

    /// Returns a text that is equal for equal rule sets.
    pub(super) fn canonical_text(&self) -> String {
        let is_sorted = true;
        let mut text = String::new();
        write_json(&mut text, &self.to_json(), is_sorted);

        text
    }

    fn rules(&self, list: &str) -> &[Json] {
        match self.0.get(list) {
            Some(Json::Array(rules)) => rules,
            _ => &[],
        }
    }

    /// Adds the rules of `later` after these. A rule replaces an earlier one with the same name.
    fn extend(&mut self, later: &RuleSet) {
        for (name, value) in later.0.iter() {
            if !RULE_LISTS.contains(&name.as_str()) {
                self.0.insert(name.clone(), value.clone());
                continue;
            }

            let added = later.rules(name);
            let replaced: BTreeSet<_> = added.iter().map(|rule| rule["name"].as_str()).collect();

            let mut rules = self.rules(name).to_vec();
            rules.retain(|rule| !replaced.contains(&rule["name"].as_str()));
            rules.extend_from_slice(added);
            self.0.insert(name.clone(), Json::Array(rules));
        }
    }
}

impl Schema {
    /// Adds the rules that the schema is registered with, for [`Schema::check_writable`].
    #[must_use]
    pub fn with_rules(self, rules: Option<&RuleSet>) -> Schema {
        self.with_write_rule(rules.and_then(RuleSet::write_rule))
    }
}

/// Removes the attributes that mean the same as a missing one. Clients differ in which of them they send.
fn without_defaults(object: &Map<String, Json>) -> Map<String, Json> {
    let mut object = object.clone();

    object.retain(|name, value| match value {
        Json::Null => false,
        Json::Bool(false) => name != "disabled",
        Json::Array(items) => !items.is_empty(),
        Json::Object(entries) => !entries.is_empty(),
        _ => true,
    });
    object
}

/// The rules that a request and its subject's configs ask for.
#[derive(Clone, Debug)]
pub(super) struct RequestedRules {
    pub(super) defaults: Option<RuleSet>,
    /// The request's own rule set, if it has one. An empty one removes all rules.
    pub(super) specific: Option<RuleSet>,
    pub(super) overrides: Option<RuleSet>,
}

impl RequestedRules {
    /// Returns the rules of a version whose predecessor has the rules `inherited`.
    ///
    /// A request without a rule set keeps them. Otherwise any serializer that registers a new version would turn off
    /// encryption.
    pub(super) fn resolve(&self, inherited: Option<&RuleSet>) -> Option<RuleSet> {
        let layers = [
            self.defaults.as_ref(),
            self.specific.as_ref().or(inherited),
            self.overrides.as_ref(),
        ];

        let mut merged = RuleSet::default();
        for layer in layers.into_iter().flatten() {
            merged.extend(layer);
        }

        (!merged.0.is_empty()).then_some(merged)
    }
}

#[cfg(test)]
mod tests;
