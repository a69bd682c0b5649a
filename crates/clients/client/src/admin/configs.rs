//! Describes and alters configs of topics, brokers and groups. Changes use IncrementalAlterConfigs (KIP-339). For
//! brokers that do not support that API, the client emulates it with AlterConfigs.

use super::topics::is_unknown_topic;
use super::{Admin, ControllerEndpoint};
use crate::error::Error;
use channel::Channel;
use protocol::ApiKey;
use protocol::messages::alter_configs_request::{self as legacy, AlterConfigsRequest};
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse,
};
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use types::ErrorCode;

/// The operations of IncrementalAlterConfigs on a whole value.
const SET_OPERATION: i8 = 0;
const DELETE_OPERATION: i8 = 1;

/// An operation of IncrementalAlterConfigs on a config that is a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListOperation {
    /// Adds the items that the list lacks.
    Append = 2,
    /// Removes the items.
    Subtract = 3,
}

/// A resource that has configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigResource {
    /// A topic.
    Topic(String),
    /// A broker, by ID. `None` means the cluster-wide default for brokers.
    Broker(Option<i32>),
    /// A group (KIP-848).
    Group(String),
    /// A client metrics subscription (KIP-714).
    ClientMetrics(String),
    /// The log levels of a broker, by logger (KIP-412).
    BrokerLoggers(i32),
}

impl ConfigResource {
    fn type_and_name(&self) -> (i8, String) {
        match self {
            ConfigResource::Topic(name) => (2, name.clone()),
            ConfigResource::Broker(id) => (4, id.map(|id| id.to_string()).unwrap_or_default()),
            ConfigResource::BrokerLoggers(id) => (8, id.to_string()),
            ConfigResource::ClientMetrics(name) => (16, name.clone()),
            ConfigResource::Group(name) => (32, name.clone()),
        }
    }
}

impl fmt::Display for ConfigResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigResource::Topic(name) => write!(f, "topic {name}"),
            ConfigResource::Broker(Some(id)) => write!(f, "broker {id}"),
            ConfigResource::Broker(None) => f.write_str("the cluster-wide broker defaults"),
            ConfigResource::Group(name) => write!(f, "group {name}"),
            ConfigResource::ClientMetrics(name) => write!(f, "client metrics subscription {name}"),
            ConfigResource::BrokerLoggers(id) => write!(f, "the loggers of broker {id}"),
        }
    }
}

/// The source of a config's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfigSource(pub i8);

impl ConfigSource {
    /// Returns Kafka's name for the source.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self.0 {
            1 => "DYNAMIC_TOPIC_CONFIG",
            2 => "DYNAMIC_BROKER_CONFIG",
            3 => "DYNAMIC_DEFAULT_BROKER_CONFIG",
            4 => "STATIC_BROKER_CONFIG",
            5 => "DEFAULT_CONFIG",
            6 => "DYNAMIC_BROKER_LOGGER_CONFIG",
            7 => "DYNAMIC_CLIENT_METRICS_CONFIG",
            8 => "DYNAMIC_GROUP_CONFIG",
            _ => "UNKNOWN",
        }
    }

    /// Returns whether the value is the built-in default.
    #[must_use]
    pub fn is_default(self) -> bool {
        self.0 == 5
    }

    /// Returns whether the value was set directly on a resource of this type, rather than inherited.
    #[must_use]
    pub fn is_set_on(self, resource: &ConfigResource) -> bool {
        match resource {
            ConfigResource::Topic(_) => self.0 == 1,
            ConfigResource::Broker(Some(_)) => self.0 == 2,
            ConfigResource::Broker(None) => self.0 == 3,
            ConfigResource::BrokerLoggers(_) => self.0 == 6,
            ConfigResource::ClientMetrics(_) => self.0 == 7,
            ConfigResource::Group(_) => self.0 == 8,
        }
    }
}

/// One candidate value of a config, together with where it is set: on the topic, on the broker or as the built-in
/// default, for example. Of a config's synonyms, the one with the highest precedence takes effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The name under which the value is set.
    pub name: String,
    /// The value.
    pub value: Option<String>,
    /// The source of the value.
    pub source: ConfigSource,
}

/// A config with its value and source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The config name.
    pub name: String,
    /// The value, or `None` if it is unset or sensitive.
    pub value: Option<String>,
    /// The source of the value.
    pub source: ConfigSource,
    /// Whether the config cannot be changed while the node is running.
    pub read_only: bool,
    /// Whether the broker hides the value.
    pub sensitive: bool,
    /// The config's synonyms, highest precedence first.
    pub synonyms: Vec<ConfigSynonym>,
}

