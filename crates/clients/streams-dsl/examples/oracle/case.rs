//! Runs a test case that describes a topology and its input records as JSON.
//!
//! A case is `{"id", "topology": [step, ..], "in": [record, ..]}`. A step is
//! `{"as": name, "op": operator, "from": name, ..}`. A record is `[topic, key, value, milliseconds]`, optionally
//! followed by headers, `[[name, text], ..]`. `{"advance": milliseconds}` advances the wall clock. Keys and values are
//! text; counts are numbers.
//!
//! The result lists output records under `out` and records of internal topics in hex under `internal`, each with the
//! index of the input that caused it. The topology description is under `topology`.

use crate::functions::{Text, add, function, joined, number, predicate, reducer, shown, words};
use serde_json::{Map, Value as Json, json};
use std::time::Duration;
use thalweg_streams_dsl::{
    BranchedKStream, EmitStrategy, GlobalKTable, Headers, Invalid, JoinWindows, KGroupedStream, KGroupedTable, KStream,
    KTable, KeyValueStore, Materialized, Processor, ProcessorContext, Punctuation, PunctuationType, Record, Schedule,
    SessionWindowedKStream, SessionWindows, SlidingWindows, StreamsBuilder, Suppressed, TestDriver, TestRecord,
    TimeWindowedKStream, TimeWindows, Topology, Windowed, Windows,
};

/// The result of a step.
enum StepOutput {
    Stream(KStream<String, Text>),
    Numbers(KStream<String, Option<i64>>),
    Windows(KStream<Windowed<String>, Text>),
    WindowNumbers(KStream<Windowed<String>, Option<i64>>),
    Table(KTable<String, String>),
    NumberTable(KTable<String, i64>),
    WindowTable(KTable<Windowed<String>, String>),
    WindowNumberTable(KTable<Windowed<String>, i64>),
    Global(GlobalKTable<String, String>),
    Group(KGroupedStream<String, Text>),
    Rows(KGroupedTable<String, String>),
    Cut(TimeWindowedKStream<String, Text>),
    Sessions(SessionWindowedKStream<String, Text>),
    Split(BranchedKStream<String, Text>),
    Nothing,
}

/// How to format the records of a topic.
#[derive(Clone, Default)]
struct OutputFormat {
    /// Set for windowed keys: the window size, or `None` for session windows.
    window: Option<Option<i64>>,
    is_number: bool,
}

/// A fault to inject while a case runs. It must not affect the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// No fault.
    None,
    /// Each record is processed twice, and the first attempt is aborted.
    Aborts,
    /// After each record the stores are lost, and restored from their changelogs.
    Restarts,
}

/// Runs a case and returns the engine's result.
pub fn answer(case: &Json, trouble: InjectedFault) -> Json {
    let id = case["id"].clone();
    match run(case, trouble) {
        Ok(Json::Object(mut answer)) => {
            answer.insert("id".to_owned(), id);
            Json::Object(answer)
        }
        Ok(other) => other,
        Err(error) => json!({"id": id, "error": error}),
    }
}

fn run(case: &Json, trouble: InjectedFault) -> Result<Json, String> {
    let mut sinks = Map::new();
    let mut shown = std::collections::BTreeMap::new();
    let mut wrong = None;
    let topology = Topology::build("app", |builder| {
        let mut made = Steps { builder, made: Vec::new() };
        for step in case["topology"].as_array().into_iter().flatten() {
            match made.step(step) {
                Ok(Some((topic, how))) => {
                    sinks.insert(topic.clone(), Json::Null);
                    shown.insert(topic, how);
                }
                Ok(None) => {}
                Err(error) => wrong = wrong.take().or(Some(error)),
            }
        }
    });
    if let Some(wrong) = wrong {
        return Err(wrong);
    }
    let topology = topology.map_err(|Invalid(why)| why)?;
    let mut driver = TestDriver::new(&topology);
    let cache = case["config"]["statestore.cache.max.bytes"].as_str();
    if cache.is_some_and(|bytes| bytes != "0") {
        driver.cache_changes();
    }
    if trouble == InjectedFault::Aborts {
        driver.abort_first();
    }
    let (mut out, mut internal) = (Vec::new(), Vec::new());
    for (by, input) in case["in"].as_array().into_iter().flatten().enumerate() {
        let fed = match input["advance"].as_u64() {
            Some(millis) => driver.advance_wall_clock(Duration::from_millis(millis)),
            None => driver.pipe_record(input[0].as_str().unwrap_or_default(), record(input)),
        };
        fed.map_err(|fault| fault.to_string())?;
        if trouble == InjectedFault::Restarts {
            driver.restart().map_err(|fault| fault.to_string())?;
        }
        for topic in driver.written_topics() {
            let how = shown.get(&*topic);
            let records = driver.read_records(&topic);
            let records = records.iter().map(|record| show(&topic, by, record, how));
            if topic.starts_with("app-") { internal.extend(records) } else { out.extend(records) }
        }
    }
    Ok(json!({"out": out, "internal": internal, "dropped": driver.dropped(), "topology": topology.to_string()}))
}

