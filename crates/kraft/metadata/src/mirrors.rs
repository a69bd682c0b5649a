//! Mirrors, and the links from local topics to their source topics.
//!
//! Both are stored as configs of resource types that Kafka does not use. Unlike a new record type, this leaves the
//! metadata log readable for Kafka.

use crate::image::MetadataImage;
use crate::topics::TopicImage;
use protocol::mirror::{CutoverKind, MirrorState};
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode, Uuid};

/// The config resource type of a mirror. The resource name is the mirror's name.
pub const MIRROR_RESOURCE_TYPE: i8 = 100;
/// The config resource type of a [`MirrorLink`]. The resource name is the ID of the local topic.
pub const MIRROR_LINK_RESOURCE_TYPE: i8 = 101;

/// The config with the version of the format of a mirror and its links. A mirror without it has version 1, so this
/// release does not write it.
const FORMAT_CONFIG: &str = "_format";
const FORMAT_VERSION: &str = "1";
/// The prefix of the configs that list a mirror's [`Mirror::selection`].
const SELECTED_PREFIX: &str = "_selected.";
/// The prefix of the configs that list a mirror's [`Mirror::departed`] topics.
const DEPARTED_PREFIX: &str = "_departed.";

/// The definition of a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// The name that the user chose.
    pub name: String,
    /// Distinguishes the mirror from earlier ones with the same name.
    pub id: Uuid,
    /// Increases with each change of the state or the settings.
    pub version: i64,
    /// The lifecycle state. With a `selection`, it is that of the selected topics. See [`Mirror::state_of`].
    pub state: MirrorState,
    /// The topics of a promotion or failover that is waiting to start. Empty if `state` applies to all topics.
    pub selection: BTreeSet<String>,
    /// The state of the topics outside `selection`, to which the mirror returns: `Mirroring` or `Paused`.
    pub unselected_state: MirrorState,
    /// The topics that have left the mirror while it continued, each with the kind of its cutover. They are `Stopping`
    /// until they are writable, and the mirror never takes them back.
    pub departed: BTreeMap<String, CutoverKind>,
    /// The last cutover that was requested.
    pub cutover: CutoverKind,
    /// The ID of the source cluster. The mirror never fetches from another one.
    pub source_cluster_id: String,
    /// The user's settings.
    pub settings: BTreeMap<String, String>,
}

impl Mirror {
    /// Returns a mirror that copies all its topics.
    #[must_use]
    pub fn new(
        name: String,
        id: Uuid,
        source_cluster_id: String,
        settings: BTreeMap<String, String>,
    ) -> Mirror {
        Mirror {
            name,
            id,
            version: 0,
            state: MirrorState::Mirroring,
            selection: BTreeSet::new(),
            unselected_state: MirrorState::Mirroring,
            departed: BTreeMap::new(),
            cutover: CutoverKind::Promotion,
            source_cluster_id,
            settings,
        }
    }

    /// Returns the state of a topic that the mirror keeps read-only.
    #[must_use]
    pub fn state_of(&self, topic: &str) -> MirrorState {
        if self.departed.contains_key(topic) {
            MirrorState::Stopping
        } else if self.selection.is_empty() || self.selection.contains(topic) {
            self.state
        } else {
            self.unselected_state
        }
    }

    /// Returns whether a promotion or failover applies to a topic that the mirror keeps read-only.
    #[must_use]
    pub fn is_cutting_over(&self, topic: &str) -> bool {
        matches!(
            self.state_of(topic),
            MirrorState::Promoting | MirrorState::FailingOver | MirrorState::Stopping
        )
    }

    /// Returns the kind of a topic's cutover, if it has one, and otherwise that of the last request.
    #[must_use]
    pub fn cutover_of(&self, topic: &str) -> CutoverKind {
        self.departed.get(topic).copied().unwrap_or(self.cutover)
    }

    /// Returns whether the leaders of some topics fetch from the source.
    #[must_use]
    pub fn has_fetching_topics(&self) -> bool {
        let has_unselected_topics = !self.selection.is_empty();

        self.state.is_fetching() || (has_unselected_topics && self.unselected_state.is_fetching())
    }

    /// Returns the configs that store the mirror. The names of those that are not settings start with `_`.
    #[must_use]
    pub fn to_configs(&self) -> BTreeMap<String, String> {
        let mut configs = self.settings.clone();
        let mut set = |name: &str, value: &str| configs.insert(name.to_owned(), value.to_owned());

        set("_id", &self.id.to_string());
        set("_version", &self.version.to_string());
        set("_cutover", self.cutover.name());
        set("_source.cluster.id", &self.source_cluster_id);

        if self.selection.is_empty() {
            set("_state", self.state.name());
        } else {
            // A broker that does not know selections must not apply the cutover to all topics.
            set("_state", self.unselected_state.name());
            set("_selection.state", self.state.name());
        }

        for topic in &self.selection {
            set(&format!("{SELECTED_PREFIX}{topic}"), "true");
        }
        for (topic, kind) in &self.departed {
            set(&format!("{DEPARTED_PREFIX}{topic}"), kind.name());
        }

        configs
    }

