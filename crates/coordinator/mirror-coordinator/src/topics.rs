//! Decides how the local topics must change to follow the source's.

mod configs;
mod obstacle;
mod source_topic;

use config::{ConfigSupport, MirrorConfig, SQL_CATALOG_TOPIC, topic_keys, topic_row};
use metadata::{MetadataImage, Mirror, MirrorLink, TopicImage};
use obstacle::{NameConflict, Obstacle};
use protocol::messages::alter_mirror_topics_request::{MirrorTopicChange, MirrorTopicConfig};
use protocol::mirror::MirrorTopicAction;
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

pub use source_topic::{ConfigsError, SourceConfig, SourceTopic};

const TOPIC_RESOURCE_TYPE: i8 = 2;

/// The configs that decide which records a topic accepts and retains. They are copied even if the source topic inherits
/// them from its brokers, because a shorter default retention on this cluster would delete records.
const INHERITED_CONFIGS: [&str; 8] = [
    topic_keys::CLEANUP_POLICY.name(),
    topic_keys::DELETE_RETENTION_MS.name(),
    topic_keys::MAX_COMPACTION_LAG_MS.name(),
    topic_keys::MAX_MESSAGE_BYTES.name(),
    topic_keys::MESSAGE_TIMESTAMP_TYPE.name(),
    topic_keys::MIN_COMPACTION_LAG_MS.name(),
    topic_keys::RETENTION_BYTES.name(),
    topic_keys::RETENTION_MS.name(),
];
/// The configs that are copied only when a topic is created, and only if this cluster has tiered storage.
const TIERING_CONFIGS: [&str; 3] = [
    topic_keys::LOCAL_RETENTION_BYTES.name(),
    topic_keys::LOCAL_RETENTION_MS.name(),
    topic_keys::REMOTE_STORAGE_ENABLE.name(),
];

/// The result of comparing the topics of both clusters.
#[derive(Debug, Default)]
pub struct TopicPlan {
    /// The changes to request from the controller.
    pub changes: Vec<MirrorTopicChange<'static>>,
    /// The mirrored topics whose source topic was deleted.
    pub orphans: BTreeSet<String>,
    /// The reasons why topics are not being mirrored.
    pub problems: Vec<TopicProblem>,
    /// Omissions that lose no records.
    pub notes: Vec<String>,
}

/// The reason why a topic is not being mirrored.
#[derive(Debug)]
pub struct TopicProblem {
    /// The topic's name.
    pub topic: String,
    /// A sentence that names the topic.
    pub message: String,
}

impl TopicPlan {
    fn add_problem(&mut self, topic: &str, message: String) {
        let topic = topic.to_owned();
        self.problems.push(TopicProblem { topic, message });
    }
}

/// The state of this cluster that a [`TopicPlan`] depends on.
pub struct TopicPlanner<'a> {
    /// The mirror.
    pub mirror: &'a Mirror,
    /// The mirror's settings.
    pub config: &'a MirrorConfig,
    /// The local metadata.
    pub image: &'a MetadataImage,
    /// The topic configs that a local topic has without overrides.
    pub defaults: &'a BTreeMap<String, String>,
    /// Whether this cluster has tiered storage.
    pub has_tiered_storage: bool,
    /// Whether this cluster enforces ACLs.
    pub has_authorizer: bool,
    /// Whether existing topics that share their history with the source may be taken over.
    pub may_fail_back: bool,
    /// Returns whether a local topic has never had a record, if that is known.
    pub is_empty: &'a dyn Fn(&TopicImage) -> Option<bool>,
}

