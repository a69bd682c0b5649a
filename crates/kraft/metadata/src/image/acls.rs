//! The ACLs of an image, with indexes that find a few among many.

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use types::Uuid;

type AclRecord = AccessControlEntryRecord<'static>;

/// The cluster's ACLs. Cloning takes constant time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AclRecords {
    by_id: OrdMap<Uuid, Arc<AclRecord>>,
    /// The hashes of each ACL's resource name and principal, and its ID.
    by_name: OrdSet<(u64, u64, Uuid)>,
    /// The hash of each ACL's principal, and its ID.
    by_principal: OrdSet<(u64, Uuid)>,
}

/// A difference between two versions of the ACLs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AclChange<'a> {
    /// Only the later version has the ACL.
    Added(&'a AclRecord),
    /// Only the earlier version has the ACL.
    Removed(&'a AclRecord),
}

impl AclRecords {
    pub(super) fn insert(&mut self, record: AclRecord) {
        let id = record.id;
        self.remove(id);

        let principal = hash(&record.principal);
        self.by_name
            .insert((hash(&record.resource_name), principal, id));
        self.by_principal.insert((principal, id));
        self.by_id.insert(id, Arc::new(record));
    }

    pub(super) fn remove(&mut self, id: Uuid) {
        let Some(record) = self.by_id.remove(&id) else {
            return;
        };

        let principal = hash(&record.principal);
        self.by_name
            .remove(&(hash(&record.resource_name), principal, id));
        self.by_principal.remove(&(principal, id));
    }

    pub(super) fn get(&self, id: Uuid) -> Option<&AclRecord> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &AclRecord> {
        self.by_id.values().map(Arc::as_ref)
    }

    /// Returns the ACLs that have one of the resource `names` and the `principal`, sorted by ID, and rarely a few
    /// others. `None` stands for any.
    #[must_use]
    pub fn candidates(&self, names: Option<&[&str]>, principal: Option<&str>) -> Vec<&AclRecord> {
        const LAST_ID: Uuid = Uuid(u128::MAX);
        let (first, last) = match principal.map(hash) {
            Some(principal) => (principal, principal),
            None => (0, u64::MAX),
        };

        let mut ids: Vec<Uuid> = Vec::new();
        if let Some(names) = names {
            for name in names.iter().map(|name| hash(name)) {
                let entries = self
                    .by_name
                    .range((name, first, Uuid::ZERO)..=(name, last, LAST_ID));
                ids.extend(entries.map(|(_, _, id)| id));
            }
        } else {
            let entries = self
                .by_principal
                .range((first, Uuid::ZERO)..=(last, LAST_ID));
            ids.extend(entries.map(|(_, id)| id));
        }
        ids.sort_unstable();
        ids.dedup();

        let record = |id| self.get(id).expect("an indexed ACL should exist");
        ids.into_iter().map(record).collect()
    }

    /// Returns what turns `earlier` into these ACLs. If they descend from it, the time grows only with the changes.
    #[must_use]
    pub fn changes_since<'a>(&'a self, earlier: &'a AclRecords) -> Vec<AclChange<'a>> {
        let mut changes = Vec::new();

        for difference in earlier.by_id.diff(&self.by_id) {
            match difference {
                DiffItem::Add(_, record) => changes.push(AclChange::Added(record)),
                DiffItem::Remove(_, record) => changes.push(AclChange::Removed(record)),
                DiffItem::Update { old, new } => {
                    changes.extend([AclChange::Removed(old.1), AclChange::Added(new.1)]);
                }
            }
        }

        changes
    }
}

fn hash(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(text.as_bytes());
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::{AclChange, AclRecord, AclRecords};
    use std::collections::BTreeMap;
    use types::{SeededRng, Uuid};

    #[test]
    fn indexes_and_changes_agree_with_a_scan() {
        let mut rng = SeededRng::new(1);
        let mut acls = AclRecords::default();
        let mut replayed = BTreeMap::new();

        for _ in 0..60 {
            let earlier = acls.clone();
            for _ in 0..rng.next_u64() % 80 {
                let id = Uuid((rng.next_u64() % 2_000).into());
                if rng.next_u64().is_multiple_of(3) {
                    acls.remove(id);
                    continue;
                }
                acls.insert(AclRecord {
                    id,
                    resource_name: format!("t{}", rng.next_u64() % 5).into(),
                    principal: format!("User:{}", rng.next_u64() % 5).into(),
                    ..AclRecord::default()
                });
            }

            for change in acls.changes_since(&earlier) {
                match change {
                    AclChange::Added(acl) => assert_eq!(replayed.insert(acl.id, acl.clone()), None),
                    AclChange::Removed(acl) => {
                        assert_eq!(replayed.remove(&acl.id).as_ref(), Some(acl))
                    }
                }
            }
            assert!(replayed.values().eq(acls.iter()));
        }

        for names in [None, Some(&["t1", "t3", "t1"][..])] {
            for principal in [None, Some("User:2")] {
                let expected = acls.iter().filter(|acl| {
                    names.is_none_or(|names| names.contains(&&*acl.resource_name))
                        && principal.is_none_or(|principal| acl.principal == principal)
                });
                assert_eq!(acls.candidates(names, principal), Vec::from_iter(expected));
            }
        }
    }
}
