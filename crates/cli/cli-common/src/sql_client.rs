//! The client of the SQL server's HTTP API, used by the shell and the console.

mod discovery;
mod json_rows;

use crate::output::Failure;
use auth::{Credentials, Secret};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
pub use discovery::find_server;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, Response, StatusCode, Uri};
pub use json_rows::{JsonRowEncoder, json_cells};
use network::{HttpClient, HttpError, TlsClient, TlsSettings};
use serde_json::Value;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of a response that is not streamed. An error repeats its statement, which may have 16 MiB.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// How long a request may make no progress, unless it runs a statement that the user has written.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Looks up a client config, such as `ssl.truststore.location`.
pub type ConfigLookup<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

/// Postgres' error code `syntax_error`.
const SYNTAX_ERROR_SQLSTATE: &str = "42601";
/// The start of the message for a query that cannot be parsed.
const PARSER_ERROR_PREFIX: &str = "syntax error";

/// The address of a SQL server, and the identity with which statements are sent to it.
pub struct SqlServer {
    url: String,
    tls: Option<Arc<TlsClient>>,
    authorization: Option<Secret>,
    forwarded_for: Option<Secret>,
}

/// A statement that the server rejected or could not be sent.
#[derive(Debug)]
pub struct StatementError {
    /// The complete message.
    pub message: String,
    /// The byte offset in the statement at which the error is, and the message without that position.
    pub position: Option<(usize, String)>,
    /// Whether no connection could be opened. The server has then not received the statement.
    pub is_unreachable: bool,
    /// Whether the server's parser has rejected a query, before any data was read.
    pub is_syntax_error: bool,
    /// Whether the user lacks a permission that the statement needs.
    pub is_forbidden: bool,
}

impl StatementError {
    fn new(message: impl Display) -> StatementError {
        StatementError {
            message: message.to_string(),
            position: None,
            is_unreachable: false,
            is_syntax_error: false,
            is_forbidden: false,
        }
    }
}

/// Returns whether an error comes from the parser. The SQLSTATE is not enough, because later stages also use it. The
/// message is not enough either, because that of another error could start with a value from a record.
fn is_parser_error(sqlstate: &Value, message: &str) -> bool {
    sqlstate.as_str() == Some(SYNTAX_ERROR_SQLSTATE) && message.starts_with(PARSER_ERROR_PREFIX)
}

/// The reason why the result of a statement could not be read to its end.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResultError {
    /// The server reported that the statement failed, with this message.
    #[error("{0}")]
    StatementFailed(String),
    /// A line does not have the expected form.
    #[error("the SQL server sent an invalid response: {0}")]
    InvalidResponse(String),
    /// A line is longer than the caller allows.
    #[error("a row is larger than {} MiB; select fewer columns", .line_bytes_max >> 20)]
    RowTooLarge {
        /// The limit that the line exceeded.
        line_bytes_max: usize,
    },
    /// The response ended before its last line.
    #[error("the connection to the SQL server was lost before the statement finished")]
    ConnectionLost,
}

impl SqlServer {
    /// Creates a client for the server at `url`, without connecting to it. For `https://`, the `ssl.*` client configs
    /// apply.
    ///
    /// # Errors
    ///
    /// Fails if the URL or a TLS config is invalid.
    pub fn new(
        url: &str,
        config: ConfigLookup<'_>,
        credentials: Option<&Credentials>,
    ) -> Result<SqlServer, Failure> {
        let Some(uri) = parse_server_url(url) else {
            return Err(Failure::msg(
                "invalid SQL server URL: expected http://HOST:PORT or https://HOST:PORT, without credentials",
            ));
        };

        let tls = if uri.scheme_str() == Some("https") {
            Some(tls_client(config)?)
        } else {
            None
        };

        Ok(SqlServer {
            url: url.trim_end_matches('/').to_owned(),
            tls,
            authorization: credentials.map(authorization_header),
            forwarded_for: None,
        })
    }

    /// Makes the server authorize statements as if they came from `host`. `secret` is the server's forwarding secret.
    #[must_use]
    pub fn forwarding_for(self, host: IpAddr, secret: &Secret) -> SqlServer {
        SqlServer {
            forwarded_for: Some(Secret::new(format!("{host} {}", secret.expose_secret()))),
            ..self
        }
    }

