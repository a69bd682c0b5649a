//! Starts nodes as containers do: with `KAFKA_*` variables, and through the scripts of the image that replaces
//! `apache/kafka`. `cargo xtask containers` tests the image itself with a container engine.

use super::cli_commands::{Cli, ensure_contains, thalweg_binary};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools::ensure_network_tools;
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run, run_unchecked};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A spelling that is common in Compose files, and that is not the canonical encoding of its UUID.
const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qk";
const READY_PHRASE: &str = "Transitioning from RECOVERY to RUNNING";

/// Returns a command with the variables in `variables`, which are `NAME=VALUE` pairs separated by spaces.
fn with_variables(program: &Path, variables: &str) -> Command {
    let mut command = Command::new(program);
    command.envs(
        variables
            .split_whitespace()
            .filter_map(|pair| pair.split_once('=')),
    );
    command
}

fn await_ready(node: ChildProcess) -> Result<ChildProcess, TestError> {
    node.await_line(CLIENT_DEADLINE, |line| {
        line.contains(READY_PHRASE).then_some(())
    })?;
    Ok(node)
}

fn start(context: &ScenarioContext<'_>, command: &mut Command) -> Result<ChildProcess, TestError> {
    await_ready(ChildProcess::start(command, &context.path("node.log"))?)
}

fn expect_failure(command: &mut Command, reason: &str) -> Result<(), TestError> {
    let output = run_unchecked(command, CLIENT_DEADLINE)?;
    ensure(!output.status.success(), || {
        format!("expected a failure with `{reason}`")
    })?;
    ensure_contains(&output.stderr, &[reason])
}

fn write(path: &Path, text: &str) -> Result<(), TestError> {
    std::fs::write(path, text).context(path.display())
}

pub(super) fn variables_configure_and_format(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let cli = Cli {
        binary: thalweg_binary(context)?,
        address: format!("127.0.0.1:{}", context.reserve_port()),
    };
    let file = "process.roles=broker,controller\nnode.id=1\nnum.partitions=2\nlog.retention.hours=2\nlog.roll.hours=2";
    write(&context.path("server.properties"), file)?;
    let server = |more: &str| {
        let variables = format!(
            "KAFKA_LISTENERS=PLAINTEXT://{} KAFKA_LOG_DIRS=data KAFKA_NUM_PARTITIONS=3 KAFKA_CFG_LOG_RETENTION_HOURS=3 \
             KAFKA_SSL_KEY_PASSWORD=hunter2 KAFKA_TYPO=hunter2 KAFKA_HEAP_OPTS=-Xmx1g KAFKA_PORT=tcp://10.0.0.1:1 \
             KAFKA_INITIAL_SCRAM_CREDENTIALS=SCRAM-SHA-256=[name=alice,password=hunter2] {more}",
            cli.address
        );
        let mut command = with_variables(&cli.binary, &variables);
        command
            .args([
                "server",
                "--config=server.properties",
                "--set=num.partitions=4",
            ])
            .current_dir(&context.dir);
        command
    };
    expect_failure(&mut server(""), "format")?;
    let node = start(context, &mut server(&format!("CLUSTER_ID={CLUSTER_ID}")))?;
    let log = node.output_text();
    ensure_contains(
        &log,
        &[
            "KAFKA_NUM_PARTITIONS",
            "ignoring KAFKA_TYPO",
            "ignoring KAFKA_HEAP_OPTS",
        ],
    )?;
    ensure(
        !log.contains("hunter2") && !log.contains("KAFKA_PORT"),
        || format!("unexpected text in the log: {log}"),
    )?;
    let configs = cli.run_for_stdout(&["config", "get", "--broker", "1"])?;
    let configs = configs
        .replace('=', " ")
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    ensure_contains(
        &configs,
        &[
            "log.roll.hours 2 ",
            "log.retention.hours 3 ",
            "num.partitions 4 ",
        ],
    )?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "describe"])?,
        &[CLUSTER_ID],
    )?;
    ensure_contains(&cli.run_for_stdout(&["user", "list"])?, &["alice"])?;
    cli.run_for_stdout(&["topic", "create", "kept"])?;
    node.terminate(CLIENT_DEADLINE)?;
    expect_failure(
        &mut server("CLUSTER_ID=4L6g3nShT-eMCtK--X86sw"),
        &format!("belongs to cluster {CLUSTER_ID}"),
    )?;
    let _node = start(context, &mut server(&format!("CLUSTER_ID={CLUSTER_ID}")))?;
    cli.run_for_stdout(&["topic", "describe", "kept"]).map(drop)
}

