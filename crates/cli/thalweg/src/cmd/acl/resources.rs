//! The resources that an ACL command names.

use authorizer::{Acl, AclFilter, PatternFilter, PatternType, ResourceType};
use clap::Args;
use cli_common::output::Failure;

/// Resources. A name that ends with `*` matches by prefix.
#[derive(Args)]
pub(crate) struct ResourceArgs {
    /// Topic name, `orders-*` for a prefix, or `*` for all
    #[arg(long, short, value_name = "NAME")]
    pub(super) topic: Vec<String>,
    /// Group name, prefix or `*`
    #[arg(long, short, value_name = "NAME")]
    pub(super) group: Vec<String>,
    /// Transactional ID, prefix or `*`
    #[arg(long, visible_alias = "txn", value_name = "ID")]
    pub(super) transactional_id: Vec<String>,
    /// The cluster resource
    #[arg(long)]
    pub(super) whole_cluster: bool,
}

/// The resources that an ACL applies to.
#[derive(Clone)]
pub(crate) struct AclResourcePattern {
    pub(crate) resource_type: ResourceType,
    pub(crate) name: Box<str>,
    pub(crate) pattern: PatternType,
}

impl AclResourcePattern {
    /// Parses a resource name. A trailing `*` marks a prefix, but `*` alone is the literal wildcard.
    pub(crate) fn parse(resource_type: ResourceType, text: &str) -> AclResourcePattern {
        let (name, pattern) = match text.strip_suffix('*') {
            Some(prefix) if !prefix.is_empty() => (prefix, PatternType::Prefixed),
            _ => (text, PatternType::Literal),
        };
        AclResourcePattern {
            resource_type,
            name: name.into(),
            pattern,
        }
    }

    /// Returns this pattern, and for a topic prefix also the exact name that is written in the same way. Other tools
    /// can store such a name, which matches no topic, and this is the only way to select it for removal.
    pub(super) fn with_lookalike(&self) -> Vec<AclResourcePattern> {
        let mut patterns = vec![self.clone()];
        if self.resource_type == ResourceType::Topic && self.pattern == PatternType::Prefixed {
            patterns.push(AclResourcePattern {
                resource_type: self.resource_type,
                name: format!("{}*", self.name).into(),
                pattern: PatternType::Literal,
            });
        }
        patterns
    }

    /// Returns whether `acl list` shows `acl` for this resource.
    pub(super) fn selects(&self, acl: &Acl) -> bool {
        // Include every ACL that applies to this name, including matching prefix and wildcard patterns.
        let pattern = if self.pattern == PatternType::Literal {
            PatternFilter::Match
        } else {
            PatternFilter::Any
        };
        let filter = AclFilter {
            resource_type: Some(self.resource_type),
            name: Some(self.name.clone()),
            pattern,
            ..AclFilter::MATCH_ALL
        };
        filter.matches(acl)
    }
}

impl ResourceArgs {
    pub(super) fn resources(&self) -> Vec<AclResourcePattern> {
        let names_by_type = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ];

        let mut resources = Vec::new();
        for (resource_type, names) in names_by_type {
            for name in names {
                resources.push(AclResourcePattern::parse(resource_type, name));
            }
        }
        if self.whole_cluster {
            resources.push(AclResourcePattern::parse(
                ResourceType::Cluster,
                "kafka-cluster",
            ));
        }
        resources
    }
}

/// Formats a resource as `TOPIC:orders`, or `TOPIC:orders-*` for a prefix. An exact name that would look like a prefix
/// is quoted.
pub(super) fn format_resource(
    resource_type: ResourceType,
    pattern: PatternType,
    name: &str,
) -> String {
    match pattern {
        PatternType::Prefixed => format!("{resource_type}:{name}*"),
        PatternType::Literal if name != "*" && name.ends_with('*') => {
            format!("{resource_type}:\"{name}\"")
        }
        PatternType::Literal => format!("{resource_type}:{name}"),
    }
}

pub(super) fn require_resources(
    resources: Vec<AclResourcePattern>,
) -> Result<Vec<AclResourcePattern>, Failure> {
    if resources.is_empty() {
        return Err(Failure::msg(
            "no resource specified: use --topic, --group, --transactional-id or --whole-cluster",
        ));
    }
    Ok(resources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_name_with_a_star_can_be_told_from_a_prefix_and_removed() {
        let patterns = AclResourcePattern::parse(ResourceType::Topic, "hr-*").with_lookalike();

        let shown: Vec<String> = patterns
            .iter()
            .map(|resource| {
                format_resource(resource.resource_type, resource.pattern, &resource.name)
            })
            .collect();
        assert_eq!(shown, ["TOPIC:hr-*", "TOPIC:\"hr-*\""]);
    }
}
