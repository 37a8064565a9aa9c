# This workflow has never run. `make trial NAME=workflows` checks it with actionlint.
# It publishes nothing: the release's folder is attached to the run. See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  binaries:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: amd64, runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu }
          - { platform: arm64, runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu }
          - { platform: amd64-musl, runner: ubuntu-24.04, target: x86_64-unknown-linux-musl }
          - { platform: arm64-musl, runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl }
          - { platform: amd64-macos, runner: macos-15-intel, target: x86_64-apple-darwin }
          - { platform: arm64-macos, runner: macos-15, target: aarch64-apple-darwin }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        if: github.ref_type == 'tag'
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target ${{ matrix.target }}
      - if: endsWith(matrix.target, '-gnu')
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - if: runner.os == 'macOS'
        run: brew install protobuf
      - run: scripts/release-binaries.sh ${{ matrix.platform }} target/binaries
      - run: target/binaries/shard-manager --version && target/binaries/shard-executor --version
      - uses: actions/upload-artifact@v6
        with:
          name: binaries-${{ matrix.platform }}
          path: target/binaries
          if-no-files-found: error

  packages:
    needs: binaries
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: rust:1.95-bookworm
      options: --privileged --init # Buildah mounts file systems.
    env:
      ARCH: amd64 arm64 amd64-musl arm64-musl amd64-macos arm64-macos
      STORAGE_DRIVER: vfs # Buildah cannot put an overlay on the container's own.
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/download-artifact@v7
        with:
          pattern: binaries-*
          path: target
      - run: make trial NAME=licenses
      - run: make release
        env:
          BIN_AMD64: target/binaries-amd64
          BIN_ARM64: target/binaries-arm64
          BIN_AMD64_MUSL: target/binaries-amd64-musl
          BIN_ARM64_MUSL: target/binaries-arm64-musl
          BIN_AMD64_MACOS: target/binaries-amd64-macos
          BIN_ARM64_MACOS: target/binaries-arm64-macos
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make trial NAME=release
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: target/dist/release
          if-no-files-found: error
