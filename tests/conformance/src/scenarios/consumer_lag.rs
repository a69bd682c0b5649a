//! Cases in which most monitoring tools report the wrong consumer lag. The CLI, the metrics and the console must all
//! report the number of records that the group can actually read.

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, single_node_command};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run};
use conformance::table_peer::TablePeer;
use conformance::wire;
use serde_json::Value;
use std::io::Write;
use std::process::Command;

/// The test cases. Each consists of:
/// - A name, used for both the group and its topic.
/// - The client commands that set up the group and topic. `30*WORD` stands for `WORD` repeated thirty times.
/// - The expected lag.
const LAG_CASES: &[(&str, &[&str], u64)] = &[
    (
        "behind",
        &[
            "create behind 1",
            "fill behind 100 10",
            "reset behind behind 0 40",
        ],
        60,
    ),
    (
        "cut",
        &[
            "create cut 1",
            "fill cut 100 10",
            "reset cut cut 0 50",
            "cut cut 0 80",
        ],
        20,
    ),
    (
        "emptied",
        &[
            "create emptied 1",
            "fill emptied 100 10",
            "reset emptied emptied 0 50",
            "cut emptied 0 100",
        ],
        0,
    ),
    (
        "open",
        &[
            "create open 1",
            "fill open 10 10",
            "reset open open 0 10",
            "begin open open timeout=600000",
            "within open open 30*value=x",
        ],
        0,
    ),
    (
        "marker",
        &[
            "create marker 1",
            "begin m m",
            "within m marker 10*value=x",
            "end m commit",
            "reset marker marker 0 10",
        ],
        0,
    ),
    (
        "aborted",
        &[
            "create aborted 1",
            "fill aborted 10 10",
            "reset aborted aborted 0 10",
            "begin a a",
            "within a aborted 30*value=x",
            "end a abort",
        ],
        0,
    ),
    (
        "compacted",
        &[
            "create compacted 1 cleanup.policy=compact segment.ms=1000 min.cleanable.dirty.ratio=0.01",
            "send compacted 200*key=k;value=v;ts=1700000000000 key=k;value=v;ts=1700000060000",
            "reset compacted compacted 0 0",
        ],
        2,
    ),
    (
        "some",
        &[
            "create some 3",
            "send some 100*partition=0;value=x 100*partition=1;value=x 100*partition=2;value=x",
            "reset some some 0 100",
        ],
        200,
    ),
    (
        "grown",
        &[
            "create grown 1",
            "fill grown 100 10",
            "reset grown grown 0 100",
            "grow grown 2",
            "send grown 50*partition=1;value=x",
        ],
        50,
    ),
    (
        "ahead",
        &[
            "create ahead 1",
            "fill ahead 10 10",
            "reset ahead ahead 0 100",
        ],
        0,
    ),
    (
        "live",
        &[
            "create live 1",
            "fill live 100 10",
            "join live live live protocol=consumer",
            "shares live 1",
            "take live 40",
            "commit live",
        ],
        60,
    ),
    ("rewound", &["create rewound 1", "fill rewound 102 10"], 102),
    ("share", &["create share 1", "fill share 100 10"], 60),
    ("streams", &["create streams 1", "fill streams 100 10"], 60),
    (
        "streams-gone",
        &["create streams-gone 1", "fill streams-gone 100 10"],
        60,
    ),
];