pub(super) fn open_listener_needs_opt_in(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    ensure_network_tools()?;
    let binary = thalweg_binary(context)?;
    let server = |setup: &str, more: &str| {
        let variables = format!("KAFKA_LISTENERS=PLAINTEXT://:9092 {more}");
        let mut command = with_variables(Path::new("unshare"), &variables);
        command.args([
            "--net",
            "sh",
            "-ec",
            &format!("ip link set lo up; {setup} exec \"$0\" server --data \"$1\""),
        ]);
        command.arg(&binary).arg(context.path("data"));
        command
    };
    let add_interface = "ip link add one type veth peer name two;";
    expect_failure(
        &mut server(add_interface, ""),
        "set thalweg.insecure.listeners=true",
    )?;
    for (setup, more, expected) in [
        (
            "",
            "",
            ["ready 127.0.0.1:9092", "only a loopback interface"],
        ),
        (
            add_interface,
            "KAFKA_THALWEG_INSECURE_LISTENERS=true",
            ["ready ", "listeners require no authentication"],
        ),
    ] {
        let node = start(context, &mut server(setup, more))?;
        for text in expected {
            node.await_line(CLIENT_DEADLINE, |line| line.contains(text).then_some(()))?;
        }
        node.terminate(CLIENT_DEADLINE)?;
    }
    Ok(())
}

pub(super) fn open_postgres_port_needs_opt_in(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    ensure_network_tools()?;
    let script = "ip link set lo up; ip address add 10.0.0.1 dev lo
        \"$0\" server --data \"$1\" --sql 127.0.0.1:8088 --postgres 10.0.0.1:5433 & trap 'kill $!; wait' EXIT
        until \"$2\" -h 10.0.0.1 -p 5433 -Atc 'SELECT 6 * 7'; do kill -0 $!; sleep 0.1; done";
    let (binary, psql) = (
        thalweg_binary(context)?,
        conformance::external_tools::psql_binary()?,
    );
    let query = |variables: &str| {
        let mut command = with_variables(Path::new("unshare"), variables);
        command
            .args(["--net", "bash", "-ec", script])
            .arg(&binary)
            .arg(context.path("data"))
            .arg(&psql);
        command
    };
    expect_failure(&mut query(""), "set thalweg.insecure.listeners=true")?;
    let output = run(
        &mut query("KAFKA_THALWEG_INSECURE_LISTENERS=true"),
        CLIENT_DEADLINE,
    )?;
    ensure_contains(&output.stdout_text(), &["\n42\n"])
}

/// The brokers use a plaintext listener and there is no authorizer, but clients must log in.
pub(super) fn postgres_port_needs_password_beside_sasl(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    ensure_network_tools()?;
    let script = "ip link set lo up; ip address add 10.0.0.1 dev lo
        \"$0\" server --data \"$1\" --sql 10.0.0.1:8088 --postgres 10.0.0.1:5433 & trap 'kill $!; wait' EXIT
        until curl --silent --output /dev/null 10.0.0.1:8088; do kill -0 $!; sleep 0.1; done
        \"$2\" --no-password -h 10.0.0.1 -p 5433 -Atc 'SELECT 6 * 7'";
    let variables = "KAFKA_LISTENERS=PLAINTEXT://127.0.0.1:9092,SASL_PLAINTEXT://10.0.0.1:9094 \
                     KAFKA_SASL_ENABLED_MECHANISMS=SCRAM-SHA-256 KAFKA_THALWEG_INSECURE_LISTENERS=true";

    let mut command = with_variables(Path::new("unshare"), variables);
    command
        .args(["--net", "bash", "-ec", script])
        .arg(thalweg_binary(context)?)
        .arg(context.path("data"))
        .arg(conformance::external_tools::psql_binary()?);

    expect_failure(&mut command, "no password supplied")
}

