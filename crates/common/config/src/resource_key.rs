//! Typed keys for the configs of topics, groups and client metrics subscriptions. The keys themselves are in
//! [`crate::topic_keys`], [`crate::group_keys`] and [`crate::client_metrics_keys`].
//!
//! Creating a key looks up its row while the crate compiles, so a misspelled name or a wrong type is a compile error.
//! Values are stored as the client sent them, and [`ResourceKey::parse`] deals with their whitespace and case.

use crate::client_metrics::CLIENT_METRICS_CONFIG_DEFS;
use crate::group::GROUP_CONFIG_DEFS;
use crate::key::{Text, find_row_in};
use crate::row::{ConfigDef, ConfigType};
use crate::topic::TOPIC_CONFIG_DEFS;
use std::marker::PhantomData;

/// The key of a topic config.
pub type TopicKey<T> = ResourceKey<TopicResource, T>;
/// The key of a group config.
pub type GroupKey<T> = ResourceKey<GroupResource, T>;
/// The key of a config of a client metrics subscription (KIP-714).
pub type ClientMetricsKey<T> = ResourceKey<ClientMetricsResource, T>;

/// The key of a config of the resource kind `R`. `T` is `i32`, `i64`, `bool` or [`Text`].
#[derive(Clone, Copy, Debug)]
pub struct ResourceKey<R, T> {
    row: &'static ConfigDef,
    types: PhantomData<(R, T)>,
}

impl<R: ResourceKind, T: ConfigValue> ResourceKey<R, T> {
    pub(crate) const fn new(name: &str) -> Self {
        let row =
            find_row_in(R::CONFIG_DEFS, name).expect("the resource has no config with this name");
        let read_as = match row.config_type {
            ConfigType::List => ConfigType::String,
            other => other,
        };
        assert!(
            read_as as i8 == T::CONFIG_TYPE as i8,
            "this config has another type"
        );

        Self {
            row,
            types: PhantomData,
        }
    }

    /// Returns the config's name in a request or a metadata record.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.row.name
    }

    /// Parses a value of this config, ignoring the whitespace around it. Returns `None` for an invalid number. A
    /// Boolean is true if the value is `true` in any case, and false otherwise.
    #[must_use]
    pub fn parse<'a>(&self, value: &'a str) -> Option<T::Parsed<'a>> {
        T::parse_trimmed(value.trim())
    }

    /// Returns the default in the config's definition, if it has one. A broker config may take precedence over it.
    #[must_use]
    pub fn default_value(&self) -> Option<T::Parsed<'static>> {
        self.parse(self.row.default?)
    }
}

/// A kind of resource that has its own table of configs.
pub trait ResourceKind: Copy {
    /// The resource type in requests and metadata records.
    const RESOURCE_TYPE: i8;
    /// The definitions of the resource's configs.
    const CONFIG_DEFS: &'static [ConfigDef];
}

/// The resource kind of topics.
#[derive(Clone, Copy, Debug)]
pub enum TopicResource {}

impl ResourceKind for TopicResource {
    const RESOURCE_TYPE: i8 = 2;
    const CONFIG_DEFS: &'static [ConfigDef] = TOPIC_CONFIG_DEFS;
}

/// The resource kind of groups.
#[derive(Clone, Copy, Debug)]
pub enum GroupResource {}

impl ResourceKind for GroupResource {
    const RESOURCE_TYPE: i8 = 32;
    const CONFIG_DEFS: &'static [ConfigDef] = GROUP_CONFIG_DEFS;
}

/// The resource kind of client metrics subscriptions.
#[derive(Clone, Copy, Debug)]
pub enum ClientMetricsResource {}

impl ResourceKind for ClientMetricsResource {
    const RESOURCE_TYPE: i8 = 16;
    const CONFIG_DEFS: &'static [ConfigDef] = CLIENT_METRICS_CONFIG_DEFS;
}

/// A type as which a [`ResourceKey`] reads its config.
pub trait ConfigValue: Copy {
    /// The type that the config's definition must have. A list counts as a string.
    const CONFIG_TYPE: ConfigType;
    /// The parsed value, which may borrow from the text.
    type Parsed<'a>;

    /// Parses a value that has no whitespace around it.
    fn parse_trimmed(value: &str) -> Option<Self::Parsed<'_>>;
}

impl ConfigValue for i32 {
    const CONFIG_TYPE: ConfigType = ConfigType::Int;
    type Parsed<'a> = i32;

    fn parse_trimmed(value: &str) -> Option<Self::Parsed<'_>> {
        value.parse().ok()
    }
}

impl ConfigValue for i64 {
    const CONFIG_TYPE: ConfigType = ConfigType::Long;
    type Parsed<'a> = i64;

    fn parse_trimmed(value: &str) -> Option<Self::Parsed<'_>> {
        value.parse().ok()
    }
}

impl ConfigValue for bool {
    const CONFIG_TYPE: ConfigType = ConfigType::Boolean;
    type Parsed<'a> = bool;

    fn parse_trimmed(value: &str) -> Option<Self::Parsed<'_>> {
        Some(value.eq_ignore_ascii_case("true"))
    }
}

impl ConfigValue for Text {
    const CONFIG_TYPE: ConfigType = ConfigType::String;
    type Parsed<'a> = &'a str;

    fn parse_trimmed(value: &str) -> Option<Self::Parsed<'_>> {
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::{GroupKey, Text, TopicKey};

    #[test]
    #[should_panic(expected = "no config with this name")]
    fn name_of_another_resource_is_rejected() {
        GroupKey::<i64>::new("retention.ms");
    }

    #[test]
    #[should_panic(expected = "has another type")]
    fn wrong_type_is_rejected() {
        TopicKey::<i32>::new("retention.ms");
    }

    #[test]
    fn whitespace_and_the_case_of_a_boolean_are_ignored() {
        assert_eq!(TopicKey::<i64>::new("retention.ms").parse(" -1 "), Some(-1));
        assert_eq!(
            TopicKey::<bool>::new("preallocate").parse(" True "),
            Some(true)
        );
        assert_eq!(
            TopicKey::<Text>::new("durability").parse(" fsync "),
            Some("fsync")
        );
    }
}
