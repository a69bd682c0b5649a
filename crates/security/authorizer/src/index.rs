//! An index over the ACLs of one resource type, which finds the ACLs for a name without a full scan.

use crate::acl::{Acl, EVERYBODY, Pattern, Permission, Principal};
use crate::host::Host;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// An ACL with its host parsed for matching.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) host: Host,
    pub(crate) acl: Arc<Acl>,
}

/// The rules of one resource pattern, keyed by principal name. DENY rules come first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules(HashMap<Box<str>, Vec<Rule>>);

impl Rules {
    fn add(&mut self, acl: &Arc<Acl>) {
        let name = Principal::parse(&acl.principal).map_or("", |principal| principal.name);
        let rules = match self.0.get_mut(name) {
            Some(known) => known,
            None => self.0.entry(name.into()).or_default(),
        };
        let rule = Rule { host: Host::parse(&acl.host), acl: Arc::clone(acl) };
        match acl.permission {
            Permission::Deny => rules.insert(0, rule),
            Permission::Allow => rules.push(rule),
        }
    }

    /// Returns the rules for a principal, followed by those for the wildcard principal.
    pub(crate) fn of<'a>(&'a self, principal: Principal<'a>) -> impl Iterator<Item = &'a Rule> {
        let own = self.0.get(principal.name).into_iter().flatten();
        let own = own.filter(move |rule| Principal::parse(&rule.acl.principal) == Some(principal));
        let everybodys = self.0.get("*").into_iter().flatten();
        own.chain(everybodys.filter(|rule| *rule.acl.principal == *EVERYBODY))
    }
}

/// The rules for one prefix.
#[derive(Clone, Debug)]
struct Prefixed {
    prefix: Box<str>,
    /// The index of the longest other prefix that this one starts with.
    shorter: Option<usize>,
    rules: Rules,
}

/// The ACLs of one type of resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    /// All rules, regardless of pattern.
    pub(crate) all: Rules,
    literal: HashMap<Box<str>, Rules>,
    /// The rules of the resource `*`.
    every: Option<Rules>,
    /// The prefixed rules, sorted by prefix.
    prefixed: Vec<Prefixed>,
}

impl Index {
    pub(crate) fn of<'a>(acls: impl Iterator<Item = &'a Arc<Acl>>) -> Index {
        let mut index = Index::default();
        let mut prefixes: BTreeMap<&str, Rules> = BTreeMap::new();
        for acl in acls {
            index.all.add(acl);
            match acl.pattern {
                Pattern::Prefixed => prefixes.entry(&acl.name).or_default().add(acl),
                Pattern::Literal if *acl.name == *"*" => index.every.get_or_insert_default().add(acl),
                Pattern::Literal => index.literal.entry(acl.name.clone()).or_default().add(acl),
            }
        }
        for (prefix, rules) in prefixes {
            let shorter = longest(&index.prefixed, index.prefixed.len().checked_sub(1), prefix);
            index.prefixed.push(Prefixed { prefix: prefix.into(), shorter, rules });
        }
        index
    }

    /// Returns the rules of every pattern that matches `name`.
    pub(crate) fn covering<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Rules> {
        // Every string that sorts between a prefix of the name and the name also starts with that prefix. So the
        // longest match is the last entry not greater than the name, or a prefix of that entry.
        let last = self.prefixed.partition_point(|known| *known.prefix <= *name).checked_sub(1);
        let mut at = longest(&self.prefixed, last, name);
        let prefixed = std::iter::from_fn(move || {
            let found = &self.prefixed[at?];
            at = found.shorter;
            Some(&found.rules)
        });
        self.literal.get(name).into_iter().chain(prefixed).chain(&self.every)
    }
}

/// Returns the index of the longest prefix of `name`, following `shorter` links from `at`.
fn longest(prefixed: &[Prefixed], mut at: Option<usize>, name: &str) -> Option<usize> {
    while let Some(place) = at {
        if name.starts_with(&*prefixed[place].prefix) {
            return at;
        }
        at = prefixed[place].shorter;
    }
    None
}
