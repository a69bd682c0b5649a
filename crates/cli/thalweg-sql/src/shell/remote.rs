//! Runs the shell's statements on a SQL server.

use super::copy::CopyOutput;
use super::rows::{RowPrinter, print_listing, print_message, print_warnings};
use crate::shell::statement::{Statement, StatementText};
use auth::Credentials;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::Failure;
use cli_common::sql_client::{
    ResultPart, SqlServer, StatementError, StatementResponse, find_server, json_cells, strings,
    text_cells,
};
use client::Client;
use serde_json::{Value as Json, json};
use std::time::Duration;

/// The maximum size of one row or chunk of a file.
const LINE_BYTES_MAX: usize = 512 << 20;
/// The maximum number of streams and tables whose columns are offered for completion.
const MAX_DESCRIBED_SOURCES: usize = 50;

/// Returns the value of a client config by name.
type ConfigLookup = Box<dyn Fn(&str) -> Option<String> + Sync>;

/// Finds a SQL server through the cluster's brokers.
pub(super) struct ServerDiscovery {
    pub(super) client: Client,
    pub(super) config: ConfigLookup,
    pub(super) credentials: Option<Credentials>,
}

impl ServerDiscovery {
    /// Returns a server that responds, or `None` if the cluster has never had one.
    pub(super) async fn find(&self) -> Result<Option<SqlServer>, Failure> {
        find_server(&self.client, &*self.config, self.credentials.as_ref()).await
    }
}

/// A session on a SQL server. The server keeps no session state, so each request carries the settings.
pub(super) struct RemoteSession {
    server: SqlServer,
    /// Finds another server if `server` is unreachable. `None` if the user chose the server.
    discovery: Option<ServerDiscovery>,
    format: OutputFormat,
    /// A continuous query ends if it returns no row for this long.
    idle_timeout: Option<Duration>,
    properties: Json,
    variables: Json,
}

impl RemoteSession {
    pub(super) fn new(
        server: SqlServer,
        discovery: Option<ServerDiscovery>,
        connection: &ConnectionArgs,
    ) -> RemoteSession {
        RemoteSession {
            server,
            discovery,
            format: connection.output,
            idle_timeout: connection.explicit_timeout(),
            properties: json!({}),
            variables: json!({}),
        }
    }

    pub(super) fn url(&self) -> &str {
        self.server.url()
    }

    /// Sends one statement to the server, and prints its result and warnings.
    pub(super) async fn execute(&mut self, statement: &Statement<'_>) -> Result<(), Failure> {
        let mut response = self.send_with_failover(statement.text).await?;

        let end = match response.header["kind"].as_str() {
            Some("rows") => self.print_rows(&mut response).await?,
            Some("copy") => {
                let output = CopyOutput::create(statement.file)?;
                self.copy(&mut response, output).await?
            }
            Some("listing") => {
                let (rows, end) = read_listing(&mut response).await?;
                let columns = strings(&response.header["columnNames"]);
                print_listing(self.format, &columns, &rows)?;
                end
            }
            _ => {
                let (_, end) = read_listing(&mut response).await?;
                print_message(self.format, end["message"].as_str().unwrap_or_default());
                // The server keeps no session between requests, so these are sent again with the next statement.
                self.properties = end["properties"].clone();
                self.variables = end["sessionVariables"].clone();
                end
            }
        };

        print_warnings(&strings(&end["warnings"]));
        Ok(())
    }

    /// Sends a statement. If the server is unreachable, and the user did not choose it, switches to another one.
    async fn send_with_failover(
        &mut self,
        text: StatementText<'_>,
    ) -> Result<StatementResponse, Failure> {
        let mut response = self.send(text.as_str(), self.format).await;

        if let Err(error) = &response
            && error.is_unreachable
            && let Some(discovery) = &self.discovery
            && let Some(server) = discovery.find().await?
        {
            print_warnings(&[format!("{}; continuing on {}", error.message, server.url())]);
            self.server = server;
            response = self.send(text.as_str(), self.format).await;
        }

        response.map_err(|error| rejection(text, error))
    }

