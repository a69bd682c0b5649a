//! Runs a test case that describes a topology and its input records as JSON.
//!
//! The format is as follows:
//! - A test case is `{"id", "topology": [step, ..], "in": [record, ..]}`.
//! - A step adds one operator to the topology: `{"as": name, "op": operator, "from": name, ..}`.
//! - An input record is `[topic, key, value, milliseconds]`, optionally followed by headers: `[[name, text], ..]`. Keys
//!   and values are strings, and counts are numbers.
//! - An input of the form `{"advance": milliseconds}` advances the wall clock.
//!
//! In the result, `out` lists the output records and `internal` lists the records of internal topics in hex. Each
//! record comes with the index of the input that caused it. `topology` holds the topology description.

use super::named_functions::{
    NullableString, append_to_aggregate, join_values, mapper_by_name, parse_number,
    predicate_by_name, reducer_for_step, split_words, str_or_null_text,
};
use serde_json::{Map, Value as Json, json};
use std::time::Duration;
use thalweg_streams_dsl::{
    BranchedKStream, EmitStrategy, GlobalKTable, Headers, Invalid, JoinWindows, KGroupedStream,
    KGroupedTable, KStream, KTable, KeyValueStore, Materialized, Processor, ProcessorContext,
    Punctuation, PunctuationType, Record, Schedule, SessionWindowedKStream, SessionWindows,
    SlidingWindows, StreamsBuilder, Suppressed, TestDriver, TestRecord, TimeWindowedKStream,
    TimeWindows, Topology, Windowed, Windows,
};

/// The stream, table or other DSL object that one step of a test case produces.
enum StepOutput {
    Stream(KStream<String, NullableString>),
    NumberStream(KStream<String, Option<i64>>),
    Windows(KStream<Windowed<String>, NullableString>),
    WindowedNumberStream(KStream<Windowed<String>, Option<i64>>),
    Table(KTable<String, String>),
    NumberTable(KTable<String, i64>),
    WindowTable(KTable<Windowed<String>, String>),
    WindowedNumberTable(KTable<Windowed<String>, i64>),
    Global(GlobalKTable<String, String>),
    Group(KGroupedStream<String, NullableString>),
    Rows(KGroupedTable<String, String>),
    TimeWindowedStream(TimeWindowedKStream<String, NullableString>),
    Sessions(SessionWindowedKStream<String, NullableString>),
    Branched(BranchedKStream<String, NullableString>),
    NoOutput,
}

/// How to format the records of a topic.
#[derive(Clone, Default)]
struct OutputFormat {
    /// `None` if the keys are not windowed, `Some(None)` for session windows, and `Some(Some(size))` for fixed-size
    /// windows.
    window: Option<Option<i64>>,
    is_number: bool,
}

/// A fault to inject while a test case runs. The output of the test case must be the same with and without the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// No fault.
    None,
    /// Each record is processed twice, and the first attempt is aborted.
    AbortFirstAttempt,
    /// After each record the stores are lost, and restored from their changelogs.
    RestartAfterEachRecord,
}

/// Runs a JSON test case through Thalweg's streams library and returns the result, or the error, as JSON.
pub fn run_case(case: &Json, fault: InjectedFault) -> Json {
    let id = case["id"].clone();
    match try_run_case(case, fault) {
        Ok(Json::Object(mut result)) => {
            result.insert("id".to_owned(), id);
            Json::Object(result)
        }
        Ok(other) => other,
        Err(error) => json!({"id": id, "error": error}),
    }
}

