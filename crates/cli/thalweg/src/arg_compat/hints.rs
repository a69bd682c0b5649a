//! Common command-line mistakes and their hints.

/// Other tools and their Thalweg equivalents. `docs/book/from-kafka-tools.md` lists the same tools.
pub(super) const TOOL_EQUIVALENTS: &[(&str, &str)] = &[
    ("kafka-acls", "`thalweg acl`"),
    ("kafka-broker-api-versions", "`thalweg cluster api-versions`"),
    ("kafka-client-metrics", "`thalweg config set --client-metrics NAME`"),
    ("kafka-cluster", "`thalweg cluster describe`"),
    ("kafka-configs", "`thalweg config`"),
    ("kafka-console-consumer", "`thalweg consume`"),
    ("kafka-console-producer", "`thalweg produce`"),
    ("kafka-console-share-consumer", "`thalweg consume TOPIC --share GROUP`"),
    ("kafka-consumer-groups", "`thalweg group`"),
    ("kafka-consumer-perf-test", "`thalweg bench consume`"),
    ("kafka-delegation-tokens", "`thalweg token`"),
    ("kafka-delete-records", "`thalweg topic trim`"),
    ("kafka-dump-log", "`thalweg storage dump`"),
    ("kafka-e2e-latency", "`thalweg bench latency`"),
    ("kafka-features", "`thalweg cluster features`"),
    ("kafka-get-offsets", "`thalweg topic offsets`"),
    ("kafka-groups", "`thalweg group list`"),
    ("kafka-jmx", "the node's /metrics page"),
    ("kafka-leader-election", "`thalweg cluster elect`"),
    ("kafka-log-dirs", "`thalweg cluster log-dirs`"),
    ("kafka-metadata-quorum", "`thalweg cluster quorum`"),
    ("kafka-metadata-shell", "`thalweg storage dump`"),
    ("kafka-producer-perf-test", "`thalweg bench produce`"),
    ("kafka-reassign-partitions", "`thalweg cluster move`"),
    ("kafka-replica-verification", "`thalweg topic verify`"),
    ("kafka-server-start", "`thalweg server`"),
    ("kafka-server-stop", "a signal to the node: `kill PID`"),
    ("kafka-share-consumer-perf-test", "not available yet: Kafka's tool works with Thalweg unchanged"),
    ("kafka-share-groups", "`thalweg group`"),
    ("kafka-storage", "`thalweg storage`"),
    ("kafka-streams-application-reset", "`thalweg streams reset`"),
    ("kafka-streams-groups", "`thalweg group`"),
    ("kafka-topics", "`thalweg topic`"),
    ("kafka-transactions", "`thalweg transaction`"),
    ("kafka-verifiable-consumer", "`thalweg consume --output json`"),
    ("kafka-verifiable-producer", "`thalweg bench produce`"),
    ("rpk", "`thalweg`"),
    ("kcat", "`thalweg consume`, `thalweg produce` and `thalweg cluster describe`"),
];

/// Returns the Thalweg equivalent of another tool.
pub(super) fn tool_equivalent(word: &str) -> Option<&'static str> {
    let name = word.trim_end_matches(".sh").trim_end_matches(".bat");
    TOOL_EQUIVALENTS.iter().find(|(tool, _)| *tool == name).map(|(_, ours)| *ours)
}

const COMMAND_CONFIG_HINT: &str = "put TLS and authentication settings in a file and pass --command-config FILE; other settings have their own \
     options";
const TOPIC_PATTERN_HINT: &str = "pass the pattern in place of the topic name: `thalweg consume 'rides.*'`";
const ZOOKEEPER_HINT: &str =
    "ZooKeeper was removed in Kafka 4.0; specify a broker instead: `thalweg topic list --bootstrap HOST:PORT`";
const GROUP_DESCRIBE_HINT: &str = "`thalweg group describe` shows members, offsets and state together";
const ENTITY_HINT: &str =
    "specify the resource: `thalweg config get --topic NAME`, or --broker ID, --group NAME, --broker-loggers ID";
const HEALTH_HINT: &str = "`thalweg cluster health` lists every unhealthy partition and the cause";
const KEY_SEPARATOR_HINT: &str = "`thalweg produce TOPIC --key-separator :` splits a line into key and value";
const ACL_HINT: &str = "`thalweg acl` manages permissions, and `thalweg quota` manages quotas";

