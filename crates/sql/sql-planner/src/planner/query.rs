//! Executable queries: persistent queries, which write to a topic, and transient queries, which return results to a
//! client.

use crate::aggregates::EXACT_SUMS_LAYOUT;
use crate::expr::Expr;
use crate::formats::SerdeLayout;
use crate::layout_version::{
    LayoutVersion, VALUE_INDEX_LAYOUT, VALUE_SETS_LAYOUT, WIDE_SUM_LAYOUT,
};
use crate::named_relations::NamedRelations;
use crate::planner::build::{
    MaybeWindowedKey, Partitioning, ResultSink, SerializedKey, add_plan_to_topology, append_window,
};
use crate::planner::plan::{Plan, empty_row};
use crate::planner::reader::{KeyRowDecoder, extract_timestamp, split_window_suffix};
use crate::source::{KeyWindowType, Source, TimeColumn};
use crate::types::Type;
use crate::value::{Row, Value};
use crate::view::ViewDataflow;
use std::borrow::Cow;
use std::sync::Arc;
use streams_dsl::{
    Datum, Headers, Invalid, KStream, Processor, ProcessorContext, Record, StreamsBuilder, Topology,
};
use types::Timestamp;

type StreamsTaskError = streams_dsl::TaskError;

/// A persistent query, which continuously writes its results to a topic.
#[derive(Clone, Debug)]
pub struct PersistentQuery {
    /// The query ID, which is stable across restarts. It consists of the name of the output stream or table, followed
    /// by a hash. The hash covers the statement and its input types, so that a query never reuses state created by a
    /// different statement.
    pub id: String,
    /// The statement kind: `CSAS` creates a stream, `CTAS` creates a table, and `INSERTQUERY` inserts into a stream.
    pub kind: &'static str,
    pub(crate) body: QueryBody,
    partitioning: Partitioning,
    layout_version: LayoutVersion,
    /// The output stream or table.
    pub into: Arc<Source>,
}

/// The operators of a persistent query.
#[derive(Clone, Debug)]
pub(crate) enum QueryBody {
    /// A query in ksqlDB's dialect.
    Continuous {
        plan: Arc<Plan>,
        writer: Box<ResultWriter>,
    },
    View(Arc<dyn ViewDataflow>),
}

/// Returns the ID of a query that writes to `into`. `identity` holds everything that its state depends on.
fn query_id(into: &Source, identity: &[u8]) -> String {
    // FNV-1a is implemented inline so that no library upgrade can change the hash.
    let hash = identity
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });

    format!("{}-{hash:016x}", into.name)
}

impl PersistentQuery {
    /// Creates a continuous query. Its ID depends on the statement, the schema of its input and the layout of its
    /// state.
    pub(crate) fn new(
        kind: &'static str,
        statement: &str,
        plan: Plan,
        into: Arc<Source>,
        writer: ResultWriter,
        layout_version: LayoutVersion,
    ) -> PersistentQuery {
        // Earlier versions ran the same statement with other state, which must not be reused.
        let mut layout = String::new();
        plan.describe_state(&mut layout);
        let index: String = [
            VALUE_INDEX_LAYOUT,
            VALUE_SETS_LAYOUT,
            EXACT_SUMS_LAYOUT,
            WIDE_SUM_LAYOUT,
        ]
        .into_iter()
        .filter(|line| layout.contains(line))
        .collect();
        let bytes = [
            statement.as_bytes(),
            plan.relation.describe_input_schema().as_bytes(),
            index.as_bytes(),
        ]
        .concat();

        PersistentQuery {
            id: query_id(&into, &bytes),
            kind,
            body: QueryBody::Continuous {
                plan: Arc::new(plan),
                writer: Box::new(writer),
            },
            partitioning: Partitioning::Assumed,
            layout_version,
            into,
        }
    }

