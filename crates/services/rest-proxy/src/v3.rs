//! v3 API: clusters, brokers, topics, configs and partitions as REST resources.

mod acls;
mod groups;
mod reassignments;

use crate::UserProxy;
use crate::reply::{ProxyError, Reply, check_known_fields, scalar_to_string};
use client::{ConfigEntry, ConfigResource, NewTopic, PartitionMetadata, TopicMetadata};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use types::CollectMap;

/// A request to a resource.
pub(crate) struct V3Request<'a> {
    pub(crate) proxy: &'a UserProxy,
    /// The proxy's base URL as seen by the client.
    pub(crate) base: String,
    pub(crate) method: &'a str,
    pub(crate) query: &'a str,
    pub(crate) body: &'a [u8],
}

type HandlerResult = Result<Reply, ProxyError>;

impl V3Request<'_> {
    pub(crate) async fn route(&self, path: &[&str]) -> HandlerResult {
        let cluster = self.proxy.cluster_id();
        match path {
            ["clusters"] => {
                self.handle_get_only(async || {
                    Ok(self.list_json(
                        "KafkaClusterList",
                        "/v3/clusters",
                        vec![self.cluster_json()],
                    ))
                })
                .await
            }
            ["clusters", id, ..] if *id != cluster => Err(ProxyError::not_found()),
            ["clusters", _] => self.handle_get_only(async || Ok(self.cluster_json())).await,
            ["clusters", _, "brokers", rest @ ..] => self.route_brokers(rest).await,
            ["clusters", _, "topics", rest @ ..] => self.route_topics(rest).await,
            ["clusters", _, "consumer-groups", rest @ ..] => self.route_groups(rest).await,
            ["clusters", _, "acls"] => self.route_acls().await,
            ["clusters", _, "broker-configs:alter"] => {
                self.alter_configs(&default_broker_resource()).await
            }
            ["clusters", _, "broker-configs", rest @ ..] => {
                self.route_configs(&default_broker_resource(), rest).await
            }
            _ => Err(ProxyError::not_found()),
        }
    }

    async fn handle_get_only(
        &self,
        handler: impl AsyncFnOnce() -> Result<Value, ProxyError>,
    ) -> HandlerResult {
        if self.method == "GET" {
            Ok(Reply::ok(handler().await?))
        } else {
            Err(ProxyError::method_not_allowed())
        }
    }

    /// Parses the body, rejecting fields that are not in `known`.
    fn parse_json_body(&self, known: &[&str]) -> Result<Value, ProxyError> {
        let json = serde_json::from_slice(self.body);
        let json = json.map_err(|error| {
            ProxyError::new(400, format!("the request body is not valid JSON: {error}"))
        })?;
        check_known_fields(&json, known)?;
        Ok(json)
    }

    /// Returns the cluster's path with `rest` appended.
    fn cluster_path(&self, rest: &str) -> String {
        format!("/v3/clusters/{}{rest}", self.proxy.cluster_id())
    }

    fn related_link(&self, rest: &str) -> Value {
        json!({"related": format!("{}{}", self.base, self.cluster_path(rest))})
    }

    /// Builds a resource object. `name` is the suffix of its Confluent resource name (CRN).
    fn resource_json(&self, kind: &str, path: &str, name: &str, fields: Value) -> Value {
        let cluster = self.proxy.cluster_id();
        let metadata = json!({"self": format!("{}{}", self.base, self.cluster_path(path)), "resource_name": format!("crn:///kafka={cluster}{name}")});
        let mut resource = json!({"kind": kind, "metadata": metadata, "cluster_id": cluster});
        if let (Some(resource), Value::Object(fields)) = (resource.as_object_mut(), fields) {
            resource.extend(fields);
        }
        resource
    }

    fn list_json(&self, kind: &str, path: &str, data: Vec<Value>) -> Value {
        json!({"kind": kind, "metadata": {"self": format!("{}{path}", self.base), "next": null}, "data": data})
    }

    fn cluster_json(&self) -> Value {
        let controller = self.proxy.client.metadata().controller_id;
        self.resource_json(
            "KafkaCluster",
            "",
            "",
            json!({
                "controller": self.related_link(&format!("/brokers/{controller}")),
                "acls": self.related_link("/acls"),
                "brokers": self.related_link("/brokers"),
                "broker_configs": self.related_link("/broker-configs"),
                "consumer_groups": self.related_link("/consumer-groups"),
                "topics": self.related_link("/topics"),
                "partition_reassignments": self.related_link("/topics/-/partitions/-/reassignment"),
            }),
        )
    }

    async fn route_brokers(&self, path: &[&str]) -> HandlerResult {
        let brokers = self.proxy.brokers().await?;
        let broker = |broker: &client::BrokerNode| {
            let path = format!("/brokers/{}", broker.id);
            self.resource_json(
                "KafkaBroker",
                &path,
                &format!("/broker={}", broker.id),
                json!({
                    "broker_id": broker.id, "host": broker.host, "port": broker.port, "rack": broker.rack,
                    "configs": self.related_link(&format!("{path}/configs")),
                    "partition_replicas": self.related_link(&format!("{path}/partition-replicas")),
                }),
            )
        };
        let known = |id: &str| {
            brokers
                .iter()
                .find(|broker| broker.id.to_string() == id)
                .ok_or_else(ProxyError::not_found)
        };
        match path {
            [] => {
                self.handle_get_only(async || {
                    Ok(self.list_json(
                        "KafkaBrokerList",
                        &self.cluster_path("/brokers"),
                        brokers.iter().map(broker).collect(),
                    ))
                })
                .await
            }
            [id] => self.handle_get_only(async || Ok(broker(known(id)?))).await,
            [id, "configs", rest @ ..] => {
                let id = known(id)?.id;
                let location = ConfigurableResource {
                    resource: ConfigResource::Broker(Some(id)),
                    kind: "KafkaBrokerConfig",
                    path: format!("/brokers/{id}/configs"),
                    name: format!("/broker={id}/config"),
                    field: ("broker_id", json!(id)),
                };
                self.route_configs(&location, rest).await
            }
            [id, "partition-replicas"] => {
                let id = known(id)?.id;
                let mut replicas = Vec::new();
                for topic in self.proxy.admin.list_topics().await? {
                    let hosted = topic
                        .partitions
                        .iter()
                        .filter(|partition| partition.replicas.contains(&id));
                    replicas.extend(
                        hosted.map(|partition| self.replica_json(&topic.name, partition, id)),
                    );
                }
                let path = self.cluster_path(&format!("/brokers/{id}/partition-replicas"));
                self.handle_get_only(async || {
                    Ok(self.list_json("KafkaReplicaList", &path, replicas))
                })
                .await
            }
            _ => Err(ProxyError::not_found()),
        }
    }

    async fn route_topics(&self, path: &[&str]) -> HandlerResult {
        let admin = &self.proxy.admin;
        match (self.method, path) {
            ("GET", []) => {
                let topics = admin.list_topics().await?;
                let topics = topics.iter().map(|topic| self.topic_json(topic)).collect();
                Ok(Reply::ok(self.list_json(
                    "KafkaTopicList",
                    &self.cluster_path("/topics"),
                    topics,
                )))
            }
            ("POST", []) => self.create_topic().await,
            ("GET", [name]) => Ok(Reply::ok(
                self.topic_json(&admin.describe_topic(name).await?),
            )),
            ("DELETE", [name]) => {
                admin.delete_topic(name).await?;
                Ok(Reply::no_content())
            }
            ("PATCH", [name]) => {
                let count = parse_number_field(
                    &self.parse_json_body(&["partitions_count"])?,
                    "partitions_count",
                )?;
                let count =
                    count.ok_or_else(|| ProxyError::new(400, "partitions_count is missing"))?;
                admin.create_partitions(name, count, false).await?;
                Ok(Reply::ok(
                    self.topic_json(&admin.describe_topic(name).await?),
                ))
            }
            ("POST", [name, "configs:alter"]) => self.alter_configs(&topic_configs(name)).await,
            (_, [name, "configs", rest @ ..]) => {
                self.route_configs(&topic_configs(name), rest).await
            }
            ("GET", [name, "partitions", number, "reassignment"]) => {
                self.list_reassignments(name, number).await
            }
            ("GET", [name, "partitions", rest @ ..]) => {
                self.route_partitions(&admin.describe_topic(name).await?, rest)
            }
            (_, [] | [_]) => Err(ProxyError::method_not_allowed()),
            _ => Err(ProxyError::not_found()),
        }
    }

    fn topic_json(&self, topic: &TopicMetadata) -> Value {
        let path = format!("/topics/{}", topic.name);
        self.resource_json(
            "KafkaTopic",
            &path,
            &format!("/topic={}", topic.name),
            json!({
                "topic_name": topic.name,
                "is_internal": topic.internal,
                "replication_factor": topic.partitions.first().map_or(0, |partition| partition.replicas.len()),
                "partitions_count": topic.partitions.len(),
                "partitions": self.related_link(&format!("{path}/partitions")),
                "configs": self.related_link(&format!("{path}/configs")),
                "partition_reassignments": self.related_link(&format!("{path}/partitions/-/reassignment")),
                "authorized_operations": [],
            }),
        )
    }

    async fn create_topic(&self) -> HandlerResult {
        let known = [
            "topic_name",
            "partitions_count",
            "replication_factor",
            "configs",
            "validate_only",
        ];
        let body = self.parse_json_body(&known)?;
        let name = body.get("topic_name").and_then(Value::as_str);
        let name = name
            .ok_or_else(|| ProxyError::new(400, "topic_name is missing"))?
            .to_owned();
        let validate_only = match body.get("validate_only") {
            None | Some(Value::Null) => false,
            Some(Value::Bool(validate_only)) => *validate_only,
            Some(_) => return Err(ProxyError::new(400, "validate_only must be true or false")),
        };
        let topic = NewTopic {
            name: name.clone(),
            partitions: parse_number_field(&body, "partitions_count")?,
            replication_factor: parse_number_field(&body, "replication_factor")?,
            configs: parse_config_changes(body.get("configs"))?
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)))
                .collect_map(),
            ..NewTopic::default()
        };
        let created = self.proxy.admin.create_topic(&topic, validate_only).await?;
        if !validate_only {
            let described = self.proxy.admin.describe_topic(&name).await?;
            return Ok(Reply {
                status: 201,
                ..Reply::ok(self.topic_json(&described))
            });
        }
        let mut resource = self.topic_json(&TopicMetadata {
            name,
            id: created.id,
            internal: false,
            partitions: Vec::new(),
        });
        resource["partitions_count"] = json!(created.partitions);
        resource["replication_factor"] = json!(created.replication_factor);
        Ok(Reply::ok(resource))
    }

    fn replica_json(&self, topic: &str, partition: &PartitionMetadata, broker: i32) -> Value {
        let number = partition.partition;
        self.resource_json(
            "KafkaReplica",
            &format!("/topics/{topic}/partitions/{number}/replicas/{broker}"),
            &format!("/topic={topic}/partition={number}/replica={broker}"),
            json!({
                "topic_name": topic, "partition_id": number, "broker_id": broker,
                "is_leader": broker == partition.leader, "is_in_sync": partition.isr.contains(&broker),
                "broker": self.related_link(&format!("/brokers/{broker}")),
            }),
        )
    }

    fn route_partitions(&self, topic: &TopicMetadata, path: &[&str]) -> HandlerResult {
        let location = |partition: &PartitionMetadata| {
            format!("/topics/{}/partitions/{}", topic.name, partition.partition)
        };
        let to_json = |partition: &PartitionMetadata| {
            let path = location(partition);
            self.resource_json(
                "KafkaPartition",
                &path,
                &format!("/topic={}/partition={}", topic.name, partition.partition),
                json!({
                    "topic_name": topic.name, "partition_id": partition.partition,
                    "leader": self.related_link(&format!("{path}/replicas/{}", partition.leader)),
                    "replicas": self.related_link(&format!("{path}/replicas")),
                    "reassignment": self.related_link(&format!("{path}/reassignment")),
                }),
            )
        };
        let find = |number: &str| {
            let found = topic
                .partitions
                .iter()
                .find(|partition| partition.partition.to_string() == number);
            found.ok_or_else(ProxyError::not_found)
        };
        Ok(Reply::ok(match path {
            [] => {
                let path = self.cluster_path(&format!("/topics/{}/partitions", topic.name));
                self.list_json(
                    "KafkaPartitionList",
                    &path,
                    topic.partitions.iter().map(to_json).collect(),
                )
            }
            [number] => to_json(find(number)?),
            [number, "replicas"] => {
                let partition = find(number)?;
                let replicas = partition
                    .replicas
                    .iter()
                    .map(|broker| self.replica_json(&topic.name, partition, *broker))
                    .collect();
                self.list_json(
                    "KafkaReplicaList",
                    &self.cluster_path(&format!("{}/replicas", location(partition))),
                    replicas,
                )
            }
            [number, "replicas", broker] => {
                let partition = find(number)?;
                let broker = partition
                    .replicas
                    .iter()
                    .find(|replica| replica.to_string() == **broker);
                self.replica_json(
                    &topic.name,
                    partition,
                    *broker.ok_or_else(ProxyError::not_found)?,
                )
            }
            _ => return Err(ProxyError::not_found()),
        }))
    }

    async fn route_configs(&self, resource: &ConfigurableResource, path: &[&str]) -> HandlerResult {
        let admin = &self.proxy.admin;
        let set = async |name: &str, value: Option<String>| {
            admin
                .alter_configs(
                    &resource.resource,
                    &BTreeMap::from([(name.to_owned(), value)]),
                )
                .await?;
            Ok(Reply::no_content())
        };
        match (self.method, path) {
            ("GET", []) => {
                let entries = admin.describe_configs(&resource.resource).await?;
                let data = entries
                    .iter()
                    .map(|entry| self.config_json(resource, entry))
                    .collect();
                Ok(Reply::ok(self.list_json(
                    &format!("{}List", resource.kind),
                    &self.cluster_path(&resource.path),
                    data,
                )))
            }
            ("GET", [name]) => {
                let entries = admin.describe_configs(&resource.resource).await?;
                let entry = entries
                    .iter()
                    .find(|entry| entry.name == *name)
                    .ok_or_else(ProxyError::not_found)?;
                Ok(Reply::ok(self.config_json(resource, entry)))
            }
            ("PUT", [name]) => {
                let body = self.parse_json_body(&["value"])?;
                let value = body
                    .get("value")
                    .and_then(scalar_to_string)
                    .ok_or_else(|| ProxyError::new(400, "value is missing"))?;
                set(name, Some(value)).await
            }
            ("DELETE", [name]) => set(name, None).await,
            (_, [] | [_]) => Err(ProxyError::method_not_allowed()),
            _ => Err(ProxyError::not_found()),
        }
    }

    fn config_json(&self, resource: &ConfigurableResource, entry: &ConfigEntry) -> Value {
        let synonyms: Vec<Value> = entry
            .synonyms
            .iter()
            .map(|one| json!({"name": one.name, "value": one.value, "source": one.source.name()}))
            .collect();
        let path = format!("{}/{}", resource.path, entry.name);
        self.resource_json(resource.kind, &path, &format!("{}={}", resource.name, entry.name), json!({
            "name": entry.name, "value": entry.value, "is_read_only": entry.read_only, "is_sensitive": entry.sensitive,
            "source": entry.source.name(), "synonyms": synonyms, resource.field.0: resource.field.1, "is_default": entry.source.is_default(),
        }))
    }

    async fn alter_configs(&self, resource: &ConfigurableResource) -> HandlerResult {
        let changes = parse_config_changes(self.parse_json_body(&["data"])?.get("data"))?;
        self.proxy
            .admin
            .alter_configs(&resource.resource, &changes)
            .await?;
        Ok(Reply::no_content())
    }
}

