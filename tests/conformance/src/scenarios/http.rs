//! Scenarios for the HTTP services, including operations that outlive the request that started them.

use super::authentication::{OAUTH_VALIDATOR_CLASS, create_key_and_token};
use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, single_node_command};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run, run_unchecked};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The maximum number of polls, each of 100 ms. A member takes 500 ms to join its group.
const MAX_POLLS: usize = 100;

/// Checks two cases in which the REST proxy keeps state across HTTP requests:
/// - A REST consumer must join its group even though each of its requests times out before the join completes.
/// - Producing must still work after the topic was deleted and re-created.
pub(super) fn rest_state_outlives_requests(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no REST proxy".to_owned(),
        ));
    }
    let (exe, proxy) = (
        thalweg_binary(context)?,
        super::metrics::reserve_address(context)?,
    );
    let mut command = single_node_command(&exe, &context.dir);
    command.args(["--rest-proxy", &proxy]);
    command.args(["--set", "group.initial.rebalance.delay.ms=500"]);
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    let request = |path: &str, kind: &str, body: &str| {
        let mut command = Command::new("curl");
        command.args(["-sSf", &format!("http://{proxy}{path}")]);
        if !body.is_empty() {
            command.args([
                "-H",
                &format!("Content-Type: application/vnd.kafka.{kind}"),
                "-d",
                body,
            ]);
        }
        run(&mut command, CLIENT_DEADLINE).map(|output| output.stdout_text())
    };
    for value in [1, 2] {
        let output = request(
            "/topics/rides",
            "json.v2+json",
            &format!(r#"{{"records":[{{"value":{value}}}]}}"#),
        )?;
        ensure(output.contains(r#""offset":0,"error_code":null"#), || {
            format!("unexpected response for the topic's first record: {output}")
        })?;
        if value == 1 {
            run(
                Command::new(&exe).args(["topic", "delete", "rides", "-b", &address]),
                CLIENT_DEADLINE,
            )?;
        }
    }
    request(
        "/consumers/web",
        "v2+json",
        r#"{"name":"one","format":"json","auto.offset.reset":"earliest"}"#,
    )?;
    request(
        "/consumers/web/instances/one/subscription",
        "v2+json",
        r#"{"topics":["rides"]}"#,
    )?;
    for _ in 0..MAX_POLLS {
        let output = request("/consumers/web/instances/one/records?timeout=100", "", "")?;
        if output != "[]" {
            let expected = r#"[{"topic":"rides","key":null,"value":2,"partition":0,"offset":0}]"#;
            ensure(output == expected, || {
                format!("unexpected records: {output}")
            })?;
            return node.stop();
        }
    }
    fail("the consumer received no records".to_owned())
}

/// The login module for PLAIN in JAAS configs.
const PLAIN_LOGIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// Returns the configs of a node with the users admin (a super user) and alice. The user node has a password too, but
/// may log in only with a certificate.
pub(super) fn user_configs() -> [String; 9] {
    let users = r#"username="admin" password="a:dmin" user_admin="a:dmin" user_alice="ali" user_node="nod""#;
    [
        "listeners=SASL_PLAINTEXT://127.0.0.1:0",
        "security.inter.broker.protocol=SASL_PLAINTEXT",
        "sasl.enabled.mechanisms=PLAIN",
        "sasl.mechanism.inter.broker.protocol=PLAIN",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:admin",
        "thalweg.certificate.only.users=User:node",
        "thalweg.audit.log=audit.log",
        &format!(
            "listener.name.sasl_plaintext.plain.sasl.jaas.config={PLAIN_LOGIN_MODULE} {users};"
        ),
    ]
    .map(str::to_owned)
}

/// A content type and a body.
type ContentTypeAndBody = Option<(&'static str, &'static str)>;