    /// Returns the server's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Starts one statement. `request` is the JSON body. A result line may have at most `line_bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or rejects the statement.
    pub async fn execute(
        &self,
        request: &Value,
        line_bytes_max: usize,
    ) -> Result<StatementResponse, StatementError> {
        // A query may have no row to send for any length of time.
        let stall_timeout = None;
        let body = self
            .send(
                Method::POST,
                "/statement",
                request.to_string(),
                stall_timeout,
            )
            .await?;

        let mut lines = LineReader {
            body,
            buffer: LineBuffer::default(),
            line_bytes_max,
        };

        let header = lines.next().await.map_err(StatementError::new)?;
        Ok(StatementResponse {
            header: parse_object(&header).map_err(StatementError::new)?,
            lines,
        })
    }

    /// Runs statements that return no rows, such as `SHOW QUERIES`, with `POST /ksql`. Returns an array with ksqlDB's
    /// JSON object for each statement.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or rejects a statement.
    pub async fn list(&self, statements: &str) -> Result<Value, StatementError> {
        let request = serde_json::json!({"ksql": statements});
        let body = self
            .send(
                Method::POST,
                "/ksql",
                request.to_string(),
                Some(STALL_TIMEOUT),
            )
            .await?;

        let text = self.read_all(body).await?;
        serde_json::from_str(&text).map_err(|error| self.error(invalid_response(error)))
    }

    /// Returns whether the server has verified this client's credentials. A server that ignores them runs every
    /// statement with its own permissions.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or rejects the credentials.
    pub async fn is_authenticated(&self) -> Result<bool, StatementError> {
        let info = self.info().await?;
        Ok(info["principal"]
            .as_str()
            .is_some_and(|principal| principal != "User:ANONYMOUS"))
    }

    async fn info(&self) -> Result<Value, StatementError> {
        let body = self
            .send(Method::GET, "/info", String::new(), Some(STALL_TIMEOUT))
            .await?;
        let mut response = parse_object(&self.read_all(body).await?).unwrap_or_default();
        Ok(response["KsqlServerInfo"].take())
    }

    /// Returns the ID of the Kafka cluster that the server belongs to. It is empty if the server does not know it yet.
    async fn cluster_id(&self) -> Result<String, StatementError> {
        let id = self.info().await?["kafkaClusterId"]
            .as_str()
            .map(str::to_owned);
        id.ok_or_else(|| StatementError::new(format!("{} is not a SQL server", self.url)))
    }

    /// Sends a request on a new connection, so that dropping the response stops the statement.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
        stall_timeout: Option<Duration>,
    ) -> Result<Incoming, StatementError> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url))
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization.expose_secret());
        }
        if let Some(forwarded_for) = &self.forwarded_for {
            request = request.header(
                http_server::FORWARDED_FOR_HEADER,
                forwarded_for.expose_secret(),
            );
        }
        let request = request.body(body).map_err(|error| self.error(error))?;

        let http = HttpClient::<String>::new(self.tls.clone(), stall_timeout);
        let response = http.send(request).await;
        let response = response.map_err(|error| StatementError {
            is_unreachable: matches!(error, HttpError::Connect(_)),
            ..self.error(error)
        })?;

        if response.status() == StatusCode::OK {
            Ok(response.into_body())
        } else {
            Err(self.rejection(response).await)
        }
    }

    /// Converts a response with an error status. A `statement_error` keeps the server's message and position, and any
    /// other body is reported with the status.
    async fn rejection(&self, response: Response<Incoming>) -> StatementError {
        let status = response.status();
        let text = match self.read_all(response.into_body()).await {
            Ok(text) => text,
            Err(error) => return error,
        };

        let error: Value = serde_json::from_str(&text).unwrap_or_default();
        let message = error["message"].as_str().unwrap_or(text.trim());
        if error["@type"] != "statement_error" {
            return self.error(format!("status {status}: {message}"));
        }

        let offset = error["position"]
            .as_u64()
            .and_then(|offset| usize::try_from(offset).ok());
        StatementError {
            position: offset.zip(error["reason"].as_str().map(str::to_owned)),
            is_syntax_error: is_parser_error(&error["sqlstate"], message),
            is_forbidden: status == StatusCode::FORBIDDEN,
            ..StatementError::new(message)
        }
    }

    async fn read_all(&self, body: Incoming) -> Result<String, StatementError> {
        let body = Limited::new(body, MAX_RESPONSE_BYTES)
            .collect()
            .await
            .map_err(|error| self.error(error))?;
        Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
    }

    fn error(&self, reason: impl Display) -> StatementError {
        StatementError::new(format!("SQL server {}: {reason}", self.url))
    }
}

