//! An ACL and its parts, with their codes in Kafka's protocol.

use crate::host::AclHost;
use std::fmt;
use types::{ApiError, ErrorCode};

/// The resource name of the cluster.
const CLUSTER_NAME: &str = "kafka-cluster";

/// The wildcard principal, which matches all users.
pub(crate) const WILDCARD_PRINCIPAL: &str = "User:*";

/// Defines an enum with Kafka's protocol codes and names.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$word_doc:meta])* $word:ident = $code:literal, $text:literal;)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i8)]
        pub enum $name { $($(#[$word_doc])* $word = $code,)+ }

        impl $name {
            /// All variants, in code order.
            pub const ALL: &'static [$name] = &[$($name::$word,)+];

            /// Returns the code in Kafka's protocol.
            #[must_use]
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// Returns the variant for a protocol code.
            #[must_use]
            pub fn from_code(code: i8) -> Option<Self> {
                Self::ALL.iter().copied().find(|word| word.code() == code)
            }

            /// Returns Kafka's uppercase name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $($name::$word => $text,)+ }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

words! {
    /// The type of resource that an ACL applies to.
    ResourceType {
        /// A topic.
        Topic = 2, "TOPIC";
        /// A group of any protocol.
        Group = 3, "GROUP";
        /// The cluster itself.
        Cluster = 4, "CLUSTER";
        /// A transactional id.
        TransactionalId = 5, "TRANSACTIONAL_ID";
        /// A delegation token, by its id.
        DelegationToken = 6, "DELEGATION_TOKEN";
        /// A user. ACLs on this resource type let other principals create delegation tokens on that user's behalf.
        User = 7, "USER";
    }
}

words! {
    /// An operation on a resource.
    Operation {
        /// All operations. Used only in ACLs, never in an authorization request.
        All = 2, "ALL";
        /// Read records, commit offsets or join a group.
        Read = 3, "READ";
        /// Write records.
        Write = 4, "WRITE";
        /// Create the resource.
        Create = 5, "CREATE";
        /// Delete the resource or its records.
        Delete = 6, "DELETE";
        /// Alter the resource.
        Alter = 7, "ALTER";
        /// Describe the resource, including whether it exists.
        Describe = 8, "DESCRIBE";
        /// Inter-broker operations.
        ClusterAction = 9, "CLUSTER_ACTION";
        /// Describe the resource's configs.
        DescribeConfigs = 10, "DESCRIBE_CONFIGS";
        /// Alter the resource's configs.
        AlterConfigs = 11, "ALTER_CONFIGS";
        /// Write with an idempotent producer.
        IdempotentWrite = 12, "IDEMPOTENT_WRITE";
        /// Create delegation tokens for a user.
        CreateTokens = 13, "CREATE_TOKENS";
        /// Describe a user's delegation tokens.
        DescribeTokens = 14, "DESCRIBE_TOKENS";
        /// Use transactions that an external coordinator commits (KIP-939).
        TwoPhaseCommit = 15, "TWO_PHASE_COMMIT";
    }
}

words! {
    /// How an ACL's resource name is matched.
    PatternType {
        /// Matches the exact name, or every name if it is `*`.
        Literal = 3, "LITERAL";
        /// Matches resource names that start with the ACL's resource name (KIP-290). `*` has no special meaning.
        Prefixed = 4, "PREFIXED";
    }
}

words! {
    /// The effect of an ACL.
    Permission {
        /// Denies access.
        Deny = 2, "DENY";
        /// Allows access.
        Allow = 3, "ALLOW";
    }
}

impl ResourceType {
    /// Returns the operations that apply to this resource type, in code order.
    #[must_use]
    pub const fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe,
            DescribeConfigs, DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };
        match self {
            ResourceType::Topic => &[
                Read,
                Write,
                Create,
                Delete,
                Alter,
                Describe,
                DescribeConfigs,
                AlterConfigs,
            ],
            ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            ResourceType::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            ResourceType::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            ResourceType::DelegationToken => &[Describe],
            ResourceType::User => &[CreateTokens, DescribeTokens],
        }
    }

    /// Returns the error code for a denied operation on this resource type.
    #[must_use]
    pub const fn denied_error_code(self) -> ErrorCode {
        match self {
            ResourceType::Topic => ErrorCode::TopicAuthorizationFailed,
            ResourceType::Group => ErrorCode::GroupAuthorizationFailed,
            ResourceType::Cluster => ErrorCode::ClusterAuthorizationFailed,
            ResourceType::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
            ResourceType::DelegationToken | ResourceType::User => {
                ErrorCode::DelegationTokenAuthorizationFailed
            }
        }
    }
}

/// A resource that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    /// The resource type.
    pub resource_type: ResourceType,
    /// The resource name.
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    /// The cluster.
    pub const CLUSTER: Resource<'static> = Resource {
        resource_type: ResourceType::Cluster,
        name: CLUSTER_NAME,
    };

    /// Returns a topic resource.
    #[must_use]
    pub const fn topic(name: &'a str) -> Self {
        Self {
            resource_type: ResourceType::Topic,
            name,
        }
    }

    /// Returns a group resource.
    #[must_use]
    pub const fn group(name: &'a str) -> Self {
        Self {
            resource_type: ResourceType::Group,
            name,
        }
    }

    /// Returns a transactional ID resource.
    #[must_use]
    pub const fn transactional_id(name: &'a str) -> Self {
        Self {
            resource_type: ResourceType::TransactionalId,
            name,
        }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.resource_type, self.name)
    }
}

