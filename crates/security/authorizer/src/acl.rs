//! An ACL and its parts, with their codes in Kafka's protocol.

use crate::host::Host;
use std::fmt;
use types::{ErrorCode, Refusal};

/// The one name of the cluster as a resource.
const CLUSTER_NAME: &str = "kafka-cluster";

/// The principal of an ACL that holds for everybody.
pub(crate) const EVERYBODY: &str = "User:*";

/// A closed set of words with Kafka's codes and names.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$word_doc:meta])* $word:ident = $code:literal, $text:literal;)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i8)]
        pub enum $name { $($(#[$word_doc])* $word = $code,)+ }

        impl $name {
            /// All of them, in the order of their codes.
            pub const ALL: &'static [$name] = &[$($name::$word,)+];

            /// The code in Kafka's protocol.
            #[must_use]
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// The word of a code.
            #[must_use]
            pub fn from_code(code: i8) -> Option<Self> {
                Self::ALL.iter().copied().find(|word| word.code() == code)
            }

            /// Kafka's name, in capitals.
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
    /// A kind of thing that has ACLs.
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
        /// A user, for whom others may make tokens.
        User = 7, "USER";
    }
}

words! {
    /// Something that is done to a resource.
    Operation {
        /// Every operation. Only ACLs say it; nobody asks for it.
        All = 2, "ALL";
        /// Reading records, committing offsets, being in a group.
        Read = 3, "READ";
        /// Writing records.
        Write = 4, "WRITE";
        /// Making it.
        Create = 5, "CREATE";
        /// Deleting it, or records of it.
        Delete = 6, "DELETE";
        /// Changing it.
        Alter = 7, "ALTER";
        /// Seeing that it exists, and what it is like.
        Describe = 8, "DESCRIBE";
        /// The work that brokers do for each other.
        ClusterAction = 9, "CLUSTER_ACTION";
        /// Seeing its configs.
        DescribeConfigs = 10, "DESCRIBE_CONFIGS";
        /// Changing its configs.
        AlterConfigs = 11, "ALTER_CONFIGS";
        /// Writing with an idempotent producer.
        IdempotentWrite = 12, "IDEMPOTENT_WRITE";
        /// Making delegation tokens for a user.
        CreateTokens = 13, "CREATE_TOKENS";
        /// Seeing delegation tokens of a user.
        DescribeTokens = 14, "DESCRIBE_TOKENS";
        /// Transactions that another coordinator commits (KIP-939).
        TwoPhaseCommit = 15, "TWO_PHASE_COMMIT";
    }
}

words! {
    /// How the name of an ACL's resource is read.
    Pattern {
        /// It is the name, or `*` for every name.
        Literal = 3, "LITERAL";
        /// Names begin with it (KIP-290). `*` has no other meaning here.
        Prefixed = 4, "PREFIXED";
    }
}

words! {
    /// The effect of an ACL.
    Permission {
        /// It forbids.
        Deny = 2, "DENY";
        /// It allows.
        Allow = 3, "ALLOW";
    }
}

impl ResourceType {
    /// The operations that make sense for it, in the order of their codes.
    #[must_use]
    pub const fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe, DescribeConfigs,
            DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };
        match self {
            ResourceType::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            ResourceType::Cluster => {
                &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite]
            }
            ResourceType::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            ResourceType::DelegationToken => &[Describe],
            ResourceType::User => &[CreateTokens, DescribeTokens],
        }
    }

    /// The error of a client that may not do something to a resource of this type.
    #[must_use]
    pub const fn denied(self) -> ErrorCode {
        match self {
            ResourceType::Topic => ErrorCode::TopicAuthorizationFailed,
            ResourceType::Group => ErrorCode::GroupAuthorizationFailed,
            ResourceType::Cluster => ErrorCode::ClusterAuthorizationFailed,
            ResourceType::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
            ResourceType::DelegationToken | ResourceType::User => ErrorCode::DelegationTokenAuthorizationFailed,
        }
    }
}

/// A resource that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    /// Its type.
    pub kind: ResourceType,
    /// Its name.
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    /// The cluster.
    pub const CLUSTER: Resource<'static> = Resource { kind: ResourceType::Cluster, name: CLUSTER_NAME };

    /// A topic.
    #[must_use]
    pub const fn topic(name: &'a str) -> Self {
        Self { kind: ResourceType::Topic, name }
    }

    /// A group.
    #[must_use]
    pub const fn group(name: &'a str) -> Self {
        Self { kind: ResourceType::Group, name }
    }

    /// A transactional id.
    #[must_use]
    pub const fn transactional_id(name: &'a str) -> Self {
        Self { kind: ResourceType::TransactionalId, name }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

/// A user, borrowed: `User:alice` in two parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Principal<'a> {
    /// `User` for all but callers' own kinds.
    pub kind: &'a str,
    /// The user's name.
    pub name: &'a str,
}

impl<'a> Principal<'a> {
    /// Reads `KIND:NAME`; the name may have more colons.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (kind, name) = text.split_once(':')?;
        Some(Self { kind, name })
    }
}

impl fmt::Display for Principal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

/// A rule: this principal, from this host, is allowed or denied this operation on these resources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// The type of the resources.
    pub kind: ResourceType,
    /// Their name, or the start of it.
    pub name: Box<str>,
    /// Which of the two.
    pub pattern: Pattern,
    /// `User:alice`, or `User:*` for everybody.
    pub principal: Box<str>,
    /// An address, a range of addresses, or `*`. It is kept as it was written.
    pub host: Box<str>,
    /// The operation.
    pub operation: Operation,
    /// Whether it is allowed or denied.
    pub permission: Permission,
}

impl Acl {
    /// The ACL of a message or a record; `None` when a code is no word that an ACL has. The codes are those of its
    /// resource's type, its pattern, its operation and its permission.
    #[must_use]
    pub fn from_codes(codes: [i8; 4], name: &str, principal: &str, host: &str) -> Option<Self> {
        let [kind, pattern, operation, permission] = codes;
        Some(Self {
            kind: ResourceType::from_code(kind)?,
            name: name.into(),
            pattern: Pattern::from_code(pattern)?,
            principal: principal.into(),
            host: host.into(),
            operation: Operation::from_code(operation)?,
            permission: Permission::from_code(permission)?,
        })
    }

    /// Checks an ACL that somebody wants to add.
    ///
    /// # Errors
    /// INVALID_REQUEST, in the words of Kafka's controller.
    pub fn check(&self) -> Result<(), Refusal> {
        let invalid = |why: String| Err(Refusal::new(ErrorCode::InvalidRequest, why));
        if self.kind == ResourceType::Cluster && *self.name != *CLUSTER_NAME {
            return invalid(format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}"));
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
        Host::check(&self.host).map_err(|why| Refusal::new(ErrorCode::InvalidRequest, why))
    }

    /// Whether its host is a range of addresses, which Kafka knows from metadata.version 4.4-IV1 on.
    #[must_use]
    pub fn has_host_range(&self) -> bool {
        matches!(Host::parse(&self.host), Host::Range { .. })
    }

    /// Whether its host is neither an address nor a range nor `*`. Kafka takes such an ACL, and it holds for nobody.
    #[must_use]
    pub fn is_for_no_host(&self) -> bool {
        matches!(Host::parse(&self.host), Host::Nowhere)
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Acl { kind, name, pattern, principal, host, operation, permission } = self;
        write!(f, "{permission} {principal} from {host}: {operation} on {kind}:{pattern}:{name}")
    }
}
