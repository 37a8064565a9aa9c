#!/usr/bin/env bash
# `node-project.sh FOLDER SOURCE` installs in FOLDER the packages that SOURCE/package-lock.json pins, unless they are
# there. Both paths begin at the root of the checkout.
set -euo pipefail
cd -P "$(dirname "$0")/.."
readonly project=$1 source=$2

mkdir -p "$project"
cp "$source"/package{,-lock}.json clients/typescript/.npmrc "$project"
if ! cmp -s "$project/package-lock.json" "$project/node_modules/.installed"; then
  scripts/node-env.sh npm ci --prefix "$project" --loglevel=error
  cp "$project/package-lock.json" "$project/node_modules/.installed"
fi
