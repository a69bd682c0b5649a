//! Measures the cost of schemas and HTTP. The results are printed, not asserted.

use super::cli_commands::thalweg_binary;
use conformance::descendants::tree_cpu_seconds;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, single_node_command};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, now, run};
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write as _};
use std::net::TcpStream;
use std::process::Command;

const SCHEMA_COUNT: usize = 10_000;
const LOOKUP_COUNT: usize = 10_000;
const RECORD_COUNT: usize = 100_000;
/// The number of records per HTTP request.
const RECORDS_PER_REQUEST: usize = 100;

pub(super) fn measure_schemas_and_http(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has neither a registry nor a proxy".to_owned(),
        ));
    }
    let (exe, registry, proxy) = (
        thalweg_binary(context)?,
        super::metrics::reserve_address(context)?,
        super::metrics::reserve_address(context)?,
    );
    let mut command = single_node_command(&exe, &context.dir);
    command.args(["--schema-registry", &registry, "--rest-proxy", &proxy]);
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    // Runs a `thalweg` command and returns the CPU time that the command's process used.
    let thalweg = |line: &str| {
        let line = format!("{} {line} && times", exe.display());
        let mut command = Command::new("bash");
        let output = run(
            command
                .args(["-c", &line])
                .env("THALWEG_BOOTSTRAP", &address),
            CLIENT_DEADLINE,
        )?
        .stdout_text();
        parse_child_cpu_seconds(&output)
    };
    let file = context.path("schemas.json");
    std::fs::write(&file, generate_schema_export()).context("writing schemas")?;
    thalweg(&format!("schema import {} > /dev/null", file.display()))?;
    let start = now();
    thalweg(&format!("schema show --id {SCHEMA_COUNT} > /dev/null"))?;
    let read = start.elapsed().as_millis();

    let mut client = Client::new(&registry)?;
    let before = tree_cpu_seconds(node.pid())?;
    for number in 0..LOOKUP_COUNT {
        client.request(
            &format!(
                "GET /schemas/ids/{} HTTP/1.1",
                number * 7 % SCHEMA_COUNT + 1
            ),
            "application/json",
            "",
        )?;
    }
    let lookup_us = (tree_cpu_seconds(node.pid())? - before) * 1e6 / LOOKUP_COUNT as f64;
    ensure(lookup_us > 0.0, || {
        "the measured processes do not include the schema registry".to_owned()
    })?;
    context.report_measurement(&format!(
        "{SCHEMA_COUNT} schemas loaded in {read} ms, including process startup; a lookup by ID takes {lookup_us:.1} us of CPU"
    ));

    let value = format!(
        "{{\"city\":\"lagos\",\"km\":7,\"note\":\"{}\"}}",
        "x".repeat(66)
    );
    let lines = context.path("records.txt");
    std::fs::write(&lines, format!("{value}\n").repeat(RECORD_COUNT)).context("writing records")?;
    let before = tree_cpu_seconds(node.pid())?;
    let native = thalweg(&format!("produce by-client {}", lines.display()))?;
    let by_client = native + tree_cpu_seconds(node.pid())? - before;
    let records = vec![format!("{{\"value\":{value}}}"); RECORDS_PER_REQUEST].join(",");
    let (mut client, body) = (Client::new(&proxy)?, format!("{{\"records\":[{records}]}}"));
    let before = tree_cpu_seconds(node.pid())?;
    for _ in 0..RECORD_COUNT / RECORDS_PER_REQUEST {
        client.request(
            "POST /topics/by-http HTTP/1.1",
            "application/vnd.kafka.json.v2+json",
            &body,
        )?;
    }
    let by_http = tree_cpu_seconds(node.pid())? - before;
    let rate = |seconds: f64| RECORD_COUNT as f64 / seconds / 1e3;
    context.report_measurement(&format!(
        "thousands of 100 B records per CPU second: {:.0} for the REST proxy and the node, {:.0} for `thalweg \
         produce` and the node, ratio {:.2}",
        rate(by_http),
        rate(by_client),
        by_client / by_http
    ));
    node.stop()
}

/// Generates schemas in the format of `thalweg schema export`, each with its own subject and ten fields.
fn generate_schema_export() -> String {
    let mut lines = String::new();
    for number in 1..=SCHEMA_COUNT {
        let field = |at: usize| {
            format!(
                r#"{{\"name\":\"f{at}_{number}\",\"type\":[\"null\",\"string\"],\"default\":null}}"#
            )
        };
        let fields: Vec<String> = (0..10).map(field).collect();
        let schema = format!(
            r#"{{\"type\":\"record\",\"name\":\"R\",\"fields\":[{}]}}"#,
            fields.join(",")
        );
        let prefix = format!(r#"{{"subject":"topic-{number}-value","version":1,"id":{number},"#);
        writeln!(
            lines,
            r#"{prefix}"schemaType":"AVRO","schema":"{schema}"}}"#
        )
        .expect("writing to a string cannot fail");
    }
    lines
}

/// Parses the second line of `times`: the user and system time of the shell's children, as in `0m1.234s 0m0.567s`.
fn parse_child_cpu_seconds(output: &str) -> Result<f64, TestError> {
    let one = |word: &str| {
        let (minutes, seconds) = word.strip_suffix('s')?.split_once('m')?;
        Some(minutes.parse::<f64>().ok()? * 60.0 + seconds.parse::<f64>().ok()?)
    };
    let words = output
        .lines()
        .last()
        .unwrap_or_default()
        .split_whitespace()
        .map(one);
    words
        .sum::<Option<f64>>()
        .ok_or_else(|| TestError::Failed(format!("`times` said {output}")))
}

/// A keep-alive HTTP connection for sequential requests.
pub(super) struct Client {
    host: String,
    stream: BufReader<TcpStream>,
}

impl Client {
    pub(super) fn new(host: &str) -> Result<Client, TestError> {
        let stream = TcpStream::connect(host).context(host)?;
        stream.set_nodelay(true).context(host)?;
        Ok(Client {
            host: host.to_owned(),
            stream: BufReader::new(stream),
        })
    }

    /// Sends a request and returns the response body. Fails unless the status is 200.
    pub(super) fn request(
        &mut self,
        line: &str,
        content_type: &str,
        body: &str,
    ) -> Result<String, TestError> {
        let Client { host, stream } = self;
        let head = format!(
            "{line}\r\nHost: {host}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream
            .get_mut()
            .write_all(format!("{head}{body}").as_bytes())
            .context(line)?;
        let (mut length, mut response) = (0, String::new());
        loop {
            let at = response.len();
            if stream.read_line(&mut response).context(line)? == 0 {
                return Err(TestError::Failed(format!(
                    "{line}: the connection was closed"
                )));
            }
            let field = response[at..].trim_end().to_ascii_lowercase();
            if field.is_empty() {
                break;
            }
            length = field
                .strip_prefix("content-length:")
                .map_or(length, |text| text.trim().parse().unwrap_or(0));
        }
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).context(line)?;
        let body = String::from_utf8_lossy(&bytes).into_owned();
        ensure(response.starts_with("HTTP/1.1 200"), || {
            format!("{line}: {response}{body}")
        })?;
        Ok(body)
    }
}
