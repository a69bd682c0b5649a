//! `thalweg sql`: runs SQL statements against the topics of any cluster.

mod prompt;
mod rows;

use cli_common::options::{Connection, Format};
use cli_common::output::{self, Failure};
use cli_common::signals::ShutdownSignals;
use cli_common::sql::ShellArgs;
use cli_common::time::now_millis;
use client::{Admin, Client};
use http_server::{Limits, Listener, ListenerOptions};
use prompt::{Prompt, PromptInput};
use rows::Rows;
use schema_registry::Cluster;
use serde_json::json;
use sql_planner::{Answer, Catalog, Outcome, Persistent};
use sql_server::{Patience, Queries, Registered, RemoteRegistry, Session};
use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;
use std::sync::Arc;
use streams::Options;
use tokio::task::LocalSet;

/// A user's SQL session and the queries started in it.
struct Shell {
    session: Session,
    connection: Connection,
    cluster: Cluster,
    /// Persistent queries. Created when the first one starts.
    queries: Option<Queries>,
    /// Number of persistent queries started so far.
    begun: usize,
}

pub(crate) async fn run(command: ShellArgs) -> Result<(), Failure> {
    let connection = command.connection;
    let cluster = Cluster { bootstrap: connection.bootstrap()?, security: connection.security()? };
    let patience = Patience { silence_max: connection.timeout(), following: connection.given_timeout() };
    let catalog = Catalog::new(now_millis).with_schemas(Arc::new(Registered::new(cluster.clone())));
    let mut session = Session::new(connection.connect().await?, catalog, patience);
    let settings = connection.settings()?;
    let config = |name: &str| settings.get(name).map(str::to_owned);
    if let Some(url) = command.schema_registry.or_else(|| config("schema.registry.url")) {
        session = session.with_registry(RemoteRegistry::new(&url, &config).map_err(Failure::said)?);
    }
    let mut shell = Shell { session, connection, cluster, queries: None, begun: 0 };
    let outcome = shell.work(&command.file, &command.execute, command.postgres).await;
    let Some(mut queries) = shell.queries else { return outcome.map(drop) };
    if matches!(outcome, Ok(End::OfStatements)) {
        // Persistent queries keep running until the process receives a shutdown signal.
        let (mut endings, all_ended) = (ShutdownSignals::new()?, queries.all_ended());
        tokio::select! {
            () = endings.next() => {}
            () = all_ended => {}
        }
    }
    let ended = queries.end().await;
    outcome.and(ended.map_err(Failure::from))
}

/// The reason the shell stopped reading statements.
enum End {
    /// All statements were read.
    OfStatements,
    /// The user asked to exit.
    Asked,
}

fn standard_input() -> io::Result<String> {
    let mut text = String::new();
    io::stdin().lock().read_to_string(&mut text).map(|_| text)
}

impl Shell {
    async fn work(&mut self, files: &[PathBuf], texts: &[String], postgres: Option<u16>) -> Result<End, Failure> {
        let has_text = !files.is_empty() || !texts.is_empty();
        for file in files {
            let text = if file.as_os_str() == "-" { standard_input() } else { std::fs::read_to_string(file) };
            let text = text.map_err(|error| Failure::said(format!("cannot read {}: {error}", file.display())))?;
            self.run_all(&text).await?;
        }
        for text in texts {
            self.run_all(text).await?;
        }
        if let Some(port) = postgres {
            return answer_postgres(self.session.clone(), port).await.map(|()| End::Asked);
        }
        match (has_text, io::stdin().is_terminal()) {
            (true, _) => Ok(End::OfStatements),
            (false, true) => self.prompt().await.map(|()| End::Asked),
            (false, false) => {
                let text = standard_input()
                    .map_err(|error| Failure::said(format!("failed to read standard input: {error}")))?;
                self.run_all(&text).await.map(|()| End::OfStatements)
            }
        }
    }

    /// Runs statements in order, stopping at the first error.
    async fn run_all(&mut self, text: &str) -> Result<(), Failure> {
        for (at, statement) in sql_planner::statements(text) {
            let outcome = match self.session.execute(statement).await {
                Err(sql_server::Error::Refused(mut refused)) => {
                    // Make the error position relative to the user's full input.
                    refused.at += at;
                    return Err(Failure::said(refused.in_text(text)));
                }
                outcome => outcome?,
            };
            self.act(outcome).await?;
        }
        Ok(())
    }

    /// Reads statements from a terminal. A rejected statement does not end the loop.
    async fn prompt(&mut self) -> Result<(), Failure> {
        let mut prompt = Prompt::new()?;
        loop {
            let text = match prompt.read(&self.session.catalog)? {
                PromptInput::Text(text) => text,
                PromptInput::Nothing => continue,
                PromptInput::End => return Ok(()),
            };
            match self.run_all(&text).await {
                Err(Failure::Said(sentence)) => eprintln!("{sentence}"),
                outcome => outcome?,
            }
        }
    }

