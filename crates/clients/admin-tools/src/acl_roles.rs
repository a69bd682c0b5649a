//! Roles: shorthands for the ACL operations that a kind of client needs. The cluster stores only plain ACLs.

use client::acl::{Operation, ResourceType};

/// A named set of ACL operations for each resource type, with a description of its purpose.
#[derive(Debug)]
pub struct AclRole {
    /// The name, such as `consume`.
    pub name: &'static str,
    /// The operations that the role allows, as a lowercase phrase.
    pub description: &'static str,
    /// The operations for each resource type.
    pub permissions: &'static [(ResourceType, &'static [Operation])],
}

/// All roles.
pub const ACL_ROLES: &[AclRole] = &[
    AclRole {
        name: "consume",
        description: "read topics as a member of a group",
        permissions: &[
            (ResourceType::Topic, &[Operation::Read]),
            (ResourceType::Group, &[Operation::Read]),
        ],
    },
    AclRole {
        name: "produce",
        description: "write to topics, including in transactions",
        permissions: &[
            (ResourceType::Topic, &[Operation::Write]),
            (ResourceType::TransactionalId, &[Operation::Write]),
        ],
    },
    AclRole {
        name: "observe",
        description: "view resources and their configs, without reading records",
        permissions: &[
            (
                ResourceType::Topic,
                &[Operation::Describe, Operation::DescribeConfigs],
            ),
            (
                ResourceType::Group,
                &[Operation::Describe, Operation::DescribeConfigs],
            ),
            (
                ResourceType::Cluster,
                &[Operation::Describe, Operation::DescribeConfigs],
            ),
            (ResourceType::TransactionalId, &[Operation::Describe]),
        ],
    },
    AclRole {
        name: "operate",
        description: "change configs, partitions and replicas, without reading records",
        permissions: &[
            (
                ResourceType::Topic,
                &[
                    Operation::Create,
                    Operation::Delete,
                    Operation::Alter,
                    Operation::Describe,
                    Operation::DescribeConfigs,
                    Operation::AlterConfigs,
                ],
            ),
            (
                ResourceType::Group,
                &[
                    Operation::Delete,
                    Operation::Describe,
                    Operation::AlterConfigs,
                ],
            ),
            (
                ResourceType::Cluster,
                &[
                    Operation::Create,
                    Operation::Alter,
                    Operation::Describe,
                    Operation::AlterConfigs,
                ],
            ),
        ],
    },
    AclRole {
        name: "own",
        description: "everything",
        permissions: &[
            (ResourceType::Topic, &[Operation::All]),
            (ResourceType::Group, &[Operation::All]),
            (ResourceType::Cluster, &[Operation::All]),
            (ResourceType::TransactionalId, &[Operation::All]),
        ],
    },
];
