#!/usr/bin/env bash
# `build-release.sh COMMIT` builds that commit's binaries and its carts example.
# It prints the folder that holds them. They are kept in target/releases/COMMIT. Remove that folder to build again.
set -euo pipefail
cd -P "$(dirname "$0")/../../.."

commit=${1:?usage: build-release.sh COMMIT}
release=$(realpath -m "${CARGO_TARGET_DIR:-target}/releases/$commit")

if [[ ! -e $release/built ]]; then
  if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "This clone lacks commit $commit. Use a full clone, or run 'git fetch --unshallow' in a shallow one." >&2
    exit 1
  fi
  echo "Building $commit in $release. This is needed once." >&2
  rm -rf "$release/source" "$release/built"
  mkdir -p "$release/source"
  git archive "$commit" | tar -x -C "$release/source"
  (
    cd "$release/source"
    CARGO_INCREMENTAL=0 ${CARGO:-cargo} build --locked --bins --example=carts --target-dir "$release/target" >&2
  )
  # Only the programs are kept: the rest takes gigabytes.
  mkdir -p "$release/examples"
  for program in shard-manager shard-executor examples/carts; do
    cp "$release/target/debug/$program" "$release/$program"
  done
  touch "$release/built"
  rm -rf "$release/source" "$release/target"
fi
echo "$release"
