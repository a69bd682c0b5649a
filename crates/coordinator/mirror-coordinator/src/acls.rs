//! Decides how this cluster's ACLs must change to follow the source's.
//!
//! - A mirror deletes only ACLs that came from its source ([`CopiedState`]). A failback also deletes the grants
//!   that its source lacks when it starts, because the source has been in charge of the topics since the cutover.
//! - A copied ACL never opens a topic that is not mirrored, because that has other records.
//! - Access to a *frozen* topic, which is fenced or promoted, never changes. A wildcard or prefixed ACL can cover both
//!   frozen topics and those that follow the source. A change to it is applied with one literal ACL for each topic.

use crate::origins::{CopiedState, OtherMirrors, Revocation, StoredAcl};
use authorizer::{Acl, PatternType, Permission, ResourceType};
use config::MirrorConfig;
use metadata::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// A cutover warns about the access that was taken away within this time, in case that was meant as a fence.
const RECENT_REVOCATION_MS: i64 = 3_600_000;
const MAX_REVOCATIONS: usize = 1_000;
/// The number of revocations that a cutover names. It leaves room for the other notes.
const MAX_NAMED_REVOCATIONS: usize = 10;
const WILDCARD_PRINCIPAL: &str = "User:*";

/// What a topic of this cluster is to one mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicRole {
    /// The mirror copies it or is about to, and its ACLs follow the source.
    Following,
    /// It is still read-only, but some mirror has fenced it or is making it writable.
    Fenced,
    /// Some mirror's promotion or failover has made it writable.
    Promoted,
    /// It has other records than the source's topic of that name.
    Local,
}

impl TopicRole {
    fn is_frozen(self) -> bool {
        matches!(self, TopicRole::Fenced | TopicRole::Promoted)
    }
}

/// The role of each topic, by name.
pub type TopicRoles = BTreeMap<String, TopicRole>;

/// The result of comparing the ACLs of both clusters.
#[derive(Debug, Default)]
pub struct AclPlan {
    /// The ACLs to create, with those that deny access first.
    pub create: Vec<Acl>,
    /// The ACLs to delete.
    pub delete: Vec<Acl>,
    /// The ACLs to delete only once all of `create` exists, because frozen topics need their replacements.
    pub delete_after_creation: Vec<Acl>,
    /// The ACLs that are not copied because they would open a topic that is not mirrored.
    pub refused: Vec<Acl>,
    /// The reasons for `refused`.
    pub problems: Vec<String>,
    /// Changes that are not copied because of a fence or a promotion.
    pub notes: Vec<String>,
}

/// The state of this cluster that an [`AclPlan`] depends on.
pub struct AclPlanner<'a> {
    /// The mirror's settings.
    pub config: &'a MirrorConfig,
    /// The topics of this cluster, and those that the mirror is about to create.
    pub topics: &'a TopicRoles,
    /// The ACLs of this cluster.
    pub local: &'a BTreeSet<Acl>,
    /// The groups that read only topics in the role [`TopicRole::Following`].
    pub following_groups: &'a BTreeSet<String>,
    /// What other mirrors have copied from this source.
    pub others: &'a OtherMirrors,
    /// The current time.
    pub now: i64,
}

/// The principals that have access to some topics.
struct Principals<'a>(BTreeSet<&'a str>);

impl Principals<'_> {
    fn matches(&self, principal: &str) -> bool {
        if principal == WILDCARD_PRINCIPAL {
            return !self.0.is_empty();
        }
        self.0.contains(principal) || self.0.contains(WILDCARD_PRINCIPAL)
    }
}