impl TopicPlanner<'_> {
    /// Compares the local topics with `sources`, which are the selected source topics and those already mirrored.
    #[must_use]
    pub fn plan(&self, sources: &BTreeMap<String, SourceTopic>) -> TopicPlan {
        let mut plan = TopicPlan::default();
        if sources.is_empty() && self.mirror.departed.is_empty() {
            let note = "no topic of the source matches the patterns and may be described";
            plan.notes.push(note.to_owned());
        }

        for (local, link) in self.image.mirrored_topics(&self.mirror.name) {
            let name = &**local.name();
            if !self.mirror.departed.contains_key(name) {
                self.check_mirrored_topic(local, &link, sources.get(name), &mut plan);
            }
        }

        for (name, source) in sources {
            // The source's topic was created again, and is not the one whose records this cluster has.
            if plan.orphans.contains(name) {
                continue;
            }

            match self.plan_topic(name, source, &mut plan.notes) {
                Ok(change) => plan.changes.extend(change),
                Err(reason) => plan.add_problem(name, format!("topic {name}: {reason}")),
            }
        }

        plan
    }

    /// Releases a reserved topic that cannot be attached, and reports a mirrored topic whose source topic is gone.
    fn check_mirrored_topic(
        &self,
        local: &TopicImage,
        link: &MirrorLink,
        source: Option<&SourceTopic>,
        plan: &mut TopicPlan,
    ) {
        let name = &**local.name();
        if !self.config.topics.matches(name) {
            plan.notes.push(format!(
                "topic {name} is excluded, but is still mirrored. To end that and keep its records, promote it or \
                 fail it over with --topics"
            ));
        }

        if link.is_reserved {
            // A topic is reserved only to check that it is empty. While that is unknown, it stays reserved.
            if source.is_none() || (self.is_empty)(local) == Some(false) {
                plan.changes.push(MirrorTopicChange {
                    name: name.to_owned().into(),
                    action: MirrorTopicAction::Release.name().into(),
                    topic_id: local.id(),
                    ..Default::default()
                });
            }
            return;
        }

        let event = match source {
            None => "deleted",
            Some(source) if link.is_other_topic(source.id) => "deleted and created again",
            Some(_) => return,
        };
        let message = format!(
            "topic {name} was {event} at the source. Its records remain here, and may be the only copy"
        );
        plan.add_problem(name, message);
        plan.orphans.insert(name.to_owned());
    }

    /// Returns the change that makes a local topic follow `source`, if it needs one, or the reason why it cannot.
    fn plan_topic(
        &self,
        name: &str,
        source: &SourceTopic,
        notes: &mut Vec<String>,
    ) -> Result<Option<MirrorTopicChange<'static>>, Obstacle> {
        let local = self.image.topics().by_name(name);
        let link = local.and_then(|local| self.image.mirror_link(local.id()));

        let is_mirrored = link.as_ref().is_some_and(|link| link.mirror.is_some());
        if name == SQL_CATALOG_TOPIC && !is_mirrored && !self.trusts_sql_catalog() {
            return Err(Obstacle::UntrustedSqlCatalog);
        }

        let no_configs = BTreeMap::new();
        let has_unknown_configs = source.has_denied_configs();
        let all_configs = match &source.configs {
            Ok(configs) => configs,
            Err(ConfigsError::Denied) => &no_configs,
            Err(ConfigsError::Unavailable(reason)) => {
                return Err(Obstacle::ConfigsUnavailable(reason.clone()));
            }
        };
        let configs = if has_unknown_configs {
            notes.push(self.describe_denial(name));
            self.lossless_configs(name)
        } else {
            let is_new = local.is_none();
            self.copied_configs(name, all_configs, is_new, notes)
        };

        let action = match (local, link) {
            (None, _) => Some(MirrorTopicAction::Create),
            (Some(local), Some(link)) if is_mirrored => {
                self.plan_mirrored_topic(local, &link, source, &configs)?
            }
            (Some(local), link) => {
                self.plan_existing_topic(local, link, source, all_configs, notes)?
            }
        };
        let Some(action) = action else {
            return Ok(None);
        };

        Ok(Some(MirrorTopicChange {
            name: name.to_owned().into(),
            action: action.name().into(),
            topic_id: local.map_or(Uuid::ZERO, TopicImage::id),
            source_topic_id: source.id,
            source_leader_epoch: source.leader_epoch,
            partition_count: i32::try_from(source.partition_count).unwrap_or(i32::MAX),
            replication_factor: source.replication_factor,
            configs,
            has_unknown_configs,
            ..MirrorTopicChange::default()
        }))
    }

    /// Decides how to change a topic that already belongs to a mirror. `configs` are those that it should have.
    fn plan_mirrored_topic(
        &self,
        local: &TopicImage,
        link: &MirrorLink,
        source: &SourceTopic,
        configs: &[MirrorTopicConfig<'_>],
    ) -> Result<Option<MirrorTopicAction>, Obstacle> {
        if let Some(other) = link.mirror.as_deref()
            && other != self.mirror.name
        {
            return Err(Obstacle::OtherMirror(other.to_owned()));
        }

        if link.is_reserved {
            // The topic is read-only now, so no producer can write to it between this check and the attachment.
            let is_empty = (self.is_empty)(local) == Some(true);
            return Ok(is_empty.then_some(MirrorTopicAction::Attach));
        }

        let has_current_configs = if source.has_denied_configs() {
            link.has_unknown_configs
        } else {
            !link.has_unknown_configs && self.changed_configs(local.name(), configs).is_empty()
        };
        let has_new_partitions = source.partition_count > local.partition_count();
        let needs_update = !has_current_configs || has_new_partitions;
        Ok(needs_update.then_some(MirrorTopicAction::Update))
    }

    /// Returns whether the source's SQL catalog may be copied. Its records name the users as whom queries run, so
    /// anyone who can write to it at the source could act as any user here.
    fn trusts_sql_catalog(&self) -> bool {
        !self.has_authorizer || self.config.names_sql_catalog
    }

    /// Decides whether to take over a writable topic that has the source topic's name.
    fn plan_existing_topic(
        &self,
        local: &TopicImage,
        link: Option<MirrorLink>,
        source: &SourceTopic,
        source_configs: &BTreeMap<String, SourceConfig>,
        notes: &mut Vec<String>,
    ) -> Result<Option<MirrorTopicAction>, Obstacle> {
        let shares_history = shares_history(local, link.as_ref(), source, source_configs);
        if shares_history && source_configs.contains_key(MirrorLink::MIRROR_CONFIG) {
            notes.push(format!(
                "topic {} is skipped, because the source has only a read-only copy of it",
                local.name()
            ));
            return Ok(None);
        }

        if local.partition_count() > source.partition_count {
            return Err(Obstacle::MorePartitions(NameConflict::of(local.name())));
        }
        if shares_history {
            self.check_failback(local, source)?;
            return Ok(Some(MirrorTopicAction::Attach));
        }

        match (self.is_empty)(local) {
            // A producer could still write to the topic. Make it read-only, and check again before attaching it.
            Some(true) => Ok(Some(MirrorTopicAction::Reserve)),
            Some(false) => Err(Obstacle::OtherRecords(NameConflict::of(local.name()))),
            None => Err(Obstacle::PartitionsUnavailable),
        }
    }

    /// Checks that a writable topic that shares its history with the source may become a mirror of it.
    fn check_failback(&self, local: &TopicImage, source: &SourceTopic) -> Result<(), Obstacle> {
        // A cutover raises the leader epoch far above the source's, so the cluster with the higher epoch is the
        // one that took the topic over last.
        let is_newer = local
            .partitions_from(0)
            .any(|(_, partition)| partition.leader_epoch.0 > source.leader_epoch);

        if is_newer && !self.config.discards_cutover {
            return Err(Obstacle::TakenOver);
        }
        if !self.may_fail_back {
            return Err(Obstacle::WritableOnBoth);
        }
        if source.has_denied_configs() {
            return Err(Obstacle::FailbackWithoutConfigs);
        }

        Ok(())
    }

    /// Returns the configs to set on the local topic, sorted by name.
    fn copied_configs(
        &self,
        topic: &str,
        source: &BTreeMap<String, SourceConfig>,
        is_new: bool,
        notes: &mut Vec<String>,
    ) -> Vec<MirrorTopicConfig<'static>> {
        let source = match self.config.standby_retention_ms(topic) {
            Some(least_ms) => &with_standby_retention(source, least_ms),
            None => source,
        };

        let mut copied = Vec::new();
        for (name, config) in source {
            if !self.should_copy(name, config, is_new) {
                continue;
            }

            let value = &config.value;
            let validation = match topic_row(name) {
                Some(row) if row.support == ConfigSupport::Implemented => row.validate_value(value),
                _ => Err("Thalweg does not have this config".into()),
            };
            match validation {
                Ok(()) => copied.push(MirrorTopicConfig {
                    name: name.clone().into(),
                    value: value.clone().into(),
                    ..Default::default()
                }),
                Err(reason) => notes.push(format!(
                    "config {name} of topic {topic} is not copied: {reason}"
                )),
            }
        }
        copied
    }

    /// Returns whether a config of a source topic is selected, and needs an override on the local topic.
    fn should_copy(&self, name: &str, config: &SourceConfig, is_new_topic: bool) -> bool {
        let is_tiering = is_new_topic && self.has_tiered_storage && TIERING_CONFIGS.contains(&name);
        let filter = if is_tiering {
            &self.config.initial_topic_configs
        } else {
            &self.config.topic_configs
        };

        // Copy a value that the source topic only inherits if this cluster's default would otherwise change which
        // records the topic accepts or retains.
        let may_inherit = is_tiering || INHERITED_CONFIGS.contains(&name);
        let differs_from_default = self.defaults.get(name) != Some(&config.value);
        let needs_override = config.is_override || (may_inherit && differs_from_default);

        needs_override && filter.matches(name)
    }
}