fn record(input: &Json) -> TestRecord {
    let bytes = |value: &Json| value.as_str().map(|text| text.as_bytes().to_vec());
    let header = |header: &Json| (header[0].as_str().unwrap_or_default().to_owned(), bytes(&header[1]));
    let headers = Headers(input[4].as_array().into_iter().flatten().map(header).collect());
    let timestamp = types::Timestamp(input[3].as_i64().unwrap_or_default());
    TestRecord { key: bytes(&input[1]), value: bytes(&input[2]), timestamp, headers }
}

fn show(topic: &str, by: usize, record: &TestRecord, how: Option<&OutputFormat>) -> Json {
    let mut shown = json!({"t": topic, "by": by});
    match how {
        None => {
            shown["kx"] = hex(record.key.as_deref());
            shown["vx"] = hex(record.value.as_deref());
        }
        Some(how) => {
            let mut key = record.key.as_deref();
            if let (Some(window), Some(bytes)) = (how.window, key) {
                let times = if window.is_some() { 8 } else { 16 };
                let (bytes, times) = bytes.split_at(bytes.len() - times);
                let time = |at: usize| i64::from_be_bytes(times[at..at + 8].try_into().expect("8 bytes"));
                shown["w"] = window.map_or_else(|| json!([time(8), time(0)]), |size| json!([time(0), time(0) + size]));
                key = Some(bytes);
            }
            shown["k"] = text(key);
            let number = |value: &[u8]| json!(i64::from_be_bytes(value.try_into().expect("a count has 8 bytes")));
            shown["v"] = if how.is_number {
                record.value.as_deref().map_or(Json::Null, number)
            } else {
                text(record.value.as_deref())
            };
        }
    }
    shown["ts"] = if record.timestamp == types::Timestamp::NONE { Json::Null } else { json!(record.timestamp.0) };
    if !record.headers.0.is_empty() {
        let headers = record.headers.0.iter().map(|(name, value)| json!([name, hex(value.as_deref())]));
        shown["h"] = headers.collect();
    }
    shown
}

fn text(bytes: Option<&[u8]>) -> Json {
    bytes.map_or(Json::Null, |bytes| json!(String::from_utf8_lossy(bytes)))
}

fn hex(bytes: Option<&[u8]>) -> Json {
    bytes.map_or(Json::Null, |bytes| json!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>()))
}

struct Steps<'b> {
    builder: &'b StreamsBuilder,
    made: Vec<(String, StepOutput, OutputFormat)>,
}

type Sink = Option<(String, OutputFormat)>;

