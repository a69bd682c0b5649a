//! Records which user configured the dead-letter topic of a share group (KIP-1191).
//!
//! Brokers write to the dead-letter topic long after the request that configured it. They authorize each write against
//! the ACLs of the recorded user. Without that check, a user could make a broker copy the records of any topic into any
//! dead-letter topic.

use crate::resource_types::GROUP_RESOURCE_TYPE;
use crate::{Controller, ControllerRequestContext};
use config::{DLQ_AUTHOR_CONFIG, group_keys};
use metadata::MetadataImage;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The group config that names the dead-letter topic.
pub const DLQ_TOPIC_CONFIG: &str = group_keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME.name();
/// The prefix of the group configs for dead letters.
pub(crate) const DLQ_CONFIG_PREFIX: &str = "errors.deadletterqueue.";

/// The user who last changed the dead-letter configs of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterAuthor {
    /// The principal, such as `User:alice`.
    pub principal: String,
    /// The address that the user connected from.
    pub host: IpAddr,
}

impl DeadLetterAuthor {
    /// Returns the user who last changed the group's dead-letter configs. Returns `None` if they were changed in a
    /// cluster without an authorizer, or by Apache Kafka.
    #[must_use]
    pub fn for_group(image: &MetadataImage, group: &str) -> Option<DeadLetterAuthor> {
        let stored = image.config(GROUP_RESOURCE_TYPE, group, DLQ_AUTHOR_CONFIG)?;
        let (principal, host) = stored.rsplit_once('@')?;
        Some(DeadLetterAuthor {
            principal: principal.to_owned(),
            host: host.parse().ok()?,
        })
    }

    pub(crate) fn from_request(ctx: &ControllerRequestContext<'_>) -> Option<DeadLetterAuthor> {
        Some(DeadLetterAuthor {
            principal: ctx.principal.to_owned(),
            host: ctx.host?,
        })
    }
}

impl Controller {
    /// Updates the group config that records which user last changed the group's dead-letter configs, or removes it.
    /// Called after a request has changed those configs.
    pub(crate) fn set_dead_letter_author(
        &self,
        configs: &mut BTreeMap<String, String>,
        author: Option<&DeadLetterAuthor>,
    ) {
        let authorizer = self.settings.node_configs.get("authorizer.class.name");
        let has_authorizer = authorizer.is_some_and(|class| !class.is_empty());

        if let Some(author) = author
            && has_authorizer
            && configs.contains_key(DLQ_TOPIC_CONFIG)
        {
            let stored = format!("{}@{}", author.principal, author.host);
            configs.insert(DLQ_AUTHOR_CONFIG.to_owned(), stored);
        } else {
            configs.remove(DLQ_AUTHOR_CONFIG);
        }
    }
}
