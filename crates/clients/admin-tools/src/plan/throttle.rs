//! The replication throttle of a plan's execution (KIP-73).
//!
//! A throttle only adds configs and list entries that are absent, and later removes what it added. It never overwrites
//! or restores a value. An operator's settings therefore survive, and concurrent executions cannot bring back each
//! other's throttles.

use balancer::PlannedReassignment;
use client::{Admin, ConfigEntry, ConfigResource, Error, ListOperation};
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

const RATE_CONFIGS: [&str; 2] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
];
const LEADER_REPLICAS_CONFIG: &str = "leader.replication.throttled.replicas";
const FOLLOWER_REPLICAS_CONFIG: &str = "follower.replication.throttled.replicas";

/// The `PARTITION:BROKER` entries of throttled replica lists, by topic and config name.
type ReplicaLists = BTreeMap<(String, &'static str), BTreeSet<String>>;

pub(super) struct Throttle<'a> {
    admin: &'a Admin,
    bytes_per_second: i64,
    report: &'a dyn Fn(&str),
    /// The rate configs that this throttle has set and must still remove, by broker and name.
    own_rates: BTreeSet<(i32, &'static str)>,
    /// The rate configs that someone else has set, and that were reported as overriding the throttle.
    reported_rates: BTreeSet<(i32, &'static str)>,
    /// The entries that this throttle has added and must still remove.
    added: ReplicaLists,
    /// The entries that this throttle has ever added. A broker with lagging metadata may still report removed ones.
    history: ReplicaLists,
}

impl<'a> Throttle<'a> {
    pub(super) fn new(admin: &'a Admin, bytes_per_second: i64, report: &'a dyn Fn(&str)) -> Self {
        Self {
            admin,
            bytes_per_second,
            report,
            own_rates: BTreeSet::new(),
            reported_rates: BTreeSet::new(),
            added: ReplicaLists::new(),
            history: ReplicaLists::new(),
        }
    }

    /// Sets whichever throttle configs are missing for the copies of `batch`. Skips fenced and unregistered brokers.
    pub(super) async fn apply(&mut self, batch: &[PlannedReassignment]) -> Result<(), Error> {
        let mut brokers: BTreeSet<i32> = BTreeSet::new();
        for planned in batch.iter().filter(|planned| needs_copy(planned)) {
            brokers.extend(&planned.current.replicas);
            brokers.extend(&planned.target_replicas);
        }

        for (node, is_fenced) in self.admin.describe_cluster().await?.brokers {
            if !is_fenced && brokers.contains(&node.id) {
                self.set_missing_rates(node.id).await?;
            }
        }

        for (key, entries) in throttled_replicas(batch) {
            match self.add_missing_entries(&key, &entries).await {
                // The topic was deleted after the batch was chosen.
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Adds the entries that a list lacks, unless it throttles all replicas.
    async fn add_missing_entries(
        &mut self,
        key: &(String, &'static str),
        entries: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let (topic, name) = key;
        let listed = self.listed_replicas(topic, name).await?;
        let missing: BTreeSet<String> = entries.difference(&listed).cloned().collect();
        if missing.is_empty() || listed.contains("*") {
            return Ok(());
        }

        // A request that fails may still take effect, so record the entries first.
        self.added
            .entry(key.clone())
            .or_default()
            .extend(missing.iter().cloned());
        self.history
            .entry(key.clone())
            .or_default()
            .extend(missing.iter().cloned());

        self.admin
            .alter_topic_list(topic, name, ListOperation::Append, &join(missing))
            .await
    }

    /// Removes this throttle's entries from the topics. Returns a message for each failure.
    pub(super) async fn remove_from_topics(&mut self) -> Vec<String> {
        let mut failures = Vec::new();

        for (key, entries) in std::mem::take(&mut self.added) {
            if let Err(error) = self.remove_entries(&key, entries).await
                && error.code() != Some(ErrorCode::UnknownTopicOrPartition)
            {
                let (_, name) = key;
                failures.push(format!("{error}; reset {name} with `thalweg config set`"));
            }
        }

        failures
    }

    /// Deletes the rates that this throttle has set. Returns a message for each failure.
    pub(super) async fn remove_from_brokers(&mut self) -> Vec<String> {
        let mut changes: BTreeMap<i32, BTreeMap<String, Option<String>>> = BTreeMap::new();
        for (broker, name) in std::mem::take(&mut self.own_rates) {
            changes
                .entry(broker)
                .or_default()
                .insert(name.to_owned(), None);
        }

        let mut failures = Vec::new();
        for (broker, deleted) in changes {
            let resource = ConfigResource::Broker(Some(broker));
            if let Err(error) = self.admin.alter_configs(&resource, &deleted).await {
                let names = deleted.into_keys().collect::<Vec<_>>().join(" and ");
                failures.push(format!(
                    "{error}; unset {names} on broker {broker} with `thalweg config set`"
                ));
            }
        }
        failures
    }

    /// Sets each rate that is neither set on the broker nor as a cluster-wide default.
    async fn set_missing_rates(&mut self, broker: i32) -> Result<(), Error> {
        let resource = ConfigResource::Broker(Some(broker));
        let entries = self.admin.describe_configs(&resource).await?;

        let mut changes = BTreeMap::new();
        for name in RATE_CONFIGS {
            let is_set = entries
                .iter()
                .any(|entry| entry.name == name && is_dynamic(entry, &resource));

            if is_set {
                self.report_foreign_rate(broker, name);
            } else {
                self.own_rates.insert((broker, name));
                changes.insert(name.to_owned(), Some(self.bytes_per_second.to_string()));
            }
        }

        if changes.is_empty() {
            return Ok(());
        }
        self.admin.alter_configs(&resource, &changes).await
    }

    /// Reports once that a broker has the rate config `name`, unless this throttle has set it.
    fn report_foreign_rate(&mut self, broker: i32, name: &'static str) {
        if self.own_rates.contains(&(broker, name)) {
            return;
        }

        let is_first_report = self.reported_rates.insert((broker, name));
        if is_first_report {
            (self.report)(&format!(
                "broker {broker} already has {name}, which applies instead of the throttle"
            ));
        }
    }

    /// Removes entries from a list. Deletes the config if it has no others, so that no empty override stays behind.
    async fn remove_entries(
        &self,
        key: &(String, &'static str),
        entries: BTreeSet<String>,
    ) -> Result<(), Error> {
        let (topic, name) = key;
        let listed = self.listed_replicas(topic, name).await?;

        let has_only_own_entries = listed.is_subset(&self.history[key]);
        if has_only_own_entries {
            let resource = ConfigResource::Topic(topic.clone());
            let deleted = BTreeMap::from([((*name).to_owned(), None)]);
            return self.admin.alter_configs(&resource, &deleted).await;
        }

        self.admin
            .alter_topic_list(topic, name, ListOperation::Subtract, &join(entries))
            .await
    }

    async fn listed_replicas(&self, topic: &str, name: &str) -> Result<BTreeSet<String>, Error> {
        let entries = self
            .admin
            .describe_configs(&ConfigResource::Topic(topic.to_owned()))
            .await?;

        let list = entries
            .into_iter()
            .find(|entry| entry.name == name)
            .and_then(|entry| entry.value);
        let list = list.unwrap_or_default();

        Ok(list
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect())
    }
}

/// Returns whether a broker's config is set on that broker or as a cluster-wide default.
fn is_dynamic(entry: &ConfigEntry, broker: &ConfigResource) -> bool {
    entry.source.is_set_on(broker) || entry.source.is_set_on(&ConfigResource::Broker(None))
}

fn needs_copy(planned: &PlannedReassignment) -> bool {
    planned.added_replicas().next().is_some()
}

fn join(entries: BTreeSet<String>) -> String {
    entries.into_iter().collect::<Vec<_>>().join(",")
}

/// Returns the entries that throttle the copies of `batch`. Any current replica may become the leader during a copy, so
/// all of them are listed.
fn throttled_replicas(batch: &[PlannedReassignment]) -> ReplicaLists {
    let mut lists = ReplicaLists::new();

    for planned in batch.iter().filter(|planned| needs_copy(planned)) {
        let topic = &planned.current.topic;
        let to_entry = |broker: i32| format!("{}:{broker}", planned.current.partition);

        let leaders = lists
            .entry((topic.clone(), LEADER_REPLICAS_CONFIG))
            .or_default();
        leaders.extend(planned.current.replicas.iter().copied().map(to_entry));

        let followers = lists
            .entry((topic.clone(), FOLLOWER_REPLICAS_CONFIG))
            .or_default();
        followers.extend(planned.added_replicas().map(to_entry));
    }

    lists
}

#[cfg(test)]
mod tests {
    use super::{join, throttled_replicas};
    use balancer::{PlannedReassignment, Reason, ReplicaAssignment};

    fn planned(topic: &str, partition: i32, target: [i32; 2]) -> PlannedReassignment {
        let current = ReplicaAssignment {
            topic: topic.to_owned(),
            partition,
            replicas: vec![1, 2],
            size_bytes: 0,
        };
        PlannedReassignment {
            current,
            target_replicas: target.to_vec(),
            reason: Reason::Requested,
        }
    }

    #[test]
    fn only_partitions_that_are_copied_are_throttled() {
        let batch = [
            planned("a", 0, [1, 3]),
            planned("a", 1, [2, 1]),
            planned("a", 2, [4, 3]),
            planned("b", 0, [2, 1]),
        ];
        let lists: Vec<String> = throttled_replicas(&batch).into_values().map(join).collect();
        assert_eq!(lists, ["0:3,2:3,2:4", "0:1,0:2,2:1,2:2"]);
    }
}
