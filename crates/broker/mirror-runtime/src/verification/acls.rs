//! Compares the ACLs that apply to the verified topics and their groups.

use super::{SourceState, Stages, Verification};
use client::acl::{Acl, AclFilter, PatternType, ResourceType};
use client::{Admin, Error};
use config::AclFence;
use metadata::MetadataImage;
use mirror_coordinator::{Report, Severity, TopicStage};
use protocol::mirror::MirrorCheck;
use std::collections::BTreeSet;
use types::ErrorCode;

impl Verification {
    pub(super) async fn read_source_acls(&self) -> Result<Vec<Acl>, Error> {
        if self.config.acls.is_empty() {
            return Ok(Vec::new());
        }

        let admin = Admin::new(self.source.client.clone());
        match admin.acls(&AclFilter::MATCH_ALL).await {
            Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => Ok(Vec::new()),
            Err(error) if error.is_unsupported() => Ok(Vec::new()),
            result => result,
        }
    }

    /// Reports the selected ACLs that only one of the clusters has, as far as they apply to the verified topics and
    /// their `groups`.
    pub(super) fn check_acls(
        &self,
        source: &SourceState,
        stages: &Stages,
        groups: &BTreeSet<String>,
        image: &MetadataImage,
        report: &mut Report,
    ) {
        let at_source: BTreeSet<&Acl> = match &source.acls {
            Ok(acls) => acls.iter().collect(),
            Err(error) => {
                let message = format!("cannot read the source's ACLs: {error}");
                return report.add(MirrorCheck::Acls, "", Severity::Difference, message);
            }
        };
        let local = local_acls(image);
        let has_frozen_topics = self.has_frozen_topics(image);
        let has_authorizer = self.manager.replicas.context.config.has_authorizer;
        let topics: BTreeSet<String> = stages.keys().cloned().collect();

        for acl in at_source.iter().filter(|acl| self.is_selected(acl)) {
            // Nothing tells which topics a transactional ID writes to.
            let is_in_scope = applies_to(acl, &topics, groups).unwrap_or(source.is_whole_mirror);
            if !is_in_scope {
                continue;
            }

            report.count(MirrorCheck::Acls, 1);
            if !local.contains(*acl) {
                // Without an authorizer, the mirror runs if the operator has excluded the ACLs of its topics.
                let is_required = has_authorizer || acl.resource_type == ResourceType::Topic;
                let severity = if is_required && self.follows_source(acl, stages, has_frozen_topics)
                {
                    Severity::Difference
                } else {
                    Severity::Warning
                };
                let message = format!("only the source has this ACL: {acl}");
                report.add(MirrorCheck::Acls, &acl.name, severity, message);
            }
        }

        for acl in local.iter().filter(|acl| self.is_selected(acl)) {
            let is_in_scope = applies_to(acl, &topics, groups) == Some(true);
            if is_in_scope && !at_source.contains(acl) {
                let message = format!("only this cluster has this ACL: {acl}");
                report.add(MirrorCheck::Acls, &acl.name, Severity::Warning, message);
            }
        }
    }

    fn is_selected(&self, acl: &Acl) -> bool {
        let resource_type = acl.resource_type.name().to_ascii_lowercase();
        let resource = format!("{}:{}", resource_type.replace('_', "-"), acl.name);

        self.config.acls.matches(&resource)
    }

    /// Returns whether the mirror still copies an ACL as it is. The source's ACLs of a frozen topic are expected to
    /// differ, because that is how its producers are locked out. That also affects the ACLs that it shares with others.
    fn follows_source(&self, acl: &Acl, stages: &Stages, has_frozen_topics: bool) -> bool {
        let is_literal_topic =
            acl.resource_type == ResourceType::Topic && acl.pattern == PatternType::Literal;

        match stages.get(&*acl.name) {
            Some(stage) if is_literal_topic => {
                *stage == TopicStage::Mirrored && !self.config.acl_fence.covers(&acl.name)
            }
            _ => !has_frozen_topics,
        }
    }

    /// Returns whether a fence or the cutover of any mirror has frozen the ACLs of some topic.
    fn has_frozen_topics(&self, image: &MetadataImage) -> bool {
        if self.config.acl_fence != AclFence::NONE || !self.mirror.departed.is_empty() {
            return true;
        }

        image.topics().iter_from("".into()).any(|topic| {
            let link = image.mirror_link(topic.id());
            link.is_some_and(|link| link.mirror.is_none())
        })
    }
}

/// Returns whether an ACL applies to one of the `topics` or `groups`, or `None` if it is for another type of resource.
fn applies_to(acl: &Acl, topics: &BTreeSet<String>, groups: &BTreeSet<String>) -> Option<bool> {
    let names = match acl.resource_type {
        ResourceType::Topic => topics,
        ResourceType::Group => groups,
        _ => return None,
    };
    Some(matching_names(acl, names).next().is_some())
}

fn local_acls(image: &MetadataImage) -> BTreeSet<Acl> {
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

/// Returns the names that the resource pattern of an ACL matches.
fn matching_names<'a>(
    acl: &'a Acl,
    names: &'a BTreeSet<String>,
) -> impl Iterator<Item = &'a String> {
    let is_wildcard = acl.pattern == PatternType::Literal && &*acl.name == "*";
    let prefix = if is_wildcard { "" } else { &*acl.name };
    let is_prefix = is_wildcard || acl.pattern == PatternType::Prefixed;

    names
        .range(prefix.to_owned()..)
        .take_while(move |name| *name == prefix || (is_prefix && name.starts_with(prefix)))
}
