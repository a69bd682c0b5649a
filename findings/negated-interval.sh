#!/usr/bin/env bash
# Affects: SQL on Apache DataFusion that puts a minus sign before an interval literal with several units. Only the
# first unit is negated, so a time range such as `now() + -INTERVAL '1 day 2 hours'` starts four hours late, without an
# error. PostgreSQL negates the whole interval.
# Workaround: subtract the interval, or write a sign before each unit.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "negated-interval: datafusion 55.0.0 (Python)"
echo "Expected: adding a negated interval gives the same time as subtracting the interval."

{ python3 -m venv env && env/bin/pip install datafusion==55.0.0; } > install.log 2>&1 || { cat install.log; exit 1; }

env/bin/python - <<'PYTHON' | tee seen
from datafusion import SessionContext

for operation in ("- INTERVAL '1 day 2 hours'", "+ -INTERVAL '1 day 2 hours'", "+ INTERVAL '-1 day -2 hours'"):
    result = SessionContext().sql(f"SELECT TIMESTAMP '2026-03-10 12:00:00' {operation} AS t").to_pydict()
    print(f"2026-03-10 12:00:00 {operation} = {result['t'][0]}")
PYTHON
cat > recorded <<'TEXT'
2026-03-10 12:00:00 - INTERVAL '1 day 2 hours' = 2026-03-09 10:00:00
2026-03-10 12:00:00 + -INTERVAL '1 day 2 hours' = 2026-03-09 14:00:00
2026-03-10 12:00:00 + INTERVAL '-1 day -2 hours' = 2026-03-09 10:00:00
TEXT
diff recorded seen || { echo "negated-interval: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "negated-interval: as recorded"
