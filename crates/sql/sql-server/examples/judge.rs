//! Runs SQL test cases and prints their results, so that an external checker can compare them with the expected
//! results.
//!
//! Reads one case per line from standard input and writes one result per line. A case has its statements in the `sql`
//! field and its input records in the `in` field. A result contains the records that queries wrote to topics, the
//! streams and tables that were defined, and the query results.

use schema_formats::SchemaType;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sql_batch::{BatchEngine, BoundedQuery, EngineOptions, MemoryTopicReader, StatementContext};
use sql_planner::{
    Catalog, InsertedRecord, KeyWindowType, PersistentQuery, SchemaToRegister, Source, SqlError,
    StatementOutcome, TestRegistry, TransientQuery, Type, Value,
};
use std::collections::{BTreeMap, HashMap};
use std::io::{BufRead, Write};
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use streams_dsl::{Headers, TestDriver, TestRecord};
use tokio::runtime::Runtime;

#[derive(Deserialize)]
struct Case<'a> {
    id: String,
    #[serde(default)]
    set: BTreeMap<String, serde_json::Value>,
    sql: Vec<String>,
    #[serde(borrow, default, rename = "in")]
    records: Vec<JsonInputRecord<'a>>,
    /// The formats and schemas of each topic. Each entry can have the fields `key`, `key_schema` and `key_schema_id`,
    /// and the corresponding fields for `value`.
    #[serde(default)]
    topics: BTreeMap<String, serde_json::Value>,
}

#[derive(Deserialize)]
struct JsonInputRecord<'a> {
    t: String,
    #[serde(borrow, default)]
    k: Option<&'a RawValue>,
    #[serde(borrow, default)]
    v: Option<&'a RawValue>,
    #[serde(default)]
    ts: i64,
    w: Option<(i64, i64, String)>,
    #[serde(default)]
    h: Vec<(String, Option<String>)>,
}

#[derive(Serialize)]
struct JsonOutputRecord {
    t: String,
    k: Box<RawValue>,
    v: Box<RawValue>,
    ts: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    w: Option<(i64, i64, &'static str)>,
    h: Vec<(String, Option<String>)>,
}

#[derive(Serialize)]
struct SourceDescription {
    #[serde(rename = "type")]
    kind: &'static str,
    schema: String,
}

#[derive(Serialize)]
struct QueryOutput {
    schema: String,
    rows: Vec<Vec<Box<RawValue>>>,
    end: &'static str,
}

#[derive(Default, Serialize)]
struct CaseResult {
    id: String,
    out: Vec<JsonOutputRecord>,
    sources: BTreeMap<String, SourceDescription>,
    answers: Vec<Option<QueryOutput>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    at: usize,
    unsupported: bool,
}

/// The records of all topics, keyed by topic name. Each record is paired with the sequence number of the input record
/// that caused it, so that records from several topics can be merged in order.
#[derive(Default)]
struct RecordsByTopic(HashMap<String, Vec<(usize, TestRecord)>>);

/// Creates a schema registry that contains the schemas that the test case's topics have before its first statement
/// runs.
fn registry_for_case(
    case: &Case<'_>,
) -> std::result::Result<TestRegistry, schema_formats::ValidationError> {
    let (registry, statements) = (TestRegistry::default(), case.sql.concat().to_uppercase());
    for ((topic, facts), side) in case
        .topics
        .iter()
        .flat_map(|topic| [(topic, "key"), (topic, "value")])
    {
        let (kind, text) = match &facts[format!("{side}_schema")] {
            serde_json::Value::Null => continue,
            serde_json::Value::String(text) if text.contains("message ") => {
                (SchemaType::Protobuf, text.clone())
            }
            schema if facts[side].as_str().unwrap_or(&statements).contains("JSON") => {
                (SchemaType::Json, schema.to_string())
            }
            schema => (SchemaType::Avro, schema.to_string()),
        };
        let id = facts[format!("{side}_schema_id")]
            .as_i64()
            .and_then(|id| i32::try_from(id).ok());
        let schema = SchemaToRegister {
            subject: format!("{topic}-{side}"),
            kind,
            text,
        };
        registry.register(
            &schema,
            id.or_else(|| expected_schema_id(case, topic, side)),
        )?;
    }
    Ok(registry)
}

/// Returns the schema ID that a test case's SQL statement specifies for a topic's key or value. Most test cases give
/// the ID only in the statement.
fn expected_schema_id(case: &Case<'_>, topic: &str, side: &str) -> Option<i32> {
    let topic = regex::escape(topic);
    let topic_regex = regex::Regex::new(&format!(
        r"(?i)kafka_topic *= *'{topic}'|CREATE \w+ {topic} "
    ))
    .expect("the regex should compile");
    let id = regex::Regex::new(&format!(r"(?i){side}_schema_id *= *'?(\d+)"))
        .expect("the regex should compile");
    case.sql
        .iter()
        .filter(|statement| topic_regex.is_match(statement))
        .find_map(|one| id.captures(one)?[1].parse().ok())
}

#[expect(
    clippy::disallowed_methods,
    reason = "UNIX_TIMESTAMP() needs the wall-clock time"
)]
fn now_ms() -> i64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |now| now.as_millis() as i64)
}

