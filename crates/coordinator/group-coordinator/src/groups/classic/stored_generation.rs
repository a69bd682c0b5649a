//! The generation of a classic group that a new coordinator would load.
//!
//! A rebalance is not written to the log until it ends. A static member that restarts during one gets its new ID
//! earlier, and a new coordinator would answer that ID with FENCED_INSTANCE_ID, which is fatal to clients. The stored
//! generation is therefore written again, with only that ID changed.

use protocol::messages::group_metadata_value::GroupMetadataValue;
use std::borrow::Cow;

/// The value of a group's latest record. It is kept only if it has static members.
#[derive(Debug, Default)]
pub(super) struct StoredGeneration(Option<Box<GroupMetadataValue<'static>>>);

impl StoredGeneration {
    pub(super) fn new(value: &GroupMetadataValue<'static>) -> Self {
        let mut members = value.members.iter();
        let has_static_member = members.any(|member| member.group_instance_id.is_some());
        Self(has_static_member.then(|| Box::new(value.clone())))
    }

    /// Gives the static member `instance` a new ID. Returns the value to write, or `None` if it has no such member.
    #[must_use]
    pub(super) fn replace_member_id(
        &mut self,
        instance: &str,
        id: &str,
    ) -> Option<GroupMetadataValue<'static>> {
        let value = self.0.as_deref_mut()?;
        let mut members = value.members.iter_mut();
        let member =
            members.find(|member| member.group_instance_id.as_deref() == Some(instance))?;

        let old_id = std::mem::replace(&mut member.member_id, Cow::Owned(id.to_owned()));
        if value.leader == Some(old_id) {
            value.leader = Some(Cow::Owned(id.to_owned()));
        }

        Some(value.clone())
    }
}