fn try_run_case(case: &Json, fault: InjectedFault) -> Result<Json, String> {
    let mut sinks = Map::new();
    let mut formats = std::collections::BTreeMap::new();
    let mut failure = None;
    let topology = Topology::build("app", |builder| {
        let mut steps = StepBuilder {
            builder,
            outputs: Vec::new(),
        };
        for step in case["topology"].as_array().into_iter().flatten() {
            match steps.add_step(step) {
                Ok(Some((topic, format))) => {
                    sinks.insert(topic.clone(), Json::Null);
                    formats.insert(topic, format);
                }
                Ok(None) => {}
                Err(error) => failure = failure.take().or(Some(error)),
            }
        }
    });
    if let Some(failure) = failure {
        return Err(failure);
    }
    let topology = topology.map_err(|Invalid(reason)| reason)?;
    let mut driver = TestDriver::new(&topology);
    let cache = case["config"]["statestore.cache.max.bytes"].as_str();
    if cache.is_some_and(|bytes| bytes != "0") {
        driver.enable_record_cache();
    }
    if fault == InjectedFault::AbortFirstAttempt {
        driver.abort_first_attempts();
    }
    let (mut out, mut internal) = (Vec::new(), Vec::new());
    for (by, input) in case["in"].as_array().into_iter().flatten().enumerate() {
        let fed = match input["advance"].as_u64() {
            Some(millis) => driver.advance_wall_clock(Duration::from_millis(millis)),
            None => driver.pipe_record(
                input[0].as_str().unwrap_or_default(),
                record_from_json(input),
            ),
        };
        fed.map_err(|cause| cause.to_string())?;
        if fault == InjectedFault::RestartAfterEachRecord {
            driver.restart().map_err(|cause| cause.to_string())?;
        }
        for topic in driver.topics_with_output() {
            let format = formats.get(&*topic);
            let records = driver.read_records(&topic);
            let records = records
                .iter()
                .map(|record| record_to_json(&topic, by, record, format));
            if topic.starts_with("app-") {
                internal.extend(records)
            } else {
                out.extend(records)
            }
        }
    }
    Ok(
        json!({"out": out, "internal": internal, "dropped": driver.dropped_records(), "topology": topology.to_string()}),
    )
}

fn record_from_json(input: &Json) -> TestRecord {
    let bytes = |value: &Json| value.as_str().map(|text| text.as_bytes().to_vec());
    let header = |header: &Json| {
        (
            header[0].as_str().unwrap_or_default().to_owned(),
            bytes(&header[1]),
        )
    };
    let headers = Headers(
        input[4]
            .as_array()
            .into_iter()
            .flatten()
            .map(header)
            .collect(),
    );
    let timestamp = types::Timestamp(input[3].as_i64().unwrap_or_default());
    TestRecord {
        key: bytes(&input[1]),
        value: bytes(&input[2]),
        timestamp,
        headers,
    }
}

fn record_to_json(
    topic: &str,
    by: usize,
    record: &TestRecord,
    format: Option<&OutputFormat>,
) -> Json {
    let mut entry = json!({"t": topic, "by": by});
    match format {
        None => {
            entry["kx"] = hex_json(record.key.as_deref());
            entry["vx"] = hex_json(record.value.as_deref());
        }
        Some(format) => {
            let mut key = record.key.as_deref();
            if let (Some(window), Some(bytes)) = (format.window, key) {
                let times = if window.is_some() { 8 } else { 16 };
                let (bytes, times) = bytes.split_at(bytes.len() - times);
                let time =
                    |at: usize| i64::from_be_bytes(times[at..at + 8].try_into().expect("8 bytes"));
                entry["w"] = window.map_or_else(
                    || json!([time(8), time(0)]),
                    |size| json!([time(0), time(0) + size]),
                );
                key = Some(bytes);
            }
            entry["k"] = text_json(key);
            let number = |value: &[u8]| {
                json!(i64::from_be_bytes(
                    value.try_into().expect("a count should be 8 bytes")
                ))
            };
            entry["v"] = if format.is_number {
                record.value.as_deref().map_or(Json::Null, number)
            } else {
                text_json(record.value.as_deref())
            };
        }
    }
    entry["ts"] = if record.timestamp == types::Timestamp::NONE {
        Json::Null
    } else {
        json!(record.timestamp.0)
    };
    if !record.headers.0.is_empty() {
        let headers = record
            .headers
            .0
            .iter()
            .map(|(name, value)| json!([name, hex_json(value.as_deref())]));
        entry["h"] = headers.collect();
    }
    entry
}

fn text_json(bytes: Option<&[u8]>) -> Json {
    bytes.map_or(Json::Null, |bytes| json!(String::from_utf8_lossy(bytes)))
}

fn hex_json(bytes: Option<&[u8]>) -> Json {
    bytes.map_or(Json::Null, |bytes| {
        json!(
            bytes
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        )
    })
}