    /// Reads the result of [`Mirror::to_configs`]. Returns `None` if the format is newer, or if a field is missing or
    /// invalid.
    fn from_configs(name: &str, configs: &BTreeMap<&str, &str>) -> Option<Mirror> {
        if let Some(&format) = configs.get(FORMAT_CONFIG)
            && format != FORMAT_VERSION
        {
            return None;
        }

        let id = configs.get("_id")?.parse().ok()?;
        let source_cluster_id = (*configs.get("_source.cluster.id")?).to_owned();
        let mut mirror = Mirror::new(name.to_owned(), id, source_cluster_id, BTreeMap::new());

        mirror.version = configs.get("_version")?.parse().ok()?;
        mirror.cutover = CutoverKind::from_name(configs.get("_cutover")?)?;
        mirror.state = MirrorState::from_name(configs.get("_state")?)?;

        // With a selection, `_state` holds the state of the topics outside it.
        if let Some(selected_state) = configs.get("_selection.state") {
            mirror.unselected_state = mirror.state;
            mirror.state = MirrorState::from_name(selected_state)?;
        }

        for (&key, &value) in configs {
            if let Some(topic) = key.strip_prefix(SELECTED_PREFIX) {
                mirror.selection.insert(topic.to_owned());
            } else if let Some(topic) = key.strip_prefix(DEPARTED_PREFIX) {
                let kind = CutoverKind::from_name(value)?;
                mirror.departed.insert(topic.to_owned(), kind);
            } else if !key.starts_with('_') {
                mirror.settings.insert(key.to_owned(), value.to_owned());
            }
        }

        Some(mirror)
    }
}

/// The origin of a topic that is or was mirrored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorLink {
    /// The mirror that keeps the topic read-only, or `None` after a cutover.
    pub mirror: Option<String>,
    /// The ID of the source topic, or zero if the source has no topic IDs.
    pub source_topic_id: Uuid,
    /// Whether the topic existed before, and is read-only only so that the mirror can check that it is empty.
    pub is_reserved: bool,
    /// Whether a failback took the topic over with its records.
    pub is_failback: bool,
    /// Whether the source denies DescribeConfigs, so that the operator sets the topic's configs on this cluster.
    pub has_unknown_configs: bool,
    /// Whether the source protects the topic with ACLs that a broker without an authorizer cannot enforce.
    pub needs_authorizer: bool,
}

impl MirrorLink {
    /// The read-only topic config under which DescribeConfigs reports [`MirrorLink::mirror`].
    pub const MIRROR_CONFIG: &str = protocol::mirror::MIRROR_NAME_CONFIG;
    /// The read-only topic config under which DescribeConfigs reports [`MirrorLink::source_topic_id`].
    pub const SOURCE_CONFIG: &str = "thalweg.mirror.source.topic.id";
    const RESERVED_CONFIG: &str = "thalweg.mirror.reserved";
    const FAILBACK_CONFIG: &str = "thalweg.mirror.failback";
    const UNKNOWN_CONFIGS_CONFIG: &str = "thalweg.mirror.unknown.configs";
    const NEEDS_AUTHORIZER_CONFIG: &str = "thalweg.mirror.needs.authorizer";

    /// Returns whether a source topic with this ID is certainly not the one that the link refers to.
    #[must_use]
    pub fn is_other_topic(&self, source_topic_id: Uuid) -> bool {
        let are_both_known = source_topic_id != Uuid::ZERO && self.source_topic_id != Uuid::ZERO;
        are_both_known && source_topic_id != self.source_topic_id
    }

    /// Returns the link of the topic after it has become writable.
    #[must_use]
    pub fn released(&self) -> MirrorLink {
        MirrorLink {
            mirror: None,
            source_topic_id: self.source_topic_id,
            is_reserved: false,
            is_failback: false,
            has_unknown_configs: false,
            needs_authorizer: false,
        }
    }

    /// Returns the configs that store the link.
    #[must_use]
    pub fn to_configs(&self) -> BTreeMap<String, String> {
        let mut configs = BTreeMap::new();
        let mut set = |name: &str, value: &str| configs.insert(name.to_owned(), value.to_owned());

        set(Self::SOURCE_CONFIG, &self.source_topic_id.to_string());
        if let Some(mirror) = &self.mirror {
            set(Self::MIRROR_CONFIG, mirror);
        }

        if self.is_failback {
            set(Self::FAILBACK_CONFIG, "true");
        }
        if self.is_reserved {
            set(Self::RESERVED_CONFIG, "true");
        }
        if self.has_unknown_configs {
            set(Self::UNKNOWN_CONFIGS_CONFIG, "true");
        }
        if self.needs_authorizer {
            set(Self::NEEDS_AUTHORIZER_CONFIG, "true");
        }

        configs
    }
}

impl MetadataImage {
    /// Returns the mirror with this name, or `None` if there is none or this release cannot read it.
    #[must_use]
    pub fn mirror(&self, name: &str) -> Option<Mirror> {
        let configs = self.configs(MIRROR_RESOURCE_TYPE, name).collect();

        Mirror::from_configs(name, &configs)
    }

