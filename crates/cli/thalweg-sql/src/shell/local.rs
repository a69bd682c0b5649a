//! Runs the shell's statements in its own process, with a catalog and persistent queries that end when it exits.

use super::copy::CopyOutput;
use super::rows::{RowPrinter, print_listing, print_message, print_warnings};
use crate::shell::statement::Statement;
use crate::standalone_login;
use auth::Secret;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::signals::ShutdownSignals;
use cli_common::time::now_ms;
use client::{Admin, Client, Isolation};
use http_server::{Listener, ListenerLimits, ListenerOptions};
use schema_registry::{AuthConfig, ClusterConnectionConfig, LoginGate, ServicePort};
use sql_planner::{
    Catalog, LayoutVersion, PersistentQuery, QueryControl, StatementOutcome, Type, Value,
};
use sql_server::{
    BuiltInRegistry, Error, PostgresLogin, Query, QueryRunner, QueryTimeouts, RemoteRegistry,
    RowSink, Session, StatementResult,
};
use std::io;
use std::sync::Arc;
use streams::StreamsOptions;
use supervisor::ClusterAccess;
use tokio::task::LocalSet;

/// A user's SQL session and the queries started in it.
pub(super) struct LocalSession {
    session: Session,
    format: OutputFormat,
    cluster: ClusterConnectionConfig,
    /// Runs the persistent queries. `None` until the first such query starts.
    queries: Option<QueryRunner>,
    /// Number of persistent queries started so far.
    started_query_count: usize,
}

impl LocalSession {
    pub(super) fn new(
        client: Client,
        connection: &ConnectionArgs,
        schema_registry: Option<&str>,
    ) -> Result<LocalSession, Failure> {
        let cluster = ClusterConnectionConfig {
            bootstrap: connection.bootstrap_servers()?,
            security: connection.client_security()?,
        };
        let timeouts = QueryTimeouts {
            stall_timeout: connection.timeout(),
            push_idle_timeout: connection.explicit_timeout(),
        };

        let catalog = Catalog::new(now_ms)
            .with_schema_lookup(Arc::new(BuiltInRegistry::new(cluster.clone())));
        let mut session = Session::new(client, catalog, timeouts);

        let settings = connection.load_client_config()?;
        let config = |name: &str| settings.get(name).map(str::to_owned);
        if let Some(url) = schema_registry.or_else(|| settings.get("schema.registry.url")) {
            session =
                session.with_registry(RemoteRegistry::new(url, &config).map_err(Failure::msg)?);
        }

        Ok(LocalSession {
            session,
            format: connection.output,
            cluster,
            queries: None,
            started_query_count: 0,
        })
    }

    /// Runs one statement in this process, and prints its result.
    pub(super) async fn execute(&mut self, statement: &Statement<'_>) -> Result<(), Failure> {
        let catalog_before = self.session.catalog.clone();
        let result = match self.session.execute(statement.text.as_str()).await {
            Err(Error::InvalidStatement(error)) => {
                return Err(statement.text.error_at(error.pos, error.message));
            }
            result => result?,
        };
        if let StatementResult::Local(StatementOutcome::Renamed { .. }) = result {
            self.session.catalog = catalog_before;
            return Err(Failure::msg("RENAME requires a SQL server"));
        }

        self.terminate_queries_of_dropped_outputs().await?;
        match result {
            StatementResult::Done {
                message, warnings, ..
            } => {
                print_message(self.format, &message);
                print_warnings(&warnings);
                Ok(())
            }
            StatementResult::Listing { columns, rows } => {
                print_listing(self.format, &columns, &rows)
            }
            StatementResult::Rows(query) => print_rows(query, self.format).await,
            StatementResult::Copy(mut copy) => {
                let mut output = CopyOutput::create(statement.file)?;
                while let Some(bytes) = copy.next_chunk().await? {
                    output.write(&bytes)?;
                }

                print_message(self.format, &output.finish(copy.row_count())?);
                print_warnings(&copy.warnings());
                Ok(())
            }
            StatementResult::Local(outcome) => {
                let outcome = self
                    .with_earlier_layout(outcome, statement.text.as_str(), &catalog_before)
                    .await?;
                self.apply_atomically(outcome, catalog_before).await
            }
        }
    }

