//! Copies the source's ACLs. A mirror deletes only the ACLs that it has created, or found on both clusters in a
//! failback, and only once the source has deleted them.

use super::MirrorTask;
use crate::cluster::{Cluster, MirrorError};
use client::Admin;
use client::acl::{Acl, AclFilter, PatternType, ResourceType};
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
        let missing: Vec<Acl> = selected
            .iter()
            .filter(|(stored, _)| !local.contains(*stored))
            .map(|(_, acl)| acl.clone())
            .collect();
        self.core.stored.acls.extend(missing.iter().map(to_stored));
        self.core
            .stored
            .acls
            .extend(selected.into_keys().filter(|_| self.config.is_failback));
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
        for acl @ (codes, name, principal, host) in &removed {
            let filter = AclFilter::from_codes(
                *codes,
                [name, principal, host].map(|text| Some(text.as_str().into())),
            );
            admin
                .delete_acls(&filter.ok_or("a stored ACL is invalid")?)
                .await?;
            self.core.stored.acls.remove(acl);
        }
        Ok(created?)
    }

    /// Returns whether an ACL matches the ACL patterns, and does not name a topic or group that is not mirrored.
    fn is_selected(&self, acl: &Acl, image: &MetadataImage) -> bool {
        let is_for_one_resource = acl.pattern == PatternType::Literal && &*acl.name != "*";
        let is_mirrored = match acl.resource_type {
            ResourceType::Topic if is_for_one_resource => {
                self.config.topics.matches(&acl.name)
                    || image.mirror_of_topic(&acl.name).as_ref() == Some(&self.mirror.name)
            }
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