fn main() {
    let (input, mut output) = (std::io::stdin().lock(), std::io::stdout().lock());
    for line in input.lines() {
        let line = line.expect("standard input should be UTF-8");
        let case: Case<'_> = serde_json::from_str(&line).expect("each case should be JSON");
        let panicked = || CaseResult {
            error: Some("panicked".to_owned()),
            unsupported: true,
            ..CaseResult::default()
        };
        let mut result =
            std::panic::catch_unwind(|| run_case(&case)).unwrap_or_else(|_| panicked());
        result.id = case.id;
        let text = serde_json::to_string(&result).expect("the result should serialize");
        writeln!(output, "{text}").expect("standard output should be writable");
    }
}

const MEMORY_LIMIT_BYTES: usize = 256 << 20;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("the runtime should start")
});
static ENGINE: LazyLock<BatchEngine> = LazyLock::new(|| {
    BatchEngine::new(EngineOptions {
        threads: 1,
        memory: fair_share::Budget::new(fair_share::Limits::half_per_user(MEMORY_LIMIT_BYTES)),
        spill_dir: None,
        max_spill_bytes: 0,
    })
});

/// A query without `EMIT`, which runs on DataFusion.
struct PullQuery {
    query: BoundedQuery,
    reader: Arc<MemoryTopicReader>,
    /// For each column, whether it belongs to the key. ksqlDB marks those columns in the result's schema.
    keys: Vec<bool>,
}

enum Select {
    Push(Arc<TransientQuery>),
    Pull(PullQuery),
}

/// Executes a statement other than a query, or plans a query and adds it to `selects`.
fn execute(
    catalog: &mut Catalog,
    statement: &str,
    selects: &mut Vec<Select>,
) -> Result<Option<StatementOutcome>, SqlError> {
    let text = catalog.substitute_variables(statement)?;
    let tokens: Vec<_> = sql_planner::scan_tokens(&text).collect();
    if !tokens.first().is_some_and(|first| first.is("SELECT"))
        || tokens.iter().any(|token| token.is("EMIT"))
    {
        return catalog.execute(statement).map(|outcome| match outcome {
            StatementOutcome::RunTransientQuery(query) => {
                selects.push(Select::Push(query));
                None
            }
            other => Some(other),
        });
    }
    let reader = Arc::new(MemoryTopicReader::default());
    let context = StatementContext {
        sources: catalog.sources().cloned().collect(),
        views: Vec::new(),
        reader: reader.clone(),
        memory_limit_bytes: MEMORY_LIMIT_BYTES,
        timeout: None,
        user: "judge".to_owned(),
        account: fair_share::Account::Anonymous,
    };
    let query = RUNTIME
        .block_on(ENGINE.plan(&text, context))
        .map_err(|error| SqlError {
            is_unsupported: error.sqlstate == "0A000",
            is_syntax_error: false,
            message: error.message,
            pos: 0,
            missing_source_name: None,
            sqlstate: None,
        })?;
    let keys = match catalog.execute(&format!(
        "{}\nEMIT CHANGES",
        text.trim_end().trim_end_matches(';')
    )) {
        Ok(StatementOutcome::RunTransientQuery(push)) => push.keys.clone(),
        _ => Vec::new(),
    };
    selects.push(Select::Pull(PullQuery {
        query,
        reader,
        keys,
    }));
    Ok(None)
}

