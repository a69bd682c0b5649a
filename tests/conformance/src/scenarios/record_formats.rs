//! Tests the keys, JSON, schemas, filters and stop positions of `produce` and `consume`, and the REST proxy's stateless
//! read. The schema registry and the proxy run as separate processes, so these scenarios also work with Apache Kafka.

use super::cli_commands::{Cli, ensure_contains};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, CommandOutput, run_unchecked};
use std::path::PathBuf;
use std::process::Command;

/// Runs shell commands in which `thalweg` is the CLI for one broker, and `$URL` is the address of an HTTP service.
struct Shell<'c> {
    cli: &'c Cli,
    dir: PathBuf,
    url: String,
}

impl<'c> Shell<'c> {
    /// Starts a standalone service such as `rest-proxy`, and returns it with a shell.
    fn with_service(
        context: &ScenarioContext<'_>,
        cli: &'c Cli,
        service: &str,
    ) -> Result<(Shell<'c>, ChildProcess), TestError> {
        let address = super::metrics::reserve_address(context)?;
        let mut command = cli.build_command(&[service, "--listen", &address]);
        let process = ChildProcess::start(&mut command, &context.path(&format!("{service}.log")))?;
        process.await_ready()?;
        Ok((
            Shell {
                cli,
                dir: context.dir.clone(),
                url: format!("http://{address}"),
            },
            process,
        ))
    }

    fn command(&self, script: &str) -> Result<Command, TestError> {
        let binary =
            std::path::absolute(&self.cli.binary).context("resolving the binary's path")?;
        let mut command = Command::new("bash");
        command.args([
            "-eo",
            "pipefail",
            "-c",
            &format!("thalweg() {{ \"$BINARY\" \"$@\"; }}\n{script}"),
        ]);
        command
            .env("BINARY", binary)
            .env("THALWEG_BOOTSTRAP", &self.cli.address)
            .env("URL", &self.url);
        command.current_dir(&self.dir);
        Ok(command)
    }

    fn run(&self, script: &str) -> Result<CommandOutput, TestError> {
        let output = run_unchecked(&mut self.command(script)?, CLIENT_DEADLINE)?;
        ensure(output.status.success(), || {
            format!("{script}: {}: {}", output.status, output.stderr)
        })?;
        Ok(output)
    }

    /// Checks a script's standard output, line by line.
    fn expect(&self, script: &str, lines: &[&str]) -> Result<CommandOutput, TestError> {
        let output = self.run(script)?;
        let printed = output.stdout_text();
        ensure(printed.lines().eq(lines.iter().copied()), || {
            format!("{script} printed {printed:?}, not {lines:?}")
        })?;
        Ok(output)
    }

    fn expect_error(&self, script: &str, reason: &str) -> Result<(), TestError> {
        let output = run_unchecked(&mut self.command(script)?, CLIENT_DEADLINE)?;
        ensure(!output.status.success(), || format!("{script} succeeded"))?;
        ensure_contains(&output.stderr, &[reason]).context(script)
    }

    /// Copies a topic through JSON, and checks that the copy has the same bytes.
    fn check_copy(&self, topic: &str) -> Result<(), TestError> {
        self.run(&format!(
            "thalweg consume {topic} -o json | thalweg produce {topic}-copy -i json"
        ))?;
        let stored = |name: &str| {
            self.run(&format!(
                "thalweg consume {name} --raw -o json | cut -d , -f 2-"
            ))
        };
        let (original, copy) = (
            stored(topic)?.stdout_text(),
            stored(&format!("{topic}-copy"))?.stdout_text(),
        );
        ensure(!copy.is_empty() && original == copy, || {
            format!("the copy of {original} is {copy}")
        })
    }
}

/// Prints the part of each JSON record from its value to its headers.
const VALUE_FIELDS: &str = r#"sed 's/.*,"value":\(.*\),"headers".*/\1/'"#;