    pub(crate) fn for_view(dataflow: Arc<dyn ViewDataflow>, view: Arc<Source>) -> PersistentQuery {
        let mut identity = dataflow.stored_plan();
        for source in dataflow.sources().iter().chain([&view]) {
            identity += &source.to_create_statement();
        }

        PersistentQuery {
            id: query_id(&view, identity.as_bytes()),
            kind: if view.is_table { "CTAS" } else { "CSAS" },
            body: QueryBody::View(dataflow),
            partitioning: Partitioning::Assumed,
            layout_version: LayoutVersion::LATEST,
            into: view,
        }
    }

    /// Returns the operators if the query maintains a materialized view.
    #[must_use]
    pub fn view_dataflow(&self) -> Option<&dyn ViewDataflow> {
        match &self.body {
            QueryBody::Continuous { .. } => None,
            QueryBody::View(dataflow) => Some(&**dataflow),
        }
    }

    /// Returns this query with a topology for `partitioning`. The planner does not know the partition counts of topics,
    /// so it creates every query with [`Partitioning::Assumed`].
    #[must_use]
    pub fn with_partitioning(&self, partitioning: Partitioning) -> PersistentQuery {
        PersistentQuery {
            partitioning,
            ..self.clone()
        }
    }

    /// Returns the assumptions that the topology makes about the partitions of the sources.
    #[must_use]
    pub fn partitioning(&self) -> Partitioning {
        self.partitioning
    }

    /// Returns the version with which the statement must be planned again. A view depends on its stored plan instead.
    #[must_use]
    pub fn layout_version(&self) -> LayoutVersion {
        self.layout_version
    }

    /// Returns the input topics.
    #[must_use]
    pub fn topics(&self) -> Vec<String> {
        match &self.body {
            QueryBody::Continuous { plan, .. } => plan.relation.topics(),
            QueryBody::View(dataflow) => {
                let mut topics =
                    Vec::from_iter(dataflow.sources().iter().map(|source| source.topic.clone()));
                topics.sort();
                topics.dedup();
                topics
            }
        }
    }

    /// Returns the input topics whose records cause results, which excludes those that are only looked up.
    #[must_use]
    pub fn triggering_topics(&self) -> Vec<String> {
        let mut topics = self.topics();

        if let QueryBody::Continuous { plan, .. } = &self.body {
            topics.retain(|topic| plan.relation.is_triggered_by_topic(topic));
        }
        topics
    }

    /// Returns whether the timestamps of the results can come from a `TIMESTAMP` column instead of the input records.
    #[must_use]
    pub fn takes_time_from_column(&self) -> bool {
        let QueryBody::Continuous { plan, .. } = &self.body else {
            return false;
        };
        let supplies_time = |source: &Arc<Source>| {
            source.time.is_some() && plan.relation.is_triggered_by_topic(&source.topic)
        };

        self.into.time.is_some() || self.sources().iter().any(supplies_time)
    }

    /// Returns the relations that the query's statement depends on.
    #[must_use]
    pub fn named_relations(&self) -> NamedRelations {
        match &self.body {
            QueryBody::Continuous { plan, .. } => NamedRelations {
                sources: plan.relation.sources(),
                plain_views: Vec::new(),
            },
            QueryBody::View(dataflow) => dataflow.named_relations(),
        }
    }

    /// Returns the input streams and tables.
    #[must_use]
    pub fn sources(&self) -> Vec<Arc<Source>> {
        match &self.body {
            QueryBody::Continuous { plan, .. } => plan.relation.sources(),
            QueryBody::View(dataflow) => dataflow.sources(),
        }
    }

    /// Describes how the query's state is stored: the topology, including the names of its state stores and topics, and
    /// what each store contains. If a different version of the engine returns a different description, that version
    /// cannot reuse the state.
    ///
    /// # Errors
    ///
    /// Fails if the streams library rejects the topology.
    pub fn describe_state_layout(&self) -> Result<String, Invalid> {
        let mut text = self.topology("query")?.to_string();

        if let QueryBody::Continuous { plan, .. } = &self.body {
            plan.describe_state(&mut text);
        }
        Ok(text)
    }

