#!/bin/sh
# Runs tsc (as part of the build) and Biome on all TypeScript and JavaScript in the folders below.
# Biome also checks which parts of the package may import which: see the overrides in lint.json.
# `--write` formats them.
set -eu
cd -P "$(dirname "$0")/.."
package=clients/typescript
exec scripts/node-env.sh $package/node_modules/.bin/biome check --error-on-warnings --config-path=$package/lint.json "$@" \
  clients tests/system/apps tests/system/clients tests/system/objects tests/system/up tests/chaos tests/bench \
  tests/system/frameworks tests/testbed/workloads/editors.mjs examples/applications examples/frameworks \
  scripts/api scripts/site