/// Hints for common argument mistakes, as (top-level subcommand, mistaken argument, hint).
pub(super) const ARGUMENT_HINTS: &[(&str, &str, &str)] = &[
    ("", "-C", "`thalweg consume TOPIC` reads records"),
    ("", "-P", "`thalweg produce TOPIC` sends each input line as a record"),
    ("", "-L", "`thalweg cluster describe` shows brokers; `thalweg topic describe` shows topics"),
    ("", "-Q", "`thalweg topic offsets TOPIC --at TIME` looks up offsets"),
    ("", "-G", "`thalweg consume TOPIC --group NAME` reads as a member of a group"),
    ("", "user", ACL_HINT),
    ("", "profile", "named clusters are defined in ~/.config/thalweg/clusters: `thalweg topic list --cluster NAME`"),
    ("", "debug", "`thalweg doctor` diagnoses problems"),
    ("", "start", "`thalweg server` runs a node"),
    ("", "list", "`thalweg topic list`, `thalweg group list` or `thalweg transaction list`"),
    ("topic", "consume", "`thalweg consume TOPIC` reads records"),
    ("topic", "produce", "`thalweg produce TOPIC` sends each input line as a record"),
    ("topic", "analyze", "`thalweg topic describe` shows offsets, sizes and rates"),
    ("topic", "--zookeeper", ZOOKEEPER_HINT),
    ("topic", "--under-replicated-partitions", HEALTH_HINT),
    ("topic", "--unavailable-partitions", HEALTH_HINT),
    ("topic", "--under-min-isr-partitions", HEALTH_HINT),
    ("topic", "--at-min-isr-partitions", HEALTH_HINT),
    (
        "topic",
        "--offset-json-file",
        "no JSON file is needed; use `thalweg topic trim TOPIC --partition N --before OFFSET`",
    ),
    (
        "consume",
        "--output end",
        "-o sets the output format; use `thalweg consume TOPIC --from end` to set the start position",
    ),
    ("consume", "--output beginning", "-o sets the output format; consuming starts at the beginning by default"),
    ("consume", "--output start", "-o sets the output format; consuming starts at the beginning by default"),
    ("consume", "-c", "`thalweg consume TOPIC --count 5` stops after five records"),
    ("consume", "-e", "omit this option: consuming stops at the end unless you pass --follow"),
    ("consume", "-G", "`thalweg consume TOPIC --group NAME`"),
    ("consume", "-J", "`thalweg consume TOPIC --output json`"),
    ("consume", "-K", "`thalweg consume TOPIC --print-key --key-separator :`"),
    ("consume", "-r", TOPIC_PATTERN_HINT),
    ("consume", "--regex", TOPIC_PATTERN_HINT),
    ("consume", "--include", TOPIC_PATTERN_HINT),
    ("consume", "--whitelist", TOPIC_PATTERN_HINT),
    ("consume", "--property", "`thalweg consume TOPIC --print-key --print-headers`, or a custom --format"),
    ("consume", "--formatter-property", "`thalweg consume TOPIC --print-key --print-headers`, or a custom --format"),
    (
        "consume",
        "--formatter",
        "`thalweg consume TOPIC --format '%t %k %s\\n'`; `thalweg storage dump` decodes Kafka's own records",
    ),
    ("consume", "--timeout-ms", "give the timeout in seconds: `thalweg consume TOPIC --timeout 5`"),
    ("consume", "--consumer-property", COMMAND_CONFIG_HINT),
    ("consume", "--command-property", COMMAND_CONFIG_HINT),
    ("produce", "-K", KEY_SEPARATOR_HINT),
    ("produce", "-l", "omit this option: every line is a record"),
    ("produce", "--property", KEY_SEPARATOR_HINT),
    ("produce", "--reader-property", KEY_SEPARATOR_HINT),
    ("produce", "--request-required-acks", "`thalweg produce TOPIC --acks all`"),
    ("produce", "--compression-codec", "`thalweg produce TOPIC --compression zstd`"),
    ("produce", "--producer-property", COMMAND_CONFIG_HINT),
    ("produce", "--command-property", COMMAND_CONFIG_HINT),
    ("group", "--all-groups", "`thalweg group describe` without a name describes all groups"),
    ("group", "--members", GROUP_DESCRIBE_HINT),
    ("group", "--offsets", GROUP_DESCRIBE_HINT),
    ("group", "--state", GROUP_DESCRIBE_HINT),
    ("config", "--entity-type", ENTITY_HINT),
    ("config", "--entity-name", ENTITY_HINT),
    ("config", "--entity-default", "`thalweg config get --broker default`"),
    ("config", "--add-config", "`thalweg config set --topic NAME retention.ms=1000`"),
    ("config", "--delete-config", "`thalweg config set --topic NAME --unset retention.ms`"),
    ("cluster", "config", "`thalweg config get --broker default` shows what is set for all brokers"),
    ("cluster", "txn", "`thalweg transaction list`"),
    ("cluster", "quotas", ACL_HINT),
    ("cluster", "maintenance", "`thalweg cluster drain BROKER` moves all replicas off a broker"),
    ("cluster", "partitions", "`thalweg cluster move`, `thalweg cluster balance` and `thalweg cluster elect`"),
    ("bench", "-1", "omit this option: records are sent unthrottled by default"),
    ("bench", "--producer-props", "`thalweg bench produce TOPIC --acks all --linger 5 --batch-size 16384`"),
    ("bench", "--payload-file", "`thalweg produce TOPIC FILE` sends the lines of a file"),
    ("server", "--override", "`thalweg server --set NAME=VALUE`"),
];

/// Returns the hint for a mistaken argument.
pub(super) fn argument_hint(command: &str, word: &str) -> Option<&'static str> {
    ARGUMENT_HINTS.iter().find(|(at, mistake, _)| *at == command && *mistake == word).map(|(_, _, right)| *right)
}
