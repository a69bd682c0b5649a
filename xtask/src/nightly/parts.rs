//! The parts of the nightly run. Each is a list of shell commands that run in the repository's root.

/// A check that can be selected by name.
pub(super) struct Part {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    pub(super) build: Build,
    pub(super) schedule: Schedule,
    /// Returns the commands of a round.
    pub(super) commands: fn(Round) -> Vec<String>,
}

/// The build that a part tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Build {
    /// The executables that we ship. The commands find them in `THALWEG_CONFORMANCE_BINARY`.
    Shipped,
    /// Whatever the commands build themselves.
    Own,
}

/// How a part uses its time budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Schedule {
    /// The part has a fixed amount of work, and always finishes it.
    Once,
    /// The part starts rounds with new seeds until its budget is used up. It runs at least one.
    Rounds,
    /// The part's command takes the budget as an argument.
    Timed,
}

/// The inputs of one round of a part.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) seed: u64,
    /// The part's time budget, at least 1.
    pub(super) minutes: u64,
}

/// The kinds of simulation, each with its number of seeds in a round.
const SIMULATIONS: [(&str, u64); 17] = [
    ("--nodes 1", 100),
    ("--nodes 3", 12),
    ("--nodes 4", 2),
    ("--nodes 5", 2),
    ("--roles", 6),
    ("--nodes 3 --steps 8000 --slow-links", 4),
    ("--nodes 3 --steps 8000 --slow-disks", 4),
    ("--nodes 3 --steps 8000 --full-disks", 4),
    ("--nodes 3 --steps 8000 --corrupt-replicas", 4),
    ("--nodes 3 --steps 8000 --long-absences", 4),
    ("--tiered-storage", 4),
    ("--tiered-storage --nodes 3", 1),
    ("--streams --steps 20000", 4),
    ("--streams --steps 20000 --nodes 3", 2),
    ("--mirror", 4),
    ("--real-clients", 12),
    ("--swarm", 24),
];