pub(super) fn emptied_voter_rejoins(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let address = || format!("127.0.0.1:{}", context.reserve_port());
    let (clients, controllers) = (
        [address(), address(), address()],
        [address(), address(), address()],
    );
    let directory_id = |id: usize| format!("AAAAAAAAQACAAAAAAAAA{id}A");
    let voters: Vec<String> = (0..3)
        .map(|id| format!("{id}@{}:{}", controllers[id], directory_id(id)))
        .collect();
    let cli = Cli {
        binary: thalweg_binary(context)?,
        address: clients[0].clone(),
    };
    let server = |id: usize, more: &str| {
        let variables = format!(
            "KAFKA_NODE_ID={id} KAFKA_PROCESS_ROLES=broker,controller KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER \
             KAFKA_LISTENERS=PLAINTEXT://{},CONTROLLER://{} KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS={} {more}",
            clients[id],
            controllers[id],
            controllers.join(",")
        );
        let mut command = with_variables(&cli.binary, &variables);
        command
            .args(["server", "--data"])
            .arg(context.path(&format!("data-{id}")));
        command
    };
    expect_failure(&mut server(0, ""), "Set CLUSTER_ID")?;
    expect_failure(
        &mut server(0, &format!("CLUSTER_ID={CLUSTER_ID}")),
        "KAFKA_INITIAL_CONTROLLERS",
    )?;
    let cluster = format!(
        "CLUSTER_ID={CLUSTER_ID} KAFKA_INITIAL_CONTROLLERS={}",
        voters.join(",")
    );
    let launch = |id: usize| {
        ChildProcess::start(
            &mut server(id, &cluster),
            &context.path(&format!("node-{id}.log")),
        )
    };
    let majority = [launch(0)?, launch(1)?];
    let majority = majority
        .into_iter()
        .map(await_ready)
        .collect::<Result<Vec<_>, _>>()?;
    // A node that starts late looks like one that lost its disk. Both need a new directory ID.
    let third = await_ready(launch(2)?)?;
    let ensure_new_directory_id = |id: usize| {
        let meta = std::fs::read_to_string(context.path(&format!("data-{id}/meta.properties")))
            .context("meta")?;
        let is_new = meta.contains("directory.id=") && !meta.contains(&directory_id(id));
        ensure(is_new, || {
            format!("node {id} reused the listed directory ID")
        })
    };
    ensure_new_directory_id(2)?;
    let has_rejoined = || {
        // Until it has joined, the node is listed as an observer, besides the voter with the old directory ID.
        let quorum = cli.run_for_stdout(&["cluster", "quorum"])?;
        let roles = quorum
            .lines()
            .filter_map(|line| line.strip_prefix("2 ")?.split_whitespace().next());
        Ok(matches!(roles.collect::<Vec<_>>()[..], ["voter" | "leader"]).then_some(()))
    };
    poll_until(
        CLIENT_DEADLINE,
        || "node 2 is not a voter".to_owned(),
        has_rejoined,
    )?;
    // Replacing a disk is routine, so the node re-creates its replicas without logging an error.
    cli.run_for_stdout(&["topic", "create", "replicated", "--replication-factor", "3"])?;
    third.terminate(CLIENT_DEADLINE)?;
    std::fs::remove_dir_all(context.path("data-2")).context("data-2")?;
    let third = await_ready(ChildProcess::start(
        &mut server(2, &cluster),
        &context.path("replaced.log"),
    )?)?;
    third.await_line(CLIENT_DEADLINE, |line| {
        line.contains("re-creating the replica").then_some(())
    })?;
    let log = third.output_text();
    ensure(
        !log.contains(" ERROR ") && !log.contains("unclean shutdown"),
        || format!("unexpected log: {log}"),
    )?;
    // Without a leader, an emptied voter could help a lagging one win, and committed metadata would be lost.
    drop((majority, third));
    std::fs::remove_dir_all(context.path("data-1")).context("data-1")?;
    let _survivor = launch(0)?;
    let is_listening = || Ok(std::net::TcpStream::connect(&controllers[0]).ok().map(drop));
    poll_until(
        CLIENT_DEADLINE,
        || "node 0 does not listen".to_owned(),
        is_listening,
    )?;
    let emptied = ChildProcess::start(&mut server(1, &cluster), &context.path("emptied.log"))?;
    emptied.await_line(CLIENT_DEADLINE, |line| {
        line.contains("formatted an empty").then_some(())
    })?;
    ensure_new_directory_id(1)
}

