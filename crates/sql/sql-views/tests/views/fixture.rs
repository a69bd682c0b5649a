//! A catalog whose topics are in memory, with running views.

use fair_share::{Account, Budget, Limits};
use record::{Compression, Header, NewRecord};
use sql_batch::arrow::util::display::{ArrayFormatter, FormatOptions};
use sql_batch::{
    BatchEngine, BatchError, EngineOptions, MemoryTopicReader, StatementContext, view_column_type,
};
use sql_planner::{Catalog, PersistentQuery, SqlError, StatementOutcome};
use std::sync::{Arc, LazyLock};
use streams_dsl::{TestDriver, TestRecord, Timestamp};
use thalweg_sql_views::ViewEngine;

const DECLARATIONS: [&str; 3] = [
    "CREATE TABLE t (id INT PRIMARY KEY, g INT, n INT, x DOUBLE, s STRING, at TIMESTAMP) \
     WITH (KAFKA_TOPIC = 't', FORMAT = 'JSON')",
    "CREATE TABLE u (id INT PRIMARY KEY, g INT, d DECIMAL(6, 2)) WITH (KAFKA_TOPIC = 'u', FORMAT = 'JSON')",
    "CREATE STREAM e (g INT, n INT, s STRING, tags ARRAY<STRING>) WITH (KAFKA_TOPIC = 'e', FORMAT = 'JSON')",
];

static ENGINE: LazyLock<Arc<BatchEngine>> = LazyLock::new(|| {
    Arc::new(BatchEngine::new(EngineOptions {
        threads: 1,
        memory: Budget::new(Limits::half_per_user(1 << 30)),
        spill_dir: None,
        max_spill_bytes: 0,
    }))
});

pub struct Fixture {
    pub catalog: Catalog,
    topics: Arc<MemoryTopicReader>,
    views: Vec<RunningView>,
    /// The timestamp of the last record.
    time_ms: i64,
}

pub struct RunningView {
    pub query: Arc<PersistentQuery>,
    pub driver: TestDriver,
    /// All records that the view has written to its topic.
    pub records: Vec<TestRecord>,
}

/// The column names, the column types and the sorted rows of a query.
#[derive(Debug, PartialEq, Eq)]
pub struct Output {
    pub columns: Vec<String>,
    pub rows: Vec<String>,
}

impl Fixture {
    /// Declares the tables `t` and `u`, and the stream `e`.
    pub fn new() -> Fixture {
        let mut catalog = Catalog::new(|| 0);
        catalog.set_view_planner(Arc::new(ViewEngine::new(
            Arc::clone(&ENGINE),
            "ann",
            Account::Anonymous,
        )));

        for declaration in DECLARATIONS {
            catalog
                .execute(declaration)
                .expect("the source should be declared");
        }

        Fixture {
            catalog,
            topics: Arc::default(),
            views: Vec::new(),
            time_ms: 0,
        }
    }

    /// Executes `CREATE MATERIALIZED VIEW`, followed by `rest`, and starts the view.
    pub fn try_create(&mut self, rest: &str) -> Result<(), SqlError> {
        let outcome = self
            .catalog
            .execute(&format!("CREATE MATERIALIZED VIEW {rest}"))?;
        let StatementOutcome::StartPersistentQuery(query) = outcome else {
            panic!("{rest} should start a query");
        };

        self.start(query);
        Ok(())
    }

    #[track_caller]
    pub fn create(&mut self, rest: &str) {
        self.try_create(rest)
            .unwrap_or_else(|error| panic!("{rest}: {error}"));
    }

    pub fn start(&mut self, query: Arc<PersistentQuery>) {
        let driver = TestDriver::with_partitions(
            &query.topology("app").expect("the topology should be valid"),
            2,
        );

        self.views.push(RunningView {
            query,
            driver,
            records: Vec::new(),
        });
        self.collect_results();
    }

    pub fn view(&mut self, name: &str) -> &mut RunningView {
        self.views
            .iter_mut()
            .find(|view| view.query.into.name == name)
            .expect("the view should exist")
    }

