//! `thalweg sql`: runs SQL statements against the topics of any cluster.

mod prompt;
mod rows;

use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::signals::ShutdownSignals;
use cli_common::sql::ShellArgs;
use cli_common::time::now_ms;
use client::{Admin, Client};
use http_server::{Listener, ListenerLimits, ListenerOptions};
use prompt::{Prompt, PromptInput};
use rows::RowPrinter;
use schema_registry::ClusterConnectionConfig;
use serde_json::json;
use sql_planner::{Catalog, PersistentQuery, StatementOutcome, TransientQuery};
use sql_server::{BuiltInRegistry, QueryRunner, QueryTimeouts, RemoteRegistry, Session};
use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;
use std::sync::Arc;
use streams::StreamsOptions;
use tokio::task::LocalSet;

/// A user's SQL session and the queries started in it.
struct Shell {
    session: Session,
    connection: ConnectionArgs,
    cluster: ClusterConnectionConfig,
    /// Runs the persistent queries. `None` until the first such query starts.
    queries: Option<QueryRunner>,
    /// Number of persistent queries started so far.
    started_query_count: usize,
}

pub(crate) async fn run(command: ShellArgs) -> Result<(), Failure> {
    let connection = command.connection;
    let cluster =
        ClusterConnectionConfig { bootstrap: connection.bootstrap_servers()?, security: connection.client_security()? };
    let timeouts =
        QueryTimeouts { stall_timeout: connection.timeout(), push_idle_timeout: connection.explicit_timeout() };
    let catalog = Catalog::new(now_ms).with_schema_lookup(Arc::new(BuiltInRegistry::new(cluster.clone())));
    let mut session = Session::new(connection.connect().await?, catalog, timeouts);
    let settings = connection.load_client_config()?;
    let config = |name: &str| settings.get(name).map(str::to_owned);
    if let Some(url) = command.schema_registry.or_else(|| config("schema.registry.url")) {
        session = session.with_registry(RemoteRegistry::new(&url, &config).map_err(Failure::msg)?);
    }
    let mut shell = Shell { session, connection, cluster, queries: None, started_query_count: 0 };
    let outcome = shell.run_inputs(&command.file, &command.execute, command.postgres).await;
    let Some(mut queries) = shell.queries else { return outcome.map(drop) };
    if matches!(outcome, Ok(ShellExitReason::EndOfInput)) {
        // Persistent queries keep running until the process receives a shutdown signal.
        let (mut endings, all_ended) = (ShutdownSignals::new()?, queries.wait_until_all_stopped());
        tokio::select! {
            () = endings.next() => {}
            () = all_ended => {}
        }
    }
    let ended = queries.stop_all().await;
    outcome.and(ended.map_err(Failure::from))
}

/// The reason the shell stopped reading statements.
enum ShellExitReason {
    /// All statements were read.
    EndOfInput,
    /// The user asked to exit.
    ExitRequested,
}

fn read_stdin() -> io::Result<String> {
    let mut text = String::new();
    io::stdin().lock().read_to_string(&mut text).map(|_| text)
}

impl Shell {
    async fn run_inputs(
        &mut self,
        files: &[PathBuf],
        texts: &[String],
        postgres: Option<u16>,
    ) -> Result<ShellExitReason, Failure> {
        let has_text = !files.is_empty() || !texts.is_empty();
        for file in files {
            let text = if file.as_os_str() == "-" { read_stdin() } else { std::fs::read_to_string(file) };
            let text = text.map_err(|error| Failure::msg(format!("cannot read {}: {error}", file.display())))?;
            self.run_statements(&text).await?;
        }
        for text in texts {
            self.run_statements(text).await?;
        }
        if let Some(port) = postgres {
            return serve_postgres(self.session.clone(), port).await.map(|()| ShellExitReason::ExitRequested);
        }
        match (has_text, io::stdin().is_terminal()) {
            (true, _) => Ok(ShellExitReason::EndOfInput),
            (false, true) => self.run_interactive().await.map(|()| ShellExitReason::ExitRequested),
            (false, false) => {
                let text =
                    read_stdin().map_err(|error| Failure::msg(format!("failed to read standard input: {error}")))?;
                self.run_statements(&text).await.map(|()| ShellExitReason::EndOfInput)
            }
        }
    }