/// A copy of the image's scripts, which find each other relative to their own location.
struct ImageScripts {
    root: PathBuf,
    /// The variables of the container.
    variables: String,
}

impl ImageScripts {
    fn copy(context: &ScenarioContext<'_>, variables: String) -> Result<ImageScripts, TestError> {
        let root = context.path("root");
        let source = workspace_root().join("packaging/container/kafka/root");
        run(
            Command::new("cp").arg("--recursive").arg(source).arg(&root),
            CLIENT_DEADLINE,
        )?;
        for dir in ["bin", "etc/kafka/secrets", "mnt/shared/config"] {
            std::fs::create_dir_all(root.join(dir)).context(dir)?;
        }
        let binary =
            std::path::absolute(thalweg_binary(context)?).context("resolving the binary's path")?;
        symlink(binary, root.join("bin/thalweg")).context("thalweg")?;
        let tools = "acls broker-api-versions cluster configs console-consumer console-producer consumer-groups \
                     get-offsets metadata-quorum storage topics";
        for tool in tools.split(' ') {
            symlink(
                root.join("opt/kafka/libexec/kafka-tool"),
                root.join(format!("bin/kafka-{tool}")),
            )
            .context(tool)?;
        }
        Ok(ImageScripts { root, variables })
    }

    /// Returns a command that runs `script` in the copy's root directory.
    fn shell(&self, script: &str) -> Command {
        let mut command = with_variables(Path::new("bash"), &self.variables);
        let path = format!(
            "{}/bin:{}",
            self.root.display(),
            std::env::var("PATH").unwrap_or_default()
        );
        command
            .args(["-ec", script])
            .env("PATH", path)
            .current_dir(&self.root);
        command
    }

    fn expect_output(&self, script: &str, expected: &str) -> Result<(), TestError> {
        let output = run(&mut self.shell(script), CLIENT_DEADLINE)?.stdout_text();
        ensure_contains(&output, &[expected]).map_err(|error| error.context(script))
    }
}

/// Checks that a node that names ZooKeeper stops if it is one of several brokers, or if Kafka has left data behind.
fn refuses_zookeeper_clusters_and_data(image: &ImageScripts) -> Result<(), TestError> {
    let start_with = |variable: &str| {
        image.shell(&format!(
            "KAFKA_ZOOKEEPER_CONNECT=zookeeper:2181 {variable} etc/kafka/docker/run"
        ))
    };

    for variable in ["KAFKA_BROKER_ID=2", "KAFKA_DEFAULT_REPLICATION_FACTOR=3"] {
        expect_failure(&mut start_with(variable), "uses KRaft")?;
    }

    let old_dir = image.root.join("old");
    std::fs::create_dir(&old_dir).context(old_dir.display())?;
    write(&old_dir.join("meta.properties"), "version=0\nbroker.id=1\n")?;
    expect_failure(
        &mut start_with("KAFKA_ZOOKEEPER_CONNECT=localhost:2181 KAFKA_LOG_DIRS=old"),
        "ZooKeeper mode wrote this directory",
    )
}

