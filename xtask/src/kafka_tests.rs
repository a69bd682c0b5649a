//! `cargo xtask kafka-tests [OPTION..] [PATTERN..]`: runs Apache Kafka's own integration tests against
//! Thalweg nodes. See `tests/kafka-integration/README.md`.

use crate::builds;
use crate::steps::StepRunner;
use conformance::external_tools;
use conformance::harness::target_dir;

const SUITE_DIR: &str = "tests/kafka-integration";
const JVM_FLAGS: [&str; 2] = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];
const MAIN_CLASS: &str = "thalweg.kafkatests.runner.Main";

pub(crate) fn run(steps: &StepRunner<'_>, args: &[&str]) -> Result<(), String> {
    let node = builds::node_under_test(steps)?.display().to_string();
    let (classes, jars) = external_tools::kafka_integration_tests()?;

    // Our classes come first, because they replace those with which Kafka's tests start brokers in their own JVM.
    let class_path = format!(
        "{}:{SUITE_DIR}/resources:{}/*",
        classes.display(),
        jars.display()
    );
    let java = [&["java"][..], &JVM_FLAGS, &["-cp", &class_path, MAIN_CLASS]].concat();
    let work_dir = target_dir().join("kafka-tests").display().to_string();
    let options = [
        "--thalweg",
        &node,
        "--suite-dir",
        SUITE_DIR,
        "--work-dir",
        &work_dir,
    ];

    steps.run_tests("Kafka's tests", &[&java[..], &options, args].concat());
    steps.print_test_summary()
}