    /// Runs statements in order, stopping at the first error.
    async fn run_statements(&mut self, text: &str) -> Result<(), Failure> {
        for (at, statement) in sql_planner::split_statements(text) {
            let outcome = match self.session.execute(statement).await {
                Err(sql_server::Error::InvalidStatement(mut error)) => {
                    // The error position is relative to this statement. Make it relative to the user's full input.
                    error.pos += at;
                    return Err(Failure::msg(error.with_statement_text(text)));
                }
                outcome => outcome?,
            };
            self.handle_outcome(outcome).await?;
        }
        Ok(())
    }

    /// Reads statements from a terminal. A rejected statement does not end the loop.
    async fn run_interactive(&mut self) -> Result<(), Failure> {
        let mut prompt = Prompt::new()?;
        loop {
            let text = match prompt.read(&self.session.catalog)? {
                PromptInput::Text(text) => text,
                PromptInput::Canceled => continue,
                PromptInput::End => return Ok(()),
            };
            match self.run_statements(&text).await {
                Err(Failure::Message(sentence)) => eprintln!("{sentence}"),
                outcome => outcome?,
            }
        }
    }

    async fn handle_outcome(&mut self, outcome: StatementOutcome) -> Result<(), Failure> {
        let format = self.connection.output;
        match outcome {
            StatementOutcome::Done(text) => {
                if !text.is_empty() {
                    output::print_empty_notice(format, &text);
                }
                Ok(())
            }
            StatementOutcome::SourceDeclared(source) => Ok(self.session.prepare_topic(&source).await?),
            StatementOutcome::Table { columns, rows, .. } => print_rows(format, &columns, &rows),
            StatementOutcome::Topics => {
                let topics = Admin::new(self.session.client.clone()).list_topics().await?;
                let topics = topics.iter().filter(|topic| !topic.internal);
                let rows: Vec<Vec<String>> =
                    topics.map(|topic| vec![topic.name.clone(), topic.partitions.len().to_string()]).collect();
                print_rows(format, &["Topic", "Partitions"], &rows)
            }
            StatementOutcome::RunTransientQuery(transient_query) => {
                self.print_results(&self.session, &transient_query).await
            }
            StatementOutcome::Row { columns, row } => {
                let mut rows = RowPrinter::new(&columns, format);
                sql_server::RowSink::push(&mut rows, &row).map_err(rows::to_failure)?;
                rows.finish()
            }
            StatementOutcome::Insert(record) => Ok(self.session.insert(record).await?),
            StatementOutcome::DeleteTopic(topic) => {
                Ok(Admin::new(self.session.client.clone()).delete_topic(&topic).await?)
            }
            StatementOutcome::StartPersistentQuery(query) => self.start_query(query).await,
            StatementOutcome::Queries => {
                let row = |query: &sql_server::QuerySummary| {
                    vec![query.id.clone(), query.state.ksql_name().to_owned(), query.into.clone(), query.topic.clone()]
                };
                let rows: Vec<Vec<String>> =
                    self.queries.iter().flat_map(QueryRunner::list).map(|query| row(&query)).collect();
                print_rows(format, &["Query", "State", "Writes", "Topic"], &rows)
            }
            StatementOutcome::ControlQuery { action, query } => {
                let none = || Failure::msg("no query is running; SHOW QUERIES lists the queries of this process");
                let steered =
                    self.queries.as_mut().ok_or_else(none)?.apply_control_action(action, query.as_deref()).await?;
                output::print_empty_notice(format, &format!("applied the statement to {}", steered.join(", ")));
                Ok(())
            }
            StatementOutcome::ExplainQuery(id) => {
                let none =
                    || Failure::msg("no query is running; to see the plan of a new query, use EXPLAIN SELECT ...");
                output::print_line(self.queries.as_ref().ok_or_else(none)?.explain(&id)?)
            }
            StatementOutcome::Print { topic, from_beginning, limit } => {
                let (session, transient_query) = self.session.plan_print(&topic, from_beginning, limit).await?;
                self.print_results(&session, &transient_query).await
            }
            StatementOutcome::AssertRecord(_) => Err(Failure::msg("ASSERT VALUES can only be used in SQL tests")),
        }
    }