pub(super) fn all_tools_report_correct_lag(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka computes lag by subtracting offsets".to_owned(),
        ));
    }
    external_tools::ensure_chromium()?;
    let (exe, script) = (
        thalweg_binary(context)?,
        external_tools::browser_script("lags.mjs")?,
    );
    let [console, metrics] = [(); 2].map(|()| format!("127.0.0.1:{}", context.reserve_port()));
    let mut command = single_node_command(&exe, &context.dir);
    command.args(["--console", &console]);
    command.args([
        "--set",
        &format!("thalweg.metrics.listen={metrics}"),
        "--set",
        "log.cleaner.backoff.ms=20",
    ]);
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    let thalweg = |args: &[&str]| {
        run(
            Command::new(&exe).args(args).args(["-b", &address]),
            CLIENT_DEADLINE,
        )
    };

    let mut java = TablePeer::start("java", &address, &[], &context.dir)?;
    for command in LAG_CASES.iter().flat_map(|(_, commands, _)| *commands) {
        let output = java.run_command(&expand_repetitions(command))?;
        let failure = output
            .iter()
            .find(|line| line.starts_with("error") || line.starts_with("failed"));
        ensure(failure.is_none(), || format!("{command}: {failure:?}"))?;
    }
    TablePeer::start("kafkajs", &address, &[], &context.dir)?
        .run_command("rewind rewound rewound")?;
    thalweg(&[
        "config",
        "set",
        "--group",
        "share",
        "share.auto.offset.reset=earliest",
    ])?;
    thalweg(&["consume", "share", "--share", "share", "-n", "40"])?;
    for (group, stays) in [("streams", true), ("streams-gone", false)] {
        send_streams_heartbeat(&address, group, 0)?;
        send_streams_heartbeat(&address, group, -1)?;
        java.run_command(&format!("reset {group} {group} 0 40"))?;
        if stays {
            send_streams_heartbeat(&address, group, 0)?;
        }
    }

    let described = |group: &str| {
        let output = thalweg(&["group", "describe", group, "--output", "json"])?;
        let report = serde_json::from_slice::<Value>(&output.stdout)
            .map_err(|error| TestError::Failed(error.to_string()))?;
        let offsets = report["offsets"].as_array().cloned().unwrap_or_default();
        Ok::<_, TestError>(
            offsets
                .iter()
                .filter_map(|offset| offset["lag"].as_u64())
                .sum::<u64>(),
        )
    };
    poll_until(
        CLIENT_DEADLINE,
        || "the log is not compacted".to_owned(),
        || Ok((described("compacted")? == 2).then_some(())),
    )?;
    let (_, text) = super::metrics::http_get(&metrics, "/metrics")?;
    let mut browser = Command::new("node");
    browser
        .arg(script)
        .arg(format!("http://{console}"))
        .args(LAG_CASES.iter().map(|(group, ..)| group));
    let pages = run(&mut browser, CLIENT_DEADLINE)?.stdout_text();
    for (group, _, left) in LAG_CASES {
        let series = format!("kafka_consumergroup_lag_sum{{consumergroup=\"{group}\",");
        let reported = [
            described(group)?.to_string(),
            super::metrics::sum_samples(&text, &[&series]).to_string(),
        ];
        let page = format!("{group} {left}");
        ensure(
            reported == [left.to_string(), left.to_string()]
                && pages.lines().any(|line| line == page),
            || {
                format!(
                    "{group} has {left} readable records, but the CLI and the metrics report {reported:?}, and the console reports:\n{pages}"
                )
            },
        )?;
    }
    drop(java);
    node.stop()
}

/// Expands repetitions such as `30*WORD` in a command.
fn expand_repetitions(command: &str) -> String {
    let words = command.split(' ').flat_map(|word| {
        let (count, one) = word
            .split_once('*')
            .and_then(|(count, one)| Some((count.parse().ok()?, one)))
            .unwrap_or((1, word));
        std::iter::repeat_n(one, count)
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Sends a hand-encoded streams group heartbeat (KIP-1071) to join `group`, or to leave it if `epoch` is -1. The member
/// subscribes to the topic that has the group's name. The request is hand-encoded because Kafka's library only creates
/// such members inside a full streams application.
fn send_streams_heartbeat(address: &str, group: &str, epoch: i32) -> Result<(), TestError> {
    let text = |text: &str| {
        [
            &[u8::try_from(text.len() + 1).unwrap_or(u8::MAX)],
            text.as_bytes(),
        ]
        .concat()
    };
    let number = |number: i32| number.to_be_bytes().to_vec();
    // The compact encodings of null, a one-element list and an empty list.
    let (null, one, none) = (vec![0_u8], vec![2_u8], vec![1_u8]);
    let reads = [
        text("0"),
        one.clone(),
        text(group),
        [none.as_slice(); 5].concat(),
        null.clone(),
    ]
    .concat();
    let topology = if epoch < 0 {
        vec![0xff]
    } else {
        [vec![1], number(0), one, reads, null.clone()].concat()
    };
    let body = [
        null.clone(),
        text(group),
        text("reader"),
        number(epoch),
        number(-1),
        [null.as_slice(); 2].concat(),
        number(60_000),
        topology,
        [none.as_slice(); 3].concat(),
        text("process"),
        vec![0xff],
        none,
        [null.as_slice(); 4].concat(),
    ];
    let mut stream = wire::connect(address)?;
    stream
        .write_all(&wire::request_frame(88, 0, 5, &body.concat()))
        .context("sending a heartbeat")?;
    let response = wire::read_frame(&mut stream)?;
    // The error code follows the correlation ID, tagged fields and throttle time.
    ensure(response.get(9..11) == Some(&[0, 0]), || {
        format!("unexpected streams group heartbeat response: {response:?}")
    })
}
