#!/usr/bin/env bash
# Affects: Rust applications that read metrics with the prometheus-parse crate. A sample is silently dropped if a label
# value contains a brace, as every parameterized route in Micrometer's metrics does. A value that contains a comma, such
# as a list of hosts, is truncated at the comma.
# Workaround: compare the number of samples with the number of lines, or use another parser.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "samples-vanish: prometheus-parse 0.2.5"
echo "Expected: four samples, with the labels as they appear in the input."

mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "finding"
version = "0.0.0"
edition = "2021"

[dependencies]
prometheus-parse = "=0.2.5"
TOML

cat > src/main.rs <<'RUST'
const TEXT: &str = r#"# TYPE requests_total counter
requests_total{uri="/topics"} 1
requests_total{uri="/topics/{name}"} 2
requests_total{uri="/topics/{name}/partitions",method="GET"} 3
requests_total{upstream="a.example:9092,b.example:9092"} 4
"#;

fn main() {
    let lines = TEXT.lines().map(|line| Ok(line.to_owned()));
    for sample in prometheus_parse::Scrape::parse(lines).expect("a valid text").samples {
        println!("{:?}: {:?}", sample.value, sample.labels);
    }
}
RUST

export CARGO_TARGET_DIR="$dir/target"
cargo build > install.log 2>&1 || { cat install.log; exit 1; }

target/debug/finding | tee seen
cat > recorded <<'TEXT'
Counter(1.0): Labels({"uri": "/topics"})
Counter(4.0): Labels({"upstream": "a.example:9092"})
TEXT
diff recorded seen || { echo "samples-vanish: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "samples-vanish: as recorded"
