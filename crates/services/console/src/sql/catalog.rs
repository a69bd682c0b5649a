//! The SQL catalog and the persistent queries, as far as the user may see them.

use super::reason_to_reject_changes;
use crate::UserContext;
use crate::caller::Caller;
use crate::json_fields::array_items;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::sql_executor::SqlRequest;
use crate::topics::is_internal_topic;
use axum::http::Method;
use client::TopicMetadata;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The response to these statements has the layout that [`Catalog`] expects.
const STATEMENTS: &str = "SHOW STREAMS; SHOW TABLES; SHOW QUERIES; SHOW VIEWS;";

/// The SQL server's response to [`STATEMENTS`], or null if the cluster has no SQL server.
pub(super) struct Catalog(Value);

#[derive(Serialize)]
struct SourceList<'a> {
    has_server: bool,
    sources: Vec<SourceView<'a>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum SourceView<'a> {
    /// A stream, table or view, with the values that the SQL server reported.
    Declared {
        name: &'a Value,
        kind: &'static str,
        topic: &'a Value,
        format: &'a Value,
    },
    PlainView {
        name: &'a Value,
        kind: &'static str,
    },
    Topic {
        name: &'a str,
        kind: &'static str,
        is_internal: bool,
    },
}

#[derive(Serialize)]
struct QueryList<'a> {
    has_server: bool,
    queries: Vec<QueryView<'a>>,
}

/// A persistent query, with the values that the SQL server reported.
#[derive(Serialize)]
struct QueryView<'a> {
    id: &'a Value,
    state: &'a Value,
    statement: &'a Value,
    group: &'a Value,
    sources: Vec<QuerySource<'a>>,
    sink: QuerySink<'a>,
    error: &'a Value,
    skipped: &'a Value,
    dead_letter_topic: &'a Value,
    /// Whether the query maintains a materialized view. Such a query is dropped with its view, not terminated.
    is_view: bool,
    /// Whether the user may pause, resume and terminate the query in this console.
    can_control: bool,
}

#[derive(Serialize)]
struct QuerySource<'a> {
    name: &'a Value,
    topic: Option<&'a str>,
}

#[derive(Serialize)]
struct QuerySink<'a> {
    name: &'a Value,
    topic: &'a Value,
}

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

        let listings = service.settings.sql_executor()?.list(request).await;
        let listings = listings.map_err(|error| HttpError::new(503, error.to_string()))?;
        Ok(Catalog(listings.unwrap_or_default()))
    }

    /// Responds with the streams, tables, views and topics that a statement can read.
    pub(super) async fn sources_response(&self, ctx: &UserContext) -> HandlerResult {
        let topics = ctx.admin.list_topics().await?;

        let mut sources: Vec<SourceView<'_>> = self.sources().map(declared_source).collect();
        sources.extend(self.plain_views());
        sources.extend(topics.iter().map(topic_source));

        Ok(ok_json_response(&SourceList {
            has_server: !self.0.is_null(),
            sources,
        }))
    }

    /// Responds with the persistent queries. The topic of a source is null if the user may not see that source.
    pub(super) async fn queries_response(&self, caller: &Caller) -> HandlerResult {
        let Caller { service, ctx, .. } = caller;

        let mut declared_topics = BTreeMap::new();
        for source in self.sources() {
            if let (Some(name), Some(topic)) = (source["name"].as_str(), source["topic"].as_str()) {
                declared_topics.insert(name, topic);
            }
        }

        // A source that was not declared is a topic. Only such a source needs the list of topics.
        let are_all_declared = self
            .queries()
            .flat_map(|query| array_items(&query["sources"]))
            .filter_map(Value::as_str)
            .all(|name| declared_topics.contains_key(name));
        let topics = if are_all_declared {
            Vec::new()
        } else {
            ctx.admin.list_topics().await?
        };

        let views = self.sources().filter(|source| source["isView"] == true);
        let view_names: BTreeSet<_> = views.filter_map(|view| view["name"].as_str()).collect();

        let accepts_changes = reason_to_reject_changes(service, &Method::POST).is_none();
        let queries = self.queries().map(|query| {
            let mut view = query_view(query, &declared_topics, &view_names, &topics);
            view.can_control &= accepts_changes;
            view
        });
        Ok(ok_json_response(&QueryList {
            has_server: !self.0.is_null(),
            queries: queries.collect(),
        }))
    }

    fn sources(&self) -> impl Iterator<Item = &Value> {
        array_items(&self.0[0]["streams"]).chain(array_items(&self.0[1]["tables"]))
    }

    fn plain_views(&self) -> impl Iterator<Item = SourceView<'_>> {
        let views = array_items(&self.0[3]["views"]).filter(|view| view["type"] == "VIEW");

        views.map(|view| SourceView::PlainView {
            name: &view["name"],
            kind: "plain_view",
        })
    }

    fn queries(&self) -> impl Iterator<Item = &Value> {
        array_items(&self.0[2]["queries"])
    }
}

fn declared_source(source: &Value) -> SourceView<'_> {
    let kind = if source["isView"] == true {
        "view"
    } else if source["type"] == "TABLE" {
        "table"
    } else {
        "stream"
    };

    SourceView::Declared {
        name: &source["name"],
        kind,
        topic: &source["topic"],
        format: &source["valueFormat"],
    }
}

fn topic_source(topic: &TopicMetadata) -> SourceView<'_> {
    SourceView::Topic {
        name: &topic.name,
        kind: "topic",
        is_internal: topic.internal || is_internal_topic(&topic.name),
    }
}

/// Describes a persistent query. `declared_topics` maps the names of streams, tables and views to their topics.
fn query_view<'a>(
    query: &'a Value,
    declared_topics: &BTreeMap<&str, &'a str>,
    view_names: &BTreeSet<&str>,
    topics: &'a [TopicMetadata],
) -> QueryView<'a> {
    let mut sources = Vec::new();
    for name in array_items(&query["sources"]) {
        let topic = name
            .as_str()
            .and_then(|name| source_topic(name, declared_topics, topics));
        sources.push(QuerySource { name, topic });
    }

    let sink = &query["sinks"][0];
    QueryView {
        id: &query["id"],
        state: &query["state"],
        statement: &query["queryString"],
        group: &query["consumerGroupId"],
        sources,
        sink: QuerySink {
            name: sink,
            topic: &query["sinkKafkaTopics"][0],
        },
        error: &query["queryErrors"][0]["errorMessage"],
        skipped: &query["skippedRecords"],
        dead_letter_topic: &query["deadLetterTopic"],
        is_view: sink.as_str().is_some_and(|name| view_names.contains(name)),
        can_control: query["canControl"] == true,
    }
}

/// Returns the topic that the source `name` reads. An exact match is preferred to one that differs in case.
fn source_topic<'a>(
    name: &str,
    declared_topics: &BTreeMap<&str, &'a str>,
    topics: &'a [TopicMetadata],
) -> Option<&'a str> {
    if let Some(topic) = declared_topics.get(name) {
        return Some(topic);
    }

    // A source that was not declared is a topic, whose name is case-insensitive unless it was quoted.
    let matching = topics
        .iter()
        .map(|topic| &*topic.name)
        .filter(|topic| topic.eq_ignore_ascii_case(name));
    matching.min_by_key(|topic| *topic != name)
}
