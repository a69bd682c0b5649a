//! Filters that DescribeAcls and DeleteAcls select ACLs with.

use crate::acl::{Acl, Operation, Pattern, Permission, ResourceType};

/// How a filter looks at the names of ACLs' resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternFilter {
    /// ACLs of either pattern that have this very name.
    Any,
    /// ACLs that hold for a resource of this name.
    Match,
    /// ACLs of this pattern that have this very name.
    Only(Pattern),
}

impl PatternFilter {
    /// The filter of a code of Kafka's protocol.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        match code {
            1 => Some(PatternFilter::Any),
            2 => Some(PatternFilter::Match),
            code => Pattern::from_code(code).map(PatternFilter::Only),
        }
    }

    /// Its code.
    #[must_use]
    pub const fn code(self) -> i8 {
        match self {
            PatternFilter::Any => 1,
            PatternFilter::Match => 2,
            PatternFilter::Only(pattern) => pattern.code(),
        }
    }
}

/// Selects ACLs. `None` is every value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// The type of the resources.
    pub kind: Option<ResourceType>,
    /// Their name.
    pub name: Option<Box<str>>,
    /// How the name is compared.
    pub pattern: PatternFilter,
    /// The principal, as text.
    pub principal: Option<Box<str>>,
    /// The host, as text: an address does not find the ranges that have it.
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

    /// The filter of a message; `None` when a code is unknown. The codes are those of the resources' type, the pattern,
    /// the operation and the permission, the texts those of resource, principal and host.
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

    /// Whether it selects this ACL.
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
