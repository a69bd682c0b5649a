//! Builds the JSON objects, called entities in ksqlDB, that the `/ksql` endpoint returns for each kind of statement.

use crate::error::Error;
use crate::query_resources::dead_letter_topic;
use crate::query_runner::{QueryState, query_not_found};
use crate::session::Session;
use crate::shared_state::CommandResult;
use crate::stored_state::StoredQuery;
use serde_json::{Map, Value as Json, json};
use sql_planner::{ListingKind, Source, StatementOutcome, Type};

/// Returns the JSON response object for a statement that changed the cluster's streams, tables, types or queries.
pub(super) fn command_entity(changed: &CommandResult, statement: &str) -> Json {
    json!({
        "@type": "currentStatus",
        "statementText": statement,
        "commandId": changed.command,
        "commandStatus": { "status": "SUCCESS", "message": changed.message, "queryId": changed.query },
        "commandSequenceNumber": changed.sequence_number,
        "warnings": [],
    })
}

/// Returns the JSON response object for a statement whose result is a message.
pub(super) fn status_entity(message: &str, warnings: &[String], statement: &str) -> Json {
    let warnings: Vec<Json> = warnings
        .iter()
        .map(|warning| json!({ "message": warning }))
        .collect();
    json!({
        "@type": "currentStatus",
        "commandStatus": { "status": "SUCCESS", "message": message },
        "statementText": statement,
        "warnings": warnings,
    })
}

/// Returns the JSON response object for a read-only statement.
pub(super) async fn read_only_statement_entity(
    session: &Session,
    outcome: StatementOutcome,
    statement: &str,
) -> Result<Json, Error> {
    let mut entity = match outcome {
        StatementOutcome::Table {
            listing_kind, rows, ..
        } => listing_entity(session, &listing_kind, &rows).await?,
        StatementOutcome::Topics => topics_entity(session).await?,
        StatementOutcome::Queries => {
            let queries = session.queries().await;
            let queries: Vec<Json> = queries
                .iter()
                .map(|(query, state)| query_summary_json(session, query, state))
                .collect();
            json!({ "@type": "queries", "queries": queries })
        }
        StatementOutcome::ExplainQuery(id) => explain_entity(session, &id).await?,
        StatementOutcome::Done(text) => return Ok(status_entity(&text, &[], statement)),
        _ => {
            return Err(Error::other(
                "this statement is not supported by the server",
            ));
        }
    };

    entity["statementText"] = json!(statement);
    entity["warnings"] = json!([]);
    Ok(entity)
}

/// Returns a query's counts of skipped records as an object with a field for each reason.
fn skipped_records_json(session: &Session, query: &StoredQuery) -> Json {
    let counts = session.skipped_records(query);
    let reasons = streams_dsl::SkipReason::ALL.into_iter();
    Json::Object(
        reasons
            .map(|reason| (reason.name().to_owned(), json!(counts.get(reason))))
            .collect(),
    )
}

fn query_errors_json(state: &QueryState) -> Json {
    match state.reason() {
        Some(reason) => json!([{ "errorMessage": reason, "type": "SYSTEM" }]),
        None => json!([]),
    }
}

fn query_summary_json(session: &Session, query: &StoredQuery, state: &QueryState) -> Json {
    json!({
        "queryString": query.statement,
        "sources": query.reads,
        "sinks": [query.into],
        "sinkKafkaTopics": [query.topic],
        "id": query.id,
        "statusCount": { state.ksql_name(): 1 },
        "queryType": "PERSISTENT",
        "state": state.ksql_name(),
        "consumerGroupId": query.application,
        "queryErrors": query_errors_json(state),
        "skippedRecords": skipped_records_json(session, query),
        "deadLetterTopic": dead_letter_topic(&query.application),
        "canControl": session.may_control(query),
    })
}

async fn explain_entity(session: &Session, id: &str) -> Result<Json, Error> {
    let queries = session.queries().await;
    let Some((query, state)) = queries
        .into_iter()
        .find(|(query, _)| query.id.eq_ignore_ascii_case(id))
    else {
        return Err(query_not_found(id));
    };

    Ok(json!({ "@type": "queryDescription", "queryDescription": {
        "id": query.id,
        "statementText": query.statement,
        "fields": session.catalog.source(&query.into).map(|source| source_fields_json(source)),
        "sources": query.reads,
        "sinks": [query.into],
        "topology": query.state_layout(),
        "overriddenProperties": query.settings(),
        "queryType": "PERSISTENT",
        "queryErrors": query_errors_json(&state),
        "skippedRecords": skipped_records_json(session, &query),
        "deadLetterTopic": dead_letter_topic(&query.application),
        "state": state.ksql_name(),
        "consumerGroupId": query.application,
    }}))
}

async fn topics_entity(session: &Session) -> Result<Json, Error> {
    let topics = session.visible_topics().await?;
    let listed = topics.iter().map(|topic| {
        let replicas: Vec<usize> = topic
            .partitions
            .iter()
            .map(|partition| partition.replicas.len())
            .collect();
        json!({ "name": topic.name, "replicaInfo": replicas })
    });
    Ok(json!({ "@type": "kafka_topics", "topics": listed.collect::<Vec<Json>>() }))
}