impl Steps<'_> {
    /// Adds one step to the topology. Returns the topic that it writes to, if any.
    fn step(&mut self, step: &Json) -> Result<Sink, String> {
        let (op, name) = (word(step, "op"), step["as"].as_str().unwrap_or(word(step, "op")).to_owned());
        let Some(from) = step["from"].as_str() else {
            let made = self.source(op, step)?;
            self.made.push((name, made, OutputFormat::default()));
            return Ok(None);
        };
        let (above, from, how) = (from, self.find(from)?, self.shown(from));
        if op == "to" {
            let topic = word(step, "topic");
            match from {
                StepOutput::Stream(stream) => stream.to(topic),
                StepOutput::Numbers(stream) => stream.to(topic),
                StepOutput::Windows(stream) => stream.to(topic),
                StepOutput::WindowNumbers(stream) => stream.to(topic),
                _ => return Err("only a stream is written".to_owned()),
            }
            return Ok(Some((topic.to_owned(), how)));
        }
        let with = step["with"].as_str().map(|with| self.find(with)).transpose()?;
        let how = after(op, step, how);
        let made = match from {
            StepOutput::Stream(stream) => self.stream(stream, op, step, with)?,
            StepOutput::Split(split) if op == "default_branch" => StepOutput::Stream(split.default_branch()),
            StepOutput::Split(split) => {
                let test = predicate(word(step, "if"));
                let branch = split.branch(move |key, value| test(key, value.as_ref()));
                self.made.push((above.to_owned(), StepOutput::Split(split), how.clone()));
                StepOutput::Stream(branch)
            }
            StepOutput::Table(table) => table_step(table, op, step, with)?,
            StepOutput::Group(group) => group_step(group, op, step, with)?,
            StepOutput::Rows(rows) => rows_step(rows, op, step)?,
            StepOutput::Cut(windows) => window_step(windows, op, step)?,
            StepOutput::Sessions(sessions) => session_step(sessions, op, step)?,
            StepOutput::NumberTable(table) if op == "to_stream" => StepOutput::Numbers(table.to_stream()),
            StepOutput::WindowTable(table) if op == "to_stream" => StepOutput::Windows(table.to_stream()),
            StepOutput::WindowNumberTable(table) if op == "to_stream" => StepOutput::WindowNumbers(table.to_stream()),
            StepOutput::WindowTable(table) if step["until_close"] == true => {
                StepOutput::WindowTable(table.suppress_until_window_closes())
            }
            StepOutput::WindowNumberTable(table) if step["until_close"] == true => {
                StepOutput::WindowNumberTable(table.suppress_until_window_closes())
            }
            _ => return Err(format!("no step {op} of that")),
        };
        self.made.push((name, made, how));
        Ok(None)
    }

    fn shown(&self, name: &str) -> OutputFormat {
        self.made
            .iter()
            .rev()
            .find(|(known, ..)| known == name)
            .map_or_else(OutputFormat::default, |(.., how)| how.clone())
    }

    /// Returns the result of a named step. Windows and splits are moved out because they can be used only once.
    fn find(&mut self, name: &str) -> Result<StepOutput, String> {
        let found = self.made.iter_mut().rev().find(|(known, ..)| known == name);
        let (_, made, _) = found.ok_or_else(|| format!("no step {name}"))?;
        Ok(match made {
            StepOutput::Stream(stream) => StepOutput::Stream(stream.clone()),
            StepOutput::Numbers(stream) => StepOutput::Numbers(stream.clone()),
            StepOutput::Windows(stream) => StepOutput::Windows(stream.clone()),
            StepOutput::WindowNumbers(stream) => StepOutput::WindowNumbers(stream.clone()),
            StepOutput::Table(table) => StepOutput::Table(table.clone()),
            StepOutput::NumberTable(table) => StepOutput::NumberTable(table.clone()),
            StepOutput::WindowTable(table) => StepOutput::WindowTable(table.clone()),
            StepOutput::WindowNumberTable(table) => StepOutput::WindowNumberTable(table.clone()),
            StepOutput::Global(table) => StepOutput::Global(table.clone()),
            StepOutput::Group(group) => StepOutput::Group(group.clone()),
            made => std::mem::replace(made, StepOutput::Nothing),
        })
    }

    fn source(&self, op: &str, step: &Json) -> Result<StepOutput, String> {
        let topic = word(step, "topic");
        Ok(match (op, step["store"].as_str()) {
            ("stream", _) => StepOutput::Stream(self.builder.stream(topic)),
            ("table", Some(store)) => StepOutput::Table(self.builder.table_in(topic, store)),
            ("table", None) => StepOutput::Table(self.builder.table(topic)),
            ("versioned_table", Some(store)) => {
                StepOutput::Table(self.builder.versioned_table(topic, store, millis(step, "history")))
            }
            ("global_table", _) => StepOutput::Global(self.builder.global_table(topic)),
            _ => return Err(format!("no source {op}")),
        })
    }

    fn stream(
        &self,
        stream: KStream<String, Text>,
        op: &str,
        step: &Json,
        with: Option<StepOutput>,
    ) -> Result<StepOutput, String> {
        let apply = |field: &str| function(word(step, field));
        let test = predicate(step["if"].as_str().unwrap_or("not_null"));
        Ok(StepOutput::Stream(match op {
            "filter" => stream.filter(move |key, value| test(key, value.as_ref())),
            "filter_not" => stream.filter_not(move |key, value| test(key, value.as_ref())),
            "map_values" => {
                let map = apply("fn");
                stream.map_values(move |key, value| map(key, value.as_ref()))
            }
            "map" => {
                let (select, map) = (apply("key"), apply("fn"));
                stream.map(move |key, value| (select(key, value.as_ref()), map(key, value.as_ref())))
            }
            "select_key" => {
                let select = apply("key");
                stream.select_key(move |key, value| select(key, value.as_ref()))
            }
            "flat_map_values" => stream.flat_map_values(|_, value| words(value.as_deref())),
            "merge" => match with {
                Some(StepOutput::Stream(other)) => stream.merge(&other),
                _ => return Err("a stream is merged with a stream".to_owned()),
            },
            "repartition" => match step["name"].as_str() {
                Some(name) => stream.named(name).repartition(),
                None => stream.repartition(),
            },
            "process" => {
                let seen = self.builder.key_value_store::<String, i64>(word(step, "store"));
                let every = step["every"].as_u64().map(Duration::from_millis);
                let by =
                    if step["by"] == "wall" { PunctuationType::WallClockTime } else { PunctuationType::StreamTime };
                let schedule = every.map(|every| Schedule::every(every, by));
                stream.process(&[word(step, "store")], move || Numbering { seen: seen.clone(), schedule })
            }
            "join" => return join_stream(&stream, step, with),
            "to_table" => return Ok(StepOutput::Table(stream.to_table(Materialized::unnamed()))),
            "group_by_key" => return Ok(StepOutput::Group(stream.group_by_key())),
            "group_by" => {
                let select = apply("key");
                return Ok(StepOutput::Group(stream.group_by(move |key, value| select(key, value.as_ref()))));
            }
            "split" => return Ok(StepOutput::Split(stream.split())),
            _ => return Err(format!("no step of a stream: {op}")),
        }))
    }
}

