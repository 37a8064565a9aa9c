#!/usr/bin/env bash
# Builds the Python wheel in target/dist, in place of earlier ones. An argument names a folder with shard-manager and
# shard-executor; without it they come from a release build.
set -euo pipefail
if [[ -n ${1:-} ]]; then
  LEASEHOLD_BIN_DIR=$(cd "$1" && pwd)
  export LEASEHOLD_BIN_DIR
fi
cd -P "$(dirname "$0")/.."

scripts/python-env.sh
rm -f target/dist/leasehold-*.whl
cd clients/python
../../target/python/bin/python -B -m hatchling build --target wheel --directory "$OLDPWD/target/dist"