async fn listing_entity(
    session: &Session,
    listing_kind: &ListingKind,
    rows: &[Vec<String>],
) -> Result<Json, Error> {
    let entity = match listing_kind {
        ListingKind::Streams => {
            let streams = session.catalog.sources().filter(|source| !source.is_table);
            let streams: Vec<Json> = streams.map(|source| source_info(source)).collect();
            json!({ "@type": "streams", "streams": streams })
        }
        ListingKind::Tables => {
            let tables = session.catalog.sources().filter(|source| source.is_table);
            let tables: Vec<Json> = tables.map(|source| source_info(source)).collect();
            json!({ "@type": "tables", "tables": tables })
        }
        ListingKind::Views => {
            let views = rows_to_objects(rows, &["name", "type", "topic"]);
            json!({ "@type": "views", "views": views })
        }
        ListingKind::ViewColumns => {
            let columns = rows_to_objects(rows, &["name", "type"]);
            json!({ "@type": "viewDescription", "columns": columns })
        }
        ListingKind::Types => {
            let types = rows
                .iter()
                .map(|row| (row[0].clone(), json!({ "schema": row[1] })));
            json!({ "@type": "type_list", "types": types.collect::<Map<String, Json>>() })
        }
        ListingKind::Settings => {
            let properties = rows_to_objects(rows, &["name", "value"]);
            json!({ "@type": "properties", "properties": properties })
        }
        ListingKind::Variables => {
            let variables = rows_to_objects(rows, &["name", "value"]);
            json!({ "@type": "variables", "variables": variables })
        }
        ListingKind::Functions => {
            let functions = rows
                .iter()
                .map(|row| json!({ "name": row[0], "type": "SCALAR", "about": row[1] }));
            json!({ "@type": "function_names", "functions": functions.collect::<Vec<Json>>() })
        }
        ListingKind::Columns(name) => {
            let source = session
                .catalog
                .source(name)
                .ok_or_else(|| Error::other(format!("stream or table {name} does not exist")))?;
            source_description_json(session, source).await
        }
    };

    Ok(entity)
}

/// Converts each row to an object whose fields, named by `fields`, hold the row's first cells.
fn rows_to_objects(rows: &[Vec<String>], fields: &[&str]) -> Vec<Json> {
    let mut objects = Vec::new();
    for row in rows {
        let mut object = Map::new();
        for (index, &field) in fields.iter().enumerate() {
            object.insert(field.to_owned(), json!(row[index]));
        }
        objects.push(Json::Object(object));
    }
    objects
}

fn source_info(source: &Source) -> Json {
    let (key, value) = source.format_names();
    json!({
        "type": if source.is_table { "TABLE" } else { "STREAM" },
        "name": source.name,
        "topic": source.topic,
        "keyFormat": key,
        "valueFormat": value,
        "isWindowed": source.windowing().is_some(),
        "isView": source.is_view,
    })
}

async fn source_description_json(session: &Session, source: &Source) -> Json {
    let queries = session.queries().await;
    let topic = session
        .client
        .refresh_topic(&source.topic, false)
        .await
        .ok();
    let partitions = match &topic {
        Some(topic) => &topic.partitions[..],
        None => &[],
    };
    let replication_factor = partitions.first().map_or(0, |first| first.replicas.len());

    let mut read_queries = Vec::new();
    let mut write_queries = Vec::new();
    for (query, state) in &queries {
        if query.reads.contains(&source.name) {
            read_queries.push(query_summary_json(session, query, state));
        }
        if query.into == source.name {
            write_queries.push(query_summary_json(session, query, state));
        }
    }

    let mut description = source_info(source);
    description["readQueries"] = json!(read_queries);
    description["writeQueries"] = json!(write_queries);
    description["fields"] = json!(source_fields_json(source));
    description["partitions"] = json!(partitions.len());
    description["replication"] = json!(replication_factor);
    description["statement"] = json!(source.to_create_statement());
    description["extended"] = json!(false);

    json!({ "@type": "sourceDescription", "sourceDescription": description })
}

fn source_fields_json(source: &Source) -> Vec<Json> {
    let mut fields = Vec::new();
    for (name, ty, is_key) in source.fields() {
        let mut field = json!({ "name": name, "schema": type_schema_json(ty) });
        if is_key {
            field["type"] = json!("KEY");
        }
        fields.push(field);
    }
    fields
}

/// Describes a type in ksqlDB's JSON format.
fn type_schema_json(ty: &Type) -> Json {
    let (name, fields, member) = match ty {
        Type::Array(ty) => ("ARRAY", Json::Null, type_schema_json(ty)),
        Type::Map(_, ty) => ("MAP", Json::Null, type_schema_json(ty)),
        Type::Struct(fields) => {
            let fields = fields
                .iter()
                .map(|(name, ty)| json!({ "name": name, "schema": type_schema_json(ty) }));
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