/// Numbers each key's events, and emits the count per key on punctuation.
struct Numbering {
    seen: KeyValueStore<String, i64>,
    schedule: Option<Schedule>,
}

impl Processor<String, Text> for Numbering {
    type Key = Text;
    type Value = Text;

    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Text, Text>,
        record: Record<'_, String, Text>,
    ) -> Result<(), thalweg_streams_dsl::Fault> {
        let Some(key) = record.key else { return Ok(()) };
        let number = context.get(&self.seen, key)?.unwrap_or(0) + 1;
        context.put(&self.seen, key, Some(&number));
        context.forward(&Some(key.clone()), &Some(format!("{}#{number}", shown(record.value.as_ref()))))
    }

    fn schedules(&self) -> Vec<Schedule> {
        self.schedule.into_iter().collect()
    }

    fn punctuate(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Text, Text>,
        punctuation: Punctuation,
    ) -> Result<(), thalweg_streams_dsl::Fault> {
        for (key, number) in context.all(&self.seen)? {
            context.forward(&Some(key), &Some(format!("{number}@{}", punctuation.time.0)))?;
        }
        Ok(())
    }
}

fn after(op: &str, step: &Json, how: OutputFormat) -> OutputFormat {
    let OutputFormat { window, is_number } = how;
    match step["windows"].as_str().unwrap_or(op) {
        "tumbling" | "hopping" | "sliding" => OutputFormat { window: Some(step["size"].as_i64()), is_number: false },
        "session" => OutputFormat { window: Some(None), is_number: false },
        "count" => OutputFormat { window, is_number: true },
        "reduce" | "aggregate" | "map_values" | "join" | "cogroup" => OutputFormat { window, is_number: false },
        "map" | "select_key" | "process" => OutputFormat::default(),
        "group_by" => OutputFormat { window: None, is_number },
        _ => OutputFormat { window, is_number },
    }
}

