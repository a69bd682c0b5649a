//! Runs the guide's page on adding a node and replacing certificates, while clients use every kind of port.

use super::{Machine, check_log};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::guide_code_blocks::code_blocks;
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, last_lines, run};

pub(in crate::scenarios) const PAGE: &str = "certificates.md";

/// The clients start after the block with this text.
const LAST_SETUP_COMMAND: &str = "thalweg acl allow carol";
/// The steps after which the page tells the reader to restart clients.
const RESTART_STEPS: [&str; 2] = ["rotate-ca start", "rotate-ca reissue"];
/// The file whose existence ends the clients.
const STOP_FILE: &str = "stop";

/// Clients that open new connections for each request. kcat and the Java client log each failed connection,
/// even if they retry it.
const SHORT_LIVED_CLIENTS: &str = r#"admin=security/clients/admin
    record='{"amount":1}'
    for ((round = 1; ; round++)); do
      [[ -e stop ]] && break
      echo $record | thalweg produce payments --command-config security/carol.properties 2>errors || { cat errors; exit 1; }
      echo $record | kcat -F $admin/kcat.conf -P -t payments 2>&1 | sed '/^% Reading configuration/d'
      echo $record | kafka-console-producer.sh --bootstrap-server localhost:9092 --topic payments --sync \
        --command-config $admin/client.properties
      for port in 8081/subjects 8182/topics 8280/api/overview; do
        curl -fsS -K $admin/curlrc https://localhost:$port >/dev/null
      done
      PGSERVICEFILE=$admin/pg_service.conf psql service=thalweg -c 'SELECT COUNT(*) FROM payments' >/dev/null
      echo round $round
    done"#;

/// A producer and a consumer that keep their connections. The consumer must receive every record exactly once.
const LONG_LIVED_CLIENTS: &str = r#"exec python3 -u - <<'END'
import os, uuid
from confluent_kafka import Consumer, Producer

with open("security/clients/admin/librdkafka.conf") as file:
    config = dict(line.rstrip("\n").split("=", 1) for line in file)
config["error_cb"] = lambda error: print("error:", error)
run = str(uuid.uuid4())
producer = Producer({**config, "enable.idempotence": True})
consumer = Consumer({**config, "group.id": run, "auto.offset.reset": "earliest"})
consumer.subscribe(["payments"])

round = 0
while not os.path.exists("stop"):
    round += 1
    pending = {f"{run}-{round}-{number}".encode() for number in range(100)}
    for key in pending:
        producer.produce("payments", '{"amount":1}', key, on_delivery=lambda error, _: error and print("error:", error))
    producer.flush()

    while pending:
        message = consumer.poll()
        assert not message.error(), message.error()
        if (message.key() or b"").startswith(run.encode()):
            pending.remove(message.key())
    print("round", round)
consumer.close()
END
"#;

/// The old CA is no longer accepted, from either side.
const REJECTED_AFTERWARD: [(&str, &str); 2] = [
    (
        "curl -sS --cacert security/backup/3/ca.pem https://localhost:8382/topics",
        "certificate",
    ),
    (
        "sed 's|/carol.pem|/backup/4/carol.pem|' security/carol.properties > old.properties
         thalweg topic list --command-config old.properties --timeout 3s",
        "UnknownCA",
    ),
];

pub(in crate::scenarios) fn changes_cause_no_client_error(
    ctx: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let mut machine = Machine::new(ctx)?;
    let mut load: Option<Load> = None;

    for block in code_blocks(PAGE)? {
        machine
            .run_block(&block)
            .map_err(|error| error.context(&block.location))?;

        if let Some(load) = load
            .as_ref()
            .filter(|_| block.info_string.starts_with("sh"))
        {
            load.await_full_round()
                .map_err(|error| error.context(&block.location))?;
        }

        let restarts_clients = RESTART_STEPS.iter().any(|step| block.text.contains(step));
        if restarts_clients || block.text.contains(LAST_SETUP_COMMAND) {
            load.take().map_or(Ok(()), |load| load.stop(ctx))?;
            load = Some(Load::start(&machine)?);
        }
    }

    let load =
        load.ok_or_else(|| TestError::Failed(format!("{PAGE} lacks `{LAST_SETUP_COMMAND}`")))?;
    load.stop(ctx)?;

    for node in &machine.nodes {
        // The checks of `rotate-ca` fail until the node has loaded its files.
        check_log(&node.output_text(), |line| line.contains("TLS failed"))?;
    }

    for (line, error) in REJECTED_AFTERWARD {
        machine.expect_error(line, error)?;
    }

    restart_first_node(&mut machine)
}

/// Open connections between the nodes would hide a bad certificate, so this makes them connect again.
fn restart_first_node(machine: &mut Machine<'_>) -> Result<(), TestError> {
    machine.nodes.remove(0).terminate(CLIENT_DEADLINE)?;

    let mut command =
        machine.shell("exec thalweg server --config security/node-1/server.properties");
    let node = ChildProcess::start(&mut command, &machine.ctx.path("node-1-restarted.log"))?;
    node.await_ready()?;

    let health = run(
        &mut machine.shell("thalweg cluster health --wait"),
        CLIENT_DEADLINE,
    )?
    .stdout_text();
    ensure(health.starts_with("healthy: 4 brokers"), || {
        format!("after a restart: {health}")
    })
}

/// Running clients. Each prints a line after each round of requests, and nothing else unless it has a problem.
struct Load(Vec<ChildProcess>);

impl Load {
    fn start(machine: &Machine<'_>) -> Result<Load, TestError> {
        let mut clients = Vec::new();
        for (name, script) in [
            ("short-lived", SHORT_LIVED_CLIENTS),
            ("long-lived", LONG_LIVED_CLIENTS),
        ] {
            let log = machine.ctx.path(&format!("{name}.log"));
            clients.push(ChildProcess::start(&mut machine.shell(script), &log)?);
        }

        let load = Load(clients);
        load.await_full_round()?;
        Ok(load)
    }

    /// Waits until each client has completed a round that started after this call.
    fn await_full_round(&self) -> Result<(), TestError> {
        for client in &self.0 {
            let expected = format!("round {}", count_rounds(client)? + 2);
            client.await_line(CLIENT_DEADLINE, |line| (line == expected).then_some(()))?;
        }

        Ok(())
    }

    fn stop(self, ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
        let stop_file = ctx.path(STOP_FILE);
        std::fs::write(&stop_file, "").context(stop_file.display())?;

        for client in self.0 {
            client.await_exit(CLIENT_DEADLINE)?;
            count_rounds(&client)?;

            let status = client.terminate(CLIENT_DEADLINE)?;
            ensure(status.success(), || {
                format!("a client exited with {status}")
            })?;
        }

        std::fs::remove_file(&stop_file).context(stop_file.display())
    }
}

/// Returns the number of rounds that a client has completed. Fails if it has printed anything else.
fn count_rounds(client: &ChildProcess) -> Result<usize, TestError> {
    let output = client.output_text();
    let problems = Vec::from_iter(output.lines().filter(|line| !line.starts_with("round ")));
    ensure(problems.is_empty(), || {
        format!("a client printed: {}", last_lines(&problems.join("\n")))
    })?;

    Ok(output.lines().count())
}
