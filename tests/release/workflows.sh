#!/usr/bin/env bash
# `make trial NAME=workflows`: checks the hosted workflows, and the release scripts that they run.
set -euo pipefail
cd -P "$(dirname "$0")/../.."
readonly ACTIONLINT=1.7.12 SHELLCHECK=0.11.0
export TOOLS=$PWD/target/toolchains/actionlint-$ACTIONLINT-shellcheck-$SHELLCHECK
scripts/conda-tool.sh "actionlint=$ACTIONLINT:$TOOLS/bin/actionlint" "shellcheck=$SHELLCHECK:$TOOLS/bin/shellcheck"
PATH=$TOOLS/bin:$PATH

actionlint .github/workflows/*.yml
shellcheck --external-sources scripts/{dist-common,release*,wheel,npm-pack,package,image}.sh tests/release/*.sh tests/release/artefacts/*.sh

rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
if grep -nE ' rust:|RUSTUP_TOOLCHAIN:' .github/workflows/*.yml | grep -vF "$rust"; then
  echo "these lines must name Rust $rust, as Cargo.toml does" >&2
  exit 1
fi
echo "the workflows passed"