impl AclPlanner<'_> {
    /// Compares the local ACLs with all those of the source. Updates `copied`, which must be stored before the plan is
    /// applied.
    pub fn plan(&self, at_source: &BTreeSet<Acl>, copied: &mut CopiedState) -> AclPlan {
        let moved = self.principals_of(TopicRole::is_frozen);
        let mut plan = AclPlan::default();

        let wanted = self.wanted_acls(at_source, &moved, &mut plan);
        self.adopt(&wanted, copied, &moved);
        self.release_promoted(copied);

        let mut create: BTreeSet<Acl> = wanted.difference(self.local).cloned().collect();
        let is_outdated = |acl: &&Acl| !at_source.contains(*acl) && !wanted.contains(*acl);
        for acl in copied.acls.iter().filter(is_outdated) {
            let replacements = self.plan_deletion(acl, &moved, &mut plan);
            create.extend(replacements);
        }

        copied.acls.extend(create.iter().cloned());

        if copied.is_failing_back {
            let mut revoked = self.grants_revoked_at_source(at_source);
            revoked.retain(|acl| !wanted.contains(acl) && !copied.acls.contains(acl));

            for acl in revoked {
                // The replacements are this cluster's own ACLs, as the grant was.
                let replacements = self.split(&acl, |role| role != TopicRole::Following);
                let replacements = Vec::from_iter(replacements);
                if replacements.is_empty() {
                    plan.delete.push(acl);
                } else {
                    create.extend(replacements);
                    plan.delete_after_creation.push(acl);
                }
            }
        }

        plan.create = Vec::from_iter(create);
        // Create denials first, so that no grant is in effect without the denials that limit it.
        plan.create
            .sort_by_key(|acl| acl.permission == Permission::Allow);

        self.record_revocations(&plan, copied);
        copied.unselected_denials = self.unselected_denials(at_source);
        plan
    }

    /// Returns the local grants that a failback deletes because the source lacks them.
    ///
    /// Nothing tells a grant that was revoked there from one that never got there, so both go. For the same reason, a
    /// denial that only this cluster has stays.
    #[must_use]
    pub fn grants_revoked_at_source(&self, at_source: &BTreeSet<Acl>) -> Vec<Acl> {
        let mut roles = self.topics.values();
        if !roles.any(|role| *role == TopicRole::Following) {
            return Vec::new();
        }

        // A user of a topic that stays writable here may need any group or transactional ID for it.
        let staying = self.principals_of(|role| role != TopicRole::Following);
        let is_in_scope = |acl: &Acl| match acl.resource_type {
            ResourceType::Topic if self.covered(acl).next().is_none() => {
                self.config.topics.matches(&acl.name)
            }
            ResourceType::Topic => self.covers(acl, TopicRole::Following),
            _ => !staying.matches(&acl.principal),
        };

        let only_local = self.local.difference(at_source);
        only_local
            .filter(|acl| acl.permission == Permission::Allow)
            .filter(|acl| self.is_selected(acl) && is_in_scope(acl))
            .cloned()
            .collect()
    }

    /// Plans the deletion of a copy that the source no longer has, and returns the ACLs to create in its place.
    ///
    /// Access to a frozen topic must not change, so an ACL that covers one stays. If that ACL also covers topics that
    /// follow the source, it is replaced with one literal ACL for each frozen topic.
    fn plan_deletion(&self, acl: &Acl, moved: &Principals<'_>, plan: &mut AclPlan) -> Vec<Acl> {
        let protects_frozen_topic = self.local.contains(acl) && self.is_frozen(acl, moved);
        if !protects_frozen_topic {
            plan.delete.push(acl.clone());
            return Vec::new();
        }
        if !self.covers(acl, TopicRole::Following) {
            return Vec::new();
        }

        plan.delete_after_creation.push(acl.clone());
        let replacements = self.split(acl, TopicRole::is_frozen);
        replacements
            .filter(|literal| !self.local.contains(literal))
            .collect()
    }

    /// Returns the copied ACLs that allow access to one topic, if a topic that is not mirrored now has that name.
    /// `role_of` returns `None` for a topic that does not exist.
    pub fn find_misdirected(
        copied: &CopiedState,
        role_of: impl Fn(&str) -> Option<TopicRole>,
    ) -> Vec<Acl> {
        let is_misdirected = |acl: &&Acl| {
            is_topic_grant(acl)
                && is_for_one_resource(acl)
                && role_of(&acl.name) == Some(TopicRole::Local)
        };
        copied.acls.iter().filter(is_misdirected).cloned().collect()
    }

    /// Returns whether the operator wants the ACLs of a topic enforced, and has not excluded them.
    #[must_use]
    pub fn needs_acls(&self, topic: &str, at_source: &BTreeSet<Acl>) -> bool {
        let applies = |acl: &Acl| acl_covers(acl, topic) && self.is_selected(acl);

        self.config.acls.matches(&format!("topic:{topic}")) || at_source.iter().any(applies)
    }

    /// Returns the ACLs that this cluster should have for those of the source.
    fn wanted_acls(
        &self,
        at_source: &BTreeSet<Acl>,
        moved: &Principals<'_>,
        plan: &mut AclPlan,
    ) -> BTreeSet<Acl> {
        let mut wanted = BTreeSet::new();

        for acl in at_source.iter().filter(|acl| self.is_selected(acl)) {
            let is_grant = acl.permission == Permission::Allow;
            let exposed = self
                .covered(acl)
                .find(|(_, role)| *role == TopicRole::Local);

            // An ACL that already exists here changes nobody's access, so it needs none of the checks below.
            if self.local.contains(acl) {
                wanted.insert(acl.clone());
            } else if is_grant && let Some((topic, _)) = exposed {
                plan.problems.push(describe_exposure(acl, topic));
                plan.refused.push(acl.clone());
            } else if !self.is_frozen(acl, moved) {
                wanted.insert(acl.clone());
            } else if acl.resource_type == ResourceType::Topic {
                // The ACL covers a frozen topic, whose access must not change. Apply it only to the other topics.
                wanted.extend(self.split(acl, |role| role == TopicRole::Following));
            } else if !is_grant {
                plan.notes.push(format!(
                    "the source's ACL `{acl}` is not copied, because that user has a fenced or promoted topic here"
                ));
            } else {
                // The user may need it for a topic that has not moved yet.
                wanted.insert(acl.clone());
            }
        }
        wanted
    }

    /// Takes over the local ACLs that came from this source through another mirror, or that a failback finds on both
    /// clusters.
    fn adopt(&self, wanted: &BTreeSet<Acl>, copied: &mut CopiedState, moved: &Principals<'_>) {
        for acl in self.local {
            if self.should_adopt(acl, wanted.contains(acl), copied, moved) {
                copied.released_acls.remove(acl);
                copied.acls.insert(acl.clone());
            }
        }
    }

    /// Returns whether this mirror takes over a local ACL. `is_wanted` says whether the source's ACLs call for it.
    fn should_adopt(
        &self,
        acl: &Acl,
        is_wanted: bool,
        copied: &CopiedState,
        moved: &Principals<'_>,
    ) -> bool {
        let OtherMirrors { running, ended } = self.others;
        let is_left_over =
            copied.released_acls.contains(acl) || ended.iter().any(|other| other.has_acl(acl));

        if is_wanted {
            let is_shared = running.iter().any(|other| other.has_acl(acl));
            return is_left_over || is_shared || self.config.is_failback;
        }

        // Adopting an ACL that the source no longer calls for lets this mirror delete it. Do so only if no
        // mirror owns it, and it applies to something that still follows the source.
        let is_released_by_other = running
            .iter()
            .any(|other| other.released_acls.contains(acl));
        let is_unowned = is_left_over || is_released_by_other;
        if !is_unowned || !self.is_selected(acl) {
            return false;
        }

        if acl.resource_type == ResourceType::Topic {
            self.covers(acl, TopicRole::Following)
        } else {
            !self.is_frozen(acl, moved)
        }
    }

    /// Leaves ACLs to the promoted topics for good, so that they also survive when one is deleted and created again.
    fn release_promoted(&self, copied: &mut CopiedState) {
        let is_released = |acl: &Acl| {
            self.covers(acl, TopicRole::Promoted)
                && !self.covers(acl, TopicRole::Following)
                && !self.covers(acl, TopicRole::Fenced)
        };

        copied
            .released_acls
            .extend(copied.acls.extract_if(.., is_released));
        copied.released_acls.retain(|acl| self.local.contains(acl));
    }

    /// Remembers the changes in `plan` that take access away, and forgets the old ones.
    fn record_revocations(&self, plan: &AclPlan, copied: &mut CopiedState) {
        let revoked = self.revoking_changes(plan, copied);
        copied.has_compared_acls = true;

        for acl in revoked {
            if !copied.revocations.iter().any(|known| known.acl == acl) {
                let time = self.now;
                copied.revocations.push(Revocation { time, acl });
            }
        }

        let excess = copied.revocations.len().saturating_sub(MAX_REVOCATIONS);
        copied.revocations.drain(..excess);
        copied
            .revocations
            .retain(|revocation| self.now - revocation.time < RECENT_REVOCATION_MS);
    }

    /// Returns the ACLs in `plan` whose change takes access away: deleted grants, and then new denials.
    fn revoking_changes(&self, plan: &AclPlan, copied: &CopiedState) -> Vec<StoredAcl> {
        let deleted = plan.delete.iter().chain(&plan.delete_after_creation);
        let grants =
            deleted.filter(|acl| acl.permission == Permission::Allow && self.local.contains(acl));

        // A denial takes nothing away if the source had it before the mirror began to copy its resource.
        let denials = plan.create.iter().filter(|acl| {
            let is_new = copied.has_compared_acls && !copied.unselected_denials.contains(*acl);
            acl.permission == Permission::Deny && is_new
        });

        grants.chain(denials).map(StoredAcl::new).collect()
    }

    fn unselected_denials(&self, at_source: &BTreeSet<Acl>) -> BTreeSet<Acl> {
        let is_unselected_denial =
            |acl: &&Acl| acl.permission == Permission::Deny && !self.is_selected(acl);

        at_source
            .iter()
            .filter(is_unselected_denial)
            .cloned()
            .collect()
    }

    /// Returns whether an ACL matches the ACL patterns, and does not name a topic or group that is not mirrored.
    fn is_selected(&self, acl: &Acl) -> bool {
        let is_mirrored = match acl.resource_type {
            ResourceType::Topic if is_for_one_resource(acl) => match self.topics.get(&*acl.name) {
                Some(TopicRole::Following | TopicRole::Fenced) => true,
                Some(TopicRole::Promoted | TopicRole::Local) => false,
                None => self.config.topics.matches(&acl.name),
            },
            ResourceType::Group if is_for_one_resource(acl) => {
                self.config.groups.matches(&acl.name)
            }
            _ => true,
        };

        let kind = acl.resource_type.name().to_ascii_lowercase();
        let name = format!("{}:{}", kind.replace('_', "-"), acl.name);
        is_mirrored && self.config.acls.matches(&name)
    }

    /// Returns whether a change to an ACL could change what the application of a frozen topic may do. Nothing links a
    /// transactional ID or an idle group to a topic, so their ACLs are matched by the principal.
    fn is_frozen(&self, acl: &Acl, moved: &Principals<'_>) -> bool {
        match acl.resource_type {
            ResourceType::Topic => self.covered(acl).any(|(_, role)| role.is_frozen()),
            ResourceType::Group
                if is_for_one_resource(acl) && self.following_groups.contains(&*acl.name) =>
            {
                false
            }
            _ => moved.matches(&acl.principal),
        }
    }

    /// Returns the principals that have access to a topic whose role is included.
    fn principals_of(&self, is_included: fn(TopicRole) -> bool) -> Principals<'_> {
        let mut principals = BTreeSet::new();

        for acl in self.local.iter().filter(|acl| is_topic_grant(acl)) {
            if self.covered(acl).any(|(_, role)| is_included(role)) {
                principals.insert(&*acl.principal);
            }
        }
        Principals(principals)
    }

    /// Returns the equivalent literal ACL for each topic that `acl` covers and whose role is included.
    fn split(&self, acl: &Acl, is_included: fn(TopicRole) -> bool) -> impl Iterator<Item = Acl> {
        let topics = self
            .covered(acl)
            .filter(move |(_, role)| is_included(*role));

        topics.map(|(topic, _)| literal_acl(acl, topic))
    }

    fn covers(&self, acl: &Acl, role: TopicRole) -> bool {
        self.covered(acl).any(|(_, topic_role)| topic_role == role)
    }

    /// Returns the topics that an ACL applies to. They are adjacent in the order of their names.
    fn covered(&self, acl: &Acl) -> impl Iterator<Item = (&str, TopicRole)> {
        let first = if is_wildcard(acl) { "" } else { &*acl.name };

        self.topics
            .range::<str, _>((Bound::Included(first), Bound::Unbounded))
            .map(|(name, role)| (name.as_str(), *role))
            .take_while(|(name, _)| acl_covers(acl, name))
    }
}

