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
      image: rust:1.95.0-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - name: Install the runtimes of the Kafka clients
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends \
            default-jdk-headless maven python3-pip python3-venv e2fsprogs iproute2 jq
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/conformance/peers/go/go.mod
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - run: .ci/run