pub(super) fn produce_and_consume(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let launch = context.launch_config_for(context.harness.target)?;
    let node = launch
        .with_config("group.initial.rebalance.delay.ms", "0")
        .start(context)?;
    let cli = Cli::for_node(context, &node)?;
    let (shell, registry) = Shell::with_service(context, &cli, "schema-registry")?;
    check_options_of_other_tools(&shell).context("options of kcat and rpk")?;
    check_json_values(&shell).context("JSON values")?;
    check_schemas(&shell).context("schemas")?;
    check_undecodable_records(&shell).context("undecodable records")?;
    check_stop_positions(&shell).context("--until")?;
    check_filter(&shell).context("--filter")?;
    check_copy_of_transactions(&shell).context("a copy of old and aborted records")?;
    check_foreign_schema_ids(&shell).context("schema IDs of another registry")?;
    check_tombstone_finds_key(&shell).context("a tombstone for a misplaced key")?;
    check_export_with_gap(&shell).context("records that are deleted during an export")?;
    check_schema_registered_later(context, &shell)
        .context("a schema that is registered while consuming")?;
    check_schema_commands_use_url(&shell).context("`thalweg schema` with a registry URL")?;
    registry.terminate(CLIENT_DEADLINE)?;
    check_unreachable_registry(&shell).context("an unreachable registry")
}

fn check_options_of_other_tools(shell: &Shell<'_>) -> Result<(), TestError> {
    // Only the first command creates the topic, and says so.
    shell.run(
        r"echo a:1 | thalweg produce keys -k fixed -H trace:7 2> first
        printf 'b:2\n\nthree\nc:\n' | thalweg produce -t keys -K : -k other -Z --acks -1 2> second
        grep 'created topic keys with' first
        if grep created second; then exit 1; fi",
    )?;
    shell.expect_error(
        r"printf 'd:4\nfive\n' | thalweg produce keys -K :",
        "line 2 was not sent",
    )?;
    shell.run(r"printf 'x\ny' > file; thalweg produce keys file -i whole")?;
    let all = [
        "fixed a:1 3 trace=7",
        "b 2 1 ",
        "other three 5 ",
        "c  -1 ",
        "d 4 1 ",
        " x",
        "y 3 ",
    ];
    shell.expect(r"thalweg consume keys -f '%k %v %S %h\n'", &all)?;
    shell.expect(
        "thalweg consume -t keys -o 1 -c 2 -e -K =",
        &["b=2", "other=three"],
    )?;
    shell.expect("thalweg consume keys -o 1:2", &["2"])?;
    shell.expect_error("thalweg produce -t keys file", "--input whole")?;
    shell.expect_error("thalweg consume keys -n 0", "at least 1")?;
    shell.expect_error("thalweg consume keys -f json", "--output json")?;
    shell.expect_error("thalweg consume keys -f '%v{hex}'", "modifiers")
}

fn check_json_values(shell: &Shell<'_>) -> Result<(), TestError> {
    let big = r#"{"id": 123456789012345678901234567890.10,"a":[1e999]}"#;
    shell.run(&format!(
        r#"printf '%s\n' '{big}' 1 '"1"' null '{{"hex":"00"}}' '{{"a"' 007 '' $'\xff' | thalweg produce values -k 7
        echo | thalweg produce values -Z
        printf '{{\n  "a": 1\n}}' | thalweg produce values -i whole"#
    ))?;
    let values = [
        big,
        "1",
        r#""\"1\"""#,
        r#""null""#,
        r#""{\"hex\":\"00\"}""#,
        r#""{\"a\"""#,
        r#""007""#,
        r#""""#,
        r#"{"hex":"ff"}"#,
        "null",
        r#"{"a": 1},"value_hex":"7b0a20202261223a20310a7d""#,
    ];
    shell.expect(
        &format!("thalweg consume values -o json | {VALUE_FIELDS}"),
        &values,
    )?;
    shell.check_copy("values")?;
    let edited = r#"thalweg consume values --from -1 -o json | sed 's/"a": 1/"a": 2/' | thalweg produce values -i json"#;
    shell.expect_error(edited, "remove `value_hex`")
}

