//! Decides how this cluster's group configs and quotas must change to follow the source's.
//!
//! A value that was set, changed or removed on this cluster stays that way.

use crate::origins::{CopiedState, OtherMirrors};
use crate::setting_owner::{CopiedSetting, SettingChanges, SettingKey, SettingOwner, Settings};
use metadata::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};

const GROUP_RESOURCE_TYPE: i8 = 32;

/// The result of comparing the group configs and quotas of both clusters.
#[derive(Debug, Default)]
pub struct SettingsPlan {
    /// The changes to apply.
    pub changes: BTreeMap<SettingOwner, SettingChanges>,
    /// The values that differ because they were set on this cluster.
    pub notes: Vec<String>,
}

impl SettingsPlan {
    /// Adds a change from the `local` value to the `wanted` one, and returns the record of that copy.
    fn add_change(
        &mut self,
        (owner, name): &SettingKey,
        local: Option<&String>,
        wanted: Option<&String>,
    ) -> CopiedSetting {
        let changes = self.changes.entry(owner.clone()).or_default();
        changes.insert(name.clone(), wanted.cloned());

        CopiedSetting {
            // The record is stored before the change is applied, so either value may be found here later.
            values: local.into_iter().chain(wanted).cloned().collect(),
            was_seen: false,
        }
    }
}

/// The state of this cluster that a [`SettingsPlan`] depends on.
pub struct SettingsPlanner<'a> {
    /// The group configs and quotas of this cluster.
    pub local: &'a Settings,
    /// What other mirrors have copied from this source.
    pub others: &'a OtherMirrors,
    /// Whether the values that both clusters have count as copies.
    pub is_failback: bool,
    /// Returns whether an existing copy follows changes and removals. Otherwise only missing values are added.
    pub follows: &'a dyn Fn(&SettingOwner, &str) -> bool,
}

impl SettingsPlanner<'_> {
    /// Compares the local values with the selected ones of the source. Updates `copied`, which must be stored before
    /// the plan is applied.
    pub fn plan(&self, at_source: &Settings, copied: &mut CopiedState) -> SettingsPlan {
        let mut plan = SettingsPlan::default();
        let keys: BTreeSet<SettingKey> = at_source
            .keys()
            .chain(copied.settings.keys())
            .cloned()
            .collect();

        for key in keys {
            let record = copied.settings.remove(&key);
            if let Some(record) = self.plan_setting(&key, at_source.get(&key), record, &mut plan) {
                copied.settings.insert(key, record);
            }
        }
        plan
    }

    /// Adds the change of one value to `plan`. `wanted` is the source's value, and `record` says what the mirror has
    /// copied so far. Returns the new record, or `None` if the value is not a copy.
    fn plan_setting(
        &self,
        key: &SettingKey,
        wanted: Option<&String>,
        record: Option<CopiedSetting>,
        plan: &mut SettingsPlan,
    ) -> Option<CopiedSetting> {
        let (owner, name) = key;
        let local = self.local.get(key);

        let Some(local) = local else {
            let was_removed_by_operator = record.as_ref().is_some_and(|record| record.was_seen);
            return match wanted {
                None => None,
                Some(_) if was_removed_by_operator => record,
                Some(_) => Some(plan.add_change(key, None, wanted)),
            };
        };

        if !self.is_copy(key, local, wanted, record.as_ref()) {
            if let Some(wanted) = wanted
                && wanted != local
            {
                plan.notes.push(format!(
                        "{owner} keeps {name}={local}, which this mirror has not set. The source has {wanted}"
                    ));
            }
            return None;
        }

        let is_unchanged = Some(local) == wanted || !(self.follows)(owner, name);
        if is_unchanged {
            return Some(CopiedSetting {
                values: [local.clone()].into(),
                was_seen: true,
            });
        }
        Some(plan.add_change(key, Some(local), wanted))
    }

    fn is_copy(
        &self,
        key: &SettingKey,
        local: &String,
        wanted: Option<&String>,
        record: Option<&CopiedSetting>,
    ) -> bool {
        let is_recorded = record.is_some_and(|record| record.values.contains(local));

        // After a cutover, the values belong to the applications that have moved, until a failback takes them back.
        let mut ended = self.others.ended.iter();
        let is_left_over = ended.any(|other| {
            (self.is_failback || !other.has_cut_over) && other.has_setting(key, local)
        });

        let is_on_both = wanted == Some(local);

        is_recorded || is_left_over || (self.is_failback && is_on_both)
    }
}

