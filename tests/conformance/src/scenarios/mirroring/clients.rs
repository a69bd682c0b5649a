//! Every client library gives the same output for a mirrored, a promoted and a restored topic as for the original.
//!
//! These topics have leader epochs and producer IDs that no ordinary topic has. The commands are those of the client
//! table (`tests/conformance/README.md`), and each library has its own topic.

use super::cluster::retry;
use crate::scenarios::cli_commands::Cli;
use crate::table::await_leaders;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::table_peer::{CLIENT_LIBRARIES, EXTRA_CLIENT_LIBRARIES, TablePeer};
use std::collections::BTreeMap;

/// Commands, in which `$t` is a client's topic and `$g` its group, and the libraries that cannot run them.
struct Script {
    skipped_by: &'static [&'static str],
    commands: &'static [&'static str],
}

const WITHOUT_GROUPS: &[&str] = &["kcat", "sarama", "kafkajs"];

/// Writes three records, an aborted and a committed transaction, and compressed batches to a second topic.
const RECORDS: &[&str] = &[
    "send $t partition=0;value=a;ts=1700000001000 partition=0;value=b;ts=1700000002000",
    "send $t partition=0;value=c;ts=1700000003000",
    "fill $t-bulk 300 60 codec=gzip",
    "begin $g-old $g-old",
    "within $g-old $t partition=0;value=aborted;ts=1700000004000",
    "end $g-old abort",
    "begin $g-old $g-old",
    "within $g-old $t partition=0;value=d;ts=1700000005000",
    "end $g-old commit",
];
/// The groups, by the suffix of their names. Each has read the first record at the source.
const GROUPS: [&str; 4] = ["original", "mirrored", "promoted", "restored"];

const READS: &[Script] = &[
    Script {
        skipped_by: &[],
        commands: &["offsets $t 0"],
    },
    Script {
        skipped_by: &["sarama", "kafkajs"],
        commands: &["read $t 0 1 3", "at $t 0 1700000001500", "digest $t-bulk 2"],
    },
    Script {
        skipped_by: &["kcat"],
        commands: &["stable $t 0 4"],
    },
    Script {
        skipped_by: WITHOUT_GROUPS,
        commands: &[
            "join a $g $t",
            "shares a 1",
            "take a 2",
            "commit a",
            "leave a",
        ],
    },
];
const WRITES: &[Script] = &[
    Script {
        skipped_by: &["kcat"],
        commands: &[
            "send $t partition=0;value=e;ts=1700000006000",
            "begin $g-new $g-new",
            "within $g-new $t partition=0;value=f;ts=1700000007000",
            "end $g-new commit",
        ],
    },
    Script {
        skipped_by: &["kcat", "sarama", "kafkajs"],
        commands: &["read $t 0 7 9"],
    },
    Script {
        skipped_by: &["kcat"],
        commands: &["stable $t 0 6"],
    },
    Script {
        skipped_by: &[],
        commands: &["send $t-bulk partition=0;value=g", "offsets $t-bulk 0"],
    },
];

/// The output of each library, with the command that produced each part.
type Transcripts = BTreeMap<&'static str, Vec<(&'static str, Vec<String>)>>;

pub(in crate::scenarios) fn behave_as_on_the_source(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let source = start_source(context)?;
    let destination = tiered_node(context, "destination/")?.start(context)?;
    let destination_cli = Cli::for_node(context, &destination)?;
    let original_reads = run_scripts(context, &source, "original", READS)?;

    destination_cli.run_for_stdout(&["mirror", "create", "m", "--source", &source.address])?;
    await_copy(context, &source, &destination)?;
    let mirrored_reads = run_scripts(context, &destination, "mirrored", READS)?;
    compare("mirrored", &original_reads, &mirrored_reads)?;

    destination_cli.run_for_stdout(&["mirror", "promote", "m"])?;
    let promoted_reads = run_scripts(context, &destination, "promoted", READS)?;
    compare("promoted", &original_reads, &promoted_reads)?;

    destination_cli.run_for_stdout(&["cluster", "backup", "--now"])?;
    let restored = start_restored(context)?;
    let restored_reads = run_scripts(context, &restored, "restored", READS)?;
    compare("restored", &original_reads, &restored_reads)?;

    let original_writes = run_scripts(context, &source, "original", WRITES)?;
    for (kind, node) in [("promoted", &destination), ("restored", &restored)] {
        let writes = run_scripts(context, node, kind, WRITES)?;
        compare(kind, &original_writes, &writes)?;
    }

    let libraries = Vec::from_iter(original_reads.keys().copied());
    context.report_measurement(&format!("compared {}", libraries.join(", ")));
    [restored, destination, source]
        .into_iter()
        .try_for_each(Node::stop)
}

fn libraries() -> impl Iterator<Item = &'static str> {
    CLIENT_LIBRARIES
        .iter()
        .chain(EXTRA_CLIENT_LIBRARIES)
        .copied()
}

