//! Wrong turns, each with the right one.

/// Tools of others, with what does their work here. The guide's page docs/book/from-kafka-tools.md has the same ones.
pub(super) const TOOLS: &[(&str, &str)] = &[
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
    ("kafka-share-consumer-perf-test", "no command here yet: Kafka's tool runs against Thalweg as it is"),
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

/// The name here of another tool.
pub(super) fn tool(word: &str) -> Option<&'static str> {
    let name = word.trim_end_matches(".sh").trim_end_matches(".bat");
    TOOLS.iter().find(|(tool, _)| *tool == name).map(|(_, ours)| *ours)
}

const NO_SETTINGS: &str =
    "settings of TLS and the login stand in a file, --command-config FILE; everything else is an option of its own";
const PATTERNS: &str = "a pattern stands where a name does: `thalweg consume 'rides.*'`";
const NO_ZOOKEEPER: &str =
    "Kafka has no ZooKeeper since 4.0: give a broker, `thalweg topic list --bootstrap HOST:PORT`";
const SHOWN: &str = "`thalweg group describe` shows members, offsets and state at once";
const ENTITY: &str = "say whose: `thalweg config get --topic NAME`, or --broker ID, --group NAME, --broker-loggers ID";
const HEALTH: &str = "`thalweg cluster health` tells of every partition that is not as it should be, and why";
const SPLIT: &str = "`thalweg produce TOPIC --key-separator :` splits a line into key and value";
const RIGHTS: &str = "`thalweg acl` says who may do what, and `thalweg quota` how much";

/// First word of the command, the wrong word, and what to do instead.
pub(super) const TURNS: &[(&str, &str, &str)] = &[
    ("", "-C", "`thalweg consume TOPIC` reads records"),
    ("", "-P", "`thalweg produce TOPIC` sends lines"),
    ("", "-L", "`thalweg cluster describe` shows brokers, `thalweg topic describe` topics"),
    ("", "-Q", "`thalweg topic offsets TOPIC --at TIME` looks offsets up"),
    ("", "-G", "`thalweg consume TOPIC --group NAME` reads as a member of a group"),
    ("", "user", RIGHTS),
    ("", "profile", "clusters have names in ~/.config/thalweg/clusters: `thalweg topic list --cluster NAME`"),
    ("", "debug", "`thalweg doctor` looks for what is wrong"),
    ("", "start", "`thalweg server` runs a node"),
    ("", "list", "`thalweg topic list`, `thalweg group list` or `thalweg transaction list`"),
    ("topic", "consume", "`thalweg consume TOPIC` reads records"),
    ("topic", "produce", "`thalweg produce TOPIC` sends lines"),
    ("topic", "analyze", "`thalweg topic describe` shows offsets, sizes and rates"),
    ("topic", "--zookeeper", NO_ZOOKEEPER),
    ("topic", "--under-replicated-partitions", HEALTH),
    ("topic", "--unavailable-partitions", HEALTH),
    ("topic", "--under-min-isr-partitions", HEALTH),
    ("topic", "--at-min-isr-partitions", HEALTH),
    ("topic", "--offset-json-file", "`thalweg topic trim TOPIC --partition N --before OFFSET` needs no file"),
    ("consume", "--output end", "-o is the form of the output; `thalweg consume TOPIC --from end` says where to begin"),
    ("consume", "--output beginning", "-o is the form of the output, and reading begins at the beginning anyway"),
    ("consume", "--output start", "-o is the form of the output, and reading begins at the start anyway"),
    ("consume", "-c", "`thalweg consume TOPIC --count 5` stops after five records"),
    ("consume", "-e", "it is left out: reading ends at the end, and --follow goes on"),
    ("consume", "-G", "`thalweg consume TOPIC --group NAME`"),
    ("consume", "-J", "`thalweg consume TOPIC --output json`"),
    ("consume", "-K", "`thalweg consume TOPIC --print-key --key-separator :`"),
    ("consume", "-r", PATTERNS),
    ("consume", "--regex", PATTERNS),
    ("consume", "--include", PATTERNS),
    ("consume", "--whitelist", PATTERNS),
    ("consume", "--property", "`thalweg consume TOPIC --print-key --print-headers`, or a --format of your own"),
    (
        "consume",
        "--formatter-property",
        "`thalweg consume TOPIC --print-key --print-headers`, or a --format of your own",
    ),
    (
        "consume",
        "--formatter",
        "`thalweg consume TOPIC --format '%t %k %s\\n'`; `thalweg storage dump` decodes Kafka's own records",
    ),
    ("consume", "--timeout-ms", "`thalweg consume TOPIC --timeout 5` takes seconds"),
    ("consume", "--consumer-property", NO_SETTINGS),
    ("consume", "--command-property", NO_SETTINGS),
    ("produce", "-K", SPLIT),
    ("produce", "-l", "it is left out: every line is a record"),
    ("produce", "--property", SPLIT),
    ("produce", "--reader-property", SPLIT),
    ("produce", "--request-required-acks", "`thalweg produce TOPIC --acks all`"),
    ("produce", "--compression-codec", "`thalweg produce TOPIC --compression zstd`"),
    ("produce", "--producer-property", NO_SETTINGS),
    ("produce", "--command-property", NO_SETTINGS),
    ("group", "--all-groups", "`thalweg group describe` without a name describes all"),
    ("group", "--members", SHOWN),
    ("group", "--offsets", SHOWN),
    ("group", "--state", SHOWN),
    ("config", "--entity-type", ENTITY),
    ("config", "--entity-name", ENTITY),
    ("config", "--entity-default", "`thalweg config get --broker default`"),
    ("config", "--add-config", "`thalweg config set --topic NAME retention.ms=1000`"),
    ("config", "--delete-config", "`thalweg config set --topic NAME --unset retention.ms`"),
    ("cluster", "config", "`thalweg config get --broker default` shows what is set for all brokers"),
    ("cluster", "txn", "`thalweg transaction list`"),
    ("cluster", "quotas", RIGHTS),
    ("cluster", "maintenance", "`thalweg cluster drain BROKER` moves all replicas off a broker"),
    ("cluster", "partitions", "`thalweg cluster move`, `thalweg cluster balance` and `thalweg cluster elect`"),
    ("bench", "-1", "it is left out: records are sent as fast as they go"),
    ("bench", "--producer-props", "`thalweg bench produce TOPIC --acks all --linger 5 --batch-size 16384`"),
    ("bench", "--payload-file", "`thalweg produce TOPIC FILE` sends lines of your own"),
    ("server", "--override", "`thalweg server --set NAME=VALUE`"),
];

/// The sentence about a word.
pub(super) fn sentence(command: &str, word: &str) -> Option<&'static str> {
    TURNS.iter().find(|(at, wrong, _)| *at == command && *wrong == word).map(|(_, _, right)| *right)
}
