//! ACL filters for DescribeAcls and DeleteAcls.

use crate::acl::{Acl, Operation, Pattern, Permission, ResourceType};

/// How a filter matches the resource names of ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternFilter {
    /// ACLs of any pattern type with exactly this name.
    Any,
    /// ACLs that apply to a resource with this name.
    Match,
    /// ACLs of this pattern type with exactly this name.
    Only(Pattern),
}

impl PatternFilter {
    /// Returns the filter for a protocol code.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        match code {
            1 => Some(PatternFilter::Any),
            2 => Some(PatternFilter::Match),
            code => Pattern::from_code(code).map(PatternFilter::Only),
        }
    }

    /// Returns the protocol code.
    #[must_use]
    pub const fn code(self) -> i8 {
        match self {
            PatternFilter::Any => 1,
            PatternFilter::Match => 2,
            PatternFilter::Only(pattern) => pattern.code(),
        }
    }
}

/// An ACL filter. A `None` field matches any value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// The type of the resources.
    pub kind: Option<ResourceType>,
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
    /// Whether it is allowed or denied.
    pub permission: Option<Permission>,
}

impl Filter {
    /// Selects every ACL.
    pub const EVERYTHING: Filter = Filter {
        kind: None,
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
    pub fn from_codes(codes: [i8; 4], [name, principal, host]: [Option<Box<str>>; 3]) -> Option<Self> {
        const ANY: i8 = 1;
        fn any_or<T>(code: i8, word: fn(i8) -> Option<T>) -> Option<Option<T>> {
            if code == ANY { Some(None) } else { word(code).map(Some) }
        }
        let [kind, pattern, operation, permission] = codes;
        Some(Self {
            kind: any_or(kind, ResourceType::from_code)?,
            name,
            pattern: PatternFilter::from_code(pattern)?,
            principal,
            host,
            operation: any_or(operation, Operation::from_code)?,
            permission: any_or(permission, Permission::from_code)?,
        })
    }

    /// Returns whether the filter matches this ACL.
    #[must_use]
    pub fn has(&self, acl: &Acl) -> bool {
        fn is<T: PartialEq>(wanted: Option<&T>, value: &T) -> bool {
            wanted.is_none_or(|wanted| wanted == value)
        }
        is(self.kind.as_ref(), &acl.kind)
            && self.has_name(acl)
            && is(self.principal.as_ref(), &acl.principal)
            && is(self.host.as_ref(), &acl.host)
            && is(self.operation.as_ref(), &acl.operation)
            && is(self.permission.as_ref(), &acl.permission)
    }

    fn has_name(&self, acl: &Acl) -> bool {
        if let PatternFilter::Only(pattern) = self.pattern
            && pattern != acl.pattern
        {
            return false;
        }
        let Some(name) = &self.name else { return true };
        match (self.pattern, acl.pattern) {
            (PatternFilter::Match, Pattern::Literal) => *name == acl.name || *acl.name == *"*",
            (PatternFilter::Match, Pattern::Prefixed) => name.starts_with(&*acl.name),
            (PatternFilter::Any | PatternFilter::Only(_), _) => *name == acl.name,
        }
    }
}