    /// Returns whether this query can resume from the offsets and state of `other`. Both must use the same topics, and
    /// their stored state must have the same meaning.
    #[must_use]
    pub fn can_resume_from(&self, other: &PersistentQuery) -> bool {
        let QueryBody::Continuous { plan, .. } = &self.body else {
            return false;
        };
        let QueryBody::Continuous {
            plan: other_plan, ..
        } = &other.body
        else {
            return false;
        };

        if self.topics() != other.topics() || self.into.topic != other.into.topic {
            return false;
        }

        let are_stateless = self.is_stateless() && other.is_stateless();
        are_stateless || plan.state_fingerprint() == other_plan.state_fingerprint()
    }

    /// Returns whether the query has a valid topology without state stores.
    fn is_stateless(&self) -> bool {
        let Ok(topology) = self.topology("query") else {
            return false;
        };

        topology
            .subtopologies()
            .iter()
            .all(|part| part.stores.is_empty())
    }

    /// Defines the query's topology.
    pub fn define_topology(&self, builder: &StreamsBuilder) {
        match &self.body {
            QueryBody::Continuous { plan, writer } => {
                let sink = TopicSink {
                    writer: (**writer).clone(),
                    topic: self.into.topic.clone(),
                };
                add_plan_to_topology(builder, plan, self.partitioning, sink);
            }
            QueryBody::View(dataflow) => dataflow.define_topology(builder, &self.into),
        }
    }

    /// Builds the query's topology.
    ///
    /// # Errors
    ///
    /// Fails if the streams library rejects the topology.
    pub fn topology(&self, application_id: &str) -> Result<Arc<Topology>, Invalid> {
        Topology::build(application_id, |builder| self.define_topology(builder))
    }
}

/// How the output key is produced.
#[derive(Clone, Debug)]
pub(crate) enum OutputKey {
    /// The key is null.
    None,
    /// The key bytes are passed through unchanged.
    Unchanged,
    /// The key is decoded with the first `SerdeLayout` and encoded again with the second.
    Converted(SerdeLayout, SerdeLayout),
    /// The key is computed from these expressions.
    Computed(SerdeLayout, Vec<Expr>),
    /// The key is a string that encodes the internal key and window. Used for a table whose key is not selected.
    Generated(SerdeLayout),
}

/// Serializes result rows to records.
#[derive(Clone, Debug)]
pub(crate) struct ResultWriter {
    pub(crate) key: OutputKey,
    pub(crate) values: Vec<Expr>,
    pub(crate) value: SerdeLayout,
    pub(crate) time: Option<(Expr, TimeColumn)>,
    pub(crate) keys: KeyRowDecoder,
    pub(crate) window: Option<KeyWindowType>,
    /// The headers that name the schema of an input key or value which the query encodes again.
    pub(crate) stale_headers: Vec<&'static str>,
}