struct StepBuilder<'b> {
    builder: &'b StreamsBuilder,
    outputs: Vec<(String, StepOutput, OutputFormat)>,
}

type SinkTopicAndFormat = Option<(String, OutputFormat)>;

impl StepBuilder<'_> {
    /// Adds the operator that one JSON `step` of a test case describes to the topology. Returns the topic that the
    /// operator writes to, if any.
    fn add_step(&mut self, step: &Json) -> Result<SinkTopicAndFormat, String> {
        let (op, name) = (
            str_field(step, "op"),
            step["as"]
                .as_str()
                .unwrap_or(str_field(step, "op"))
                .to_owned(),
        );
        let Some(from) = step["from"].as_str() else {
            let output = self.source_step(op, step)?;
            self.outputs.push((name, output, OutputFormat::default()));
            return Ok(None);
        };
        let (above, from, format) = (
            from,
            self.resolve_step_output(from)?,
            self.output_format(from),
        );
        if op == "to" {
            let topic = str_field(step, "topic");
            match from {
                StepOutput::Stream(stream) => stream.to(topic),
                StepOutput::NumberStream(stream) => stream.to(topic),
                StepOutput::Windows(stream) => stream.to(topic),
                StepOutput::WindowedNumberStream(stream) => stream.to(topic),
                _ => return Err("only a stream can be written to a topic".to_owned()),
            }
            return Ok(Some((topic.to_owned(), format)));
        }
        let with = step["with"]
            .as_str()
            .map(|with| self.resolve_step_output(with))
            .transpose()?;
        let format = format_after_step(op, step, format);
        let output = match from {
            StepOutput::Stream(stream) => self.stream_step(stream, op, step, with)?,
            StepOutput::Branched(split) if op == "default_branch" => {
                StepOutput::Stream(split.default_branch())
            }
            StepOutput::Branched(split) => {
                let test = predicate_by_name(str_field(step, "if"));
                let branch = split.branch(move |key, value| test(key, value.as_ref()));
                self.outputs.push((
                    above.to_owned(),
                    StepOutput::Branched(split),
                    format.clone(),
                ));
                StepOutput::Stream(branch)
            }
            StepOutput::Table(table) => table_step(table, op, step, with)?,
            StepOutput::Group(group) => grouped_stream_step(group, op, step, with)?,
            StepOutput::Rows(rows) => grouped_table_step(rows, op, step)?,
            StepOutput::TimeWindowedStream(windows) => time_windowed_step(windows, op, step)?,
            StepOutput::Sessions(sessions) => session_windowed_step(sessions, op, step)?,
            StepOutput::NumberTable(table) if op == "to_stream" => {
                StepOutput::NumberStream(table.to_stream())
            }
            StepOutput::WindowTable(table) if op == "to_stream" => {
                StepOutput::Windows(table.to_stream())
            }
            StepOutput::WindowedNumberTable(table) if op == "to_stream" => {
                StepOutput::WindowedNumberStream(table.to_stream())
            }
            StepOutput::WindowTable(table) if step["until_close"] == true => {
                StepOutput::WindowTable(table.suppress_until_window_closes())
            }
            StepOutput::WindowedNumberTable(table) if step["until_close"] == true => {
                StepOutput::WindowedNumberTable(table.suppress_until_window_closes())
            }
            _ => return Err(format!("operator {op} is not supported on this input")),
        };
        self.outputs.push((name, output, format));
        Ok(None)
    }

    fn output_format(&self, name: &str) -> OutputFormat {
        self.outputs
            .iter()
            .rev()
            .find(|(known, ..)| known == name)
            .map_or_else(OutputFormat::default, |(.., format)| format.clone())
    }

    /// Returns the stream, table or other DSL object that the test case defined under `name`. Windowed groupings and
    /// splits can be used only once, so they are moved out instead of cloned.
    fn resolve_step_output(&mut self, name: &str) -> Result<StepOutput, String> {
        let found = self
            .outputs
            .iter_mut()
            .rev()
            .find(|(known, ..)| known == name);
        let (_, output, _) = found.ok_or_else(|| format!("no step named {name}"))?;
        Ok(match output {
            StepOutput::Stream(stream) => StepOutput::Stream(stream.clone()),
            StepOutput::NumberStream(stream) => StepOutput::NumberStream(stream.clone()),
            StepOutput::Windows(stream) => StepOutput::Windows(stream.clone()),
            StepOutput::WindowedNumberStream(stream) => {
                StepOutput::WindowedNumberStream(stream.clone())
            }
            StepOutput::Table(table) => StepOutput::Table(table.clone()),
            StepOutput::NumberTable(table) => StepOutput::NumberTable(table.clone()),
            StepOutput::WindowTable(table) => StepOutput::WindowTable(table.clone()),
            StepOutput::WindowedNumberTable(table) => {
                StepOutput::WindowedNumberTable(table.clone())
            }
            StepOutput::Global(table) => StepOutput::Global(table.clone()),
            StepOutput::Group(group) => StepOutput::Group(group.clone()),
            output => std::mem::replace(output, StepOutput::NoOutput),
        })
    }

    fn source_step(&self, op: &str, step: &Json) -> Result<StepOutput, String> {
        let topic = str_field(step, "topic");
        Ok(match (op, step["store"].as_str()) {
            ("stream", _) => StepOutput::Stream(self.builder.stream(topic)),
            ("table", Some(store)) => {
                StepOutput::Table(self.builder.materialized_table(topic, store))
            }
            ("table", None) => StepOutput::Table(self.builder.table(topic)),
            ("versioned_table", Some(store)) => StepOutput::Table(self.builder.versioned_table(
                topic,
                store,
                duration_field(step, "history"),
            )),
            ("global_table", _) => StepOutput::Global(self.builder.global_table(topic)),
            _ => return Err(format!("unknown source operator: {op}")),
        })
    }

    fn stream_step(
        &self,
        stream: KStream<String, NullableString>,
        op: &str,
        step: &Json,
        with: Option<StepOutput>,
    ) -> Result<StepOutput, String> {
        let apply = |field: &str| mapper_by_name(str_field(step, field));
        let test = predicate_by_name(step["if"].as_str().unwrap_or("not_null"));
        Ok(StepOutput::Stream(match op {
            "filter" => stream.filter(move |key, value| test(key, value.as_ref())),
            "filter_not" => stream.filter_not(move |key, value| test(key, value.as_ref())),
            "map_values" => {
                let map = apply("fn");
                stream.map_values(move |key, value| map(key, value.as_ref()))
            }
            "map" => {
                let (select, map) = (apply("key"), apply("fn"));
                stream
                    .map(move |key, value| (select(key, value.as_ref()), map(key, value.as_ref())))
            }
            "select_key" => {
                let select = apply("key");
                stream.select_key(move |key, value| select(key, value.as_ref()))
            }
            "flat_map_values" => stream.flat_map_values(|_, value| split_words(value.as_deref())),
            "merge" => match with {
                Some(StepOutput::Stream(other)) => stream.merge(&other),
                _ => return Err("a stream can only be merged with a stream".to_owned()),
            },
            "repartition" => match step["name"].as_str() {
                Some(name) => stream.named(name).repartition(),
                None => stream.repartition(),
            },
            "process" => {
                let seen = self
                    .builder
                    .key_value_store::<String, i64>(str_field(step, "store"));
                let every = step["every"].as_u64().map(Duration::from_millis);
                let by = if step["by"] == "wall" {
                    PunctuationType::WallClockTime
                } else {
                    PunctuationType::StreamTime
                };
                let schedule = every.map(|every| Schedule::every(every, by));
                stream.process(&[str_field(step, "store")], move || NumberingProcessor {
                    counts: seen.clone(),
                    schedule,
                })
            }
            "join" => return join_stream(&stream, step, with),
            "to_table" => return Ok(StepOutput::Table(stream.to_table(Materialized::unnamed()))),
            "group_by_key" => return Ok(StepOutput::Group(stream.group_by_key())),
            "group_by" => {
                let select = apply("key");
                return Ok(StepOutput::Group(
                    stream.group_by(move |key, value| select(key, value.as_ref())),
                ));
            }
            "split" => return Ok(StepOutput::Branched(stream.split())),
            _ => return Err(format!("unknown stream operator: {op}")),
        }))
    }
}

