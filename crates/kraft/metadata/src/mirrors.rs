//! Mirrors, and the links from local topics to their source topics.
//!
//! Both are stored as configs of resource types that Kafka does not use. Unlike a new record type, this leaves the
//! metadata log readable for Kafka.

use crate::image::MetadataImage;
use crate::topics::TopicImage;
use protocol::mirror::{CutoverKind, MirrorState};
use std::collections::BTreeMap;
use types::Uuid;

/// The config resource type of a mirror. The resource name is the mirror's name.
pub const MIRROR_RESOURCE_TYPE: i8 = 100;
/// The config resource type of a [`MirrorLink`]. The resource name is the ID of the local topic.
pub const MIRROR_LINK_RESOURCE_TYPE: i8 = 101;

/// The definition of a mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// The name that the user chose.
    pub name: String,
    /// Distinguishes the mirror from earlier ones with the same name.
    pub id: Uuid,
    /// Increases with each change of the state or the settings.
    pub version: i64,
    /// The lifecycle state.
    pub state: MirrorState,
    /// The last cutover that was requested.
    pub cutover: CutoverKind,
    /// The ID of the source cluster. The mirror never fetches from another one.
    pub source_cluster_id: String,
    /// The user's settings.
    pub settings: BTreeMap<String, String>,
}

impl Mirror {
    /// Returns the configs that store the mirror. The names of those that are not settings start with `_`.
    #[must_use]
    pub fn to_configs(&self) -> BTreeMap<String, String> {
        let fields = [
            ("_id", self.id.to_string()),
            ("_version", self.version.to_string()),
            ("_state", self.state.name().to_owned()),
            ("_cutover", self.cutover.name().to_owned()),
            ("_source.cluster.id", self.source_cluster_id.clone()),
        ];
        fields
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .chain(self.settings.clone())
            .collect()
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
}

impl MirrorLink {
    /// The read-only topic config under which DescribeConfigs reports [`MirrorLink::mirror`].
    pub const MIRROR_CONFIG: &str = protocol::mirror::MIRROR_NAME_CONFIG;
    /// The read-only topic config under which DescribeConfigs reports [`MirrorLink::source_topic_id`].
    pub const SOURCE_CONFIG: &str = "thalweg.mirror.source.topic.id";
    const RESERVED_CONFIG: &str = "thalweg.mirror.reserved";
    const FAILBACK_CONFIG: &str = "thalweg.mirror.failback";

    /// Returns whether a source topic with this ID is certainly not the one that the link refers to.
    #[must_use]
    pub fn is_other_topic(&self, source_topic_id: Uuid) -> bool {
        source_topic_id != self.source_topic_id
            && ![source_topic_id, self.source_topic_id].contains(&Uuid::ZERO)
    }

    /// Returns the link of the topic after it has become writable.
    #[must_use]
    pub fn released(&self) -> MirrorLink {
        MirrorLink {
            mirror: None,
            source_topic_id: self.source_topic_id,
            is_reserved: false,
            is_failback: false,
        }
    }

    /// Returns the configs that store the link.
    #[must_use]
    pub fn to_configs(&self) -> BTreeMap<String, String> {
        let fields = [
            (Self::MIRROR_CONFIG, self.mirror.clone()),
            (Self::SOURCE_CONFIG, Some(self.source_topic_id.to_string())),
            (
                Self::FAILBACK_CONFIG,
                self.is_failback.then(|| "true".to_owned()),
            ),
            (
                Self::RESERVED_CONFIG,
                self.is_reserved.then(|| "true".to_owned()),
            ),
        ];
        fields
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect()
    }
}

impl MetadataImage {
    /// Returns the mirror with this name.
    #[must_use]
    pub fn mirror(&self, name: &str) -> Option<Mirror> {
        let (fields, settings): (BTreeMap<_, _>, BTreeMap<_, _>) = self
            .configs(MIRROR_RESOURCE_TYPE, name)
            .partition(|(key, _)| key.starts_with('_'));
        Some(Mirror {
            name: name.to_owned(),
            id: fields.get("_id")?.parse().ok()?,
            version: fields.get("_version")?.parse().ok()?,
            state: MirrorState::from_name(fields.get("_state")?)?,
            cutover: CutoverKind::from_name(fields.get("_cutover")?)?,
            source_cluster_id: (*fields.get("_source.cluster.id")?).to_owned(),
            settings: settings
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        })
    }

    /// Returns all mirrors, sorted by name.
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
        })
    }

    /// Returns the name of the mirror that keeps a topic read-only.
    #[must_use]
    pub fn mirror_of_topic(&self, topic: &str) -> Option<String> {
        self.mirror_link(self.topics().by_name(topic)?.id())?.mirror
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
