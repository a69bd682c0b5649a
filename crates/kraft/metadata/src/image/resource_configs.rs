//! Reads the configs that are set on a topic, a group or a client metrics subscription, by typed key.

use super::MetadataImage;
use config::{
    ClientMetricsResource, ConfigValue, GroupResource, ResourceKey, ResourceKind, TopicResource,
};
use imbl::OrdMap;
use std::marker::PhantomData;

/// The configs that are set on one resource of the kind `R`, without any defaults.
#[derive(Clone, Copy, Debug)]
pub struct ResourceConfigs<'a, R> {
    values: Option<&'a OrdMap<String, String>>,
    kind: PhantomData<R>,
}

impl<'a, R: ResourceKind> ResourceConfigs<'a, R> {
    /// Returns a config's value, or `None` if it is not set or is an invalid number.
    #[must_use]
    pub fn get<T: ConfigValue>(&self, key: ResourceKey<R, T>) -> Option<T::Parsed<'a>> {
        key.parse(self.raw_value(key)?)
    }

    /// Returns whether a config is set, even if its value is invalid.
    #[must_use]
    pub fn is_set<T: ConfigValue>(&self, key: ResourceKey<R, T>) -> bool {
        self.raw_value(key).is_some()
    }

    /// Returns a config's value as the client sent it.
    #[must_use]
    pub fn raw_value<T: ConfigValue>(&self, key: ResourceKey<R, T>) -> Option<&'a str> {
        self.values?.get(key.name()).map(String::as_str)
    }

    /// Returns whether a Boolean config is set to true.
    #[must_use]
    pub fn is_true(&self, key: ResourceKey<R, bool>) -> bool {
        self.get(key) == Some(true)
    }
}

impl MetadataImage {
    /// Returns the configs that are set on a topic.
    #[must_use]
    pub fn topic_configs(&self, topic: &str) -> ResourceConfigs<'_, TopicResource> {
        self.resource_configs(topic)
    }

    /// Returns the configs that are set on a group.
    #[must_use]
    pub fn group_configs(&self, group: &str) -> ResourceConfigs<'_, GroupResource> {
        self.resource_configs(group)
    }

    /// Returns the configs that are set on a client metrics subscription.
    #[must_use]
    pub fn client_metrics_configs(
        &self,
        subscription: &str,
    ) -> ResourceConfigs<'_, ClientMetricsResource> {
        self.resource_configs(subscription)
    }

    fn resource_configs<R: ResourceKind>(&self, name: &str) -> ResourceConfigs<'_, R> {
        ResourceConfigs {
            values: self.configs.get(&(R::RESOURCE_TYPE, name.to_owned())),
            kind: PhantomData,
        }
    }
}
