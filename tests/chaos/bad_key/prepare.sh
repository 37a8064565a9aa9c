#!/usr/bin/env bash
# Installs the pinned packages of `make demo NAME=bad-key-innocent` in target/instrumented.
set -euo pipefail
cd -P "$(dirname "$0")/../../.."

scripts/python-env.sh target/instrumented/python tests/chaos/bad_key/requirements.txt
scripts/node-project.sh target/instrumented/node tests/chaos/bad_key