    /// Writes a record, and lets all views process it. A `value` of `None` is a tombstone.
    pub fn write(&mut self, topic: &str, key: &str, value: Option<&str>) {
        self.time_ms += 700;

        let record = TestRecord {
            key: Some(key.into()),
            value: value.map(Vec::from),
            timestamp: Timestamp(self.time_ms),
            ..TestRecord::default()
        };
        self.append(topic, &record);
        self.collect_results();
    }

    fn append(&mut self, topic: &str, record: &TestRecord) {
        let headers: Vec<Header<'_>> = record
            .headers
            .0
            .iter()
            .map(|(key, value)| Header {
                key,
                value: value.as_deref(),
            })
            .collect();
        let new_record = NewRecord {
            timestamp: record.timestamp,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        };
        self.topics
            .push_batch(topic, 0, Compression::NONE, &[new_record]);

        for view in &mut self.views {
            if view.query.topics().iter().any(|source| source == topic) {
                view.driver
                    .pipe_record(topic, record.clone())
                    .expect("the view should process the record");
            }
        }
    }

    /// Moves the output of each view to its topic, from which later views can read it.
    pub fn collect_results(&mut self) {
        for index in 0..self.views.len() {
            let view = &mut self.views[index];
            let topic = view.query.into.topic.clone();
            let records = view.driver.read_records(&topic);
            view.records.extend(records.iter().cloned());

            for record in &records {
                self.append(&topic, record);
            }
        }
    }

    /// Restores every view from its changelog.
    pub fn restart(&mut self) {
        for view in &mut self.views {
            view.driver.restart().expect("the view should restart");
        }
        self.collect_results();
    }

    /// Runs a bounded query.
    #[track_caller]
    pub fn select(&self, query: &str) -> Output {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("the runtime should start");

        runtime
            .block_on(self.run(query))
            .unwrap_or_else(|error| panic!("{query}: {error}"))
    }

    async fn run(&self, query: &str) -> Result<Output, BatchError> {
        let context = StatementContext {
            sources: self.catalog.sources().cloned().collect(),
            views: self.catalog.plain_views().cloned().collect(),
            reader: self.topics.clone(),
            memory_limit_bytes: 256 << 20,
            timeout: None,
            user: "ann".to_owned(),
            account: Account::Anonymous,
        };
        let planned = ENGINE.plan(query, context).await?;

        let columns = planned.columns().iter();
        let columns = columns
            .map(|column| format!("{} {}", column.name, view_column_type(&column.data_type)));
        let mut output = Output {
            columns: columns.collect(),
            rows: Vec::new(),
        };

        let options = FormatOptions::default().with_null("NULL");
        let mut running = planned.execute();
        while let Some(batch) = running.next_batch().await? {
            for row in 0..batch.num_rows() {
                let mut values = Vec::new();
                for column in batch.columns() {
                    values.push(
                        ArrayFormatter::try_new(column, &options)?
                            .value(row)
                            .to_string(),
                    );
                }
                output.rows.push(values.join("|"));
            }
        }

        assert_eq!(running.warnings(), [""; 0], "{query}");
        output.rows.sort();
        Ok(output)
    }
}

/// Writes random changes to the tables and the stream. Few distinct values make rows collide often.
pub struct RandomChanges(pub u64);

impl RandomChanges {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);

        (self.0 >> 33) % bound
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.below(choices.len() as u64) as usize]
    }

    pub fn write(&mut self, fixture: &mut Fixture, count: usize) {
        for _ in 0..count {
            let topic = self.pick(&["t", "t", "u", "e"]);
            let key = self.below(7).to_string();

            let g = self.pick(&["1", "1", "2", "3", "null"]);
            let n = self.pick(&["0", "1", "2", "-5", "null"]);
            let x = self.pick(&["0.5", "-2", "8", "0", "null"]);
            let s = self.pick(&["\"a\"", "\"\"", "\"b\\u0000\"", "null"]);
            let d = self.pick(&["1.25", "9999.99", "null"]);
            let tags = self.pick(&["[]", "[\"p\", null, \"q\"]", "null"]);
            let at = self.below(4) * 1_001;
            let row =
                format!(r#"{{"g":{g},"n":{n},"x":{x},"s":{s},"d":{d},"at":{at},"tags":{tags}}}"#);

            let is_tombstone = self.below(4) == 0;
            fixture.write(topic, &key, (!is_tombstone).then_some(&row));
        }
    }
}