    /// Terminates the queries that write to a stream or table that has been dropped. This deletes their
    /// offsets, so that creating the stream or table again processes the whole input.
    async fn terminate_queries_of_dropped_outputs(&mut self) -> Result<(), Failure> {
        let Some(queries) = &mut self.queries else {
            return Ok(());
        };
        for query in queries.list() {
            if self.session.catalog.source(&query.into).is_none() {
                queries
                    .apply_control_action(QueryControl::Terminate, Some(&query.id))
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns the names of the streams and tables, and of their columns.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for source in self.session.catalog.sources() {
            names.push(source.name.clone());
            names.extend(source.fields().map(|(name, ..)| name.to_owned()));
        }
        names.extend(
            self.session
                .catalog
                .plain_views()
                .map(|view| view.name.clone()),
        );
        names
    }

    /// Carries out `outcome` with the catalog from before its statement, and keeps the statement's change to the
    /// catalog only if that succeeds. Otherwise, dropping a rejected view would delete the topic that caused the
    /// rejection.
    async fn apply_atomically(
        &mut self,
        outcome: StatementOutcome,
        catalog_before: Catalog,
    ) -> Result<(), Failure> {
        let catalog_after = std::mem::replace(&mut self.session.catalog, catalog_before);
        self.handle_outcome(outcome).await?;
        self.session.catalog = catalog_after;
        Ok(())
    }

    /// Returns `outcome`, or the same query as Thalweg 0.1.0 has planned it if that one has run before. Nothing stores
    /// the layout version of a query in this process, so the group with its offsets is the only record of it.
    async fn with_earlier_layout(
        &mut self,
        outcome: StatementOutcome,
        statement: &str,
        catalog_before: &Catalog,
    ) -> Result<StatementOutcome, Failure> {
        let StatementOutcome::StartPersistentQuery(query) = &outcome else {
            return Ok(outcome);
        };
        if query.view_dataflow().is_some() {
            return Ok(outcome);
        }

        let mut catalog = catalog_before.clone();
        catalog.set_layout_version(LayoutVersion::ValueSets);
        let Ok(StatementOutcome::StartPersistentQuery(earlier)) = catalog.execute(statement) else {
            return Ok(outcome);
        };
        if earlier.id == query.id || !has_offsets(&self.session.client, &earlier).await? {
            return Ok(outcome);
        }

        catalog.set_layout_version(LayoutVersion::LATEST);
        self.session.catalog = catalog;
        Ok(StatementOutcome::StartPersistentQuery(earlier))
    }

    /// Serves Postgres clients until the process receives a shutdown signal.
    pub(super) async fn serve_postgres(
        &self,
        port: u16,
        connection: &ConnectionArgs,
    ) -> Result<(), Failure> {
        let session = sql_server::SessionSource::Standalone(Box::new(self.session.clone()));
        let cannot =
            |error: io::Error| Failure::msg(format!("cannot listen on port {port}: {error}"));

        let options = ListenerOptions {
            limits: sql_server::postgres_limits(&ListenerLimits::default()),
            ..ListenerOptions::default()
        };
        let listener = Listener::open(&format!("127.0.0.1:{port}"), &options)?;
        let login = postgres_login(connection)?;
        let mut endings = ShutdownSignals::new()?;
        output::print_line(format_args!("ready {}", listener.address()))?;

        let clients = LocalSet::new();
        tokio::select! {
            error = clients.run_until(sql_server::serve_postgres(listener, session, login)) => Err(cannot(error)),
            () = endings.next() => Ok(()),
        }
    }

    /// Waits until all persistent queries have stopped, or the process receives a shutdown signal.
    pub(super) async fn wait_for_queries(&mut self) -> Result<(), Failure> {
        let Some(queries) = &mut self.queries else {
            return Ok(());
        };
        let mut endings = ShutdownSignals::new()?;
        tokio::select! {
            () = endings.next() => {}
            () = queries.wait_until_all_stopped() => {}
        }
        Ok(())
    }

    /// Stops the persistent queries. Fails if one of them has failed.
    pub(super) async fn stop_queries(self) -> Result<(), Failure> {
        let Some(mut queries) = self.queries else {
            return Ok(());
        };
        Ok(queries.stop_all().await?)
    }

    /// Carries out a statement that creates or deletes topics, or that starts, lists or controls persistent queries.
    async fn handle_outcome(&mut self, outcome: StatementOutcome) -> Result<(), Failure> {
        let format = self.format;
        match outcome {
            StatementOutcome::SourceDeclared(source) => {
                self.session.prepare_topic(&source).await?;
                print_message(
                    format,
                    &format!("declared {} until this process exits", source.name),
                );
                Ok(())
            }
            StatementOutcome::DeleteTopics { topics, .. } => {
                let admin = Admin::new(self.session.client.clone());
                for topic in &topics {
                    admin.delete_topic(topic).await?;
                }
                Ok(())
            }
            StatementOutcome::StartPersistentQuery(query) => self.start_query(query).await,
            StatementOutcome::Queries => self.print_queries(),
            StatementOutcome::ControlQuery { action, query } => {
                self.control_queries(action, query.as_deref()).await
            }
            StatementOutcome::ExplainQuery(id) => self.explain_query(&id),
            _ => Err(Failure::msg(
                "this statement is not supported without a SQL server",
            )),
        }
    }

    fn print_queries(&self) -> Result<(), Failure> {
        let mut rows = Vec::new();
        for query in self.query_summaries() {
            let state = query.state.ksql_name().to_owned();
            rows.push(vec![
                query.id,
                state,
                query.into,
                query.topic,
                query.skipped.to_string(),
            ]);
        }

        let columns = ["Query", "State", "Writes", "Topic", "Skipped"].map(str::to_owned);
        print_listing(self.format, &columns, &rows)
    }

    fn query_summaries(&self) -> Vec<sql_server::QuerySummary> {
        self.queries
            .as_ref()
            .map(QueryRunner::list)
            .unwrap_or_default()
    }

    /// Pauses, resumes or terminates the query with the ID `id`, or all queries.
    async fn control_queries(
        &mut self,
        action: QueryControl,
        id: Option<&str>,
    ) -> Result<(), Failure> {
        let Some(queries) = &mut self.queries else {
            return Err(Failure::msg(
                "no query is running; SHOW QUERIES lists the queries of this process",
            ));
        };

        let affected_ids = queries.apply_control_action(action, id).await?;
        let message = format!("applied the statement to {}", affected_ids.join(", "));
        output::print_empty_notice(self.format, &message);
        Ok(())
    }

    fn explain_query(&self, id: &str) -> Result<(), Failure> {
        let Some(queries) = &self.queries else {
            return Err(Failure::msg(
                "no query is running; to see the plan of a new query, use EXPLAIN SELECT ...",
            ));
        };

        output::print_line(queries.explain(id)?)
    }

    /// Starts a persistent query. If the same statement has run before, the query resumes where it last stopped.
    async fn start_query(&mut self, query: Arc<PersistentQuery>) -> Result<(), Failure> {
        let id_prefix = format!("{}_{}_", query.kind, query.into.name);
        self.check_replaces_no_query(&query, &id_prefix)?;

        let application = application_prefix(&query);
        let (query, application) = self
            .session
            .prepare_standalone_query(&query, &application)
            .await?;

        if self.queries.is_none() {
            let options = query_streams_options(&self.session.client, &self.cluster).await?;
            let report = |id: &str, error: &sql_server::Error| {
                output::print_notice(format_args!("query {id} has stopped: {error}"));
            };
            self.queries = Some(QueryRunner::new(&self.cluster, options, report)?);
        }

        self.started_query_count += 1;
        let id = format!("{id_prefix}{}", self.started_query_count);
        let message = format!(
            "writing {} to topic {} until this process exits",
            query.into.name, query.into.topic
        );

        if let Some(queries) = &mut self.queries {
            // The query starts unpaused.
            queries.start(&id, &application, query, false).await;
        }
        output::print_empty_notice(self.format, &message);
        Ok(())
    }

    /// Fails if `query` would replace a running one, which has the same output and an ID that starts with `id_prefix`.
    fn check_replaces_no_query(
        &self,
        query: &PersistentQuery,
        id_prefix: &str,
    ) -> Result<(), Failure> {
        if query.kind == "INSERTQUERY" {
            return Ok(());
        }

        for running in self.query_summaries() {
            if running.into == query.into.name && running.id.starts_with(id_prefix) {
                let advice = "drop its stream or table and create it again";
                return Err(Failure::msg(format!(
                    "replacing query {} requires a SQL server; {advice}",
                    running.id
                )));
            }
        }
        Ok(())
    }
}

/// Returns the start of a query's application ID, which ends with its partitioning.
fn application_prefix(query: &PersistentQuery) -> String {
    format!("sql-{}", to_file_name(&query.id))
}

/// Returns whether an earlier process has run `query` and committed its offsets.
async fn has_offsets(client: &Client, query: &PersistentQuery) -> Result<bool, Failure> {
    let admin = Admin::new(client.clone());
    let prefix = application_prefix(query);

    let mut groups = admin.list_groups(&[], &[]).await?;
    groups.retain(|group| group.id.starts_with(&prefix));

    for group in groups {
        let offsets = admin
            .group_offsets(&group.id, Isolation::ReadCommitted)
            .await?;
        if !offsets.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn print_rows(query: Query, format: OutputFormat) -> Result<(), Failure> {
    let (names, types): (Vec<String>, Vec<Type>) = query.columns().into_iter().unzip();
    let mut rows = ValuePrinter {
        printer: RowPrinter::new(names, format, query.is_continuous()),
        types,
        format,
    };

    let warnings = match query.run(&mut rows).await {
        Err(Error::Disconnected) => return Err(Failure::BrokenPipe),
        warnings => warnings?,
    };

    rows.printer.finish()?;
    print_warnings(&warnings);
    Ok(())
}

/// Formats values as the SQL server does, and prints them.
struct ValuePrinter {
    printer: RowPrinter,
    types: Vec<Type>,
    format: OutputFormat,
}

impl RowSink for ValuePrinter {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        let format_cell = |(value, data_type): (&Value, &Type)| match self.format {
            OutputFormat::Json => sql_planner::to_readable_json(value, data_type),
            OutputFormat::Text => sql_planner::to_text(value, data_type),
        };
        let cells: Vec<String> = row.iter().zip(&self.types).map(format_cell).collect();
        self.printer.push(cells.as_slice()).map_err(output_error)
    }

    async fn flush(&mut self) -> Result<(), Error> {
        self.printer.pause().map_err(output_error)
    }

    fn row_count(&self) -> usize {
        self.printer.row_count()
    }
}

fn output_error(error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Error::Disconnected,
        _ => Error::Other(format!("cannot write the output: {error}")),
    }
}

/// Returns the options for queries run by this process.
async fn query_streams_options(
    client: &Client,
    cluster: &ClusterConnectionConfig,
) -> Result<StreamsOptions, Failure> {
    let mut options = StreamsOptions::with_bootstrap(&cluster.bootstrap);
    options.client.channel.security = cluster.security.clone();

    // Keep state per cluster, because another cluster may have topics with the same names.
    let id = client
        .refresh_all()
        .await?
        .cluster_id
        .clone()
        .unwrap_or_default();
    options.state_dir = options.state_dir.join(to_file_name(&id));
    Ok(options)
}

/// Converts a name to one that is valid for a topic or directory, by replacing special characters with `-`. A quoted
/// SQL identifier may contain such characters.
fn to_file_name(name: &str) -> String {
    name.chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() || c == '_' {
                c
            } else {
                '-'
            }
        })
        .collect()
}

/// Returns the login of the Postgres port, which every user of the machine can reach.
fn postgres_login(connection: &ConnectionArgs) -> Result<PostgresLogin, Failure> {
    let mut access = ClusterAccess::unsecured(&connection.bootstrap_servers()?);
    for (name, value) in connection.load_client_config()?.iter() {
        let properties = &mut access.service.properties;
        properties.insert(name.to_owned(), value.to_owned());
    }

    let account = standalone_login::account(&access, || {
        let password = network::random_hex();
        let user = standalone_login::GENERATED_USER;
        eprintln!("Log in as {user} with the password {password}");
        Ok(Secret::new(password))
    })?;

    let accounts = account.as_ref().map(standalone_login::postgres_accounts);
    let auth_config = AuthConfig::with_service_permissions(account);
    let gate = LoginGate::new(ServicePort::Postgres, &auth_config, false);
    Ok(PostgresLogin::new(gate, accounts, None))
}