impl ResultWriter {
    /// Returns the headers of a result. A reader would prefer a stale schema header to the result's own schema ID.
    fn output_headers<'h>(&self, input: &'h Headers) -> Cow<'h, Headers> {
        let is_stale = |name: &str| self.stale_headers.contains(&name);
        if !input.0.iter().any(|(name, _)| is_stale(name)) {
            return Cow::Borrowed(input);
        }

        let mut headers = input.clone();
        headers.0.retain(|(name, _)| !is_stale(name));
        Cow::Owned(headers)
    }

    /// Replaces the computed values that do not fit their columns with `NULL`. A plain column, such as the result of an
    /// aggregate, is kept, so that it stops the query when it is encoded.
    fn discard_failed_expressions(&self, values: &mut [Value]) {
        for (column, value) in self.values.iter().zip(values) {
            if column.as_column().is_none() {
                *value = column.storable_or_null(std::mem::take(value));
            }
        }
    }

    /// Returns the output key of a result. In the common case it equals the input key, which is then not copied.
    fn output_key<'k, K: MaybeWindowedKey>(
        &self,
        key: Option<&'k K>,
        value: Option<&Row>,
    ) -> Result<Option<Cow<'k, SerializedKey>>, StreamsTaskError> {
        let input_key = key.map(MaybeWindowedKey::key);

        let new_key = match (&self.key, key) {
            (OutputKey::Unchanged, _) if self.window.is_none() => {
                return Ok(input_key.map(Cow::Borrowed));
            }
            (OutputKey::Computed(layout, key_exprs), _) => {
                self.compute_key(layout, key_exprs, input_key, value)?
            }
            (OutputKey::None, _) | (_, None) => None,
            (_, Some(key)) => self.encode_key(key.key(), key.window())?,
        };
        Ok(new_key.map(Cow::Owned))
    }

    /// Returns the output key for a result key. `window` is the result's window, if `key` does not end with it.
    fn encode_key(
        &self,
        key: &SerializedKey,
        window: Option<(Timestamp, Timestamp)>,
    ) -> Result<Option<SerializedKey>, StreamsTaskError> {
        match &self.key {
            OutputKey::Generated(layout) => {
                let bytes = with_window(key.clone(), self.window, window);
                let text = Value::from(format!("#{}", crate::encoding::encode_base64(&bytes)));
                encode_for_topic(layout, &[text])
            }

            OutputKey::Converted(from, to) => {
                let suffix_type = if window.is_none() { self.window } else { None };
                let converted = convert_key(key, suffix_type, from, to)?;
                Ok(converted.map(|key| with_window(key, self.window, window)))
            }

            OutputKey::None | OutputKey::Unchanged | OutputKey::Computed(..) => {
                Ok(Some(with_window(key.clone(), self.window, window)))
            }
        }
    }

    /// Evaluates the `PARTITION BY` expressions for a result with the given key and row. A single `NULL` yields no key.
    fn compute_key(
        &self,
        layout: &SerdeLayout,
        key_exprs: &[Expr],
        key: Option<&SerializedKey>,
        value: Option<&Row>,
    ) -> Result<Option<SerializedKey>, StreamsTaskError> {
        let row = match value {
            Some(Row(row)) => row.clone(),
            None => {
                let key_row = key.and_then(|key| self.keys.decode_row(key));
                key_row.unwrap_or_else(|| empty_row(self.keys.column_count))
            }
        };

        // A record without a value has no value columns. Treating them as `NULL` would invent a key for it, such as the
        // default of a `COALESCE`, and in a compacted topic that would delete the key's record.
        let mut parts = Vec::with_capacity(key_exprs.len());
        for expr in key_exprs {
            if value.is_some() || self.keys.can_evaluate(expr) {
                parts.push(expr.eval_storable(&row));
            } else {
                parts.push(Value::Null);
            }
        }

        if parts.len() == 1 && parts[0].is_null() {
            return Ok(None);
        }
        encode_for_topic(layout, &parts)
    }

    /// Returns the timestamp for a result row, or `None` if its `TIMESTAMP` column has no valid time.
    fn output_timestamp(&self, row: &[Value], input: Timestamp) -> Option<Timestamp> {
        let Some((expr, time_column)) = &self.time else {
            return Some(input);
        };

        let time = extract_timestamp(&expr.eval_or_null(row), time_column)?;
        if time >= 0 {
            Some(Timestamp(time))
        } else {
            None
        }
    }
}

/// Converts a key from one layout to another, and keeps its window suffix. Returns `None` if the key is unreadable.
fn convert_key(
    key: &[u8],
    suffix_type: Option<KeyWindowType>,
    from: &SerdeLayout,
    to: &SerdeLayout,
) -> Result<Option<SerializedKey>, StreamsTaskError> {
    let Some((bare, _)) = split_window_suffix(key, suffix_type) else {
        return Ok(None);
    };

    let mut parts = vec![Value::Null; from.columns.len()];
    let decoded = from.decode(bare, |_| true, |index, value| parts[index] = value);
    if decoded.is_none() {
        return Ok(None);
    }

    let Some(mut converted) = encode_for_topic(to, &parts)? else {
        return Ok(None);
    };
    converted.extend_from_slice(&key[bare.len()..]);
    Ok(Some(converted))
}

