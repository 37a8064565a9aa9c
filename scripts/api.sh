#!/usr/bin/env bash
# `api.sh write` rewrites the lists in api/. `api.sh test` fails if they are out of date.
# The pinned tools are kept in target/api-tools and target/api-lines. Only micromamba may create target/tools.
set -euo pipefail
cd -P "$(dirname "$0")/.."

readonly tools=target/api-tools cargo=${CARGO:-cargo} manifest=scripts/api/lines/Cargo.toml
readonly build=(--quiet --locked --manifest-path "$manifest" --target-dir target/api-lines)
scripts/python-env.sh $tools/python scripts/api/requirements.txt
# API Extractor does not run on the package's TypeScript 7, so it has a compiler of its own.
if ! cmp -s scripts/api/package-lock.json $tools/node_modules/.installed; then
  cp scripts/api/package{,-lock}.json clients/typescript/.npmrc $tools
  scripts/node-env.sh npm ci --prefix $tools --loglevel=error
  cp scripts/api/package-lock.json $tools/node_modules/.installed
fi
# Node.js looks for packages beside the script.
cp scripts/api/*.mjs $tools
CARGO_PROFILE_DEV_DEBUG=false $cargo build "${build[@]}"

if [[ ${1:-} == test ]]; then
  # `make lint` does not reach this crate.
  $cargo fmt --check --manifest-path $manifest
  CARGO_PROFILE_DEV_DEBUG=false $cargo clippy "${build[@]}" -- -D warnings
  PYTHONPATH=scripts/api scripts/node-env.sh $tools/python/bin/python -B -m pytest -q -p no:cacheprovider scripts/api/tests
fi
exec scripts/node-env.sh $tools/python/bin/python -B scripts/api/api_check.py "$@"