pub(super) fn image_scripts_run_kafka_tools(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let address = format!("127.0.0.1:{}", context.reserve_port());
    let image = ImageScripts::copy(
        context,
        format!(
            "KAFKA_LISTENERS=PLAINTEXT://{address} B=--bootstrap-server={address} KAFKA_SUPER_USERS=User:ANONYMOUS \
             KAFKA_AUTHORIZER_CLASS_NAME=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
        ),
    )?;
    refuses_zookeeper_clusters_and_data(&image)?;
    let _node = start(context, &mut image.shell("exec etc/kafka/docker/run"))?;
    ensure(
        image
            .root
            .join("var/lib/kafka/data/meta.properties")
            .exists(),
        || "the data is elsewhere".to_owned(),
    )?;
    let create = "kafka-topics $B --create --if-not-exists --topic t --partitions 1 --config retention.ms=7000000";
    let keys = "--property key.separator=: --topic t";
    for (script, expected) in [
        (
            "kafka-cluster cluster-id $B",
            "Cluster ID: 5L6g3nShT-eMCtK--X86sw\n",
        ),
        ("kafka-broker-api-versions $B", "Produce"),
        ("kafka-metadata-quorum $B describe --status", "eader"),
        (
            &format!("{create}; {create}; echo \"[$(kafka-topics $B --list --exclude-internal)]\""),
            "[t]",
        ),
        (
            &format!("echo k:v | kafka-console-producer $B --property parse.key=true {keys}"),
            "",
        ),
        (
            "echo group.id=g > consumer.properties
             kafka-console-consumer $B --topic t --max-messages 1 --consumer.config consumer.properties \
                 --consumer-property auto.offset.reset=earliest --consumer-property client.id=c | sed 's/^/=/'",
            "=v\n",
        ),
        (
            &format!(
                "kafka-console-consumer $B --offset 0 --max-messages 1 --property print.key=true {keys}"
            ),
            "k:v\n",
        ),
        ("kafka-consumer-groups $B --list", "g\n"),
        ("kafka-get-offsets $B --topic t --time -1", "t:0:1\n"),
        (
            "kafka-consumer-groups $B --reset-offsets --group g --all-topics --shift-by -1 --execute
             kafka-consumer-groups $B --describe --group g | tr -s ' '",
            "g t 0 0 1 1 - - -\n",
        ),
        (
            "kafka-consumer-groups $B --reset-offsets --group g --group h --topic t --to-current | tr -s ' '",
            "g t 0 0\nh t 0 1\n",
        ),
        (
            "kafka-consumer-groups $B --delete --group g --group h",
            "The group id does not exist.\n\nThese consumer groups were deleted successfully: 'g'\n",
        ),
        (
            "kafka-topics $B --create --topic t2; kafka-topics $B --delete --topic t2,t3
             kafka-topics $B --list --topic t2; kafka-topics $B --alter --topic t2 --partitions 2 --if-exists
             kafka-topics $B --delete --topic ^ --if-exists; echo \"[$(kafka-topics $B --list --topic t,t2)]\"",
            "[t]",
        ),
        (
            "kafka-configs $B --alter --user a --add-config SCRAM-SHA-256=[ password=secret] 2>&1 || true",
            "belongs to no option",
        ),
        (
            "kafka-acls $B --add --allow-principal User:a --consumer --topic t --group g",
            "name=g, patternType=LITERAL)`: \n \t(principal=User:a, host=*, operation=READ, permissionType=ALLOW)\n",
        ),
        (
            "kafka-configs $B --alter --user a --add-config 'SCRAM-SHA-256=[iterations=4097,password=secret]'",
            "Completed updating config for user a.\n",
        ),
        (
            "kafka-configs $B --alter --entity-type topics --entity-name t --add-config segment.ms=8000000",
            "",
        ),
        ("kafka-configs $B --describe --topic t", "segment.ms"),
        (
            "kafka-topics $B --alter --topic t --partitions 2; kafka-topics $B --describe --topic t",
            "retention.ms",
        ),
        (
            "kafka-topics $B --delete --topic t; kafka-topics $B --delete --topic t --if-exists",
            "",
        ),
    ] {
        image.expect_output(script, expected)?;
    }
    expect_failure(
        &mut image.shell("kafka-topics $B --describe --unavailable-partitions"),
        "is not supported",
    )?;
    expect_failure(
        &mut image.shell("kafka-acls $B --add --topic t"),
        "--allow-principal",
    )
}