impl Admin {
    /// Returns the configs of a resource, sorted by name.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn describe_configs(
        &self,
        resource: &ConfigResource,
    ) -> Result<Vec<ConfigEntry>, Error> {
        let context = format!("cannot describe the configs of {resource}");
        let attempt = async || {
            let channel = self.config_channel(resource).await?;
            self.try_describe_configs(&channel, resource).await
        };

        self.client
            .with_retries_unless(&context, attempt, is_unknown_topic)
            .await
    }

    /// Returns the value of the config `key` for each of `topics`, using one request. Omits topics that do not exist or
    /// whose configs the user is not authorized to describe.
    ///
    /// # Errors
    /// Fails if no broker responds, or if the broker reports any other error for a topic.
    pub async fn describe_topic_config(
        &self,
        topics: &[&str],
        key: &str,
    ) -> Result<BTreeMap<String, String>, Error> {
        let Some(name) = topics.first() else {
            return Ok(BTreeMap::new());
        };
        let first_topic = ConfigResource::Topic((*name).to_owned());
        let (resource_type, _) = first_topic.type_and_name();

        let resources = topics.iter().map(|name| DescribeConfigsResource {
            resource_type,
            resource_name: Cow::Borrowed(*name),
            configuration_keys: Some(vec![Cow::Borrowed(key)]),
            ..DescribeConfigsResource::default()
        });
        let request = DescribeConfigsRequest {
            resources: resources.collect(),
            ..DescribeConfigsRequest::default()
        };

        let context = format!("cannot describe the topic config {key}");
        let attempt = async || {
            let channel = self.config_channel(&first_topic).await?;
            let frame = self.client.send(&channel, &request).await?;
            values_by_topic(frame.decode()?, key, &context)
        };
        self.client.with_retries(&context, attempt).await
    }

    /// Returns the configs of a controller-only node, sorted by name. Connects directly to its controller listener
    /// (KIP-919).
    ///
    /// # Errors
    /// Fails if the controller cannot be reached or rejects the request.
    pub async fn describe_controller_configs(
        &self,
        node: i32,
        endpoint: &ControllerEndpoint,
    ) -> Result<Vec<ConfigEntry>, Error> {
        let address = format!("{}:{}", endpoint.host, endpoint.port);
        let channel = Channel::connect(&address, self.client.options().channel.clone()).await?;
        self.try_describe_configs(&channel, &ConfigResource::Broker(Some(node)))
            .await
    }

    async fn try_describe_configs(
        &self,
        channel: &Channel,
        resource: &ConfigResource,
    ) -> Result<Vec<ConfigEntry>, Error> {
        let (resource_type, name) = resource.type_and_name();
        let described = DescribeConfigsResource {
            resource_type,
            resource_name: Cow::Owned(name),
            configuration_keys: None,
            ..DescribeConfigsResource::default()
        };
        let request = DescribeConfigsRequest {
            resources: vec![described],
            include_synonyms: true,
            ..DescribeConfigsRequest::default()
        };

        let context = format!("cannot describe the configs of {resource}");
        let frame = self.client.send(channel, &request).await?;
        let response = frame.decode()?;

        let result = response.results.into_iter().next();
        let result = result.ok_or_else(|| Error::empty_response(&context))?;
        Error::check_error_code(
            &*context,
            result.error_code,
            result.error_message.as_deref(),
        )?;

        let mut entries: Vec<_> = result.configs.into_iter().map(to_config_entry).collect();
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    /// Sets configs of a resource. A value of `None` resets a config to its default.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn alter_configs(
        &self,
        resource: &ConfigResource,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<(), Error> {
        let context = format!("cannot alter the configs of {resource}");
        let attempt = async || {
            // A request for one broker's configs or loggers must go to that broker.
            let channel = match resource {
                ConfigResource::Broker(Some(_)) | ConfigResource::BrokerLoggers(_) => {
                    self.config_channel(resource).await?
                }
                _ => self.client.controller_channel().await?,
            };

            if channel
                .broker_versions(ApiKey::IncrementalAlterConfigs)
                .is_some()
            {
                let request = incremental_request(resource, incremental_changes(changes));
                self.incremental_alter_configs(&channel, &request, &context)
                    .await
            } else {
                self.legacy_alter_configs(&channel, resource, changes, &context)
                    .await
            }
        };

        // Kafka marks an unknown topic as retriable, but retrying would only delay the error.
        self.client
            .with_retries_unless(&context, attempt, is_unknown_topic)
            .await
    }

    /// Changes the configs of a registered broker through another one, which cannot validate paths and certificates.
    ///
    /// # Errors
    /// Fails if the controller rejects the changes, or with INVALID_REQUEST if an Apache Kafka broker gets the request.
    pub async fn alter_offline_broker_configs(
        &self,
        broker: i32,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<(), Error> {
        let resource = ConfigResource::Broker(Some(broker));
        let context = format!("cannot alter the configs of {resource}");
        let request = incremental_request(&resource, incremental_changes(changes));

        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            self.incremental_alter_configs(&channel, &request, &context)
                .await
        };
        self.client.with_retries(&context, attempt).await
    }

    /// Checks that [`Admin::alter_configs`] would succeed for a topic, without changing anything.
    ///
    /// # Errors
    /// Fails if the broker would reject the changes, or is older than Kafka 2.3.
    pub async fn validate_topic_configs(
        &self,
        topic: &str,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<(), Error> {
        let resource = ConfigResource::Topic(topic.to_owned());
        let context = format!("cannot alter the configs of {resource}");
        let request = IncrementalAlterConfigsRequest {
            validate_only: true,
            ..incremental_request(&resource, incremental_changes(changes))
        };

        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            self.incremental_alter_configs(&channel, &request, &context)
                .await
        };
        self.client
            .with_retries_unless(&context, attempt, is_unknown_topic)
            .await
    }

    /// Adds or removes the comma-separated `items` in a list config of a topic. Unlike setting the whole list, this
    /// cannot undo the concurrent change of another client.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or the config is not a list.
    pub async fn alter_topic_list(
        &self,
        topic: &str,
        name: &str,
        operation: ListOperation,
        items: &str,
    ) -> Result<(), Error> {
        let resource = ConfigResource::Topic(topic.to_owned());
        let context = format!("cannot alter the configs of {resource}");

        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let change = AlterableConfig {
                name: Cow::Owned(name.to_owned()),
                config_operation: operation as i8,
                value: Some(Cow::Owned(items.to_owned())),
                ..AlterableConfig::default()
            };
            let request = incremental_request(&resource, vec![change]);
            self.incremental_alter_configs(&channel, &request, &context)
                .await
        };

        // Kafka marks an unknown topic as retriable, but retrying would only delay the error.
        self.client
            .with_retries_unless(&context, attempt, is_unknown_topic)
            .await
    }

    async fn incremental_alter_configs(
        &self,
        channel: &Channel,
        request: &IncrementalAlterConfigsRequest<'_>,
        context: &str,
    ) -> Result<(), Error> {
        let frame = self.client.send(channel, request).await?;
        let response = frame.decode()?;

        let result = response
            .responses
            .first()
            .ok_or_else(|| Error::empty_response(context))?;
        Error::check_error_code(context, result.error_code, result.error_message.as_deref())
    }

    /// Alters configs on brokers older than Kafka 2.3. Those brokers support only AlterConfigs, which replaces all
    /// configs of a resource, so the request includes the existing configs as well as the changes.
    async fn legacy_alter_configs(
        &self,
        channel: &Channel,
        resource: &ConfigResource,
        changes: &BTreeMap<String, Option<String>>,
        context: &str,
    ) -> Result<(), Error> {
        let configs = self
            .configs_after_changes(resource, changes, context)
            .await?;
        let configs = configs
            .into_iter()
            .map(|(name, value)| legacy::AlterableConfig {
                name: Cow::Owned(name),
                value: value.map(Cow::Owned),
                ..legacy::AlterableConfig::default()
            });

        let (resource_type, name) = resource.type_and_name();
        let altered = legacy::AlterConfigsResource {
            resource_type,
            resource_name: Cow::Owned(name),
            configs: configs.collect(),
            ..legacy::AlterConfigsResource::default()
        };
        let request = AlterConfigsRequest {
            resources: vec![altered],
            ..AlterConfigsRequest::default()
        };

        let frame = self.client.send(channel, &request).await?;
        let response = frame.decode()?;

        let result = response
            .responses
            .first()
            .ok_or_else(|| Error::empty_response(context))?;
        Error::check_error_code(context, result.error_code, result.error_message.as_deref())
    }

    /// Returns the configs that are set on a resource, with `changes` applied. Fails if that would lose a secret.
    async fn configs_after_changes(
        &self,
        resource: &ConfigResource,
        changes: &BTreeMap<String, Option<String>>,
        context: &str,
    ) -> Result<BTreeMap<String, Option<String>>, Error> {
        let mut configs = BTreeMap::new();
        for entry in self.describe_configs(resource).await? {
            if !entry.source.is_set_on(resource) {
                continue;
            }
            if entry.sensitive && !changes.contains_key(&entry.name) {
                return Err(Error::Invalid(format!(
                    "{context}: this broker can only replace all configs at once, which would lose the sensitive \
                     config {} because its value cannot be read",
                    entry.name
                )));
            }

            configs.insert(entry.name, entry.value);
        }

        for (name, value) in changes {
            match value {
                Some(value) => configs.insert(name.clone(), Some(value.clone())),
                None => configs.remove(name),
            };
        }

        Ok(configs)
    }

    /// Returns a connection for a config request. A broker's own configs must be requested from that broker.
    async fn config_channel(&self, resource: &ConfigResource) -> Result<Channel, Error> {
        match resource {
            ConfigResource::Broker(Some(id)) | ConfigResource::BrokerLoggers(id) => {
                self.client.channel_to_known_broker(*id).await
            }
            _ => self.client.any_channel().await,
        }
    }
}