/// A resource that has configs.
struct ConfigurableResource {
    resource: ConfigResource,
    kind: &'static str,
    /// The path of the config list.
    path: String,
    /// The prefix of each config's Confluent resource name (CRN).
    name: String,
    field: (&'static str, Value),
}

fn topic_configs(name: &str) -> ConfigurableResource {
    ConfigurableResource {
        resource: ConfigResource::Topic(name.to_owned()),
        kind: "KafkaTopicConfig",
        path: format!("/topics/{name}/configs"),
        name: format!("/topic={name}/config"),
        field: ("topic_name", json!(name)),
    }
}

/// Returns the resource that holds the cluster-wide default broker configs. A config set on an individual broker
/// overrides its default.
fn default_broker_resource() -> ConfigurableResource {
    ConfigurableResource {
        resource: ConfigResource::Broker(None),
        kind: "KafkaClusterConfig",
        path: "/broker-configs".to_owned(),
        name: "/broker-config".to_owned(),
        field: ("config_type", json!("BROKER")),
    }
}

/// Parses config changes. `None` resets a config to its default.
fn parse_config_changes(
    list: Option<&Value>,
) -> Result<BTreeMap<String, Option<String>>, ProxyError> {
    let change = |change: &Value| {
        check_known_fields(change, &["name", "value", "operation"])?;
        let name = change.get("name").and_then(Value::as_str);
        let name =
            name.ok_or_else(|| ProxyError::new(400, "a config entry is missing its name"))?;
        let value = match change
            .get("operation")
            .and_then(scalar_to_string)
            .as_deref()
        {
            None | Some("SET") => change.get("value").and_then(scalar_to_string),
            Some("DELETE") => None,
            Some(other) => {
                return Err(ProxyError::new(
                    400,
                    format!("invalid operation {other}: expected SET or DELETE"),
                ));
            }
        };
        Ok((name.to_owned(), value))
    };
    match list {
        None | Some(Value::Null) => Ok(BTreeMap::new()),
        Some(Value::Array(list)) => list.iter().map(change).collect(),
        Some(_) => Err(ProxyError::new(400, "configs must be a list")),
    }
}

/// Parses an optional numeric field.
fn parse_number_field<T: TryFrom<i64>>(body: &Value, name: &str) -> Result<Option<T>, ProxyError> {
    let Some(value) = body.get(name).filter(|value| !value.is_null()) else {
        return Ok(None);
    };
    let number = value.as_i64().and_then(|number| T::try_from(number).ok());
    number
        .map(Some)
        .ok_or_else(|| ProxyError::new(400, format!("invalid value {value} for {name}")))
}