pub(super) fn image_scripts_use_bitnamis_volume(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let variables =
        "KAFKA_CFG_PROCESS_ROLES=controller,broker KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=0@kafka:9093";
    let image = ImageScripts::copy(context, variables.to_owned())?;
    let configure = "mkdir -p bitnami
        unshare --mount sh -ec 'mount -t tmpfs volume bitnami; etc/confluent/docker/configure'
        cat etc/kafka/kafka.properties";

    image.expect_output(configure, "/bitnami/kafka/data\n")?;
    image.expect_output(configure, "offsets.topic.replication.factor=1\n")?;

    let with_data_elsewhere = format!(
        "mkdir -p var/lib/kafka/data; touch var/lib/kafka/data/meta.properties; {configure}"
    );
    expect_failure(
        &mut image.shell(&with_data_elsewhere),
        "is not on the volume",
    )
}

/// Starts the node with the steps of Testcontainers for Go, a mounted config file, and the JAAS file of `KAFKA_OPTS`.
pub(super) fn image_scripts_read_mounted_files(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let address = format!("127.0.0.1:{}", context.reserve_port());
    let controller = format!("127.0.0.1:{}", context.reserve_port());
    let variables = format!(
        "CLUSTER_ID={CLUSTER_ID} KAFKA_OPTS=-Djava.security.auth.login.config=jaas.conf \
         KAFKA_LISTENERS=SASL_PLAINTEXT://{address},CONTROLLER://{controller} KAFKA_SSL_KEY_CREDENTIALS=password \
         KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER KAFKA_CONTROLLER_QUORUM_VOTERS=1@{controller}"
    );
    let image = ImageScripts::copy(context, variables)?;
    expect_failure(
        &mut image.shell("etc/confluent/docker/run"),
        "which KAFKA_SSL_KEY_CREDENTIALS names",
    )?;
    let login = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"a\" password=\"b}\"";
    let server = "\u{feff}process.roles=broker,controller\nnode.id=1\nlog.dirs=data\nsasl.enabled.mechanisms=PLAIN\n\
                  sasl.mechanism.inter.broker.protocol=PLAIN";
    for (path, text) in [
        ("mnt/shared/config/server.properties", server),
        ("etc/kafka/secrets/password", "\u{feff}back\\slash\r\n"),
        (
            "jaas.conf",
            &format!(
                "/* KafkaServer {{ {login} user_a=\"old\"; }}; */\n\
                 KafkaServer {{\n  {login} // the node\n  user_a=\"b}}\";\n}};\nClient {{}};\n"
            ),
        ),
        (
            "client.properties",
            &format!(
                "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login};"
            ),
        ),
    ] {
        write(&image.root.join(path), text)?;
    }
    let script = "cd etc/confluent/docker; . ./bash-config; echo > ensure
        echo 'kafka-storage format --ignore-formatted -t \"$(kafka-storage random-uuid)\" -c etc/kafka/kafka.properties' \
        >> configure; cd -; etc/confluent/docker/configure; exec etc/confluent/docker/launch";
    let node = start(context, &mut image.shell(script))?;
    ensure(!node.output_text().contains("ignoring"), || {
        node.output_text()
    })?;
    image.expect_output(
        "cat etc/kafka/kafka.properties",
        "ssl.key.password=back\\\\slash\n",
    )?;
    let describe = format!(
        "kafka-cluster cluster-id --bootstrap-server {address} --command-config client.properties"
    );
    image.expect_output(&describe, CLUSTER_ID)
}
