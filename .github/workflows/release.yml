# Builds the packages for a version tag, tests those files, and publishes them after a maintainer's approval.
# CONTRIBUTING.md lists what the repository and the registries must have for that.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # Installing the Debian package needs a machine of its own, which only a privileged container can start.
    container:
      image: rust:1.100.1-trixie
      options: --privileged --init
    env:
      THALWEG_REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/test-runtimes
      - name: Check that the tag matches the version
        run: test "v$(cargo pkgid --package thalweg | sed 's/.*[#@]//')" = "$GITHUB_REF_NAME"
      - run: apt-get install --yes --no-install-recommends debootstrap qemu-user-static systemd-container
      - run: cargo xtask package --try
      - name: Keep only the release's files
        run: find target/package -mindepth 1 -maxdepth 1 -type d -exec rm -r {} +
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/package

  test-packages:
    needs: package
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: clients
            command: cargo xtask nightly scenarios --executables target/shipped
          - name: images
            command: cargo xtask containers --images target/package
          - name: chart
            command: cargo xtask nightly kubernetes --executables target/shipped
          - name: upgrade
            command: cargo xtask nightly upgrade --executables target/shipped
          - name: soak
            command: cargo xtask nightly soak --minutes 60 --executables target/shipped
    container:
      image: rust:1.100.1-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds an older commit.
          fetch-depth: 0
      - uses: ./.github/actions/test-runtimes
      - run: apt-get install --yes --no-install-recommends debootstrap
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: target/package
      - run: mkdir target/shipped && tar -xzf target/package/thalweg-*-linux-amd64.tar.gz -C target/shipped
      - run: ${{ matrix.command }}

  publish:
    needs: [test, test-packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    # Every signature and registry login uses the workflow's identity, so the repository holds no secret.
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: packages
      - run: echo "VERSION=${GITHUB_REF_NAME#v}" >> "$GITHUB_ENV"
      - uses: sigstore/cosign-installer@v3

      - name: Sign the checksums
        working-directory: packages
        run: |
          sha256sum --check SHA256SUMS
          cosign sign-blob --yes --bundle SHA256SUMS.sigstore.json SHA256SUMS
      - name: Attest where the files were built
        uses: actions/attest-build-provenance@v2
        with:
          subject-checksums: packages/SHA256SUMS
      - name: Attest the SBOM for amd64
        uses: actions/attest-sbom@v2
        with:
          subject-path: |
            packages/*amd64.tar.gz
            packages/*amd64.deb
          sbom-path: packages/thalweg-${{ env.VERSION }}-linux-amd64.cdx.json
      - name: Attest the SBOM for arm64
        uses: actions/attest-sbom@v2
        with:
          subject-path: |
            packages/*arm64.tar.gz
            packages/*arm64.deb
          sbom-path: packages/thalweg-${{ env.VERSION }}-linux-arm64.cdx.json

      - name: Publish and sign the images and the chart
        run: packaging/publish-images packages "$VERSION" "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"

      - run: mkdir wheels && cp packages/*.whl wheels
      - name: Publish the wheels
        uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheels
          skip-existing: true

      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Publish the npm packages, those with an executable first
        run: |
          for suffix in -linux-x64 -linux-arm64 ""; do
            npm publish --provenance "./packages/thalweg-test-broker$suffix-$VERSION.tgz"
          done

      - name: Create the release
        run: |
          awk -v version="$VERSION" '/^## / { is_selected = ($2 == version); next } is_selected' CHANGELOG.md > notes.md
          gh release create "$GITHUB_REF_NAME" --notes-file notes.md packages/*