impl CopiedState {
    /// Returns warnings about the access that the mirror has recently taken away, and that is still missing. An
    /// operator who stops the source's clients that way without a fence locks them out of this cluster too.
    #[must_use]
    pub fn revocation_warnings(&self, local: &BTreeSet<Acl>, topics: &[&str]) -> Vec<String> {
        let mut warnings = Vec::new();

        for acl in self
            .revocations
            .iter()
            .filter_map(|revocation| revocation.acl.to_acl())
        {
            let (change, remedy) = match acl.permission {
                Permission::Allow if !local.contains(&acl) => ("deleted", "create it here again"),
                Permission::Deny if local.contains(&acl) => ("created", "delete it here"),
                Permission::Allow | Permission::Deny => continue,
            };

            if concerns_topics(&acl, topics, local) {
                warnings.push(format!(
                    "the ACL `{acl}` was recently {change} at the source, and so also here. If that was only meant \
                     to stop the source's clients, {remedy}. `thalweg mirror fence` prevents this"
                ));
            }
        }

        if warnings.len() > MAX_NAMED_REVOCATIONS {
            let unnamed = warnings.split_off(MAX_NAMED_REVOCATIONS).len();
            warnings.push(format!(
                "{unnamed} more ACLs have recently changed at the source, and so also here"
            ));
        }
        warnings
    }
}

