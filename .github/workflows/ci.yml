name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install Debian packages and mount loop devices, so they run as root in a privileged container.
    container:
      image: rust:1.100.1-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The linters check only the files that were added after a certain commit.
          fetch-depth: 0
      - uses: ./.github/actions/test-runtimes
      - run: .ci/run

  # The other tests need Linux. See "macOS and Windows" in docs/internals/evidence.md.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install
      - run: cargo test --locked --package thalweg-platform
      - run: >
          cargo build --locked
          --package thalweg --package thalweg-schema-client --package thalweg-streams --package thalweg-test-broker
      - run: tests/laptop target/debug/thalweg
