//! v3 API: clusters, brokers, topics, configs and partitions as REST resources.

mod acls;
pub(crate) mod config_changes;
mod configs;
mod groups;
mod reassignments;

use crate::reply::{ProxyError, Reply, check_known_fields};
use crate::user_proxy::UserProxy;
use axum::body::Bytes;
use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use client::{BrokerNode, NewTopic, PartitionMetadata, TopicMetadata};
use config_changes::parse_config_changes;
use http_server::Request;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use types::CollectMap;

/// The extractor for the user's proxy. It rejects a path that names another cluster.
pub(crate) struct ClusterProxy(pub(crate) Arc<UserProxy>);

impl<S: Send + Sync> FromRequestParts<S> for ClusterProxy {
    type Rejection = ProxyError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<ClusterProxy, ProxyError> {
        #[derive(Deserialize)]
        struct Params {
            cluster: Option<String>,
        }

        let Path(Params { cluster }) = Path::from_request_parts(parts, state).await?;
        let proxy = UserProxy::of_request(parts);

        if cluster.is_some_and(|cluster| cluster != proxy.cluster_id()) {
            return Err(ProxyError::not_found());
        }
        Ok(ClusterProxy(proxy))
    }
}

/// The extractor for a request to a resource of this cluster. It reads the body.
pub(crate) struct V3Request {
    proxy: Arc<UserProxy>,
    http: Request,
    /// The proxy's base URL as seen by the client.
    base: String,
    body: Bytes,
}

impl<S: Send + Sync> FromRequestParts<S> for V3Request {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<V3Request, Response> {
        let Ok(http) = Request::from_request_parts(parts, state).await;
        let body = http
            .read_body()
            .await
            .map_err(|rejected| http_server::Response::from(rejected).into_response())?;

        let ClusterProxy(proxy) = ClusterProxy::from_request_parts(parts, state)
            .await
            .map_err(IntoResponse::into_response)?;

        Ok(V3Request {
            base: proxy.base_url(&http),
            proxy,
            http,
            body,
        })
    }
}

type HandlerResult = Result<Reply, ProxyError>;

impl V3Request {
    pub(crate) async fn list_clusters(self) -> Reply {
        Reply::ok(self.list_json(
            "KafkaClusterList",
            "/v3/clusters",
            vec![self.cluster_json()],
        ))
    }

    pub(crate) async fn get_cluster(self) -> Reply {
        Reply::ok(self.cluster_json())
    }