/// A processor that assigns consecutive numbers to the events of each key, and emits each key's count on punctuation.
struct NumberingProcessor {
    counts: KeyValueStore<String, i64>,
    schedule: Option<Schedule>,
}

impl Processor<String, NullableString> for NumberingProcessor {
    type Key = NullableString;
    type Value = NullableString;

    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, NullableString, NullableString>,
        record: Record<'_, String, NullableString>,
    ) -> Result<(), thalweg_streams_dsl::TaskError> {
        let Some(key) = record.key else { return Ok(()) };
        let number = context.get(&self.counts, key)?.unwrap_or(0) + 1;
        context.put(&self.counts, key, Some(&number));
        context.forward(
            &Some(key.clone()),
            &Some(format!(
                "{}#{number}",
                str_or_null_text(record.value.as_ref())
            )),
        )
    }

    fn schedules(&self) -> Vec<Schedule> {
        self.schedule.into_iter().collect()
    }

    fn punctuate(
        &mut self,
        context: &mut ProcessorContext<'_, '_, NullableString, NullableString>,
        punctuation: Punctuation,
    ) -> Result<(), thalweg_streams_dsl::TaskError> {
        for (key, number) in context.all(&self.counts)? {
            context.forward(
                &Some(key),
                &Some(format!("{number}@{}", punctuation.time.0)),
            )?;
        }
        Ok(())
    }
}