    async fn act(&mut self, outcome: Outcome) -> Result<(), Failure> {
        let format = self.connection.output;
        match outcome {
            Outcome::Done(text) => {
                if !text.is_empty() {
                    output::none(format, &text);
                }
                Ok(())
            }
            Outcome::Declared(source) => Ok(self.session.make_topic(&source).await?),
            Outcome::Table { columns, rows, .. } => show(format, &columns, &rows),
            Outcome::Topics => {
                let topics = Admin::new(self.session.client.clone()).list_topics().await?;
                let topics = topics.iter().filter(|topic| !topic.internal);
                let rows: Vec<Vec<String>> =
                    topics.map(|topic| vec![topic.name.clone(), topic.partitions.len().to_string()]).collect();
                show(format, &["Topic", "Partitions"], &rows)
            }
            Outcome::Answer(answer) => self.answer(&self.session, &answer).await,
            Outcome::Row { columns, row } => {
                let mut rows = Rows::new(&columns, format);
                sql_server::Sink::push(&mut rows, &row).map_err(rows::failure)?;
                rows.end()
            }
            Outcome::Insert(record) => Ok(self.session.insert(record).await?),
            Outcome::DeleteTopic(topic) => Ok(Admin::new(self.session.client.clone()).delete_topic(&topic).await?),
            Outcome::Persistent(query) => self.begin(query).await,
            Outcome::Queries => {
                let row = |query: &sql_server::Listed| {
                    vec![query.id.clone(), query.state.word().to_owned(), query.into.clone(), query.topic.clone()]
                };
                let rows: Vec<Vec<String>> =
                    self.queries.iter().flat_map(Queries::list).map(|query| row(&query)).collect();
                show(format, &["Query", "State", "Writes", "Topic"], &rows)
            }
            Outcome::Steer { what, query } => {
                let none = || Failure::said("no query is running; SHOW QUERIES lists the queries of this process");
                let steered = self.queries.as_mut().ok_or_else(none)?.steer(what, query.as_deref()).await?;
                output::none(format, &format!("told {}", steered.join(", ")));
                Ok(())
            }
            Outcome::ExplainQuery(id) => {
                let none = || Failure::said("no query is running; use EXPLAIN SELECT ...");
                output::line(self.queries.as_ref().ok_or_else(none)?.explain(&id)?)
            }
            Outcome::Print { topic, from_beginning, limit } => {
                let (session, answer) = self.session.print(&topic, from_beginning, limit).await?;
                self.answer(&session, &answer).await
            }
            Outcome::Expect(_) => Err(Failure::said("ASSERT VALUES can only be used in SQL tests")),
        }
    }

    /// Starts a persistent query. It resumes where the last query with the same statement stopped.
    async fn begin(&mut self, query: Arc<Persistent>) -> Result<(), Failure> {
        self.session.make_written_topic(&query).await?;
        if self.queries.is_none() {
            let options = options(&self.session.client, &self.cluster).await?;
            let report = |id: &str, error: &sql_server::Error| eprintln!("thalweg: query {id} has stopped: {error}");
            self.queries = Some(Queries::new(&self.cluster, options, report)?);
        }
        self.begun += 1;
        let (name, topic) = (&query.into.name, &query.into.topic);
        let (id, application) =
            (format!("{}_{name}_{}", query.kind, self.begun), format!("sql-{}", as_file_name(&query.id)));
        let told = format!("writing {name} to topic {topic} until this process exits");
        if let Some(queries) = &mut self.queries {
            queries.start(&id, &application, query, false).await;
        }
        output::none(self.connection.output, &told);
        Ok(())
    }

    async fn answer(&self, session: &Session, answer: &Arc<Answer>) -> Result<(), Failure> {
        let mut rows = Rows::new(&answer.columns, self.connection.output);
        session.answer(answer, &mut rows).await.map_err(rows::failure)?;
        rows.end()?;
        if answer.left_out() > 0 {
            let topics = answer.topics().join(", ");
            eprintln!("thalweg: skipped {} records of {topics} that are not in the declared format", answer.left_out());
        }
        Ok(())
    }
}

/// Returns the options for queries run by this process.
async fn options(client: &Client, cluster: &Cluster) -> Result<Options, Failure> {
    let mut options = Options::at(&cluster.bootstrap);
    options.client.channel.security = cluster.security.clone();
    // Keep state per cluster, because another cluster may have topics with the same names.
    let id = client.refresh_all().await?.cluster_id.clone().unwrap_or_default();
    options.state_dir = options.state_dir.join(as_file_name(&id));
    Ok(options)
}

/// Replaces characters that quoted identifiers allow but topic and directory names do not.
fn as_file_name(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' }).collect()
}

/// Serves Postgres clients until the process receives a shutdown signal.
async fn answer_postgres(session: Session, port: u16) -> Result<(), Failure> {
    let cannot = |error: io::Error| Failure::said(format!("cannot listen on port {port}: {error}"));
    let options =
        ListenerOptions { limits: sql_server::postgres_limits(&Limits::default()), ..ListenerOptions::default() };
    let listener = Listener::open(&format!("127.0.0.1:{port}"), &options)?;
    let mut endings = ShutdownSignals::new()?;
    output::line(format_args!("ready {}", listener.address()))?;
    let clients = LocalSet::new();
    tokio::select! {
        error = clients.run_until(sql_server::answer_postgres(listener, session, None, None)) => Err(cannot(error)),
        () = endings.next() => Ok(()),
    }
}

fn show(format: Format, columns: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
    if format == Format::Text {
        return output::table(columns, rows);
    }
    for row in rows {
        let fields = columns.iter().zip(row).map(|(column, cell)| ((*column).to_owned(), json!(cell)));
        output::json(&serde_json::Value::Object(fields.collect()))?;
    }
    Ok(())
}