/// Appends `window` to `key`, if the result is windowed and the window is not yet part of the key.
fn with_window(
    key: SerializedKey,
    windowing: Option<KeyWindowType>,
    window: Option<(Timestamp, Timestamp)>,
) -> SerializedKey {
    match (windowing, window) {
        (Some(windowing), Some(window)) => append_window(key, windowing, window),
        _ => key,
    }
}

/// Serializes the key or value of a result.
fn encode_for_topic(
    layout: &SerdeLayout,
    values: &[Value],
) -> Result<Option<Vec<u8>>, StreamsTaskError> {
    layout
        .encode_for_topic(values)
        .map_err(|error| StreamsTaskError::Result(error.into()))
}

/// The sink of a persistent query.
struct TopicSink {
    writer: ResultWriter,
    topic: String,
}

impl ResultSink for TopicSink {
    fn consume<K: MaybeWindowedKey>(self, results: &KStream<K, Option<Row>>) {
        let writer = Arc::new(self.writer);
        results
            .process(&[], move || WriteRows {
                writer: writer.clone(),
                values: Vec::new(),
            })
            .to(&self.topic);
    }
}

struct WriteRows {
    writer: Arc<ResultWriter>,
    /// Column buffer, reused to avoid an allocation per row.
    values: Vec<Value>,
}

impl<K: MaybeWindowedKey> Processor<K, Option<Row>> for WriteRows {
    type Key = Option<Vec<u8>>;
    type Value = Option<Vec<u8>>;

    /// Forwards a result as a record of the output topic, or skips it if its timestamp is invalid.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, K, Option<Row>>,
    ) -> Result<(), StreamsTaskError> {
        let writer = &*self.writer;
        let key = writer.output_key(record.key, record.value.as_ref())?;
        let key = key.as_deref();
        let headers = writer.output_headers(record.headers);

        // A record without a value is forwarded as a tombstone.
        let Some(Row(row)) = record.value else {
            return context.forward_borrowed(key, &None, record.timestamp, &headers);
        };

        let Some(timestamp) = writer.output_timestamp(row, record.timestamp) else {
            context.report_skip(streams_dsl::SkipReason::InvalidTimestamp);
            return Ok(());
        };

        self.values.clear();
        crate::expr::eval_result_row(&writer.values, row, &mut self.values)?;
        writer.discard_failed_expressions(&mut self.values);
        let value = encode_for_topic(&writer.value, &self.values)?;

        context.forward_borrowed(key, &value, timestamp, &headers)
    }
}

/// A transient query (`EMIT CHANGES`), whose results are returned to a client. It keeps running and processes new
/// records after it has read the existing ones.
#[derive(Debug)]
pub struct TransientQuery {
    pub(crate) plan: Plan,
    /// The column names and types.
    pub columns: Vec<(String, Type)>,
    /// For each column, whether it is part of the table's key. All false for streams.
    pub keys: Vec<bool>,
}

/// A result row, or the deletion of one.
#[derive(Clone, Debug)]
pub struct ResultUpdate {
    /// The key that identifies a table row.
    pub key: Option<Vec<u8>>,
    /// The selected columns. A deleted table row has only its key columns; any other deletion is `None`.
    pub row: Option<Row>,
    /// The result's timestamp.
    pub timestamp: Timestamp,
}

impl TransientQuery {
    /// Name of the virtual output topic, which exists only inside the process.
    pub const OUTPUT_TOPIC: &str = "answers";

    /// Returns the input topics, including those of subqueries.
    #[must_use]
    pub fn topics(&self) -> Vec<String> {
        self.plan.relation.topics()
    }

    /// Returns the input streams and tables.
    #[must_use]
    pub fn sources(&self) -> Vec<Arc<Source>> {
        self.plan.relation.sources()
    }

    /// Returns whether the query uses a topic only for lookups, either as the table side of a join or in a subquery.
    /// Such a topic must be read from the beginning, even if the query starts at the latest offset.
    #[must_use]
    pub fn is_lookup_only(&self, topic: &str) -> bool {
        !self.plan.relation.is_triggered_by_topic(topic)
    }

