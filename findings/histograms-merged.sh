#!/usr/bin/env bash
# Affects: Node checks, dashboards or tests that read metrics with parse-prometheus-text-format. For a labeled histogram
# or summary, only the last label set remains, without its labels, sum and count. Here, the latencies of one API appear
# to be those of all APIs.
# Workaround: use the package only for counters and gauges, and query Prometheus for other metrics.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "histograms-merged: parse-prometheus-text-format 1.1.1"
echo "Expected: two histograms, one for Fetch and one for Produce, just as there are two gauges."

cat > parse.cjs <<'JS'
const parse = require('parse-prometheus-text-format')

const text = `# TYPE connections gauge
connections{listener="inside"} 7
connections{listener="outside"} 9
# TYPE request_seconds histogram
request_seconds_bucket{api="Fetch",le="0.1"} 900
request_seconds_bucket{api="Fetch",le="+Inf"} 1000
request_seconds_sum{api="Fetch"} 60
request_seconds_count{api="Fetch"} 1000
request_seconds_bucket{api="Produce",le="0.1"} 3
request_seconds_bucket{api="Produce",le="+Inf"} 4
request_seconds_sum{api="Produce"} 2
request_seconds_count{api="Produce"} 4
`
for (const { name, metrics } of parse(text)) console.log(name, JSON.stringify(metrics))
JS

{
  npm init -y
  npm install --no-audit --no-fund parse-prometheus-text-format@1.1.1
} > install.log 2>&1 || { cat install.log; exit 1; }

node parse.cjs | tee seen
cat > recorded <<'TEXT'
connections [{"value":"7","labels":{"listener":"inside"}},{"value":"9","labels":{"listener":"outside"}}]
request_seconds [{"buckets":{"0.1":"3","+Inf":"4"}}]
TEXT
diff recorded seen || { echo "histograms-merged: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "histograms-merged: as recorded"