fn run_case(case: &Case<'_>) -> CaseResult {
    let registry = match registry_for_case(case) {
        Ok(registry) => Arc::new(registry),
        Err(invalid) => {
            return CaseResult {
                error: Some(invalid.to_string()),
                unsupported: true,
                ..CaseResult::default()
            };
        }
    };
    let mut catalog = Catalog::new(now_ms).with_schema_lookup(registry.clone());
    for (name, value) in &case.set {
        catalog.set_property(
            name,
            &value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned),
        );
    }
    let (mut queries, mut selects, mut expected) = (Vec::new(), Vec::new(), Vec::new());
    let (mut topics, mut written) = (RecordsByTopic::default(), Vec::new());
    for (at, text) in case.sql.iter().enumerate() {
        for (_, statement) in sql_planner::split_statements(text) {
            let mut planned = Vec::new();
            let outcome = execute(&mut catalog, statement, &mut planned).transpose();
            selects.extend(planned.into_iter().map(|select| (at, select)));
            let Some(outcome) = outcome else { continue };
            for source in catalog.sources() {
                registry
                    .register_if_absent(source)
                    .expect("the derived schemas should be valid");
            }
            match outcome {
                Ok(StatementOutcome::StartPersistentQuery(query)) => queries.push((at, query)),
                Ok(StatementOutcome::Insert(records)) => {
                    for InsertedRecord {
                        topic,
                        key,
                        value,
                        timestamp,
                    } in records
                    {
                        let record = TestRecord {
                            key,
                            value,
                            timestamp: types::Timestamp(timestamp.unwrap_or(0)),
                            ..TestRecord::default()
                        };
                        topics.push(&topic, at, record);
                        written.push(topic);
                    }
                }
                Ok(StatementOutcome::AssertRecord(record)) => expected.push((at, record)),
                Ok(_) => {}
                Err(err) => {
                    let (error, unsupported) = (Some(err.message), err.is_unsupported);
                    return CaseResult {
                        error,
                        at,
                        unsupported,
                        ..CaseResult::default()
                    };
                }
            }
        }
    }
    let by_topic = |topic: &str| catalog.sources().find(|source| source.topic == topic);
    for (at, input) in case.records.iter().enumerate() {
        if let Some(source) = by_topic(&input.t) {
            topics.push(&input.t, case.sql.len() + at, encode_input(input, source));
        }
    }
    for (index, (at, query)) in queries.iter().enumerate() {
        let makes = |query: &PersistentQuery| query.kind != "INSERTQUERY";
        let is_same = |(_, other): &&(usize, Arc<PersistentQuery>)| {
            makes(query) && makes(other) && other.into.name == query.into.name
        };
        // A query that replaces an earlier query reads only the input records that arrive after the replacement.
        let start = queries[..index].iter().find(is_same).map_or(0, |_| *at);
        let end = queries[index + 1..]
            .iter()
            .find(is_same)
            .map_or(usize::MAX, |(at, _)| *at);
        topics.feed_query(query, start..end);
        written.push(query.into.topic.clone());
    }
    if let Some((topic, at, record)) = topics.find_mismatches(&expected).into_iter().next() {
        return CaseResult {
            error: Some(format!("{topic} has {record:?}")),
            at,
            ..CaseResult::default()
        };
    }
    written.sort();
    written.dedup();
    let records = written
        .iter()
        .filter_map(|topic| Some((topic, by_topic(topic)?, topics.0.get(topic)?)));
    let out = records.flat_map(|(topic, source, records)| {
        records
            .iter()
            .map(move |(_, record)| decode_output(topic, source, record))
    });
    let sources = catalog
        .sources()
        .map(|source| (source.name.clone(), describe_source(source)))
        .collect();
    let mut query_outputs: Vec<Option<QueryOutput>> = case.sql.iter().map(|_| None).collect();
    selects
        .into_iter()
        .for_each(|(at, select)| query_outputs[at] = topics.run_select(select));
    CaseResult {
        out: out.collect(),
        sources,
        answers: query_outputs,
        ..CaseResult::default()
    }
}

/// Returns the kind and schema of a stream or table.
fn describe_source(source: &Source) -> SourceDescription {
    SourceDescription {
        kind: if source.is_table { "TABLE" } else { "STREAM" },
        schema: source.format_columns(),
    }
}

impl RecordsByTopic {
    fn push(&mut self, topic: &str, number: usize, record: TestRecord) {
        self.0
            .entry(topic.to_owned())
            .or_default()
            .push((number, record));
    }