/// Returns whether a revoked ACL matters to one of `topics`. A deleted grant does not matter to a topic that has its
/// own literal replacement.
fn concerns_topics(acl: &Acl, topics: &[&str], local: &BTreeSet<Acl>) -> bool {
    if acl.resource_type != ResourceType::Topic {
        return true;
    }

    let is_replaced = |topic: &str| {
        acl.permission == Permission::Allow && local.contains(&literal_acl(acl, topic))
    };
    topics
        .iter()
        .any(|topic| acl_covers(acl, topic) && !is_replaced(topic))
}

/// Returns the ACLs of this cluster.
#[must_use]
pub fn local_acls(image: &MetadataImage) -> BTreeSet<Acl> {
    let acls = image.acls().filter_map(|acl| {
        let codes = [
            acl.resource_type,
            acl.pattern_type,
            acl.operation,
            acl.permission_type,
        ];
        Acl::from_codes(codes, &acl.resource_name, &acl.principal, &acl.host)
    });
    acls.collect()
}

/// Returns whether an ACL applies to a topic.
#[must_use]
pub fn acl_covers(acl: &Acl, topic: &str) -> bool {
    if acl.resource_type != ResourceType::Topic {
        return false;
    }

    match acl.pattern {
        PatternType::Literal => is_wildcard(acl) || *acl.name == *topic,
        PatternType::Prefixed => topic.starts_with(&*acl.name),
    }
}

/// Returns the ACL that has the effect of `acl` on one topic.
fn literal_acl(acl: &Acl, topic: &str) -> Acl {
    Acl {
        name: topic.into(),
        pattern: PatternType::Literal,
        ..acl.clone()
    }
}

fn is_wildcard(acl: &Acl) -> bool {
    acl.pattern == PatternType::Literal && &*acl.name == "*"
}

fn is_for_one_resource(acl: &Acl) -> bool {
    acl.pattern == PatternType::Literal && !is_wildcard(acl)
}

fn is_topic_grant(acl: &Acl) -> bool {
    acl.resource_type == ResourceType::Topic && acl.permission == Permission::Allow
}

fn describe_exposure(acl: &Acl, topic: &str) -> String {
    format!(
        "the source's ACL for {} on the topic pattern {} would also open topic {topic}, which is not mirrored. Create \
         that ACL here if you want this, or add it to acls.exclude",
        acl.principal, acl.name
    )
}

#[cfg(test)]
mod tests;
