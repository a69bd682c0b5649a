//! An index over the ACLs of one resource type, which finds the ACLs for a name without a full scan.
//!
//! Its answers depend only on the ACLs and their IDs, not on the order in which they were added.

use crate::acl::{Acl, PatternType, Principal, WILDCARD_PRINCIPAL};
use crate::host::AclHost;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;
use types::Uuid;

/// An ACL with its host parsed for matching.
#[derive(Clone, Debug)]
pub(crate) struct AclRule {
    id: Uuid,
    pub(crate) host: AclHost,
    pub(crate) acl: Arc<Acl>,
}

/// The rules of one resource pattern, by principal name and sorted by ID. No list is empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct RulesByPrincipal(HashMap<Box<str>, Vec<AclRule>>);

impl RulesByPrincipal {
    fn add(&mut self, rule: AclRule) {
        let rules = self.0.entry(principal_name(&rule.acl).into()).or_default();
        let position = rules.partition_point(|other| other.id < rule.id);

        // Most lists have one rule.
        if rules.is_empty() {
            rules.reserve_exact(1);
        }
        rules.insert(position, rule);
    }

    fn remove(&mut self, id: Uuid, acl: &Acl) {
        let name = principal_name(acl);
        let rules = self
            .0
            .get_mut(name)
            .expect("the ACL should have been added");

        let position = rules.binary_search_by_key(&id, |rule| rule.id);
        rules.remove(position.expect("the ACL should have been added"));
        if rules.is_empty() {
            self.0.remove(name);
        }
    }

    /// Returns the rules for a principal, followed by those for the wildcard principal.
    pub(crate) fn rules_for<'a>(
        &'a self,
        principal: Principal<'a>,
    ) -> impl Iterator<Item = &'a AclRule> {
        let principal_rules = self.0.get(principal.name).into_iter().flatten();
        let principal_rules = principal_rules
            .filter(move |rule| Principal::parse(&rule.acl.principal) == Some(principal));

        let wildcard_rules = self.0.get("*").into_iter().flatten();
        let wildcard_rules =
            wildcard_rules.filter(|rule| *rule.acl.principal == *WILDCARD_PRINCIPAL);

        principal_rules.chain(wildcard_rules)
    }
}

fn principal_name(acl: &Acl) -> &str {
    Principal::parse(&acl.principal).map_or("", |principal| principal.name)
}

/// The ACLs of one type of resource. A pattern without rules has no entry, because any entry makes its resources
/// subject to ACLs.
#[derive(Clone, Debug, Default)]
pub(crate) struct AclIndex {
    /// All rules, regardless of pattern.
    all_rules: RulesByPrincipal,
    /// The rules by resource name, which may be the wildcard `*`.
    literal_rules: HashMap<Box<str>, RulesByPrincipal>,
    prefixed_rules: BTreeMap<Box<str>, RulesByPrincipal>,
}

impl AclIndex {
    pub(crate) fn add(&mut self, id: Uuid, acl: Arc<Acl>) {
        let name = acl.name.clone();
        let rules = match acl.pattern {
            PatternType::Prefixed => self.prefixed_rules.entry(name).or_default(),
            PatternType::Literal => self.literal_rules.entry(name).or_default(),
        };

        let rule = AclRule {
            id,
            host: AclHost::parse(&acl.host),
            acl,
        };
        rules.add(rule.clone());
        self.all_rules.add(rule);
    }

    /// Removes an ACL that was added with this ID.
    pub(crate) fn remove(&mut self, id: Uuid, acl: &Acl) {
        self.all_rules.remove(id, acl);

        let rules = match acl.pattern {
            PatternType::Prefixed => self.prefixed_rules.get_mut(&acl.name),
            PatternType::Literal => self.literal_rules.get_mut(&acl.name),
        };
        let rules = rules.expect("the ACL should have been added");
        rules.remove(id, acl);

        if rules.0.is_empty() {
            match acl.pattern {
                PatternType::Prefixed => self.prefixed_rules.remove(&acl.name),
                PatternType::Literal => self.literal_rules.remove(&acl.name),
            };
        }
    }

    pub(crate) fn all_rules(&self) -> &RulesByPrincipal {
        &self.all_rules
    }

    /// Returns the rules of every pattern that matches `name`.
    pub(crate) fn matching_rules<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a RulesByPrincipal> {
        let prefixed = std::iter::successors(self.longest_prefix(name), |(prefix, _)| {
            let (last_character, _) = prefix.char_indices().next_back()?;
            self.longest_prefix(&prefix[..last_character])
        });

        let literal = self.literal_rules.get(name).into_iter();
        literal
            .chain(prefixed.map(|(_, rules)| rules))
            .chain(self.literal_rules.get("*"))
    }

    /// Returns the longest prefix of `name` that has rules.
    fn longest_prefix<'a>(&'a self, mut name: &str) -> Option<(&'a str, &'a RulesByPrincipal)> {
        loop {
            let up_to_name = (Bound::Unbounded, Bound::Included(name));
            let (last, rules) = self
                .prefixed_rules
                .range::<str, _>(up_to_name)
                .next_back()?;
            if name.starts_with(&**last) {
                return Some((last, rules));
            }

            // All strings that sort between a prefix and `name` start with that prefix, so `last` does.
            let pairs = name.bytes().zip(last.bytes());
            let common_len = pairs.take_while(|(a, b)| a == b).count();
            name = &name[..name.floor_char_boundary(common_len)];
        }
    }
}
