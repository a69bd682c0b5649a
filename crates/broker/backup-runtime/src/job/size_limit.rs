//! Keeps the backup object within its size limit, so that no user can prevent backups by storing too much.
//!
//! Users choose the number and size of topics, group offsets and group configs. The metadata does not say who owns
//! them, but ACLs confine a tenant to a prefix of the names. The space is therefore shared out by prefix: at each
//! character, every continuation gets an equal share, and what one does not need goes to the others. A tenant that
//! exceeds the limit loses its own entries, whether it has a few large ones or many small ones.
//!
//! Users, ACLs, quotas and cluster configs are never omitted. Only administrators can add them.

use backup::{Backup, Configs, GroupBackup, LastComplete, Omission, TopicBackup};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The number of leading bytes of a name that decide its share. It bounds the recursion.
const MAX_PREFIX_BYTES: usize = 256;
/// The length of the name that the description of an omission gives as an example.
const MAX_EXAMPLE_CHARS: usize = 100;
/// The space that is kept for that description.
const OMISSION_BYTES: usize = 2_048;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    Topics,
    GroupOffsets,
    GroupConfigs,
}

/// A part of a backup that can be omitted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry<'a> {
    section: Section,
    name: &'a str,
    bytes: usize,
}

impl<'a> Entry<'a> {
    fn new(section: Section, name: &'a str, contents: &impl Serialize) -> Self {
        Self {
            section,
            name,
            bytes: json_bytes(&(name, contents)),
        }
    }

    /// Returns what distinguishes entries at `depth`: first their section, and then each byte of their name.
    fn branch(&self, depth: usize) -> Option<u8> {
        match depth.checked_sub(1) {
            None => Some(self.section as u8),
            Some(index) => self.name.as_bytes().get(index).copied(),
        }
    }

    fn describe(&self) -> String {
        let name: String = self.name.chars().take(MAX_EXAMPLE_CHARS).collect();

        match self.section {
            Section::Topics => format!("topic {name}"),
            Section::GroupOffsets => format!("the offsets of group {name}"),
            Section::GroupConfigs => format!("the configs of group {name}"),
        }
    }
}

/// Omits entries until the JSON of `backup` has at most `max_bytes`, or only the administrators' data is left.
pub(super) fn fit(backup: &mut Backup, max_bytes: usize, last_complete: LastComplete) {
    if json_bytes(backup) <= max_bytes {
        return;
    }

    // What remains in `backup` is never omitted, so the optional parts share the rest of the space.
    let mut parts = OptionalParts {
        topics: std::mem::take(&mut backup.topics),
        groups: std::mem::take(&mut backup.groups),
        group_configs: std::mem::take(&mut backup.group_configs),
    };
    let budget = max_bytes.saturating_sub(json_bytes(backup) + OMISSION_BYTES);

    let entries = parts.sorted_entries();
    let mut omitted = Vec::new();
    let used_bytes = share_out(&entries, 0, budget, &mut omitted);
    assert!(
        used_bytes <= budget,
        "{used_bytes} bytes exceed the budget of {budget}"
    );

    backup.omission = describe_omission(&omitted, max_bytes, last_complete);

    let omitted_names = omitted
        .iter()
        .map(|entry| (entry.section, entry.name.to_owned()))
        .collect();
    parts.remove(&omitted_names);

    backup.topics = parts.topics;
    backup.groups = parts.groups;
    backup.group_configs = parts.group_configs;
}

/// The parts of a backup that can be omitted.
struct OptionalParts {
    topics: Vec<TopicBackup>,
    groups: BTreeMap<String, GroupBackup>,
    group_configs: BTreeMap<String, Configs>,
}

impl OptionalParts {
    fn sorted_entries(&self) -> Vec<Entry<'_>> {
        let mut entries = Vec::new();
        for topic in &self.topics {
            entries.push(Entry::new(Section::Topics, &topic.name, topic));
        }
        for (id, group) in &self.groups {
            entries.push(Entry::new(Section::GroupOffsets, id, group));
        }
        for (id, configs) in &self.group_configs {
            entries.push(Entry::new(Section::GroupConfigs, id, configs));
        }

        entries.sort();
        entries
    }

    fn remove(&mut self, omitted: &BTreeSet<(Section, String)>) {
        let is_kept = |section, name: &str| !omitted.contains(&(section, name.to_owned()));

        self.topics
            .retain(|topic| is_kept(Section::Topics, &topic.name));
        self.groups
            .retain(|id, _| is_kept(Section::GroupOffsets, id));
        self.group_configs
            .retain(|id, _| is_kept(Section::GroupConfigs, id));
    }
}