    /// Runs a query on the input records whose sequence numbers are in the range `part`, and stores its output.
    fn feed_query(&mut self, query: &PersistentQuery, part: Range<usize>) {
        let mut driver = TestDriver::new(
            &query
                .topology("judge")
                .expect("an accepted plan should build"),
        );
        let records = self.records_in_order(&query.topics()).into_iter();
        for (topic, number, record) in records.filter(|(_, number, _)| part.contains(number)) {
            driver
                .pipe_record(&topic, record)
                .expect("the query should process every record");
            driver
                .read_records(&query.into.topic)
                .into_iter()
                .for_each(|output| self.push(&query.into.topic, number, output));
        }
    }

    /// Returns the records of these topics in arrival order.
    fn records_in_order(&self, topics: &[String]) -> Vec<(String, usize, TestRecord)> {
        let records = topics
            .iter()
            .filter_map(|topic| Some((topic, self.0.get(topic)?)));
        let mut all: Vec<(String, usize, TestRecord)> = records
            .flat_map(|(topic, records)| {
                records
                    .iter()
                    .map(|(number, record)| (topic.clone(), *number, record.clone()))
            })
            .collect();
        all.sort_by_key(|(_, number, _)| *number);
        all
    }

    /// Compares the records in the topics with the expected records, in order, and returns the mismatches.
    fn find_mismatches(
        &self,
        expected: &[(usize, InsertedRecord)],
    ) -> Vec<(String, usize, Option<TestRecord>)> {
        let mut next: HashMap<&str, usize> = HashMap::new();
        let mut mismatches = Vec::new();
        for (at, expected_record) in expected {
            let next = next.entry(&expected_record.topic).or_default();
            let found = self
                .0
                .get(&expected_record.topic)
                .and_then(|records| records.get(*next))
                .map(|(_, record)| record);
            *next += 1;
            let is_same = |found: &TestRecord| {
                let is_then = expected_record
                    .timestamp
                    .is_none_or(|timestamp| timestamp == found.timestamp.0);
                found.key == expected_record.key && found.value == expected_record.value && is_then
            };
            if !found.is_some_and(is_same) {
                mismatches.push((expected_record.topic.clone(), *at, found.cloned()));
            }
        }
        mismatches
    }

    /// Returns the result of a query, or `None` if it fails.
    fn run_select(&self, select: Select) -> Option<QueryOutput> {
        let PullQuery {
            query,
            reader,
            keys,
        } = match select {
            Select::Push(query) => return Some(self.run_push_query(&query)),
            Select::Pull(query) => query,
        };
        for (topic, _, record) in self.records_in_order(&query.topics()) {
            let headers: Vec<record::Header<'_>> = record
                .headers
                .0
                .iter()
                .map(|(key, value)| record::Header {
                    key,
                    value: value.as_deref(),
                })
                .collect();
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            let record = record::NewRecord {
                timestamp: record.timestamp,
                key,
                value,
                headers: &headers,
            };
            reader.push_batch(&topic, 0, record::Compression::NONE, &[record]);
        }
        let columns = query
            .columns()
            .iter()
            .map(|one| (one.stored_name.clone(), sql_batch::sql_type(&one.data_type)));
        let (columns, mut rows): (Vec<(String, Type)>, Vec<Vec<Value>>) =
            (columns.collect(), Vec::new());
        let mut running = query.execute();
        while let Some(batch) = RUNTIME.block_on(running.next_batch()).ok()? {
            let arrays = batch
                .columns()
                .iter()
                .map(|array| sql_batch::array_to_values(array.as_ref()).ok());
            let arrays: Vec<Vec<Value>> = arrays.collect::<Option<_>>()?;
            rows.extend((0..batch.num_rows()).map(|at| {
                arrays
                    .iter()
                    .map(|array| array[at].clone())
                    .collect::<Vec<_>>()
            }));
        }
        Some(query_output(&columns, &keys, &rows, "Query Completed"))
    }

