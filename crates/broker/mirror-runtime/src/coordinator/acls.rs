//! Copies the source's ACLs. A mirror deletes only the ACLs that it has created, or found on both clusters in a
//! failback, and only once the source has deleted them.
//!
//! A copied ACL must not open a topic of this cluster that the mirror does not copy, because that has other records.

use super::MirrorTask;
use crate::cluster::{Cluster, MirrorError};
use client::Admin;
use client::acl::{Acl, AclFilter, PatternType, Permission, ResourceType};
use metadata::MetadataImage;
use mirror_coordinator::StoredAcl;
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

const ACLS_PER_REQUEST: usize = 1_000;
const OPT_OUT_HINT: &str = "To mirror without ACLs, set acls.include to an empty value";

impl MirrorTask {
    pub(super) async fn sync_acls(
        &mut self,
        source: &Cluster,
        image: &MetadataImage,
    ) -> Result<(), MirrorError> {
        if self.config.acls.is_empty() {
            return Ok(());
        }
        let all = match Admin::new(source.client.clone())
            .acls(&AclFilter::MATCH_ALL)
            .await
        {
            Err(error)
                if error.code() == Some(ErrorCode::SecurityDisabled) || error.is_unsupported() =>
            {
                return Ok(());
            }
            Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
                return Err(format!(
                    "the mirror needs Describe on the source's cluster resource. {OPT_OUT_HINT}"
                )
                .into());
            }
            all => all?,
        };
        let at_source: BTreeSet<StoredAcl> = all.iter().map(to_stored).collect();
        let selected: BTreeMap<StoredAcl, Acl> = all
            .into_iter()
            .filter(|acl| self.is_selected(acl, image))
            .map(|acl| (to_stored(&acl), acl))
            .collect();
        if !selected.is_empty() && !self.manager.replicas.context.config.has_authorizer {
            return Err(format!(
                "the source has ACLs, but this cluster has no authorizer. {OPT_OUT_HINT}"
            )
            .into());
        }
        let local = image.acls().map(|acl| {
            let codes = [
                acl.resource_type,
                acl.pattern_type,
                acl.operation,
                acl.permission_type,
            ];
            (
                codes,
                acl.resource_name.to_string(),
                acl.principal.to_string(),
                acl.host.to_string(),
            )
        });
        let local: BTreeSet<StoredAcl> = local.collect();

        let mut missing = Vec::new();
        let mut refusal = None;
        for (_, acl) in selected
            .iter()
            .filter(|(stored, _)| !local.contains(*stored))
        {
            match self.find_exposed_topic(acl, image) {
                None => missing.push(acl.clone()),
                Some(topic) => {
                    refusal.get_or_insert_with(|| describe_exposure(acl, topic));
                }
            }
        }

        self.core.stored.acls.extend(missing.iter().map(to_stored));
        if self.config.is_failback {
            let on_both = selected.into_keys().filter(|acl| local.contains(acl));
            self.core.stored.acls.extend(on_both);
        }
        self.store().await?;
        // An ACL that this cluster rejects must not delay the others, or the revocations.
        let (admin, mut created) = (Admin::new(self.local.client.clone()), Ok(()));
        for acls in missing.chunks(ACLS_PER_REQUEST) {
            created = created.and(admin.create_acls(acls).await);
        }
        let removed: Vec<StoredAcl> = self
            .core
            .stored
            .acls
            .iter()
            .filter(|acl| !at_source.contains(*acl))
            .cloned()
            .collect();
        self.delete_copied_acls(&removed).await?;

        created?;
        refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    /// Deletes the copied ACLs that allow access to one topic, if a topic that is not mirrored now has that name.
    pub(super) async fn revoke_acls_of_local_topics(
        &mut self,
        image: &MetadataImage,
    ) -> Result<(), MirrorError> {
        let is_revoked = |([resource_type, pattern, _, permission], name, _, _): &&StoredAcl| {
            *resource_type == ResourceType::Topic.code()
                && *pattern == PatternType::Literal.code()
                && *permission == Permission::Allow.code()
                && self.is_local_topic(name, image)
        };
        let revoked = Vec::from_iter(self.core.stored.acls.iter().filter(is_revoked).cloned());

        self.delete_copied_acls(&revoked).await
    }

