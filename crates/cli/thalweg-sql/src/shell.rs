//! `thalweg sql`: runs SQL statements on the cluster's SQL server, or in this process if the cluster has none.

mod copy;
mod help;
mod local;
mod prompt;
mod remote;
mod rows;
mod script;
mod statement;

use cli_common::output::{self, Failure};
use cli_common::sql::ShellArgs;
use cli_common::sql_client::SqlServer;
use copy::CopyToFile;
use local::LocalSession;
use prompt::{Prompt, PromptInput};
use remote::{RemoteSession, ServerDiscovery};
use statement::{Statement, StatementText};
use std::fs::File;
use std::io::{self, IsTerminal};
use tokio::signal::unix::{SignalKind, signal};

/// The session that runs statements, on a SQL server or in this process.
enum Shell {
    Remote(Box<RemoteSession>),
    Local(Box<LocalSession>),
}

/// Runs the given statements, or an interactive shell without any. A local session then serves Postgres clients or
/// waits for the queries of a script, and finally stops its queries.
pub(crate) async fn run(command: ShellArgs) -> Result<(), Failure> {
    let mut shell = Shell::connect(&command).await?;
    let inputs = read_inputs(&command)?;

    let is_interactive = inputs.is_empty() && command.postgres.is_none();
    let outcome = if is_interactive {
        shell.run_interactive().await
    } else {
        shell.run_inputs(&inputs).await
    };

    let Shell::Local(mut session) = shell else {
        return outcome;
    };
    let outcome = match (outcome, command.postgres) {
        (Ok(()), Some(port)) => session.serve_postgres(port, &command.connection).await,
        (Ok(()), None) if !is_interactive => session.wait_for_queries().await,
        (outcome, _) => outcome,
    };

    let stopped = session.stop_queries().await;
    outcome.and(stopped)
}

/// Returns the texts to run, in order. Reads them all first, because Ctrl-C cannot interrupt a read later.
fn read_inputs(command: &ShellArgs) -> Result<Vec<String>, Failure> {
    let mut inputs = Vec::new();

    for file in &command.file {
        let text = if file.as_os_str() == "-" {
            script::read(io::stdin())
        } else {
            File::open(file).and_then(script::read)
        };
        let text =
            text.map_err(|error| Failure::msg(format!("cannot read {}: {error}", file.display())))?;
        inputs.push(text);
    }
    inputs.extend(command.execute.iter().cloned());

    if inputs.is_empty() && command.postgres.is_none() && !io::stdin().is_terminal() {
        let text = script::read(io::stdin())
            .map_err(|error| Failure::msg(format!("failed to read standard input: {error}")))?;
        inputs.push(text);
    }
    Ok(inputs)
}

/// Returns whether a statement in `input` changes streams, tables or queries.
fn has_change(input: &str) -> bool {
    sql_planner::split_statements(input)
        .iter()
        .any(|(_, statement)| sql_planner::is_change(statement))
}

/// Returns the error for an `input` that Ctrl-C has interrupted.
fn cancellation(input: &str) -> Failure {
    if has_change(input) {
        Failure::msg(
            "statement canceled; a change that was already submitted can still take effect",
        )
    } else {
        Failure::msg("statement canceled")
    }
}

impl Shell {
    /// Uses the SQL server that `--server` names or the brokers report. Starts a local session instead if an option
    /// needs one, or if the cluster has no server.
    async fn connect(command: &ShellArgs) -> Result<Shell, Failure> {
        let connection = &command.connection;
        let needs_local_session =
            command.local || command.postgres.is_some() || command.schema_registry.is_some();
        if needs_local_session {
            return Shell::local(connection.connect().await?, command);
        }

        let settings = connection.load_client_config()?;
        let config = move |name: &str| settings.get(name).map(str::to_owned);
        let credentials = match connection.client_security()? {
            Some(security) => security.credentials().await.map_err(Failure::msg)?,
            None => None,
        };

        if let Some(url) = &command.server {
            let server = SqlServer::new(url, &config, credentials.as_ref())?;
            return Ok(Shell::remote(server, None, command));
        }

        let discovery = ServerDiscovery {
            client: connection.connect().await?,
            config: Box::new(config),
            credentials,
        };
        match discovery.find().await {
            Ok(Some(server)) => Ok(Shell::remote(server, Some(discovery), command)),
            Ok(None) => Shell::local(discovery.client, command),
            Err(failure) => Err(Failure::msg(format!(
                "{}. Pass --server URL to choose a server, or --local to query topics without the cluster's streams \
                 and tables",
                failure.into_message()
            ))),
        }
    }