/// Returns the value of the config `key` for each topic that exists and that the user may describe.
fn values_by_topic(
    response: DescribeConfigsResponse<'_>,
    key: &str,
    context: &str,
) -> Result<BTreeMap<String, String>, Error> {
    let mut values = BTreeMap::new();

    for result in response.results {
        match ErrorCode::from_code(result.error_code) {
            Some(ErrorCode::TopicAuthorizationFailed | ErrorCode::UnknownTopicOrPartition) => {
                continue;
            }
            _ => Error::check_error_code(
                context,
                result.error_code,
                result.error_message.as_deref(),
            )?,
        }

        if let Some(config) = result.configs.into_iter().find(|config| config.name == key)
            && let Some(value) = config.value
        {
            values.insert(result.resource_name.into_owned(), value.into_owned());
        }
    }

    Ok(values)
}

fn incremental_request(
    resource: &ConfigResource,
    configs: Vec<AlterableConfig<'static>>,
) -> IncrementalAlterConfigsRequest<'static> {
    let (resource_type, name) = resource.type_and_name();
    let altered = AlterConfigsResource {
        resource_type,
        resource_name: Cow::Owned(name),
        configs,
        ..AlterConfigsResource::default()
    };
    IncrementalAlterConfigsRequest {
        resources: vec![altered],
        ..IncrementalAlterConfigsRequest::default()
    }
}

