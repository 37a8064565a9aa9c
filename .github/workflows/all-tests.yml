# This workflow has never run. `make trial NAME=workflows` checks it with actionlint.
name: All tests

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: all-tests

jobs:
  test-all:
    runs-on: ubuntu-24.04
    timeout-minutes: 360 # The most that a hosted runner allows. The next night goes on with what is left.
    container:
      image: rust:1.95-bookworm
      # Tests make network namespaces and mounts, and wait for orphaned processes to be reaped.
      options: --privileged --init
    env:
      STORAGE_DRIVER: vfs # Buildah cannot put an overlay on the container's own.
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Tests run earlier releases.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache/restore@v4
        with:
          path: target/test-all
          key: test-all-${{ github.sha }}-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: test-all-${{ github.sha }}-
      - run: make test-all
        timeout-minutes: 345
      - if: always()
        uses: actions/cache/save@v4
        with:
          path: target/test-all
          key: test-all-${{ github.sha }}-${{ github.run_id }}-${{ github.run_attempt }}
