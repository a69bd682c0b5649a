# Separate from CI, because a new advisory can fail a commit that has not changed. The nightly run checks `main`.
name: Dependency advisories

on:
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
      - run: rustup toolchain install
      - run: cargo xtask advisories
