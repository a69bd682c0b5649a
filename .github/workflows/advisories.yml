# Separate from CI, because a new advisory can fail a commit that has not changed.
name: Dependency advisories

on:
  schedule:
    - cron: "17 5 * * *"
  pull_request:
    paths: [Cargo.lock, deny.toml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - name: Install cargo-deny
        run: |
          rustup toolchain install
          python3 -m venv "$RUNNER_TEMP/deny"
          "$RUNNER_TEMP/deny/bin/pip" install --no-deps --require-hashes --requirement .ci/cargo-deny.txt
      - name: Check the RustSec database
        run: '"$RUNNER_TEMP/deny/bin/cargo-deny" --all-features check advisories'
