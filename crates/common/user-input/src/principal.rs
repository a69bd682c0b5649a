//! Principals, which users usually write as bare user names.

/// The type of every principal that Kafka's default principal builder creates.
pub const USER_TYPE: &str = "User";

/// Expands a bare user name to a principal: `alice` becomes `User:alice`. Text with a type is returned unchanged, so
/// that a stored ACL can be found by its exact principal.
#[must_use]
pub fn to_principal(user: &str) -> String {
    if user.contains(':') {
        user.to_owned()
    } else {
        format!("{USER_TYPE}:{user}")
    }
}

/// The types of principal that a cluster can give its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrincipalTypes {
    /// Every principal has the type `User`.
    OnlyUser,
    /// Plugins may add types such as `Group`, or the cluster's configs are unknown.
    Any,
}

impl PrincipalTypes {
    /// Returns the types that a broker with these configs uses. Only Apache Kafka can load plugins.
    pub fn of_broker<'a>(configs: impl IntoIterator<Item = (&'a str, &'a str)>) -> PrincipalTypes {
        let mut types = PrincipalTypes::Any;

        for (name, class) in configs {
            // A name may have a listener prefix.
            if !name.ends_with("principal.builder.class") && name != "authorizer.class.name" {
                continue;
            }

            let is_built_in = class.is_empty()
                || class.starts_with("org.apache.kafka.")
                || class.starts_with("kafka.security.");
            if !is_built_in {
                return PrincipalTypes::Any;
            }
            types = PrincipalTypes::OnlyUser;
        }

        types
    }
}

#[cfg(test)]
mod tests {
    use super::PrincipalTypes;

    #[test]
    fn other_types_are_possible_unless_the_configs_rule_out_plugins() {
        let standard = (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        );
        let plugin = ("listener.name.a.principal.builder.class", "com.example.B");

        assert_eq!(
            PrincipalTypes::of_broker([standard]),
            PrincipalTypes::OnlyUser
        );
        assert_eq!(
            PrincipalTypes::of_broker([standard, plugin]),
            PrincipalTypes::Any
        );
        assert_eq!(PrincipalTypes::of_broker([]), PrincipalTypes::Any);
    }
}