fn incremental_changes(
    changes: &BTreeMap<String, Option<String>>,
) -> Vec<AlterableConfig<'static>> {
    let configs = changes.iter().map(|(name, value)| AlterableConfig {
        name: Cow::Owned(name.clone()),
        config_operation: match value {
            Some(_) => SET_OPERATION,
            None => DELETE_OPERATION,
        },
        value: value.clone().map(Cow::Owned),
        ..AlterableConfig::default()
    });
    configs.collect()
}

fn to_config_entry(config: DescribeConfigsResourceResult<'_>) -> ConfigEntry {
    let synonyms = config.synonyms.into_iter().map(|synonym| ConfigSynonym {
        name: synonym.name.into_owned(),
        value: synonym.value.map(Cow::into_owned),
        source: ConfigSource(synonym.source),
    });

    ConfigEntry {
        name: config.name.into_owned(),
        value: config.value.map(Cow::into_owned),
        source: ConfigSource(config.config_source),
        read_only: config.read_only,
        sensitive: config.is_sensitive,
        synonyms: synonyms.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::{Admin, ConfigResource};
    use crate::testing::with_broker;

    /// Regression test: a config request for a broker that does not exist was retried until it timed out.
    #[tokio::test(start_paused = true)]
    async fn describing_configs_of_an_unknown_broker_fails_immediately() {
        with_broker(
            1,
            |_| {},
            async |client, _| {
                let started = tokio::time::Instant::now();
                let error = Admin::new(client)
                    .describe_configs(&ConfigResource::Broker(Some(9)))
                    .await;
                let reason = error
                    .expect_err("an unknown broker should be rejected")
                    .to_string();
                assert_eq!(
                    reason,
                    "broker 9 is offline or does not exist; the online brokers are 1"
                );
                assert_eq!(started.elapsed(), std::time::Duration::ZERO);
            },
        )
        .await;
    }
}