    fn local(client: client::Client, command: &ShellArgs) -> Result<Shell, Failure> {
        let schema_registry = command.schema_registry.as_deref();
        let session = LocalSession::new(client, &command.connection, schema_registry)?;
        Ok(Shell::Local(Box::new(session)))
    }

    fn remote(server: SqlServer, discovery: Option<ServerDiscovery>, command: &ShellArgs) -> Shell {
        let session = RemoteSession::new(server, discovery, &command.connection);
        Shell::Remote(Box::new(session))
    }

    async fn run_inputs(&mut self, inputs: &[String]) -> Result<(), Failure> {
        for input in inputs {
            self.run_until_interrupted(input).await?;
        }
        Ok(())
    }

    /// Reads statements from a terminal. A rejected statement does not end the loop.
    async fn run_interactive(&mut self) -> Result<(), Failure> {
        match self {
            Shell::Remote(session) => eprintln!("Connected to the SQL server {}.", session.url()),
            Shell::Local(_) => {
                eprintln!("Not using a SQL server: declarations and queries last until you exit.")
            }
        }
        eprintln!("Type help for a list of statements.");

        let mut prompt = Prompt::new()?;
        prompt.set_names(self.names().await);

        loop {
            let text = match prompt.read()? {
                PromptInput::Text(text) => text,
                PromptInput::Canceled => continue,
                PromptInput::End => return Ok(()),
            };

            match self.run_until_interrupted(&text).await {
                Err(Failure::Message(sentence)) => output::print_error(sentence),
                outcome => outcome?,
            }
            // The statement may have added or removed names that the prompt completes.
            if has_change(&text) {
                prompt.set_names(self.names().await);
            }
        }
    }

    /// Returns the names that the prompt completes.
    async fn names(&self) -> Vec<String> {
        match self {
            Shell::Local(session) => session.names(),
            Shell::Remote(session) => session.names().await.unwrap_or_else(|failure| {
                output::print_notice(format_args!(
                    "cannot load the names for completion: {}",
                    failure.into_message()
                ));
                Vec::new()
            }),
        }
    }

    /// Runs the statements in `input`. Ctrl-C cancels the running statement and skips the remaining ones.
    async fn run_until_interrupted(&mut self, input: &str) -> Result<(), Failure> {
        let mut interrupt = signal(SignalKind::interrupt()).map_err(|error| {
            Failure::msg(format!("failed to install a signal handler: {error}"))
        })?;

        let outcome = tokio::select! {
            outcome = self.run_statements(input) => outcome,
            _ = interrupt.recv() => Err(cancellation(input)),
        };

        // Let the connection of an abandoned statement close before the prompt blocks this thread.
        tokio::task::yield_now().await;
        outcome
    }

    /// Runs statements in order, stopping at the first error.
    async fn run_statements(&mut self, input: &str) -> Result<(), Failure> {
        for (start, text) in sql_planner::split_statements(input) {
            if help::is_help(text) {
                output::print_line(help::HELP)?;
                continue;
            }

            let copy = CopyToFile::parse(text)?;
            let statement = match &copy {
                Some(CopyToFile { path, statement }) => Statement {
                    text: StatementText {
                        input: statement,
                        start: 0,
                        end: statement.len(),
                    },
                    file: Some(path.as_path()),
                },
                None => Statement {
                    text: StatementText {
                        input,
                        start,
                        end: start + text.len(),
                    },
                    file: None,
                },
            };

            match self {
                Shell::Remote(session) => session.execute(&statement).await?,
                Shell::Local(session) => session.execute(&statement).await?,
            }
        }
        Ok(())
    }
}
