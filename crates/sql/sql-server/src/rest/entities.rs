//! Response entities of `/ksql` for each kind of statement.

use crate::error::Error;
use crate::kept::StoredQuery;
use crate::running::{State, no_query};
use crate::session::Session;
use crate::shared::Changed;
use client::Admin;
use serde_json::{Map, Value as Json, json};
use sql_planner::{About, Outcome, Source, Type};
use std::sync::Arc;

/// Returns the entity for a statement that changed the cluster's SQL state.
pub(super) fn changed(changed: &Changed, statement: &str) -> Json {
    json!({
        "@type": "currentStatus",
        "statementText": statement,
        "commandId": changed.command,
        "commandStatus": { "status": "SUCCESS", "message": changed.message, "queryId": changed.query },
        "commandSequenceNumber": changed.number,
        "warnings": [],
    })
}

/// Returns the entity for a read-only statement.
pub(super) async fn shown(session: &Session, outcome: Outcome, statement: &str) -> Result<Json, Error> {
    let mut entity = match outcome {
        Outcome::Table { about, rows, .. } => table(session, &about, &rows).await?,
        Outcome::Topics => topics(session).await?,
        Outcome::Queries => {
            let queries = session.queries().await;
            let queries: Vec<Json> = queries.iter().map(|(query, state)| listed(query, state)).collect();
            json!({ "@type": "queries", "queries": queries })
        }
        Outcome::ExplainQuery(id) => explained(session, &id).await?,
        Outcome::Done(text) => {
            json!({ "@type": "currentStatus", "commandStatus": { "status": "SUCCESS", "message": text } })
        }
        _ => return Err(Error::said("this statement is not for a server")),
    };
    entity["statementText"] = json!(statement);
    entity["warnings"] = json!([]);
    Ok(entity)
}

fn listed(query: &StoredQuery, state: &State) -> Json {
    json!({
        "queryString": query.statement,
        "sinks": [query.into],
        "sinkKafkaTopics": [query.topic],
        "id": query.id,
        "statusCount": { state.word(): 1 },
        "queryType": "PERSISTENT",
        "state": state.word(),
        "consumerGroupId": query.application,
    })
}

async fn explained(session: &Session, id: &str) -> Result<Json, Error> {
    let found = session.queries().await.into_iter().find(|(query, _)| query.id.eq_ignore_ascii_case(id));
    let (query, state): (Arc<StoredQuery>, State) = found.ok_or_else(|| no_query(id))?;
    let errors = match &state {
        State::Failed(why) => json!([{ "errorMessage": why, "type": "SYSTEM" }]),
        State::Running | State::Paused => json!([]),
    };
    Ok(json!({ "@type": "queryDescription", "queryDescription": {
        "id": query.id,
        "statementText": query.statement,
        "fields": session.catalog.source(&query.into).map(|source| fields(source)),
        "sources": query.reads,
        "sinks": [query.into],
        "topology": query.layout(),
        "overriddenProperties": query.settings(),
        "queryType": "PERSISTENT",
        "queryErrors": errors,
        "state": state.word(),
        "consumerGroupId": query.application,
    }}))
}

async fn topics(session: &Session) -> Result<Json, Error> {
    let topics = Admin::new(session.client.clone()).list_topics().await?;
    let listed = topics.iter().filter(|topic| !topic.internal).map(|topic| {
        let replicas: Vec<usize> = topic.partitions.iter().map(|partition| partition.replicas.len()).collect();
        json!({ "name": topic.name, "replicaInfo": replicas })
    });
    Ok(json!({ "@type": "kafka_topics", "topics": listed.collect::<Vec<Json>>() }))
}

async fn table(session: &Session, about: &About, rows: &[Vec<String>]) -> Result<Json, Error> {
    let sources = |is_table: bool| {
        let sources = session.catalog.sources().filter(|source| source.is_table == is_table);
        sources.map(|source| source_info(source)).collect::<Vec<Json>>()
    };
    let pairs = || rows.iter().map(|row| json!({ "name": row[0], "value": row[1] })).collect::<Vec<Json>>();
    Ok(match about {
        About::Streams => json!({ "@type": "streams", "streams": sources(false) }),
        About::Tables => json!({ "@type": "tables", "tables": sources(true) }),
        About::Types => {
            let types = rows.iter().map(|row| (row[0].clone(), json!({ "schema": row[1] })));
            json!({ "@type": "type_list", "types": types.collect::<Map<String, Json>>() })
        }
        About::Settings => json!({ "@type": "properties", "properties": pairs() }),
        About::Variables => json!({ "@type": "variables", "variables": pairs() }),
        About::Functions => {
            let functions = rows.iter().map(|row| json!({ "name": row[0], "type": "SCALAR", "about": row[1] }));
            json!({ "@type": "function_names", "functions": functions.collect::<Vec<Json>>() })
        }
        About::Columns(name) => {
            let source = session.catalog.source(name).ok_or_else(|| Error::said(format!("there is no {name}")))?;
            described(session, source).await
        }
    })
}

fn source_info(source: &Source) -> Json {
    let (key, value) = source.formats();
    json!({
        "type": if source.is_table { "TABLE" } else { "STREAM" },
        "name": source.name,
        "topic": source.topic,
        "keyFormat": key,
        "valueFormat": value,
        "isWindowed": source.windowing().is_some(),
    })
}

async fn described(session: &Session, source: &Source) -> Json {
    let queries = session.queries().await;
    let those = |is_one: &dyn Fn(&StoredQuery) -> bool| {
        let those = queries.iter().filter(|(query, _)| is_one(query));
        those.map(|(query, state)| listed(query, state)).collect::<Vec<Json>>()
    };
    let mut description = source_info(source);
    let topic = session.client.refresh_topic(&source.topic, false).await.ok();
    let replicas = topic.as_ref().and_then(|topic| topic.partitions.first()).map_or(0, |first| first.replicas.len());
    for (name, value) in [
        ("readQueries", json!(those(&|query| query.reads.contains(&source.name)))),
        ("writeQueries", json!(those(&|query| query.into == source.name))),
        ("fields", json!(fields(source))),
        ("partitions", json!(topic.map_or(0, |topic| topic.partitions.len()))),
        ("replication", json!(replicas)),
        ("statement", json!(source.declaration())),
        ("extended", json!(false)),
    ] {
        description[name] = value;
    }
    json!({ "@type": "sourceDescription", "sourceDescription": description })
}

fn fields(source: &Source) -> Vec<Json> {
    let field = |(name, of, is_key): (&str, &Type, bool)| match is_key {
        true => json!({ "name": name, "schema": schema(of), "type": "KEY" }),
        false => json!({ "name": name, "schema": schema(of) }),
    };
    source.fields().map(field).collect()
}

/// Describes a type in ksqlDB's JSON format.
fn schema(of: &Type) -> Json {
    let (name, fields, member) = match of {
        Type::Array(of) => ("ARRAY", Json::Null, schema(of)),
        Type::Map(_, of) => ("MAP", Json::Null, schema(of)),
        Type::Struct(fields) => {
            let fields = fields.iter().map(|(name, of)| json!({ "name": name, "schema": schema(of) }));
            ("STRUCT", fields.collect::<Vec<Json>>().into(), Json::Null)
        }
        Type::Decimal(precision, scale) => {
            let parameters = json!({ "precision": precision, "scale": scale });
            return json!({ "type": "DECIMAL", "fields": null, "memberSchema": null, "parameters": parameters });
        }
        other => return json!({ "type": other.to_string(), "fields": null, "memberSchema": null }),
    };
    json!({ "type": name, "fields": fields, "memberSchema": member })
}
