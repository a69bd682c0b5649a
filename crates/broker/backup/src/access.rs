//! The users and ACLs of a cluster, which it stores whenever they change, so that a restore undoes no revocation.

use crate::capture::{capture_acls, capture_users};
use crate::format::{AclBackup, Backup, UserBackup};
use metadata::MetadataImage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An access object, which is stored as JSON. It contains credentials, so it does not implement `Debug`.
#[derive(Serialize, Deserialize)]
pub struct Access {
    /// The offset of the last metadata record that it reflects.
    pub metadata_offset: i64,
    users: Vec<UserBackup>,
    acls: Vec<AclBackup>,
}

impl Access {
    /// Captures the users and ACLs in `image`.
    #[must_use]
    pub fn from_image(image: &MetadataImage) -> Access {
        Access {
            metadata_offset: image.provenance().offset.0,
            users: capture_users(image),
            acls: capture_acls(image),
        }
    }

    /// Returns whether two images have the same users and ACLs.
    #[must_use]
    pub fn is_same_in(a: &MetadataImage, b: &MetadataImage) -> bool {
        a.acls().eq(b.acls()) && a.scram_credentials().eq(b.scram_credentials())
    }
}

impl Backup {
    /// Replaces the users and ACLs with later ones. Returns a description of the change, if there is one.
    pub fn update_access(&mut self, later: Access) -> Option<String> {
        let has_same_acls = BTreeSet::from_iter(&self.acls) == BTreeSet::from_iter(&later.acls);
        if has_same_acls && self.users == later.users {
            return None;
        }

        let description = format!(
            "users or ACLs changed after the backup, so the latest ones are restored: {} credentials instead of {}, \
             and {} ACLs instead of {}",
            later.users.len(),
            self.users.len(),
            later.acls.len(),
            self.acls.len()
        );
        self.users = later.users;
        self.acls = later.acls;
        Some(description)
    }
}
