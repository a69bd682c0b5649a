//! Names the group configs and quotas that a mirror copies.

use metadata::QuotaEntity;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A group that has configs, or an entity that has quotas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SettingOwner {
    /// The ID of a group.
    Group(String),
    /// The types and names of a quota entity, sorted by type.
    Quota(QuotaEntity),
}

impl SettingOwner {
    /// Returns the owner of an entity's quotas, in whichever order the entity lists its parts.
    #[must_use]
    pub fn quota(mut entity: QuotaEntity) -> SettingOwner {
        entity.sort();
        SettingOwner::Quota(entity)
    }

    /// Returns the name that a mirror's patterns match: a group ID, or an entity such as `user:alice/client-id:app`.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            SettingOwner::Group(id) => id.clone(),
            SettingOwner::Quota(entity) => {
                let parts = entity.iter().rev().map(|(kind, name)| {
                    format!("{kind}:{}", name.as_deref().unwrap_or("<default>"))
                });
                Vec::from_iter(parts).join("/")
            }
        }
    }
}

impl fmt::Display for SettingOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingOwner::Group(id) => write!(f, "group {id}"),
            SettingOwner::Quota(_) => f.write_str(&self.name()),
        }
    }
}

/// An owner, and the name of one of its configs or quotas.
pub(crate) type SettingKey = (SettingOwner, String);
/// The values of group configs and quotas, by owner and name.
pub type Settings = BTreeMap<(SettingOwner, String), String>;
/// New values by name. `None` removes a value.
pub type SettingChanges = BTreeMap<String, Option<String>>;

/// The origin of one group config or quota.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedSetting {
    /// The copied value, and the one that replaces it while that change may or may not have been applied.
    pub(crate) values: BTreeSet<String>,
    /// Whether the copy has been seen on this cluster, so that its absence means that an operator has removed it.
    pub(crate) was_seen: bool,
}