/// Returns the source's configs with a retention of at least `least_ms`, where -1 means no limit. The size limit is
/// lifted, because it would delete the older records anyway.
fn with_standby_retention(
    source: &BTreeMap<String, SourceConfig>,
    least_ms: i64,
) -> BTreeMap<String, SourceConfig> {
    let source_ms = source
        .get(topic_keys::RETENTION_MS.name())
        .and_then(|config| topic_keys::RETENTION_MS.parse(&config.value));
    let retention_ms = match source_ms {
        Some(ms) if ms >= 0 && least_ms >= 0 => ms.max(least_ms),
        Some(_) | None => -1,
    };

    let mut configs = source.clone();
    for (name, value) in [
        (topic_keys::RETENTION_MS.name(), retention_ms),
        (topic_keys::RETENTION_BYTES.name(), -1),
    ] {
        let config = SourceConfig {
            value: value.to_string(),
            is_override: true,
        };
        configs.insert(name.to_owned(), config);
    }
    configs
}

/// Returns whether a local topic is the source topic, or one of the two has been mirrored from the other.
fn shares_history(
    local: &TopicImage,
    link: Option<&MirrorLink>,
    source: &SourceTopic,
    source_configs: &BTreeMap<String, SourceConfig>,
) -> bool {
    let source_origin = source_configs
        .get(MirrorLink::SOURCE_CONFIG)
        .and_then(|id| id.value.parse::<Uuid>().ok());
    // A source without topic IDs reports zero for every topic, which proves nothing.
    let was_mirrored_from_source =
        link.is_some_and(|link| link.source_topic_id == source.id && source.id != Uuid::ZERO);

    source.id == local.id() || source_origin == Some(local.id()) || was_mirrored_from_source
}