    /// Returns whether the result is a table, in which a later row replaces any earlier row with the same key.
    #[must_use]
    pub fn is_table(&self) -> bool {
        self.plan.is_table()
    }

    /// Returns the number of records skipped so far because they are not in their topic's format.
    #[must_use]
    pub fn skipped_record_count(&self) -> u64 {
        self.skipped().get(streams_dsl::SkipReason::Unreadable)
    }

    /// Returns the records skipped so far, by reason.
    #[must_use]
    pub fn skipped(&self) -> streams_dsl::SkipCounts {
        self.plan.skipped_record_count.counts()
    }

    /// Returns the `LIMIT`, if any.
    #[must_use]
    pub fn limit(&self) -> Option<usize> {
        self.plan.limit
    }

    /// Builds the query's topology. [`TransientQuery::decode_output_record`] decodes its output.
    ///
    /// # Errors
    ///
    /// Fails if the streams library rejects the topology.
    pub fn topology(&self) -> Result<Arc<Topology>, Invalid> {
        Topology::build("answer", |builder| {
            let columns = self.plan.output_exprs.clone();
            let keys = self.deleted_row_decoder();
            add_plan_to_topology(
                builder,
                &self.plan,
                // One task reads all partitions of a topic.
                Partitioning::SinglePartition,
                QueryResultSink {
                    columns,
                    keys,
                    window: self.plan.windowing(),
                    is_table: self.is_table(),
                },
            );
        })
    }

    /// Returns a decoder that rebuilds the key columns of a deleted row from its serialized key.
    fn deleted_row_decoder(&self) -> KeyRowDecoder {
        self.plan.result_keys()
    }

    /// Decodes a record that the topology wrote to the output topic. Returns `None` for other topics.
    #[must_use]
    pub fn decode_output_record(
        &self,
        topic: &str,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        timestamp: Timestamp,
    ) -> Option<ResultUpdate> {
        if topic != TransientQuery::OUTPUT_TOPIC {
            return None;
        }

        Some(ResultUpdate {
            key: key.map(<[u8]>::to_vec),
            row: value.and_then(|value| Row::decode(value).ok()),
            timestamp,
        })
    }
}

struct QueryResultSink {
    columns: Vec<Expr>,
    keys: KeyRowDecoder,
    window: Option<KeyWindowType>,
    is_table: bool,
}

impl QueryResultSink {
    /// Evaluates the selected columns.
    fn project(&self, row: &[Value]) -> Result<Row, StreamsTaskError> {
        let mut values = Vec::new();
        crate::expr::eval_result_row(&self.columns, row, &mut values)?;
        Ok(Row(values))
    }
}

impl ResultSink for QueryResultSink {
    fn consume<K: MaybeWindowedKey>(self, results: &KStream<K, Option<Row>>) {
        let end = Arc::new(self);
        results
            .process(&[], move || ResultRowProcessor(end.clone()))
            .to(TransientQuery::OUTPUT_TOPIC);
    }
}

struct ResultRowProcessor(Arc<QueryResultSink>);

impl<K: MaybeWindowedKey> Processor<K, Option<Row>> for ResultRowProcessor {
    type Key = Option<Vec<u8>>;
    type Value = Option<Row>;

    /// Forwards the selected columns of a result, with its window appended to its key.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, K, Option<Row>>,
    ) -> Result<(), StreamsTaskError> {
        let sink = &*self.0;
        let key = record
            .key
            .map(|key| with_window(key.key().clone(), sink.window, key.window()));

        let result = match record.value {
            Some(Row(row)) => Some(sink.project(row)?),
            // A push query reports a deletion as a row with only its key columns set.
            None if sink.is_table => {
                let key_row = key.as_ref().and_then(|key| sink.keys.decode_row(key));
                key_row.map(|row| sink.project(&row)).transpose()?
            }
            None => None,
        };

        context.forward_with_timestamp(&key, &result, record.timestamp, Headers::NONE)
    }
}

