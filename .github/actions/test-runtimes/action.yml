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
          default-jdk-headless maven python3-pip python3-venv e2fsprogs iproute2 jq
    - uses: actions/setup-go@v5
      with:
        go-version-file: tests/conformance/peers/go/go.mod
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: 22
