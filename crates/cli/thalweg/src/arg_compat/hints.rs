//! Common command-line mistakes and their hints.

/// Other tools and their Thalweg equivalents. `docs/book/from-kafka-tools.md` lists the same tools.
pub(super) const TOOL_EQUIVALENTS: &[(&str, &str)] = &[
    ("kafka-acls", "`thalweg acl`"),
    (
        "kafka-broker-api-versions",
        "`thalweg cluster api-versions`",
    ),
    (
        "kafka-client-metrics",
        "`thalweg config set --client-metrics NAME`",
    ),
    ("kafka-cluster", "`thalweg cluster describe`"),
    ("kafka-configs", "`thalweg config` and `thalweg user`"),
    ("kafka-console-consumer", "`thalweg consume`"),
    ("kafka-console-producer", "`thalweg produce`"),
    (
        "kafka-console-share-consumer",
        "`thalweg consume TOPIC --share GROUP`",
    ),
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
    (
        "kafka-share-consumer-perf-test",
        "not available yet: Kafka's tool works with Thalweg unchanged",
    ),
    ("kafka-share-groups", "`thalweg group`"),
    ("kafka-storage", "`thalweg storage`"),
    ("kafka-streams-application-reset", "`thalweg streams reset`"),
    ("kafka-streams-groups", "`thalweg group`"),
    ("kafka-topics", "`thalweg topic`"),
    ("kafka-transactions", "`thalweg transaction`"),
    (
        "kafka-verifiable-consumer",
        "`thalweg consume --output json`",
    ),
    ("kafka-verifiable-producer", "`thalweg bench produce`"),
    ("rpk", "`thalweg`"),
    (
        "kcat",
        "`thalweg consume`, `thalweg produce` and `thalweg cluster describe`",
    ),
];

/// Returns the Thalweg equivalent of another tool.
pub(super) fn tool_equivalent(word: &str) -> Option<&'static str> {
    let name = word.trim_end_matches(".sh").trim_end_matches(".bat");
    TOOL_EQUIVALENTS
        .iter()
        .find(|(tool, _)| *tool == name)
        .map(|(_, ours)| *ours)
}

const COMMAND_CONFIG_HINT: &str = "put TLS and authentication settings in a file and pass --command-config FILE; other settings have their own \
     options";
const TOPIC_PATTERN_HINT: &str =
    "pass the pattern in place of the topic name: `thalweg consume 'rides.*'`";
const DECODE_HINT: &str = "omit this option: records with a schema are decoded by default, and --raw prints the stored bytes";
const SCHEMA_HINT: &str = "the topic's latest schema is used by default; select another with --value-schema or --key-schema SUBJECT[:VERSION]";
const ZOOKEEPER_HINT: &str = "ZooKeeper was removed in Kafka 4.0; specify a broker instead: `thalweg topic list --bootstrap HOST:PORT`";
const GROUP_DESCRIBE_HINT: &str =
    "`thalweg group describe` shows members, offsets and state together";
const ENTITY_HINT: &str = "specify the resource: `thalweg config get --topic NAME`, or --broker ID, --group NAME, --broker-loggers ID";
const HEALTH_HINT: &str = "`thalweg cluster health` lists every unhealthy partition and the cause";
const KEY_SEPARATOR_HINT: &str =
    "`thalweg produce TOPIC --key-separator :` splits a line into key and value";
const ACL_HINT: &str = "`thalweg acl` manages permissions, and `thalweg quota` manages quotas";

/// Hints for common argument mistakes, as (top-level subcommand, mistaken argument, hint).
#[rustfmt::skip]
pub(super) const ARGUMENT_HINTS: &[(&str, &str, &str)] = &[
    ("", "-C", "`thalweg consume TOPIC` reads records"),
    ("", "-P", "`thalweg produce TOPIC` sends each input line as a record"),
    ("", "-L", "`thalweg cluster describe` shows brokers; `thalweg topic describe` shows topics"),
    ("", "-Q", "`thalweg topic offsets TOPIC --at TIME` looks up offsets"),
    ("", "-G", "`thalweg consume TOPIC --group NAME` reads as a member of a group"),
    ("", "user", ACL_HINT),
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
    ("consume", "-C", "omit this option"),
    ("consume", "-d", DECODE_HINT),
    ("consume", "--decode", DECODE_HINT),
    ("consume", "-s", DECODE_HINT),
    ("consume", "--use-schema-registry", DECODE_HINT),
    ("consume", "-D", "`thalweg consume TOPIC --format %s,` ends each record with a comma"),
    ("consume", "-O", "`thalweg consume TOPIC --format %o:%s\\n` prints offsets"),
    ("consume", "-Z", "`thalweg consume TOPIC --output json` shows null keys and values"),
    ("consume", "-q", "omit this option: only records are printed to standard output"),
    ("consume", "-u", "omit this option: with --follow, each record is printed as it arrives"),
    (
        "consume",
        "-r",
        "for rpk's regular expression, use `thalweg consume 'rides.*'`; for kcat's registry, use --schema-registry URL",
    ),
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
    ("consume", "--timeout-ms", "`thalweg consume TOPIC --timeout 500ms`"),
    ("consume", "--consumer-property", COMMAND_CONFIG_HINT),
    ("consume", "--command-property", COMMAND_CONFIG_HINT),
    ("produce", "-P", "omit this option"),
    (
        "produce",
        "-t",
        "kcat sends a file as one record: use `thalweg produce TOPIC FILE --input whole` for that, or \
         `thalweg produce TOPIC FILE` for one record per line",
    ),
    ("produce", "-l", "`thalweg produce TOPIC FILE` sends each line of the file as a record"),
    ("produce", "-f", KEY_SEPARATOR_HINT),
    ("produce", "--format", KEY_SEPARATOR_HINT),
    ("produce", "-D", "records end at a line break; for other data, use --input json or --input whole"),
    ("produce", "-c", "limit the input instead, for example with head -n"),
    ("produce", "-1", "omit --partition to select partitions automatically"),
    ("produce", "--schema-id", SCHEMA_HINT),
    ("produce", "--schema-key-id", SCHEMA_HINT),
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
    ARGUMENT_HINTS
        .iter()
        .find(|(subcommand, mistake, _)| *subcommand == command && *mistake == word)
        .map(|(_, _, hint)| *hint)
}
