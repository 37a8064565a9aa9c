#!/usr/bin/env bash
# Builds the manual and the API reference into target/site, with pinned tools from target/site-tools.
# `site.sh --test` then tests the build's checks, and the site in Chromium.
set -euo pipefail
cd -P "$(dirname "$0")/.."
[[ $* == "" || $* == --test ]] || { echo "usage: $0 [--test]" >&2; exit 64; }

readonly tools=target/site-tools
scripts/python-env.sh $tools/python scripts/site/requirements.txt
# TypeDoc does not run on the package's TypeScript 7, so it has a compiler of its own.
if ! cmp -s scripts/site/package-lock.json $tools/node_modules/.installed; then
  cp scripts/site/package{,-lock}.json clients/typescript/.npmrc $tools
  scripts/node-env.sh npm ci --prefix $tools --loglevel=error
  cp scripts/site/package-lock.json $tools/node_modules/.installed
fi

scripts/node-env.sh $tools/python/bin/python -B scripts/site/build_site.py . $tools
echo "Open $PWD/target/site/index.html"

if [[ $* == --test ]]; then
  [[ -n ${CHROMIUM:-} ]] || scripts/install.sh chromium:chromium
  scripts/node-env.sh node --test --test-reporter=spec scripts/site/site.test.mjs
fi
