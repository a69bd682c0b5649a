//! The SQL catalog and the persistent queries, as far as the user may see them.

use super::{SqlRequest, executor};
use crate::UserContext;
use crate::caller::Caller;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::topics::is_internal_topic;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use types::CollectMap;

/// The response to these statements has the layout that [`Catalog`] expects.
const STATEMENTS: &str = "SHOW STREAMS; SHOW TABLES; SHOW QUERIES;";

/// The SQL server's response to [`STATEMENTS`], or null if the cluster has no SQL server.
pub(super) struct Catalog(Value);

impl Catalog {
    pub(super) async fn load(caller: &Caller) -> Result<Catalog, HttpError> {
        let Caller { service, ctx, .. } = caller;
        let request = SqlRequest {
            principal: ctx.user.to_string(),
            credentials: caller.credentials.clone(),
            host: caller.client_ip,
            client: ctx.client.clone(),
            statement: STATEMENTS.to_owned(),
            is_read_only: true,
            settings: Value::Null,
            masks: service.settings.masks.clone(),
        };
        let listings = executor(service)?.list(request).await;
        Ok(Catalog(
            listings
                .map_err(|error| HttpError::new(503, error.to_string()))?
                .unwrap_or_default(),
        ))
    }

    /// Responds with the streams, tables, views and topics that a statement can read.
    pub(super) async fn sources_response(&self, ctx: &UserContext) -> HandlerResult {
        let source = |source: &Value| {
            let kind = if source["isView"] == true {
                "view"
            } else if source["type"] == "TABLE" {
                "table"
            } else {
                "stream"
            };
            json!({"name": source["name"], "kind": kind, "topic": source["topic"], "format": source["valueFormat"]})
        };
        let topic = |topic: &client::TopicMetadata| {
            let is_internal = topic.internal || is_internal_topic(&topic.name);
            json!({"name": topic.name, "kind": "topic", "is_internal": is_internal})
        };
        let topics = ctx.admin.list_topics().await?;
        let sources: Vec<Value> = self
            .sources()
            .map(source)
            .chain(topics.iter().map(topic))
            .collect();
        Ok(ok_json_response(
            &json!({"has_server": !self.0.is_null(), "sources": sources}),
        ))
    }

    /// Responds with the persistent queries. The topic of a source is null if the user may not see that source.
    pub(super) async fn queries_response(&self, ctx: &UserContext) -> HandlerResult {
        let declared: BTreeMap<&str, &str> = self
            .sources()
            .filter_map(|source| source["name"].as_str().zip(source["topic"].as_str()))
            .collect_map();
        let mut names = self
            .queries()
            .flat_map(|query| items(&query["sources"]))
            .filter_map(Value::as_str);
        let are_all_declared = names.all(|name| declared.contains_key(name));
        let topics = if are_all_declared {
            Vec::new()
        } else {
            ctx.admin.list_topics().await?
        };
        // A source that was not declared is a topic, whose name is case-insensitive unless it was quoted.
        let topic_of = |name: &str| {
            let matching = topics
                .iter()
                .map(|topic| &*topic.name)
                .filter(|topic| topic.eq_ignore_ascii_case(name));
            declared
                .get(name)
                .copied()
                .or_else(|| matching.min_by_key(|topic| *topic != name))
        };
        let source =
            |name: &Value| json!({"name": name, "topic": name.as_str().and_then(topic_of)});
        let query = |query: &Value| {
            json!({
                "id": query["id"],
                "state": query["state"],
                "statement": query["queryString"],
                "group": query["consumerGroupId"],
                "sources": items(&query["sources"]).map(source).collect::<Vec<_>>(),
                "sink": {"name": query["sinks"][0], "topic": query["sinkKafkaTopics"][0]},
                "error": query["queryErrors"][0]["errorMessage"],
                "skipped": query["skippedRecords"],
                "dead_letter_topic": query["deadLetterTopic"],
            })
        };
        let queries: Vec<Value> = self.queries().map(query).collect();
        Ok(ok_json_response(
            &json!({"has_server": !self.0.is_null(), "queries": queries}),
        ))
    }

    fn sources(&self) -> impl Iterator<Item = &Value> {
        items(&self.0[0]["streams"]).chain(items(&self.0[1]["tables"]))
    }

    fn queries(&self) -> impl Iterator<Item = &Value> {
        items(&self.0[2]["queries"])
    }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
