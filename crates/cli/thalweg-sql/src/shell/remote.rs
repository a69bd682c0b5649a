//! Runs the shell's statements on a SQL server.

use super::copy::CopyOutput;
use super::rows::{RowPrinter, print_listing, print_message, print_warnings};
use super::{Statement, StatementText};
use auth::Credentials;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::Failure;
use cli_common::sql_client::{
    ResultPart, SqlServer, StatementError, StatementResponse, find_server, strings, text_cells,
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
        let (format, idle_timeout) = (connection.output, connection.explicit_timeout());
        RemoteSession {
            server,
            discovery,
            format,
            idle_timeout,
            properties: json!({}),
            variables: json!({}),
        }
    }

    pub(super) fn url(&self) -> &str {
        self.server.url()
    }

    pub(super) async fn execute(&mut self, statement: &Statement<'_>) -> Result<(), Failure> {
        let (text, has_text_cells) = (statement.text.as_str(), self.format == OutputFormat::Text);
        let mut response = self.send(text, has_text_cells).await;
        if let Some(error) = response.as_ref().err().filter(|error| error.is_unreachable)
            && let Some(discovery) = &self.discovery
            && let Some(server) = discovery.find().await?
        {
            print_warnings(&[format!("{}; continuing on {}", error.message, server.url())]);
            self.server = server;
            response = self.send(text, has_text_cells).await;
        }
        let mut response = response.map_err(|error| rejection(statement.text, error))?;
        let kind = response.header["kind"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let end = match kind.as_str() {
            "rows" => self.print_rows(&mut response).await?,
            "copy" => {
                self.copy(&mut response, CopyOutput::create(statement.file)?)
                    .await?
            }
            "listing" => {
                let (rows, end) = read_listing(&mut response).await?;
                print_listing(
                    self.format,
                    &strings(&response.header["columnNames"]),
                    &rows,
                )?;
                end
            }
            _ => {
                let (_, end) = read_listing(&mut response).await?;
                print_message(self.format, end["message"].as_str().unwrap_or_default());
                (self.properties, self.variables) =
                    (end["properties"].clone(), end["sessionVariables"].clone());
                end
            }
        };
        print_warnings(&strings(&end["warnings"]));
        Ok(())
    }

    /// Returns the names of the streams and tables, and of their columns.
    pub(super) async fn names(&self) -> Result<Vec<String>, Failure> {
        let mut sources = self.first_column("SHOW STREAMS").await?;
        sources.extend(self.first_column("SHOW TABLES").await?);
        let mut names = Vec::new();
        for source in sources.iter().take(MAX_DESCRIBED_SOURCES) {
            names.extend(
                self.first_column(&format!("DESCRIBE `{}`", source.replace('`', "``")))
                    .await?,
            );
        }
        names.extend(sources);
        Ok(names)
    }

    async fn first_column(&self, statement: &str) -> Result<Vec<String>, Failure> {
        let mut response = self
            .send(statement, true)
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
        has_text_cells: bool,
    ) -> Result<StatementResponse, StatementError> {
        let mut request = json!({"sql": statement, "properties": self.properties, "sessionVariables": self.variables});
        if has_text_cells {
            request["cells"] = json!("text");
        }
        self.server.execute(&request, LINE_BYTES_MAX).await
    }

    /// Prints the rows of a query, and returns the last line of the response.
    async fn print_rows(&self, response: &mut StatementResponse) -> Result<Json, Failure> {
        let is_continuous = !response.header["queryId"].is_null();
        let mut rows = RowPrinter::new(
            strings(&response.header["columnNames"]),
            self.format,
            is_continuous,
        );
        let end = loop {
            if !response.has_buffered_part() {
                rows.pause()?;
            }
            let part = match self.idle_timeout.filter(|_| is_continuous) {
                Some(timeout) => match tokio::time::timeout(timeout, response.next_part()).await {
                    Ok(part) => part,
                    Err(_) => break Json::Null,
                },
                None => response.next_part().await,
            };
            match part {
                Ok(ResultPart::Row(row)) if self.format == OutputFormat::Json => {
                    rows.push(json_cells(&row).as_slice())?
                }
                Ok(ResultPart::Row(row)) => {
                    rows.push(text_cells(&row).map_err(Failure::msg)?.as_slice())?
                }
                Ok(ResultPart::Data(_)) => return Err(unexpected_part()),
                Ok(ResultPart::End(end)) => break end,
                Err(message) => {
                    rows.pause()?;
                    return Err(Failure::msg(message));
                }
            }
        };
        rows.finish().map(|()| end)
    }

    /// Writes the result of a `COPY`, and returns the last line of the response.
    async fn copy(
        &self,
        response: &mut StatementResponse,
        mut output: CopyOutput,
    ) -> Result<Json, Failure> {
        loop {
            match response.next_part().await.map_err(Failure::msg)? {
                ResultPart::Data(bytes) => output.write(&bytes)?,
                ResultPart::Row(_) => return Err(unexpected_part()),
                ResultPart::End(end) => {
                    print_message(
                        self.format,
                        &output.finish(end["rowCount"].as_u64().unwrap_or(0))?,
                    );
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
        match response.next_part().await.map_err(Failure::msg)? {
            ResultPart::Row(row) => rows.push(text_cells(&row).map_err(Failure::msg)?),
            ResultPart::Data(_) => return Err(unexpected_part()),
            ResultPart::End(end) => return Ok((rows, end)),
        }
    }
}

fn unexpected_part() -> Failure {
    Failure::msg("the SQL server sent a line that does not belong to this kind of statement")
}

/// Splits a JSON array into the texts of its elements, which keeps every digit of a number.
fn json_cells(row: &str) -> Vec<&str> {
    let (mut cells, mut start, mut depth) = (Vec::new(), 1, 0);
    let (mut is_in_string, mut is_escaped) = (false, false);
    for (at, byte) in row.bytes().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b',' | b']' if depth == 1 => {
                cells.push(&row[start..at]);
                start = at + 1;
            }
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
    }
    cells
}

#[cfg(test)]
mod tests {
    use super::json_cells;

    #[test]
    fn json_row_is_split_without_changing_its_values() {
        let cells = ["1.50", r#""a,\"]\\""#, r#"[1,{"b":[2,3]}]"#, "null"];
        assert_eq!(json_cells(&format!("[{}]", cells.join(","))), cells);
    }
}
