# Builds the packages for a version tag and attaches them to a draft release, which a maintainer then publishes.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install
      - name: Check that the tag matches the version
        run: test "v$(cargo pkgid --package thalweg | sed 's/.*[#@]//')" = "$GITHUB_REF_NAME"
      - run: sudo apt-get update && sudo apt-get install --yes debootstrap debian-archive-keyring
      - run: cargo xtask package
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          find target/package -maxdepth 1 -type f -print0 |
            xargs -0 gh release create "$GITHUB_REF_NAME" --draft --notes-file CHANGELOG.md
