//! Records which of this cluster's ACLs, group configs and quotas came from a source.
//!
//! A mirror changes and deletes only what came from its source. The record outlives the mirror for as long as the
//! copies do, so that a later mirror of the same source continues with them.

use crate::as_pairs;
use crate::setting_owner::{CopiedSetting, SettingKey, Settings};
use authorizer::{Acl, ResourceType};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What one mirror has copied. Each item is stored before it is created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedState {
    /// The ID of the source cluster, or `None` in a record of an earlier build.
    #[serde(default)]
    pub source_cluster_id: Option<String>,
    /// The ACLs that the mirror deletes once the source has.
    #[serde(with = "as_codes")]
    pub(crate) acls: BTreeSet<Acl>,
    /// The ACLs that it has left to promoted topics. They follow the source again only if a failback takes one over.
    #[serde(default, with = "as_codes")]
    pub(crate) released_acls: BTreeSet<Acl>,
    /// Whether the mirror has ever read the source's ACLs.
    #[serde(default)]
    pub(crate) has_compared_acls: bool,
    /// Whether a failback is still taking topics over, and so deletes the grants that its source does not have.
    #[serde(default)]
    pub is_failing_back: bool,
    /// The source's denials that the last comparison did not select, as for a topic that was not mirrored yet.
    #[serde(default, with = "as_codes", skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unselected_denials: BTreeSet<Acl>,
    /// The latest changes that took access away, oldest first.
    #[serde(default)]
    pub(crate) revocations: Vec<Revocation>,
    #[serde(default, with = "as_pairs")]
    pub(crate) settings: BTreeMap<SettingKey, CopiedSetting>,
    /// Whether the mirror has cut topics over. Their applications then rely on `settings`, which the source may drop.
    #[serde(default)]
    pub(crate) has_cut_over: bool,
}

/// An ACL that allowed access and was deleted, or one that denies access and was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revocation {
    pub(crate) time: i64,
    pub(crate) acl: StoredAcl,
}

/// An ACL's resource type, pattern type, operation and permission codes, followed by its resource name, principal and
/// host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredAcl([i8; 4], String, String, String);

impl StoredAcl {
    pub(crate) fn new(acl: &Acl) -> StoredAcl {
        let codes = [
            acl.resource_type.code(),
            acl.pattern.code(),
            acl.operation.code(),
            acl.permission.code(),
        ];
        StoredAcl(
            codes,
            acl.name.to_string(),
            acl.principal.to_string(),
            acl.host.to_string(),
        )
    }

    pub(crate) fn to_acl(&self) -> Option<Acl> {
        let StoredAcl(codes, name, principal, host) = self;
        Acl::from_codes(*codes, name, principal, host)
    }
}

/// What the other mirrors of the same source have copied.
#[derive(Debug, Default)]
pub struct OtherMirrors {
    /// The mirrors that still follow the source. Two sources can have the same cluster ID, so an item that only such a
    /// mirror's source has is not a revocation.
    pub running: Vec<CopiedState>,
    /// The mirrors that have finished or were deleted.
    pub ended: Vec<CopiedState>,
}

impl CopiedState {
    /// Returns the number of ACLs that came from the source.
    #[must_use]
    pub fn acl_count(&self) -> usize {
        self.acls.len() + self.released_acls.len()
    }

    /// Returns whether a later mirror would find nothing to continue with.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.source_cluster_id.is_none() || (self.acl_count() == 0 && self.settings.is_empty())
    }

    /// Forgets an ACL that has been deleted on this cluster.
    pub fn on_acl_deleted(&mut self, acl: &Acl) {
        self.acls.remove(acl);
        self.released_acls.remove(acl);
    }

    /// Leaves the literal ACLs of a writable topic to it until a failback has taken it over. If that never happens, they
    /// must not be deleted as copies that open a local topic.
    pub fn defer_acls_of(&mut self, is_writable: impl Fn(&str) -> bool) {
        let is_deferred =
            |acl: &Acl| acl.resource_type == ResourceType::Topic && is_writable(&acl.name);

        self.released_acls
            .extend(self.acls.extract_if(.., is_deferred));
    }

    /// Reduces the record of a deleted mirror to the copies that still exist, and that no other record has. An
    /// operator who creates the same ACL later therefore owns it, and the records cannot outgrow the metadata.
    pub fn prune(&mut self, acls: &BTreeSet<Acl>, settings: &Settings, others: &OtherMirrors) {
        let others = || others.running.iter().chain(&others.ended);
        let is_needed = |acl: &Acl| acls.contains(acl) && !others().any(|other| other.has_acl(acl));

        self.acls.retain(is_needed);
        self.released_acls.retain(is_needed);
        self.revocations.clear();
        self.unselected_denials.clear();
        self.has_compared_acls = false;
        self.settings.retain(|key, copied| {
            let Some(value) = settings.get(key) else {
                return false;
            };
            copied.values.contains(value) && !others().any(|other| other.has_setting(key, value))
        });
    }

    pub(crate) fn has_acl(&self, acl: &Acl) -> bool {
        self.acls.contains(acl) || self.released_acls.contains(acl)
    }

    pub(crate) fn has_setting(&self, key: &SettingKey, value: &str) -> bool {
        self.settings
            .get(key)
            .is_some_and(|copied| copied.values.contains(value))
    }
}

/// Stores ACLs as [`StoredAcl`].
mod as_codes {
    use super::StoredAcl;
    use authorizer::Acl;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use std::collections::BTreeSet;

    pub(super) fn serialize<S: Serializer>(acls: &BTreeSet<Acl>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(acls.iter().map(StoredAcl::new))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<BTreeSet<Acl>, D::Error> {
        let stored = Vec::<StoredAcl>::deserialize(from)?;
        let acls: Option<BTreeSet<Acl>> = stored.iter().map(StoredAcl::to_acl).collect();

        acls.ok_or_else(|| D::Error::custom("an ACL has an unknown code"))
    }
}