#[cfg(test)]
mod tests {
    use super::{
        NameConflict, Obstacle, SourceConfig, SourceTopic, TopicPlanner, with_standby_retention,
    };
    use config::{MirrorConfig, SQL_CATALOG_TOPIC};
    use metadata::{MetadataImage, Mirror};
    use std::collections::BTreeMap;
    use types::Uuid;

    #[test]
    fn cluster_with_acls_copies_the_sql_catalog_only_if_it_is_named() {
        let catalog = SourceTopic {
            id: Uuid(9),
            partition_count: 1,
            replication_factor: 1,
            leader_epoch: 0,
            configs: Ok(BTreeMap::new()),
        };
        let sources = BTreeMap::from([(SQL_CATALOG_TOPIC.to_owned(), catalog)]);

        for (has_authorizer, include, is_copied) in [
            (false, ".*", true),
            (true, ".*", false),
            (true, ".*,_thalweg_sql", true),
        ] {
            let settings = [("bootstrap.servers", "a:1"), ("topics.include", include)]
                .map(|(name, value)| (name.to_owned(), value.to_owned()));
            let planner = TopicPlanner {
                mirror: &Mirror::new("m".to_owned(), Uuid::ZERO, String::new(), [].into()),
                config: &MirrorConfig::parse(&settings.into()).unwrap(),
                image: &MetadataImage::default(),
                defaults: &BTreeMap::new(),
                has_tiered_storage: false,
                has_authorizer,
                may_fail_back: false,
                is_empty: &|_| None,
            };

            let plan = planner.plan(&sources);

            assert_eq!(plan.changes.len(), usize::from(is_copied), "{include}");
            assert_eq!(plan.problems.is_empty(), is_copied, "{:?}", plan.problems);
        }
    }

    #[test]
    fn standby_retention_never_shortens_that_of_the_source() {
        for (source_ms, least_ms, expected) in [
            ("10", 20, "20"),
            ("30", 20, "30"),
            ("-1", 20, "-1"),
            ("10", -1, "-1"),
        ] {
            let config = SourceConfig {
                value: source_ms.to_owned(),
                is_override: false,
            };
            let source = [("retention.ms".to_owned(), config)].into();

            let configs = with_standby_retention(&source, least_ms);

            assert_eq!(configs["retention.ms"].value, expected);
            assert_eq!(configs["retention.bytes"].value, "-1");
        }
    }

    #[test]
    fn name_conflict_offers_the_safe_step_first_and_says_what_the_other_destroys() {
        for (topic, loss) in [
            ("t", "destroys its records"),
            ("_schemas", "destroys all schemas"),
            ("_thalweg_sql", "destroys all streams"),
        ] {
            let message = Obstacle::OtherRecords(NameConflict::of(topic)).to_string();

            let (safe, destructive) = message.split_once("Deleting").unwrap();
            assert!(
                safe.contains("Exclude it") && destructive.contains(loss),
                "{message}"
            );
        }
    }
}