fn format_after_step(op: &str, step: &Json, format: OutputFormat) -> OutputFormat {
    let OutputFormat { window, is_number } = format;
    match step["windows"].as_str().unwrap_or(op) {
        "tumbling" | "hopping" | "sliding" => OutputFormat {
            window: Some(step["size"].as_i64()),
            is_number: false,
        },
        "session" => OutputFormat {
            window: Some(None),
            is_number: false,
        },
        "count" => OutputFormat {
            window,
            is_number: true,
        },
        "reduce" | "aggregate" | "map_values" | "join" | "cogroup" => OutputFormat {
            window,
            is_number: false,
        },
        "map" | "select_key" | "process" => OutputFormat::default(),
        "group_by" => OutputFormat {
            window: None,
            is_number,
        },
        _ => OutputFormat { window, is_number },
    }
}

fn join_stream(
    stream: &KStream<String, NullableString>,
    step: &Json,
    with: Option<StepOutput>,
) -> Result<StepOutput, String> {
    let kind = step["kind"].as_str().unwrap_or("inner");
    Ok(StepOutput::Stream(match with {
        Some(StepOutput::Global(table)) => {
            let select = mapper_by_name(str_field(step, "key"));
            let select = move |key: Option<&String>, value: &String| select(key, Some(value));
            match kind {
                "left" => {
                    stream.left_join_global_table(&table, select, |a, b| join_values(Some(a), b))
                }
                _ => stream.join_global_table(&table, select, |a, b| join_values(Some(a), Some(b))),
            }
        }
        Some(StepOutput::Table(table)) => {
            let table = if step["grace"].is_u64() {
                table.grace(duration_field(step, "grace"))
            } else {
                (&table).into()
            };
            match kind {
                "left" => stream.left_join_table(table, |a, b| join_values(Some(a), b)),
                _ => stream.join_table(table, |a, b| join_values(Some(a), Some(b))),
            }
        }
        Some(StepOutput::Stream(other)) => {
            let mut windows = JoinWindows::of_time_difference(duration_field(step, "within"));
            if step["eager"] == true {
                windows = windows.emit_unmatched_eagerly();
            }
            if step["grace"].is_u64() {
                windows = windows.grace(duration_field(step, "grace"));
            }
            if step["before"].is_u64() {
                windows = windows.before(duration_field(step, "before"));
            }
            if step["after"].is_u64() {
                windows = windows.after(duration_field(step, "after"));
            }
            match kind {
                "left" => stream.left_join(&other, |a, b| join_values(Some(a), b), windows),
                "outer" => stream.outer_join(&other, join_values, windows),
                _ => stream.join(&other, |a, b| join_values(Some(a), Some(b)), windows),
            }
        }
        _ => return Err("a stream can only be joined with a stream or table".to_owned()),
    }))
}