    async fn delete_copied_acls(&mut self, acls: &[StoredAcl]) -> Result<(), MirrorError> {
        for acl @ (codes, name, principal, host) in acls {
            let texts = [name, principal, host].map(|text| Some(text.as_str().into()));
            let filter = AclFilter::from_codes(*codes, texts).ok_or("a stored ACL is invalid")?;

            Admin::new(self.local.client.clone())
                .delete_acls(&filter)
                .await?;
            self.core.stored.acls.remove(acl);
        }
        Ok(())
    }

    /// Returns whether this cluster has a topic with this name that the mirror does not copy.
    fn is_local_topic(&self, name: &str, image: &MetadataImage) -> bool {
        image.topics().by_name(name).is_some()
            && image.mirror_of_topic(name).as_ref() != Some(&self.mirror.name)
    }

    /// Returns a topic that is not mirrored, but that a wildcard or prefixed ACL would allow access to. The internal
    /// topics that every cluster has do not count.
    fn find_exposed_topic<'i>(&self, acl: &Acl, image: &'i MetadataImage) -> Option<&'i str> {
        if acl.resource_type != ResourceType::Topic || acl.permission != Permission::Allow {
            return None;
        }

        let prefix = match (acl.pattern, &*acl.name) {
            (PatternType::Literal, "*") => "",
            (PatternType::Prefixed, prefix) => prefix,
            _ => return None,
        };
        image
            .topics()
            .iter_from(prefix.into())
            .map(|topic| &**topic.name())
            .take_while(|name| name.starts_with(prefix))
            .find(|name| !is_cluster_state(name) && self.is_local_topic(name, image))
    }

    /// Returns whether an ACL matches the ACL patterns, and does not name a topic or group that is not mirrored.
    fn is_selected(&self, acl: &Acl, image: &MetadataImage) -> bool {
        let is_for_one_resource = acl.pattern == PatternType::Literal && &*acl.name != "*";
        let is_mirrored = match acl.resource_type {
            ResourceType::Topic if is_for_one_resource => match image.topics().by_name(&acl.name) {
                Some(_) => !self.is_local_topic(&acl.name, image),
                None => self.config.topics.matches(&acl.name),
            },
            ResourceType::Group if is_for_one_resource => self.config.groups.matches(&acl.name),
            _ => true,
        };
        let resource_type = acl
            .resource_type
            .name()
            .to_ascii_lowercase()
            .replace('_', "-");
        is_mirrored
            && self
                .config
                .acls
                .matches(&format!("{resource_type}:{}", acl.name))
    }
}

fn is_cluster_state(topic: &str) -> bool {
    metadata::is_internal_topic(topic)
        || topic.starts_with("__thalweg")
        || [
            "__remote_log_metadata",
            "_thalweg_sql",
            "_thalweg_sql_status",
        ]
        .contains(&topic)
}

fn describe_exposure(acl: &Acl, topic: &str) -> String {
    format!(
        "the source's ACL for {} on the topic pattern {} would also open topic {topic}, which is not mirrored. Create \
         that ACL here if you want this, or add it to acls.exclude",
        acl.principal, acl.name
    )
}

fn to_stored(acl: &Acl) -> StoredAcl {
    let codes = [
        acl.resource_type.code(),
        acl.pattern.code(),
        acl.operation.code(),
        acl.permission.code(),
    ];
    (
        codes,
        acl.name.to_string(),
        acl.principal.to_string(),
        acl.host.to_string(),
    )
}

#[cfg(test)]
mod tests {
    use super::is_cluster_state;

    #[test]
    fn topics_that_every_cluster_creates_do_not_block_a_wildcard_acl() {
        for topic in ["__consumer_offsets", "__thalweg_group_lag", "_thalweg_sql"] {
            assert!(is_cluster_state(topic), "{topic}");
        }
        assert!(!is_cluster_state("_schemas"));
    }
}