/// Describes the `omitted` entries, with the largest as an example. Returns `None` if there are none.
fn describe_omission(
    omitted: &[&Entry<'_>],
    max_bytes: usize,
    last_complete: LastComplete,
) -> Option<Omission> {
    let largest = omitted.iter().max_by_key(|entry| entry.bytes)?;
    let description = format!(
        "the metadata exceeds {max_bytes} bytes, so {} topics and groups are omitted, such as {}; \
         delete some",
        omitted.len(),
        largest.describe()
    );

    Some(Omission {
        description,
        last_complete,
    })
}

/// Shares `budget` bytes among sorted `entries` that have the same branches before `depth`. Adds those that do not fit
/// to `omitted`, and returns the size of the rest.
fn share_out<'e, 'a>(
    entries: &'e [Entry<'a>],
    depth: usize,
    budget: usize,
    omitted: &mut Vec<&'e Entry<'a>>,
) -> usize {
    let needed_bytes = total_bytes(entries);
    if needed_bytes <= budget {
        return needed_bytes;
    }

    if let [only] = entries {
        omitted.push(only);
        return 0;
    }

    // Beyond the longest prefix, every entry is a branch of its own, which ends the recursion.
    let is_same_branch = |a: &Entry<'_>, b: &Entry<'_>| {
        depth <= MAX_PREFIX_BYTES && a.branch(depth) == b.branch(depth)
    };
    let mut branches: Vec<_> = entries.chunk_by(is_same_branch).collect();
    // The small branches go first, so that the large ones get what they leave.
    branches.sort_by_cached_key(|branch| total_bytes(branch));

    let mut used_bytes = 0;
    for (index, branch) in branches.iter().enumerate() {
        let share = (budget - used_bytes) / (branches.len() - index);
        used_bytes += share_out(branch, depth + 1, share, omitted);
    }
    used_bytes
}

fn total_bytes(entries: &[Entry<'_>]) -> usize {
    entries.iter().map(|entry| entry.bytes).sum()
}

/// Returns the size of `value` as JSON, without allocating it.
fn json_bytes(value: &impl Serialize) -> usize {
    struct ByteCounter(usize);

    impl io::Write for ByteCounter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut counter = ByteCounter(0);
    serde_json::to_writer(&mut counter, value)
        .expect("all maps in backup objects should have string keys");
    counter.0
}

#[cfg(test)]
mod tests {
    use super::{Backup, fit, json_bytes};
    use backup::{Configs, Coverage, GroupBackup, GroupOffset, TopicBackup};
    use types::Uuid;

    const LAST_COMPLETE: super::LastComplete = super::LastComplete {
        time_ms: 7,
        backup_id: types::Uuid(3),
    };
    const MAX_BYTES: usize = 40_000;

    fn add_topic(backup: &mut Backup, name: String, config_bytes: usize) {
        backup.topics.push(TopicBackup {
            name,
            id: Uuid(1),
            replication_factor: 1,
            leader_epoch: 0,
            configs: padded_configs(config_bytes),
            delete_retention_ms: 0,
            coverage: Coverage::Tiered,
            partitions: Vec::new(),
        });
    }

    fn add_offsets(backup: &mut Backup, group: String, metadata_bytes: usize) {
        let offset = GroupOffset {
            topic_id: Uuid(1),
            partition: 0,
            offset: 0,
            metadata: "\0".repeat(metadata_bytes / 6),
        };
        let offsets = GroupBackup {
            is_share_group: false,
            offsets: vec![offset],
            has_later_state: false,
        };
        backup.groups.insert(group, offsets);
    }

    fn add_group_configs(backup: &mut Backup, group: String, bytes: usize) {
        backup.group_configs.insert(group, padded_configs(bytes));
    }

    fn padded_configs(bytes: usize) -> Configs {
        Configs::from([("retention.ms".to_owned(), "0".repeat(bytes))])
    }

    #[test]
    fn tenant_that_exceeds_the_limit_loses_only_its_own_entries() {
        let adders = [add_topic, add_offsets, add_group_configs];
        let long_prefix = format!("team-a-{}", "x".repeat(300));

        for flood in adders {
            for (prefix, count, bytes) in [
                ("team-a-", 1, 50_000),
                ("team-a-", 2_000, 10),
                (&*long_prefix, 200, 10),
            ] {
                let mut backup = Backup {
                    groups_complete_at_ms: 9,
                    ..Backup::default()
                };
                adders
                    .iter()
                    .for_each(|add| add(&mut backup, "team-b-orders".to_owned(), 3_000));
                fit(&mut backup, MAX_BYTES, LAST_COMPLETE);
                assert!(backup.omission.is_none());

                (0..count)
                    .for_each(|number| flood(&mut backup, format!("{prefix}{number}"), bytes));
                fit(&mut backup, MAX_BYTES, LAST_COMPLETE);

                assert!(json_bytes(&backup) <= MAX_BYTES);
                assert_eq!(backup.topics[0].name, "team-b-orders");
                assert!(backup.groups.contains_key("team-b-orders"));
                assert!(backup.group_configs.contains_key("team-b-orders"));
                assert!(
                    backup.problems()[0].contains("team-a-"),
                    "{:?}",
                    backup.problems()
                );
                assert_eq!(backup.complete_at_ms(), 7);
                assert_eq!(backup.pinned_backups(), [types::Uuid(3)]);
            }
        }
    }
}