/// Console requests: the user, path, body and expected status.
const CONSOLE_REQUESTS: [(&str, &str, ContentTypeAndBody, &str); 6] = [
    ("", "/topics", None, "200"),
    ("node:nod", "/api/topics", None, "401"),
    ("alice:ali", "/api/topics/rides", None, "200"),
    ("alice:ali", "/api/topics/fares", None, "403"),
    ("admin:a:dmin", "/api/topics/fares", None, "200"),
    // Rejected because it lacks the anti-CSRF header.
    (
        "admin:a:dmin",
        "/api/topics",
        Some(("application/json", r#"{"name": "forged"}"#)),
        "403",
    ),
];

/// GET requests to the REST proxy: the user, path and expected status. alice may only write to `rides`.
const PROXY_READS: [(&str, &str, &str); 3] = [
    ("alice:ali", "/topics/fares", "403"),
    (
        "alice:ali",
        "/topics/rides/partitions/0/records?offset=end",
        "403",
    ),
    ("admin:a:dmin", "/topics/rides/partitions/0/records", "200"),
];

/// Returns the HTTP status of a request to a service whose certificate is signed by `ca`. `user` is either a name and
/// password, or `Bearer` and a token.
fn http_status(
    user: &str,
    address: &str,
    path: &str,
    body: Option<(&str, &str)>,
    ca: &Path,
) -> Result<String, TestError> {
    let mut command = Command::new("curl");
    command
        .args([
            "-s",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            &format!("{address}{path}"),
            "--cacert",
        ])
        .arg(ca);
    if user.starts_with("Bearer ") {
        command.args(["-H", &format!("Authorization: {user}")]);
    } else if !user.is_empty() {
        command.args(["-u", user]);
    }
    if let Some((kind, body)) = body {
        command.args(["-H", &format!("Content-Type: {kind}"), "-d", body]);
    }
    // Without a response, curl fails and prints 000.
    run_unchecked(&mut command, CLIENT_DEADLINE).map(|output| output.stdout_text())
}

/// Returns the configs for a key store or trust store in a PEM file.
fn pem_store_configs(store: &str, file: &Path) -> String {
    format!(
        "ssl.{store}.type=PEM\nssl.{store}.location={}\n",
        file.display()
    )
}

/// Starts a node with users, TLS and all HTTP services. Returns its process and address.
fn start_secure_node(
    context: &ScenarioContext<'_>,
    services: [&str; 3],
    (ca, key): (&Path, &Path),
) -> Result<(ChildProcess, String), TestError> {
    let mut command = Command::new(thalweg_binary(context)?);
    let [registry, proxy, console] = services;
    command.args([
        "server",
        "--data",
        "data",
        "--schema-registry",
        registry,
        "--rest-proxy",
        proxy,
    ]);
    command.args(["--console", console]);
    for config in pem_store_configs("keystore", key)
        .lines()
        .chain(pem_store_configs("truststore", ca).lines())
    {
        command.args(["--set", config]);
    }
    for config in user_configs() {
        let config = config
            .replace("SASL_PLAINTEXT", "SASL_SSL")
            .replace("sasl_plaintext", "sasl_ssl");
        let config = config.replace("mechanisms=PLAIN", "mechanisms=PLAIN,OAUTHBEARER");
        command.args(["--set", &config.replace("127.0.0.1", "localhost")]);
    }
    for config in [
        "listener.name.sasl_ssl.oauthbearer.sasl.jaas.config=\
         org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;",
        &format!(
            "listener.name.sasl_ssl.oauthbearer.sasl.server.callback.handler.class={OAUTH_VALIDATOR_CLASS}"
        ),
        &format!(
            "sasl.oauthbearer.jwks.endpoint.url=file://{}",
            context.path("keys.json").display()
        ),
        "sasl.oauthbearer.expected.audience=kafka",
        "sasl.oauthbearer.expected.issuer=https://id.example",
    ] {
        command.args(["--set", config]);
    }
    let (node, address) = ChildProcess::start_until_ready(
        command.current_dir(&context.dir),
        &context.path("node.log"),
    )?;
    Ok((node, address.replace("127.0.0.1", "localhost")))
}

/// The HTTP services use the cluster's users: tokens are checked, and each endpoint needs its own permission. They
/// share the brokers' TLS settings, and a replaced certificate applies to the next connection.
pub(super) fn services_use_cluster_auth(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no REST proxy".to_owned(),
        ));
    }
    let exe = thalweg_binary(context)?;
    let [registry, proxy, console] =
        [(); 3].map(|()| format!("https://localhost:{}", context.reserve_port()));
    let [certs_dir, others] = ["papers", "others"].map(|name| context.path(name));
    for dir in [&certs_dir, &others] {
        let mut init = Command::new(&exe);
        run(
            init.args(["security", "init", "--host", "localhost", "--dir"])
                .arg(dir),
            CLIENT_DEADLINE,
        )?;
    }
    let (ca, key) = (certs_dir.join("ca.pem"), certs_dir.join("node-1.pem"));
    let token = format!(
        "Bearer {}",
        create_key_and_token(&context.path("keys.json"))?
    );
    let forged = format!(
        "Bearer {}",
        create_key_and_token(&context.path("forged.json"))?
    );
    let (node, address) = start_secure_node(context, [&registry, &proxy, &console], (&ca, &key))?;
    let admin = context.path("admin.properties");
    let lines = format!(
        "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n{}\
         sasl.jaas.config={PLAIN_LOGIN_MODULE} username=\"admin\" password=\"a:dmin\";\n",
        pem_store_configs("truststore", &ca)
    );
    std::fs::write(&admin, lines).context("writing the client configuration")?;
    let thalweg = |words: &[&str]| {
        let mut command = Command::new(&exe);
        run(
            command
                .args(words)
                .args(["-b", &address, "--command-config"])
                .arg(&admin),
            CLIENT_DEADLINE,
        )
        .map(drop)
    };
    thalweg(&["topic", "create", "rides", "fares"])?;
    thalweg(&["acl", "allow", "alice", "produce", "--topic", "rides"])?;
    let schema = Some(("application/json", r#"{"schema": "\"string\""}"#));
    let records = Some((
        "application/vnd.kafka.json.v2+json",
        r#"{"records": [{"value": 1}]}"#,
    ));
    let (rides, fares) = (
        "/subjects/rides-value/versions",
        "/subjects/fares-value/versions",
    );
    for (user, address, path, body, status) in [
        (forged.as_str(), &registry, rides, None, "401"),
        (&token, &registry, rides, schema, "200"),
        (&token, &registry, fares, schema, "403"),
        (&token, &proxy, "/topics/rides", records, "200"),
        ("alice:ali", &registry, rides, schema, "200"),
        ("alice:ali", &registry, fares, schema, "403"),
        ("alice:ali", &registry, "/schemas/ids/1", None, "200"),
        (
            "alice:ali",
            &registry,
            "/config",
            Some(("application/json", "{}")),
            "405",
        ),
        ("alice:ali", &registry, "/subjects", None, "403"),
        ("admin:a:dmin", &registry, fares, schema, "200"),
        ("admin:a:dmin", &registry, "/subjects", None, "200"),
        ("alice:ali", &proxy, "/topics/rides", records, "200"),
        ("admin:a:dmin", &proxy, "/topics/fares", records, "200"),
    ]
    .into_iter()
    .chain(PROXY_READS.map(|(user, path, status)| (user, &proxy, path, None, status)))
    .chain(CONSOLE_REQUESTS.map(|(user, path, body, status)| (user, &console, path, body, status)))
    {
        let output = http_status(user, address, path, body, &ca)?;
        ensure(output == status, || {
            format!("{user} at {address}{path}: got {output}, expected {status}")
        })?;
    }

    let new_ca = others.join("ca.pem");
    ensure(
        http_status("", &registry, "/", None, &new_ca)? == "000",
        || "the server's certificate was accepted with the wrong CA".to_owned(),
    )?;
    std::fs::copy(others.join("node-1.pem"), &key).context("replacing the certificate")?;
    let output = http_status("", &registry, "/", None, &new_ca)?;
    ensure(output == "401", || {
        format!("after replacing the certificate: {output}")
    })?;
    node.stop()
}

/// A web page can stream a topic as server-sent events and resume where it left off. Each service's OpenAPI document
/// describes only what it serves.
pub(super) fn sse_and_openapi(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no REST proxy".to_owned(),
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
    let curl = |words: &[&str]| {
        run(Command::new("curl").arg("-s").args(words), CLIENT_DEADLINE)
            .map(|output| output.stdout_text())
    };
    run(
        Command::new(&exe).args(["topic", "create", "rides", "-p", "1", "-b", &address]),
        CLIENT_DEADLINE,
    )?;
    let clusters = parse_json(curl(&[&format!("http://{proxy}/v3/clusters")])?.as_bytes())?;
    let cluster = clusters["data"][0]["cluster_id"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    let topic = format!("http://{proxy}/v3/clusters/{cluster}/topics/rides/records");
    let send = |value: &str| {
        let record =
            format!(r#"{{"key": {{"type": "STRING", "data": "lagos"}}, "value": {value}}}"#);
        curl(&[
            "-H",
            "Content-Type: application/json",
            "-d",
            &record,
            &topic,
        ])
        .map(drop)
    };
    send(r#"{"type": "JSON", "data": 1}"#)?;
    let follow = |name: &str, words: &[&str]| {
        let mut command = Command::new("curl");
        command
            .args(["-sN", "-H", "Origin: http://localhost:3000", "-D", "-"])
            .args(words);
        ChildProcess::start(&mut command, &context.path(name))
    };
    let event = |from: &ChildProcess, id: &str| {
        from.await_line(CLIENT_DEADLINE, |line| {
            (line == format!("id: {id}")).then_some(())
        })?;
        from.await_line(CLIENT_DEADLINE, |line| {
            line.strip_prefix("data: ").map(str::to_owned)
        })
    };
    let first = follow("first.log", &[&format!("{topic}?from=beginning")])?;
    let data = event(&first, "0:1")?;
    let expected = r#""key":{"type":"STRING","data":"lagos"},"value":{"type":"JSON","data":1}}"#;
    ensure(data.ends_with(expected), || {
        format!("unexpected event data: {data}")
    })?;
    let output = first.output_text().to_ascii_lowercase();
    ensure(
        output.contains("access-control-allow-origin: http://localhost:3000"),
        || output,
    )?;
    first.send_sigkill()?;
    send(r#"{"type": "AVRO", "schema": "\"int\"", "data": 2}"#)?;
    let second = follow("second.log", &["-H", "Last-Event-ID: 0:1", &topic])?;
    let data = event(&second, "0:2")?;
    let is_next =
        data.contains(r#""offset":1,"#) && data.ends_with(r#""value":{"type":"AVRO","data":2}}"#);
    ensure(is_next, || {
        format!("unexpected data in the next event: {data}")
    })?;
    second.send_sigkill()?;
    check_openapi_documents(context, &registry, (&proxy, &cluster))?;
    node.stop()
}

/// Checks that a standard OpenAPI validator accepts both documents, and that every operation in the proxy's document is
/// served.
fn check_openapi_documents(
    context: &ScenarioContext<'_>,
    registry: &str,
    (proxy, cluster): (&str, &str),
) -> Result<(), TestError> {
    let python = external_tools::python_with_clients()?;
    for address in [registry, proxy] {
        let path = context.path("openapi.json");
        run(
            Command::new("curl")
                .args(["-sf", "-o"])
                .arg(&path)
                .arg(format!("http://{address}/openapi.json")),
            CLIENT_DEADLINE,
        )?;
        run(
            Command::new(&python)
                .args(["-m", "openapi_spec_validator"])
                .arg(&path),
            CLIENT_DEADLINE,
        )
        .context(format!("validating the OpenAPI document of {address}"))?;
    }
    let document = std::fs::read(context.path("openapi.json"))
        .context("reading the proxy's OpenAPI document")?;
    let document = parse_json(&document)?;
    for (path, methods) in document["paths"].as_object().into_iter().flatten() {
        for method in methods
            .as_object()
            .into_iter()
            .flatten()
            .map(|(method, _)| method.to_ascii_uppercase())
        {
            if path.ends_with("/records") && method == "GET" && path.starts_with("/v3") {
                // Skip this endpoint: its response never ends, and the server-sent events test already covers it.
                continue;
            }
            let path = path
                .replace("{cluster}", cluster)
                .replace("{topic}", "rides")
                .replace("{partition}", "0");
            let path = path.replace("{broker}", "1").replace(['{', '}'], "");
            let mut command = Command::new("curl");
            command.args(["-s", "-X", &method, &format!("http://{proxy}{path}")]);
            let output = run(&mut command, CLIENT_DEADLINE)?.stdout_text();
            let is_unknown = output.contains("HTTP 405");
            ensure(!is_unknown, || {
                format!("{method} {path} is documented but not served: {output}")
            })?;
        }
    }
    Ok(())
}

fn parse_json(text: &[u8]) -> Result<Value, TestError> {
    serde_json::from_slice(text)
        .map_err(std::io::Error::from)
        .context("parsing the response as JSON")
}