fn table_step(
    table: KTable<String, String>,
    op: &str,
    step: &Json,
    with: Option<StepOutput>,
) -> Result<StepOutput, String> {
    let stored = |input: KTable<String, String>| match step["store"].as_str() {
        Some(store) => input.materialized(store),
        None => input,
    };
    Ok(StepOutput::Table(match op {
        "filter" => {
            let test = predicate_by_name(str_field(step, "if"));
            stored(table.filter(move |key, value| test(Some(key), Some(value))))
        }
        "map_values" => {
            let map = mapper_by_name(str_field(step, "fn"));
            stored(table.map_values(move |key, value| map(Some(key), Some(value))))
        }
        "to_stream" => return Ok(StepOutput::Stream(table.to_stream())),
        "group_by" => {
            let select = mapper_by_name(str_field(step, "key"));
            return Ok(StepOutput::Rows(table.group_by(move |key, value| {
                (select(Some(key), Some(value)), value.clone())
            })));
        }
        "suppress" => {
            let limit = Suppressed::until_time_limit(duration_field(step, "limit"));
            let records = step["records"]
                .as_u64()
                .and_then(|records| u32::try_from(records).ok());
            table.suppress(records.map_or(limit, |records| limit.max_records(records)))
        }
        "join" => {
            let Some(StepOutput::Table(other)) = with else {
                return Err("a table can only be joined with a table".to_owned());
            };
            match (step["key"].as_str(), step["kind"].as_str()) {
                (Some(key), kind) => {
                    let select = mapper_by_name(key);
                    let select = move |_: &String, value: &String| select(None, Some(value));
                    match kind {
                        Some("left") => table
                            .left_join_foreign_key(&other, select, |a, b| join_values(Some(a), b)),
                        _ => table
                            .join_foreign_key(&other, select, |a, b| join_values(Some(a), Some(b))),
                    }
                }
                (None, Some("left")) => table.left_join(&other, |a, b| join_values(Some(a), b)),
                (None, Some("outer")) => table.outer_join(&other, join_values),
                (None, _) => table.join(&other, |a, b| join_values(Some(a), Some(b))),
            }
        }
        _ => return Err(format!("unknown table operator: {op}")),
    }))
}

enum WindowDefinition {
    FixedSize(Windows),
    Sessions(SessionWindows),
}

fn parse_windows(kind: &str, step: &Json) -> Option<WindowDefinition> {
    let (size, grace) = (duration_field(step, "size"), duration_field(step, "grace"));
    Some(match kind {
        "tumbling" => WindowDefinition::FixedSize(TimeWindows::of_size(size).grace(grace).into()),
        "hopping" => WindowDefinition::FixedSize(
            TimeWindows::of_size(size)
                .grace(grace)
                .advance_by(duration_field(step, "advance"))
                .into(),
        ),
        "sliding" => WindowDefinition::FixedSize(
            SlidingWindows::of_time_difference(size).grace(grace).into(),
        ),
        "session" => WindowDefinition::Sessions(
            SessionWindows::of_inactivity_gap(duration_field(step, "gap")).grace(grace),
        ),
        _ => return None,
    })
}

fn grouped_stream_step(
    group: KGroupedStream<String, NullableString>,
    op: &str,
    step: &Json,
    with: Option<StepOutput>,
) -> Result<StepOutput, String> {
    Ok(match op {
        "count" => StepOutput::NumberTable(group.count(parse_materialized(step))),
        "reduce" => {
            StepOutput::Table(group.reduce(reducer_for_step(step), parse_materialized(step)))
        }
        "aggregate" => StepOutput::Table(group.aggregate(
            String::new,
            append_to_aggregate,
            parse_materialized(step),
        )),
        "cogroup" => {
            let Some(StepOutput::Group(other)) = with else {
                return Err(
                    "a grouped stream can only be cogrouped with a grouped stream".to_owned(),
                );
            };
            let both = group.cogroup(append_to_aggregate).cogroup(
                &other,
                |_, value: &NullableString, so_far: String| {
                    format!("{so_far}*{}", str_or_null_text(value.as_ref()))
                },
            );
            let merge = |_: &String, a: String, b: String| format!("{a}|{b}");
            match parse_windows(step["windows"].as_str().unwrap_or_default(), step) {
                Some(WindowDefinition::FixedSize(windows)) => StepOutput::WindowTable(
                    both.windowed_by(windows)
                        .aggregate(String::new, parse_materialized(step)),
                ),
                Some(WindowDefinition::Sessions(windows)) => {
                    StepOutput::WindowTable(both.windowed_by_session(windows).aggregate(
                        String::new,
                        merge,
                        parse_materialized(step),
                    ))
                }
                None => StepOutput::Table(both.aggregate(String::new, parse_materialized(step))),
            }
        }
        _ => match parse_windows(op, step) {
            Some(WindowDefinition::FixedSize(windows)) => {
                StepOutput::TimeWindowedStream(group.windowed_by(windows))
            }
            Some(WindowDefinition::Sessions(windows)) => {
                StepOutput::Sessions(group.windowed_by_session(windows))
            }
            None => return Err(format!("unknown grouped stream operator: {op}")),
        },
    })
}