    fn run_push_query(&self, select_query: &TransientQuery) -> QueryOutput {
        let mut driver = TestDriver::new(
            &select_query
                .topology()
                .expect("an accepted plan should build"),
        );
        for (topic, _, record) in self.records_in_order(&select_query.topics()) {
            driver
                .pipe_record(&topic, record)
                .expect("the query should process every record");
        }
        let found = driver
            .read_records(TransientQuery::OUTPUT_TOPIC)
            .into_iter();
        let found = found.filter_map(
            |TestRecord {
                 key,
                 value,
                 timestamp,
                 ..
             }| {
                select_query.decode_output_record(
                    TransientQuery::OUTPUT_TOPIC,
                    key.as_deref(),
                    value.as_deref(),
                    timestamp,
                )
            },
        );
        let rows = found.filter_map(|found| found.row.map(|row| row.0));
        let rows: Vec<Vec<Value>> = rows
            .take(select_query.limit().unwrap_or(usize::MAX))
            .collect();
        let end = if select_query
            .limit()
            .is_some_and(|limit| rows.len() == limit)
        {
            "Limit Reached"
        } else {
            "Query Completed"
        };
        query_output(&select_query.columns, &[], &rows, end)
    }
}

fn query_output(
    columns: &[(String, Type)],
    keys: &[bool],
    rows: &[Vec<Value>],
    end: &'static str,
) -> QueryOutput {
    let cells = |row: &Vec<Value>| {
        columns
            .iter()
            .zip(row)
            .map(|((_, ty), value)| raw_json(sql_planner::to_json(value, ty)))
            .collect()
    };
    let column = |(at, (name, ty)): (usize, &(String, Type))| {
        format!(
            "`{name}` {ty}{}",
            if keys.get(at) == Some(&true) {
                " KEY"
            } else {
                ""
            }
        )
    };
    let schema: Vec<String> = columns.iter().enumerate().map(column).collect();
    QueryOutput {
        schema: schema.join(", "),
        rows: rows.iter().map(cells).collect(),
        end,
    }
}

fn raw_json(json: String) -> Box<RawValue> {
    RawValue::from_string(json).expect("the value should be valid JSON")
}

fn encode_input(input: &JsonInputRecord<'_>, source: &Source) -> TestRecord {
    let text = |raw: &Option<&RawValue>| {
        raw.map(|raw| raw.get().to_owned())
            .filter(|raw| raw != "null")
    };
    let mut key = text(&input.k).and_then(|key| source.key_from_json(&key));
    if let (Some(key), Some((start, end, kind))) = (&mut key, &input.w) {
        if kind == "SESSION" {
            key.extend_from_slice(&end.to_be_bytes());
        }
        key.extend_from_slice(&start.to_be_bytes());
    }
    let bytes = |text: &String| match sql_planner::from_json(&format!("{text:?}"), &Type::Bytes) {
        Some(Value::Bytes(bytes)) => Some(bytes.to_vec()),
        _ => None,
    };
    let headers = input
        .h
        .iter()
        .map(|(name, value)| (name.clone(), value.as_ref().and_then(bytes)))
        .collect();
    let value = text(&input.v).and_then(|value| source.value_from_json(&value));
    TestRecord {
        key,
        value,
        timestamp: types::Timestamp(input.ts),
        headers: Headers(headers),
    }
}

fn decode_output(topic: &str, source: &Source, record: &TestRecord) -> JsonOutputRecord {
    let (mut key, mut w) = (record.key.clone(), None);
    if let Some(key) = &mut key {
        let time = |key: &mut Vec<u8>| {
            let times = key.split_off(key.len().saturating_sub(8));
            times.try_into().map_or(0, i64::from_be_bytes)
        };
        w = source
            .windowing()
            .map(|windowing| match (time(key), windowing) {
                (start, KeyWindowType::Time(size)) => {
                    (start, start + size.as_millis() as i64, "TIME")
                }
                (start, KeyWindowType::Session) => (start, time(key), "SESSION"),
            });
    }
    let base64 = |value: &Vec<u8>| {
        let formatted = sql_planner::to_json(&Value::Bytes(value.as_slice().into()), &Type::Bytes);
        formatted.trim_matches('"').to_owned()
    };
    let json = |text: Option<String>| raw_json(text.unwrap_or_else(|| "null".to_owned()));
    JsonOutputRecord {
        t: topic.to_owned(),
        k: json(key.and_then(|key| source.key_to_json(&key))),
        v: json(
            record
                .value
                .as_ref()
                .and_then(|value| source.value_to_json(value)),
        ),
        ts: record.timestamp.0,
        w,
        h: record
            .headers
            .0
            .iter()
            .map(|(name, value)| (name.clone(), value.as_ref().map(base64)))
            .collect(),
    }
}
