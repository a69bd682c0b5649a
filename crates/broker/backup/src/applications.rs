//! The internal topics of streams applications, which include SQL's persistent queries.
//!
//! An application commits the offset of an input record once that record is in a repartition topic. A backup with the
//! offset but without that topic would lose the record, so backups copy these topics although they are not compacted.

use crate::format::{Backup, Coverage};
use config::is_repartition_topic;
use std::collections::BTreeSet;

/// The name suffix of the topics that hold an application's state. Those of stream joins are not compacted.
const CHANGELOG_SUFFIX: &str = "-changelog";
/// The number of groups that the warning about running applications names.
const MAX_NAMED_GROUPS: usize = 10;

/// Returns the application IDs that could own `topic`, or none if it is not named like an internal topic.
fn possible_owners(topic: &str) -> Vec<&str> {
    if !is_repartition_topic(topic) && !topic.ends_with(CHANGELOG_SUFFIX) {
        return Vec::new();
    }

    let hyphens = topic.match_indices('-');
    hyphens.map(|(index, _)| &topic[..index]).collect()
}

/// Returns whether `group` is named like the group of a SQL query: `sql-QUERY`, or `RESULT-sql-NUMBER` with ACLs.
fn is_sql_group(group: &str) -> bool {
    let is_numbered = match group.rsplit_once("-sql-") {
        Some((_, rest)) => rest.starts_with(|first: char| first.is_ascii_digit()),
        None => false,
    };

    is_numbered || group.starts_with("sql-")
}

impl Backup {
    /// Makes this backup copy the internal topics of the applications among `groups`. Users give their own topics the
    /// same suffixes, so a topic counts as internal only if its name starts with the ID of a group.
    pub fn cover_application_topics(&mut self, groups: &BTreeSet<String>) {
        for topic in &mut self.topics {
            let owners = possible_owners(&topic.name);
            if !owners.iter().any(|owner| groups.contains(*owner)) {
                continue;
            }

            // Tiering does not protect repartition records, because their segments are deleted after the backup.
            if topic.coverage == Coverage::NotTiered || is_repartition_topic(&topic.name) {
                topic.coverage = Coverage::Copied;
            }
        }
    }

    /// Returns the groups of this backup that have internal topics, or belong to SQL queries.
    #[must_use]
    pub fn application_groups(&self) -> BTreeSet<String> {
        let of_sql = self.groups.keys().filter(|group| is_sql_group(group));
        let mut applications: BTreeSet<String> = of_sql.cloned().collect();

        for topic in &self.topics {
            for owner in possible_owners(&topic.name) {
                if self.groups.contains_key(owner) {
                    applications.insert(owner.to_owned());
                }
            }
        }
        applications
    }

    /// Returns a warning about the applications whose state in this backup can be ahead of their offsets, if any.
    #[must_use]
    pub fn running_applications_warning(&self) -> Option<String> {
        let mut running = Vec::new();
        for (id, group) in &self.groups {
            if group.has_later_state {
                running.push(id.as_str());
            }
        }
        if running.is_empty() {
            return None;
        }

        let unnamed = running.len().saturating_sub(MAX_NAMED_GROUPS);
        running.truncate(MAX_NAMED_GROUPS);

        let mut names = running.join(", ");
        if unnamed > 0 {
            names = format!("{names} and {unnamed} more");
        }

        Some(format!(
            "these streams applications or SQL queries were running during the backup, and may process some records a \
             second time: {names}. For exact results, reset such an application, or drop the query's result and \
             create it again"
        ))
    }
}