    /// Parses the body, rejecting fields that are not in `known`.
    fn parse_json_body(&self, known: &[&str]) -> Result<Value, ProxyError> {
        let json = serde_json::from_slice(&self.body);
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

    /// Responds with a list whose path is `rest` below the cluster.
    fn list_reply(&self, kind: &str, rest: &str, data: impl Iterator<Item = Value>) -> Reply {
        Reply::ok(self.list_json(kind, &self.cluster_path(rest), data.collect()))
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

    pub(crate) async fn list_brokers(self) -> HandlerResult {
        let brokers = self.proxy.brokers().await?;

        let brokers = brokers.iter().map(|broker| self.broker_json(broker));
        Ok(self.list_reply("KafkaBrokerList", "/brokers", brokers))
    }

    pub(crate) async fn get_broker(
        self,
        Path((_cluster, broker)): Path<(String, String)>,
    ) -> HandlerResult {
        let broker = find_broker(&self.proxy, &broker).await?;

        Ok(Reply::ok(self.broker_json(&broker)))
    }

    pub(crate) async fn list_broker_replicas(
        self,
        Path((_cluster, broker)): Path<(String, String)>,
    ) -> HandlerResult {
        let id = find_broker(&self.proxy, &broker).await?.id;

        let mut replicas = Vec::new();
        for topic in self.proxy.admin.list_topics().await? {
            let hosted = topic
                .partitions
                .iter()
                .filter(|partition| partition.replicas.contains(&id));
            replicas.extend(hosted.map(|partition| self.replica_json(&topic.name, partition, id)));
        }

        let path = format!("/brokers/{id}/partition-replicas");
        Ok(self.list_reply("KafkaReplicaList", &path, replicas.into_iter()))
    }

    fn broker_json(&self, broker: &BrokerNode) -> Value {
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
    }

    pub(crate) async fn list_topics(self) -> HandlerResult {
        let topics = self.proxy.admin.list_topics().await?;

        let topics = topics.iter().map(|topic| self.topic_json(topic));
        Ok(self.list_reply("KafkaTopicList", "/topics", topics))
    }

    pub(crate) async fn get_topic(
        self,
        Path((_cluster, topic)): Path<(String, String)>,
    ) -> HandlerResult {
        let topic = self.proxy.admin.describe_topic(&topic).await?;

        Ok(Reply::ok(self.topic_json(&topic)))
    }

    pub(crate) async fn delete_topic(
        self,
        Path((_cluster, topic)): Path<(String, String)>,
    ) -> HandlerResult {
        self.proxy.admin.delete_topic(&topic).await?;

        Ok(Reply::no_content())
    }

    pub(crate) async fn add_partitions(
        self,
        Path((_cluster, topic)): Path<(String, String)>,
    ) -> HandlerResult {
        let body = self.parse_json_body(&["partitions_count"])?;
        let count = parse_number_field(&body, "partitions_count")?
            .ok_or_else(|| ProxyError::new(400, "partitions_count is missing"))?;

        self.proxy
            .admin
            .create_partitions(&topic, count, false)
            .await?;

        let topic = self.proxy.admin.describe_topic(&topic).await?;
        Ok(Reply::ok(self.topic_json(&topic)))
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

    /// Creates the topic in the request body and describes it. With `validate_only`, only checks that this is possible.
    pub(crate) async fn create_topic(self) -> HandlerResult {
        let fields = [
            "topic_name",
            "partitions_count",
            "replication_factor",
            "configs",
            "validate_only",
        ];
        let body = self.parse_json_body(&fields)?;

        let Some(name) = body["topic_name"].as_str() else {
            return Err(ProxyError::new(400, "topic_name is missing"));
        };
        let validate_only = match body.get("validate_only") {
            None | Some(Value::Null) => false,
            Some(Value::Bool(validate_only)) => *validate_only,
            Some(_) => return Err(ProxyError::new(400, "validate_only must be true or false")),
        };
        let topic = Self::parse_new_topic(name, &body)?;

        let created = self.proxy.admin.create_topic(&topic, validate_only).await?;
        if !validate_only {
            let described = self.proxy.admin.describe_topic(name).await?;
            return Ok(Reply {
                status: 201,
                ..Reply::ok(self.topic_json(&described))
            });
        }

        // The topic does not exist, so the response is built from the result of the validation.
        let mut resource = self.topic_json(&TopicMetadata {
            name: topic.name,
            id: created.id,
            internal: false,
            partitions: Vec::new(),
        });
        resource["partitions_count"] = json!(created.partitions);
        resource["replication_factor"] = json!(created.replication_factor);
        Ok(Reply::ok(resource))
    }

    /// Returns the topic that a request body describes. Configs without a value are ignored.
    fn parse_new_topic(name: &str, body: &Value) -> Result<NewTopic, ProxyError> {
        Ok(NewTopic {
            name: name.to_owned(),
            partitions: parse_number_field(body, "partitions_count")?,
            replication_factor: parse_number_field(body, "replication_factor")?,
            configs: parse_config_changes(body.get("configs"))?
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)))
                .collect_map(),
            ..NewTopic::default()
        })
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

    pub(crate) async fn list_partitions(
        self,
        Path((_cluster, topic)): Path<(String, String)>,
    ) -> HandlerResult {
        let described = self.proxy.admin.describe_topic(&topic).await?;

        let path = format!("/topics/{topic}/partitions");
        let partitions = described
            .partitions
            .iter()
            .map(|partition| self.partition_json(&topic, partition));
        Ok(self.list_reply("KafkaPartitionList", &path, partitions))
    }

    pub(crate) async fn get_partition(
        self,
        Path((_cluster, topic, partition)): Path<(String, String, String)>,
    ) -> HandlerResult {
        let partition = self.find_partition(&topic, &partition).await?;

        Ok(Reply::ok(self.partition_json(&topic, &partition)))
    }

    pub(crate) async fn list_replicas(
        self,
        Path((_cluster, topic, partition)): Path<(String, String, String)>,
    ) -> HandlerResult {
        let partition = self.find_partition(&topic, &partition).await?;

        let path = format!(
            "/topics/{topic}/partitions/{}/replicas",
            partition.partition
        );
        let replicas = partition
            .replicas
            .iter()
            .map(|broker| self.replica_json(&topic, &partition, *broker));
        Ok(self.list_reply("KafkaReplicaList", &path, replicas))
    }

    pub(crate) async fn get_replica(
        self,
        Path((_cluster, topic, partition, broker)): Path<(String, String, String, String)>,
    ) -> HandlerResult {
        let partition = self.find_partition(&topic, &partition).await?;
        let broker = partition
            .replicas
            .iter()
            .find(|replica| replica.to_string() == broker)
            .ok_or_else(ProxyError::not_found)?;

        Ok(Reply::ok(self.replica_json(&topic, &partition, *broker)))
    }

    async fn find_partition(
        &self,
        topic: &str,
        number: &str,
    ) -> Result<PartitionMetadata, ProxyError> {
        let topic = self.proxy.admin.describe_topic(topic).await?;

        topic
            .partitions
            .iter()
            .find(|partition| partition.partition.to_string() == number)
            .cloned()
            .ok_or_else(ProxyError::not_found)
    }

    fn partition_json(&self, topic: &str, partition: &PartitionMetadata) -> Value {
        let number = partition.partition;
        let path = format!("/topics/{topic}/partitions/{number}");
        self.resource_json(
            "KafkaPartition",
            &path,
            &format!("/topic={topic}/partition={number}"),
            json!({
                "topic_name": topic, "partition_id": number,
                "leader": self.related_link(&format!("{path}/replicas/{}", partition.leader)),
                "replicas": self.related_link(&format!("{path}/replicas")),
                "reassignment": self.related_link(&format!("{path}/reassignment")),
            }),
        )
    }
}

/// Returns the unfenced broker whose ID is written as `id` in a path.
async fn find_broker(proxy: &UserProxy, id: &str) -> Result<BrokerNode, ProxyError> {
    let brokers = proxy.brokers().await?;

    brokers
        .into_iter()
        .find(|broker| broker.id.to_string() == id)
        .ok_or_else(ProxyError::not_found)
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