    /// Starts a persistent query. If the same statement has run before, the query resumes where it last stopped.
    async fn start_query(&mut self, query: Arc<PersistentQuery>) -> Result<(), Failure> {
        self.session.create_output_topic(&query).await?;
        if self.queries.is_none() {
            let options = query_streams_options(&self.session.client, &self.cluster).await?;
            let report = |id: &str, error: &sql_server::Error| eprintln!("thalweg: query {id} has stopped: {error}");
            self.queries = Some(QueryRunner::new(&self.cluster, options, report)?);
        }
        self.started_query_count += 1;
        let (name, topic) = (&query.into.name, &query.into.topic);
        let (id, application) =
            (format!("{}_{name}_{}", query.kind, self.started_query_count), format!("sql-{}", to_file_name(&query.id)));
        let message = format!("writing {name} to topic {topic} until this process exits");
        let (query, application) =
            sql_server::partition_standalone_query(&self.session.client, &query, &application).await?;
        if let Some(queries) = &mut self.queries {
            queries.start(&id, &application, query, false).await;
        }
        output::print_empty_notice(self.connection.output, &message);
        Ok(())
    }

    async fn print_results(&self, session: &Session, query: &Arc<TransientQuery>) -> Result<(), Failure> {
        let mut rows = RowPrinter::new(&query.columns, self.connection.output);
        session.run_query(query, &mut rows).await.map_err(rows::to_failure)?;
        rows.finish()?;
        if query.skipped_record_count() > 0 {
            let topics = query.topics().join(", ");
            eprintln!(
                "thalweg: skipped {} records of {topics} that are not in the declared format",
                query.skipped_record_count()
            );
        }
        Ok(())
    }
}

/// Returns the options for queries run by this process.
async fn query_streams_options(client: &Client, cluster: &ClusterConnectionConfig) -> Result<StreamsOptions, Failure> {
    let mut options = StreamsOptions::with_bootstrap(&cluster.bootstrap);
    options.client.channel.security = cluster.security.clone();
    // Keep state per cluster, because another cluster may have topics with the same names.
    let id = client.refresh_all().await?.cluster_id.clone().unwrap_or_default();
    options.state_dir = options.state_dir.join(to_file_name(&id));
    Ok(options)
}

/// Converts a name to one that is valid for a topic or directory, by replacing special characters with `-`. A quoted
/// SQL identifier may contain such characters.
fn to_file_name(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' }).collect()
}

/// Serves Postgres clients until the process receives a shutdown signal.
async fn serve_postgres(session: Session, port: u16) -> Result<(), Failure> {
    let cannot = |error: io::Error| Failure::msg(format!("cannot listen on port {port}: {error}"));
    let options = ListenerOptions {
        limits: sql_server::postgres_limits(&ListenerLimits::default()),
        ..ListenerOptions::default()
    };
    let listener = Listener::open(&format!("127.0.0.1:{port}"), &options)?;
    let mut endings = ShutdownSignals::new()?;
    output::print_line(format_args!("ready {}", listener.address()))?;
    let clients = LocalSet::new();
    tokio::select! {
        error = clients.run_until(sql_server::serve_postgres(listener, session, None, None)) => Err(cannot(error)),
        () = endings.next() => Ok(()),
    }
}

fn print_rows(format: OutputFormat, columns: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
    if format == OutputFormat::Text {
        return output::print_table(columns, rows);
    }
    for row in rows {
        let fields = columns.iter().zip(row).map(|(column, cell)| ((*column).to_owned(), json!(cell)));
        output::print_json_line(&serde_json::Value::Object(fields.collect()))?;
    }
    Ok(())
}