/// A borrowed principal, such as `User:alice`, split into type and name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Principal<'a> {
    /// The principal type, which is `User` unless the cluster uses custom types.
    pub principal_type: &'a str,
    /// The user's name.
    pub name: &'a str,
}

impl<'a> Principal<'a> {
    /// Parses `KIND:NAME`. The name may contain further colons.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (principal_type, name) = text.split_once(':')?;
        Some(Self {
            principal_type,
            name,
        })
    }
}

impl fmt::Display for Principal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.principal_type, self.name)
    }
}

/// An ACL binding. It allows or denies one operation on matching resources, for a principal that connects from a given
/// host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// The type of the resources.
    pub resource_type: ResourceType,
    /// The resource name or prefix.
    pub name: Box<str>,
    /// Whether `name` is a literal or a prefix.
    pub pattern: PatternType,
    /// The principal, such as `User:alice`, or `User:*` for all users.
    pub principal: Box<str>,
    /// An IP address, a CIDR range, or `*`. Stored exactly as written.
    pub host: Box<str>,
    /// The operation.
    pub operation: Operation,
    /// Whether the ACL allows or denies the operation.
    pub permission: Permission,
}

impl Acl {
    /// Creates an ACL from the fields of a message or record. `codes` are the resource type, pattern type, operation
    /// and permission. Returns `None` if a code is not valid in an ACL.
    #[must_use]
    pub fn from_codes(codes: [i8; 4], name: &str, principal: &str, host: &str) -> Option<Self> {
        let [kind, pattern, operation, permission] = codes;
        Some(Self {
            resource_type: ResourceType::from_code(kind)?,
            name: name.into(),
            pattern: PatternType::from_code(pattern)?,
            principal: principal.into(),
            host: host.into(),
            operation: Operation::from_code(operation)?,
            permission: Permission::from_code(permission)?,
        })
    }

    /// Validates a new ACL.
    ///
    /// # Errors
    /// Returns INVALID_REQUEST with the same message as Kafka's controller.
    pub fn validate(&self) -> Result<(), ApiError> {
        let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));

        if self.resource_type == ResourceType::Cluster && *self.name != *CLUSTER_NAME {
            return invalid(format!(
                "The only valid name for the CLUSTER resource is {CLUSTER_NAME}"
            ));
        }
        if self.name.is_empty() {
            return invalid("Invalid empty resource name".to_owned());
        }

        if Principal::parse(&self.principal).is_none() {
            return invalid(format!(
                "Could not parse principal from `{}` (no colon is present separating the principal type from the \
                 principal name)",
                self.principal
            ));
        }

        AclHost::validate(&self.host)
            .map_err(|reason| ApiError::new(ErrorCode::InvalidRequest, reason))
    }

    /// Returns whether the host is a CIDR range, which Kafka supports from metadata.version 4.4-IV1.
    #[must_use]
    pub fn has_host_range(&self) -> bool {
        matches!(AclHost::parse(&self.host), AclHost::Range { .. })
    }

    /// Returns whether the host can never match a client, because it is neither an IP address, a CIDR range nor `*`.
    /// Kafka accepts such an ACL anyway.
    #[must_use]
    pub fn has_unmatchable_host(&self) -> bool {
        matches!(AclHost::parse(&self.host), AclHost::Unmatchable)
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Acl {
            resource_type,
            name,
            pattern,
            principal,
            host,
            operation,
            permission,
        } = self;
        write!(
            f,
            "{permission} {principal} from {host}: {operation} on {resource_type}:{pattern}:{name}"
        )
    }
}