fn grouped_table_step(
    rows: KGroupedTable<String, String>,
    op: &str,
    step: &Json,
) -> Result<StepOutput, String> {
    let is_sum = str_field(step, "fn") == "sum";
    let reduce = reducer_for_step(step);
    Ok(match op {
        "count" => StepOutput::NumberTable(rows.count(parse_materialized(step))),
        "reduce" => StepOutput::Table(rows.reduce(
            move |a, b| reduce(a, &Some(b.clone())),
            move |a, b| {
                if is_sum {
                    (parse_number(a) - parse_number(b)).to_string()
                } else {
                    format!("{a}-{b}")
                }
            },
            parse_materialized(step),
        )),
        "aggregate" => StepOutput::Table(rows.aggregate(
            String::new,
            |_, value, so_far| format!("{so_far}+{value}"),
            |_, value, so_far| format!("{so_far}-{value}"),
            parse_materialized(step),
        )),
        _ => return Err(format!("unknown grouped table operator: {op}")),
    })
}

fn time_windowed_step(
    windows: TimeWindowedKStream<String, NullableString>,
    op: &str,
    step: &Json,
) -> Result<StepOutput, String> {
    let windows = windows.emit_strategy(parse_emit_strategy(step));
    Ok(match op {
        "count" => StepOutput::WindowedNumberTable(windows.count(parse_materialized(step))),
        "reduce" => StepOutput::WindowTable(
            windows.reduce(reducer_for_step(step), parse_materialized(step)),
        ),
        "aggregate" => StepOutput::WindowTable(windows.aggregate(
            String::new,
            append_to_aggregate,
            parse_materialized(step),
        )),
        _ => return Err(format!("unknown time window operator: {op}")),
    })
}

fn session_windowed_step(
    sessions: SessionWindowedKStream<String, NullableString>,
    op: &str,
    step: &Json,
) -> Result<StepOutput, String> {
    let sessions = sessions.emit_strategy(parse_emit_strategy(step));
    let merge = |_: &String, a: String, b: String| format!("{a}|{b}");
    Ok(match op {
        "count" => StepOutput::WindowedNumberTable(sessions.count(parse_materialized(step))),
        "reduce" => StepOutput::WindowTable(
            sessions.reduce(reducer_for_step(step), parse_materialized(step)),
        ),
        "aggregate" => StepOutput::WindowTable(sessions.aggregate(
            String::new,
            append_to_aggregate,
            merge,
            parse_materialized(step),
        )),
        _ => return Err(format!("unknown session window operator: {op}")),
    })
}

fn parse_emit_strategy(step: &Json) -> EmitStrategy {
    if step["emit"] == "final" {
        EmitStrategy::OnWindowClose
    } else {
        EmitStrategy::OnWindowUpdate
    }
}

fn parse_materialized(step: &Json) -> Materialized {
    step["store"]
        .as_str()
        .map_or_else(Materialized::with_serdes, Materialized::from)
}

fn str_field<'a>(step: &'a Json, field: &str) -> &'a str {
    step[field].as_str().unwrap_or_default()
}

fn duration_field(step: &Json, field: &str) -> Duration {
    Duration::from_millis(step[field].as_u64().unwrap_or_default())
}
