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
      - uses: ./.github/actions/test-runtimes
      - run: .ci/run