/// Parses an `http` or `https` URL that has a host and no credentials.
fn parse_server_url(url: &str) -> Option<Uri> {
    let uri: Uri = url.parse().ok()?;

    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    if !is_http || uri.host().is_none() || url.contains('@') {
        return None;
    }
    Some(uri)
}

fn authorization_header(credentials: &Credentials) -> Secret {
    match credentials {
        Credentials::Password { user, password, .. } => Secret::new(format!(
            "Basic {}",
            STANDARD.encode(format!("{user}:{}", password.expose_secret()))
        )),
        Credentials::Bearer(token) => Secret::new(format!("Bearer {}", token.expose_secret())),
    }
}

fn tls_client(config: ConfigLookup<'_>) -> Result<Arc<TlsClient>, Failure> {
    let settings = TlsSettings::from_configs(config).map_err(Failure::msg)?;

    // In Kafka, an empty value disables hostname verification.
    let any_host =
        config("ssl.endpoint.identification.algorithm").is_some_and(|name| name.trim().is_empty());
    let settings = if any_host {
        settings.skip_hostname_verification()
    } else {
        settings
    };

    Ok(Arc::new(TlsClient::new(settings).map_err(Failure::msg)?))
}

/// The streamed result of a statement. Dropping it stops the statement.
pub struct StatementResponse {
    /// The first line, with the `kind` of the result and, if it has rows, their `columnNames`.
    pub header: Value,
    lines: LineReader,
}

/// A part of a statement's result.
#[derive(Debug, PartialEq, Eq)]
pub enum ResultPart {
    /// A row, as the text of a JSON array. It is not parsed, because that would round decimals.
    Row(String),
    /// The next bytes of a `COPY .. TO STDOUT`.
    Data(Vec<u8>),
    /// The last line, with the statement's `warnings`.
    End(Value),
}

impl StatementResponse {
    /// Returns the next part of the result. No data is lost if the future is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the statement fails or the connection is lost.
    pub async fn next_part(&mut self) -> Result<ResultPart, ResultError> {
        parse_part(self.lines.next().await?)
    }

    /// Returns whether the next part has already arrived.
    #[must_use]
    pub fn has_buffered_part(&self) -> bool {
        self.lines.buffer.has_line()
    }
}