    /// Returns the names of the streams and tables, and of their columns.
    pub(super) async fn names(&self) -> Result<Vec<String>, Failure> {
        let mut sources = self.first_column("SHOW STREAMS").await?;
        sources.extend(self.first_column("SHOW TABLES").await?);

        let mut names = Vec::new();
        for source in sources.iter().take(MAX_DESCRIBED_SOURCES) {
            let describe = format!("DESCRIBE `{}`", source.replace('`', "``"));
            names.extend(self.first_column(&describe).await?);
        }

        names.extend(sources);
        Ok(names)
    }

    async fn first_column(&self, statement: &str) -> Result<Vec<String>, Failure> {
        let mut response = self
            .send(statement, OutputFormat::Text)
            .await
            .map_err(|error| Failure::msg(error.message))?;
        let (rows, _) = read_listing(&mut response).await?;
        Ok(rows
            .into_iter()
            .filter_map(|row| row.into_iter().next())
            .collect())
    }

    async fn send(
        &self,
        statement: &str,
        cell_format: OutputFormat,
    ) -> Result<StatementResponse, StatementError> {
        let mut request = json!({"sql": statement, "properties": self.properties, "sessionVariables": self.variables});
        if cell_format == OutputFormat::Text {
            request["cells"] = json!("text");
        }
        self.server.execute(&request, LINE_BYTES_MAX).await
    }

    /// Prints the rows of a query, and returns the last line of the response.
    async fn print_rows(&self, response: &mut StatementResponse) -> Result<Json, Failure> {
        let is_continuous = !response.header["queryId"].is_null();
        let idle_timeout = if is_continuous {
            self.idle_timeout
        } else {
            None
        };
        let columns = strings(&response.header["columnNames"]);
        let mut rows = RowPrinter::new(columns, self.format, is_continuous);

        let end = loop {
            // The next row may take a long time, so show those that have arrived.
            if !response.has_buffered_part() {
                rows.pause()?;
            }

            let Some(part) = within(idle_timeout, response.next_part()).await else {
                // The idle timeout ends a continuous query normally, but without a last line from the server.
                break Json::Null;
            };

            match part {
                Ok(ResultPart::Row(row)) => match self.format {
                    OutputFormat::Json => rows.push(&json_cells(&row))?,
                    OutputFormat::Text => rows.push(&text_cells(&row)?)?,
                },
                Ok(ResultPart::Data(_)) => return Err(unexpected_part()),
                Ok(ResultPart::End(end)) => break end,
                Err(error) => {
                    rows.pause()?;
                    return Err(error.into());
                }
            }
        };

        rows.finish()?;
        Ok(end)
    }

    /// Writes the result of a `COPY`, and returns the last line of the response.
    async fn copy(
        &self,
        response: &mut StatementResponse,
        mut output: CopyOutput,
    ) -> Result<Json, Failure> {
        loop {
            match response.next_part().await? {
                ResultPart::Data(bytes) => output.write(&bytes)?,
                ResultPart::Row(_) => return Err(unexpected_part()),
                ResultPart::End(end) => {
                    let row_count = end["rowCount"].as_u64().unwrap_or(0);
                    print_message(self.format, &output.finish(row_count)?);
                    return Ok(end);
                }
            }
        }
    }
}

fn rejection(text: StatementText<'_>, error: StatementError) -> Failure {
    match error.position {
        Some((offset, reason)) => text.error_at(offset, reason),
        None => Failure::msg(error.message),
    }
}

/// Returns the rows of a listing, and the last line of the response.
async fn read_listing(
    response: &mut StatementResponse,
) -> Result<(Vec<Vec<String>>, Json), Failure> {
    let mut rows = Vec::new();
    loop {
        match response.next_part().await? {
            ResultPart::Row(row) => rows.push(text_cells(&row)?),
            ResultPart::Data(_) => return Err(unexpected_part()),
            ResultPart::End(end) => return Ok((rows, end)),
        }
    }
}

fn unexpected_part() -> Failure {
    Failure::msg("the SQL server sent a line that does not belong to this kind of statement")
}

/// Awaits `future`. Returns `None` if there is a `timeout` and it expires first.
async fn within<T>(timeout: Option<Duration>, future: impl Future<Output = T>) -> Option<T> {
    match timeout {
        Some(timeout) => tokio::time::timeout(timeout, future).await.ok(),
        None => Some(future.await),
    }
}