fn join_stream(stream: &KStream<String, Text>, step: &Json, with: Option<StepOutput>) -> Result<StepOutput, String> {
    let kind = step["kind"].as_str().unwrap_or("inner");
    Ok(StepOutput::Stream(match with {
        Some(StepOutput::Global(table)) => {
            let select = function(word(step, "key"));
            let select = move |key: Option<&String>, value: &String| select(key, Some(value));
            match kind {
                "left" => stream.left_join_global_table(&table, select, |a, b| joined(Some(a), b)),
                _ => stream.join_global_table(&table, select, |a, b| joined(Some(a), Some(b))),
            }
        }
        Some(StepOutput::Table(table)) => {
            let table = if step["grace"].is_u64() { table.grace(millis(step, "grace")) } else { (&table).into() };
            match kind {
                "left" => stream.left_join_table(table, |a, b| joined(Some(a), b)),
                _ => stream.join_table(table, |a, b| joined(Some(a), Some(b))),
            }
        }
        Some(StepOutput::Stream(other)) => {
            let mut windows = JoinWindows::of_time_difference(millis(step, "within"));
            if step["eager"] == true {
                windows = windows.eager();
            }
            if step["grace"].is_u64() {
                windows = windows.grace(millis(step, "grace"));
            }
            if step["before"].is_u64() {
                windows = windows.before(millis(step, "before"));
            }
            if step["after"].is_u64() {
                windows = windows.after(millis(step, "after"));
            }
            match kind {
                "left" => stream.left_join(&other, |a, b| joined(Some(a), b), windows),
                "outer" => stream.outer_join(&other, joined, windows),
                _ => stream.join(&other, |a, b| joined(Some(a), Some(b)), windows),
            }
        }
        _ => return Err("a stream is joined with a stream or table".to_owned()),
    }))
}

fn table_step(
    table: KTable<String, String>,
    op: &str,
    step: &Json,
    with: Option<StepOutput>,
) -> Result<StepOutput, String> {
    let stored = |made: KTable<String, String>| match step["store"].as_str() {
        Some(store) => made.materialized(store),
        None => made,
    };
    Ok(StepOutput::Table(match op {
        "filter" => {
            let test = predicate(word(step, "if"));
            stored(table.filter(move |key, value| test(Some(key), Some(value))))
        }
        "map_values" => {
            let map = function(word(step, "fn"));
            stored(table.map_values(move |key, value| map(Some(key), Some(value))))
        }
        "to_stream" => return Ok(StepOutput::Stream(table.to_stream())),
        "group_by" => {
            let select = function(word(step, "key"));
            return Ok(StepOutput::Rows(
                table.group_by(move |key, value| (select(Some(key), Some(value)), value.clone())),
            ));
        }
        "suppress" => {
            let limit = Suppressed::until_time_limit(millis(step, "limit"));
            let records = step["records"].as_u64().and_then(|records| u32::try_from(records).ok());
            table.suppress(records.map_or(limit, |records| limit.max_records(records)))
        }
        "join" => {
            let Some(StepOutput::Table(other)) = with else { return Err("a table is joined with a table".to_owned()) };
            match (step["key"].as_str(), step["kind"].as_str()) {
                (Some(key), kind) => {
                    let select = function(key);
                    let select = move |_: &String, value: &String| select(None, Some(value));
                    match kind {
                        Some("left") => table.left_join_foreign_key(&other, select, |a, b| joined(Some(a), b)),
                        _ => table.join_foreign_key(&other, select, |a, b| joined(Some(a), Some(b))),
                    }
                }
                (None, Some("left")) => table.left_join(&other, |a, b| joined(Some(a), b)),
                (None, Some("outer")) => table.outer_join(&other, joined),
                (None, _) => table.join(&other, |a, b| joined(Some(a), Some(b))),
            }
        }
        _ => return Err(format!("no step of a table: {op}")),
    }))
}

enum Cut {
    Fixed(Windows),
    Sessions(SessionWindows),
}

fn cut(kind: &str, step: &Json) -> Option<Cut> {
    let (size, grace) = (millis(step, "size"), millis(step, "grace"));
    Some(match kind {
        "tumbling" => Cut::Fixed(TimeWindows::of_size(size).grace(grace).into()),
        "hopping" => Cut::Fixed(TimeWindows::of_size(size).grace(grace).advance_by(millis(step, "advance")).into()),
        "sliding" => Cut::Fixed(SlidingWindows::of_time_difference(size).grace(grace).into()),
        "session" => Cut::Sessions(SessionWindows::of_inactivity_gap(millis(step, "gap")).grace(grace)),
        _ => return None,
    })
}

