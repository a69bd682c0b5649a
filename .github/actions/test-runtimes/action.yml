name: Test runtimes
description: Installs the runtimes of the Kafka clients in a Debian container

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        apt-get update
        apt-get install --yes --no-install-recommends \
          maven e2fsprogs iproute2 jq
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    # The builds of actions/setup-python are for Ubuntu. uv installs the version in .python-version.
    - uses: astral-sh/setup-uv@v7
    - shell: bash
      run: |
        uv python install --default
        uv python dir --bin >> "$GITHUB_PATH"
    - uses: actions/setup-go@v5
      with:
        go-version-file: tests/conformance/peers/go/go.mod
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: 26
