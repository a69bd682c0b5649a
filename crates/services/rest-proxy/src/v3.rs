//! v3 API: clusters, brokers, topics, configs and partitions as REST resources.

mod acls;
mod groups;
mod moves;

use crate::Proxy;
use crate::reply::{Failure, Reply, only, text};
use client::{ConfigEntry, ConfigResource, NewTopic, PartitionMetadata, TopicMetadata};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A request to a resource.
pub(crate) struct Call<'a> {
    pub(crate) proxy: &'a Proxy,
    /// The proxy's base URL as seen by the client.
    pub(crate) base: String,
    pub(crate) method: &'a str,
    pub(crate) query: &'a str,
    pub(crate) body: &'a [u8],
}

type Routed = Result<Reply, Failure>;

impl Call<'_> {
    pub(crate) async fn route(&self, path: &[&str]) -> Routed {
        let cluster = self.proxy.cluster();
        match path {
            ["clusters"] => {
                self.get(async || Ok(self.list("KafkaClusterList", "/v3/clusters", vec![self.cluster()]))).await
            }
            ["clusters", id, ..] if *id != cluster => Err(Failure::not_found()),
            ["clusters", _] => self.get(async || Ok(self.cluster())).await,
            ["clusters", _, "brokers", rest @ ..] => self.brokers(rest).await,
            ["clusters", _, "topics", rest @ ..] => self.topics(rest).await,
            ["clusters", _, "consumer-groups", rest @ ..] => self.groups(rest).await,
            ["clusters", _, "acls"] => self.acls().await,
            ["clusters", _, "broker-configs:alter"] => self.alter(&configs_of_all_brokers()).await,
            ["clusters", _, "broker-configs", rest @ ..] => self.configs(&configs_of_all_brokers(), rest).await,
            _ => Err(Failure::not_found()),
        }
    }

    async fn get(&self, answer: impl AsyncFnOnce() -> Result<Value, Failure>) -> Routed {
        if self.method == "GET" { Ok(Reply::ok(answer().await?)) } else { Err(Failure::wrong_method()) }
    }

    /// Parses the body, rejecting fields that are not in `known`.
    fn json(&self, known: &[&str]) -> Result<Value, Failure> {
        let json = serde_json::from_slice(self.body);
        let json = json.map_err(|error| Failure::new(400, format!("the body is not JSON: {error}")))?;
        only(&json, known)?;
        Ok(json)
    }

    /// Returns the cluster's path with `rest` appended.
    fn path(&self, rest: &str) -> String {
        format!("/v3/clusters/{}{rest}", self.proxy.cluster())
    }

    fn related(&self, rest: &str) -> Value {
        json!({"related": format!("{}{}", self.base, self.path(rest))})
    }

    /// Builds a resource object. `name` is the suffix of its Confluent resource name (CRN).
    fn resource(&self, kind: &str, path: &str, name: &str, fields: Value) -> Value {
        let cluster = self.proxy.cluster();
        let metadata = json!({"self": format!("{}{}", self.base, self.path(path)), "resource_name": format!("crn:///kafka={cluster}{name}")});
        let mut resource = json!({"kind": kind, "metadata": metadata, "cluster_id": cluster});
        if let (Some(resource), Value::Object(fields)) = (resource.as_object_mut(), fields) {
            resource.extend(fields);
        }
        resource
    }

    fn list(&self, kind: &str, path: &str, data: Vec<Value>) -> Value {
        json!({"kind": kind, "metadata": {"self": format!("{}{path}", self.base), "next": null}, "data": data})
    }

    fn cluster(&self) -> Value {
        let controller = self.proxy.client.metadata().controller_id;
        self.resource(
            "KafkaCluster",
            "",
            "",
            json!({
                "controller": self.related(&format!("/brokers/{controller}")),
                "acls": self.related("/acls"),
                "brokers": self.related("/brokers"),
                "broker_configs": self.related("/broker-configs"),
                "consumer_groups": self.related("/consumer-groups"),
                "topics": self.related("/topics"),
                "partition_reassignments": self.related("/topics/-/partitions/-/reassignment"),
            }),
        )
    }

    async fn brokers(&self, path: &[&str]) -> Routed {
        let brokers = self.proxy.brokers().await?;
        let broker = |broker: &client::BrokerNode| {
            let path = format!("/brokers/{}", broker.id);
            self.resource(
                "KafkaBroker",
                &path,
                &format!("/broker={}", broker.id),
                json!({
                    "broker_id": broker.id, "host": broker.host, "port": broker.port, "rack": broker.rack,
                    "configs": self.related(&format!("{path}/configs")),
                    "partition_replicas": self.related(&format!("{path}/partition-replicas")),
                }),
            )
        };
        let known = |id: &str| brokers.iter().find(|broker| broker.id.to_string() == id).ok_or_else(Failure::not_found);
        match path {
            [] => {
                self.get(async || {
                    Ok(self.list("KafkaBrokerList", &self.path("/brokers"), brokers.iter().map(broker).collect()))
                })
                .await
            }
            [id] => self.get(async || Ok(broker(known(id)?))).await,
            [id, "configs", rest @ ..] => {
                let id = known(id)?.id;
                let place = ConfigurableResource {
                    resource: ConfigResource::Broker(Some(id)),
                    kind: "KafkaBrokerConfig",
                    path: format!("/brokers/{id}/configs"),
                    name: format!("/broker={id}/config"),
                    field: ("broker_id", json!(id)),
                };
                self.configs(&place, rest).await
            }
            [id, "partition-replicas"] => {
                let id = known(id)?.id;
                let mut replicas = Vec::new();
                for topic in self.proxy.admin.list_topics().await? {
                    let own = topic.partitions.iter().filter(|partition| partition.replicas.contains(&id));
                    replicas.extend(own.map(|partition| self.replica(&topic.name, partition, id)));
                }
                let path = self.path(&format!("/brokers/{id}/partition-replicas"));
                self.get(async || Ok(self.list("KafkaReplicaList", &path, replicas))).await
            }
            _ => Err(Failure::not_found()),
        }
    }

    async fn topics(&self, path: &[&str]) -> Routed {
        let admin = &self.proxy.admin;
        match (self.method, path) {
            ("GET", []) => {
                let topics = admin.list_topics().await?;
                let topics = topics.iter().map(|topic| self.topic(topic)).collect();
                Ok(Reply::ok(self.list("KafkaTopicList", &self.path("/topics"), topics)))
            }
            ("POST", []) => self.create_topic().await,
            ("GET", [name]) => Ok(Reply::ok(self.topic(&admin.describe_topic(name).await?))),
            ("DELETE", [name]) => {
                admin.delete_topic(name).await?;
                Ok(Reply::done())
            }
            ("PATCH", [name]) => {
                let count = number(&self.json(&["partitions_count"])?, "partitions_count")?;
                let count = count.ok_or_else(|| Failure::new(400, "partitions_count is missing"))?;
                admin.create_partitions(name, count, false).await?;
                Ok(Reply::ok(self.topic(&admin.describe_topic(name).await?)))
            }
            ("POST", [name, "configs:alter"]) => self.alter(&topic_configs(name)).await,
            (_, [name, "configs", rest @ ..]) => self.configs(&topic_configs(name), rest).await,
            ("GET", [name, "partitions", number, "reassignment"]) => self.moves(name, number).await,
            ("GET", [name, "partitions", rest @ ..]) => self.partitions(&admin.describe_topic(name).await?, rest),
            (_, [] | [_]) => Err(Failure::wrong_method()),
            _ => Err(Failure::not_found()),
        }
    }

    fn topic(&self, topic: &TopicMetadata) -> Value {
        let path = format!("/topics/{}", topic.name);
        self.resource(
            "KafkaTopic",
            &path,
            &format!("/topic={}", topic.name),
            json!({
                "topic_name": topic.name,
                "is_internal": topic.internal,
                "replication_factor": topic.partitions.first().map_or(0, |partition| partition.replicas.len()),
                "partitions_count": topic.partitions.len(),
                "partitions": self.related(&format!("{path}/partitions")),
                "configs": self.related(&format!("{path}/configs")),
                "partition_reassignments": self.related(&format!("{path}/partitions/-/reassignment")),
                "authorized_operations": [],
            }),
        )
    }

    async fn create_topic(&self) -> Routed {
        let known = ["topic_name", "partitions_count", "replication_factor", "configs", "validate_only"];
        let body = self.json(&known)?;
        let name = body.get("topic_name").and_then(Value::as_str);
        let name = name.ok_or_else(|| Failure::new(400, "topic_name is missing"))?.to_owned();
        let is_only_asked = match body.get("validate_only") {
            None | Some(Value::Null) => false,
            Some(Value::Bool(is_only_asked)) => *is_only_asked,
            Some(_) => return Err(Failure::new(400, "validate_only must be true or false")),
        };
        let topic = NewTopic {
            name: name.clone(),
            partitions: number(&body, "partitions_count")?,
            replication_factor: number(&body, "replication_factor")?,
            configs: changes(body.get("configs"))?
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)))
                .collect(),
            ..NewTopic::default()
        };
        let created = self.proxy.admin.create_topic(&topic, is_only_asked).await?;
        if !is_only_asked {
            let described = self.proxy.admin.describe_topic(&name).await?;
            return Ok(Reply { status: 201, ..Reply::ok(self.topic(&described)) });
        }
        let mut resource = self.topic(&TopicMetadata { name, id: created.id, internal: false, partitions: Vec::new() });
        resource["partitions_count"] = json!(created.partitions);
        resource["replication_factor"] = json!(created.replication_factor);
        Ok(Reply::ok(resource))
    }

    fn replica(&self, topic: &str, partition: &PartitionMetadata, broker: i32) -> Value {
        let number = partition.partition;
        self.resource(
            "KafkaReplica",
            &format!("/topics/{topic}/partitions/{number}/replicas/{broker}"),
            &format!("/topic={topic}/partition={number}/replica={broker}"),
            json!({
                "topic_name": topic, "partition_id": number, "broker_id": broker,
                "is_leader": broker == partition.leader, "is_in_sync": partition.isr.contains(&broker),
                "broker": self.related(&format!("/brokers/{broker}")),
            }),
        )
    }

    fn partitions(&self, topic: &TopicMetadata, path: &[&str]) -> Routed {
        let place =
            |partition: &PartitionMetadata| format!("/topics/{}/partitions/{}", topic.name, partition.partition);
        let shown = |partition: &PartitionMetadata| {
            let path = place(partition);
            self.resource(
                "KafkaPartition",
                &path,
                &format!("/topic={}/partition={}", topic.name, partition.partition),
                json!({
                    "topic_name": topic.name, "partition_id": partition.partition,
                    "leader": self.related(&format!("{path}/replicas/{}", partition.leader)),
                    "replicas": self.related(&format!("{path}/replicas")),
                    "reassignment": self.related(&format!("{path}/reassignment")),
                }),
            )
        };
        let find = |number: &str| {
            let found = topic.partitions.iter().find(|partition| partition.partition.to_string() == number);
            found.ok_or_else(Failure::not_found)
        };
        Ok(Reply::ok(match path {
            [] => {
                let path = self.path(&format!("/topics/{}/partitions", topic.name));
                self.list("KafkaPartitionList", &path, topic.partitions.iter().map(shown).collect())
            }
            [number] => shown(find(number)?),
            [number, "replicas"] => {
                let partition = find(number)?;
                let replicas =
                    partition.replicas.iter().map(|broker| self.replica(&topic.name, partition, *broker)).collect();
                self.list("KafkaReplicaList", &self.path(&format!("{}/replicas", place(partition))), replicas)
            }
            [number, "replicas", broker] => {
                let partition = find(number)?;
                let broker = partition.replicas.iter().find(|replica| replica.to_string() == **broker);
                self.replica(&topic.name, partition, *broker.ok_or_else(Failure::not_found)?)
            }
            _ => return Err(Failure::not_found()),
        }))
    }

    async fn configs(&self, of: &ConfigurableResource, path: &[&str]) -> Routed {
        let admin = &self.proxy.admin;
        let set = async |name: &str, value: Option<String>| {
            admin.alter_configs(&of.resource, &BTreeMap::from([(name.to_owned(), value)])).await?;
            Ok(Reply::done())
        };
        match (self.method, path) {
            ("GET", []) => {
                let entries = admin.describe_configs(&of.resource).await?;
                let data = entries.iter().map(|entry| self.config(of, entry)).collect();
                Ok(Reply::ok(self.list(&format!("{}List", of.kind), &self.path(&of.path), data)))
            }
            ("GET", [name]) => {
                let entries = admin.describe_configs(&of.resource).await?;
                let entry = entries.iter().find(|entry| entry.name == *name).ok_or_else(Failure::not_found)?;
                Ok(Reply::ok(self.config(of, entry)))
            }
            ("PUT", [name]) => {
                let body = self.json(&["value"])?;
                let value = body.get("value").and_then(text).ok_or_else(|| Failure::new(400, "value is missing"))?;
                set(name, Some(value)).await
            }
            ("DELETE", [name]) => set(name, None).await,
            (_, [] | [_]) => Err(Failure::wrong_method()),
            _ => Err(Failure::not_found()),
        }
    }

    fn config(&self, of: &ConfigurableResource, entry: &ConfigEntry) -> Value {
        let synonyms: Vec<Value> = entry
            .synonyms
            .iter()
            .map(|one| json!({"name": one.name, "value": one.value, "source": one.source.name()}))
            .collect();
        let path = format!("{}/{}", of.path, entry.name);
        self.resource(of.kind, &path, &format!("{}={}", of.name, entry.name), json!({
            "name": entry.name, "value": entry.value, "is_read_only": entry.read_only, "is_sensitive": entry.sensitive,
            "source": entry.source.name(), "synonyms": synonyms, of.field.0: of.field.1, "is_default": entry.source.is_default(),
        }))
    }

    async fn alter(&self, of: &ConfigurableResource) -> Routed {
        let changes = changes(self.json(&["data"])?.get("data"))?;
        self.proxy.admin.alter_configs(&of.resource, &changes).await?;
        Ok(Reply::done())
    }
}

