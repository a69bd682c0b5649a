//! An index over the ACLs of one resource type, which finds the ACLs for a name without a full scan.

use crate::acl::{Acl, PatternType, Permission, Principal, WILDCARD_PRINCIPAL};
use crate::host::AclHost;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// An ACL with its host parsed for matching.
#[derive(Clone, Debug)]
pub(crate) struct AclRule {
    pub(crate) host: AclHost,
    pub(crate) acl: Arc<Acl>,
}

/// The rules of one resource pattern, keyed by principal name. DENY rules come first.
#[derive(Clone, Debug, Default)]
pub(crate) struct RulesByPrincipal(HashMap<Box<str>, Vec<AclRule>>);

impl RulesByPrincipal {
    fn add(&mut self, acl: &Arc<Acl>) {
        let name = Principal::parse(&acl.principal).map_or("", |principal| principal.name);
        let rules = match self.0.get_mut(name) {
            Some(rules) => rules,
            None => self.0.entry(name.into()).or_default(),
        };
        let rule = AclRule {
            host: AclHost::parse(&acl.host),
            acl: Arc::clone(acl),
        };
        match acl.permission {
            Permission::Deny => rules.insert(0, rule),
            Permission::Allow => rules.push(rule),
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

/// The rules for one prefix.
#[derive(Clone, Debug)]
struct PrefixRules {
    prefix: Box<str>,
    /// The index of the entry whose prefix is the longest proper prefix of this entry's prefix. For example, the parent
    /// of `orders-eu-` could be `orders-`.
    parent_prefix_index: Option<usize>,
    rules: RulesByPrincipal,
}

/// The ACLs of one type of resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct AclIndex {
    /// All rules, regardless of pattern.
    pub(crate) all_rules: RulesByPrincipal,
    literal_rules: HashMap<Box<str>, RulesByPrincipal>,
    /// The rules whose resource name is the wildcard `*`.
    wildcard_rules: Option<RulesByPrincipal>,
    /// The prefixed rules, sorted by prefix.
    prefixed_rules: Vec<PrefixRules>,
}

impl AclIndex {
    /// Indexes the ACLs of one resource type by their resource pattern, and links each prefix to the longest other
    /// prefix that it starts with.
    pub(crate) fn from_acls<'a>(acls: impl Iterator<Item = &'a Arc<Acl>>) -> AclIndex {
        let mut index = AclIndex::default();
        let mut prefixes: BTreeMap<&str, RulesByPrincipal> = BTreeMap::new();

        for acl in acls {
            index.all_rules.add(acl);
            let rules = match acl.pattern {
                PatternType::Prefixed => prefixes.entry(&acl.name).or_default(),
                PatternType::Literal if *acl.name == *"*" => {
                    index.wildcard_rules.get_or_insert_default()
                }
                PatternType::Literal => index.literal_rules.entry(acl.name.clone()).or_default(),
            };
            rules.add(acl);
        }

        // The prefixes are sorted, so the parent of each is the previous entry or one of that entry's ancestors.
        for (prefix, rules) in prefixes {
            let previous_index = index.prefixed_rules.len().checked_sub(1);
            let parent_prefix_index = longest_prefix(&index.prefixed_rules, previous_index, prefix);
            index.prefixed_rules.push(PrefixRules {
                prefix: prefix.into(),
                parent_prefix_index,
                rules,
            });
        }

        index
    }

    /// Returns the rules of every pattern that matches `name`.
    pub(crate) fn matching_rules<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a RulesByPrincipal> {
        // Find the last entry that sorts at or before `name`. Any entry that is a prefix of `name` must also be a
        // prefix of that entry (or equal to it), because all strings that sort between a prefix and `name` start with
        // that prefix. Following the parent links from there therefore finds the longest match.
        let last = self
            .prefixed_rules
            .partition_point(|entry| *entry.prefix <= *name)
            .checked_sub(1);
        let longest = longest_prefix(&self.prefixed_rules, last, name);
        let prefixed = std::iter::successors(longest, |index| {
            self.prefixed_rules[*index].parent_prefix_index
        })
        .map(|index| &self.prefixed_rules[index].rules);

        let literal = self.literal_rules.get(name).into_iter();
        literal.chain(prefixed).chain(&self.wildcard_rules)
    }
}

/// Returns the index of the entry with the longest prefix that `name` starts with. The search begins at index `at` and
/// follows `parent_prefix_index` links.
fn longest_prefix(prefixed: &[PrefixRules], mut at: Option<usize>, name: &str) -> Option<usize> {
    while let Some(index) = at {
        if name.starts_with(&*prefixed[index].prefix) {
            return at;
        }
        at = prefixed[index].parent_prefix_index;
    }
    None
}