/// Returns the group configs and quotas of this cluster.
#[must_use]
pub fn local_settings(image: &MetadataImage) -> Settings {
    let mut settings = Settings::new();

    for group in image.config_resources(GROUP_RESOURCE_TYPE) {
        for (name, value) in image.configs(GROUP_RESOURCE_TYPE, group) {
            let owner = SettingOwner::Group(group.to_owned());
            settings.insert((owner, name.to_owned()), value.to_owned());
        }
    }

    for entity in image.quota_entities() {
        for (name, value) in image.entity_quotas(entity) {
            let owner = SettingOwner::quota(entity.clone());
            settings.insert((owner, name.to_owned()), value.to_string());
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::{SettingOwner, Settings, SettingsPlanner};
    use crate::{CopiedState, OtherMirrors};

    /// A cluster with at most one value.
    #[derive(Default)]
    struct Destination {
        value: Option<String>,
        copied: CopiedState,
        others: OtherMirrors,
        has_moved: bool,
    }

    impl Destination {
        fn plan(&mut self, at_source: Option<&str>) -> Option<Option<String>> {
            let settings = |value: Option<&str>| {
                let key = (SettingOwner::Group("g".to_owned()), "name".to_owned());
                Settings::from_iter(value.map(|value| (key, value.to_owned())))
            };
            let planner = SettingsPlanner {
                local: &settings(self.value.as_deref()),
                others: &self.others,
                is_failback: false,
                follows: &|_, _| !self.has_moved,
            };

            let mut plan = planner.plan(&settings(at_source), &mut self.copied);
            plan.changes.pop_first()?.1.remove("name")
        }

        #[track_caller]
        fn check(&mut self, at_source: Option<&str>, expected: Option<&str>) {
            // The first attempt to apply each change fails.
            self.plan(at_source);
            if let Some(value) = self.plan(at_source) {
                self.value = value;
            }

            assert_eq!(self.value.as_deref(), expected);
            assert_eq!(self.plan(at_source), None);
        }
    }

    #[test]
    fn copy_follows_the_source_also_through_a_later_mirror() {
        let mut destination = Destination::default();
        for value in [Some("1"), Some("2"), None, Some("2")] {
            destination.check(value, value);
        }

        let ended = std::mem::take(&mut destination.copied);
        destination.others.ended.push(ended);
        destination.check(Some("3"), Some("3"));
    }

    #[test]
    fn later_mirror_leaves_the_values_of_a_promoted_one() {
        let mut destination = Destination::default();
        destination.check(Some("1"), Some("1"));

        let mut promoted = std::mem::take(&mut destination.copied);
        promoted.has_cut_over = true;
        destination.others.ended.push(promoted);

        for at_source in [Some("1"), Some("2"), None] {
            destination.check(at_source, Some("1"));
        }
    }

    #[test]
    fn local_change_or_removal_is_kept() {
        for local in [Some("local"), None] {
            let mut destination = Destination::default();
            destination.check(Some("1"), Some("1"));

            destination.value = local.map(str::to_owned);

            destination.check(Some("2"), local);
            destination.check(None, local);
        }
    }

    #[test]
    fn application_that_has_moved_only_gets_missing_values() {
        let mut destination = Destination {
            has_moved: true,
            ..Destination::default()
        };

        for at_source in [Some("1"), Some("2"), None] {
            destination.check(at_source, Some("1"));
        }
    }
}