/// A resource that has configs.
struct ConfigurableResource {
    resource: ConfigResource,
    kind: &'static str,
    /// The path of the config list.
    path: String,
    /// The resource name prefix of each config.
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

/// Returns the cluster-wide default broker configs. A per-broker value takes precedence.
fn configs_of_all_brokers() -> ConfigurableResource {
    ConfigurableResource {
        resource: ConfigResource::Broker(None),
        kind: "KafkaClusterConfig",
        path: "/broker-configs".to_owned(),
        name: "/broker-config".to_owned(),
        field: ("config_type", json!("BROKER")),
    }
}

/// Parses config changes. `None` resets a config to its default.
fn changes(list: Option<&Value>) -> Result<BTreeMap<String, Option<String>>, Failure> {
    let change = |change: &Value| {
        only(change, &["name", "value", "operation"])?;
        let name = change.get("name").and_then(Value::as_str);
        let name = name.ok_or_else(|| Failure::new(400, "a config entry is missing its name"))?;
        let value = match change.get("operation").and_then(text).as_deref() {
            None | Some("SET") => change.get("value").and_then(text),
            Some("DELETE") => None,
            Some(other) => return Err(Failure::new(400, format!("invalid operation {other}: expected SET or DELETE"))),
        };
        Ok((name.to_owned(), value))
    };
    match list {
        None | Some(Value::Null) => Ok(BTreeMap::new()),
        Some(Value::Array(list)) => list.iter().map(change).collect(),
        Some(_) => Err(Failure::new(400, "configs must be a list")),
    }
}

/// Parses an optional numeric field.
fn number<T: TryFrom<i64>>(body: &Value, name: &str) -> Result<Option<T>, Failure> {
    let Some(value) = body.get(name).filter(|value| !value.is_null()) else { return Ok(None) };
    let number = value.as_i64().and_then(|number| T::try_from(number).ok());
    number.map(Some).ok_or_else(|| Failure::new(400, format!("{name} cannot be {value}")))
}