/// Returns a node with tiered storage, because a backup has only the records of tiered topics.
fn tiered_node(context: &ScenarioContext<'_>, prefix: &str) -> Result<LaunchConfig, TestError> {
    let store = context.path("store");
    std::fs::create_dir_all(&store).context(store.display())?;

    let config = context.launch_config_for(BrokerKind::Thalweg)?;
    Ok(config
        .with_config("group.initial.rebalance.delay.ms", "0")
        .with_config("remote.log.storage.system.enable", "true")
        .with_config(
            "rsm.config.storage.backend.class",
            "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
        )
        .with_config("rsm.config.storage.root", &store.display().to_string())
        .with_config("rsm.config.key.prefix", prefix)
        .with_config("rlmm.config.remote.log.metadata.topic.num.partitions", "1")
        .with_config(
            "rlmm.config.remote.log.metadata.topic.replication.factor",
            "1",
        ))
}

/// Starts the source with each library's topics and groups.
fn start_source(context: &ScenarioContext<'_>) -> Result<Node, TestError> {
    let config = tiered_node(context, "source/")?.with_config_file();
    config.format_storage(context, &[])?;

    let node = config.start(context)?;
    let mut java = TablePeer::start("java", &node.address, &[], &context.dir)?;
    for library in libraries() {
        for topic in ["$t 1", "$t-bulk 2"] {
            let create = format!("create {topic} retention.ms=-1 remote.storage.enable=true");
            run_command(&mut java, library, "original", &create)?;
            await_leaders(&create.replace("$t", library), [&node.address])?;
        }
        for command in RECORDS {
            run_command(&mut java, library, "original", command)?;
        }
        for group in GROUPS {
            run_command(&mut java, library, group, "reset $g $t 0 1")?;
        }
        await_output(
            &mut java,
            library,
            "original",
            "offsets $t 0",
            "offsets 0 0 7",
        )?;
    }
    Ok(node)
}

/// Waits until the destination has the source's records and group offsets.
fn await_copy(
    context: &ScenarioContext<'_>,
    source: &Node,
    destination: &Node,
) -> Result<(), TestError> {
    let mut at_source = TablePeer::start("java", &source.address, &[], &context.dir)?;
    let mut here = TablePeer::start("java", &destination.address, &[], &context.dir)?;

    for library in libraries() {
        for command in [
            "committed $g $t 1",
            "offsets $t 0",
            "offsets $t-bulk 0",
            "offsets $t-bulk 1",
        ] {
            let expected = run_command(&mut at_source, library, "mirrored", command)?;
            await_output(&mut here, library, "mirrored", command, &expected.concat())?;
        }
    }
    Ok(())
}

fn start_restored(context: &ScenarioContext<'_>) -> Result<Node, TestError> {
    let config = tiered_node(context, "restored/")?.with_config_file();
    config.format_storage(context, &[])?;
    let node = config.start(context)?;

    let file = config.config.display().to_string();
    Cli::for_node(context, &node)?.run_for_stdout(&[
        "cluster",
        "restore",
        "--config",
        &file,
        "--from-prefix",
        "destination/",
        "--yes",
    ])?;
    Ok(node)
}

/// Runs scripts with each available library, in the group with the suffix `group`.
fn run_scripts(
    context: &ScenarioContext<'_>,
    node: &Node,
    group: &str,
    scripts: &[Script],
) -> Result<Transcripts, TestError> {
    let mut transcripts = Transcripts::new();

    for library in libraries() {
        let started = TablePeer::start(library, &node.address, &[], &context.dir);
        let Some(mut peer) = context.tool_or_skip(library, started)? else {
            continue;
        };

        let supported = scripts
            .iter()
            .filter(|script| !script.skipped_by.contains(&library));
        for command in supported.flat_map(|script| script.commands) {
            let output = run_command(&mut peer, library, group, command)?;
            transcripts
                .entry(library)
                .or_default()
                .push((command, output));
        }
    }
    Ok(transcripts)
}

/// Runs a command on the topic and group of `library`. Fails on an error, which could be the same on every node.
fn run_command(
    peer: &mut TablePeer,
    library: &str,
    group: &str,
    command: &str,
) -> Result<Vec<String>, TestError> {
    let command = command
        .replace("$t", library)
        .replace("$g", &format!("{library}-{group}"));
    let output = peer.run_command(&command)?;

    let is_error = |line: &str| line.starts_with("error") || line.starts_with("failed");
    let has_failed = output.is_empty() || output.iter().any(|line| is_error(line));
    ensure(!has_failed, || {
        format!(
            "{} `{command}` on the {group} topic: {output:?}",
            peer.client_library
        )
    })?;
    Ok(output)
}

fn await_output(
    peer: &mut TablePeer,
    library: &str,
    group: &str,
    command: &str,
    expected: &str,
) -> Result<(), TestError> {
    retry(|| {
        let output = run_command(peer, library, group, command)?.concat();
        ensure(output == expected, || {
            format!("`{command}` for {library} prints `{output}` instead of `{expected}`")
        })
    })
}

fn compare(kind: &str, original: &Transcripts, found: &Transcripts) -> Result<(), TestError> {
    for (library, expected) in original {
        let found = found.get(library);
        ensure(found == Some(expected), || {
            format!(
                "{library} prints {found:?} for the {kind} topic, but {expected:?} for the original"
            )
        })?;
    }
    Ok(())
}