pub(super) static PARTS: [Part; 34] = [
    Part {
        name: "simulator",
        description: "every kind of simulation",
        build: Build::Own,
        schedule: Schedule::Rounds,
        commands: |Round { seed, .. }| {
            SIMULATIONS
                .iter()
                .map(|(kind, count)| {
                    format!("cargo xtask sim {kind} --first {seed} --seeds {count}")
                })
                .collect()
        },
    },
    Part {
        name: "negative-controls",
        description: "the injected bug that takes tens or hundreds of simulations to detect",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |Round { seed, .. }| {
            vec![format!(
                "cargo xtask sim --nodes 3 --first {seed} --seeds 3000 --controls --control IsrJoinedTooEarly"
            )]
        },
    },
    Part {
        name: "properties",
        description: "the crates' tests, with new cases for the property tests",
        build: Build::Own,
        schedule: Schedule::Rounds,
        commands: |Round { seed, .. }| {
            vec![format!(
                "PROPTEST_RNG_SEED={seed} cargo xtask test workspace"
            )]
        },
    },
    Part {
        name: "mutants",
        description: "a random sample of slips in Raft, replication, the log and transactions",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |Round { seed, .. }| vec![format!("cargo xtask mutants --seed {seed}")],
    },
    Part {
        name: "fuzz-inputs",
        description: "the fuzz targets on new mutations of their seeds",
        build: Build::Own,
        schedule: Schedule::Rounds,
        commands: |Round { seed, .. }| {
            vec![format!("THALWEG_FUZZ_SEED={seed} cargo xtask test fuzz")]
        },
    },
    Part {
        name: "fuzz",
        description: "the fuzz targets with coverage guidance",
        build: Build::Own,
        schedule: Schedule::Rounds,
        commands: |_| vec!["cargo xtask fuzz --seconds 10".into()],
    },
    Part {
        name: "scenarios",
        description: "the scenarios with real clients, and with Rust's Schema Registry client",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| {
            vec![
                "THALWEG_CONFORMANCE_LONG=1 THALWEG_RUST_CLIENT=1 cargo xtask test conformance"
                    .into(),
                "cargo xtask certificates".into(),
                "tests/laptop \"$THALWEG_CONFORMANCE_BINARY\"".into(),
            ]
        },
    },
    Part {
        name: "under-load",
        description: "the tests of every commit on a busy machine, to find flaky ones",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask test --repeat 1 --under-load".into()],
    },
    Part {
        name: "crash",
        description: "power losses, kills and disk failures",
        build: Build::Shipped,
        schedule: Schedule::Rounds,
        commands: |Round { seed, .. }| vec![format!("cargo xtask crash --seed {seed}")],
    },
    Part {
        name: "upgrade",
        description: "a rolling upgrade from the oldest supported version, and its rollback",
        build: Build::Shipped,
        schedule: Schedule::Rounds,
        commands: |Round { seed, .. }| vec![format!("cargo xtask upgrade --seed {seed}")],
    },
    Part {
        name: "soak",
        description: "five nodes on slow, full and damaged machines",
        build: Build::Shipped,
        schedule: Schedule::Timed,
        commands: |Round { seed, minutes }| {
            vec![format!(
                "cargo xtask soak --minutes {minutes} --seed {seed}"
            )]
        },
    },
    Part {
        name: "kafka-tests",
        description: "Apache Kafka's own integration tests",
        build: Build::Shipped,
        schedule: Schedule::Timed,
        commands: |Round { seed, minutes }| {
            let seconds = minutes * 60;
            vec![format!(
                "cargo xtask kafka-tests --seconds {seconds} --seed {seed}"
            )]
        },
    },
    Part {
        name: "kafka-diff",
        description: "the differences from a running Kafka, which the guide must list",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| {
            vec![
                "cargo xtask diff".into(),
                "git diff --exit-code docs/book/differences.md".into(),
            ]
        },
    },
    Part {
        name: "kafka-release",
        description: "the message definitions and config defaults, against Kafka's jars",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask kafka-release".into()],
    },
    Part {
        name: "claims",
        description: "10 MB records through replication, tiering and mirroring, and a load balancer",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask claims".into()],
    },
    Part {
        name: "sql-diff",
        description: "generated queries, compared with PostgreSQL",
        build: Build::Shipped,
        schedule: Schedule::Rounds,
        commands: |Round { seed, .. }| {
            vec![format!("cargo xtask sql-diff --queries 1000 --seed {seed}")]
        },
    },
    Part {
        name: "view-diff",
        description: "2,000 generated materialized views, compared with PostgreSQL, some with faults",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |Round { seed, .. }| {
            let kinds = [
                "--views 1350",
                "--views 200 --kills",
                "--views 200 --kills --nodes 3",
                "--views 250 --faults --nodes 3",
            ];

            (0..)
                .zip(kinds)
                .map(|(index, kind)| {
                    let seed = seed.wrapping_add(index);
                    format!("cargo xtask view-diff {kind} --seed {seed}")
                })
                .collect()
        },
    },
    Part {
        name: "view-tpch",
        description: "the TPC-H queries as materialized views, compared with PostgreSQL",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |Round { seed, .. }| vec![format!("cargo xtask view-tpch --seed {seed}")],
    },
    Part {
        name: "dbt",
        description: "a dbt project with views and materialized views",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| vec!["tests/dbt/run".into()],
    },
    Part {
        name: "mirroring",
        description: "mirrors of Kafka 2.1, 3.9 and 4.4",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask mirroring".into()],
    },
    Part {
        name: "rust-client",
        description: "the Rust client on Kafka 3.9 and 4.4, and while its log or cluster is replaced",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask rust-client".into()],
    },
    Part {
        name: "object-stores",
        description: "tiered storage on Garage, MinIO, SeaweedFS and rclone",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask object-stores".into()],
    },
    Part {
        name: "engines",
        description: "Spark, Flink, ClickHouse, Debezium and Iceberg",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask engines".into()],
    },
    Part {
        name: "streams-takeover",
        description: "an application that moves from Kafka Streams to the Rust library and back",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| {
            vec![
                "PROFILE=dev bench/streams/takeover new classic".into(),
                "PROFILE=dev bench/streams/takeover new streams".into(),
            ]
        },
    },
    Part {
        name: "containers",
        description: "the container images on Podman, Docker Compose and Testcontainers",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask containers".into()],
    },
    Part {
        name: "kubernetes",
        description: "the Helm chart on a one-machine Kubernetes cluster",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask kubernetes".into()],
    },
    Part {
        name: "kernel-tls",
        description: "the TLS tests on an emulated machine with kernel TLS",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |_| vec!["tests/kernel-tls".into()],
    },
    Part {
        name: "bench",
        description: "every benchmark, too briefly for figures",
        build: Build::Shipped,
        schedule: Schedule::Once,
        commands: |_| {
            vec![
                "cargo xtask bench --rounds 1 --seconds 4 --warm-up 12 \
                 --gigabytes 0.1 --partitions 3000 --metadata-partitions 30000"
                    .into(),
                "cargo xtask bench sql --quick --binary \"$THALWEG_CONFORMANCE_BINARY\"".into(),
                "cargo xtask bench startup --rounds 1".into(),
                "cargo xtask bench mirror --rounds 1".into(),
                "cargo xtask bench client --rounds 1".into(),
                "cargo xtask measurements".into(),
            ]
        },
    },
    Part {
        name: "packages",
        description: "the packages for every architecture: installed, and run on this machine or under QEMU",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask package --try".into()],
    },
    Part {
        name: "plain-cargo",
        description: "Cargo's own test, Clippy and documentation commands, and a check for macOS",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |Round { seed, .. }| {
            vec![
                format!("PROPTEST_RNG_SEED={seed} cargo test --workspace"),
                "cargo clippy --workspace --all-targets -- -D warnings".into(),
                "RUSTDOCFLAGS='-D warnings' \
                 cargo doc --workspace --no-deps --lib --document-private-items"
                    .into(),
                "cargo xtask macos".into(),
            ]
        },
    },
    Part {
        name: "client-features",
        description: "that the Rust client compiles with each Cargo feature alone, and for Windows",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |_| {
            let clippy = "cargo clippy --package thalweg-client --no-default-features";
            let mut commands = Vec::new();

            for feature in ["", "gzip", "kerberos", "lz4", "snappy", "tls", "zstd"] {
                commands.push(format!("{clippy} --features '{feature}' -- -D warnings"));
            }

            commands.extend([
                "rustup target add x86_64-pc-windows-gnu".into(),
                "apt-get update && apt-get install --yes gcc-mingw-w64-x86-64-win32".into(),
                "cargo check --package thalweg-client --target x86_64-pc-windows-gnu".into(),
            ]);
            commands
        },
    },
    Part {
        name: "console-libraries",
        description: "that the console's bundled libraries match their npm packages",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |_| {
            vec![
                "cargo xtask console-libraries".into(),
                "git diff --exit-code --stat crates/services/console/assets/vendor".into(),
            ]
        },
    },
    Part {
        name: "workflows",
        description: "the GitHub workflows, with actionlint",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask workflows".into()],
    },
    Part {
        name: "advisories",
        description: "the dependencies, against the RustSec database",
        build: Build::Own,
        schedule: Schedule::Once,
        commands: |_| vec!["cargo xtask advisories".into()],
    },
];
