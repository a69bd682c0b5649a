//! ACL filters for DescribeAcls and DeleteAcls.

use crate::acl::{Acl, Operation, PatternType, Permission, ResourceType};

/// How a filter matches the resource names of ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternFilter {
    /// ACLs of any pattern type with exactly this name.
    Any,
    /// Selects the ACLs that apply to a resource with the filter's name, including wildcard and prefixed ACLs.
    Match,
    /// ACLs of this pattern type with exactly this name.
    Exact(PatternType),
}

impl PatternFilter {
    /// Returns the filter for a protocol code.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        match code {
            1 => Some(PatternFilter::Any),
            2 => Some(PatternFilter::Match),
            code => PatternType::from_code(code).map(PatternFilter::Exact),
        }
    }

    /// Returns the protocol code.
    #[must_use]
    pub const fn code(self) -> i8 {
        match self {
            PatternFilter::Any => 1,
            PatternFilter::Match => 2,
            PatternFilter::Exact(pattern) => pattern.code(),
        }
    }
}

/// An ACL filter. A `None` field matches any value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclFilter {
    /// The type of the resources.
    pub resource_type: Option<ResourceType>,
    /// The resource name.
    pub name: Option<Box<str>>,
    /// How the name is compared.
    pub pattern: PatternFilter,
    /// The principal, as text.
    pub principal: Option<Box<str>>,
    /// The host, compared as text: an address does not match the ranges that contain it.
    pub host: Option<Box<str>>,
    /// The operation.
    pub operation: Option<Operation>,
    /// The permission to match: ALLOW or DENY.
    pub permission: Option<Permission>,
}

impl AclFilter {
    /// Selects every ACL.
    pub const MATCH_ALL: AclFilter = AclFilter {
        resource_type: None,
        name: None,
        pattern: PatternFilter::Any,
        principal: None,
        host: None,
        operation: None,
        permission: None,
    };

    /// Creates a filter from the fields of a message. `codes` are the resource type, pattern type, operation and
    /// permission; the strings are the resource name, principal and host. Returns `None` if a code is unknown.
    #[must_use]
    pub fn from_codes(
        codes: [i8; 4],
        [name, principal, host]: [Option<Box<str>>; 3],
    ) -> Option<Self> {
        let [kind, pattern, operation, permission] = codes;
        Some(Self {
            resource_type: decode_filter_code(kind, ResourceType::from_code)?,
            name,
            pattern: PatternFilter::from_code(pattern)?,
            principal,
            host,
            operation: decode_filter_code(operation, Operation::from_code)?,
            permission: decode_filter_code(permission, Permission::from_code)?,
        })
    }

    /// Returns whether the filter matches this ACL.
    #[must_use]
    pub fn matches(&self, acl: &Acl) -> bool {
        matches_if_set(self.resource_type.as_ref(), &acl.resource_type)
            && self.has_name(acl)
            && matches_if_set(self.principal.as_ref(), &acl.principal)
            && matches_if_set(self.host.as_ref(), &acl.host)
            && matches_if_set(self.operation.as_ref(), &acl.operation)
            && matches_if_set(self.permission.as_ref(), &acl.permission)
    }

    /// Returns the resource names that a matching ACL can have, or `None` if it can have any.
    #[must_use]
    pub fn possible_names(&self) -> Option<Vec<&str>> {
        /// Looking up each prefix of a longer name costs more than a scan.
        const MATCHED_NAME_BYTES_MAX: usize = 256;
        let name = self.name.as_deref()?;

        match self.pattern {
            PatternFilter::Any | PatternFilter::Exact(_) => Some(vec![name]),
            PatternFilter::Match if name.len() > MATCHED_NAME_BYTES_MAX => None,
            PatternFilter::Match => {
                let prefixes = name.char_indices().map(|(end, _)| &name[..end]);
                Some(prefixes.chain([name, "*"]).collect())
            }
        }
    }

    fn has_name(&self, acl: &Acl) -> bool {
        if let PatternFilter::Exact(pattern) = self.pattern
            && pattern != acl.pattern
        {
            return false;
        }

        let Some(name) = &self.name else { return true };
        match (self.pattern, acl.pattern) {
            (PatternFilter::Match, PatternType::Literal) => *name == acl.name || *acl.name == *"*",
            (PatternFilter::Match, PatternType::Prefixed) => name.starts_with(&*acl.name),
            (PatternFilter::Any | PatternFilter::Exact(_), _) => *name == acl.name,
        }
    }
}

/// Decodes the code of a filter field. Returns `Some(None)` for ANY, and `None` for an unknown code.
fn decode_filter_code<T>(code: i8, from_code: fn(i8) -> Option<T>) -> Option<Option<T>> {
    const ANY_CODE: i8 = 1;

    if code == ANY_CODE {
        Some(None)
    } else {
        from_code(code).map(Some)
    }
}

fn matches_if_set<T: PartialEq>(expected: Option<&T>, value: &T) -> bool {
    expected.is_none_or(|expected| expected == value)
}