fn group_step(
    group: KGroupedStream<String, Text>,
    op: &str,
    step: &Json,
    with: Option<StepOutput>,
) -> Result<StepOutput, String> {
    Ok(match op {
        "count" => StepOutput::NumberTable(group.count(store(step))),
        "reduce" => StepOutput::Table(group.reduce(reducer(step), store(step))),
        "aggregate" => StepOutput::Table(group.aggregate(String::new, add, store(step))),
        "cogroup" => {
            let Some(StepOutput::Group(other)) = with else {
                return Err("a group is cogrouped with a group".to_owned());
            };
            let both = group
                .cogroup(add)
                .cogroup(&other, |_, value: &Text, so_far: String| format!("{so_far}*{}", shown(value.as_ref())));
            let merge = |_: &String, a: String, b: String| format!("{a}|{b}");
            match cut(step["windows"].as_str().unwrap_or_default(), step) {
                Some(Cut::Fixed(windows)) => {
                    StepOutput::WindowTable(both.windowed_by(windows).aggregate(String::new, store(step)))
                }
                Some(Cut::Sessions(windows)) => StepOutput::WindowTable(both.windowed_by_session(windows).aggregate(
                    String::new,
                    merge,
                    store(step),
                )),
                None => StepOutput::Table(both.aggregate(String::new, store(step))),
            }
        }
        _ => match cut(op, step) {
            Some(Cut::Fixed(windows)) => StepOutput::Cut(group.windowed_by(windows)),
            Some(Cut::Sessions(windows)) => StepOutput::Sessions(group.windowed_by_session(windows)),
            None => return Err(format!("no step of a group: {op}")),
        },
    })
}

fn rows_step(rows: KGroupedTable<String, String>, op: &str, step: &Json) -> Result<StepOutput, String> {
    let is_sum = word(step, "fn") == "sum";
    let reduce = reducer(step);
    Ok(match op {
        "count" => StepOutput::NumberTable(rows.count(store(step))),
        "reduce" => StepOutput::Table(rows.reduce(
            move |a, b| reduce(a, &Some(b.clone())),
            move |a, b| if is_sum { (number(a) - number(b)).to_string() } else { format!("{a}-{b}") },
            store(step),
        )),
        "aggregate" => StepOutput::Table(rows.aggregate(
            String::new,
            |_, value, so_far| format!("{so_far}+{value}"),
            |_, value, so_far| format!("{so_far}-{value}"),
            store(step),
        )),
        _ => return Err(format!("no step of grouped rows: {op}")),
    })
}

fn window_step(windows: TimeWindowedKStream<String, Text>, op: &str, step: &Json) -> Result<StepOutput, String> {
    let windows = windows.emit_strategy(emit(step));
    Ok(match op {
        "count" => StepOutput::WindowNumberTable(windows.count(store(step))),
        "reduce" => StepOutput::WindowTable(windows.reduce(reducer(step), store(step))),
        "aggregate" => StepOutput::WindowTable(windows.aggregate(String::new, add, store(step))),
        _ => return Err(format!("no step of windows: {op}")),
    })
}

fn session_step(sessions: SessionWindowedKStream<String, Text>, op: &str, step: &Json) -> Result<StepOutput, String> {
    let sessions = sessions.emit_strategy(emit(step));
    let merge = |_: &String, a: String, b: String| format!("{a}|{b}");
    Ok(match op {
        "count" => StepOutput::WindowNumberTable(sessions.count(store(step))),
        "reduce" => StepOutput::WindowTable(sessions.reduce(reducer(step), store(step))),
        "aggregate" => StepOutput::WindowTable(sessions.aggregate(String::new, add, merge, store(step))),
        _ => return Err(format!("no step of sessions: {op}")),
    })
}

fn emit(step: &Json) -> EmitStrategy {
    if step["emit"] == "final" { EmitStrategy::OnWindowClose } else { EmitStrategy::OnWindowUpdate }
}

fn store(step: &Json) -> Materialized {
    step["store"].as_str().map_or_else(Materialized::with_serdes, Materialized::from)
}

fn word<'a>(step: &'a Json, field: &str) -> &'a str {
    step[field].as_str().unwrap_or_default()
}

fn millis(step: &Json, field: &str) -> Duration {
    Duration::from_millis(step[field].as_u64().unwrap_or_default())
}
