//! The setting of a mirror that freezes ACLs for a cutover.

use crate::list_items;
use std::collections::BTreeSet;
use std::fmt;
use types::ConfigError;

/// The topics whose ACLs no longer follow the source. It displays as the value of [`AclFence::SETTING`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AclFence {
    /// All topics of the mirror.
    All,
    /// The topics with these names, which may be none.
    Topics(BTreeSet<String>),
}

impl AclFence {
    /// The name of the mirror's setting.
    pub const SETTING: &str = "acls.fenced.topics";
    /// The fence that covers no topic.
    pub const NONE: AclFence = AclFence::Topics(BTreeSet::new());

    /// Parses `*`, or a comma-separated list of topic names.
    ///
    /// # Errors
    ///
    /// Fails if an item is not a topic name. A pattern would freeze nothing without anyone noticing.
    pub fn parse(text: &str) -> Result<AclFence, ConfigError> {
        if text.trim() == "*" {
            return Ok(AclFence::All);
        }

        let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let mut topics = BTreeSet::new();
        for name in list_items(text) {
            if !name.chars().all(is_legal) {
                let reason = format!(
                    "{} must be * or a list of topic names, but contains {}",
                    Self::SETTING,
                    name.escape_debug()
                );
                return Err(reason.into());
            }
            topics.insert(name.to_owned());
        }
        Ok(AclFence::Topics(topics))
    }

    /// Returns the fence around the topics that both fences cover.
    #[must_use]
    pub fn intersection(&self, other: &AclFence) -> AclFence {
        match (self, other) {
            (AclFence::All, narrower) | (narrower, AclFence::All) => narrower.clone(),
            (AclFence::Topics(these), AclFence::Topics(those)) => AclFence::Topics(these & those),
        }
    }

    /// Returns whether the ACLs of a mirrored topic are frozen.
    #[must_use]
    pub fn covers(&self, topic: &str) -> bool {
        match self {
            AclFence::All => true,
            AclFence::Topics(topics) => topics.contains(topic),
        }
    }
}

impl fmt::Display for AclFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AclFence::All => f.write_str("*"),
            AclFence::Topics(topics) => {
                let names = Vec::from_iter(topics.iter().map(String::as_str));
                f.write_str(&names.join(","))
            }
        }
    }
}