#[cfg(test)]
mod tests {
    use crate::{Catalog, StatementOutcome};

    fn query_id(of_n: &str, query: &str) -> String {
        let mut catalog = Catalog::new(|| 0);
        for name in ["s", "t"] {
            let declared = format!(
                "CREATE STREAM {name} (n {of_n}, unused {of_n}) WITH (KAFKA_TOPIC = '{name}', VALUE_FORMAT = 'JSON')"
            );
            catalog
                .execute(&declared)
                .expect("the declaration should be accepted");
        }
        match catalog.execute(query) {
            Ok(StatementOutcome::StartPersistentQuery(query)) => query.id.clone(),
            other => panic!("{query}: {other:?}"),
        }
    }

    fn plan_query(query: &str) -> StatementOutcome {
        let mut catalog = Catalog::new(|| 0);
        for (kind, name, key) in [("STREAM", "s", "KEY"), ("TABLE", "t", "PRIMARY KEY")] {
            let with = format!("KAFKA_TOPIC = '{name}', VALUE_FORMAT = 'JSON'");
            catalog
                .execute(&format!(
                    "CREATE {kind} {name} (k INT {key}, n INT) WITH ({with})"
                ))
                .expect("the source should be declared");
        }
        catalog
            .execute(query)
            .unwrap_or_else(|reason| panic!("{}", reason.with_statement_text(query)))
    }

    /// Checks that the state stores and topics used for subqueries and unions have not changed. A node refuses to
    /// resume a query if they change, so a failure of this test means that an upgrade would break users' running
    /// queries.
    #[test]
    fn subquery_and_union_state_layouts_are_stable() {
        let layout = |query: &str| {
            let StatementOutcome::StartPersistentQuery(planned) = plan_query(query) else {
                panic!("{query} should be a persistent query")
            };
            format!(
                "{query}\n{}\n",
                planned
                    .describe_state_layout()
                    .expect("the topology should build")
            )
        };
        let layouts = [
            "CREATE STREAM o AS SELECT * FROM s WHERE n IN (SELECT n FROM t)",
            "CREATE TABLE o AS SELECT * FROM t WHERE n > (SELECT MAX(n) FROM s)",
            "CREATE STREAM o AS SELECT DISTINCT n FROM s",
            "CREATE TABLE o AS SELECT n FROM t UNION ALL SELECT k FROM t",
        ];
        let found = layouts.map(layout).concat();
        let is_same = found
            .trim_end()
            .lines()
            .map(str::trim_end)
            .eq(include_str!("../../testdata/layouts.txt").lines());
        assert!(is_same, "the layouts are now:\n{found}");
    }

    /// Regression test: with `auto.offset.reset = 'latest'`, the table side of a join was read from the latest offset
    /// like the stream, so the join found no rows.
    #[test]
    fn tables_in_joins_and_subqueries_are_marked_as_lookup_only() {
        for rest in ["JOIN t ON s.k = t.k", "WHERE n IN (SELECT n FROM t)"] {
            let StatementOutcome::RunTransientQuery(transient) =
                plan_query(&format!("SELECT s.n FROM s {rest} EMIT CHANGES"))
            else {
                panic!("{rest} should be a transient query")
            };
            assert_eq!(
                (transient.is_lookup_only("s"), transient.is_lookup_only("t")),
                (false, true),
                "{rest}"
            );
        }
    }

    #[test]
    fn query_id_depends_only_on_normalized_statement_and_input_types() {
        let first = query_id("INT", "INSERT INTO t SELECT * FROM s WHERE n > 1;");
        assert_eq!(
            first,
            query_id(
                "INT",
                "insert into t -- again\n select * from s where n > 1"
            )
        );
        assert_ne!(
            first,
            query_id("INT", "INSERT INTO t SELECT * FROM s WHERE n > 2")
        );
        assert_ne!(
            first,
            query_id("BIGINT", "INSERT INTO t SELECT * FROM s WHERE n > 1")
        );
    }
}
