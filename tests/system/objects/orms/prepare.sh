#!/usr/bin/env bash
# Installs the pinned packages of `make trial NAME=orms` in target/orms.
set -euo pipefail
cd -P "$(dirname "$0")/../../../.."

scripts/python-env.sh target/orms/python tests/system/objects/orms/requirements.txt
scripts/node-project.sh target/orms/node tests/system/objects/orms