    /// Returns whether a mirror with this name exists, even if this release cannot read it.
    #[must_use]
    pub fn has_mirror(&self, name: &str) -> bool {
        self.configs(MIRROR_RESOURCE_TYPE, name).next().is_some()
    }

    /// Fails if a later release has stored the mirror with this name in a form that this one cannot read. Such a mirror
    /// must not be taken for a deleted one.
    ///
    /// # Errors
    ///
    /// Returns UNSUPPORTED_VERSION.
    pub fn check_mirror_is_readable(&self, name: &str) -> Result<(), ApiError> {
        if self.has_mirror(name) && self.mirror(name).is_none() {
            let reason = format!(
                "mirror {name} was stored by a later release of Thalweg; upgrade this node"
            );
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, reason));
        }
        Ok(())
    }

    /// Returns all mirrors that this release can read, sorted by name.
    pub fn mirrors(&self) -> impl Iterator<Item = Mirror> {
        self.config_resources(MIRROR_RESOURCE_TYPE)
            .filter_map(|name| self.mirror(name))
    }

    /// Returns the link of a topic. If the topic has its source's ID, the link outlives it, so that the ID is never
    /// used again.
    #[must_use]
    pub fn mirror_link(&self, topic_id: Uuid) -> Option<MirrorLink> {
        let configs = self
            .configs
            .get(&(MIRROR_LINK_RESOURCE_TYPE, topic_id.to_string()))?;
        Some(MirrorLink {
            mirror: configs.get(MirrorLink::MIRROR_CONFIG).cloned(),
            source_topic_id: configs.get(MirrorLink::SOURCE_CONFIG)?.parse().ok()?,
            is_reserved: configs.contains_key(MirrorLink::RESERVED_CONFIG),
            is_failback: configs.contains_key(MirrorLink::FAILBACK_CONFIG),
            has_unknown_configs: configs.contains_key(MirrorLink::UNKNOWN_CONFIGS_CONFIG),
            needs_authorizer: configs.contains_key(MirrorLink::NEEDS_AUTHORIZER_CONFIG),
        })
    }

    /// Returns the link of a topic that a mirror keeps read-only.
    #[must_use]
    pub fn active_mirror_link(&self, topic: &str) -> Option<MirrorLink> {
        let link = self.mirror_link(self.topics().by_name(topic)?.id())?;

        link.mirror.is_some().then_some(link)
    }

    /// Returns the name of the mirror that keeps a topic read-only.
    #[must_use]
    pub fn mirror_of_topic(&self, topic: &str) -> Option<String> {
        self.mirror_link(self.topics().by_name(topic)?.id())?.mirror
    }

    /// Returns whether a topic is still linked to a mirror that has been deleted. That is the case only between the
    /// records of the batch that deletes both.
    pub(crate) fn has_deleted_mirror(&self, topic_id: Uuid) -> bool {
        let name = self.mirror_link(topic_id).and_then(|link| link.mirror);

        name.is_some_and(|name| !self.has_mirror(&name))
    }

    /// Returns the topics that a mirror keeps read-only.
    pub fn mirrored_topics<'a>(
        &'a self,
        mirror: &'a str,
    ) -> impl Iterator<Item = (&'a TopicImage, MirrorLink)> {
        let topics = self
            .config_resources(MIRROR_LINK_RESOURCE_TYPE)
            .filter_map(|id| self.topics().by_id(id.parse().ok()?));
        let linked = topics.filter_map(|topic| Some((topic, self.mirror_link(topic.id())?)));
        linked.filter(move |(_, link)| link.mirror.as_deref() == Some(mirror))
    }
}

#[cfg(test)]
mod tests {
    use super::{MIRROR_RESOURCE_TYPE, MetadataImage, Mirror};
    use std::collections::BTreeMap;
    use types::Uuid;

    fn image_with_mirror(key: &str, value: &str) -> MetadataImage {
        let mirror = Mirror::new(
            "m".to_owned(),
            Uuid(7),
            "source".to_owned(),
            BTreeMap::new(),
        );
        let mut configs = mirror.to_configs();
        configs.insert(key.to_owned(), value.to_owned());

        let mut image = MetadataImage::default();
        for (name, value) in configs {
            let record = protocol::messages::config_record::ConfigRecord {
                resource_type: MIRROR_RESOURCE_TYPE,
                resource_name: "m".into(),
                name: name.into(),
                value: Some(value.into()),
                ..Default::default()
            };
            image.apply(&record.into(), &mut crate::MetadataChanges::default());
        }
        image
    }

    #[test]
    fn mirror_of_a_later_release_is_unreadable_but_not_deleted() {
        for (key, value) in [("_format", "2"), ("_state", "a-new-state")] {
            let image = image_with_mirror(key, value);

            assert_eq!(image.mirror("m"), None);
            assert!(image.has_mirror("m"));
            assert!(image.check_mirror_is_readable("m").is_err());
            assert!(image.check_mirror_is_readable("missing").is_ok());
        }

        let current = image_with_mirror("_format", "1");
        assert!(current.check_mirror_is_readable("m").is_ok());
    }
}
