#!/usr/bin/env bash
# `prepare-release.sh COMMIT PROFILE` builds what last_release.py needs of that commit, and prints its folder.
# It is kept in target/releases. Remove it to build again.
set -euo pipefail
cd -P "$(dirname "$0")/../../.."

commit=${1:?usage: prepare-release.sh COMMIT PROFILE} profile=${2:?}
release=$PWD/target/releases/$commit-$profile
binaries=$release/target/python-bench/bin

if [[ ! -e $binaries/shard-manager ]]; then
  mkdir -p "$release"
  git archive "$commit" | tar -x -C "$release"
  (
    cd "$release"
    scripts/node-env.sh
    scripts/python-env.sh target/python-bench tests/bench/objects/requirements.txt
    ${CARGO:-cargo} build --locked --profile "$profile" --bins --target-dir target/build
    cp target/build/"$profile"/shard-{executor,manager} "$binaries"
    rm -rf target/build
  ) >&2
fi
echo "$release"
