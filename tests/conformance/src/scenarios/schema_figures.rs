//! Measures the cost of schemas and HTTP. The results are printed, not asserted.

use super::commands::program;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::Kind;
use conformance::process::{CLIENT_DEADLINE, Running, cpu_seconds, now, run};
use conformance::rig::ScenarioContext;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write as _};
use std::net::TcpStream;
use std::process::Command;

const SCHEMAS: usize = 10_000;
const LOOK_UPS: usize = 10_000;
const RECORDS: usize = 100_000;
/// The number of records per HTTP request.
const TOGETHER: usize = 100;

pub(super) fn of_schemas_and_http(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("Apache Kafka has neither a registry nor a proxy".to_owned()));
    }
    let (program, registry, proxy) = (program(scene)?, super::observe::free(scene)?, super::observe::free(scene)?);
    let mut command = Command::new(&program);
    command.args(["server", "--data", "data", "--listen", "127.0.0.1:0"]);
    command.args(["--schema-registry", &registry, "--rest-proxy", &proxy]);
    let node = Running::start(command.current_dir(&scene.folder), &scene.path("node.log"))?;
    let address = node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    // Runs a `thalweg` command and returns its own CPU time.
    let thalweg = |line: &str| {
        let line = format!("{} {line} && times", program.display());
        let mut command = Command::new("bash");
        let said = run(command.args(["-c", &line]).env("THALWEG_BOOTSTRAP", &address), CLIENT_DEADLINE)?.text();
        seconds_of_children(&said)
    };
    let file = scene.path("schemas.json");
    std::fs::write(&file, schemas()).during("writing schemas")?;
    thalweg(&format!("schema import {} > /dev/null", file.display()))?;
    let begun = now();
    thalweg(&format!("schema show --id {SCHEMAS} > /dev/null"))?;
    let read = begun.elapsed().as_millis();

    let mut client = Client::new(&registry)?;
    let before = cpu_seconds(node.pid())?;
    for number in 0..LOOK_UPS {
        client.ask(&format!("GET /schemas/ids/{} HTTP/1.1", number * 7 % SCHEMAS + 1), "application/json", "")?;
    }
    let look_up = (cpu_seconds(node.pid())? - before) * 1e6 / LOOK_UPS as f64;
    scene.figure(&format!(
        "{SCHEMAS} schemas are read in {read} ms, the start of a process included; a look-up by id takes {look_up:.1} us of CPU"
    ));

    let value = format!("{{\"city\":\"lagos\",\"km\":7,\"note\":\"{}\"}}", "x".repeat(66));
    let lines = scene.path("records.txt");
    std::fs::write(&lines, format!("{value}\n").repeat(RECORDS)).during("writing records")?;
    let before = cpu_seconds(node.pid())?;
    let own = thalweg(&format!("produce by-client {}", lines.display()))?;
    let by_client = own + cpu_seconds(node.pid())? - before;
    let records = vec![format!("{{\"value\":{value}}}"); TOGETHER].join(",");
    let (mut client, body) = (Client::new(&proxy)?, format!("{{\"records\":[{records}]}}"));
    let before = cpu_seconds(node.pid())?;
    for _ in 0..RECORDS / TOGETHER {
        client.ask("POST /topics/by-http HTTP/1.1", "application/vnd.kafka.json.v2+json", &body)?;
    }
    let by_http = cpu_seconds(node.pid())? - before;
    let rate = |seconds: f64| RECORDS as f64 / seconds / 1e3;
    scene.figure(&format!(
        "thousand records of 100 B for each second of CPU, client and node together: {:.0} over HTTP, {:.0} by `thalweg produce`, \
         {:.2} of it",
        rate(by_http),
        rate(by_client),
        by_client / by_http
    ));
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the end of the node: {status}"))
}

/// Generates schemas in the format of `thalweg schema export`, each with its own subject and ten fields.
fn schemas() -> String {
    let mut lines = String::new();
    for number in 1..=SCHEMAS {
        let field =
            |at: usize| format!(r#"{{\"name\":\"f{at}_{number}\",\"type\":[\"null\",\"string\"],\"default\":null}}"#);
        let fields: Vec<String> = (0..10).map(field).collect();
        let schema = format!(r#"{{\"type\":\"record\",\"name\":\"R\",\"fields\":[{}]}}"#, fields.join(","));
        let start = format!(r#"{{"subject":"topic-{number}-value","version":1,"id":{number},"#);
        writeln!(lines, r#"{start}"schemaType":"AVRO","schema":"{schema}"}}"#).expect("a String takes all");
    }
    lines
}

/// Parses the second line of `times`: the user and system time of the shell's children, as in `0m1.234s 0m0.567s`.
fn seconds_of_children(said: &str) -> Result<f64, Fault> {
    let one = |word: &str| {
        let (minutes, seconds) = word.strip_suffix('s')?.split_once('m')?;
        Some(minutes.parse::<f64>().ok()? * 60.0 + seconds.parse::<f64>().ok()?)
    };
    let words = said.lines().last().unwrap_or_default().split_whitespace().map(one);
    words.sum::<Option<f64>>().ok_or_else(|| Fault::Failed(format!("`times` said {said}")))
}

/// A keep-alive HTTP connection for sequential requests.
pub(super) struct Client {
    host: String,
    stream: BufReader<TcpStream>,
}

impl Client {
    pub(super) fn new(host: &str) -> Result<Client, Fault> {
        let stream = TcpStream::connect(host).during(host)?;
        stream.set_nodelay(true).during(host)?;
        Ok(Client { host: host.to_owned(), stream: BufReader::new(stream) })
    }

    /// Sends a request and returns the response body. Fails unless the status is 200.
    pub(super) fn ask(&mut self, line: &str, content_type: &str, body: &str) -> Result<String, Fault> {
        let Client { host, stream } = self;
        let head =
            format!("{line}\r\nHost: {host}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.get_mut().write_all(format!("{head}{body}").as_bytes()).during(line)?;
        let (mut length, mut answer) = (0, String::new());
        loop {
            let at = answer.len();
            if stream.read_line(&mut answer).during(line)? == 0 {
                return Err(Fault::Failed(format!("{line}: the connection ended")));
            }
            let field = answer[at..].trim_end().to_ascii_lowercase();
            if field.is_empty() {
                break;
            }
            length = field.strip_prefix("content-length:").map_or(length, |text| text.trim().parse().unwrap_or(0));
        }
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).during(line)?;
        let body = String::from_utf8_lossy(&bytes).into_owned();
        ensure(answer.starts_with("HTTP/1.1 200"), || format!("{line}: {answer}{body}"))?;
        Ok(body)
    }
}