/// Returns the strings in a JSON array.
#[must_use]
pub fn strings(array: &Value) -> Vec<String> {
    array
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

/// Parses a row that was requested with `"cells": "text"`.
///
/// # Errors
///
/// Fails if the row has another form.
pub fn text_cells(row: &str) -> Result<Vec<String>, ResultError> {
    let cells: Vec<Option<String>> = serde_json::from_str(row).map_err(invalid_response)?;
    Ok(cells
        .into_iter()
        .map(|cell| cell.unwrap_or_else(|| "NULL".to_owned()))
        .collect())
}

fn parse_part(line: String) -> Result<ResultPart, ResultError> {
    if line.starts_with('[') {
        return Ok(ResultPart::Row(line));
    }

    let object = parse_object(&line)?;
    if let Some(data) = object["data"].as_str() {
        return STANDARD
            .decode(data)
            .map(ResultPart::Data)
            .map_err(invalid_response);
    }

    if object["end"] == true {
        Ok(ResultPart::End(object))
    } else {
        Err(invalid_response("unknown kind of line"))
    }
}

/// Parses a line that is not a row. Fails if the line reports an error.
fn parse_object(line: &str) -> Result<Value, ResultError> {
    let object: Value = serde_json::from_str(line).map_err(invalid_response)?;
    match object["message"].as_str() {
        Some(message) if !object["error_code"].is_null() => {
            Err(ResultError::StatementFailed(message.to_owned()))
        }
        _ => Ok(object),
    }
}

fn invalid_response(reason: impl Display) -> ResultError {
    ResultError::InvalidResponse(reason.to_string())
}

struct LineReader {
    body: Incoming,
    buffer: LineBuffer,
    line_bytes_max: usize,
}

impl LineReader {
    /// Returns the next line of the body. Fails if the body ends first, or an unfinished line exceeds the limit.
    async fn next(&mut self) -> Result<String, ResultError> {
        loop {
            if let Some(line) = self.buffer.pop_line() {
                return Ok(line);
            }

            if self.buffer.partial.len() > self.line_bytes_max {
                return Err(ResultError::RowTooLarge {
                    line_bytes_max: self.line_bytes_max,
                });
            }

            let Some(Ok(frame)) = self.body.frame().await else {
                return Err(ResultError::ConnectionLost);
            };
            if let Some(bytes) = frame.data_ref() {
                self.buffer.push(bytes);
            }
        }
    }
}

/// Splits the chunks of a response into non-empty lines.
#[derive(Default)]
struct LineBuffer {
    lines: std::collections::VecDeque<String>,
    partial: Vec<u8>,
}

impl LineBuffer {
    fn push(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let Some(line_end) = piece.strip_suffix(b"\n") else {
                self.partial.extend_from_slice(piece);
                continue;
            };

            self.partial.extend_from_slice(line_end);
            if !self.partial.is_empty() {
                self.lines
                    .push_back(String::from_utf8_lossy(&self.partial).into_owned());
                self.partial.clear();
            }
        }
    }

    fn has_line(&self) -> bool {
        !self.lines.is_empty()
    }

    fn pop_line(&mut self) -> Option<String> {
        self.lines.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        LineBuffer, ResultError, ResultPart, SqlServer, is_parser_error, parse_part, text_cells,
    };

    #[test]
    fn parser_error_needs_both_its_sqlstate_and_its_message() {
        for (sqlstate, message, expected) in [
            (
                "42601",
                "syntax error at line 1, column 8: expected )",
                true,
            ),
            ("42601", "syntax error: expected ), found EOF", true),
            ("42601", "USING takes unqualified column names", false),
            ("22P02", "syntax error in a record", false),
        ] {
            let sqlstate = serde_json::Value::from(sqlstate);
            assert_eq!(is_parser_error(&sqlstate, message), expected, "{message}");
        }
    }

    #[test]
    fn lines_are_reassembled_across_chunks() {
        let mut buffer = LineBuffer::default();
        for byte in "[\"\u{e4}\"]\n\n[2]\n[3".as_bytes() {
            buffer.push(&[*byte]);
        }
        assert_eq!(
            std::iter::from_fn(|| buffer.pop_line()).collect::<Vec<_>>(),
            ["[\"\u{e4}\"]", "[2]"]
        );
    }

    #[test]
    fn error_line_is_not_taken_for_the_end_of_the_result() {
        let parse = |line: &str| parse_part(line.to_owned());
        assert_eq!(
            parse(r#"{"@type":"generic_error","error_code":50000,"message":"no"}"#),
            Err(ResultError::StatementFailed("no".to_owned()))
        );
        assert!(matches!(
            parse(r#"{"end":true,"message":"created"}"#),
            Ok(ResultPart::End(_))
        ));
        assert_eq!(
            parse(r#"{"data":"YQ=="}"#),
            Ok(ResultPart::Data(b"a".to_vec()))
        );
        assert_eq!(
            text_cells(r#"["1.50",null]"#),
            Ok(vec!["1.50".to_owned(), "NULL".to_owned()])
        );
    }

    #[test]
    fn server_url_needs_a_scheme_and_must_not_contain_credentials() {
        let is_valid = |url: &str| SqlServer::new(url, &|_| None, None).is_ok();
        assert!(is_valid("http://[::1]:8088/"));
        assert!(!is_valid("localhost:8088") && !is_valid("http://ann:secret@localhost:8088"));
    }
}