fn check_schemas(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.run(
        r#"echo '{"type":"record","name":"R","fields":[{"name":"km","type":"long"}]}' > r.avsc
        echo '"string"' > k.avsc
        echo '{"required":["km"]}' > r.json
        echo 'syntax = "proto3"; message A { int32 km = 1; } message B { string km = 1; }' > r.proto
        echo '{"km":9007199254740993}' | thalweg produce avro -k 17 --key-schema k.avsc --value-schema r.avsc
        echo '{"km":1.0000000000000000000001}' | thalweg produce json --value-schema r.json --schema-registry $URL
        printf '{"km":7}\r\n \r\n\n' | thalweg produce proto --value-schema r.proto"#,
    )?;
    // Each topic now has a schema, which `produce` uses without any option.
    for (topic, options) in [
        ("avro", "-k x"),
        ("json", "--schema-registry $URL"),
        ("proto", ""),
    ] {
        shell.run(&format!(
            r#"echo '{{"km":2}}' | thalweg produce {topic} {options}"#
        ))?;
        shell.expect_error(
            &format!(r#"echo '{{"k":' | thalweg produce {topic} {options}"#),
            "pass --raw",
        )?;
    }
    shell.expect_error("echo plain | thalweg produce avro", "subject avro-value")?;
    shell.expect_error(
        r#"echo '{"value":"plain"}' | thalweg produce avro -i json"#,
        "subject avro-value",
    )?;
    // An Avro record with its schema in a header, and a Protobuf record of the schema's second message type.
    shell.run(
        r#"guid=$(curl -sf $URL/subjects/avro-value/versions/1 | sed 's/.*"guid":"\([^"]*\)".*/\1/; s/-//g')
        header='{"key":"__value_schema_id","value":{"hex":"01'$guid'"}}'
        echo '{"value":{"hex":"06"},"headers":['$header']}' | thalweg produce avro -i json
        echo '{"value":{"hex":"000000000402020a0178"}}' | thalweg produce proto -i json"#,
    )?;
    for options in ["", "--schema-registry $URL"] {
        let avro = [
            r#""17" {"km":9007199254740993}"#,
            r#""x" {"km":2}"#,
            r#" {"km":3}"#,
        ];
        shell.expect(&format!("thalweg consume avro -K ' ' {options}"), &avro)?;
        let json = [r#"{"km":1.0000000000000000000001}"#, r#"{"km":2}"#];
        shell.expect(&format!("thalweg consume json {options}"), &json)?;
        let proto = [r#"{"km":7}"#, r#"{"km":2}"#, r#"{"km":"x"}"#];
        shell.expect(&format!("thalweg consume proto {options}"), &proto)?;
    }
    let second = "thalweg consume avro --from 1 -n 1 -o json";
    shell.expect(
        &format!("{second} | {VALUE_FIELDS}"),
        &[r#"{"km":2},"value_schema_id":2"#],
    )?;
    shell.expect(
        &format!("{second} --raw | {VALUE_FIELDS}"),
        &[r#"{"hex":"000000000204"}"#],
    )?;
    ["avro", "json", "proto"]
        .into_iter()
        .try_for_each(|topic| shell.check_copy(topic))?;
    shell.run(&format!(
        r#"{second} | sed 's/"km":2/"km":4/' | thalweg produce avro -i json"#
    ))?;
    shell.run("echo plain | thalweg produce avro --raw")?;
    shell
        .expect("thalweg consume avro --from -2", &[r#"{"km":4}"#, "plain"])
        .map(drop)
}

/// With a registry URL, `thalweg schema` needs no broker, and prints what it prints from the `_schemas` topic.
fn check_schema_commands_use_url(shell: &Shell<'_>) -> Result<(), TestError> {
    let http =
        "http() { thalweg schema \"$@\" -b 127.0.0.1:1 --command-config registry.properties; }";
    shell.run(&format!(
        r#"{http}; echo "schema.registry.url=http://127.0.0.1:1,$URL" > registry.properties
        echo '"int"' > int.avsc; echo '"long"' > long.avsc
        http register a/b int.avsc; http register a/b long.avsc; http compatibility a/b none
        http register a/b k.avsc; http delete a/b latest; http check a/b k.avsc; http register :.other:c int.avsc
        http export a/ | sed 's|a/b|copy|' | http import"#
    ))?;
    let listed = shell.run(&format!("{http}; http list"))?.stdout_text();
    ensure_contains(
        &listed,
        &[
            "a/b  AVRO  versions 1,2  ",
            "NONE",
            "copy  AVRO  versions 1,2  ",
        ],
    )?;
    for command in [
        "list",
        "list --deleted",
        "list :.other:",
        "show a/b 1",
        "show --id 1",
        "diff a/b",
        "compatibility",
        "export",
    ] {
        shell.run(&format!(
            "{http}; diff <(http {command} 2>&1) <(thalweg schema {command} 2>&1) >&2"
        ))?;
    }
    shell.expect_error(&format!("{http}; http check copy k.avsc"), "incompatible")?;
    shell.expect_error(&format!("{http}; http register copy k.avsc"), "409")
}

/// Binary data that starts with an unknown schema ID, or with a known one by chance, is printed unchanged.
fn check_undecodable_records(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.run(
        r#"{ printf '{"value":{"hex":"00%08x"}}\n' $(seq 100 300); echo '{"value":{"hex":"0000000002ffff"}}'
        echo '{"value":{"hex":"000000000206"}}'; } | thalweg produce binary -i json"#,
    )?;
    for options in ["", "--schema-registry $URL"] {
        let output = shell.run(&format!(
            "thalweg consume binary -o json {options} | {VALUE_FIELDS}"
        ))?;
        let values = output.stdout_text();
        ensure(
            values.matches("hex").count() == 202 && output.stderr.lines().count() == 2,
            || format!("unexpected values or warnings: {values} {}", output.stderr),
        )?;
        ensure_contains(&values, &[r#"{"hex":"0000000002ffff"}"#, r#"{"km":3}"#])?;
    }
    shell.check_copy("binary")
}

fn check_schema_registered_later(
    context: &ScenarioContext<'_>,
    shell: &Shell<'_>,
) -> Result<(), TestError> {
    let mut command = shell.cli.build_command(&["consume", "proto", "--follow"]);
    let follower = ChildProcess::start(&mut command, &context.path("follower.log"))?;
    let await_value =
        |value: &str| follower.await_line(CLIENT_DEADLINE, |line| (line == value).then_some(()));
    await_value(r#"{"km":7}"#)?;
    shell.run(
        r#"echo '"double"' > later.avsc; thalweg schema register later later.avsc
        echo 1.5 | thalweg produce proto --value-schema later"#,
    )?;
    await_value("1.5")?;
    follower.terminate(CLIENT_DEADLINE).map(drop)
}

fn check_unreachable_registry(shell: &Shell<'_>) -> Result<(), TestError> {
    let consume = "thalweg consume avro --from 1 -n 1 --schema-registry $URL";
    let output = shell.expect(
        &format!("{consume} -o json | {VALUE_FIELDS}"),
        &[r#"{"hex":"000000000204"}"#],
    )?;
    ensure_contains(&output.stderr, &["failed to look up schemas"])?;
    shell.expect_error(
        "echo plain | thalweg produce avro --schema-registry $URL",
        "Pass --raw",
    )?;
    let filter = "thalweg consume avro -g careful --filter 'value.km = 2'";
    shell.expect_error(
        &format!("{filter} --schema-registry $URL"),
        "does not skip records",
    )?;
    shell.expect(filter, &[r#"{"km":2}"#]).map(drop)
}

/// Creates a topic whose partition 0 has the values 0 and 1 in a committed transaction, an aborted value at offset 3,
/// and the values 5 and 6. Each value is its offset, and its timestamp in seconds. Partition 1 is empty.
const TRANSACTIONS_SCRIPT: &str = r#"thalweg topic create log -p 2 -c retention.ms=-1 -c segment.ms=9000000000000
    records() { for n in "$@"; do echo '{"value":'$n',"timestamp":'$((n * 1000))'}'; done; }
    send() { thalweg produce log -i json -p 0 "$@"; }
    await_end() { until thalweg topic describe log -o json | grep '"end":'$1, > /dev/null; do :; done; }
    records 0 1 | send --transaction; await_end 3
    if { records 3; echo invalid; } | send --transaction; then exit 1; fi; await_end 5
    records 5 6 | send"#;

fn check_stop_positions(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.run(TRANSACTIONS_SCRIPT)?;
    let committed = "--isolation read_committed";
    for (options, values) in [
        ("--until end --follow", &["0", "1", "3", "5", "6"][..]),
        ("--until 3", &["0", "1"]),
        ("--until 100 --from 5 -p 0", &["5", "6"]),
        ("--until -1", &["0", "1", "3", "5"]),
        ("--until @5000 --follow", &["0", "1", "3"]),
        ("--until 1h --follow", &["0", "1", "3", "5", "6"]),
        ("--until +1s -p 0 --from 6", &["6"]),
        ("--until 0", &[]),
        (&format!("--until 5 {committed}"), &["0", "1"]),
        (
            &format!("--until 5 --from 2 -p 0 --follow {committed}"),
            &[],
        ),
        // A group resumes exactly where --until stopped it.
        ("-g steps --until 1", &["0"]),
        ("-g steps --until @6000 --follow", &["1", "3", "5"]),
        ("-g steps --until 1", &[]),
        ("-g steps", &["6"]),
    ] {
        shell.expect(&format!("thalweg consume log {options}"), values)?;
    }
    let waiting = "thalweg consume log -p 0 --from 7 --until 9 --follow & seq 7 9 | thalweg produce log -p 0; wait $!";
    shell.expect(waiting, &["7", "8"]).map(drop)
}

fn check_filter(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.expect(
        "thalweg consume avro --filter \"value.km > 9007199254740992 or key = 'x'\" -f '%o\\n'",
        &["0", "1", "3"],
    )?;
    shell.expect(
        "thalweg consume log -g some --filter 'value > 2' -n 2",
        &["3", "5"],
    )?;
    shell.expect("thalweg consume log -g some -n 1", &["6"])?;
    ensure_contains(
        &shell
            .expect("thalweg consume log --filter 'value > 99'", &[])?
            .stderr,
        &["no record matches"],
    )?;
    shell.expect_error("thalweg consume log --filter 'km > 1'", "use value.km")?;
    shell.expect_error(
        "thalweg consume log --share s --filter 'value > 1'",
        "would be lost",
    )
}

fn check_copy_of_transactions(shell: &Shell<'_>) -> Result<(), TestError> {
    let copy = shell.run(
        "thalweg topic create log-copy -c retention.ms=-1
        thalweg consume log --until 7 -o json | thalweg produce log-copy -i json",
    )?;
    ensure(!copy.stderr.contains("retention"), || copy.stderr.clone())?;
    shell.expect("thalweg consume log-copy", &["0", "1", "5", "6"])?;

    let expiring = shell.run(
        "thalweg topic create expiring -c retention.ms=86400000
        thalweg consume log -o json | thalweg produce expiring -i json",
    )?;
    ensure_contains(&expiring.stderr, &["older than the retention of expiring"])
}

/// In the other registry, the ID 3 stood for the schema of the topic `avro`. Here it is a JSON Schema.
fn check_foreign_schema_ids(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.run("thalweg schema register imported-value r.avsc")?;

    for options in ["", "--schema-registry $URL"] {
        let import =
            |line: &str| format!("echo '{line}' | thalweg produce imported -i json {options}");
        let raw = r#"{"value":{"hex":"000000000302"}}"#;
        shell.expect_error(&import(raw), "not a version of subject imported-value")?;

        shell.run(&import(r#"{"value":{"km":1},"value_schema_id":3}"#))?;
        shell.expect(
            &format!("thalweg consume imported --from -1 -o json | {VALUE_FIELDS}"),
            &[r#"{"km":1},"value_schema_id":2"#],
        )?;
    }
    Ok(())
}

/// The hash of the key `a` selects partition 1.
fn check_tombstone_finds_key(shell: &Shell<'_>) -> Result<(), TestError> {
    shell.run(
        r"thalweg topic create profiles -p 3 -c cleanup.policy=compact
        echo a:1 | thalweg produce profiles -K : -p 2
        printf 'a:\r\n' | thalweg produce profiles -K : -Z",
    )?;

    let records = ["1 a -1", "2 a -1", "2 a 1"];
    shell
        .expect(
            r"thalweg consume profiles -f '%p %k %S\n' | LC_ALL=C sort",
            &records,
        )
        .map(drop)
}

/// The full pipe stops `consume` within its first fetch, until the records are deleted.
fn check_export_with_gap(shell: &Shell<'_>) -> Result<(), TestError> {
    for (topic, options) in [("gap", ""), ("group-gap", "-g export")] {
        let script = format!(
            "printf '%01000d\\n' $(seq 6000) | thalweg produce {topic}
            thalweg consume {topic} {options} |
                {{ read -r; thalweg topic trim {topic} --before 5999; cat; }} > /dev/null"
        );
        shell.expect_error(&script, "the output is incomplete")?;
    }
    Ok(())
}

pub(super) fn rest_proxy_reads_by_offset(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = context
        .launch_config_for(context.harness.target)?
        .start(context)?;
    let cli = Cli::for_node(context, &node)?;
    let (shell, proxy) = Shell::with_service(context, &cli, "rest-proxy")?;
    shell.run(TRANSACTIONS_SCRIPT)?;
    let get = |query: &str| {
        format!("curl -s -w ' %{{http_code}}' \"$URL/topics/log/partitions/{query}\"")
    };
    let offsets = r#"grep -o '"\(next_\)\?offset":[0-9]*' | cut -d : -f 2"#;
    // Each row lists the offsets of the records, followed by the next offset.
    for (query, expected) in [
        ("0/records", &["0", "1", "3", "5", "6", "7"][..]),
        ("0/records?offset=1&count=2", &["1", "3", "5"]),
        ("0/records?timestamp=1000&max_bytes=1", &["1", "2"]),
        (
            "0/records?offset=2&max_bytes=1&isolation_level=read_committed",
            &["5", "6"],
        ),
        ("0/records?timestamp=9000000000000", &["7"]),
        ("0/records?offset=end&timeout=50", &["7"]),
        ("1/records?offset=0", &["0"]),
    ] {
        shell.expect(&format!("{} | {offsets}", get(query)), expected)?;
    }
    let big = "123456789012345678901234567890";
    let waiting = get("0/records?offset=7&timeout=60000&format=json");
    let output = shell.run(&format!(
        r"{waiting} & printf '{big}\nplain\n' | thalweg produce log -p 0 -H a=b; wait $!"
    ))?;
    let value = format!(r#""value":{big},"partition":0,"offset":7"#);
    ensure_contains(
        &output.stdout_text(),
        &[
            &value,
            r#"[{"name":"a","value":"Yg=="}]}],"next_offset":8,"#,
        ],
    )?;
    shell.run("thalweg topic trim log -p 0 --before 1")?;
    for (query, parts) in [
        ("0/records?offset=8", [r#""value":"cGxhaW4=""#, " 200"]),
        (
            "0/records?offset=8&format=json",
            ["continue at offset 9", " 500"],
        ),
        (
            "0/records?offset=0",
            ["beginning offset is 1 and its end offset is 9", " 416"],
        ),
        ("0/records?offset=10", ["41601", " 416"]),
        ("2/records", ["40402", " 404"]),
        ("0/records?offset=1&timestamp=1", ["only one", " 400"]),
        ("0/records?count=10001", ["from 1 to 10000", " 400"]),
        ("0/records?from=1", ["unknown parameter `from`", " 400"]),
    ] {
        ensure_contains(&shell.run(&get(query))?.stdout_text(), &parts).context(query)?;
    }
    check_consumer_uri(&shell).context("base_uri")?;
    proxy.terminate(CLIENT_DEADLINE).map(drop)
}

/// A client must be able to use `base_uri`, whatever the names of its group and instance.
fn check_consumer_uri(shell: &Shell<'_>) -> Result<(), TestError> {
    let script = r#"send() { curl -sf -H 'Content-Type: application/vnd.kafka.v2+json' "$@"; }
        uri=$(send "$URL/consumers/a%2Fb%20c" -d '{"name": "d?e"}' | grep -o 'http[^"]*')
        send -X DELETE "$uri"; echo "${uri#"$URL"}""#;
    shell
        .expect(script, &["/consumers/a%2Fb%20c/instances/d%3Fe"])
        .map(drop)
}
