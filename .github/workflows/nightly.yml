# Builds the executables that we ship once, and then runs each part of `cargo xtask nightly` as a job.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: rust:1.100.1-trixie
    outputs:
      parts: ${{ steps.parts.outputs.names }}
    steps:
      - uses: actions/checkout@v4
      - id: parts
        shell: bash
        run: |
          names=$(cargo xtask nightly --list | sed -E 's/^([^ ]+).*/"\1"/' | paste --serial --delimiters=,)
          echo "names=[$names]" >> "$GITHUB_OUTPUT"
      - run: apt-get update && apt-get install --yes --no-install-recommends debootstrap python3-venv
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: cargo xtask package --images-only amd64
      - uses: actions/upload-artifact@v4
        with:
          name: executables
          retention-days: 7
          path: |
            target/package/bin-amd64/thalweg
            target/package/bin-amd64/thalweg-sql

  part:
    needs: build
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.build.outputs.parts) }}
    # The tests install Debian packages and mount loop devices, so they run as root in a privileged container.
    container:
      image: rust:1.100.1-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds an older commit.
          fetch-depth: 0
      - uses: ./.github/actions/test-runtimes
      - run: >
          apt-get install --yes --no-install-recommends
          busybox-static cpio debootstrap qemu-system-x86 qemu-user-static systemd-container
      - uses: actions/download-artifact@v4
        with:
          name: executables
          path: target/shipped
      - run: chmod +x target/shipped/*
      - run: cargo xtask nightly ${{ matrix.part }} --minutes 30 --executables target/shipped
